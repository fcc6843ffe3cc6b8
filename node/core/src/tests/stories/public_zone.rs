//! The public zone: its record, the healthy entries, the name servers, and the node that runs the hook.

use std::net::IpAddr;

use dunlin_gossip::model::{
    AccessSettings, Exposure, FaultKind, NodeIngress, PublicAddresses, Sealed, Visit, VisitFault,
};

use super::*;
use crate::contract::SealedEdit;
use crate::contract::edits::AccessEdit;
use crate::public_zone::{healthy_addresses, healthy_entries, hook_runner, name_servers};
use crate::query::{self, PublicZoneRow, ZoneRecordRow};
use crate::tests::stories::cluster::Host;
use crate::view::View;
use crate::view::candidates::IPV4_LABEL;

const ZONE: &str = "in.example.com";

fn outside(n: usize) -> IpAddr {
    IpAddr::from([198, 51, 100, u8::try_from(n).expect("few nodes")])
}

/// Node 0 is behind a NAT, and the three others are entries.
fn cluster_with(prepare: impl Fn(usize, &mut Host)) -> Cluster {
    let mut cluster = Cluster::prepared(4, |n, host| {
        host.header.ingress = Some(NodeIngress::default());
        prepare(n, host);
    });
    for n in 1..4 {
        let exposure = Exposure { outside: Some(outside(n)), is_reached: true, neighbour: None };
        cluster.enqueue(n, Duration::ZERO, Input::Exposure(exposure));
    }
    cluster.until("the entries are known", 10, |it| view(it).sites().entries().len() == 3);
    cluster
}

fn view(cluster: &Cluster) -> &View {
    cluster.hosts[0].node.as_ref().expect("it runs").view()
}

fn rows(cluster: &Cluster) -> Vec<PublicZoneRow> {
    query::public_zones(cluster.hosts[0].node.as_ref().expect("it runs"))
}

fn submit(cluster: &mut Cluster, request: Request) -> Reply {
    let request = cluster.request(0, request);
    cluster.reply(request)
}

fn add(cluster: &mut Cluster, zone: &str, hook: Option<&str>) -> Reply {
    submit(cluster, Request::AddPublicZone { zone: zone.to_owned(), hook: hook.map(str::to_owned) })
}

#[test]
fn zone_reaches_other_nodes_and_is_removed_in_any_spelling() {
    let mut cluster = cluster_with(|_, _| {});
    let has_keeper = |it: &Cluster| it.hosts[3].node.as_ref().expect("it runs").view().has_public_name_keeper();
    written(&add(&mut cluster, "In.Example.com.", None));
    cluster.until("node 3 has the zone", 10, has_keeper);
    assert_eq!(rows(&cluster)[0].address, ZONE);

    written(&submit(&mut cluster, Request::RemovePublicZone { zone: "IN.example.com".to_owned() }));
    cluster.until("node 3 has no zone", 10, |it| !has_keeper(it));
}

#[test]
fn add_refuses_a_second_zone_a_bare_domain_and_a_relative_hook() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, ZONE, None));
    for (zone, hook, expected) in [
        ("in.example.org", None, "has the public zone in.example.com"),
        ("example.com", None, "is a bare domain"),
        ("example.co.uk", None, "is a bare domain"),
        ("example.com", Some("hook"), "absolute path"),
    ] {
        let (_, text) = refused(&add(&mut cluster, zone, hook));
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn dead_entry_leaves_the_answers_and_stays_a_name_server() {
    let mut cluster = cluster_with(|_, _| {});
    let before = name_servers(view(&cluster), ZONE);
    cluster.kill(2);
    cluster.until("node 2 is down", 60, |it| !view(it).is_up(id(2)));
    assert_eq!(healthy_addresses(view(&cluster)), [outside(1), outside(3)]);
    assert_eq!(name_servers(view(&cluster), ZONE), before);
}

#[test]
fn drained_entry_and_entry_without_a_proxy_are_left_out_unless_no_better_one_is_left() {
    let mut cluster = cluster_with(|n, host| {
        if n == 3 {
            host.header.ingress = None;
        }
    });
    order(&mut cluster, 1, OrderEdit::Drain { deadline: None });
    assert_eq!(healthy_entries(view(&cluster)), [id(2)]);

    cluster.kill(2);
    cluster.until("the drained entry is the answer", 60, |it| healthy_entries(view(it)) == [id(1)]);
}

#[test]
fn hook_moves_to_the_next_entry_and_does_not_run_without_a_live_one() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, "example.com", Some("/hook")));
    assert_eq!(hook_runner(view(&cluster)), Some(id(1)));
    cluster.kill(1);
    cluster.until("node 2 runs the hook", 60, |it| hook_runner(view(it)) == Some(id(2)));

    cluster.kill(2);
    cluster.kill(3);
    cluster.until("no node runs the hook", 120, |it| hook_runner(view(it)).is_none());
    assert_eq!(rows(&cluster)[0].state, "zone-unserved");
    assert!(!healthy_entries(view(&cluster)).is_empty());
}

#[test]
fn failing_hook_is_a_problem_and_the_state_of_its_name() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, "example.com", Some("/hook")));
    agent_faults::report(&mut cluster, 1, &[(FaultKind::ZONE_HOOK_FAILED, "")]);
    cluster.until("the row shows it", 10, |it| rows(it)[0].state == "zone-hook-failed");
    let problems = query::problems(cluster.hosts[0].node.as_ref().expect("it runs"), cluster.wall());
    assert!(problems.iter().any(|row| row.reason == "zone-hook-failed"));
}

#[test]
fn name_of_the_page_has_a_record_that_points_at_the_zone() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, ZONE, None));
    let settings = AccessSettings {
        since: cluster.wall(),
        is_on: true,
        port: crate::access::DEFAULT_PORT,
        name: Some("dunlin.example.com".to_owned()),
        certificate: String::new(),
        key: Sealed { authority: 1, bytes: Vec::new() },
    };
    written(&submit(&mut cluster, Request::Sealed(SealedEdit::Access(Box::new(AccessEdit::Configure(settings))))));
    assert!(rows(&cluster)[0].records.contains(&ZoneRecordRow::new("dunlin.example.com", "CNAME", ZONE)));
}

const CLOSED: Visit = Visit::Failed(80, VisitFault::Closed);

fn ipv6(n: u16) -> IpAddr {
    IpAddr::from([0x2001, 0xdb8, n, 0, 0, 0, 0, 1])
}

/// Lets node `n` publish these addresses on its card, and these visits.
fn report(cluster: &mut Cluster, n: usize, on_card: &[IpAddr], visits: &[(IpAddr, Visit)]) {
    let addresses = PublicAddresses { on_card: on_card.to_vec(), visits: visits.iter().copied().collect() };
    cluster.enqueue(n, Duration::ZERO, Input::PublicAddresses(Box::new(addresses)));
    cluster.run(Duration::from_secs(2));
}

fn list_problems(cluster: &Cluster, reason: &str) -> Vec<query::ProblemRow> {
    let rows = query::problems(cluster.hosts[0].node.as_ref().expect("it runs"), cluster.wall());
    rows.into_iter().filter(|row| row.reason == reason).collect()
}

#[test]
fn entry_whose_visit_fails_leaves_the_answers_and_is_a_problem() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, ZONE, None));
    report(&mut cluster, 2, &[], &[(outside(2), CLOSED)]);
    assert_eq!(healthy_addresses(view(&cluster)), [outside(1), outside(3)]);
    assert_eq!(name_servers(view(&cluster), ZONE).len(), 3);
    let problems = list_problems(&cluster, "entry-unreachable");
    assert_eq!(problems.iter().map(|row| row.subject.as_str()).collect::<Vec<_>>(), ["n2"]);
}

#[test]
fn entry_without_a_visit_waits_once_another_has_passed() {
    let mut cluster = cluster_with(|_, _| {});
    report(&mut cluster, 1, &[], &[(outside(1), Visit::Passed)]);
    assert_eq!(healthy_addresses(view(&cluster)), [outside(1)]);
}

#[test]
fn failed_visits_never_remove_the_last_ipv4_address() {
    let mut cluster = cluster_with(|_, _| {});
    for n in 1..4 {
        report(&mut cluster, n, &[ipv6(1)], &[(outside(n), CLOSED), (ipv6(1), Visit::Passed)]);
    }
    assert_eq!(healthy_addresses(view(&cluster)), [outside(1), outside(2), outside(3), ipv6(1)]);
}

#[test]
fn ipv6_address_on_a_card_is_in_the_answers_only_while_its_visit_passes() {
    let mut cluster = cluster_with(|_, _| {});
    let before = name_servers(view(&cluster), ZONE);
    for (visit, is_named) in [(None, false), (Some(Visit::Passed), true), (Some(CLOSED), false)] {
        report(&mut cluster, 1, &[ipv6(1)], &Vec::from_iter(visit.map(|visit| (ipv6(1), visit))));
        assert_eq!(healthy_addresses(view(&cluster)).contains(&ipv6(1)), is_named, "{visit:?}");
        assert_eq!(name_servers(view(&cluster), ZONE), before);
    }
}

#[test]
fn zone_without_entries_names_the_label_that_makes_one() {
    let mut cluster = Cluster::new(2);
    written(&add(&mut cluster, ZONE, None));
    assert!(list_problems(&cluster, "zone-unserved")[0].remedy.contains(IPV4_LABEL));

    let set = [(IPV4_LABEL.to_owned(), outside(1).to_string())].into();
    order(&mut cluster, 1, OrderEdit::Label { set, remove: Vec::new() });
    assert_eq!(healthy_addresses(view(&cluster)), [outside(1)]);
    assert_eq!(list_problems(&cluster, "zone-unserved"), []);
}

#[test]
fn missing_record_that_two_nodes_report_is_one_problem() {
    let mut cluster = cluster_with(|_, _| {});
    written(&add(&mut cluster, ZONE, None));
    let name = "ns-198-51-100-3.example.com";
    for n in [1, 2] {
        agent_faults::report(&mut cluster, n, &[(FaultKind::RECORD_MISSING, name)]);
    }
    cluster.run(Duration::from_secs(2));
    assert_eq!(list_problems(&cluster, "dns-record-missing").len(), 1);
    assert_eq!(rows(&cluster)[0].missing, [name]);
}
