//! The thread's loop: feeds each address's election, and carries out its effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FloatingStatus;
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use dunlin_host::floating::{AssignedAddress, list_assigned};
use dunlin_host::hook::HookRun;
use dunlin_netlink::Socket;
use dunlin_network::Pools;
use dunlin_network::floating::{Change, Effect, Election, FloatingPlan, Input, Mac, ReleaseReason};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;

use super::hook::{self, Owner};
use super::link::Link;
use super::{Mailbox, Observer, frames, kernel};

/// How often the host's interfaces and routers are read.
const SURVEY_PERIOD: Duration = Duration::from_secs(5);
/// The time from a change of the host's addresses to their check. It slows a fight with another program (a guess).
const CHECK_DELAY: Duration = Duration::from_millis(20);
/// The pause before a report is repeated.
const REPORT_RETRY: Duration = Duration::from_millis(100);
/// The most changes that wait for an agent that takes no reports. Older ones are dropped.
const MAX_CHANGES: usize = 64;
/// The index of `lo`, which holds routed addresses.
const LOOPBACK: u32 = 1;

/// This host's part in the election of one address.
struct Seat {
    election: Election,
    plan: FloatingPlan,
    interface: u32,
    /// `None` for a routed address.
    link: Option<Link>,
    hook: Option<HookRun>,
}

/// The state of the thread.
pub(super) struct Runner<'a> {
    me: NodeId,
    host: Host<'a>,
    /// The cluster's addresses, and the plans of those that this node may own. `None` before the first map.
    known: Option<BTreeSet<IpAddr>>,
    plans: Vec<FloatingPlan>,
    /// The addresses that the rules in force translate.
    translated: BTreeSet<IpAddr>,
    seats: BTreeMap<IpAddr, Seat>,
    /// Why this host has no seat for an address that it may own.
    failures: BTreeMap<IpAddr, String>,
    own_macs: BTreeSet<Mac>,
    survey_at: Option<Instant>,
    /// The kernel's notifications of added and removed addresses.
    address_events: Socket,
    check_at: Option<Instant>,
    reported: Option<BTreeMap<IpAddr, FloatingStatus>>,
}

/// The resources that the effects of all elections share.
struct Host<'a> {
    observer: &'a dyn Observer,
    owner: Owner,
    pools: Option<Pools>,
    changes: Vec<(IpAddr, Change)>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(me: NodeId, observer: &'a dyn Observer, address_events: Socket) -> Self {
        Self {
            me,
            host: Host { observer, owner: Owner::default(), pools: None, changes: Vec::new() },
            known: None,
            plans: Vec::new(),
            translated: BTreeSet::new(),
            seats: BTreeMap::new(),
            failures: BTreeMap::new(),
            own_macs: BTreeSet::new(),
            survey_at: None,
            address_events,
            check_at: None,
            reported: None,
        }
    }

    /// Runs until the other end of `alarm` is closed.
    pub(super) fn run(mut self, mut alarm: &UnixStream, mailbox: &Mutex<Mailbox>) {
        let mut is_reported = true;
        loop {
            self.wait(alarm, (!is_reported).then(|| clock::now() + REPORT_RETRY));
            if matches!(alarm.read(&mut [0; 256]), Ok(0)) {
                return;
            }
            let mail = std::mem::take(&mut *mailbox.lock());
            self.follow(mail);
            if self.survey_at.is_some_and(|at| at <= clock::now()) {
                self.survey();
            }
            for seat in self.seats.values_mut() {
                seat.step(&self.own_macs, &mut self.host);
            }
            self.check_addresses();
            is_reported = self.report();
        }
    }

    /// Tells the elections whose address is not on its interface, soon after each change of the host's addresses.
    fn check_addresses(&mut self) {
        let now = clock::now();
        if self.address_events.discard_notifications() && !self.seats.is_empty() {
            self.check_at.get_or_insert(now + CHECK_DELAY);
        }
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        // The survey logs this error, and the next renewal restores the address.
        let Ok(assigned) = list_assigned() else { return };
        for (address, seat) in &mut self.seats {
            if !assigned.iter().any(|it| it.address == *address && it.interface == seat.interface) {
                seat.handle(Input::Missing, &mut self.host);
            }
        }
    }

    /// Sleeps until a frame, a map, a change of the host's addresses or the next deadline.
    fn wait(&self, alarm: &UnixStream, retry_at: Option<Instant>) {
        let deadlines = self.seats.values().map(|seat| seat.election.next_deadline());
        let timeout = deadlines.chain(self.survey_at).chain(self.check_at).chain(retry_at).min().map(|at| {
            let millis = at.since(clock::now()).as_micros().div_ceil(1_000);
            u16::try_from(millis).unwrap_or(u16::MAX)
        });
        let links = self.seats.values().filter_map(|seat| seat.link.as_ref()).map(Link::as_fd);
        let mut sources: Vec<_> = links
            .chain([alarm.as_fd(), self.address_events.as_fd()])
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        let _looks_at_all_anyway = poll(&mut sources, PollTimeout::from(timeout));
    }

    fn follow(&mut self, mail: Mailbox) {
        let Some(map) = mail.newest else { return };
        let has_stale_rules = mail.applied.as_ref().is_none_or(|applied| !Arc::ptr_eq(applied, &map));
        if let Some(applied) = mail.applied {
            let translated = applied.ingress.floating.iter().filter(|(_, nodes)| nodes.contains(&self.me));
            self.translated = translated.map(|(address, _)| *address).collect();
        }
        if let Some(own) = map.hosts.get(&self.me) {
            self.host.owner = Owner { name: own.name.to_string(), address: own.service_address.to_string() };
        }
        self.host.pools = Some(map.pools);
        let mut plans = FloatingPlan::all(&map, self.me);
        for plan in &mut plans {
            plan.is_translated = self.translated.contains(&plan.address);
            plan.has_stale_rules = has_stale_rules;
        }
        let leaving =
            plans.iter().filter(|plan| self.seats.get(&plan.address).is_some_and(|seat| seat.will_offer(plan)));
        let leaving: Vec<IpAddr> = leaving.map(|plan| plan.address).collect();
        if !leaving.is_empty() {
            // The kernel answers for the addresses meanwhile.
            self.host.observer.finish_requests_to(leaving);
        }
        let is_first = self.known.replace(map.ingress.ownership.addresses.keys().copied().collect()).is_none();
        if is_first || plans != self.plans {
            self.plans = plans;
            self.survey();
        }
    }

    /// Makes the seats and the host's addresses match the plans.
    fn survey(&mut self) {
        let assigned = list_assigned();
        self.survey_at = (assigned.is_err() || !self.plans.is_empty()).then(|| clock::now() + SURVEY_PERIOD);
        let assigned = match assigned {
            Ok(assigned) => assigned,
            Err(error) => return tracing::warn!(%error, "cannot read the host's addresses"),
        };
        if !self.plans.is_empty() {
            self.own_macs = kernel::list_macs();
        }
        self.failures.clear();
        let mut earlier = std::mem::take(&mut self.seats);
        let mut missing = Vec::new();
        for plan in &self.plans {
            // The host's own address may be away for a moment, while DHCP renews it.
            let is_kept = |seat: &Seat| {
                seat.link.is_some() == plan.me.interface.is_some()
                    && find_interface(plan, &assigned).is_none_or(|interface| interface == seat.interface)
            };
            match earlier.get(&plan.address).is_some_and(is_kept).then(|| earlier.remove(&plan.address)).flatten() {
                Some(seat) => self.seats.extend([(plan.address, seat)]),
                None => missing.push(plan),
            }
        }
        for (address, seat) in earlier {
            let is_known = self.known.as_ref().is_some_and(|known| known.contains(&address));
            seat.end(if is_known { ReleaseReason::NotCandidate } else { ReleaseReason::Removed }, &mut self.host);
        }
        for plan in missing {
            match Seat::open(plan, &assigned, &mut self.host) {
                Ok(seat) => self.seats.extend([(plan.address, seat)]),
                Err(error) => self.failures.extend([(plan.address, error.to_string())]),
            }
        }
        for plan in &self.plans {
            if let Some(seat) = self.seats.get_mut(&plan.address) {
                seat.follow(plan, &mut self.host);
            }
        }
        // An earlier agent may have left an address that this node no longer may own.
        for held in assigned.iter().filter(|it| it.is_floating) {
            if self.seats.get(&held.address).is_none_or(|seat| seat.interface != held.interface) {
                release(held.interface, held.address);
            }
        }
    }

    /// Returns false if the agent has not taken a report.
    fn report(&mut self) -> bool {
        if self.known.is_none() {
            return true;
        }
        let failed = self.failures.iter().map(|(address, error)| (*address, FloatingStatus::Failed(error.clone())));
        let seated = self.seats.iter().filter_map(|(address, seat)| Some((*address, seat.election.status()?)));
        let statuses = seated.chain(failed).collect();
        let changes = &mut self.host.changes;
        if changes.is_empty() && self.reported.as_ref() == Some(&statuses) {
            return true;
        }
        changes.drain(..changes.len().saturating_sub(MAX_CHANGES));
        let is_taken = self.host.observer.report(&statuses, changes);
        if is_taken {
            changes.clear();
            self.reported = Some(statuses);
        }
        is_taken
    }
}

/// The index of the interface that a plan names by its address.
fn find_interface(plan: &FloatingPlan, assigned: &[AssignedAddress]) -> Option<u32> {
    let Some(own) = plan.me.interface else { return Some(LOOPBACK) };
    assigned.iter().find(|it| it.address == own.address).map(|it| it.interface)
}

fn release(interface: u32, address: IpAddr) {
    if let Err(error) = kernel::remove(interface, address) {
        tracing::warn!(%error, %address, "cannot remove a floating address; it ends with its lifetime");
    }
}

impl Seat {
    fn open(plan: &FloatingPlan, assigned: &[AssignedAddress], host: &mut Host<'_>) -> io::Result<Self> {
        let address = plan.address;
        let interface = find_interface(plan, assigned).ok_or_else(|| io::Error::other("its interface is gone"))?;
        let link = plan.me.interface.map(|_| Link::open(interface, address)).transpose();
        let link = link.map_err(|error| io::Error::other(format!("cannot open a packet socket: {error}")))?;
        let is_held = assigned.contains(&AssignedAddress { interface, address, is_floating: true });
        let mut effects = Vec::new();
        let election = Election::new(plan.clone(), is_held, clock::now(), &mut effects);
        let mut seat = Self { election, plan: plan.clone(), interface, link, hook: None };
        seat.carry_out(effects, host);
        Ok(seat)
    }

    /// True if this host owns the address on the wire, and hands it to another one under the `next` plan.
    fn will_offer(&self, next: &FloatingPlan) -> bool {
        let is_leaving = |plan: &FloatingPlan| plan.me.is_drained && plan.has_successor();
        let is_owner = matches!(self.election.status(), Some(FloatingStatus::Owner | FloatingStatus::HookFailed(_)));
        is_owner && self.link.is_some() && is_leaving(next) && !is_leaving(&self.plan)
    }

    fn follow(&mut self, plan: &FloatingPlan, host: &mut Host<'_>) {
        if self.plan != *plan {
            self.plan.clone_from(plan);
            self.handle(Input::Plan(Box::new(plan.clone())), host);
        }
        if self.link.is_some()
            && let Ok(routers) = kernel::list_routers(self.interface, plan.address)
        {
            self.handle(Input::Routers(routers), host);
        }
    }

    fn end(mut self, reason: ReleaseReason, host: &mut Host<'_>) {
        let mut effects = Vec::new();
        self.election.end(reason, clock::now(), &mut effects);
        self.carry_out(effects, host);
    }

    /// Passes the waiting frames, a hook's result, and then the deadline.
    fn step(&mut self, own_macs: &BTreeSet<Mac>, host: &mut Host<'_>) {
        let heard = self.link.as_ref().map(Link::receive).unwrap_or_default();
        for frame in heard.into_iter().filter(|frame| !own_macs.contains(&frame.from)) {
            self.handle(Input::Heard(frame), host);
        }
        if let Some(result) = self.hook.as_mut().and_then(HookRun::poll) {
            self.hook = None;
            self.handle(Input::HookEnded(result), host);
        }
        self.handle(Input::Deadline, host);
    }

    fn handle(&mut self, input: Input, host: &mut Host<'_>) {
        let mut effects = Vec::new();
        self.election.handle(clock::now(), input, &mut effects);
        self.carry_out(effects, host);
    }

    fn carry_out(&mut self, effects: Vec<Effect>, host: &mut Host<'_>) {
        let address = self.plan.address;
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            let mut further = Vec::new();
            match effect {
                Effect::Hold => {
                    let is_routed = self.link.is_none();
                    let held = kernel::hold(self.interface, address, is_routed).map_err(|error| error.to_string());
                    self.election.handle(clock::now(), Input::Held(held), &mut further);
                }
                Effect::Release => {
                    self.hook = None;
                    release(self.interface, address);
                    host.observer.release_flows_to(address);
                }
                Effect::ForgetFlowsFrom(entry) => {
                    if let Some(pools) = host.pools {
                        host.observer.forget_flows_from(pools, entry);
                    }
                }
                Effect::Ask { target, to } => self.send(|mac, own| frames::question(mac, own, address, target, to)),
                Effect::Announce { is_offer } => self.send(|mac, _| frames::announcement(mac, address, is_offer)),
                Effect::RunHook(program) => {
                    match HookRun::start(hook::build_command(&program, address, &host.owner), hook::TIMEOUT) {
                        Ok(run) => self.hook = Some(run),
                        Err(error) => {
                            let failed = Input::HookEnded(Err(format!("cannot run {program}: {error}")));
                            self.election.handle(clock::now(), failed, &mut further);
                        }
                    }
                }
                Effect::Report(change) => host.changes.push((address, change)),
            }
            queue.extend(further);
        }
    }

    /// Sends the frame that `build` makes from the MAC and IP address of this host's interface.
    fn send(&self, build: impl FnOnce(Mac, IpAddr) -> Vec<u8>) {
        if let (Some(link), Some(own)) = (&self.link, self.plan.me.interface)
            && let Some(mac) = own.hardware
        {
            link.send(&build(mac, own.address));
        }
    }
}
