//! Cluster ports: clients on the LAN of host 1, and replicas on both hosts.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};

use dunlin_gossip::model::{Port, Protocol, ServiceKey};
use dunlin_network::{OpenPort, VXLAN_PORT};
use dunlin_test_host::wait;

use super::lab::{Lab, VXLAN_ID, ip};
use super::namespace::{Connection, Namespace, PATIENCE, SILENCE, exchange_udp, is_reset, receive};
use crate::firewall::open_socket;
use crate::kernel::conntrack::{Flow, delete_flows};
use crate::{Finding, LocalFacts, Repair, Traffic};

pub(super) const HOST: &str = "192.0.2.1";
const CLIENT: &str = "192.0.2.9";
pub(super) const FLOATING: &str = "192.0.2.50";
pub(super) const NEAR: &str = "10.200.1.2";
pub(super) const FAR: &str = "10.200.2.2";

pub(super) fn service() -> ServiceKey {
    ServiceKey::parse("shop/web").expect("a key")
}

/// Opens a port at these addresses of both hosts, for port 8000 of these containers.
pub(super) fn publish(lab: &mut Lab, protocol: Protocol, number: u16, addresses: &[&str], backends: &[&str]) {
    let open = OpenPort {
        is_http_proxy: false,
        port: Port { protocol, number },
        service: service(),
        addresses: addresses.iter().map(|address| address.parse().expect("an address")).collect(),
        is_open_to_containers: true,
        backends: backends.iter().map(|backend| format!("{backend}:8000").parse().expect("an address")).collect(),
    };
    lab.edit(|plan| {
        let other = plan.peers[0].subnets[0];
        let ingress = &mut plan.ingress;
        ingress.ports.retain(|old| old.port != open.port);
        ingress.ports.push(open.clone());
        ingress.ports.sort_by_key(|open| open.port);
        ingress.targets.extend(open.backends.iter().map(|backend| (protocol, *backend)));
        ingress.vxlan_peers.insert(other, dunlin_network::gateway(other));
        ingress.node_addresses.insert(ip(HOST).into());
    });
    lab.apply();
}

/// A lab whose hosts have the engine's rules and a strict reverse path filter, and one container each.
pub(super) fn with_containers() -> Result<(Lab, Namespace, Namespace), String> {
    let mut lab = Lab::new()?;
    for host in [&lab.one, &lab.two] {
        if let Some(error) = host.firewall.vxlan_error() {
            return Err(format!("no VXLAN: {error}"));
        }
        host.add_engine_rules("iptables-nft");
        host.net.run("echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter; ip link set dlt mtu 1280");
    }
    let near = lab.container(NEAR, &["near"]);
    let far = lab.container(FAR, &["far"]);
    Ok((lab, near, far))
}

#[test]
fn client_keeps_its_address_on_the_way_to_a_replica_on_any_host() {
    let (mut lab, near, far) = lab!(with_containers());
    for (container, address) in [(&near, NEAR), (&far, FAR)] {
        publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[address]);
        publish(&mut lab, Protocol::Udp, 80, &[HOST], &[address]);
        assert_eq!(lab.lan.open("192.0.2.1:80", &container.listen(8000)).seen_as, ip(CLIENT));
        let client = lab.lan.connect_udp("192.0.2.1:80");
        assert_eq!(exchange_udp(&client, &container.bind_udp("0.0.0.0:8000")), ip(CLIENT));
    }
    assert_eq!(lab.one.diagnose(), []);
}

#[test]
fn forward_chain_that_drops_clients_is_reported_until_it_accepts_their_mark() {
    let (mut lab, _near, far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    let server = far.listen(8000);
    lab.one.net.run(
        "nft 'add table inet my; add chain inet my f { type filter hook forward priority 0; policy drop; }'
         nft add rule inet my f iifname != eth0 accept",
    );
    assert!(lab.lan.is_dropped("192.0.2.1:80"));
    let findings = lab.one.diagnose();
    assert_matches!(findings[..], [Finding::Blocked { traffic: Traffic::ToClusterPorts, .. }], "{findings:?}");
    lab.one.net.run("nft add rule inet my f 'meta mark & 0xfe000000 == 0xd0000000 accept'");
    lab.lan.open("192.0.2.1:80", &server);
    assert_eq!(lab.one.diagnose(), []);
}

#[test]
fn large_streams_and_datagrams_pass_through_another_host() {
    let (mut lab, _near, far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    publish(&mut lab, Protocol::Udp, 80, &[HOST], &[FAR]);
    let connection = lab.lan.open("192.0.2.1:80", &far.listen(8000));
    for (mut from, mut to) in [(&connection.client, &connection.server), (&connection.server, &connection.client)] {
        std::thread::scope(|scope| {
            scope.spawn(move || from.write_all(&vec![7; 1 << 20]).expect("the stream is sent"));
            to.read_exact(&mut vec![0; 1 << 20]).expect("the stream arrives");
        });
    }
    let server = far.bind_udp("0.0.0.0:8000");
    let client = lab.lan.connect_udp("192.0.2.1:80");
    for size in [1_250, 4_000] {
        // The first datagram of a size may only teach its sender the path's MTU.
        let sender = wait::until("the datagram", PATIENCE, || {
            client.send(&vec![0; size]).and_then(|_| receive(&server, SILENCE)).map_err(|error| error.to_string())
        });
        wait::until("the answer", PATIENCE, || {
            let sent = server.send_to(&vec![0; size], sender);
            sent.and_then(|_| receive(&client, SILENCE)).map_err(|error| error.to_string())
        });
    }
}

#[test]
fn host_whose_node_is_down_still_reaches_published_ports() {
    let (mut lab, _near, far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    let server = far.listen(8000);
    let earlier = lab.one.net.open("192.0.2.1:80", &server);
    lab.two.plan.peers[0].is_down = true;
    lab.two.apply();
    lab.one.net.open("192.0.2.1:80", &server);
    earlier.exchange().expect("the earlier connection goes on");
}

#[test]
fn host_and_containers_reach_a_replica_on_another_host_from_the_pool_address() {
    let (mut lab, near, far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    let server = far.listen(8000);
    assert_eq!(lab.one.net.open("192.0.2.1:80", &server).seen_as, ip("10.200.1.1"));
    assert_eq!(near.open("192.0.2.1:80", &server).seen_as, ip("10.200.1.1"));
    assert_eq!(near.open("10.200.1.1:80", &server).seen_as, ip("10.200.1.1"), "host-gateway");
    far.open("10.200.2.1:80", &server);
    lab.one.net.open("10.200.1.1:80", &server);
    assert!(near.is_refused("10.200.2.2:8000"), "the port does not join the two networks");
    lab.edit(|plan| plan.internal.extend([ip(NEAR)]));
    lab.apply();
    assert!(near.is_refused("192.0.2.1:80"), "an internal container");
}

#[test]
fn client_is_masqueraded_towards_a_host_without_vxlan() {
    let (mut lab, _near, far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    lab.one.plan.ingress.vxlan_peers.clear();
    lab.two.plan.ingress = Default::default();
    lab.apply();
    assert_eq!(lab.lan.open("192.0.2.1:80", &far.listen(8000)).seen_as, ip("10.200.1.1"));
    assert!(!lab.two.net.run("ip link; ip rule; nft list tables").contains("dltv"), "the device is removed");
}

#[test]
fn port_is_closed_at_other_addresses_and_without_a_backend() {
    let (mut lab, near, _far) = lab!(with_containers());
    lab.one.net.run("ip address add 192.0.2.2/24 dev eth0");
    lab.lan.run("ip route add 10.200.0.0/16 via 192.0.2.1");
    let _server = near.listen(8000);
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[NEAR]);
    assert!(lab.lan.is_refused("192.0.2.2:80"));
    assert!(lab.lan.is_dropped("10.200.1.1:80"), "the pool address is open to containers only");
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[]);
    assert!(lab.lan.is_refused("192.0.2.1:80"));
}

#[test]
fn private_only_port_refuses_a_public_client_and_serves_a_private_one() {
    let (mut lab, near, _far) = lab!(with_containers());
    let port = Port { protocol: Protocol::Tcp, number: 80 };
    lab.edit(|plan| plan.ingress.private_only.extend([(IpAddr::from(ip(HOST)), port)]));
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[NEAR]);
    let server = near.listen(8000);
    assert!(lab.lan.is_refused("192.0.2.1:80"));
    assert_eq!(lab.one.diagnose(), []);

    lab.lan.run("ip address add 172.31.0.9/32 dev eth0; ip route add 192.0.2.1 dev eth0 src 172.31.0.9");
    lab.one.net.run("ip route add 172.31.0.9 dev eth0");
    assert_eq!(lab.lan.open("192.0.2.1:80", &server).seen_as, ip("172.31.0.9"));
}

#[test]
fn private_binding_drops_a_public_client_and_serves_a_private_one() {
    let (mut lab, _near, _far) = lab!(with_containers());
    let server = lab.one.net.listen(80);
    lab.lan.open("192.0.2.1:80", &server);
    lab.edit(|plan| plan.ingress.private_bindings.extend([Port { protocol: Protocol::Tcp, number: 80 }]));
    lab.apply();
    assert!(lab.lan.is_dropped("192.0.2.1:80"));

    lab.lan.run("ip address add 172.31.0.9/32 dev eth0; ip route add 192.0.2.1 dev eth0 src 172.31.0.9");
    lab.one.net.run("ip route add 172.31.0.9 dev eth0");
    assert_eq!(lab.lan.open("192.0.2.1:80", &server).seen_as, ip("172.31.0.9"));
}

#[test]
fn listener_of_another_program_wins_at_the_hosts_address_but_not_at_a_floating_one() {
    let (mut lab, _near, far) = lab!(with_containers());
    lab.one.net.run("ip address add 192.0.2.50/32 dev eth0");
    lab.edit(|plan| plan.ingress.floating.extend([IpAddr::from(ip(FLOATING))]));
    lab.edit(|plan| plan.ingress.public_floating = plan.ingress.floating.clone());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST, FLOATING], &[FAR]);
    let other = lab.one.net.listen(80);
    lab.lan.open("192.0.2.1:80", &other);
    lab.lan.open("192.0.2.50:80", &far.listen(8000));
    let _ssh = lab.one.net.listen(22);
    assert!(lab.lan.is_refused("192.0.2.50:22"), "the floating address is public");
    assert!(lab.lan.pings(FLOATING));
}

#[test]
fn udp_flow_moves_when_its_backend_leaves_and_tcp_stays_until_the_container_ends() {
    let (mut lab, near, far) = lab!(with_containers());
    let client = lab.lan.connect_udp("192.0.2.1:80");
    lab.apply();
    assert!(super::namespace::is_unreachable(&client), "the flow begins before the port opens");
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    publish(&mut lab, Protocol::Udp, 80, &[HOST], &[FAR]);
    exchange_udp(&client, &far.bind_udp("0.0.0.0:8000"));
    let connection = lab.lan.open("192.0.2.1:80", &far.listen(8000));
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[NEAR]);
    publish(&mut lab, Protocol::Udp, 80, &[HOST], &[NEAR]);
    exchange_udp(&client, &near.bind_udp("0.0.0.0:8000"));
    lab.one.restart();
    lab.two.restart();
    lab.apply();
    connection.exchange().expect("the replica finishes its connection");
    lab.forget(FAR);
    lab.apply();
    assert!(is_reset(&connection.client));
}

#[test]
fn closed_connection_is_forgotten_when_its_replica_gets_no_more_clients() {
    let (mut lab, near, _far) = lab!(with_containers());
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[NEAR]);
    let server = near.listen(8000);
    let open = lab.lan.open("192.0.2.1:80", &server);
    drop(lab.lan.open("192.0.2.1:80", &server));
    let list = |lab: &Lab| lab.one.net.run("conntrack -L -p tcp --dport 80");
    wait::until("the close", PATIENCE, || {
        Some(list(&lab)).filter(|it| it.contains("TIME_WAIT")).ok_or_else(String::new)
    });
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    assert!(!list(&lab).contains("TIME_WAIT"));
    open.exchange().expect("the open connection goes on");
}

#[test]
fn flow_that_is_answered_during_a_sweep_is_kept() {
    let (mut lab, near, _far) = lab!(with_containers());
    publish(&mut lab, Protocol::Udp, 80, &[HOST], &[NEAR]);
    let server = near.bind_udp("0.0.0.0:8000");
    let client = lab.lan.connect_udp("192.0.2.1:80");
    client.send(b"x").expect("a query");
    let sender = receive(&server, PATIENCE).expect("the query");
    let is_stale = |flow: &Flow| {
        let is_unanswered = flow.port == Some(80) && !flow.is_answered;
        if is_unanswered {
            server.send_to(b"x", sender).and_then(|_| receive(&client, PATIENCE)).expect("the answer");
        }
        is_unanswered
    };
    lab.one.net.enter(|| delete_flows(&mut open_socket().expect("a socket"), is_stale)).expect("a sweep");
    assert!(lab.one.net.run("conntrack -L").contains("dport=80 "));
}

/// Puts both hosts on the client's LAN, gives host 1 the floating address, and opens connections to a replica on each
/// host.
fn connect_to_floating(lab: &mut Lab, containers: [&Namespace; 2]) -> Vec<Connection> {
    lab.lan.run(&format!(
        "ip link add eth1 type veth peer name eth0 netns {}; ip link set eth1 up
         echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter",
        lab.two.net.path()
    ));
    lab.two.net.run("ip address add 192.0.2.2/24 dev eth0; ip link set eth0 up");
    lab.one.net.run("ip address add 192.0.2.50/32 dev eth0");
    lab.edit(|plan| plan.ingress.floating.extend([IpAddr::from(ip(FLOATING))]));
    publish(lab, Protocol::Tcp, 80, &[FLOATING, HOST], &[NEAR, FAR]);
    let servers = containers.map(|container| container.listen(8000));
    let mut connections = Vec::new();
    // The kernel would use one port for both addresses now and then, and the entry host would have to change it.
    for (target, ports) in [("192.0.2.50:80", "40000 49999"), ("192.0.2.1:80", "50000 59999")] {
        lab.lan.run(&format!("echo {ports} > /proc/sys/net/ipv4/ip_local_port_range"));
        connections.extend((0..40).map(|_| lab.lan.open_any(target, &servers)));
    }
    let reached: BTreeSet<_> =
        connections.iter().map(|it| (it.client.peer_addr().ok(), it.server.local_addr().ok())).collect();
    assert_eq!(reached.len(), 4, "both replicas get clients through both addresses");
    connections
}

/// Moves the floating address to the host with this number.
fn move_floating(lab: &Lab, number: u8) {
    let (old, new) = if number == 1 { (&lab.two, &lab.one) } else { (&lab.one, &lab.two) };
    let entry = old.plan.address.expect("a pool address");
    new.net.run("ip address add 192.0.2.50/32 dev eth0");
    new.net.enter(|| crate::forget_flows_from(new.plan.pools.containers, entry)).expect("the taker forgets");
    lab.lan.run(&format!("ip route replace 192.0.2.50 dev eth{} src 192.0.2.9", number - 1));
    old.net.run("ip address del 192.0.2.50/32 dev eth0");
    old.net.enter(|| crate::release_flows_to(ip(FLOATING).into())).expect("the old owner releases");
}

/// Sends `size` bytes from one end of each connection to the other.
fn transfer<'a>(ends: impl Iterator<Item = (&'a TcpStream, &'a TcpStream)>, size: usize) {
    std::thread::scope(|scope| {
        for (mut from, mut to) in ends {
            from.set_write_timeout(Some(PATIENCE)).expect("a stream");
            scope.spawn(move || from.write_all(&vec![7; size]).expect("the bytes are sent"));
            scope.spawn(move || to.read_exact(&mut vec![0; size]).expect("the bytes arrive"));
        }
    });
}

#[test]
fn connections_follow_a_floating_address_there_and_back_whichever_end_speaks_first() {
    for is_server_first in [false, true] {
        let (mut lab, near, far) = lab!(with_containers());
        let connections = connect_to_floating(&mut lab, [&near, &far]);
        for owner in [2, 1, 2] {
            move_floating(&lab, owner);
            for is_reply in [is_server_first, !is_server_first] {
                let ends = connections.iter().map(|it| (&it.client, &it.server));
                // More than a window, so that an entry which misses these bytes falls out of step.
                transfer(
                    ends.map(|(client, server)| if is_reply { (server, client) } else { (client, server) }),
                    1 << 18,
                );
            }
        }
    }
}

#[test]
fn udp_client_keeps_its_port_when_a_floating_address_moves() {
    let (mut lab, near, far) = lab!(with_containers());
    connect_to_floating(&mut lab, [&near, &far]);
    for (container, address, owner) in [(&near, NEAR, 2), (&far, FAR, 1)] {
        publish(&mut lab, Protocol::Udp, 80, &[FLOATING], &[address]);
        let server = container.bind_udp("0.0.0.0:8000");
        let client = lab.lan.connect_udp("192.0.2.50:80");
        exchange_udp(&client, &server);
        move_floating(&lab, owner);
        client.send(b"x").expect("a datagram");
        assert_eq!(receive(&server, PATIENCE).ok(), client.local_addr().ok());
    }
}

#[test]
fn localhost_and_ipv6_are_redirected_to_the_proxy_which_nobody_reaches_directly() {
    let (mut lab, _near, _far) = lab!(with_containers());
    lab.one.net.run("ip address add fd00::1/64 dev eth0 nodad");
    lab.lan.run("ip address add fd00::9/64 dev eth0 nodad");
    let proxy = lab.one.net.enter(|| TcpListener::bind("[::]:40000")).expect("a free port");
    let port = Port { protocol: Protocol::Tcp, number: 80 };
    lab.one
        .firewall
        .set_local_facts(LocalFacts { proxy_ports: [((port, service()), 40_000)].into(), ..Default::default() });
    publish(&mut lab, Protocol::Tcp, 80, &["127.0.0.1", "::1", "fd00::1"], &[FAR]);
    for target in ["127.0.0.1:80", "[::1]:80", "[fd00::1]:80"] {
        lab.one.net.open(target, &proxy);
    }
    lab.lan.open("[fd00::1]:80", &proxy);
    assert!(lab.lan.is_refused("192.0.2.1:40000"));
    assert!(lab.lan.is_refused("[fd00::1]:40000"));
    assert_eq!(lab.one.diagnose(), []);
    lab.one.net.run("nft delete table inet dunlin-1a2b");
    assert!(lab.lan.is_refused("192.0.2.1:40000"), "the guard needs no main table");
    lab.one.firewall.set_local_facts(LocalFacts::default());
    lab.apply();
    assert!(!lab.one.net.run("nft list tables").contains("proxy"));
}

#[test]
fn published_port_53_serves_the_lan_while_nodes_and_containers_reach_dunlins_dns() {
    let (mut lab, near, far) = lab!(with_containers());
    let own = lab.one.net.bind_udp("192.0.2.1:53");
    let in_pool = lab.one.net.bind_udp("10.200.1.1:53");
    lab.one.firewall.set_local_facts(LocalFacts { dns: [ip(HOST).into()].into(), ..Default::default() });
    publish(&mut lab, Protocol::Udp, 53, &[HOST], &[FAR]);
    assert_eq!(exchange_udp(&lab.lan.connect_udp("192.0.2.1:53"), &far.bind_udp("0.0.0.0:8000")), ip(CLIENT));
    exchange_udp(&lab.one.net.connect_udp("192.0.2.1:53"), &own);
    exchange_udp(&near.connect_udp("10.200.1.1:53"), &in_pool);
    exchange_udp(&near.connect_udp("192.0.2.1:53"), &own);
    lab.edit(|plan| plan.ingress.node_addresses.extend([IpAddr::from(ip(CLIENT))]));
    lab.apply();
    exchange_udp(&lab.lan.connect_udp("192.0.2.1:53"), &own);
}

#[test]
fn vxlan_device_takes_packets_only_from_the_tunnel_and_only_with_the_clusters_number() {
    let (mut lab, _near, _far) = lab!(with_containers());
    publish(&mut lab, Protocol::Udp, 80, &[HOST], &[NEAR]);
    let send = |id: u32| {
        let [_, a, b, c] = id.to_be_bytes();
        let packet = [&[0x0c, 0, 0, 1, a, b, c, 0, 0x45][..], &[0; 27]].concat();
        lab.lan.connect_udp(&format!("{HOST}:{VXLAN_PORT}")).send(&packet).expect("a datagram");
        // The host handles the ping after the datagram.
        assert!(lab.lan.pings(HOST));
        lab.one.net.run("awk '/dltv:/ {print $3}' /proc/net/dev").trim().to_owned()
    };
    assert_eq!(send(VXLAN_ID), "0");
    lab.one.net.run("nft flush ruleset");
    if lab.one.net.run("bridge vni show 2>/dev/null || true").contains("dltv") {
        assert_eq!(send(VXLAN_ID + 1), "0");
    }
    assert_eq!(send(VXLAN_ID), "1");
}

#[test]
fn vxlan_device_and_its_rules_are_restored_and_removed() {
    let (mut lab, _near, far) = lab!(with_containers());
    let before = lab.one.net.run("ip rule");
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    let server = far.listen(8000);
    assert_eq!(lab.one.repair(), []);
    for damage in ["ip link del dltv", "ip link set dltv down", "ip rule del pref 91", "ip route flush table 7403"] {
        lab.one.net.run(damage);
        assert_eq!(lab.one.repair(), [Repair::Vxlan], "{damage}");
        assert_eq!(lab.lan.open("192.0.2.1:80", &server).seen_as, ip(CLIENT));
    }
    let rules = lab.one.net.run("ip -details rule");
    assert!(rules.lines().all(|rule| rule.contains("proto kernel")), "systemd-networkd would delete some: {rules}");
    // An earlier version's rule has no protocol.
    lab.one.net.run("ip rule add pref 92 nop");
    lab.one.net.enter(|| crate::remove(&lab.one.config)).expect("a removal");
    assert_eq!(lab.one.net.run("ip rule"), before);
    assert!(!lab.one.net.run("ip link; nft list tables").contains("dltv"));
}

#[test]
fn taken_vxlan_port_is_reported_and_leaves_the_other_rules_in_force() {
    let (mut lab, near, _far) = lab!(with_containers());
    let _other = lab.one.net.bind_udp("0.0.0.0:7403");
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[NEAR]);
    assert!(lab.one.firewall.vxlan_error().is_some());
    lab.one.repair();
    assert!(!lab.one.net.run("nft list tables").contains("dltv"), "the other program gets its packets");
    lab.lan.open("192.0.2.1:80", &near.listen(8000));
}

#[test]
fn operators_rule_in_docker_user_closes_a_cluster_port() {
    let (mut lab, _near, far) = lab!(with_containers());
    lab.one.net.run("iptables-nft -I DOCKER-USER -i eth0 -j DROP");
    publish(&mut lab, Protocol::Tcp, 80, &[HOST], &[FAR]);
    let server = far.listen(8000);
    assert!(lab.lan.is_dropped("192.0.2.1:80"));
    lab.one.net.run("iptables-nft -D DOCKER-USER -i eth0 -j DROP");
    lab.lan.open("192.0.2.1:80", &server);
}

#[test]
fn network_inside_the_pool_reaches_published_ports_and_gets_no_other_packet_of_a_container() {
    let (mut lab, near, far) = lab!(with_containers());
    lab.one.net.run("ip route flush dev dlt; ip route add 10.200.2.0/24 dev dlt via 10.200.2.1 onlink");
    lab.one.net.run("ip route add 10.201.0.0/32 dev dlt via 10.200.2.1 onlink src 10.200.1.1");
    lab.lan.run("ip address add 10.200.9.9/32 dev eth0; ip route replace 192.0.2.0/24 dev eth0 src 10.200.9.9");
    let mut connections = Vec::new();
    for (number, container, address) in [(81, &near, NEAR), (82, &far, FAR)] {
        publish(&mut lab, Protocol::Tcp, number, &[HOST], &[address]);
        connections.push(lab.lan.open(&format!("{HOST}:{number}"), &container.listen(8000)));
    }
    lab.one.restart();
    lab.apply();
    assert!(lab.one.net.run("conntrack -L -s 10.200.9.9").contains("dport=81"), "the client is no ended container");
    for connection in connections {
        connection.exchange().expect("the connection outlasts a restart");
    }

    let office = lab.lan.listen(80);
    lab.one.net.open("10.200.9.9:80", &office);
    assert!(near.is_refused("10.200.9.9:80"));

    lab.lan
        .run("nft 'table ip watch { chain c { type filter hook prerouting priority 0; tcp dport 8000 counter; }; }'");
    lab.join(FAR, &["near"]);
    lab.one.plan.ingress.vxlan_peers.clear();
    lab.apply();
    lab.one.net.run("ip route flush dev dlt");
    assert!(near.is_dropped("10.200.2.2:8000"));
    assert!(lab.lan.is_dropped("192.0.2.1:82"));
    assert!(lab.lan.run("nft list table ip watch").contains("packets 0 "));
}
