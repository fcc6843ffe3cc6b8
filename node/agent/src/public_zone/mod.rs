//! Carries out the core's decisions about public names: the DNS server's zone, its port in other firewalls, the
//! hook, and the checks of the entries and of the operator's records.

mod checks;
mod clients;
mod hook;
pub(crate) mod records;
pub(crate) mod visits;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clients::LocalNetworks;
use dunlin_core::public_zone::{healthy_addresses, hook_runner, listen_addresses, name_servers};
use dunlin_core::text::node_name;
use dunlin_core::view::View;
use dunlin_dns::{DnsError, PublicZone};
use dunlin_drivers::Faults;
use dunlin_drivers::resolv_conf::PORT;
use dunlin_gossip::model::FaultKind;
use dunlin_gossip::time::Instant;
use dunlin_names::Fqdn;
use hook::{HookTask, HookThread};

use crate::run::Agent;

/// How often the healthy entries are computed while a name is registered. It is small beside the TTL of 5 s.
const PERIOD: Duration = Duration::from_millis(200);

/// Tells a task when to read the view again. Resolving all routes is too costly for each tick of an idle cluster.
#[derive(Clone, Copy, Debug, Default)]
struct Freshness(Option<(u64, Instant)>);

impl Freshness {
    /// How long a reading counts. Not every change of a member's state changes the view's version.
    const MAX_AGE: Duration = Duration::from_secs(10);

    /// The freshness of a reading that is made now, or `None` if the last one still counts.
    fn renew(self, view: &View) -> Option<Self> {
        let now = dunlin_host::clock::now();
        let version = view.public_names_version();
        let is_fresh = self.0.is_some_and(|(known, at)| known == version && now < at + Self::MAX_AGE);
        (!is_fresh).then_some(Self(Some((version, now))))
    }
}

/// The task that runs the checks of a node at `at` until the agent stops.
pub(crate) fn run_checks(agent: &Agent, at: IpAddr) -> impl Future<Output = ()> + use<> {
    let visiting = visits::maintain(agent, at);
    let checking = checks::run(agent.own_handle.clone(), agent.drivers.faults().clone());
    async {
        let _agent_stops = tokio::join!(visiting, checking);
    }
}

/// This agent's work for the public names.
#[derive(Debug)]
pub(crate) struct ZoneKeeper {
    /// When the next update is due. `None` while no name is registered.
    update_at: Option<Instant>,
    hook: Option<HookThread>,
    local: LocalNetworks,
}

impl ZoneKeeper {
    /// The first update is due at once, because it clears the faults of the previous agent.
    pub(crate) const fn new() -> Self {
        Self { update_at: Some(Instant::ZERO), hook: None, local: LocalNetworks::new() }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.update_at
    }

    fn update_hook(&mut self, task: Option<HookTask>, faults: &Faults) {
        let Some(task) = task else {
            self.hook = None;
            faults.clear(FaultKind::ZONE_HOOK_FAILED, "");
            return;
        };
        if let Some(thread) = &self.hook {
            thread.follow(task);
            return;
        }
        match HookThread::start(task, faults.clone()) {
            Ok(thread) => self.hook = Some(thread),
            Err(error) => faults.raise(FaultKind::ZONE_HOOK_FAILED, "", format!("cannot start a thread: {error}")),
        }
    }
}

impl Agent {
    /// Updates the public zone and the hook, if that is due. Call it before the names are published, which closes the
    /// previous agent's sockets that are unused.
    pub(crate) fn update_public_zone(&mut self, now: Instant) {
        let view = self.node.view();
        let is_registered = view.has_public_name_keeper();
        if !self.zone_keeper.update_at.map_or(is_registered, |at| at <= now) {
            return;
        }
        self.zone_keeper.update_at = is_registered.then(|| now + PERIOD);

        let faults = self.drivers.faults();
        let mut zone = build_zone(view);
        if let Some(zone) = &mut zone {
            let local = self.zone_keeper.local.list(&self.names.bridge_addresses, now);
            zone.trusted = [local, &self.names.allowed].concat();
        }
        let lacks_address = zone.as_ref().is_some_and(|zone| zone.listeners.is_empty());
        let error = match self.names.set_public_zone(zone) {
            Ok(()) if lacks_address => Some("no address of this host gets the queries".to_owned()),
            Ok(()) => None,
            Err(DnsError::Listen { address, source, .. }) => Some(format!("cannot listen on {address}: {source}")),
            Err(error) => Some(error.to_string()),
        };
        faults.record(FaultKind::ZONE_UNSERVED, "", error);
        faults.record(FaultKind::DNS_FAILED, "its LAN", describe_refused(&self.names.list_refused_clients()));
        // An address at which another program has the port stays closed, because that may be an open resolver.
        self.network.set_public_dns(self.names.public_listeners());

        // Until the node has come up, it does not know which nodes are alive.
        let task = if self.node.has_come_up() { build_task(view) } else { None };
        self.zone_keeper.update_hook(task, faults);
    }
}

/// The detail of the fault for private clients that the zone has locked out, if there are any.
fn describe_refused(clients: &[IpAddr]) -> Option<String> {
    let (first, others) = clients.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(format!(
        "it serves the public zone, so it refuses {first}{more}; give the agent --dns-allow with your own machines, \
         but no router or load balancer"
    ))
}

/// The zone that this node answers for. `None` unless one is delegated and this node has a candidate.
fn build_zone(view: &View) -> Option<PublicZone> {
    let zone = view.delegated_zone()?;
    if view.sites().candidates_of(view.me()).is_empty() {
        return None;
    }
    Some(PublicZone {
        origin: Fqdn::parse(&zone.name),
        addresses: healthy_addresses(view),
        servers: name_servers(view, &zone.name).iter().map(|server| Fqdn::parse(&server.name)).collect(),
        listeners: listen_addresses(view).into_iter().map(|ip| SocketAddr::new(ip, PORT)).collect(),
        trusted: Vec::new(),
    })
}

/// The run of the hook that the cluster needs from this node.
fn build_task(view: &View) -> Option<HookTask> {
    let zone = view.zone_with_hook()?;
    if hook_runner(view) != Some(view.me()) {
        return None;
    }
    Some(HookTask {
        program: zone.hook.clone()?,
        name: zone.name.clone(),
        addresses: healthy_addresses(view),
        node: node_name(view, view.me()),
    })
}
