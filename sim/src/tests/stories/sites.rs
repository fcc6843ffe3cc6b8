//! Hosts at several sites: the network between them, and the promises to visitors.

use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, Order, Start, Story};
use crate::world::World;
use crate::world::queue::{MS, SECOND};

/// Hosts 0 and 1 can relay. Hosts 2 and 3 share a NAT, and host 4 is behind another.
const SHOPS: &str = "{latency: [15ms], list: [{kind: public, hosts: [0]}, {kind: cloud, hosts: [1]}, \
                     {kind: nat, hosts: [2, 3]}, {kind: nat}]}";
const WEB: &str = r#"{name: web, on: [0], spec: {"http": ["{\"host\":\"a.example.com\",\"port\":\"80\"}"]}}"#;

fn start_shops() -> Story {
    Story::cluster(5).start(Start::Joined).sites(SHOPS).at("10s")
}

fn list_topics(world: &World, invariant: &str) -> Vec<String> {
    let of_invariant = world.checks.violations.iter().filter(|it| it.invariant == invariant);
    of_invariant.filter_map(|it| it.topic.clone()).collect()
}

#[test]
fn relayed_packet_crosses_the_internet_twice() {
    let mut world = start_shops().run_so_far();
    assert!(world.net.latency(2, 3) < 15 * MS);
    assert_eq!(world.net.latency(2, 0), 15 * MS);
    assert_eq!(world.net.latency(2, 4), 30 * MS);
}

#[test]
fn next_relay_takes_over_after_a_gap() {
    let story = start_shops().crash(Crash::Hosts, [0]);
    assert!(story.clone().at("11s").run_so_far().net.is_cut(2, 4));
    assert!(!story.at("13s").run_so_far().net.is_cut(2, 4));
}

#[test]
fn nat_sites_are_separated_while_no_relay_is_online() -> Result<(), String> {
    let story = start_shops().crash(Crash::Hosts, [0]).cut(Cut::Uplink, [1]).at("30s");
    let world = story.clone().run_so_far();
    assert!(world.net.is_cut(2, 4));
    assert!(!world.net.is_cut(2, 3));
    story.heal([1]).settle("60s", [])
}

#[test]
fn cut_uplink_separates_its_whole_site_and_no_other() {
    let world = start_shops().cut(Cut::Uplink, [2]).at("11s").run_so_far();
    assert!(world.net.is_cut(3, 0));
    assert!(!world.net.is_cut(3, 2));
    assert!(!world.net.is_cut(4, 0));
}

#[test]
fn dead_agent_at_another_site_refuses_nothing() {
    let world = start_shops().crash(Crash::Agents, [0]).at("30s").run_so_far();
    assert_eq!(world.net.counters.refused, 0);
}

#[test]
fn nodes_of_a_new_cluster_learn_their_sites_and_entries() {
    let world = Story::cluster(5).sites(SHOPS).at("20s").run_so_far();
    let id = |no: usize| world.hosts[no].id;
    let sites = world.hosts[4].node.get().expect("it runs").view().sites();
    assert_eq!([0, 1, 2, 3, 4].map(|no| sites.is_entry(id(no))), [true, true, false, false, false]);
    assert!(!sites.are_apart(id(2), id(3)));
    assert!(sites.are_apart(id(2), id(4)));
}

#[test]
fn next_agent_of_a_host_starts_with_its_exposure() {
    let world = Story::cluster(5).sites(SHOPS).at("20s").run_so_far();
    assert!(world.hosts[1].config(world.cluster).header.exposure.is_reached);
}

/// Host 0 is the only entry, and runs a public service.
fn start_server_and_home() -> Story {
    let story = Story::cluster(3).start(Start::Running).sites("{list: [{kind: public, hosts: [0]}, {kind: nat}]}");
    story.service_network("{}").service(WEB).at("20s")
}

#[test]
fn checker_notices_a_public_service_that_stops_on_the_only_entry() {
    let mut world = start_server_and_home().cut(Cut::Uplink, [1]).at("21s").run_so_far();
    assert!(list_topics(&world, "p16-visitors").is_empty());

    world.hosts[0].processes.all.clear();
    world.run_checks();
    assert_eq!(list_topics(&world, "p16-visitors"), ["only-entry"]);
}

#[test]
fn checker_notices_a_safe_loss_after_which_visitors_get_no_answer() {
    let mut world = start_server_and_home().order(Order::Data(DataOrder::PullPlug), [1]).at("21s").run_so_far();
    world.checks.violations.clear();

    world.hosts[0].processes.all.clear();
    world.now += 60 * SECOND;
    world.run_checks();
    assert_eq!(list_topics(&world, "p16-visitors"), ["whatif"]);
}

#[test]
fn loss_of_the_only_entry_counts_as_unsafe() {
    let story = start_server_and_home().limits("{unsafe-losses: 0}").cut(Cut::Uplink, [0]);
    assert_eq!(list_topics(&story.at("21s").run_so_far(), "limits"), ["unsafe-losses"]);
}
