//! Packets in and packets out.
//!
//! Never: a judgement; what a packet says of members goes to `judge`.

use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{self, Claim, Header, LINE, Line, Message};
use super::probe::Probe;
use super::timers::Slot;
use super::{LEFT, Membership, Peer, Send, SwimId};
use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::id::NodeId;
use crate::limits::MAX_PACKET;
use crate::time::Instant;

/// What the engine adds to a packet without riders.
const TRAILER: usize = 32;
const SWIM_PACKET: usize = MAX_PACKET - TRAILER;
/// To so many members at once goes what there is to tell.
const FANOUT: usize = 5;
/// A view looks at so many who are lost, and tells of those that are gone.
const LOST_TOLD: usize = 8;

/// How often each of so many members tells something: 4 log10(n + 1) by integers (1.2 log2), and where they are few
/// often enough that none is left out by chance.
fn transmissions(members: usize) -> u8 {
    let log = (members + 1).ilog2() + 1;
    u8::try_from(log * 6 / 5).unwrap_or(u8::MAX).max(6)
}

impl Membership {
    /// The SWIM part of a member's authentic packet, and what its trailer says about us. Its clock was noted before, and
    /// with that that it spoke.
    pub(crate) fn packet(&mut self, now: Instant, from: NodeId, swim: &[u8], suspect: Option<u16>) {
        let short = from.short();
        let Some(peer) = self.book.get(short) else { return };
        self.recent.spoke(now, short);
        self.hear(now, short);
        if self.left {
            return;
        }
        let mut lines = core::mem::take(&mut self.lines);
        if let Some(header) = message::read(swim, &mut lines) {
            self.open(now, peer, header, suspect, &lines);
        }
        self.lines = lines;
    }

    fn open(&mut self, now: Instant, peer: Peer, header: Header, suspect: Option<u16>, lines: &[Line]) {
        let short = peer.node.short();
        let (to_this_boot, sender) = (header.to == Some(self.boot), SwimId { short, boot: header.boot });
        let to_earlier = header.to.is_some_and(|to| to < self.boot);
        if !to_this_boot && !to_earlier && header.message != Message::Announce {
            return;
        }
        if to_this_boot && !matches!(header.message, Message::Undead | Message::Announce) {
            self.reunited.remove(&short);
        }
        if let Some(incarnation) = suspect.filter(|_| to_this_boot) {
            self.refute(now, short, incarnation);
        }
        if !self.takes_word_of(now, peer, sender, header) {
            return;
        }
        if to_earlier && header.message != Message::Announce {
            // It shall hear of our new identity or boot: whom the rumour of it has missed asks the old one, and would give us up
            // for want of an answer. Two that have both renewed themselves would else never take each other's word.
            return self.send(sender, Message::Gossip);
        }
        let mut is_behind = false;
        for line in lines {
            is_behind |= self.told(now, short, *line, true);
        }
        if is_behind {
            self.correct(sender, lines);
        }
        self.answer(now, sender, header.message);
    }

    /// Who suspects somebody that has contradicted is told so: the contradiction missed it.
    fn correct(&mut self, sender: SwimId, lines: &[Line]) {
        let is_stale = |line: &&Line| self.book.get(line.id.short).is_some_and(|peer| peer.has_refuted(line));
        let right = |line: &Line| self.line(line.id.short, 0);
        let right: Vec<Line> = lines.iter().filter(is_stale).filter_map(right).collect();
        if right.is_empty() {
            return;
        }
        let Some(peer) = self.book.get(sender.short) else { return };
        let start = self.outbox.bytes.len();
        self.put_header(Some(sender.boot), Message::Gossip);
        message::put_lines(right.into_iter(), &mut self.outbox.bytes);
        self.post(peer, Some(sender.boot), start);
    }

    /// The sender lives, by its own word. False if that boot of it is over.
    fn takes_word_of(&mut self, now: Instant, peer: Peer, sender: SwimId, header: Header) -> bool {
        let is_over = matches!(peer.state, MemberState::Down | MemberState::Left) && !peer.alone;
        if peer.boot.is_some_and(|held| held > sender.boot) {
            return false;
        }
        if peer.boot == Some(sender.boot) && is_over {
            if header.message == Message::Undead && header.to == Some(self.boot) {
                self.held_for_down(now, sender.short);
            }
            self.call_undead(sender.short);
            return false;
        }
        if peer.is_overruled_by(sender.boot, header.incarnation, Claim::Alive) {
            let line = Line { id: sender, incarnation: header.incarnation, claim: Claim::Alive };
            let was_alone = peer.alone;
            self.apply(now, line, MemberReason::Gossip, true);
            if was_alone && header.message != Message::Announce {
                // It can tell us who else is there after all.
                self.send(sender, Message::Announce);
            }
        }
        true
    }

    fn answer(&mut self, now: Instant, sender: SwimId, message: Message) {
        match message {
            Message::Ping(number) => self.send(sender, Message::Ack(number)),
            Message::Ack(number) => {
                // Nothing refuses us on the way to it any more.
                self.refusals.remove(&sender.short);
                self.lives(now, sender, number);
            }
            Message::PingReq { target, number } => {
                // Whom we do not know we cannot ask, and bear no witness.
                if self.book.contains(target.short) {
                    self.send(target, Message::IndirectPing { origin: sender, number });
                    self.owe(now, sender, target, number);
                }
            }
            Message::IndirectPing { origin, number } => self.send(sender, Message::IndirectAck { origin, number }),
            Message::IndirectAck { origin, number } => {
                self.debts.paid(origin, sender.short, number);
                self.send(origin, Message::ForwardedAck { target: sender, number });
            }
            Message::ForwardedAck { target, number } => {
                if let Some(suspicion) = self.suspicions.get_mut(&target.short) {
                    suspicion.vouched = Some(now);
                }
                if let Some(refusal) = self.refusals.get_mut(&target.short).filter(|refusal| !refusal.vouched) {
                    refusal.vouched = true;
                    // Perhaps it answers us as well by now.
                    self.send(target, Message::Ping(0));
                }
                self.lives(now, target, number);
            }
            Message::Nack { target, number } => self.nacked(now, sender.short, target, number),
            Message::Announce => self.send(sender, Message::Feed),
            Message::Undead => {
                self.held_for_down(now, sender.short);
                // It shall hear the new identity at once.
                self.send(sender, Message::Announce);
            }
            Message::Feed | Message::Gossip => {}
        }
    }

    /// A probe's target lives.
    fn lives(&mut self, now: Instant, target: SwimId, number: u8) {
        let is_it = |probe: &&mut Probe| probe.number == number && probe.target == target;
        if self.unproven.as_mut().filter(is_it).is_some() {
            self.unproven = None;
        }
        let Some(probe) = self.probe.as_mut().filter(is_it).filter(|probe| !probe.acked) else { return };
        probe.acked = true;
        let next = probe.began + self.health.stretch(self.timing.probe_period);
        self.timers.set(Slot::Probe, next.max(now));
        self.health.better();
    }

    /// A relay answers, and says that the target does not.
    fn nacked(&mut self, now: Instant, by: u64, target: SwimId, number: u8) {
        let probes = self.probe.iter_mut().chain(&mut self.unproven);
        for probe in probes.filter(|probe| probe.number == number && probe.target == target) {
            probe.nacked(by);
        }
        if self.suspicions.get(&target.short).is_some_and(|suspicion| suspicion.asked.is_some()) {
            self.confirm(now, target.short, by, false);
        }
        // The last witness may have been late.
        if let Some(probe) = self.unproven.take_if(|probe| probe.missing() == 0) {
            self.accuse(now, &probe);
        }
    }

    fn owe(&mut self, now: Instant, origin: SwimId, target: SwimId, number: u8) {
        if planted(Bug::NackForgotten) {
            return;
        }
        let timing = &self.timing;
        let patience = timing.probe_period.saturating_sub(timing.probe_rtt) * 3 / 5;
        self.debts.owe(now, patience, origin, target, number);
        self.timers.set(Slot::Nack, self.debts.next().unwrap_or(Instant::MAX));
    }

    /// Tells those who asked that they will get no better answer.
    pub(super) fn pay(&mut self, now: Instant) {
        while let Some(owed) = self.debts.due(now) {
            self.send(owed.origin, Message::Nack { target: owed.target, number: owed.number });
        }
        self.timers.set(Slot::Nack, self.debts.next().unwrap_or(Instant::MAX));
    }

    /// Says that we are here and asks for a view; answered by whoever is there, or refused.
    pub(crate) fn announce(&mut self, node: NodeId) {
        if let Some(peer) = self.book.get(node.short()) {
            self.send_to(peer, peer.boot, Message::Announce);
        }
    }

    /// Says goodbye to some members; we are deaf afterwards.
    pub(crate) fn leave(&mut self) {
        self.gossip();
        self.left = true;
        self.timers = super::Timers::default();
    }

    /// Tells some members what there is to tell; suspects, who are asked besides, only where nobody else is left.
    pub(super) fn gossip(&mut self) {
        let mut chosen = Vec::with_capacity(FANOUT);
        let none_alive = self.alive == 0;
        for _ in 0..FANOUT {
            let is_open = |peer: &Peer| {
                (peer.state == MemberState::Alive || none_alive && peer.active().is_some())
                    && !chosen.contains(&peer.node.short())
            };
            let Some(peer) = self.book.around(&mut self.rng).find(is_open) else { break };
            chosen.push(peer.node.short());
            self.send_to(peer, peer.boot, Message::Gossip);
        }
    }

    /// A word to one member; our incarnation stands in every packet.
    pub(super) fn speak_to(&mut self, short: u64) {
        if let Some(peer) = self.book.get(short).filter(|peer| peer.active().is_some()) {
            self.send_to(peer, peer.boot, Message::Gossip);
        }
    }

    /// Tells a member that the flock holds that boot of it down.
    pub(super) fn call_undead(&mut self, short: u64) {
        if let Some(peer) = self.book.get(short) {
            self.send_to(peer, peer.boot, Message::Undead);
        }
    }

    pub(super) fn send(&mut self, to: SwimId, message: Message) {
        if let Some(peer) = self.book.get(to.short) {
            self.send_to(peer, Some(to.boot), message);
        }
    }

    /// To a member as the book has it now, and to this boot of it.
    pub(super) fn send_to(&mut self, peer: Peer, boot: Option<Boot>, message: Message) {
        let start = self.outbox.bytes.len();
        self.put_header(boot, message);
        if message.carries_rumours() {
            self.put_rumours(start);
        } else if message == Message::Feed {
            self.put_view(start, peer.node.short());
        }
        self.post(peer, boot, start);
    }

    fn put_header(&mut self, to: Option<Boot>, message: Message) {
        Header { boot: self.boot, incarnation: self.incarnation, to, message }.put(&mut self.outbox.bytes);
    }

    /// What was put into the outbox from there on goes to this boot of a member, and if we suspect it, it is told so.
    fn post(&mut self, peer: Peer, boot: Option<Boot>, start: usize) {
        let is_suspect = peer.state == MemberState::Suspect && peer.boot.is_some() && peer.boot == boot && !peer.alone;
        let suspect = is_suspect.then_some(peer.incarnation);
        self.outbox.sends.push(Send { to: peer.node, suspect, range: start..self.outbox.bytes.len() });
    }

    /// How many lines still have room in a packet that begins there.
    fn room(&self, start: usize) -> usize {
        SWIM_PACKET.saturating_sub(self.outbox.bytes.len() - start + 2) / LINE
    }

    fn put_rumours(&mut self, start: usize) {
        if self.rumours.is_empty() {
            return;
        }
        let mut names = core::mem::take(&mut self.names);
        self.rumours.draw(self.room(start), transmissions(self.book.len() + 1), &mut names);
        let mut bytes = core::mem::take(&mut self.outbox.bytes);
        let lines = names.iter().filter_map(|(short, told)| self.line(*short, usize::from(*told)));
        message::put_lines(lines, &mut bytes);
        self.outbox.bytes = bytes;
        self.names = names;
    }

    /// Some of those who live, for somebody who asked for a view, and before them a few who are gone: who was cut off
    /// while a death was told would else find it by its own probes alone, in a large flock after minutes.
    fn put_view(&mut self, start: usize, receiver: u64) {
        let room = self.room(start);
        let mut bytes = core::mem::take(&mut self.outbox.bytes);
        let mut members = self.book.around(&mut self.rng).peekable();
        let begin = members.peek().map_or(0, |peer| peer.node.short());
        let lost = self.lost.range(begin..).chain(self.lost.range(..begin));
        // In a partition each side calls the other dead: who is told of it would ask all of them whether they live.
        let told = if self.lost.len() > self.alive / 8 { 0 } else { LOST_TOLD };
        let lost = lost.take(told).filter_map(|short| self.book.get(*short));
        let gone = lost.filter(|peer| peer.active().is_none());
        let living = members.filter(|peer| peer.active().is_some());
        let known = |peer: &Peer| peer.boot.is_some() && !peer.alone && peer.node.short() != receiver;
        let lines = gone.chain(living).filter(known).take(room).filter_map(|peer| self.line_about(peer, 0));
        message::put_lines(lines, &mut bytes);
        self.outbox.bytes = bytes;
    }

    /// What is to be told of somebody, as the book has it now.
    fn line(&self, short: u64, turn: usize) -> Option<Line> {
        if short == self.me.short() {
            let id = SwimId { short, boot: self.boot };
            return Some(Line { id, incarnation: self.incarnation, claim: Claim::Alive });
        }
        self.line_about(self.book.get(short).filter(|peer| !peer.alone)?, turn)
    }

    fn line_about(&self, peer: Peer, turn: usize) -> Option<Line> {
        let short = peer.node.short();
        let id = SwimId { short, boot: peer.boot? };
        let accuser = || self.suspicions.get(&short)?.accuser(turn);
        let (incarnation, claim) = match peer.state {
            MemberState::Alive => (peer.incarnation, Claim::Alive),
            MemberState::Suspect => {
                (peer.incarnation, Claim::Suspect { by: accuser().unwrap_or_else(|| self.me.short()) })
            }
            MemberState::Down => (peer.incarnation, Claim::Down),
            MemberState::Left => (LEFT, Claim::Down),
        };
        Some(Line { id, incarnation, claim })
    }
}
