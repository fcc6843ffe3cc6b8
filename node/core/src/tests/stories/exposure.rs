//! Tests how the other nodes interpret a node's exposure.

use core::net::IpAddr;

use dunlin_gossip::model::Exposure;

use super::*;
use crate::query::{self, NodeRow};

const OUTSIDE: IpAddr = IpAddr::V4(core::net::Ipv4Addr::new(192, 0, 2, 2));

/// The row of node 1, as node 0 lists it.
fn row(cluster: &Cluster) -> NodeRow {
    let rows = query::nodes(cluster.hosts[0].node.as_ref().expect("it runs"));
    rows.into_iter().find(|row| !row.me).unwrap_or_default()
}

#[test]
fn reached_outside_address_is_listed_and_dialled_but_not_advertised() {
    let mut cluster = Cluster::new(2);
    cluster.kill_agent(1);
    cluster.hosts[1].header.service_address = [10, 0, 0, 12].into();
    cluster.hosts[1].header.addresses = vec![([10, 0, 0, 12], 7400).into()];
    cluster.boot(1);
    cluster.until("the address is known", 20, |f| row(f).address == "10.0.0.12:7400");
    assert_eq!(row(&cluster).outside_address, "");

    let exposure = Exposure { outside: Some(OUTSIDE), is_reached: true, neighbour: None };
    cluster.enqueue(1, Duration::ZERO, Input::Exposure(exposure));
    cluster.until("it is an entry", 20, |f| row(f).entry);
    assert_eq!(row(&cluster).outside_address, "192.0.2.2");
    assert_eq!(row(&cluster).site, "192.0.2.2");

    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let header = view.nodes().get(&id(1)).and_then(|known| known.stated()).expect("a header");
    assert_eq!(header.addresses, cluster.hosts[1].header.addresses);
    assert_eq!(header.list_dial_addresses(), [header.addresses[0], (OUTSIDE, 7400).into()]);
}
