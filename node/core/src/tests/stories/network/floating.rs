//! Floating addresses: the checks of `add` and `rm`, the candidates in the map, and the rows and problems.

use std::net::IpAddr;

use dunlin_gossip::model::{
    ClusterPort, Constraint, ConstraintOp, FloatingAddress, FloatingStatus, InterfaceAddress, NodeIngress, PortSpec,
    Protocol, PublishScope,
};
use dunlin_network::floating::{Change, MAX_ADDRESSES, TakeReason, candidates};

use super::*;
use crate::contract::{FloatingReport, OrderEdit};
use crate::query::{self, AddressRow};
use crate::tests::stories::{order, refused};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 1, 50));

/// Three hosts in 192.168.1.0/24, and a fourth in another subnet.
fn cluster_on_lan() -> Cluster {
    cluster_with(|_, _| {})
}

fn cluster_with(prepare: impl Fn(usize, &mut Host)) -> Cluster {
    let mut cluster = Cluster::prepared(4, |n, host| {
        let interface = InterfaceAddress {
            address: [192, 168, if n < 3 { 1 } else { 2 }, n as u8 + 1].into(),
            prefix_len: 24,
            is_published: true,
            hardware: Some([n as u8; 6]),
            is_wireless: false,
        };
        host.header.drivers.push(DriverKind::Docker);
        host.header.ingress = Some(NodeIngress { addresses: vec![interface], ..NodeIngress::default() });
        add_tunnel(host);
        prepare(n, host);
    });
    cluster.until("all know the pools", 5, |f| f.hosts.iter().all(|host| host.map.is_some()));
    cluster
}

fn add_address(cluster: &mut Cluster, address: IpAddr, options: FloatingAddress) -> Reply {
    let reply = call(cluster, 0, Request::AddFloatingAddress { address, options });
    cluster.run(Duration::from_secs(1));
    reply
}

fn routed() -> FloatingAddress {
    FloatingAddress { is_routed: true, hook: Some("/hook".into()), constraints: Vec::new() }
}

fn in_cellar() -> FloatingAddress {
    let constraint =
        Constraint { attribute: "node.labels.room".into(), op: ConstraintOp::Equal, value: "cellar".into() };
    FloatingAddress { constraints: vec![constraint], ..FloatingAddress::default() }
}

fn report(cluster: &mut Cluster, n: usize, status: FloatingStatus, changes: Vec<(IpAddr, Change)>) {
    let report = FloatingReport { statuses: [(ADDRESS, status)].into(), changes };
    cluster.enqueue(n, Duration::ZERO, Input::Floating(Box::new(report)));
    cluster.run(Duration::from_secs(1));
}

fn rows(cluster: &Cluster) -> Vec<AddressRow> {
    query::addresses(cluster.hosts[0].node.as_ref().expect("an agent"))
}

#[test]
fn add_refuses_an_address_that_no_node_can_hold() {
    let mut cluster = cluster_on_lan();
    let in_pool = map(&cluster, 0).pools.services.network().to_string();
    let plain = FloatingAddress::default;
    for (address, options, expected) in [
        ("192.168.3.50", plain(), "is in no subnet of the nodes (192.168.1.0/24, 192.168.2.0/24)"),
        ("192.168.1.2", plain(), "is an address of node n1"),
        ("192.168.1.0", plain(), "network or broadcast"),
        ("192.168.1.255", plain(), "network or broadcast"),
        ("127.0.0.2", routed(), "loopback"),
        ("ff02::1", routed(), "multicast"),
        ("255.255.255.255", routed(), "reserved"),
        ("::", routed(), "reserved"),
        (&in_pool, routed(), "the service network's pool"),
        ("192.168.1.50", in_cellar(), "meets the constraints"),
        ("203.0.113.9", FloatingAddress { hook: None, ..routed() }, "needs a hook"),
        ("203.0.113.9", FloatingAddress { hook: Some("hook".into()), ..routed() }, "absolute path"),
    ] {
        let (_, text) = refused(&add_address(&mut cluster, address.parse().unwrap(), options));
        assert!(text.contains(expected), "{address}: {text}");
    }
    assert_eq!(rows(&cluster), []);
}

#[test]
fn add_warns_of_a_public_address_and_stops_at_the_limit() {
    let mut cluster = cluster_on_lan();
    for last in 0..MAX_ADDRESSES as u8 {
        let reply = add_address(&mut cluster, [203, 0, 113, last].into(), routed());
        assert!(written(&reply).warnings[0].contains("x-dunlin.publish: public"));
    }
    assert!(refused(&add_address(&mut cluster, ADDRESS, routed())).1.contains("at most 16"));
    written(&add_address(&mut cluster, [203, 0, 113, 0].into(), routed()));
}

#[test]
fn routed_address_counts_as_public_if_a_candidate_is_behind_nat() {
    let mut cluster = cluster_with(|n, host| {
        if n == 2 {
            host.header.service_address = [198, 51, 100, 3].into();
        }
    });
    assert_eq!(written(&add_address(&mut cluster, ADDRESS, FloatingAddress::default())).warnings, [""; 0]);
    assert!(map(&cluster, 0).ingress.behind_nat.is_empty());
    assert!(written(&add_address(&mut cluster, ADDRESS, routed())).warnings[0].contains("n2 is behind NAT"));
    assert_eq!(map(&cluster, 0).ingress.behind_nat, [ADDRESS].into());
}

#[test]
fn candidates_follow_subnets_labels_and_drains() {
    let mut cluster = cluster_on_lan();
    let listed = |cluster: &Cluster| candidates(map(cluster, 3), ADDRESS).iter().map(|it| it.node).collect::<Vec<_>>();
    written(&add_address(&mut cluster, ADDRESS, FloatingAddress::default()));
    let before = listed(&cluster);
    assert_eq!(BTreeSet::from_iter(before.clone()), [id(0), id(1), id(2)].into());

    let first = (0..3).find(|n| id(*n) == before[0]).unwrap();
    order(&mut cluster, first, OrderEdit::Drain { deadline: None });
    cluster.until("the drained node is last", 5, |f| listed(f) == [before[1], before[2], before[0]]);

    let label = || OrderEdit::Label { set: [("room".into(), "cellar".into())].into(), remove: Vec::new() };
    order(&mut cluster, 1, label());
    assert!(written(&add_address(&mut cluster, ADDRESS, in_cellar())).warnings[0].contains("only one node"));
    assert_eq!(listed(&cluster), [id(1)]);
    order(&mut cluster, 2, label());
    cluster.until("the labelled node is a candidate", 5, |f| listed(f).len() == 2);
}

#[test]
fn row_and_problem_follow_the_reports_of_live_nodes() {
    let mut cluster = cluster_on_lan();
    written(&add_address(&mut cluster, ADDRESS, routed()));
    assert_eq!(rows(&cluster)[0].state, "address-unowned");

    report(&mut cluster, 2, FloatingStatus::InUse([2, 0, 0, 0, 0, 0xab]), Vec::new());
    assert_eq!(rows(&cluster)[0].detail, "is in use by a machine outside the cluster (02:00:00:00:00:ab)");

    report(&mut cluster, 1, FloatingStatus::Owner, vec![(ADDRESS, Change::Taken(TakeReason::Vacant))]);
    let row = &rows(&cluster)[0];
    assert_eq!((row.state.as_str(), &row.owners, row.next.len()), ("held", &vec!["n1".to_string()], 3));
    assert_eq!(map(&cluster, 0).ingress.ownership.routed_owners, [(ADDRESS, id(1))].into());
    assert_eq!(events(&cluster, 1).last().unwrap().to_string(), "took the address 192.168.1.50: it had no owner");

    report(&mut cluster, 1, FloatingStatus::HookFailed("bad token".into()), Vec::new());
    let problems = query::problems(cluster.hosts[0].node.as_ref().unwrap(), cluster.wall());
    assert_eq!(problems[0].text, "is on n1, but its hook fails there: bad token");

    cluster.kill_agent(1);
    cluster.until("the owner is down", 30, |f| rows(f)[0].owners.is_empty());
}

#[test]
fn row_follows_the_successors_hook_while_the_old_owner_holds_the_address() {
    let mut cluster = cluster_on_lan();
    written(&add_address(&mut cluster, ADDRESS, routed()));
    report(&mut cluster, 1, FloatingStatus::Owner, Vec::new());
    let logged = events(&cluster, 2).len();
    report(&mut cluster, 2, FloatingStatus::HookRunning, Vec::new());
    assert_eq!(rows(&cluster)[0].state, "hook-running");
    assert_eq!(events(&cluster, 2).len(), logged);
    assert_eq!(map(&cluster, 1).ingress.ownership.unconfirmed, [(ADDRESS, id(2))].into());

    report(&mut cluster, 2, FloatingStatus::HookFailed("bad token".into()), Vec::new());
    assert_eq!(rows(&cluster)[0].state, "address-hook-failed");
}

#[test]
fn address_that_a_service_names_is_removed_only_by_force() {
    let mut cluster = cluster_on_lan();
    written(&add_address(&mut cluster, ADDRESS, FloatingAddress::default()));
    let mut web = containers(1);
    web.spec.ports =
        vec![PortSpec { name: "http".into(), target: Some(8080), published: Some(80), protocol: Protocol::Tcp }];
    web.spec.host_ips.by_port.insert("http".into(), vec![ADDRESS]);
    web.spec.cluster_ports = vec![ClusterPort { port: 0, scope: PublishScope::Subnet, rank: 0 }];
    add(&mut cluster, 0, "web", web);
    cluster.until("the port is open", 5, |f| rows(f)[0].ports.iter().any(|open| open.port == "80/tcp"));

    let mut remove = |force| call(&mut cluster, 0, Request::RemoveFloatingAddress { address: ADDRESS, force });
    assert!(refused(&remove(false)).1.contains("is named in the ports of"));
    written(&remove(true));
    assert!(refused(&remove(true)).1.contains("is not a floating address"));
}
