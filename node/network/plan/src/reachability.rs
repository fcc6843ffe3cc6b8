//! Tracks which hosts answer this one through the tunnel, and corrects the core's map by that.
//!
//! Gossip tells whether an agent works, which is not the same as whether its host's containers can be reached:
//!
//! | the node is | its host | its replicas |
//! |---|---|---|
//! | alive | is silent: the path or a tunnel is broken | get clients only if no other replica runs |
//! | down | answers: the agent has stopped or stalls | stay in the map, as suspects |
//!
//! The caller sends the probes. Missed probes are counted and not timed, so a stall of this agent blames no peer.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Duration, Instant};

use crate::map::{NetworkMap, Replica};

/// The TCP port of a host's pool address that probes connect to. The host's firewall resets the connection, so the
/// answer needs no agent, and comes from hosts that ignore pings.
pub const PROBE_PORT: u16 = 9;
/// How long a probe waits for its answer, over all its attempts.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The shortest pause between two routine probes of one host.
const PERIOD: Duration = Duration::from_secs(2);
/// The mean pause between two routine probes of any hosts. It lengthens the period in a large cluster.
const SPACING: Duration = Duration::from_millis(100);
/// The most probes that wait for an answer. Each holds up to two sockets.
const MAX_IN_FLIGHT: usize = 256;
/// A host is silent after this many missed probes in a row. A suspicion of its node counts as one.
const SILENT_AFTER: u8 = 2;
/// A host is reported after this many missed probes in a row. By then gossip has noticed a host that is dead.
const REPORTED_AFTER: u8 = 4;

/// The results of the probes of one host.
#[derive(Clone, Copy, Debug)]
struct Target {
    address: Ipv4Addr,
    /// The probes that were missed since the last answer.
    misses: u8,
    /// When the next probe is due. `None` while one waits for its answer.
    due: Option<Instant>,
    /// True if the node is suspect or down.
    is_doubted: bool,
    is_down: bool,
}

impl Target {
    const fn is_silent(&self) -> bool {
        self.misses >= SILENT_AFTER
    }

    /// True if the probes contradict gossip: the host of a live node is silent, or that of a down node answers.
    const fn contradicts_gossip(&self) -> bool {
        self.is_silent() != self.is_down
    }

    /// Follows gossip's verdict on the host's node.
    fn set_state(&mut self, is_doubted: bool, is_down: bool, now: Instant) {
        if self.is_down && !is_down {
            self.misses = 0;
            self.due = self.due.map(|_| now);
        } else if is_doubted && !self.is_doubted {
            self.misses = self.misses.max(1);
            self.due = self.due.map(|_| now);
        }
        self.is_doubted = is_doubted;
        self.is_down = is_down;
    }
}

/// One host's knowledge of its paths to the others.
#[derive(Debug, Default)]
pub struct Reachability {
    targets: BTreeMap<NodeId, Target>,
    next_deadline: Option<Instant>,
}

impl Reachability {
    /// Takes the hosts to probe from a map that the core of node `me` has built, and corrects that map.
    pub fn correct(&mut self, map: &mut NetworkMap, me: NodeId, now: Instant) {
        self.choose_targets(map, me, now);
        for (node, target) in &self.targets {
            if let Some(host) = map.hosts.get_mut(node) {
                host.is_silent = target.is_silent();
            }
        }
        let is_silent = |replica: &Replica| self.targets.get(&replica.node).map(Target::is_silent);
        for service in map.services.values_mut() {
            for replica in &mut service.replicas {
                replica.is_cut_off = replica.address().is_some() && is_silent(replica) == Some(true);
            }
            let reachable = service.stranded.extract_if(.., |replica| is_silent(replica) == Some(false));
            service.replicas.extend(reachable.map(|replica| Replica { is_suspect: true, ..replica }));
            service.sort_replicas();
        }
    }

    /// Selects the hosts with a subnet. A down host counts only if it had replicas.
    fn choose_targets(&mut self, map: &NetworkMap, me: NodeId, now: Instant) {
        let mut doubted = BTreeSet::new();
        for service in map.services.values() {
            let suspects = service.replicas.iter().filter(|replica| replica.is_suspect);
            doubted.extend(suspects.chain(&service.stranded).map(|replica| replica.node));
        }
        let has_route = map.hosts.get(&me).is_some_and(|own| own.pool_address().is_some());
        let earlier = core::mem::take(&mut self.targets);
        let mut first_probe = now;
        for (node, host) in map.hosts.iter().filter(|(node, _)| has_route && **node != me) {
            let is_doubted = doubted.contains(node);
            let Some(address) = host.pool_address().filter(|_| is_doubted || !host.is_down) else { continue };
            let mut target = earlier.get(node).copied().unwrap_or_else(|| {
                first_probe += SPACING;
                Target { address, misses: 0, due: Some(first_probe), is_doubted: false, is_down: false }
            });
            target.address = address;
            target.set_state(is_doubted, host.is_down, now);
            self.targets.insert(*node, target);
        }
        self.update_deadline();
    }

    /// When [`Self::take_probes`] has a probe to return.
    #[must_use]
    pub const fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    fn update_deadline(&mut self) {
        let earliest = self.targets.values().filter_map(|target| target.due).min();
        self.next_deadline = earliest.filter(|_| self.count_in_flight() < MAX_IN_FLIGHT);
    }

    fn count_in_flight(&self) -> usize {
        self.targets.values().filter(|target| target.due.is_none()).count()
    }

    /// Returns the hosts that are due, with their pool addresses. The caller must [`record`](Self::record) a result
    /// for each.
    pub fn take_probes(&mut self, now: Instant) -> Vec<(NodeId, Ipv4Addr)> {
        let mut probes = Vec::new();
        if self.next_deadline.is_none_or(|deadline| now < deadline) {
            return probes;
        }
        let room = MAX_IN_FLIGHT.saturating_sub(self.count_in_flight());
        let due = self.targets.iter_mut().filter(|(_, target)| target.due.is_some_and(|due| due <= now));
        for (node, target) in due.take(room) {
            target.due = None;
            probes.push((*node, target.address));
        }
        self.update_deadline();
        probes
    }

    /// Records the result of a probe. Returns true if the map has to be corrected again.
    pub fn record(&mut self, node: NodeId, is_answered: bool, now: Instant) -> bool {
        let all = self.targets.len();
        let contradicting = self.targets.values().filter(|target| target.contradicts_gossip()).count();
        let Some(target) = self.targets.get_mut(&node) else { return false };
        let was_silent = target.is_silent();
        target.misses = if is_answered { 0 } else { target.misses.saturating_add(1) };
        // Hosts that contradict gossip take turns among themselves, because only a probe notices their next change.
        let turns = if target.contradicts_gossip() { contradicting } else { all };
        let period = PERIOD.max(SPACING.saturating_mul(u32::try_from(turns).unwrap_or(u32::MAX)));
        let is_undecided = (1..REPORTED_AFTER).contains(&target.misses);
        target.due = Some(if is_undecided { now } else { now + period });
        let has_changed = target.is_silent() != was_silent;
        self.update_deadline();
        has_changed
    }

    /// The live nodes whose hosts have long been silent, in order.
    pub fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        let is_unreachable = |target: &Target| !target.is_down && target.misses >= REPORTED_AFTER;
        self.targets.iter().filter_map(move |(node, target)| is_unreachable(target).then_some(*node))
    }

    /// The down nodes whose hosts answer, in order.
    pub fn without_agent(&self) -> impl Iterator<Item = NodeId> {
        self.targets.iter().filter_map(|(node, target)| (target.is_down && !target.is_silent()).then_some(*node))
    }
}
