//! `whatif` at several sites: entries, relays and uplinks. Each test starts on one LAN, and moves the hosts in a view.

use std::sync::Arc;

use dunlin_gossip::model::{
    AgentFault, ConstraintOp, Exposure, FaultKind, InterfaceAddress, NodeHeader, Visit, VisitFault,
};

use self::Place::{Nat, Rented};
use super::public::public_web;
use super::routes::site;
use super::*;
use crate::query::ask::{Change, DataAction, Risk, Supposed};
use crate::tests::stories::copy_reports::{GROUP, arm, with_standby};
use crate::view::headers::header_of;

const SECOND_SERVER: &str = "add a second small server with a public address";

#[derive(Clone, Copy)]
enum Place {
    /// A server with a public address of its own.
    Rented,
    /// A host behind the router with this number.
    Nat(u8),
}

/// Moves host `n`, and puts it into the service network.
fn relocate(view: &mut View, n: usize, place: Place) {
    let mut header = header_of(view, id(n)).expect("a header").clone();
    match place {
        Rented => header.service_address = IpAddr::from([198, 51, 100, id(n).0[0]]),
        Nat(router) => {
            header.exposure = Exposure { outside: Some(IpAddr::from([192, 0, 2, router])), ..Exposure::default() };
        }
    }
    let address = header.service_address;
    let interface =
        InterfaceAddress { address, prefix_len: 24, is_published: true, hardware: Some([2; 6]), is_wireless: false };
    header.ingress = Some(NodeIngress { addresses: vec![interface], opens_loopback: true, has_vxlan: true });
    let tunnel = TunnelInfo { public_key: [id(n).0[0]; 32], port: 7401, kind: TunnelKind::Kernel };
    header.network.get_or_insert(NodeNetwork { tunnel, subnets: Vec::new() });
    view.set_header(id(n), Some(Arc::new(header)));
}

fn pinned(n: usize, mut service: Service) -> Service {
    let host = Constraint { attribute: "node.hostname".into(), op: ConstraintOp::Equal, value: format!("n{n}") };
    service.spec.constraints.push(host);
    service
}

/// A view of three hosts that run these services.
fn running_at(places: [Place; 3], services: &[(&str, Service)]) -> View {
    let mut cluster = cluster_opening(3, 3);
    written(&cluster.deploy(0, services));
    cluster.until("all is ready", 30, |f| services.iter().all(|(name, _)| f.is_up(name, 1)));
    cluster.run(Duration::from_secs(1));
    let mut view = view(&cluster).clone();
    for (n, place) in places.into_iter().enumerate() {
        relocate(&mut view, n, place);
    }
    view
}

/// A view with a copied volume. The places and the returned names are those of its home, its standby and a third host.
fn copied_at(places: [Place; 3]) -> (View, [String; 3]) {
    let (mut view, ..) = with_standby(&["data"]);
    let home = (0..3).find(|n| id(*n) == view.data_groups()[&GROUP].home).expect("a home");
    let hosts = [home, (home + 1) % 3, (home + 2) % 3];
    for (n, place) in hosts.into_iter().zip(places) {
        relocate(&mut view, n, place);
    }
    (view, hosts.map(|n| format!("n{n}")))
}

fn lose(view: &View, which: &str) -> Supposed {
    ask::suppose(view, &[0, 1, 2].map(id), &[Change::Lose(which.into())]).expect("a known node or site")
}

fn list_risks(view: &View, which: &str) -> Vec<Risk> {
    lose(view, which).applications.into_iter().flat_map(|application| application.risks).collect()
}

#[test]
fn public_name_and_port_do_not_survive_the_only_entry() {
    for service in [site("a.io"), public_web()] {
        let view = running_at([Rented, Nat(2), Nat(2)], &[("web", pinned(1, service))]);
        let risks = list_risks(&view, "node=n0");
        assert!(risks[0].why.ends_with("n0 is the only node that the internet reaches"), "{risks:?}");
        assert_eq!(risks[0].remedy, SECOND_SERVER);
        assert!(ask::list_critical_nodes(&view, &[]).contains(&id(0)));
    }
}

#[test]
fn public_name_and_port_survive_a_host_that_is_no_entry() {
    for service in [site("a.io"), public_web()] {
        let view = running_at([Rented, Nat(2), Nat(2)], &[("web", pinned(0, service))]);
        assert_eq!(list_risks(&view, "node=n1"), []);
        assert_eq!(list_risks(&view, "uplink=n1"), []);
    }
}

#[test]
fn public_name_with_several_entries_needs_something_that_moves_it() {
    let view = running_at([Rented; 3], &[("web", pinned(1, site("a.io")))]);
    assert_eq!(list_risks(&view, "node=n0")[0].remedy, "dunlin address add in.example.com");
}

#[test]
fn plain_port_does_not_return_at_the_public_address_of_its_host() {
    let mut cluster = cluster_opening(3, 3);
    deploy_and_wait(&mut cluster, bound_web(1), 1);
    cluster.run(Duration::from_secs(1));
    let mut view = view(&cluster).clone();
    for n in 0..3 {
        relocate(&mut view, n, Rented);
    }
    let risks = list_risks(&view, &format!("node=n{}", cluster.placed("web")[0].1));
    assert_eq!(risks[0].remedy, "give shop/web x-dunlin.publish: public");
}

#[test]
fn armed_data_behind_nat_stops_with_the_last_relay() {
    let (mut view, [_, relay, _]) = copied_at([Nat(2), Rented, Nat(3)]);
    assert_eq!(list_risks(&view, &format!("node={relay}")), []);
    arm(&mut view);
    let risks = list_risks(&view, &format!("node={relay}"));
    assert_eq!(risks[0].remedy, "dunlin volume protect standby data # or add a second public node");
}

#[test]
fn armed_data_needs_no_relay_if_another_voter_is_public_or_at_its_site() {
    for third in [Rented, Nat(2)] {
        let (mut view, [_, relay, _]) = copied_at([Nat(2), Rented, third]);
        arm(&mut view);
        assert_eq!(list_risks(&view, &format!("node={relay}")), []);
    }
}

#[test]
fn stack_at_two_shops_does_not_survive_the_last_relay() {
    let services = [("db", pinned(1, containers(1))), ("web", pinned(2, containers(1)))];
    let view = running_at([Rented, Nat(2), Nat(3)], &services);
    let risks = list_risks(&view, "node=n0");
    assert_eq!(risks[0].why, "shop/db on n1 would not reach shop/web without a relay between the sites");
    assert!(ask::list_critical_nodes(&view, &[]).contains(&id(0)));
}

#[test]
fn offline_home_loses_its_visitors_and_keeps_its_private_applications() {
    let public = running_at([Rented, Nat(2), Nat(2)], &[("web", pinned(1, site("a.io")))]);
    assert!(!lose(&public, "uplink=192.0.2.2").applications[0].survives);
    let private = running_at([Rented, Nat(2), Nat(2)], &[("web", pinned(1, containers(1)))]);
    assert_eq!(list_risks(&private, "uplink=192.0.2.2"), []);
}

#[test]
fn unarmed_data_stays_at_an_offline_site() {
    let (view, [home, ..]) = copied_at([Nat(2), Nat(2), Rented]);
    let supposed = lose(&view, &format!("uplink={home}"));
    assert_eq!(supposed.data[0].action(), Some(DataAction::CutOff));
    assert_eq!(supposed.applications, []);
}

#[test]
fn armed_data_at_an_offline_site_is_taken_over_by_the_majority() {
    let (mut view, [home, ..]) = copied_at([Nat(2), Rented, Rented]);
    arm(&mut view);
    let supposed = lose(&view, &format!("uplink={home}"));
    assert!(supposed.applications[0].survives);
    assert_eq!(supposed.applications[0].taken_over, ["data"]);
}

#[test]
fn only_sites_with_several_nodes_have_critical_uplinks() {
    let count = |places| ask::list_critical_uplinks(&copied_at(places).0, &[0, 1, 2].map(id)).len();
    assert_eq!(count([Rented, Nat(2), Nat(2)]), 1);
    assert_eq!(count([Rented, Nat(2), Nat(3)]), 0);
    assert_eq!(count([Nat(2); 3]), 0);
}

#[test]
fn uplink_of_a_node_without_a_site_is_refused() {
    let (view, ..) = with_standby(&["data"]);
    let refusal = ask::suppose(&view, &[], &[Change::Lose("uplink=n0".into())]).expect_err("one LAN has no sites");
    assert!(refusal.to_string().contains("n0 is neither a site nor a node with a known site"), "{refusal}");
}

/// A view of three entries with a public name.
fn with_public_name(hook: Option<&str>) -> View {
    let mut cluster = cluster_opening(3, 3);
    deploy_and_wait(&mut cluster, pinned(1, site("a.io")), 1);
    let exposure = Exposure { outside: Some(IpAddr::from([198, 51, 100, 1])), is_reached: true, neighbour: None };
    cluster.enqueue(0, Duration::ZERO, Input::Exposure(exposure));
    cluster.until("n0 is an entry", 10, |f| view(f).sites().is_entry(id(0)));
    let request = Request::AddPublicZone { zone: "in.example.com".into(), hook: hook.map(str::to_owned) };
    written(&call(&mut cluster, 0, request));
    cluster.run(Duration::from_secs(1));

    let mut view = view(&cluster).clone();
    for n in 0..3 {
        let mut header = header_of(&view, id(n)).expect("a header").clone();
        header.exposure = Exposure::default();
        view.set_header(id(n), Some(Arc::new(header)));
        relocate(&mut view, n, Rented);
    }
    view
}

#[test]
fn public_name_survives_the_loss_of_one_name_server_or_hook_runner() {
    for hook in [None, Some("/bin/hook")] {
        assert_eq!(list_risks(&with_public_name(hook), "node=n0"), []);
    }
}

#[test]
fn delegated_name_does_not_survive_the_loss_of_all_its_name_servers() {
    let mut view = with_public_name(None);
    for n in 3..9 {
        view.set_header(id(n), Some(Arc::new(crate::tests::stories::cluster::header(n))));
        view.set_member(id(n), dunlin_gossip::contract::MemberState::Alive);
        relocate(&mut view, n, Rented);
    }
    let servers: Vec<Change> = (0..8).map(|n| Change::Lose(format!("node=n{n}"))).collect();
    let lost = ask::suppose(&view, &[0, 1, 2].map(id), &servers).expect("known nodes");
    assert!(format!("{lost:?}").contains("no node that is left can keep the public name alive"), "{lost:?}");
}

fn edit_header(view: &mut View, n: usize, edit: impl FnOnce(&mut NodeHeader)) {
    let mut header = header_of(view, id(n)).expect("a header").clone();
    edit(&mut header);
    view.set_header(id(n), Some(Arc::new(header)));
}

#[test]
fn public_name_does_not_survive_its_only_entry_with_ipv4() {
    let mut view = with_public_name(None);
    for n in [1, 2] {
        let address = IpAddr::from([0x2001, 0xdb8, u16::from(id(n).0[0]), 0, 0, 0, 0, 1]);
        edit_header(&mut view, n, |header| {
            header.service_address = address;
            header.exposure = Exposure { outside: Some(address), is_reached: true, neighbour: None };
        });
    }
    assert!(list_risks(&view, "node=n0")[0].why.ends_with("visitors with only IPv4 would reach no node"));
    assert_eq!(list_risks(&view, "node=n2"), []);
}

#[test]
fn entries_whose_visits_fail_do_not_replace_a_lost_one() {
    let mut view = with_public_name(None);
    for n in [1, 2] {
        edit_header(&mut view, n, |header| {
            header.public_addresses.visits.insert(header.service_address, Visit::Failed(80, VisitFault::Closed));
        });
    }
    assert!(list_risks(&view, "node=n0")[0].remedy.starts_with("dunlin problems"));
}

#[test]
fn public_name_does_not_survive_the_only_name_server_that_has_its_records() {
    let mut view = with_public_name(None);
    let zone = view.delegated_zone().expect("a zone").name.clone();
    let lacking = crate::public_zone::name_servers(&view, &zone).into_iter().skip(1);
    let faults = lacking.map(|server| AgentFault {
        kind: FaultKind::RECORD_MISSING,
        subject: server.name,
        detail: String::new(),
        since: dunlin_gossip::time::Wall(0),
    });
    edit_header(&mut view, 0, |header| header.agent_faults = faults.collect());
    assert!(list_risks(&view, "node=n0")[0].why.ends_with("none of the name servers that are left"));
    assert_eq!(list_risks(&view, "node=n2"), []);
}
