//! Hosts with a kernel and an agent each, on a wire that can be cut into segments. Segment 0 has the router.
//!
//! Gossip is a delay here: a host's view of another follows the truth after [`DOWN_AFTER`] or at once.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    FloatingAddress, FloatingStatus, InterfaceAddress, NodeIngress, NodeName, TunnelInfo, TunnelKind,
};
use dunlin_gossip::time::{Duration, Instant};

use crate::floating::{
    Change, Effect, Election, FloatingPlan, Frame, FrameKind, Input, LIFETIME, Mac, ReleaseReason, TakeReason,
    candidates,
};
use crate::{Host, IngressMap, NetworkMap, Pools};

pub(super) const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 250));
pub(super) const ROUTER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 254));
/// A machine on segment 0 that only answers.
pub(super) const PRINTER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 253));
pub(super) const FOREIGN: Mac = [4; 6];
/// One step of time, which is also the delay of a frame.
const STEP: Duration = Duration::from_millis(10);
/// How often agents get a map.
const GOSSIP_STEPS: u64 = 25;
const DOWN_AFTER: Duration = Duration::from_secs(3);
/// A machine that has been reachable for this long must not lose the address to a taker.
const NOTICED_AFTER: Duration = Duration::from_millis(1_100);

/// A mistake of the shell, which the checks must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PlantedBug {
    /// The packet socket misses the kernel's answers.
    LosesAnswers,
    /// An offer goes out as a plain announcement.
    LosesOffers,
    /// A released address stays on the interface, and is renewed with it.
    KeepsReleased,
}

/// What one host knows about another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Known {
    is_down: bool,
    is_silent: bool,
    is_drained: bool,
    is_excluded: bool,
    is_owner: bool,
    is_unconfirmed: bool,
}

#[derive(Debug, Default)]
pub(super) struct SimHost {
    pub(super) is_off: bool,
    pub(super) lacks_agent: bool,
    pub(super) is_stalled: bool,
    pub(super) segment: usize,
    pub(super) is_drained: bool,
    /// True if it does not meet the address's constraints.
    pub(super) is_excluded: bool,
    pub(super) is_wireless: bool,
    pub(super) has_broken_tunnel: bool,
    pub(super) lacks_rules: bool,
    pub(super) refuses_address: bool,
    pub(super) has_failing_hook: bool,
    /// True if its hook runs until the test passes the result.
    pub(super) has_slow_hook: bool,
    /// When it last changed its segment.
    moved_at: Instant,
    /// When the kernel drops the address.
    expires_at: Option<Instant>,
    /// Since when it has had the address on its present segment.
    reachable_since: Option<(usize, Instant)>,
    election: Option<Election>,
    inbox: VecDeque<Frame>,
    view: Vec<Known>,
    /// True if its last plan said that the address is translated.
    had_rules: bool,
    gossip_at: Vec<Instant>,
}

/// A frame on its way.
struct Sent {
    segment: usize,
    to: Option<Mac>,
    target: Option<IpAddr>,
    frame: Frame,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) hosts: Vec<SimHost>,
    pub(super) options: FloatingAddress,
    pub(super) has_router: bool,
    /// True if a machine outside the cluster has the address, on segment 0.
    pub(super) has_foreign: bool,
    /// True if no host is ever declared down.
    pub(super) has_frozen_views: bool,
    pub(super) bug: Option<PlantedBug>,
    pub(super) changes: Vec<(usize, Change)>,
    /// The host of each run of the hook.
    pub(super) hook_runs: Vec<usize>,
    pub(super) flows_forgotten: Vec<(usize, std::net::Ipv4Addr)>,
    pub(super) frames: usize,
    /// The time during which no host had the address on segment 0.
    pub(super) outage: Duration,
    pub(super) violations: Vec<String>,
    seed: u64,
    steps: u64,
    in_flight: Vec<Sent>,
}

fn mac(n: usize) -> Mac {
    [2, 0, 0, 0, 0, n as u8]
}

fn own_address(n: usize) -> IpAddr {
    [10, 0, 0, n as u8 + 1].into()
}

impl World {
    pub(super) fn new(hosts: usize, seed: u64) -> Self {
        Self {
            now: Instant::ZERO,
            hosts: (0..hosts).map(|_| SimHost::default()).collect(),
            options: FloatingAddress::default(),
            has_router: true,
            has_foreign: false,
            has_frozen_views: false,
            bug: None,
            changes: Vec::new(),
            hook_runs: Vec::new(),
            flows_forgotten: Vec::new(),
            frames: 0,
            outage: Duration::ZERO,
            violations: Vec::new(),
            seed,
            steps: 0,
            in_flight: Vec::new(),
        }
    }

    /// Runs until an owner is established, forgets the history, and returns the hosts in their order.
    pub(super) fn settle(&mut self) -> Vec<usize> {
        self.run_ms(10_000);
        self.changes.clear();
        self.hook_runs.clear();
        self.outage = Duration::ZERO;
        self.frames = 0;
        let order = candidates(&self.map(&self.hosts[0].view), ADDRESS);
        order.iter().map(|candidate| usize::from(candidate.node.0[15])).collect()
    }

    fn id(&self, n: usize) -> NodeId {
        NodeId((u128::from(self.seed) << 8 | n as u128).to_be_bytes())
    }

    /// The hosts whose kernels have the address.
    pub(super) fn holders(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|n| self.hosts[*n].expires_at.is_some()).collect()
    }

    pub(super) fn status(&self, n: usize) -> Option<FloatingStatus> {
        self.hosts[n].election.as_ref()?.status()
    }

    pub(super) fn run_ms(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.step();
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        self.steps += 1;
        for host in &mut self.hosts {
            host.expires_at = host.expires_at.filter(|at| *at > self.now && !host.is_off);
            let since = host.reachable_since.filter(|(segment, _)| *segment == host.segment);
            host.reachable_since = host.expires_at.map(|_| since.unwrap_or((host.segment, self.now)));
            if host.is_off || host.lacks_agent {
                host.election = None;
                host.view.clear();
                host.inbox.clear();
            }
        }
        for sent in std::mem::take(&mut self.in_flight) {
            self.deliver(&sent);
        }
        for n in (0..self.hosts.len()).filter(|n| self.runs(*n)).collect::<Vec<_>>() {
            if (self.steps + mix(self.seed, n as u64) % GOSSIP_STEPS).is_multiple_of(GOSSIP_STEPS) {
                self.gossip(n);
            }
            while let Some(frame) = self.hosts[n].inbox.pop_front() {
                self.handle(n, Input::Heard(frame));
            }
            self.handle(n, Input::Deadline);
        }
        if !self.hosts.iter().any(|host| host.expires_at.is_some() && host.segment == 0) {
            self.outage += STEP;
        }
    }

    pub(super) fn runs(&self, n: usize) -> bool {
        let host = &self.hosts[n];
        !(host.is_off || host.lacks_agent || host.is_stalled)
    }

    /// Gives a frame to the agents on its segment, and lets kernels answer it.
    fn deliver(&mut self, sent: &Sent) {
        let is_for = |mac| mac != sent.frame.from && sent.to.is_none_or(|to| to == mac);
        let mut answers = Vec::new();
        for (n, host) in self.hosts.iter_mut().enumerate() {
            if host.is_off || host.segment != sent.segment || !is_for(mac(n)) {
                continue;
            }
            if host.election.is_some() {
                host.inbox.push_back(sent.frame);
            }
            let answers_for_address = host.expires_at.is_some() && self.bug != Some(PlantedBug::LosesAnswers);
            if sent.target == Some(own_address(n)) || (sent.target == Some(ADDRESS) && answers_for_address) {
                answers.push(mac(n));
            }
        }
        let machines =
            [(self.has_router, [6; 6], ROUTER), (true, [8; 6], PRINTER), (self.has_foreign, FOREIGN, ADDRESS)];
        for (is_present, mac, address) in machines {
            if is_present && sent.segment == 0 && is_for(mac) && sent.target == Some(address) {
                answers.push(mac);
            }
        }
        for from in answers {
            let frame = Frame { from, address: sent.target, kind: FrameKind::Plain };
            self.in_flight.push(Sent { segment: sent.segment, to: Some(sent.frame.from), target: None, frame });
        }
    }

    /// Updates a host's view, and passes a new plan to its election.
    fn gossip(&mut self, n: usize) {
        let mut view = self.hosts[n].view.clone();
        let is_starting = view.is_empty();
        if is_starting {
            view.resize(self.hosts.len(), Known::default());
            self.hosts[n].gossip_at = vec![self.now; self.hosts.len()];
        } else if self.has_frozen_views {
            return;
        }
        for (other, known) in view.iter_mut().enumerate() {
            let [own, host] = [&self.hosts[n], &self.hosts[other]];
            let is_connected = !host.is_off && host.segment == own.segment;
            let has_tunnel = is_connected && !own.has_broken_tunnel && !host.has_broken_tunnel;
            if is_connected && self.runs(other) {
                let is_starting = host.view.is_empty() && host.expires_at.is_some();
                let is_owner = matches!(
                    self.status(other),
                    Some(FloatingStatus::Owner | FloatingStatus::HookRunning | FloatingStatus::HookFailed(_))
                );
                *known = Known {
                    is_down: false,
                    is_silent: !has_tunnel,
                    is_drained: host.is_drained,
                    is_excluded: host.is_excluded,
                    is_owner: self.options.is_routed && (is_owner || is_starting),
                    is_unconfirmed: self.options.is_routed
                        && is_owner
                        && self.status(other) != Some(FloatingStatus::Owner),
                };
                self.hosts[n].gossip_at[other] = self.now;
            } else if self.now >= own.gossip_at[other] + DOWN_AFTER {
                known.is_down = true;
                known.is_silent = !has_tunnel;
            }
        }
        if view != self.hosts[n].view || self.hosts[n].had_rules == self.hosts[n].lacks_rules {
            let plan = FloatingPlan::all(&self.map(&view), self.id(n)).pop();
            self.hosts[n].view = view;
            self.hosts[n].had_rules = !self.hosts[n].lacks_rules;
            self.follow(n, plan);
        }
    }

    /// Gives a host a plan with the present options.
    pub(super) fn replan(&mut self, n: usize) {
        self.follow(n, FloatingPlan::all(&self.map(&self.hosts[n].view), self.id(n)).pop());
    }

    fn follow(&mut self, n: usize, plan: Option<FloatingPlan>) {
        let host = &mut self.hosts[n];
        let plan = plan.map(|plan| FloatingPlan { is_translated: !host.lacks_rules, ..plan });
        let mut effects = Vec::new();
        match (plan, &mut host.election) {
            (Some(plan), Some(_)) => self.handle(n, Input::Plan(Box::new(plan))),
            (Some(plan), None) => {
                host.election = Some(Election::new(plan, host.expires_at.is_some(), self.now, &mut effects));
                self.handle(n, Input::Routers(self.has_router.then_some(ROUTER).into_iter().collect()));
            }
            (None, Some(election)) => {
                election.end(ReleaseReason::NotCandidate, self.now, &mut effects);
                host.election = None;
            }
            (None, None) => effects.push(Effect::Release),
        }
        self.carry_out(n, effects);
    }

    fn map(&self, view: &[Known]) -> NetworkMap {
        let [containers, services] = ["10.176.0.0/16", "10.191.0.0/16"].map(|pool| pool.parse().unwrap());
        let mut ingress = IngressMap::default();
        let mut hosts = std::collections::BTreeMap::new();
        let mut eligible = BTreeSet::new();
        for (n, known) in view.iter().enumerate() {
            let node = self.id(n);
            let host = Host {
                name: NodeName::new("host").unwrap(),
                service_address: own_address(n),
                addresses: Vec::new(),
                tunnel: Some(TunnelInfo { public_key: [0; 32], port: 7401, kind: TunnelKind::Kernel }),
                subnets: vec![ipnet::Ipv4Net::new([10, 176, n as u8, 0].into(), 24).unwrap()],
                lost_subnets: Vec::new(),
                is_down: known.is_down,
                is_silent: known.is_silent,
            };
            hosts.insert(node, host);
            let interface = InterfaceAddress {
                address: own_address(n),
                prefix_len: 24,
                is_published: true,
                hardware: Some(mac(n)),
                is_wireless: self.hosts[n].is_wireless,
            };
            ingress.hosts.insert(node, NodeIngress { addresses: vec![interface], ..NodeIngress::default() });
            eligible.extend((!known.is_excluded).then_some(node));
            ingress.ownership.drained.extend(known.is_drained.then_some(node));
            ingress.ownership.routed_owners.extend(known.is_owner.then_some((ADDRESS, node)));
            ingress.ownership.unconfirmed.extend(known.is_unconfirmed.then_some((ADDRESS, node)));
        }
        ingress.floating.insert(ADDRESS, eligible);
        ingress.ownership.addresses.insert(ADDRESS, self.options.clone());
        NetworkMap { pools: Pools { containers, services }, hosts, services: [].into(), ingress }
    }

    pub(super) fn handle(&mut self, n: usize, input: Input) {
        let mut effects = Vec::new();
        if let Some(election) = &mut self.hosts[n].election {
            election.handle(self.now, input, &mut effects);
        }
        self.carry_out(n, effects);
    }

    fn carry_out(&mut self, n: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Hold if self.hosts[n].refuses_address => self.handle(n, Input::Held(Err("refused".into()))),
                Effect::Hold => {
                    self.hosts[n].expires_at = Some(self.now + LIFETIME);
                    self.handle(n, Input::Held(Ok(())));
                }
                Effect::Release if self.bug == Some(PlantedBug::KeepsReleased) => {
                    self.hosts[n].expires_at = self.hosts[n].expires_at.map(|_| Instant::MAX);
                }
                Effect::Release => self.hosts[n].expires_at = None,
                Effect::ForgetFlowsFrom(pool_address) => self.flows_forgotten.push((n, pool_address)),
                Effect::Ask { target, to } => {
                    self.send(n, to, Some(target), (target != ADDRESS).then(|| own_address(n)), FrameKind::Plain);
                }
                Effect::Announce { is_offer } => {
                    let is_offer = is_offer && self.bug != Some(PlantedBug::LosesOffers);
                    let kind = if is_offer { FrameKind::Offer } else { FrameKind::Announcement };
                    self.send(n, None, None, Some(ADDRESS), kind);
                }
                Effect::RunHook(_) if self.hosts[n].has_slow_hook => self.hook_runs.push(n),
                Effect::RunHook(_) => {
                    self.hook_runs.push(n);
                    let result = if self.hosts[n].has_failing_hook { Err("no".into()) } else { Ok(()) };
                    self.handle(n, Input::HookEnded(result));
                }
                Effect::Report(change) => {
                    if let Change::Taken(reason) = change {
                        self.check_taking(n, reason);
                    }
                    self.changes.push((n, change));
                }
            }
        }
    }

    fn send(&mut self, n: usize, to: Option<Mac>, target: Option<IpAddr>, address: Option<IpAddr>, kind: FrameKind) {
        self.frames += 1;
        let frame = Frame { from: mac(n), address, kind };
        self.in_flight.push(Sent { segment: self.hosts[n].segment, to, target, frame });
    }

    /// Checks that a taker may own the address, and that it robs nobody.
    fn check_taking(&mut self, n: usize, reason: TakeReason) {
        let taker = &self.hosts[n];
        let mut found = Vec::new();
        if taker.view[n].is_excluded || taker.lacks_rules {
            found.push("although it may not own it".to_owned());
        }
        if !self.options.is_routed && reason != TakeReason::HandedOver {
            for (other, host) in self.hosts.iter().enumerate().filter(|(other, _)| *other != n) {
                let is_settled = |(segment, since)| segment == taker.segment && self.now >= since + NOTICED_AFTER;
                if host.reachable_since.is_some_and(is_settled) && self.now >= taker.moved_at + NOTICED_AFTER {
                    found.push(format!("from the live owner {other}"));
                }
            }
        }
        self.violations.extend(found.into_iter().map(|text| format!("{:?}: {n} takes the address {text}", self.now)));
    }

    pub(super) fn plug(&mut self, n: usize, segment: usize) {
        self.hosts[n].segment = segment;
        self.hosts[n].moved_at = self.now;
    }
}
