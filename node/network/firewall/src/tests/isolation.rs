//! Checks which containers and hosts reach each other.

use dunlin_network::PROBE_PORT;
use nix::sys::socket::{getsockopt, sockopt};

use crate::tests::lab::ip;
use crate::tests::namespace::{PATIENCE, SILENCE, exchange_udp, is_unreachable, receive};

#[test]
fn members_reach_each_other_and_are_seen_with_their_own_address() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["shop"]);
    let servers = ["10.200.1.3", "10.200.2.2"].map(|address| (address, lab.container(address, &["shop"])));
    lab.one.net.run("iptables-nft -t nat -A POSTROUTING -j MASQUERADE");
    lab.apply();
    for (address, server) in servers {
        let target = format!("{address}:5432");
        assert_eq!(client.open(&target, &server.listen(5432)).seen_as, ip("10.200.1.2"));
        assert_eq!(exchange_udp(&client.connect_udp(&target), &server.bind_udp(&target)), ip("10.200.1.2"));
        assert!(client.pings(address));
    }
}

#[test]
fn containers_of_other_networks_are_refused_on_the_same_bridge_and_on_other_hosts() {
    let mut lab = lab!();
    let web = lab.container("10.200.1.2", &["front"]);
    let app = lab.container("10.200.1.3", &["front", "back"]);
    let servers = ["10.200.1.4", "10.200.2.2"].map(|address| (address, lab.container(address, &["back"])));
    lab.apply();
    for (address, server) in servers {
        let target = format!("{address}:5432");
        let listener = server.listen(5432);
        let _socket = server.bind_udp(&target);
        app.open(&target, &listener);
        assert!(web.is_refused(&target), "{target}");
        assert!(is_unreachable(&web.connect_udp(&target)), "{target}");
    }
}

#[test]
fn receiver_refuses_a_client_whose_host_still_has_the_former_owner_of_an_address() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["shop"]);
    let former = lab.container("10.200.2.2", &["shop"]);
    lab.serve("10.201.0.1", &["10.200.2.2"]);
    lab.apply();
    let socket = client.connect_udp("10.201.0.1:8125");
    exchange_udp(&socket, &former.bind_udp("0.0.0.0:8125"));

    lab.forget("10.200.2.2");
    let successor = lab.container("10.200.2.2", &["bank"]);
    lab.two.apply();
    let _listener = successor.listen(80);
    let datagrams = successor.bind_udp("0.0.0.0:8125");
    assert!(client.is_refused("10.201.0.1:80"));
    assert!(client.is_refused("10.200.2.2:80"));
    assert!(is_unreachable(&socket));
    assert!(receive(&datagrams, SILENCE).is_err());
}

#[test]
fn receiver_refuses_an_unknown_client_only_while_its_node_is_down() {
    let mut lab = lab!();
    let server = lab.container("10.200.2.2", &["shop"]);
    lab.join("10.200.2.1", &["shop"]);
    lab.two.apply();
    let plan_without_client = lab.two.plan.clone();
    let client = lab.container("10.200.1.2", &["shop"]);
    lab.one.apply();
    let targets = [("10.200.2.2:80", server.listen(80)), ("10.200.2.1:80", lab.two.net.listen(80))];
    for is_down in [false, true, false] {
        lab.two.plan = plan_without_client.clone();
        lab.two.plan.peers[0].is_down = is_down;
        lab.two.apply();
        for (target, listener) in &targets {
            if is_down {
                assert!(client.is_refused(target), "{target}");
            } else {
                client.open(target, listener);
            }
        }
    }
}

#[test]
fn probe_is_answered_by_the_peer_and_not_by_the_own_host() {
    let mut lab = lab!();
    lab.join("10.200.2.1", &["a"]);
    lab.apply();
    let target = format!("10.200.2.1:{PROBE_PORT}");
    let drop_at =
        |hook| format!("nft 'add chain ip own {hook} {{ type filter hook {hook} priority 0; policy drop; }}'");
    lab.two.net.run(&format!("nft add table ip own; {}", drop_at("input")));
    assert!(lab.one.net.is_refused(&target), "the answer comes before the operator's own firewall");
    lab.two.net.run(&drop_at("prerouting"));
    assert!(lab.one.net.is_dropped(&target));
}

#[test]
fn broadcast_does_not_reach_a_neighbour_of_another_network() {
    let mut lab = lab!();
    let sender = lab.container("10.200.1.2", &["a"]);
    let neighbour = lab.container("10.200.1.3", &["b"]);
    lab.apply();
    let socket = sender.bind_udp("0.0.0.0:0");
    let listener = neighbour.bind_udp("0.0.0.0:9000");
    socket.set_broadcast(true).unwrap();
    for target in ["255.255.255.255:9000", "10.200.1.255:9000"] {
        socket.send_to(b"x", target).unwrap();
    }
    assert!(receive(&listener, SILENCE).is_err());
}

#[test]
fn ipv6_does_not_reach_a_neighbour_whose_port_is_not_tied_yet() {
    let mut lab = lab!();
    lab.one.net.run("echo 0 > /proc/sys/net/bridge/bridge-nf-call-ip6tables");
    lab.apply();
    let stranger = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.1.3", &["b"]);
    stranger.run("ip address add fd00::2/64 dev dlb0 nodad");
    server.run("ip address add fd00::3/64 dev dlb0 nodad");
    assert!(!stranger.pings("fd00::3"));
}

#[test]
fn guests_on_another_bridge_still_reach_each_other_under_the_engines_drop_policy() {
    let mut lab = lab!();
    let [first, second] = lab.one.add_guests();
    lab.one.add_engine_rules("iptables-nft");
    lab.apply();
    first.open("10.9.0.3:22", &second.listen(22));
    assert_eq!(lab.one.diagnose(), []);
}

#[test]
fn network_names_cannot_change_the_rules() {
    let mut lab = lab!();
    let name = format!("a\" ; flush ruleset ;\n{{ $x ü{}", "y".repeat(300));
    let client = lab.container("10.200.1.2", &[&name]);
    let server = lab.container("10.200.1.3", &[&name]);
    let stranger = lab.container("10.200.1.4", &["other"]);
    lab.apply();
    let listener = server.listen(80);
    client.open("10.200.1.3:80", &listener);
    assert!(stranger.is_refused("10.200.1.3:80"));
}

#[test]
fn container_cannot_send_from_the_address_of_a_neighbour() {
    let mut lab = lab!();
    let member = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    let stranger = lab.container("10.200.1.3", &["b"]);
    lab.apply();
    // With a fixed neighbour entry the datagram leaves without an ARP request, which would be dropped first.
    stranger.run(
        "ip address add 10.200.1.2/32 dev dlb0; ip neighbour replace 10.200.1.1 lladdr 02:00:00:00:00:01 dev dlb0",
    );
    let listener = server.bind_udp("0.0.0.0:9000");
    stranger.bind_udp("10.200.1.2:0").send_to(b"x", "10.200.2.2:9000").unwrap();
    assert!(receive(&listener, SILENCE).is_err());
    exchange_udp(&member.connect_udp("10.200.2.2:9000"), &listener);
}

#[test]
fn outbound_traffic_is_masqueraded_but_refused_for_internal_and_unknown_containers() {
    let mut lab = lab!();
    let open = lab.container("10.200.1.2", &["a"]);
    let internal = lab.container("10.200.1.3", &["a"]);
    let unknown = lab.container("10.200.1.4", &[]);
    lab.forget("10.200.1.4");
    lab.one.plan.internal.insert(ip("10.200.1.3"));
    lab.apply();
    let outside = lab.lan.listen(443);
    let on_host = lab.one.net.listen(22);
    assert_eq!(open.open("192.0.2.9:443", &outside).seen_as, ip("192.0.2.1"));
    open.open("192.0.2.1:22", &on_host);
    for target in ["192.0.2.9:443", "192.0.2.1:22", "10.200.1.1:22"] {
        assert!(internal.is_refused(target), "{target}");
        assert!(unknown.is_refused(target), "{target}");
    }
    internal.open("10.200.1.2:80", &open.listen(80));
}

#[test]
fn dns_and_ping_reach_every_host_from_every_pool_address() {
    let mut lab = lab!();
    let internal = lab.container("10.200.1.2", &["a"]);
    lab.one.plan.internal.insert(ip("10.200.1.2"));
    lab.apply();
    for (host, address) in [(&lab.one.net, "10.200.1.1"), (&lab.two.net, "10.200.2.1")] {
        let target = format!("{address}:53");
        let listener = host.listen(53);
        let socket = host.bind_udp(&target);
        for (client, own) in [(&internal, "10.200.1.2"), (&lab.one.net, "10.200.1.1")] {
            assert_eq!(client.open(&target, &listener).seen_as, ip(own));
            assert_eq!(exchange_udp(&client.connect_udp(&target), &socket), ip(own));
            assert!(client.pings(address));
        }
    }
}

#[test]
fn host_always_reaches_local_containers_but_remote_ones_only_as_a_member() {
    let mut lab = lab!();
    let local = lab.container("10.200.1.2", &["a"]);
    let remote = lab.container("10.200.2.2", &["a"]);
    lab.serve("10.201.0.1", &["10.200.1.2"]);
    lab.apply();
    let near = local.listen(80);
    let far = remote.listen(80);
    let process = lab.one.net.listen(8000);
    lab.one.net.open("10.200.1.2:80", &near);
    assert!(lab.one.net.is_refused("10.200.2.2:80"));
    assert!(lab.one.net.is_refused("10.201.0.1:80"));
    assert!(remote.is_refused("10.200.1.1:8000"));

    lab.join("10.200.1.1", &["a"]);
    lab.apply();
    assert_eq!(lab.one.net.open("10.200.2.2:80", &far).seen_as, ip("10.200.1.1"));
    lab.one.net.open("10.201.0.1:80", &near);
    assert_eq!(remote.open("10.200.1.1:8000", &process).seen_as, ip("10.200.2.2"));
}

#[test]
fn tunnel_traffic_reaches_neither_the_lan_nor_a_non_member_host() {
    let mut lab = lab!();
    lab.one.apply();
    lab.two.net.run("ip route add 192.0.2.0/24 via 10.200.1.1 dev dlt onlink");
    lab.lan.run("ip route add default via 192.0.2.1");
    let _listeners = (lab.one.net.listen(22), lab.lan.listen(22));
    assert!(lab.two.net.is_refused("10.200.1.1:22"));
    assert!(lab.two.net.is_refused("192.0.2.1:22"));
    assert!(lab.two.net.is_dropped("192.0.2.9:22"));
}

#[test]
fn lan_cannot_reach_the_pools_by_routing_to_a_host() {
    let mut lab = lab!();
    let local = lab.container("10.200.1.2", &["a"]);
    let remote = lab.container("10.200.2.2", &["a"]);
    lab.serve("10.201.0.1", &["10.200.1.2"]);
    lab.apply();
    lab.lan.run("ip route add default via 192.0.2.1");
    let _listeners = (local.listen(80), remote.listen(80), lab.one.net.listen(53));
    assert!(lab.lan.is_dropped("10.200.1.2:80"));
    assert!(lab.lan.is_dropped("10.200.1.1:53"));
    assert!(lab.lan.is_refused("10.200.2.2:80"));
    assert!(lab.lan.is_refused("10.201.0.1:80"));

    lab.lan.run("ip address add 10.200.2.2/32 dev eth0; ip neighbour flush all");
    let listener = local.bind_udp("0.0.0.0:9000");
    let mac = lab.one.net.run("ip -brief link show eth0 | awk '{ print $3 }'");
    lab.lan.run(&format!("ip neighbour replace 192.0.2.1 dev eth0 lladdr {mac}"));
    lab.lan.bind_udp("10.200.2.2:0").send_to(b"x", "10.200.1.2:9000").unwrap();
    assert!(receive(&listener, SILENCE).is_err(), "a forged member address from the LAN must be dropped");
}

#[test]
fn published_ports_are_reached_from_outside_and_from_other_networks() {
    let mut lab = lab!();
    let server = lab.container("10.200.1.2", &["a"]);
    let other = lab.container("10.200.1.3", &["b"]);
    let internal = lab.container("10.200.1.4", &["c"]);
    lab.one.plan.internal.insert(ip("10.200.1.4"));
    lab.one.add_engine_rules("iptables-nft");
    lab.one.publish(8080, "10.200.1.2");
    lab.apply();
    let listener = server.listen(80);
    assert_eq!(lab.lan.open("192.0.2.1:8080", &listener).seen_as, ip("192.0.2.9"));
    let connection = other.open("192.0.2.1:8080", &listener);
    assert!(internal.is_refused("192.0.2.1:8080"));
    lab.serve("10.201.0.1", &["10.200.1.2"]);
    lab.apply();
    connection.exchange().expect("a new plan keeps the connection");
}

#[test]
fn container_of_an_earlier_version_is_reached_on_both_of_its_interfaces() {
    let mut lab = lab!();
    lab.one.net.run(
        "ip link add docker0 type bridge; ip address add 172.17.0.1/24 dev docker0; ip link set docker0 up
         echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter",
    );
    let old = lab.container("10.200.1.2", &["a"]);
    lab.one.attach(&old, "docker0", "172.17.0.2");
    old.run("echo 2 > /proc/sys/net/ipv4/conf/all/rp_filter");
    let remote = lab.container("10.200.2.2", &["a"]);
    let other = lab.container("10.200.1.3", &["b"]);
    lab.one.add_engine_rules("iptables-nft");
    lab.one.publish(8080, "172.17.0.2");
    lab.apply();
    let listener = old.listen(80);
    let _unpublished = old.listen(81);
    assert_eq!(remote.open("10.200.1.2:80", &listener).seen_as, ip("10.200.2.2"));
    other.open("192.0.2.1:8080", &listener);
    assert!(other.is_dropped("172.17.0.2:81"), "the engine still separates its networks");
    let from_outside = lab.lan.open("192.0.2.1:8080", &listener);
    old.run("ip route replace default via 10.200.1.1");
    from_outside.exchange().expect("the connection survives a new default route");
}

#[test]
fn segment_size_through_the_tunnel_fits_its_mtu() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.apply();
    let connection = client.open("10.200.2.2:80", &server.listen(80));
    for stream in [&connection.client, &connection.server] {
        let size = getsockopt(stream, sockopt::TcpMaxSeg).unwrap();
        assert!((1_200..=1_240).contains(&size), "{size}");
    }
}

#[test]
fn packets_for_the_tunnel_never_take_the_default_route() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.apply();
    let socket = client.connect_udp("10.200.2.2:9000");
    exchange_udp(&socket, &server.bind_udp("0.0.0.0:9000"));
    lab.one.net.run("ip link del dlt");
    lab.lan.run("ip address add 10.200.2.2/32 dev eth0; ip route add default via 192.0.2.1");
    let listener = lab.lan.bind_udp("0.0.0.0:9000");
    socket.send(b"x").unwrap();
    assert!(receive(&listener, SILENCE).is_err());
    client.connect_udp("192.0.2.9:9000").send(b"x").unwrap();
    assert!(receive(&listener, PATIENCE).is_ok());
}

#[test]
fn office_network_inside_the_pool_still_reaches_the_host() {
    let mut lab = lab!();
    lab.one.net.run("ip address add 10.200.77.1/24 dev eth0");
    lab.lan.run("ip address add 10.200.77.9/24 dev eth0");
    lab.apply();
    lab.lan.open("10.200.77.1:22", &lab.one.net.listen(22));
    lab.one.net.open("10.200.77.9:22", &lab.lan.listen(22));
}
