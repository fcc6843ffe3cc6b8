//! What we hold of the members: who says what, what of it is news, and what follows from it.
//!
//! Never: a packet; what is worth telling others goes among the rumours, what is worth telling the engine among the events.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::message::{Claim, Line};
use super::suspicion::Suspicion;
use super::timers::{Due, Slot};
use super::{LEFT, Membership, Peer, Refusal, SwimId};
use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::id::NodeId;
use crate::time::{Duration, Instant};

impl Membership {
    /// What a member says of somebody, perhaps of us. True if it suspects one that has contradicted since.
    pub(super) fn told(&mut self, now: Instant, from: u64, line: Line, spread: bool) -> bool {
        if line.id.short == self.me.short() {
            self.told_of_us(now, from, line);
            return false;
        }
        let Some(peer) = self.book.get(line.id.short) else { return false };
        if peer.has_refuted(&line) {
            return true;
        }
        if is_to_be_waited_for(&peer, &line) {
            self.hearsay(now, from, peer, line, spread);
        } else {
            self.apply_to(now, peer, &line, MemberReason::Gossip, spread);
        }
        false
    }

    fn hearsay(&mut self, now: Instant, from: u64, peer: Peer, line: Line, spread: bool) {
        if line.incarnation < peer.incarnation {
            // It has contradicted since.
            return;
        }
        let short = line.id.short;
        let suspicion = Line { claim: Claim::Suspect { by: from }, ..line };
        self.apply_to(now, peer, &suspicion, MemberReason::Gossip, spread);
        let Some(suspicion) = self.suspicions.get_mut(&short) else { return };
        if !suspicion.hearsay {
            suspicion.hearsay = true;
            self.hasten(now, short);
            // Whoever it is about can tell best.
            self.ask(now, short);
        }
    }

    fn told_of_us(&mut self, now: Instant, from: u64, line: Line) {
        match line.id.boot.cmp(&self.boot) {
            Ordering::Equal => {}
            // Somebody has not heard of this boot yet.
            Ordering::Less if line.claim != Claim::Down && !self.rumours.holds(line.id.short) => {
                return self.rumour(now, line.id.short);
            }
            Ordering::Less | Ordering::Greater => return,
        }
        let accuser = match line.claim {
            Claim::Alive => return,
            Claim::Suspect { by } => by,
            Claim::Down => from,
        };
        self.refute(now, from, line.incarnation);
        if accuser != from {
            self.speak_to(accuser);
        }
    }

    /// Somebody holds us for suspect: we contradict.
    pub(super) fn refute(&mut self, now: Instant, from: u64, incarnation: u16) {
        if planted(Bug::RefutationDropped) {
            return;
        }
        if incarnation >= LEFT - 1 {
            self.renew(now);
        } else if incarnation >= self.incarnation {
            self.incarnation = incarnation + 1;
            self.health.worse(1);
            self.rumours.add(self.me.short());
            self.timers.set(Slot::Gossip, now);
        }
        // Every packet of ours says under which incarnation we live.
        self.speak_to(from);
    }

    /// A member tells us that the flock holds this identity for down.
    pub(super) fn held_for_down(&mut self, now: Instant, by: u64) {
        let is_lost = |peer: Peer| peer.state != MemberState::Alive && !peer.alone;
        let was_lost = self.reunited.contains(&by) || self.book.get(by).is_some_and(is_lost);
        self.flaps += u64::from(!was_lost);
        self.renew(now);
    }

    /// The flock holds this identity for down, which is final: we go on under another.
    pub(super) fn renew(&mut self, now: Instant) {
        let Some(boot) = self.boot.renewed() else {
            self.spent |= !self.left;
            self.left = true;
            return;
        };
        self.boot = boot;
        self.incarnation = 0;
        self.renewals += 1;
        self.probe = None;
        self.rumour(now, self.me.short());
    }

    /// A claim about a member, as we take it.
    pub(super) fn apply(&mut self, now: Instant, line: Line, cause: MemberReason, spread: bool) {
        if let Some(peer) = self.book.get(line.id.short) {
            self.apply_to(now, peer, &line, cause, spread);
        }
    }

    /// The same of one that was looked up for it.
    fn apply_to(&mut self, now: Instant, peer: Peer, line: &Line, cause: MemberReason, spread: bool) {
        let Line { id: SwimId { short, boot }, incarnation, claim } = *line;
        if !peer.is_overruled_by(boot, incarnation, claim) {
            let is_same = peer.boot == Some(boot) && peer.incarnation == incarnation;
            if let Claim::Suspect { by } = claim
                && is_same
                && peer.state == MemberState::Suspect
            {
                self.confirm(now, short, by, true);
            }
            return;
        }
        // What only we had wrong is news to nobody.
        let is_news = !(peer.alone && peer.boot == Some(boot) && peer.incarnation == incarnation);
        let rebooted = peer.boot.is_none_or(|held| held.generation() != boot.generation());
        let was_lost = match peer.state {
            MemberState::Alive => false,
            // Who went on purpose, or was back within its window, has lost nobody.
            MemberState::Suspect | MemberState::Left => !rebooted,
            // Its agent may have restarted on the other side of a partition, where all hold us for down.
            MemberState::Down => true,
        };
        if was_lost && !peer.alone && claim != Claim::Down {
            self.reunited.insert(short);
        }
        let state = match claim {
            Claim::Alive => MemberState::Alive,
            Claim::Suspect { .. } => MemberState::Suspect,
            Claim::Down if incarnation == LEFT => MemberState::Left,
            Claim::Down => MemberState::Down,
        };
        match claim {
            Claim::Suspect { by } => self.begin_suspicion(now, &peer, by),
            Claim::Alive | Claim::Down => drop(self.suspicions.remove(&short)),
        }
        if spread && is_news {
            self.rumour(now, short);
        }
        let peer = Peer { boot: Some(boot), incarnation, alone: false, ..peer };
        self.change(now, peer, state, cause, rebooted);
    }

    /// There is something new about somebody.
    pub(super) fn rumour(&mut self, now: Instant, short: u64) {
        self.rumours.add(short);
        if !self.timers.is_set(Slot::Gossip) {
            self.timers.set(Slot::Gossip, now + self.timing.gossip_period);
        }
    }

    fn begin_suspicion(&mut self, now: Instant, peer: &Peer, by: u64) {
        let (short, others) = (peer.node.short(), self.alive - usize::from(peer.state == MemberState::Alive));
        let suspicion = Suspicion::new(now, by, others.min(self.timing.indirect_probes));
        self.suspicions.insert(short, suspicion);
        self.hasten(now, short);
    }

    /// Somebody else finds a suspect silent.
    pub(super) fn confirm(&mut self, now: Instant, short: u64, by: u64, accuses: bool) {
        let is_new = self.suspicions.get_mut(&short).is_some_and(|suspicion| suspicion.confirm(by, accuses));
        if !is_new {
            return;
        }
        self.hasten(now, short);
        if accuses {
            self.rumour(now, short);
        }
    }

    /// Sets the end of a suspicion by what speaks for it now.
    pub(super) fn hasten(&mut self, now: Instant, short: u64) {
        let Some(suspicion) = self.suspicions.get_mut(&short) else { return };
        let mut patience = suspicion.patience(self.timing.suspicion);
        patience = if planted(Bug::SuspicionTimerLost) { Duration::MAX } else { patience };
        patience = if planted(Bug::SuspicionWithoutWait) { Duration::ZERO } else { patience };
        suspicion.due = (suspicion.since + patience).max(now);
        self.timers.add(suspicion.due, Due::SuspicionEnds(short));
    }

    /// A suspect has had its time, unless there was a sign of life meanwhile.
    pub(super) fn suspicion_ends(&mut self, now: Instant, short: u64) {
        let Some((peer, suspicion)) = self.book.get(short).zip(self.suspicions.get_mut(&short)) else {
            if planted(Bug::UndeadUnguarded) {
                self.call_undead(short);
            }
            return;
        };
        if suspicion.due > now {
            self.timers.add(suspicion.due, Due::SuspicionEnds(short));
            return;
        }
        let patience = suspicion.patience(self.timing.suspicion);
        let heard = suspicion.heard.filter(|heard| *heard > suspicion.since).max(suspicion.vouched);
        let longer = heard.map(|heard| heard + patience).filter(|due| *due > now);
        // Who has heard nobody since cannot have heard a contradiction.
        let is_deaf = self.heard_any <= suspicion.since && self.alive > 0 && !peer.alone;
        if let Some(due) = longer.or_else(|| is_deaf.then_some(now + patience)) {
            suspicion.due = due;
            self.timers.add(due, Due::SuspicionEnds(short));
            return;
        }
        let Some(boot) = peer.boot else { return };
        // Nobody is given up on the word of others alone, nor before it can have answered us.
        let answer = suspicion.asked.map_or(now + self.timing.probe_period, |asked| asked + self.timing.probe_rtt);
        if answer > now && !peer.alone {
            suspicion.due = answer;
            self.timers.add(answer, Due::SuspicionEnds(short));
            self.ask(now, short);
            return;
        }
        let down = Line { id: SwimId { short, boot }, incarnation: peer.incarnation, claim: Claim::Down };
        if peer.alone {
            self.suspicions.remove(&short);
            self.change(now, peer, MemberState::Down, MemberReason::Silence, false);
        } else {
            self.apply(now, down, MemberReason::Silence, true);
            self.gossip();
        }
    }

    /// We hear nobody at all: either all others are gone or we are cut off. What we conclude from it is told to no member, and
    /// given up at the first word of anybody.
    pub(super) fn conclude_alone(&mut self, now: Instant) {
        let active = self.book.iter().filter(|peer| peer.active().is_some() && !peer.alone);
        let active: Vec<Peer> = active.collect();
        for peer in active {
            let short = peer.node.short();
            self.change(now, Peer { alone: true, ..peer }, MemberState::Suspect, MemberReason::Silence, false);
            self.suspicions.insert(short, Suspicion::new(now, self.me.short(), 0));
            self.hasten(now, short);
        }
    }

    /// The member says that it goes.
    pub(crate) fn goodbye(&mut self, now: Instant, node: NodeId) {
        let Some(boot) = self.book.get(node.short()).and_then(|peer| peer.boot) else { return };
        let id = SwimId { short: node.short(), boot };
        self.apply(now, Line { id, incarnation: LEFT, claim: Claim::Down }, MemberReason::Left, true);
        self.gossip();
    }

    /// How long an agent has to be back.
    fn restart_window(&self) -> Duration {
        if planted(Bug::RestartWindowSkipped) { Duration::ZERO } else { self.timing.restart_window }
    }

    /// The peer's host answered that nobody listens, or a firewall on the way did.
    pub(crate) fn refused(&mut self, now: Instant, node: NodeId) {
        let short = node.short();
        let Some(peer) = self.book.get(short) else { return };
        // Its window runs, or a firewall speaks.
        let is_no_news = |refusal: &Refusal| refusal.vouched || !refusal.contradicted;
        let is_over = matches!(peer.state, MemberState::Down | MemberState::Left);
        if is_over || self.refusals.get(&short).is_some_and(is_no_news) {
            return;
        }
        let suspect = peer.boot.filter(|_| peer.state == MemberState::Alive);
        let suspect = suspect.map(|boot| self.line_on(SwimId { short, boot }, peer.incarnation));
        self.refusals.insert(short, Refusal { since: now, contradicted: false, vouched: false });
        let window = self.restart_window();
        // In time for the word of others, then just in time for an answer: that it is back may not have reached us, and
        // nobody is given up for want of a rumour.
        for eighths in [4, 7] {
            self.timers.add(now + (window / 8).saturating_mul(eighths), Due::AskAgain(short));
        }
        self.timers.add(now + window, Due::WindowEnds(short));
        if let Some(line) = suspect {
            self.apply(now, line, MemberReason::Refusal, true);
            // First, so that they hear of the suspicion by that: who is refused without it would ask others in turn.
            self.ask_through_others(line.id);
            self.gossip();
        }
    }

    /// Our own accusation.
    pub(super) fn line_on(&self, id: SwimId, incarnation: u16) -> Line {
        Line { id, incarnation, claim: Claim::Suspect { by: self.me.short() } }
    }

    pub(super) fn ask_again(&mut self, short: u64) {
        let waits = |peer: &Peer| self.refusals.contains_key(&short) && peer.state == MemberState::Suspect;
        let Some(peer) = self.book.get(short).filter(waits) else { return };
        self.announce(peer.node);
        if let Some(boot) = peer.boot {
            self.ask_through_others(SwimId { short, boot });
        }
    }

    pub(super) fn window_ends(&mut self, now: Instant, short: u64) {
        let window = self.restart_window();
        // The timer may be that of an earlier window.
        let is_over = |refusal: &Refusal| !refusal.vouched && refusal.since + window <= now;
        let Some(refusal) = self.refusals.get(&short).copied().filter(is_over) else { return };
        self.refusals.remove(&short);
        let Some(peer) = self.book.get(short).filter(|peer| peer.state == MemberState::Suspect) else { return };
        if refusal.contradicted {
            // It spoke after all; it will refute, or fall silent and be found out by probes, or refuse again.
            return;
        }
        // We asked others about it. If none of them speaks it may be we who are cut off, by a firewall that answers. Of
        // two neither can tell.
        let is_cut_off = self.book.len() > 1 && self.heard_any + self.timing.restart_window / 2 <= now;
        if is_cut_off && peer.boot.is_some() {
            self.suspicions.remove(&short);
            return self.change(now, Peer { alone: true, ..peer }, MemberState::Down, MemberReason::Refusal, false);
        }
        match peer.boot {
            Some(boot) => {
                let id = SwimId { short, boot };
                let down = Line { id, incarnation: peer.incarnation, claim: Claim::Down };
                self.apply(now, down, MemberReason::Refusal, true);
                self.gossip();
            }
            None => self.change(now, peer, MemberState::Down, MemberReason::Refusal, false),
        }
    }

    pub(super) fn never_heard(&mut self, now: Instant, short: u64) {
        if let Some(peer) = self.book.get(short).filter(Peer::is_awaited) {
            self.change(now, peer, MemberState::Down, MemberReason::Silence, false);
        }
    }

    /// Writes down a member with this state. The engine hears of it if it is another one, or that of a new boot.
    fn change(&mut self, now: Instant, peer: Peer, state: MemberState, cause: MemberReason, rebooted: bool) {
        self.book.set(Peer { state, ..peer });
        let (node, short, was) = (peer.node, peer.node.short(), peer.state);
        if state == was && !(rebooted && state == MemberState::Alive) {
            return;
        }
        match (was == MemberState::Alive, state == MemberState::Alive) {
            (true, false) => {
                self.alive -= 1;
                self.lost.insert(short);
                self.retry_later(now);
            }
            (false, true) => {
                self.alive += 1;
                self.lost.remove(&short);
            }
            (true, true) | (false, false) => {}
        }
        match state {
            MemberState::Suspect => {}
            // Others may still vouch for it, and its window must not end it.
            MemberState::Alive if !rebooted => {
                self.refusals.entry(short).and_modify(|refusal| refusal.contradicted = true);
            }
            MemberState::Alive | MemberState::Down | MemberState::Left => {
                self.refusals.remove(&short);
            }
        }
        if planted(Bug::DownNotTold) && state == MemberState::Down {
            return;
        }
        let reason = match state {
            MemberState::Alive if was == MemberState::Suspect && !rebooted => MemberReason::Refuted,
            MemberState::Alive => MemberReason::Joined,
            MemberState::Left => MemberReason::Left,
            MemberState::Suspect | MemberState::Down => cause,
        };
        self.outbox.events.push((node, state, reason));
    }
}

/// That somebody is down is taken for the last of the confirmations, not for the truth. After a partition each side
/// still tells what it believed of the other; so the living are asked, and have the shortest time to contradict. A
/// farewell (the incarnation says so) is the member's own word.
fn is_to_be_waited_for(peer: &Peer, line: &Line) -> bool {
    let is_hearsay = line.claim == Claim::Down && line.incarnation != LEFT && !planted(Bug::HearsayBelieved);
    is_hearsay && peer.boot == Some(line.id.boot) && !peer.alone && peer.active().is_some()
}
