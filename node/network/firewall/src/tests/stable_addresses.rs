//! Tests virtual and fixed addresses, and what happens to their connections when replicas start and stop.

use dunlin_gossip::model::{NetworkName, Protocol};
use dunlin_network::PortAlias;

use crate::tests::lab::{Lab, backends, ip};
use crate::tests::namespace::{SILENCE, exchange_udp, is_reset, is_unreachable, receive};

const SERVICE: &str = "10.201.0.1";

fn fix(lab: &mut Lab, network: &str, address: &str, addresses: &[&str]) {
    lab.edit(|plan| {
        let network = plan.networks.get_mut(&NetworkName::new(network)).expect("a network");
        network.fixed_addresses.insert(ip(address), backends(addresses));
    });
}

#[test]
fn virtual_address_leads_to_each_backend_in_turn_and_keeps_the_client_address() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let servers = ["10.200.1.3", "10.200.2.2"].map(|address| lab.container(address, &["a"]));
    lab.serve(SERVICE, &["10.200.1.3", "10.200.2.2"]);
    lab.apply();
    for listener in servers.each_ref().map(|server| server.listen(80)).iter().cycle().take(4) {
        assert_eq!(client.open("10.201.0.1:80", listener).seen_as, ip("10.200.1.2"));
    }
    assert!(client.pings(SERVICE));
}

#[test]
fn unknown_or_backendless_virtual_address_refuses_connections_at_once() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    lab.join("10.200.1.1", &["a"]);
    lab.serve(SERVICE, &[]);
    lab.apply();
    for target in ["10.201.0.1:80", "10.201.9.9:80"] {
        assert!(client.is_refused(target), "{target}");
        assert!(is_unreachable(&client.connect_udp(target)), "{target}");
        assert!(lab.one.net.is_refused(target), "{target}");
    }
}

#[test]
fn virtual_address_of_another_network_is_refused() {
    let mut lab = lab!();
    let stranger = lab.container("10.200.1.2", &["b"]);
    for address in ["10.200.1.3", "10.200.2.2"] {
        let server = lab.container(address, &["a"]);
        lab.serve(SERVICE, &[address]);
        lab.apply();
        let _listener = server.listen(80);
        assert!(stranger.is_refused("10.201.0.1:80"), "{address}");
    }
}

#[test]
fn replica_reaches_itself_through_its_virtual_address() {
    let mut lab = lab!();
    lab.serve(SERVICE, &["10.200.1.2"]);
    lab.edit(|plan| plan.live.extend([ip("10.200.1.2")]));
    lab.join("10.200.1.2", &["a"]);
    lab.apply();
    let replica = lab.container("10.200.1.2", &["a"]);
    assert_eq!(lab.one.repair(), [], "setting up a new bridge port must not count as a repair");
    assert_eq!(replica.open("10.201.0.1:80", &replica.listen(80)).seen_as, ip("10.200.1.1"));
}

#[test]
fn published_port_numbers_work_at_the_virtual_address() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let servers = ["10.200.1.3", "10.200.2.2"].map(|address| lab.container(address, &["a"]));
    let listeners = servers.each_ref().map(|server| server.listen(80));
    let socket = servers[0].bind_udp("0.0.0.0:80");
    for addresses in [&["10.200.1.3"][..], &["10.200.1.3", "10.200.2.2"]] {
        lab.serve(SERVICE, addresses);
        let aliases =
            [Protocol::Tcp, Protocol::Udp].map(|protocol| PortAlias { protocol, published: 8080, target: 80 });
        lab.one.plan.virtual_addresses.get_mut(&ip(SERVICE)).unwrap().port_aliases = aliases.to_vec();
        lab.apply();
        for listener in &listeners[..addresses.len()] {
            client.open("10.201.0.1:8080", listener);
        }
        client.open("10.201.0.1:80", &listeners[0]);
        exchange_udp(&client.connect_udp("10.201.0.1:8080"), &socket);
    }
}

#[test]
fn same_fixed_address_reaches_a_different_service_in_each_network() {
    let mut lab = lab!();
    let client_a = lab.container("10.200.1.2", &["a"]);
    let client_b = lab.container("10.200.1.3", &["b"]);
    let server_a = lab.container("10.200.2.2", &["a"]);
    let server_b = lab.container("10.200.1.4", &["b"]);
    lab.join("10.200.1.1", &["a"]);
    fix(&mut lab, "a", "172.28.0.5", &["10.200.2.2"]);
    fix(&mut lab, "b", "172.28.0.5", &["10.200.1.4"]);
    lab.apply();
    let listener_a = server_a.listen(80);
    let listener_b = server_b.listen(80);
    assert_eq!(client_a.open("172.28.0.5:80", &listener_a).seen_as, ip("10.200.1.2"));
    assert_eq!(client_b.open("172.28.0.5:80", &listener_b).seen_as, ip("10.200.1.3"));
    assert_eq!(lab.one.net.open("172.28.0.5:80", &listener_a).seen_as, ip("10.200.1.1"));

    fix(&mut lab, "a", "172.28.0.5", &[]);
    lab.apply();
    assert!(client_a.is_refused("172.28.0.5:80"));
    assert!(lab.one.net.is_refused("172.28.0.5:80"));
}

#[test]
fn udp_flow_moves_when_its_backend_leaves_and_tcp_stays() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let old = lab.container("10.200.2.2", &["a"]);
    let new = lab.container("10.200.2.3", &["a"]);
    let point_to = |lab: &mut Lab, backend| {
        lab.serve(SERVICE, &[backend]);
        fix(lab, "a", "172.28.0.5", &[backend]);
        lab.apply();
    };
    point_to(&mut lab, "10.200.2.2");
    let sockets = ["10.201.0.1:8125", "172.28.0.5:8125"].map(|target| client.connect_udp(target));
    let backend = old.bind_udp("0.0.0.0:8125");
    for socket in &sockets {
        exchange_udp(socket, &backend);
    }
    let request = client.open("10.201.0.1:80", &old.listen(80));
    point_to(&mut lab, "10.200.2.3");
    let backend = new.bind_udp("0.0.0.0:8125");
    for socket in &sockets {
        exchange_udp(socket, &backend);
    }
    request.exchange().expect("a stopping replica finishes its requests");
}

#[test]
fn udp_flow_started_without_a_backend_reaches_the_first_backend() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.serve(SERVICE, &[]);
    lab.apply();
    let sockets = ["10.201.0.1:8125", "172.28.0.5:8125"].map(|target| client.connect_udp(target));
    assert!(is_unreachable(&sockets[0]));
    sockets[1].send(b"x").expect("the untranslated datagram is sent to the LAN");
    lab.serve(SERVICE, &["10.200.2.2"]);
    fix(&mut lab, "a", "172.28.0.5", &["10.200.2.2"]);
    lab.apply();
    let backend = server.bind_udp("0.0.0.0:8125");
    for socket in &sockets {
        exchange_udp(socket, &backend);
    }
}

#[test]
fn connections_with_a_dead_host_are_reset() {
    let mut lab = lab!();
    let local = lab.container("10.200.1.2", &["a"]);
    let remote = lab.container("10.200.2.2", &["a"]);
    let survivor = lab.container("10.200.1.3", &["a"]);
    lab.serve(SERVICE, &["10.200.2.2"]);
    lab.serve("10.201.0.2", &["10.200.2.2"]);
    lab.apply();
    let listener = remote.listen(80);
    let outgoing = ["10.201.0.1:80", "10.201.0.2:80", "10.200.2.2:80"].map(|target| local.open(target, &listener));
    let incoming = remote.open("10.200.1.2:80", &local.listen(80));
    lab.two.net.run(
        "nft 'add table ip dead; add chain ip dead silence { type filter hook prerouting priority 0; policy drop; }'",
    );
    lab.forget("10.200.2.2");
    lab.serve(SERVICE, &["10.200.1.3"]);
    lab.one.apply();
    let _listener = survivor.listen(80);
    for connection in &outgoing {
        assert!(is_reset(&connection.client), "{:?}", connection.client);
    }
    assert!(is_reset(&incoming.server));
}

#[test]
fn flow_does_not_reach_a_container_of_another_network_that_reuses_the_address() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let first = lab.container("10.200.2.2", &["a"]);
    lab.apply();
    let socket = client.connect_udp("10.200.2.2:8125");
    exchange_udp(&socket, &first.bind_udp("0.0.0.0:8125"));
    // No intermediate plan shows the address as free. That happens if the agent was stopped during the change.
    lab.forget("10.200.2.2");
    let second = lab.container("10.200.2.2", &["b"]);
    lab.one.restart();
    lab.apply();
    let listener = second.bind_udp("0.0.0.0:8125");
    assert!(is_unreachable(&socket));
    assert!(receive(&listener, SILENCE).is_err());
}

#[test]
fn client_that_gossip_has_not_announced_keeps_its_connection() {
    let mut lab = lab!();
    let server = lab.container("10.200.1.2", &["a"]);
    let client = lab.container("10.200.2.2", &["a"]);
    lab.two.apply();
    lab.forget("10.200.2.2");
    lab.one.apply();
    let connection = client.open("10.200.1.2:80", &server.listen(80));
    lab.serve(SERVICE, &["10.200.1.2"]);
    lab.one.apply();
    let reversed =
        crate::tests::namespace::Connection { client: connection.server, server: connection.client, ..connection };
    reversed.exchange().expect("the connection must work when the server sends first");
}

#[test]
fn idle_connection_through_a_virtual_address_is_tracked_for_days() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.serve(SERVICE, &["10.200.2.2"]);
    lab.apply();
    let connection = client.open("10.201.0.1:80", &server.listen(80));
    dunlin_test_host::wait::until("a long timeout", crate::tests::namespace::PATIENCE, || {
        // The timeout is short while data awaits its acknowledgement.
        let entry = lab.one.net.run("conntrack --dump --orig-dst 10.201.0.1");
        let seconds: u32 = entry.split_whitespace().nth(2).and_then(|word| word.parse().ok()).expect("a timeout");
        if seconds > 4 * 86_400 { Ok(()) } else { Err(entry) }
    });
    lab.one.net.run("conntrack --flush");
    connection.exchange().expect("the next packet of the client makes a new entry");
}

#[test]
fn half_closed_connection_is_tracked_for_days_on_both_hosts() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.join("10.200.1.1", &["a"]);
    lab.join("10.200.2.1", &["a"]);
    lab.serve(SERVICE, &["10.200.2.2"]);
    fix(&mut lab, "a", "172.28.0.5", &["10.200.2.2"]);
    lab.apply();
    let cases = [
        (&client, SERVICE, &server),
        (&client, "172.28.0.5", &server),
        (&client, "10.200.2.2", &server),
        (&client, "10.200.2.1", &lab.two.net),
        (&lab.one.net, SERVICE, &server),
        (&lab.one.net, "172.28.0.5", &server),
    ];
    for (port, (client, address, server)) in (80..).zip(cases) {
        let connection = client.open(&format!("{address}:{port}"), &server.listen(port));
        connection.client.shutdown(std::net::Shutdown::Write).expect("the client closes its half");
        for host in [&lab.one, &lab.two] {
            dunlin_test_host::wait::until("a long timeout", crate::tests::namespace::PATIENCE, || {
                let entry = host.net.run(&format!("conntrack --dump --proto tcp --orig-port-dst {port}"));
                let seconds: u32 = entry.split_whitespace().nth(2).and_then(|it| it.parse().ok()).expect("a timeout");
                if entry.contains("CLOSE_WAIT") && seconds > 4 * 86_400 { Ok(()) } else { Err(entry) }
            });
        }
    }
}
