//! A single node, for unit tests that need a complete [`Node`]. Tests with several nodes are in `tests/stories`.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::contract::Boot;
use dunlin_gossip::engine::Timing;
use dunlin_gossip::id::{ClusterId, Generation, NodeId};
use dunlin_gossip::model::{DriverKind, NodeHeader, NodeName, Platform, Resources};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Record, WireVersion};

use crate::contract::CurrentRecord;
use crate::contract::{NodeConfig, Outputs};
use crate::engine::Node;

/// The wall clock time of the test node.
pub(crate) const WALL: Wall = Wall(1_700_000_000_000);

/// The header of the test node.
pub(crate) fn header() -> NodeHeader {
    NodeHeader {
        service_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        labels: Default::default(),
        allocatable: Resources { cpu_milli: 4_000, memory_bytes: 8 << 30 },
        drivers: Vec::from([DriverKind::Exec]),
        platform: Platform { os: "linux".to_string(), arch: "amd64".to_string() },
        version: "0".to_string(),
        certificate: Default::default(),
        ..NodeHeader::of_agent(NodeName::new("a").expect("a name"))
    }
}

/// Creates a node without peers that has these records on its disk.
pub(crate) fn single_node(records: Vec<Record>) -> Node {
    let config = NodeConfig {
        me: NodeId([1; 16]),
        cluster: ClusterId([9; 16]),
        header: header(),
        wire: WireVersion::CURRENT,
        timing: Timing::default(),
        port_range: 20_000..=20_099,
        rebalance: 0,
        crashed: false,
        horizon: None,
        skip: BTreeSet::new(),
        damaged: Default::default(),
        at_hand: CurrentRecord::default(),
    };
    let boot = Boot { records, generation: Generation(WALL.0), ..Boot::default() };
    Node::new(config, boot, Seed(1), Instant::from_millis(1_000), WALL, &mut Outputs::default())
}
