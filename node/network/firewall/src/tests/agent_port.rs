//! Checks who reaches an agent's port through the tunnel.

use crate::tests::lab::ip;
use crate::tests::namespace::{exchange_udp, is_unreachable};

const AGENT: &str = "10.200.2.1:7400";

#[test]
fn agents_reach_each_other_through_the_tunnel() {
    let mut lab = lab!();
    lab.apply();
    let client = lab.one.net.bind_udp("0.0.0.0:7400");
    client.connect(AGENT).unwrap();
    assert_eq!(exchange_udp(&client, &lab.two.net.bind_udp("0.0.0.0:7400")), ip("10.200.1.1"));
}

#[test]
fn containers_and_other_programs_do_not_reach_an_agent_through_the_tunnel() {
    let mut lab = lab!();
    let container = lab.container("10.200.1.2", &["shop"]);
    lab.apply();
    let _agent = lab.two.net.bind_udp("0.0.0.0:7400");
    let client = container.bind_udp("0.0.0.0:7400");
    client.connect(AGENT).unwrap();
    assert!(is_unreachable(&client));
    assert!(lab.one.net.connect_udp(AGENT).send(b"x").is_err());
}

#[test]
fn agent_that_listens_at_one_address_is_reached_at_its_pool_address() {
    let mut lab = lab!();
    lab.one.config.agent_address = Some(ip("192.0.2.1"));
    lab.one.restart();
    lab.apply();
    let client = lab.two.net.bind_udp("0.0.0.0:7400");
    client.connect("10.200.1.1:7400").unwrap();
    assert_eq!(exchange_udp(&client, &lab.one.net.bind_udp("192.0.2.1:7400")), ip("10.200.2.1"));
}
