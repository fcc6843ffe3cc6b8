//! Chooses host ports. Fixed ports are used as written; dynamic ones come from the service's range, or else the node's.
//!
//! The search starts at an offset that depends on node and replica. A restarted replica therefore tends to get its
//! previous port, and two replicas rarely collide.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, Protocol, PublishedPort, RefusalReason, ReplicaKey, ServiceSpec};
use dunlin_placement::ports::is_floating_only;
use dunlin_placement::{HeldPorts, rank};

/// Chooses the ports of an allocation. Skips `held` (used by other allocations) and `avoid` (used by other programs).
///
/// # Errors
/// A fixed port is held and cannot be shared, or a range is exhausted.
pub fn choose(
    service: &ServiceSpec,
    replica: &ReplicaKey,
    node: NodeId,
    header: &NodeHeader,
    range: &RangeInclusive<u16>,
    held: &HeldPorts,
    avoid: &BTreeSet<u16>,
) -> Result<Vec<PublishedPort>, RefusalReason> {
    if let Some(fixed) = held.find_conflict(&replica.service, service, header) {
        return Err(RefusalReason::PortTaken(fixed));
    }
    let specs = &service.ports;
    let mut chosen: BTreeSet<(Protocol, u16)> =
        specs.iter().filter_map(|spec| Some((spec.protocol, spec.published?))).collect();
    let begin = mix(rank::replica_hash(replica), rank::node_hash(node));
    let mut out = Vec::with_capacity(specs.len());
    for (index, spec) in specs.iter().enumerate() {
        let own = service.port_range(index).map(|own| own.first..=own.last);
        let free =
            |n: u16| !held.contains((spec.protocol, n)) && !chosen.contains(&(spec.protocol, n)) && !avoid.contains(&n);
        let dynamic = || dynamic(own.as_ref().unwrap_or(range), begin, free).ok_or(RefusalReason::NoRoom);
        let number = spec.published.map_or_else(dynamic, Ok)?;
        chosen.insert((spec.protocol, number));
        let is_local = service.is_local_port(index) || is_floating_only(service, index);
        out.push(PublishedPort::new(spec, number, is_local));
    }
    Ok(out)
}

fn dynamic(range: &RangeInclusive<u16>, begin: u64, free: impl Fn(u16) -> bool) -> Option<u16> {
    let span = u64::from(range.end().saturating_sub(*range.start())) + 1;
    let numbers = (0..span).map(|step| (begin % span + step) % span);
    let mut numbers = numbers.map(|offset| range.start().saturating_add(u16::try_from(offset).unwrap_or(0)));
    numbers.find(|number| free(*number))
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::model::{NodeName, PortSpec, Workload};
    use dunlin_gossip::model::{PortRange, Reach, ServiceKey, ServiceName, Slot, StackName};

    use super::*;

    fn replica() -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        ReplicaKey {
            service: ServiceKey { stack, service: ServiceName::new("web").expect("a name") },
            slot: Slot::Number(1),
        }
    }

    fn port(published: Option<u16>) -> PortSpec {
        PortSpec { name: String::from("http"), target: None, published, protocol: Protocol::Tcp }
    }

    fn choose_beside(service: &ServiceSpec, held: &[u16], avoid: &[u16]) -> Result<Vec<PublishedPort>, RefusalReason> {
        let header = NodeHeader::named(NodeName::new("n1").expect("a name"));
        let mut ports = HeldPorts::default();
        ports.add(&replica().service, held.iter().map(|n| (Protocol::Tcp, *n)));
        choose(service, &replica(), NodeId([1; 16]), &header, &(100..=103), &ports, &avoid.iter().copied().collect())
    }

    fn run(specs: &[PortSpec], held: &[u16], avoid: &[u16]) -> Result<Vec<u16>, RefusalReason> {
        let service = ServiceSpec { ports: specs.to_vec(), ..ServiceSpec::bare(Workload::program("server")) };
        choose_beside(&service, held, avoid).map(|ports| ports.iter().map(|p| p.outer).collect())
    }

    #[test]
    fn dynamic_ports_are_distinct_and_skip_held_and_avoided_ones() {
        let mut got = run(&[port(None), port(None)], &[100], &[102]).expect("two are left");
        got.sort_unstable();
        assert_eq!(got, [101, 103]);
        assert_eq!(run(&[port(None), port(None)], &[100, 101], &[102]), Err(RefusalReason::NoRoom));
    }

    #[test]
    fn dynamic_ports_stay_within_the_service_range() {
        let range = |port| PortRange { port, first: 500, last: 502 };
        let service = ServiceSpec {
            ports: Vec::from([port(None), port(Some(500)), port(None)]),
            port_ranges: Vec::from([range(0), range(2)]),
            local_ports: Vec::from([2]),
            ..ServiceSpec::bare(Workload::program("server"))
        };
        let chosen = |held: &[u16]| choose_beside(&service, held, &[]);
        let ports = chosen(&[]).expect("two are left");
        let mut numbers: Vec<u16> = ports.iter().map(|port| port.outer).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [500, 501, 502]);
        assert_eq!((ports[0].reach, ports[2].reach), (Reach::Cluster, Reach::Node));
        assert_eq!(chosen(&[502]), Err(RefusalReason::NoRoom));
    }

    #[test]
    fn fixed_port_is_refused_when_held() {
        assert_eq!(run(&[port(Some(80))], &[], &[]), Ok(Vec::from([80])));
        assert_eq!(run(&[port(Some(80))], &[80], &[]), Err(RefusalReason::PortTaken(80)));
        let got = run(&[port(None), port(Some(101))], &[100, 102], &[]);
        assert_eq!(got, Ok(Vec::from([103, 101])));
    }
}
