//! Receives and sends SWIM packets.
//!
//! The `updates` module applies the membership updates that the packets carry.

use alloc::vec::Vec;

use super::identity::Boot;
use super::message::{self, Header, MAX_UPDATE, Message, Status, Update};
use super::probe::Probe;
use super::round_trips::{Ping, Purpose};
use super::timers::Slot;
use super::{LEFT, Membership, OutgoingPacket, Peer, SwimId};
use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::id::NodeId;
use crate::limits::MAX_PACKET;
use crate::time::Instant;

/// Bytes that the engine's envelope adds to a packet, excluding riders.
const TRAILER: usize = 32;
const SWIM_PACKET: usize = MAX_PACKET - TRAILER;
/// About this many rumours fill a packet.
pub(super) const RUMOURS_PER_PACKET: usize = SWIM_PACKET / MAX_UPDATE;
/// The number of members that receive each round of gossip.
const FANOUT: usize = 5;
/// The most lost members (down or left) that a node considers for the view that it sends to a peer.
const LOST_IN_VIEW: usize = 8;

/// How often each member retransmits a rumour: 4 log10(n + 1), computed in integers as 1.2 log2. The minimum of 6 keeps
/// a small cluster from missing a member by chance.
fn transmissions(members: usize) -> u8 {
    let log = (members + 1).ilog2() + 1;
    u8::try_from(log * 6 / 5).unwrap_or(u8::MAX).max(6)
}

impl Membership {
    /// Handles the SWIM part of an authenticated packet. `suspect` is the incarnation in which the sender suspects this
    /// node. The caller has already recorded the sender's clock offset, which also marks the sender as heard.
    pub(crate) fn on_packet(&mut self, now: Instant, from: NodeId, swim: &[u8], suspect: Option<u16>) {
        let short = from.short();
        let Some(peer) = self.table.get(short) else { return };
        let mut updates = core::mem::take(&mut self.updates);
        let header = message::read(swim, &mut updates);
        if header.is_some_and(|header| header.message.is_reply()) {
            self.replied_any = now;
            self.is_muted = false;
        }
        if !self.is_muted {
            self.recent.note_packet(now, short);
            self.mark_heard(now, short);
        }
        match header.filter(|_| !self.left) {
            Some(header) if self.is_muted => {
                // The sender may be muted too, and need a reply to notice that the network is back.
                let sender = SwimId { short, boot: header.boot };
                self.reply(now, sender, header.message);
                // The next probe may come only after the suspicions have ended, so ask for a reply now.
                if !self.suspicions.is_empty() {
                    self.send(sender, Message::Announce);
                }
            }
            Some(header) => self.process_packet(now, peer, header, suspect, &updates),
            None => {}
        }
        self.updates = updates;
    }

    fn process_packet(&mut self, now: Instant, peer: Peer, header: Header, suspect: Option<u16>, updates: &[Update]) {
        let short = peer.node.short();
        let to_this_boot = header.to == Some(self.boot);
        let sender = SwimId { short, boot: header.boot };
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
        if !self.accept_sender(now, peer, sender, header) {
            return;
        }
        if to_earlier && header.message != Message::Announce {
            // Send our current identity. A sender that missed our renewal probes the previous identity and would
            // declare us down. Without this reply, two nodes that both renewed would never accept each other's packets.
            return self.send(sender, Message::Gossip);
        }
        let mut is_behind = false;
        for update in updates {
            is_behind |= self.on_update(now, short, *update, true);
        }
        if is_behind {
            self.send_refutations(sender, updates);
        }
        self.reply(now, sender, header.message);
    }

    /// Sends the current state of members that the sender still suspects, because it missed their refutations.
    fn send_refutations(&mut self, sender: SwimId, updates: &[Update]) {
        let is_stale = |update: &&Update| self.table.get(update.id.short).is_some_and(|peer| peer.has_refuted(update));
        let current = |update: &Update| self.update_for(update.id.short, 0);
        let current: Vec<Update> = updates.iter().filter(is_stale).filter_map(current).collect();
        if current.is_empty() {
            return;
        }
        let Some(peer) = self.table.get(sender.short) else { return };
        let start = self.outbox.bytes.len();
        self.put_header(Some(sender.boot), Message::Gossip);
        message::put_updates(current.into_iter(), &mut self.outbox.bytes);
        self.enqueue(peer, Some(sender.boot), start);
    }

    /// Marks the sender alive. Returns false if the sender's identity is outdated or already down.
    fn accept_sender(&mut self, now: Instant, peer: Peer, sender: SwimId, header: Header) -> bool {
        let is_over = matches!(peer.state, MemberState::Down | MemberState::Left) && !peer.local_only;
        if peer.boot.is_some_and(|held| held > sender.boot) {
            return false;
        }
        if peer.boot == Some(sender.boot) && is_over {
            if header.message == Message::Undead && header.to == Some(self.boot) {
                self.on_declared_down(now, sender.short);
            }
            self.send_undead(sender.short);
            return false;
        }
        if peer.is_overruled_by(sender.boot, header.incarnation, Status::Alive) {
            let update = Update { id: sender, incarnation: header.incarnation, status: Status::Alive };
            let was_local_only = peer.local_only;
            self.apply(now, update, MemberReason::Gossip, true);
            if was_local_only && header.message != Message::Announce {
                // Request the sender's view: other members that only this node marked down may be alive too.
                self.send(sender, Message::Announce);
            }
        }
        true
    }

    fn reply(&mut self, now: Instant, sender: SwimId, message: Message) {
        match message {
            Message::Ping(number) => self.send(sender, Message::Ack(number)),
            Message::Ack(number) => {
                // No firewall blocks the path to the sender any more.
                self.refusals.remove(&sender.short);
                self.time_reply(now, sender, Purpose::Probe, number);
                self.on_ack(now, sender, number);
            }
            Message::PingReq { target, number } => {
                // An unknown target cannot be probed, so send no nack for it either.
                if self.table.contains(target.short) {
                    self.send(target, Message::IndirectPing { origin: sender, number });
                    let ping = Ping { to: target.short, purpose: Purpose::Relay(sender.short), number };
                    self.round_trips.on_ping(now, ping);
                    // A sender that names itself runs a survey, and needs no nack.
                    if target != sender {
                        self.schedule_nack(now, sender, target, number);
                    }
                }
            }
            Message::IndirectPing { origin, number } => {
                if origin.short == self.me.short() {
                    self.time_reply(now, sender, Purpose::Survey, number);
                }
                self.send(sender, Message::IndirectAck { origin, number });
            }
            Message::IndirectAck { origin, number } => {
                self.nacks.cancel(origin, sender.short, number);
                self.time_reply(now, sender, Purpose::Relay(origin.short), number);
                if origin != sender {
                    self.send(origin, Message::ForwardedAck { target: sender, number });
                }
            }
            Message::ForwardedAck { target, number } => {
                if let Some(suspicion) = self.suspicions.get_mut(&target.short) {
                    suspicion.vouched = Some(now);
                }
                if let Some(refusal) = self.refusals.get_mut(&target.short).filter(|refusal| !refusal.vouched) {
                    refusal.vouched = true;
                    // The direct path may work again too.
                    self.send(target, Message::Ping(0));
                }
                self.on_ack(now, target, number);
            }
            Message::Nack { target, number } => self.on_nack(now, sender.short, target, number),
            Message::Announce => self.send(sender, Message::Feed),
            Message::Undead => {
                self.on_declared_down(now, sender.short);
                // Send the new identity at once.
                self.send(sender, Message::Announce);
            }
            Message::Feed | Message::Gossip => {}
        }
    }

    /// Learns the round trip to the sender of a reply.
    fn time_reply(&mut self, now: Instant, sender: SwimId, purpose: Purpose, number: u8) {
        self.round_trips.on_reply(now, Ping { to: sender.short, purpose, number }, !self.lag.is_zero());
        self.consider_retraction(now);
    }

    /// Handles a direct or forwarded ack for a probe.
    fn on_ack(&mut self, now: Instant, target: SwimId, number: u8) {
        let is_same = |probe: &&mut Probe| probe.number == number && probe.target == target;
        if self.unproven.as_mut().filter(is_same).is_some() {
            self.unproven = None;
        }
        let Some(probe) = self.probe.as_mut().filter(is_same).filter(|probe| !probe.acked) else { return };
        probe.acked = true;
        let next = probe.began + self.health.scale(self.timing.probe_period);
        self.timers.set(Slot::Probe, next.max(now));
        self.health.improve();
    }

    /// Handles a relay's report that the target did not reply.
    fn on_nack(&mut self, now: Instant, by: u64, target: SwimId, number: u8) {
        let probes = self.probe.iter_mut().chain(&mut self.unproven);
        for probe in probes.filter(|probe| probe.number == number && probe.target == target) {
            probe.on_nack(by);
        }
        if self.suspicions.get(&target.short).is_some_and(|suspicion| suspicion.pinged_since.is_some()) {
            self.confirm(now, target.short, by, false);
        }
        // This may be the last, late nack that the previous probe needed.
        if let Some(probe) = self.unproven.take_if(|probe| probe.missing_nacks() == 0) {
            self.accuse(now, &probe);
        }
    }

    fn schedule_nack(&mut self, now: Instant, origin: SwimId, target: SwimId, number: u8) {
        if planted(Bug::NackForgotten) {
            return;
        }
        let timing = &self.timing;
        let extra = self.lag + self.round_trips.extra_wait(target.short);
        let timeout = timing.probe_period.saturating_sub(timing.probe_rtt) * 3 / 5 + extra;
        self.nacks.add(now, timeout, origin, target, number);
        self.timers.set(Slot::Nack, self.nacks.next().unwrap_or(Instant::MAX));
    }

    /// Sends a nack for each relayed probe that has timed out.
    pub(super) fn send_due_nacks(&mut self, now: Instant) {
        while let Some(nack) = self.nacks.pop_due(now) {
            self.send(nack.origin, Message::Nack { target: nack.target, number: nack.number });
        }
        self.timers.set(Slot::Nack, self.nacks.next().unwrap_or(Instant::MAX));
    }

    /// Announces this node to a member and requests its view. If no agent runs there, the host replies "port
    /// unreachable".
    pub(crate) fn announce(&mut self, node: NodeId) {
        if let Some(peer) = self.table.get(node.short()) {
            self.send_to(peer, peer.boot, Message::Announce);
        }
    }

    /// Sends a goodbye to some members. Later packets are ignored.
    pub(crate) fn leave(&mut self) {
        self.gossip();
        self.left = true;
        self.timers = super::Timers::default();
    }

    /// Sends queued rumours to random live members. Suspects get pings anyway, so they get rumours only if no member is
    /// alive.
    pub(super) fn gossip(&mut self) {
        let mut chosen = Vec::with_capacity(FANOUT);
        let none_alive = self.alive == 0;
        for _ in 0..FANOUT {
            let is_eligible = |peer: &Peer| {
                (peer.state == MemberState::Alive || none_alive && peer.active().is_some())
                    && !chosen.contains(&peer.node.short())
            };
            let Some(peer) = self.table.random_ring(&mut self.rng).find(is_eligible) else { break };
            chosen.push(peer.node.short());
            self.send_to(peer, peer.boot, Message::Gossip);
        }
    }

    /// Sends a gossip packet to one member. Like every packet, it carries our incarnation.
    pub(super) fn gossip_to(&mut self, short: u64) {
        if let Some(peer) = self.table.get(short).filter(|peer| peer.active().is_some()) {
            self.send_to(peer, peer.boot, Message::Gossip);
        }
    }

    /// Notifies a member that the cluster considers its identity down.
    pub(super) fn send_undead(&mut self, short: u64) {
        if let Some(peer) = self.table.get(short) {
            self.send_to(peer, peer.boot, Message::Undead);
        }
    }

    pub(super) fn send(&mut self, to: SwimId, message: Message) {
        if let Some(peer) = self.table.get(to.short) {
            self.send_to(peer, Some(to.boot), message);
        }
    }

    /// Sends a message to the given boot of a member that the caller has already looked up.
    pub(super) fn send_to(&mut self, peer: Peer, boot: Option<Boot>, message: Message) {
        let start = self.outbox.bytes.len();
        self.put_header(boot, message);
        // A rumour is sent only a few times. Pings of many dead hosts would use those up.
        let is_wasted = peer.state != MemberState::Alive && self.alive > 0 && self.has_many_suspects();
        if message.carries_rumours() && !is_wasted {
            self.put_rumours(start);
        } else if message == Message::Feed {
            self.put_view(start, peer.node.short());
        }
        self.enqueue(peer, boot, start);
    }

    fn put_header(&mut self, to: Option<Boot>, message: Message) {
        Header { boot: self.boot, incarnation: self.incarnation, to, message }.put(&mut self.outbox.bytes);
    }

    /// Queues the outbox bytes from `start` on as a packet. If we suspect the receiver, the packet reports that.
    fn enqueue(&mut self, peer: Peer, boot: Option<Boot>, start: usize) {
        let is_suspect =
            peer.state == MemberState::Suspect && peer.boot.is_some() && peer.boot == boot && !peer.local_only;
        let suspect = is_suspect.then_some(peer.incarnation);
        self.outbox.sends.push(OutgoingPacket { to: peer.node, suspect, range: start..self.outbox.bytes.len() });
    }

    /// The number of updates that still fit in the packet that starts at `start`.
    fn room(&self, start: usize) -> usize {
        SWIM_PACKET.saturating_sub(self.outbox.bytes.len() - start + 2) / MAX_UPDATE
    }

    fn put_rumours(&mut self, start: usize) {
        if self.rumours.is_empty() {
            return;
        }
        let mut names = core::mem::take(&mut self.names);
        self.rumours.draw(self.room(start), transmissions(self.table.len() + 1), &mut names);
        let mut bytes = core::mem::take(&mut self.outbox.bytes);
        let updates = names.iter().filter_map(|(short, sent)| self.update_for(*short, usize::from(*sent)));
        message::put_updates(updates, &mut bytes);
        self.outbox.bytes = bytes;
        self.names = names;
    }

    /// Appends a view: a few down members, then as many active members as fit. Without the down members, a node that
    /// missed a down rumour would have to find out by its own probes, which takes minutes in a large cluster.
    fn put_view(&mut self, start: usize, receiver: u64) {
        let room = self.room(start);
        let mut bytes = core::mem::take(&mut self.outbox.bytes);
        let mut members = self.table.random_ring(&mut self.rng).peekable();
        let begin = members.peek().map_or(0, |peer| peer.node.short());
        let lost = self.lost.range(begin..).chain(self.lost.range(..begin));
        // Many lost members suggest a partition. Reporting them would make the receiver ping them all.
        let limit = if self.lost.len() > self.alive / 8 { 0 } else { LOST_IN_VIEW };
        let lost = lost.take(limit).filter_map(|short| self.table.get(*short));
        let gone = lost.filter(|peer| peer.active().is_none());
        let living = members.filter(|peer| peer.active().is_some());
        let known = |peer: &Peer| peer.boot.is_some() && !peer.local_only && peer.node.short() != receiver;
        let updates = gone.chain(living).filter(known).take(room).filter_map(|peer| self.update_for_peer(peer, 0));
        message::put_updates(updates, &mut bytes);
        self.outbox.bytes = bytes;
    }

    /// Builds the update about a member, or about this node, from the current table.
    fn update_for(&self, short: u64, turn: usize) -> Option<Update> {
        if short == self.me.short() {
            let id = SwimId { short, boot: self.boot };
            return Some(Update { id, incarnation: self.incarnation, status: Status::Alive });
        }
        self.update_for_peer(self.table.get(short).filter(|peer| !peer.local_only)?, turn)
    }

    fn update_for_peer(&self, peer: Peer, turn: usize) -> Option<Update> {
        let short = peer.node.short();
        let id = SwimId { short, boot: peer.boot? };
        let accuser = || self.suspicions.get(&short)?.accuser(turn);
        let (incarnation, status) = match peer.state {
            MemberState::Alive => (peer.incarnation, Status::Alive),
            MemberState::Suspect => {
                (peer.incarnation, Status::Suspect { by: accuser().unwrap_or_else(|| self.me.short()) })
            }
            MemberState::Down => (peer.incarnation, Status::Down),
            MemberState::Left => (LEFT, Status::Down),
        };
        Some(Update { id, incarnation, status })
    }
}
