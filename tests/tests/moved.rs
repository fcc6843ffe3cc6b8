//! Hosts that come back under other addresses: all at once, or one of them beside what was left at the old one.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;

use dunlin_tests::cluster::{Cluster, PATIENCE, processes_in, text};
use dunlin_tests::env::{has_namespaces, left_out};
use dunlin_tests::wait::until;

/// What each knows of the others' addresses is wrong at once. The seed's name is not, and whoever finds the seed finds all.
#[test]
fn a_flock_that_moved_as_one_meets_at_its_seed() {
    let mut cluster = Cluster::start(4);
    (0..4).for_each(|n| cluster.kill_agent(n));
    (0..4).zip(101..).for_each(|(n, last)| cluster.move_node(n, last));
    (0..4).for_each(|n| cluster.start_agent(n));
    cluster.wait_for_all_alive();
}

/// Nobody names a seed. One host is where it was, and whoever finds it there finds all.
#[test]
fn who_moved_meets_again_at_the_one_that_stayed() {
    let mut cluster = Cluster::start(4);
    (0..4).for_each(|n| cluster.kill_agent(n));
    (1..4).zip(101..).for_each(|(n, last)| cluster.move_node(n, last));
    cluster.set_token("");
    (0..4).for_each(|n| cluster.start_agent(n));
    cluster.wait_for_all_alive();
}

/// One on each node, which no other node takes over.
const EVERYWHERE: &str = "
services:
  web:
    command: sleep 1000
    deploy: {mode: global}
";

/// Keepers and what they keep, without the agent.
fn kept_in(data: &Path) -> Vec<u32> {
    processes_in(&data.join("allocs"))
}

/// A node has moved, and somebody starts its old host. Both are on this machine, where each could end what the other runs.
#[test]
fn who_ends_as_a_copy_leaves_nothing_running() {
    let mut cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, EVERYWHERE, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    cluster.kill_agent(1);
    cluster.add_copy(1);
    cluster.start_agent(2);
    until("the moved node to run its part", PATIENCE, || match kept_in(&cluster.nodes[2].dir).len() {
        2.. => Ok(()),
        _ => Err(cluster.nodes[2].log()),
    });
    // Once more as a service manager does: it stays so while the other one answers.
    for _ in 0..2 {
        cluster.start_agent(1);
        assert_eq!(cluster.wait_for_end(1), Some(1));
        let log = cluster.nodes[1].log();
        assert!(log.contains("is a copy of"), "{log}");
        until("nothing of it to run", PATIENCE, || match kept_in(&cluster.nodes[1].dir).as_slice() {
            [] => Ok(()),
            left => Err(format!("{left:?}")),
        });
    }
    let _rows = cluster.wait_ready(0, 2);
    assert!(!kept_in(&cluster.nodes[2].dir).is_empty(), "the moved one runs its part");
}

/// A server that listens at its node's address and nowhere else.
const AT_OWN_ADDRESS: &str = r#"
services:
  web:
    command: [sh, -c, "exec busybox httpd -f -p $$DUNLIN_ADDRESS:8088"]
    ports: ["8088:8088"]
    restart: "no"
"#;

#[test]
fn running_agent_follows_its_host_to_a_new_address() {
    if !has_namespaces() {
        return left_out("running_agent_follows_its_host_to_a_new_address", "network namespaces need root");
    }
    let mut cluster = Cluster::start_on_network(1);
    cluster.kill_agent(0);
    cluster.is_bound = false;
    cluster.start_agent_with(0, &[("DOCKER_HOST", "unix:///nonexistent/docker.sock")]);
    cluster.wait_for_all_alive();
    let deployed = cluster.deploy(0, AT_OWN_ADDRESS, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let (node, network) = (&cluster.nodes[0], cluster.network.as_ref().expect("a network"));
    let ip_address = |verb: &str, address: Ipv4Addr| {
        let (prefix, device) = (network.prefix(0), network.device(0));
        let words = ["ip", "address", verb, &format!("{address}/24"), "dev", &device];
        assert!(Command::new(&prefix[0]).args(&prefix[1..]).args(words).status().expect("ip").success());
    };
    let shows = |is_ready: bool, address: Ipv4Addr| {
        let row = node.json(&["ps"])?[0].clone();
        let is_shown = row["ready"] == is_ready && row["endpoint"][0] == format!("{address}:8088/tcp");
        if is_shown { Ok(()) } else { Err(format!("{row}\n{}", node.log())) }
    };

    ip_address("del", node.address);
    until("the replica to be unready", PATIENCE, || shows(false, node.address));
    let [a, b, c, _] = node.address.octets();
    let new = Ipv4Addr::new(a, b, c, 34);
    ip_address("add", new);
    until("the replica to serve at the new address", PATIENCE, || {
        shows(true, new)?;
        network.within(0, || TcpStream::connect((new, 8088))).map_err(|error| error.to_string())
    });
}
