//! Absent agents and broken paths: which addresses a node reuses, and what all nodes report.

use dunlin_gossip::model::NetworkFaults;
use dunlin_gossip::time::Duration;

use super::{TIMEOUT, addresses, call, cluster_with_network, containers, is_reachable, map};
use crate::contract::{Ack, Input, PathReport, Request};
use crate::query;
use crate::tests::stories::cluster::{Cluster, id, key, stack};
use crate::tests::stories::written;

const MOMENT: Duration = Duration::from_secs(3);

/// Three nodes with one replica of `web` each.
fn spread() -> Cluster {
    let mut cluster = cluster_with_network(3);
    cluster.deploy(0, &[("web", containers(3))]);
    cluster.until("all replicas are reachable", 10, |f| is_reachable(f, "web", 3));
    cluster
}

fn report(cluster: &mut Cluster, n: usize, faults: NetworkFaults) {
    cluster.enqueue(n, Duration::ZERO, Input::Paths(Box::new(PathReport { faults, ..PathReport::default() })));
    cluster.run(MOMENT);
}

fn unreachable(peers: &[usize]) -> NetworkFaults {
    NetworkFaults { unreachable: peers.iter().copied().map(id).collect(), ..NetworkFaults::default() }
}

fn problems(cluster: &Cluster, n: usize) -> Vec<String> {
    let rows = query::problems(cluster.hosts[n].node.as_ref().expect("an agent"), cluster.wall());
    rows.iter().map(|row| format!("{}: {} {}", row.reason, row.subject, row.text)).collect()
}

/// The detail that `ps` at node `n` shows for the first replica on the node with this name.
fn detail(cluster: &Cluster, n: usize, name: &str) -> String {
    cluster.ps(n).into_iter().find(|row| row.node == name).expect("a replica").detail
}

#[test]
fn address_that_an_absent_agent_knew_is_not_reused() {
    let mut cluster = cluster_with_network(2);
    cluster.deploy(0, &[("web", containers(2))]);
    cluster.until("both replicas are reachable", 10, |f| is_reachable(f, "web", 2));
    let known = addresses(&cluster, "web");
    cluster.kill_agent(1);
    cluster.run(MOMENT);
    // Five rounds of 60 containers go once through the subnet.
    for round in 0..5 {
        written(&call(&mut cluster, 0, Request::Remove { stack: stack(), ack: Ack::Nodes(1), timeout: TIMEOUT }));
        cluster.run(Duration::from_secs(70));
        let name = format!("db{round}");
        cluster.deploy(0, &[(&name, containers(60))]);
        cluster.until("all replicas run", 60, |f| addresses(f, &name).len() == 60);
        assert!(addresses(&cluster, &name).is_disjoint(&known), "round {round}");
    }
}

#[test]
fn map_lists_the_replicas_of_a_down_node_as_stranded() {
    let mut cluster = spread();
    cluster.kill_agent(2);
    cluster.until("the node is down", 10, |f| map(f, 0).hosts[&id(2)].is_down);
    let web = &map(&cluster, 0).services[&key("web")];
    assert_eq!(web.stranded.iter().map(|replica| replica.node).collect::<Vec<_>>(), [id(2)]);
    assert!(web.replicas.iter().all(|replica| replica.node != id(2)));
}

#[test]
fn cut_between_two_hosts_is_one_problem_on_every_node_until_it_heals() {
    let mut cluster = spread();
    report(&mut cluster, 0, unreachable(&[1]));
    report(&mut cluster, 1, unreachable(&[0]));
    cluster.run(Duration::from_secs(600));
    for n in 0..3 {
        assert_eq!(problems(&cluster, n), ["hosts-unreachable: n0 is cut off from the containers on n1"]);
        assert_eq!(detail(&cluster, n, "n1"), "cut off from the containers on n0");
        assert_eq!(detail(&cluster, n, "n2"), "");
        assert!(cluster.hosts[n].node.as_ref().expect("an agent").has_broken_path());
    }
    report(&mut cluster, 0, NetworkFaults::default());
    report(&mut cluster, 1, NetworkFaults::default());
    assert_eq!(problems(&cluster, 2), [""; 0]);
}

#[test]
fn host_that_nobody_reaches_is_the_subject_of_the_only_problem() {
    let mut cluster = spread();
    report(&mut cluster, 0, unreachable(&[2]));
    report(&mut cluster, 1, unreachable(&[2]));
    report(&mut cluster, 2, unreachable(&[0, 1]));
    assert_eq!(problems(&cluster, 0), ["hosts-unreachable: n2 is cut off from the containers on n0, n1"]);
    let rows = query::problems(cluster.hosts[0].node.as_ref().expect("an agent"), cluster.wall());
    assert_eq!(rows[0].remedy, "dunlin doctor # on n2");
}

#[test]
fn faults_of_a_node_are_dropped_when_it_goes_down() {
    let mut cluster = spread();
    report(&mut cluster, 0, unreachable(&[2]));
    report(&mut cluster, 2, NetworkFaults { lacks_engine_rules: true, ..unreachable(&[0]) });
    assert_eq!(problems(&cluster, 1).len(), 2);
    cluster.kill(2);
    cluster.run(Duration::from_secs(10));
    assert_eq!(problems(&cluster, 1), ["node-down: n2 is down; it had 1 replica"]);
}

#[test]
fn down_node_whose_host_answers_is_reported_as_lacking_its_agent() {
    let mut cluster = spread();
    cluster.kill_agent(2);
    let report = PathReport { without_agent: [id(2)].into(), ..PathReport::default() };
    cluster.enqueue(0, Duration::ZERO, Input::Paths(Box::new(report)));
    cluster.run(Duration::from_secs(10));
    assert_eq!(problems(&cluster, 0), ["node-down: n2 answers, but its agent does not; 1 replica may still run"]);
    assert!(detail(&cluster, 0, "n2").starts_with("its host answers, but its agent does not"));
}
