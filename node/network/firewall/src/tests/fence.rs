//! Tests what passes the fence of a container.

use std::assert_matches;
use std::fs::File;
use std::io::{Read as _, Write as _};

use dunlin_gossip::model::GroupId;

use crate::tests::lab::Lab;
use crate::tests::namespace::{Namespace, PATIENCE, SILENCE, exchange_udp, receive};
use crate::{BridgePort, Fence, FenceError, find_bridge_ports};

const SHOP: GroupId = GroupId(7);

fn find_ports(host: &Namespace, container: &Namespace) -> Result<Vec<BridgePort>, FenceError> {
    host.enter(|| find_bridge_ports(&File::open(container.path()).expect("a namespace")))
}

fn raise(lab: &Lab, name: &str, container: &Namespace, group: GroupId) -> Fence {
    let ports = find_ports(&lab.one.net, container).expect("ports");
    lab.one.net.enter(|| Fence::raise(name, ports, group)).expect("a fence")
}

#[test]
fn fence_drops_the_packets_of_neighbours_and_hosts_until_it_is_lifted() {
    let mut lab = lab!();
    let [db, neighbour, remote] = ["10.200.1.2", "10.200.1.3", "10.200.2.2"].map(|it| lab.container(it, &["a"]));
    lab.apply();
    let server = db.listen(80);
    let outsiders = [(&neighbour, "10.200.1.3"), (&remote, "10.200.2.2"), (&lab.one.net, "10.200.1.1")];
    let connections = outsiders.map(|(client, _)| client.open("10.200.1.2:80", &server));
    let listeners = outsiders.map(|(outsider, _)| outsider.bind_udp("0.0.0.0:81"));
    let inbox = db.bind_udp("0.0.0.0:81");

    let fence = raise(&lab, "db", &db, SHOP);
    for ((outsider, address), listener) in outsiders.iter().zip(&listeners) {
        db.connect_udp(&format!("{address}:81")).send(b"x").expect("the program gets no error");
        assert!(receive(listener, SILENCE).is_err(), "to {address}");
        outsider.connect_udp("10.200.1.2:81").send(b"x").expect("the client gets no error");
        assert!(receive(&inbox, SILENCE).is_err(), "from {address}");
    }

    drop(fence);
    for connection in connections {
        connection.exchange().expect("a connection outlasts the fence");
    }
}

#[test]
fn fenced_containers_reach_their_own_group_and_the_name_server_but_no_other_group() {
    let mut lab = lab!();
    let [app, db, other] = ["10.200.1.2", "10.200.1.3", "10.200.1.4"].map(|it| lab.container(it, &["a"]));
    lab.serve("10.201.0.1", &["10.200.1.3"]);
    lab.serve("10.201.0.2", &["10.200.1.4"]);
    lab.apply();
    let _fences =
        [raise(&lab, "app", &app, SHOP), raise(&lab, "db", &db, SHOP), raise(&lab, "other", &other, GroupId(8))];

    app.open("10.201.0.1:80", &db.listen(80));
    exchange_udp(&app.connect_udp("10.200.1.1:53"), &lab.one.net.bind_udp("10.200.1.1:53"));
    let _listener = other.listen(80);
    assert!(app.is_dropped("10.201.0.2:80"));
}

#[test]
fn fence_outlasts_a_flush_of_the_firewall() {
    let mut lab = lab!();
    let db = lab.container("10.200.1.2", &["a"]);
    let server = db.listen(80);
    lab.one.net.open("10.200.1.2:80", &server);

    let _fence = raise(&lab, "db", &db, SHOP);
    lab.one.net.run("nft flush ruleset");
    assert!(lab.one.net.is_dropped("10.200.1.2:80"));

    lab.apply();
    assert!(lab.one.net.is_dropped("10.200.1.2:80"));
}

#[test]
fn answer_that_a_socket_has_queued_behind_the_fence_never_arrives_after_a_disconnect() {
    let mut lab = lab!();
    let db = lab.container("10.200.1.2", &["a"]);
    let mut connection = lab.one.net.open("10.200.1.2:80", &db.listen(80));

    let fence = raise(&lab, "db", &db, SHOP);
    connection.server.write_all(b"stored").expect("the socket queues it");
    drop(connection.server);
    fence.disconnect();

    assert!(!lab.one.net.run("nft list tables").contains("fence"));
    // TCP sends the answer again after 0.2 s and 0.6 s.
    connection.client.set_read_timeout(Some(PATIENCE / 20)).expect("a stream");
    assert!(connection.client.read(&mut [0]).is_err());
}

#[test]
fn namespace_with_a_device_on_no_bridge_cannot_be_fenced() {
    let lab = lab!();
    assert_matches!(find_ports(&lab.one.net, &lab.lan), Err(FenceError::Unbridged(device)) if device == "eth0");
}
