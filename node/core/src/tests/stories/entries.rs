//! Arming, placement and voters in clusters of which the internet reaches only some nodes.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{DriverKind, Exposure, NodeOrders, PortOpening, Protection, ProtectionLevel, Service};

use super::copy_reports::{GROUP, arm, mounting, volume, with_standby_in};
use super::data_remedies::{await_end, await_problem, follow, protect_on_second_node};
use super::fed_cluster::FedCluster;
use super::*;
use crate::data::failover::conditions::{Unarmed, find_standby, is_armed};
use crate::data::failover::visitors::lacks_live_entry;
use crate::view::View;
use crate::view::headers::header_of;

const PUBLIC: &str = "shop.example.com";

fn view_at(cluster: &Cluster, n: usize) -> &View {
    cluster.hosts[n].node.as_ref().expect("it runs").view()
}

/// Starts nodes without labels. The first `servers` are entries, and the others share one router.
fn start(nodes: usize, servers: usize) -> Cluster {
    let mut cluster = Cluster::prepared(nodes, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
        host.header.labels = Default::default();
    });
    for n in 0..nodes {
        let is_reached = n < servers;
        let last = if is_reached { u8::try_from(n + 1).expect("few nodes") } else { 200 };
        let exposure = Exposure { outside: Some([198, 51, 100, last].into()), is_reached, neighbour: None };
        cluster.enqueue(n, Duration::ZERO, Input::Exposure(exposure));
    }
    cluster.until("all know the sites", 20, |f| (0..nodes).all(|n| view_at(f, n).sites().iter().count() == nodes));
    cluster
}

fn with_route(host: &str) -> Service {
    let mut web = service(1);
    web.spec.http = vec![format!(r#"{{"host":"{host}","port":"80"}}"#)];
    web
}

/// Deploys services to one node, and then opens the others again.
fn deploy_on(cluster: &mut Cluster, host: usize, services: &[(&str, Service)]) {
    let others: Vec<usize> = (0..cluster.hosts.len()).filter(|n| *n != host).collect();
    for n in &others {
        order(cluster, *n, OrderEdit::Cordon);
    }
    cluster.run(Duration::from_secs(1));
    written(&cluster.deploy(0, services));
    cluster.until("all run", 60, |f| services.iter().all(|(name, _)| !f.placed(name).is_empty()));
    for n in &others {
        order(cluster, *n, OrderEdit::Uncordon);
    }
    cluster.run(Duration::from_secs(2));
}

/// The view of five nodes, in which `home` has the data of `db`, and `web` has a route. The next node is the standby.
fn view_with_shop(servers: usize, home: usize, host_name: &str) -> View {
    let mut cluster = start(5, servers);
    deploy_on(&mut cluster, home, &[("db", mounting(&["data"], &[])), ("web", with_route(host_name))]);
    let (mut view, ..) = with_standby_in(&cluster);
    view.copies.protections.insert(None, Protection::new(ProtectionLevel::Failover));
    view
}

fn find_obstacle(view: &View) -> Option<Unarmed> {
    find_standby(view, &[0, 1, 2, 3, 4].map(id), GROUP, &view.data_groups()[&GROUP], None).err()
}

#[test]
fn remedy_for_data_on_the_only_entry_turns_failover_off_for_each_member() {
    let mut fed = FedCluster::around(start(3, 1), |cluster| {
        cluster.deploy(0, &[("db", mounting(&["data", "files"], &[])), ("web", with_route(PUBLIC))]);
    });
    protect_on_second_node(&mut fed, ProtectionLevel::Failover);
    let problem = await_problem(&mut fed, "no-failover", "visitors reach only n0");
    follow(&mut fed, &problem.remedy);
    await_end(&mut fed, "no-failover");
}

#[test]
fn public_application_on_the_only_entry_is_not_armed() {
    let mut view = view_with_shop(1, 0, PUBLIC);
    assert_eq!(find_obstacle(&view), Some(Unarmed::OnlyEntry("n0".to_string())));
    arm(&mut view);
    assert!(!is_armed(&view, GROUP, &view.data_groups()[&GROUP]), "an earlier record allows no takeover");
}

#[test]
fn volume_with_its_own_level_is_armed_on_the_only_entry() {
    let mut view = view_with_shop(1, 0, PUBLIC);
    view.copies.protections.insert(Some(volume("data")), Protection::new(ProtectionLevel::Failover));
    assert_eq!(find_obstacle(&view), None);
}

#[test]
fn application_with_a_private_name_is_armed_on_the_only_entry() {
    assert_eq!(find_obstacle(&view_with_shop(1, 0, "shop.lan")), None);
}

#[test]
fn application_with_its_own_proxy_on_the_only_entry_is_not_armed() {
    let mut view = view_with_shop(1, 0, "shop.lan");
    let mut header = header_of(&view, id(0)).expect("a header").clone();
    let service = view.services().keys().next().expect("a service").clone();
    header.port_openings = vec![PortOpening { service, address: [198, 51, 100, 1].into(), deployed: Hlc(1) }];
    view.set_header(id(0), Some(header.into()));
    assert_eq!(find_obstacle(&view), Some(Unarmed::OnlyEntry("n0".to_string())));
}

#[test]
fn public_application_behind_the_router_is_armed_and_needs_no_entry() {
    let view = view_with_shop(1, 1, PUBLIC);
    assert_eq!(find_obstacle(&view), None);
    assert!(!lacks_live_entry(&view, &view.data_groups()[&GROUP], |node| node == id(0)));
}

#[test]
fn public_application_on_an_entry_is_armed_only_while_another_entry_is_up() {
    let mut view = view_with_shop(2, 0, PUBLIC);
    view.copies.groups.edit(GROUP, |group| group.standby = Some(id(2)));
    assert_eq!(find_obstacle(&view), None);
    view.set_member(id(1), MemberState::Down);
    assert_eq!(find_obstacle(&view), Some(Unarmed::EntriesDown));
}

/// Cuts the first of three nodes off for a minute, and returns the host on which its replica stays afterwards.
fn find_host_after_outage(cluster: &mut Cluster, host_name: &str) -> usize {
    deploy_on(cluster, 0, &[("web", with_route(host_name))]);
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.placed("web").len(), 2, "each side runs the replica");
    cluster.cut.clear();
    cluster.until("one instance is left", 120, |f| f.placed("web").len() == 1);
    cluster.run(Duration::from_secs(10));
    cluster.placed("web")[0].1
}

#[test]
fn public_replica_on_the_entry_outlasts_the_duplicate_of_a_home_that_was_offline() {
    let mut cluster = start(3, 1);
    assert_eq!(find_host_after_outage(&mut cluster, PUBLIC), 0);
    assert_eq!(cluster.hosts[0].starts.len(), 1);
}

#[test]
fn replacement_serves_on_while_the_replica_of_a_rebooted_entry_is_not_ready() {
    let mut cluster = start(3, 1);
    deploy_on(&mut cluster, 0, &[("web", with_route(PUBLIC))]);
    cluster.hosts[0].header.exposure = header_of(view_at(&cluster, 0), id(0)).expect("a header").exposure;
    cluster.kill(0);
    let has_replacement = |cluster: &Cluster| cluster.hosts[1..].iter().any(|host| !host.running.is_empty());
    cluster.until("another node runs it", 30, has_replacement);
    cluster.run(Duration::from_secs(5));

    cluster.hosts[0].pulling = true;
    cluster.boot(0);
    cluster.run(Duration::from_secs(20));
    assert!(has_replacement(&cluster));
}

#[test]
fn private_replica_on_the_entry_yields_to_the_newer_claim() {
    assert_ne!(find_host_after_outage(&mut start(3, 1), "shop.lan"), 0);
}

#[test]
fn replicas_spread_over_sites_if_no_node_has_a_zone() {
    let mut cluster = start(4, 1);
    let mut web = service(4);
    web.spec.placing.spread.push("zone".into());
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 20, |f| f.is_up("web", 4));
    assert_eq!(cluster.placed("web").iter().filter(|(_, host)| *host == 0).count(), 2);
}

#[test]
fn sites_are_no_zones_while_any_node_has_the_label() {
    let mut view = view_at(&start(3, 1), 0).clone();
    let labels = BTreeMap::from([("zone".to_string(), "cellar".to_string())]);
    view.set_orders(id(2), Some(NodeOrders { labels, ..NodeOrders::default() }));
    assert_eq!(view.default_zone(id(0)), None);
    view.set_orders(id(2), None);
    assert!(view.default_zone(id(0)).is_some());
}

#[test]
fn entry_becomes_a_voter_before_other_nodes() {
    let mut cluster = Cluster::prepared(4, |n, host| {
        host.header.labels = Default::default();
        if n == 3 {
            host.header.service_address = [198, 51, 100, 1].into();
        }
    });
    let voters = |f: &Cluster| f.hosts[0].node.as_ref().expect("it runs").voters().voters.clone();
    cluster.until("there are three voters", 120, |f| voters(f).len() == 3);
    assert!(voters(&cluster).contains(&id(3)));
}
