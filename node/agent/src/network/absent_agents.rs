//! Keeps the replicas of a host reachable while only its agent is down.
//!
//! Gossip marks a node as down a second after its agent stops, and the core's map then omits the node's replicas. But
//! the replicas still run and have open connections. A probe tells a stopped agent from a dead host: a host without an
//! agent refuses a connection to the DNS port of its pool address, while a dead host does not reply. A host without an
//! agent reassigns no addresses, so its last known replicas stay valid. These replicas count as suspect, so other ready
//! replicas are preferred.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::Instant;
use dunlin_network::{NetworkMap, Replica};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dns::resolvers;

/// How often a suspect or down host is probed.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// How long to wait for a host's first reply to a probe. The wait usually ends before gossip declares a suspect node
/// down.
const FIRST_ANSWER: Duration = Duration::from_secs(1);
/// How long a refused probe keeps a host's replicas in the map. This covers lost probes, and the time until gossip
/// notices that the agent is back.
const REFUSAL_LASTS: Duration = Duration::from_secs(3);

/// The probe state of a host that is suspect, or that is down and still has its replicas in the map.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    pool_address: Ipv4Addr,
    keep_until: Instant,
    is_down: bool,
}

/// Decides which down hosts keep their replicas. The caller sends the probes.
#[derive(Default)]
pub(super) struct AbsentAgents {
    /// The last result of [`Self::complete`].
    last: Option<Arc<NetworkMap>>,
    doubts: BTreeMap<NodeId, Doubt>,
    last_probes: Option<Instant>,
}

impl AbsentAgents {
    /// Adds to the core's map the replicas of down hosts on which only the agent may have stopped.
    pub(super) fn complete(&mut self, mut map: Arc<NetworkMap>, now: Instant) -> Arc<NetworkMap> {
        let replicas = map.services.values().flat_map(|service| &service.replicas);
        let suspects: BTreeSet<NodeId> = replicas.filter(|r| r.is_suspect).map(|r| r.node).collect();
        let was_up = |node| self.last.as_ref().and_then(|last| last.hosts.get(node)).is_some_and(|host| !host.is_down);
        let in_doubt =
            map.hosts.iter().filter(|(node, host)| suspects.contains(*node) || host.is_down && was_up(*node));
        let doubts = in_doubt.filter_map(|(node, host)| {
            let keep_until = self.doubts.get(node).map_or(now + FIRST_ANSWER, |doubt| doubt.keep_until);
            Some((*node, Doubt { pool_address: host.pool_address()?, keep_until, is_down: host.is_down }))
        });
        self.doubts = doubts.filter(|(_, doubt)| !doubt.has_expired(now)).collect();
        let is_kept = |node: &NodeId| self.doubts.get(node).is_some_and(|doubt| doubt.is_down);
        if let Some(last) = self.last.as_ref().filter(|_| self.doubts.keys().any(is_kept)) {
            let map = Arc::make_mut(&mut map);
            map.hosts.iter_mut().filter(|(node, _)| is_kept(node)).for_each(|(_, host)| host.is_down = false);
            for (key, service) in &mut map.services {
                let before = last.services.get(key).into_iter().flat_map(|before| &before.replicas);
                let kept = before.filter(|replica| is_kept(&replica.node));
                service.replicas.extend(kept.map(|replica| Replica { is_suspect: true, ..*replica }));
                service.replicas.sort_unstable_by_key(|replica| (replica.slot, replica.node, replica.alloc));
            }
        }
        self.last = Some(Arc::clone(&map));
        map
    }

    /// When the next probes are due. `None` while no host needs probing.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.doubts.is_empty()).then(|| self.last_probes.map_or(Instant::ZERO, |last| last + PROBE_PERIOD))
    }

    /// The hosts that are due for a probe, with their pool addresses.
    pub(super) fn take_probes(&mut self, now: Instant) -> Vec<(NodeId, Ipv4Addr)> {
        if self.next_deadline().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.last_probes = Some(now);
        self.doubts.iter().map(|(node, doubt)| (*node, doubt.pool_address)).collect()
    }

    /// True if a down host has stopped replying to probes, so the next map must omit its replicas.
    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.doubts.values().any(|doubt| doubt.has_expired(now))
    }

    pub(super) fn note_refusal(&mut self, node: NodeId, now: Instant) {
        self.doubts.entry(node).and_modify(|doubt| doubt.keep_until = now + REFUSAL_LASTS);
    }
}

impl Doubt {
    fn has_expired(&self, now: Instant) -> bool {
        self.is_down && now >= self.keep_until
    }
}

/// Probes a host. True if it is up and no agent listens there.
pub(super) async fn is_refusing(pool_address: Ipv4Addr) -> bool {
    let answer = timeout(REFUSAL_LASTS, TcpStream::connect((pool_address, resolvers::PORT))).await;
    matches!(answer, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{AllocId, NodeName, ServiceKey, ServiceName, Slot, StackName};
    use dunlin_network::{Host, Location, Pools, Readiness, Service};

    use super::*;

    const NODE: NodeId = NodeId([2; 16]);

    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Alive,
        Suspect,
        Down,
    }

    /// The core's map of one host with one replica.
    fn map(state: State) -> Arc<NetworkMap> {
        let host = Host {
            name: NodeName::new("n2").unwrap(),
            service_address: Ipv4Addr::new(192, 0, 2, 2).into(),
            addresses: Vec::new(),
            tunnel: None,
            subnets: vec!["10.200.2.0/24".parse().unwrap()],
            lost_subnets: Vec::new(),
            is_down: state == State::Down,
        };
        let replica = Replica {
            alloc: AllocId(1),
            slot: Slot::Number(1),
            node: NODE,
            location: Location::Container(Ipv4Addr::new(10, 200, 2, 2)),
            readiness: Readiness::Ready,
            is_suspect: state == State::Suspect,
        };
        let key = ServiceKey { stack: StackName::new("shop").unwrap(), service: ServiceName::new("db").unwrap() };
        let service = Service { replicas: Vec::from_iter((!host.is_down).then_some(replica)), ..Service::default() };
        let pools = Pools::within("10.200.0.0/16".parse().unwrap()).unwrap();
        Arc::new(NetworkMap { pools, hosts: [(NODE, host)].into(), services: [(key, service)].into() })
    }

    #[test]
    fn replicas_of_a_down_host_stay_as_suspect_while_it_refuses_probes() {
        let (mut agents, start) = (AbsentAgents::default(), Instant::ZERO);
        assert_eq!(agents.complete(map(State::Alive), start), map(State::Alive));
        assert_eq!(agents.complete(map(State::Down), start), map(State::Suspect));
        agents.note_refusal(NODE, start);
        assert_eq!(agents.complete(map(State::Down), start + FIRST_ANSWER), map(State::Suspect));
        assert_eq!(agents.complete(map(State::Down), start + REFUSAL_LASTS), map(State::Down));
        assert_eq!(
            agents.complete(map(State::Down), start + REFUSAL_LASTS),
            map(State::Down),
            "the replicas must not return"
        );
    }

    #[test]
    fn suspect_host_that_ignores_probes_loses_its_replicas_as_soon_as_it_is_down() {
        let (mut agents, start) = (AbsentAgents::default(), Instant::ZERO);
        agents.complete(map(State::Suspect), start);
        assert_eq!(agents.complete(map(State::Down), start + FIRST_ANSWER), map(State::Down));
    }

    #[test]
    fn host_that_is_alive_again_is_no_longer_probed() {
        let (mut agents, start) = (AbsentAgents::default(), Instant::ZERO);
        for state in [State::Alive, State::Down, State::Alive] {
            agents.complete(map(state), start);
        }
        assert_eq!(agents.next_deadline(), None);
    }
}
