//! Tests hosts that change their addresses: all at once, while running, or with a duplicate left at the old address.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::Duration;

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::wait::until;

/// All stored peer addresses are stale. The seed's address is current, and a node that finds the seed finds all.
#[test]
fn cluster_reforms_through_seed_after_all_addresses_change() {
    let mut cluster = Cluster::start(4);
    (0..4).for_each(|n| cluster.kill_agent(n));
    (0..4).zip(101..).for_each(|(n, last)| cluster.move_node(n, last));
    (0..4).for_each(|n| cluster.start_agent(n));
    cluster.wait_for_all_alive();
}

/// No seed is given. One host keeps its address, and a node that finds it finds all.
#[test]
fn cluster_reforms_through_node_that_kept_its_address() {
    let mut cluster = Cluster::start(4);
    (0..4).for_each(|n| cluster.kill_agent(n));
    (1..4).zip(101..).for_each(|(n, last)| cluster.move_node(n, last));
    cluster.set_token("");
    (0..4).for_each(|n| cluster.start_agent(n));
    cluster.wait_for_all_alive();
}

/// One replica on each node. No other node takes it over.
const GLOBAL_SERVICE: &str = "
services:
  web:
    command: sleep 1000
    deploy: {mode: global}
";

/// The keepers and workloads of a node, without its agent.
fn workload_processes(data: &Path) -> Vec<u32> {
    processes_in(&data.join("allocs"))
}

/// A node has moved, and its old host starts again. Both are on this machine, where each could kill the other's
/// workloads.
#[test]
fn exiting_duplicate_node_stops_its_workloads() {
    let mut cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, GLOBAL_SERVICE, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    cluster.kill_agent(1);
    cluster.add_copy(1);
    cluster.start_agent(2);
    until("the moved node to run its replica", TIMEOUT, || match workload_processes(&cluster.nodes[2].dir).len() {
        2.. => Ok(()),
        _ => Err(cluster.nodes[2].log()),
    });
    cluster.start_agent(1);
    assert_eq!(cluster.wait_for_exit(1), Some(1));
    let log = cluster.nodes[1].log();
    assert!(log.contains("is a copy of"), "{log}");
    until("the duplicate's workloads to stop", TIMEOUT, || {
        match workload_processes(&cluster.nodes[1].dir).as_slice() {
            [] => Ok(()),
            left => Err(format!("{left:?}")),
        }
    });
    let _rows = cluster.wait_ready(0, 2);
    assert!(!workload_processes(&cluster.nodes[2].dir).is_empty(), "the moved one runs its replica");
}

/// A server that listens only on its node's address.
const AT_OWN_ADDRESS: &str = r#"
services:
  web:
    command: [sh, -c, "exec busybox httpd -f -p $$DUNLIN_ADDRESS:8088"]
    ports: ["8088:8088"]
    restart: "no"
"#;

/// Runs `ip address VERB` for the device of a host.
fn change_address(cluster: &Cluster, n: usize, verb: &str, address: Ipv4Addr) {
    let network = cluster.network.as_ref().expect("a network");
    network.run_on(n, &["ip", "address", verb, &format!("{address}/24"), "dev", &network.device(n)]);
}

#[test]
fn running_agent_follows_its_host_to_a_new_address() {
    if !has_namespaces() {
        return skip_test("running_agent_follows_its_host_to_a_new_address", "network namespaces need root");
    }
    let mut cluster = Cluster::start_on_network(1);
    cluster.kill_agent(0);
    cluster.is_bound = false;
    cluster.start_agent_with(0, &[("DOCKER_HOST", "unix:///nonexistent/docker.sock")]);
    cluster.wait_for_all_alive();
    let deployed = cluster.deploy(0, AT_OWN_ADDRESS, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let node = &cluster.nodes[0];
    let network = cluster.network.as_ref().expect("a network");
    let shows = |is_ready: bool, address: Ipv4Addr| {
        let row = node.json(&["ps"])?[0].clone();
        let is_shown = row["ready"] == is_ready && row["endpoint"][0] == format!("{address}:8088/tcp");
        if is_shown { Ok(()) } else { Err(format!("{row}\n{}", node.log())) }
    };

    change_address(&cluster, 0, "del", node.address);
    until("the replica to be unready", TIMEOUT, || shows(false, node.address));
    let [a, b, c, _] = node.address.octets();
    let new = Ipv4Addr::new(a, b, c, 34);
    change_address(&cluster, 0, "add", new);
    until("the replica to serve at the new address", TIMEOUT, || {
        shows(true, new)?;
        network.within(0, || TcpStream::connect((new, 8088))).map_err(|error| error.to_string())
    });
}

#[test]
fn agent_that_starts_before_its_host_has_an_address_moves_there() {
    if !has_namespaces() {
        let name = "agent_that_starts_before_its_host_has_an_address_moves_there";
        return skip_test(name, "network namespaces need root");
    }
    let mut cluster = Cluster::start_on_network(2);
    let address = cluster.nodes[1].address;
    cluster.kill_agent(1);
    change_address(&cluster, 1, "del", address);
    cluster.is_bound = false;
    cluster.start_agent_with(1, &[("DOCKER_HOST", "unix:///nonexistent/docker.sock")]);
    let wait_until_shown = |viewer: usize, address: Ipv4Addr| {
        until(&format!("node {viewer} to show n2 at {address}"), TIMEOUT, || {
            let rows = cluster.nodes[viewer].json(&["nodes"])?;
            let row = rows.as_array().into_iter().flatten().find(|row| row["name"] == "n2").ok_or("no n2")?;
            let is_shown = row["state"] == "alive" && row["address"] == format!("{address}:7400");
            if is_shown { Ok(()) } else { Err(row.to_string()) }
        });
    };
    wait_until_shown(1, Ipv4Addr::LOCALHOST);

    // IPv6 comes first, and lasts for several polls of the agent.
    let network = cluster.network.as_ref().expect("a network");
    network.run_on(1, &["ip", "address", "add", "fd00::2/64", "dev", &network.device(1), "nodad"]);
    network.run_on(1, &["ip", "-6", "route", "add", "default", "dev", &network.device(1)]);
    std::thread::sleep(Duration::from_secs(6));
    change_address(&cluster, 1, "add", address);
    wait_until_shown(1, address);
    wait_until_shown(0, address);
}
