//! Decides who owns an address from ARP or neighbour discovery.
//!
//! Candidates ask for the address, and the owner's kernel answers. Silence is counted in questions and not in time, so
//! a stalled candidate accuses nobody. A *witness* is any other machine that is heard on the wire.

use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::time::{Duration, Instant};

use super::election::{Effect, ReleaseReason, Situation, TakeReason, Verdict};
use super::{FloatingPlan, Mac, Station, precedence};

/// The pause between two questions.
const TICK: Duration = Duration::from_millis(100);
/// The pause between two questions to a machine outside the cluster.
const FOREIGN_TICK: Duration = Duration::from_millis(500);
/// How many candidates ask all the time.
const WATCHERS: u32 = 3;
/// The first candidate takes the address after this many unanswered questions.
const MISSES: u32 = 4;
/// Each later candidate waits this many ticks longer, which is enough to hear the earlier one's announcement.
const STAGGER: u32 = 2;
/// Further misses where answers may be slow: on Wi-Fi, which dozes and scans, and from an unknown machine (a guess).
const SLOW_MISSES: u32 = 10;
/// A candidate behind the watchers begins to ask when it has heard no announcement for this long.
const LISTEN: Duration = Duration::from_secs(3);
/// The pause between two announcements, after the first [`BURST`], which are a tick apart.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(1);
const BURST: u32 = 5;
/// An owner asks its witnesses each time it has heard nothing for this many ticks.
const QUIET_TICKS: u32 = 5;
/// An owner that has heard nothing for this many ticks releases the address.
const ALONE_TICKS: u32 = 20;
/// An owner offers the address once it has been unable to serve for this long.
const OFFER_AFTER: Duration = Duration::from_secs(3);
/// A node accepts offers once it has been able to serve for this long. A host that has just booted has not probed its
/// tunnel yet, and the owner may offer only because it was alone.
const ACCEPT_AFTER: Duration = Duration::from_secs(5);

/// An ARP packet or a message of neighbour discovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The sender's MAC address.
    pub from: Mac,
    /// The address that the sender claims. `None` in a probe.
    pub address: Option<IpAddr>,
    /// The kind of claim.
    pub kind: FrameKind,
}

/// How a frame claims its address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameKind {
    /// A question or an answer.
    Plain,
    /// The sender tells all machines that it has the address.
    Announcement,
    /// An announcement that asks another node to take over.
    Offer,
}

/// The machine that was last heard with the address.
#[derive(Clone, Copy, Debug)]
struct Holder {
    mac: Mac,
    /// `None` for a machine outside the cluster.
    station: Option<Station>,
    heard_at: Instant,
}

/// One node's knowledge of the wire.
#[derive(Debug)]
pub(super) struct Wire {
    tick_at: Instant,
    routers: Vec<IpAddr>,
    /// The last machine that was heard, other than a router or a node. It is the witness when all of those are off.
    neighbour: Option<IpAddr>,
    /// The ticks since any machine was heard.
    quiet: u32,
    /// Whether this host can serve clients, and since when that has been so.
    is_able: bool,
    is_able_since: Instant,

    holder: Option<Holder>,
    /// When the address was last claimed, or this node began to watch.
    claimed_at: Instant,
    /// The questions since the last claim, and those of them that count as misses.
    unanswered: u32,
    misses: u32,
    /// Since when the holder has been offering the address.
    offered_at: Option<Instant>,

    /// The announcements that follow in the next ticks.
    burst: u32,
    announce_at: Instant,
    /// True if the last announcement was an offer.
    is_offering: bool,
}

impl Wire {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            tick_at: now,
            routers: Vec::new(),
            neighbour: None,
            quiet: 0,
            is_able: true,
            is_able_since: now,
            holder: None,
            claimed_at: now,
            unanswered: 0,
            misses: 0,
            offered_at: None,
            burst: 0,
            announce_at: now,
            is_offering: false,
        }
    }

    pub(super) const fn next_deadline(&self) -> Instant {
        self.tick_at
    }

    /// Ends a long sleep, because this node may have become a watcher.
    pub(super) fn wake(&mut self, now: Instant) {
        self.tick_at = self.tick_at.min(now + TICK);
    }

    pub(super) fn set_routers(&mut self, routers: Vec<IpAddr>) {
        self.routers = routers;
    }

    /// The machine outside the cluster that has the address. Only watchers name it, or a large cluster would rewrite
    /// all its headers.
    pub(super) fn foreign_holder(&self, plan: &FloatingPlan) -> Option<Mac> {
        self.holder.filter(|holder| holder.station.is_none() && plan.rank(None) < WATCHERS).map(|holder| holder.mac)
    }

    pub(super) fn begin_owning(&mut self, now: Instant, out: &mut Vec<Effect>) {
        // UDP flows that entered at the old owner would collide with their own packets, which now enter here.
        let old_owner = self.holder.take().and_then(|holder| holder.station?.pool_address);
        out.extend(old_owner.map(Effect::ForgetFlowsFrom));
        self.burst = BURST;
        self.quiet = 0;
        self.tick_at = now;
    }

    pub(super) const fn begin_watching(&mut self, now: Instant) {
        self.claimed_at = now;
        self.unanswered = 0;
        self.misses = 0;
        self.offered_at = None;
    }

    pub(super) fn hear(&mut self, situation: Situation<'_>, frame: Frame) -> Option<Verdict> {
        let Situation { plan, now, .. } = situation;
        let station = plan.stations.get(&frame.from).copied();
        // A host with two interfaces on the wire hears itself.
        if station.is_some_and(|station| station.node == plan.me.node) {
            return None;
        }
        self.quiet = 0;
        if frame.address != Some(plan.address) {
            let stranger = frame.address.filter(|address| station.is_none() && !self.routers.contains(address));
            self.neighbour = stranger.or(self.neighbour);
            return None;
        }
        let holder = Holder { mac: frame.from, station, heard_at: now };
        if situation.is_owner {
            let verdict = self.settle_conflict(plan, station, frame.kind);
            self.holder = matches!(verdict, Some(Verdict::Release(_))).then_some(holder);
            return verdict;
        }
        self.claimed_at = now;
        self.unanswered = 0;
        self.misses = 0;
        // An owner also answers on interfaces that have no address, whose MAC addresses no header lists.
        let is_node_answering = self.holder.is_some_and(|it| it.station.is_some() && now < it.heard_at + LISTEN);
        if station.is_some() || !is_node_answering {
            self.holder = Some(holder);
        }
        match frame.kind {
            FrameKind::Offer if station.is_some() => {
                self.offered_at = self.offered_at.or(Some(now));
                self.tick_at = now;
            }
            FrameKind::Offer | FrameKind::Announcement => self.offered_at = None,
            FrameKind::Plain => {}
        }
        None
    }

    /// Decides between this owner and another machine that claims the address.
    fn settle_conflict(&mut self, plan: &FloatingPlan, other: Option<Station>, kind: FrameKind) -> Option<Verdict> {
        let Some(other) = other else { return Some(Verdict::Release(ReleaseReason::InUse)) };
        // A kernel's frame does not say whether its agent offers the address. Both would release if this one guessed.
        if kind == FrameKind::Plain {
            return None;
        }
        let own = (self.is_offering, precedence(plan.address, plan.me.node, plan.me.is_wireless()));
        if own > (kind == FrameKind::Offer, precedence(plan.address, other.node, other.is_wireless)) {
            let reason = if self.is_offering { ReleaseReason::HandedOver } else { ReleaseReason::OtherOwner };
            return Some(Verdict::Release(reason));
        }
        self.burst = BURST;
        Some(Verdict::Reassert)
    }

    pub(super) fn tick(&mut self, situation: Situation<'_>, out: &mut Vec<Effect>) -> Option<Verdict> {
        let Situation { plan, now, .. } = situation;
        self.tick_at = now + TICK;
        let is_able = !plan.is_isolated && !plan.has_stale_rules;
        if core::mem::replace(&mut self.is_able, is_able) != is_able {
            self.is_able_since = now;
        }
        let verdict = if situation.is_owner { self.own(plan, now, out) } else { self.watch(situation, out) };
        self.quiet = self.quiet.saturating_add(1);
        verdict
    }

    fn own(&mut self, plan: &FloatingPlan, now: Instant, out: &mut Vec<Effect>) -> Option<Verdict> {
        // Without a router, the survivor of two could not tell the other's death from a pulled cable. Without another
        // live candidate, silence may be a router that reboots, and nobody would take the address.
        if self.routers.is_empty() || plan.others().all(|other| other.is_down) {
            self.quiet = 0;
        }
        if self.quiet >= ALONE_TICKS {
            return Some(Verdict::Release(ReleaseReason::Alone));
        }
        if self.quiet > 0 && self.quiet.is_multiple_of(QUIET_TICKS) {
            self.ask_witnesses(plan, out);
        }
        let is_offer = plan.me.is_drained || (!self.is_able && now >= self.is_able_since + OFFER_AFTER);
        if self.burst > 0 || now >= self.announce_at || is_offer != self.is_offering {
            self.burst = self.burst.saturating_sub(1);
            self.announce_at = now + ANNOUNCE_PERIOD;
            self.is_offering = is_offer;
            out.push(Effect::Announce { is_offer });
        }
        None
    }

    fn watch(&mut self, situation: Situation<'_>, out: &mut Vec<Effect>) -> Option<Verdict> {
        let Situation { plan, now, may_take, .. } = situation;
        let owner = self.holder.and_then(|holder| holder.station);
        let rank = plan.rank(owner.map(|owner| owner.node));
        let turn = TICK.saturating_mul(STAGGER.saturating_mul(rank));
        let is_fit = may_take && !plan.me.is_drained && self.is_able && now >= self.is_able_since + ACCEPT_AFTER;
        // A node that has just become fit takes its turn from the next offer on.
        self.offered_at = self.offered_at.filter(|_| is_fit);
        if self.offered_at.is_some_and(|at| now >= at + turn) {
            return Some(Verdict::Take(TakeReason::HandedOver));
        }
        let ask_at = self.claimed_at + LISTEN + turn;
        if rank >= WATCHERS && now < ask_at {
            self.tick_at = self.offered_at.map_or(ask_at, |at| at + turn);
            return None;
        }
        // No witness is asked together with the first question, so that one counts without.
        let is_witnessed = self.unanswered == 1 || self.quiet == 0 || !self.expects_witness(plan);
        self.misses = self.misses.saturating_add(u32::from(self.unanswered > 0 && is_witnessed));
        if may_take && is_witnessed && self.misses >= self.count_needed_misses(plan, rank, owner) {
            return Some(Verdict::Take(if owner.is_some() { TakeReason::OwnerIsSilent } else { TakeReason::Vacant }));
        }
        let to = self.holder.filter(|_| self.unanswered == 0).map(|holder| holder.mac);
        out.push(Effect::Ask { target: plan.address, to });
        if self.unanswered > 0 {
            self.ask_witnesses(plan, out);
        }
        self.unanswered = self.unanswered.saturating_add(1);
        if self.holder.is_some() && owner.is_none() {
            self.tick_at = now + FOREIGN_TICK;
        }
        None
    }

    /// False if nobody could confirm that this host is on the wire, or no other node could own the address.
    fn expects_witness(&self, plan: &FloatingPlan) -> bool {
        plan.others().any(|other| !other.is_down || !self.routers.is_empty())
    }

    fn count_needed_misses(&self, plan: &FloatingPlan, rank: u32, owner: Option<Station>) -> u32 {
        let is_slow = plan.me.is_wireless() || owner.is_none_or(|owner| owner.is_wireless);
        // A host that cannot serve lets all watchers go first.
        let place = if self.is_able { rank.min(WATCHERS) } else { rank.min(WATCHERS) + WATCHERS };
        MISSES + STAGGER * place + if is_slow { SLOW_MISSES } else { 0 }
    }

    fn ask_witnesses(&self, plan: &FloatingPlan, out: &mut Vec<Effect>) {
        let neighbour = self.neighbour.filter(|_| self.quiet > QUIET_TICKS);
        out.extend(self.routers.iter().copied().chain(neighbour).map(|target| Effect::Ask { target, to: None }));
        let peers = plan.others().filter_map(|other| other.interface).take(WATCHERS as usize);
        out.extend(peers.map(|peer| Effect::Ask { target: peer.address, to: peer.hardware }));
    }
}
