//! Tests a cluster that mixes the previous release with this build. Each version admits the other and runs what the
//! other deploys. Every host is upgraded and downgraded without restarting a workload. [`command`] does that with
//! `dunlin upgrade`, under HTTP load.
//!
//! `cargo run --release -p dunlin-tools --bin upgrade -- PREVIOUS [CURRENT]`
//!
//! The arguments are the two binaries; CURRENT defaults to this build. The program fails at the first check that does
//! not hold. `.ci/previous` builds the released binary from git, and `.ci/nightly` runs both.

mod command;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::env::dunlin;
use dunlin_tests::wait::until;
use dunlin_tests::web;

const NODES: usize = 4;

/// Waits until every node sees all replicas ready and all nodes have the same state.
fn wait_converged(cluster: &Cluster, replicas: usize) {
    cluster.wait_for_all_alive();
    for n in 0..NODES {
        let _ready = cluster.wait_ready(n, replicas);
    }
    until("one state everywhere", TIMEOUT, || {
        let hash = |n: usize| cluster.nodes[n].json(&["status"]).map(|status| status["state_hash"].to_string());
        let hashes = (0..NODES).map(hash).collect::<Result<BTreeSet<_>, _>>()?;
        if hashes.len() == 1 && !hashes.contains("null") { Ok(()) } else { Err(format!("{hashes:?}")) }
    });
}

fn deploy(cluster: &Cluster, n: usize, replicas: usize) {
    let deployed = cluster.deploy(n, &web::compose(replicas), &["--wait"]);
    assert!(deployed.status.success(), "deploy at node {n}: {}", text(&deployed.stderr));
    wait_converged(cluster, replicas);
}

fn scale(cluster: &Cluster, n: usize, replicas: usize) {
    let scaled = cluster.nodes[n].run(&["scale", &format!("web={replicas}")]);
    assert!(scaled.status.success(), "scale at node {n}: {}", text(&scaled.stderr));
    wait_converged(cluster, replicas);
}

/// The processes of a node other than its agent.
fn workloads(cluster: &Cluster, n: usize) -> BTreeSet<u32> {
    let agent = cluster.nodes[n].pid();
    processes_in(&cluster.nodes[n].dir).into_iter().filter(|pid| Some(*pid) != agent).collect()
}

/// Switches the hosts to `program` one at a time, and checks that their workloads keep running.
fn switch_all_hosts(cluster: &mut Cluster, program: &Path, replicas: usize) {
    for n in 0..NODES {
        let before = workloads(cluster, n);
        cluster.kill_agent(n);
        cluster.replace_program(n, program);
        cluster.start_agent(n);
        wait_converged(cluster, replicas);
        let after = workloads(cluster, n);
        assert_eq!(after, before, "node {n}: workloads must survive the switch to {}", program.display());
    }
}

#[allow(clippy::print_stdout, reason = "this program's output is its report")]
fn check_versions(first: &Path, second: &Path) {
    let name = |program: &Path| program.display().to_string();
    println!("two nodes of {}, which admit two of {}", name(first), name(second));
    let mut cluster = Cluster::with_programs(&[first, first, second, second]);
    deploy(&cluster, 0, 3);
    deploy(&cluster, 3, 4);
    scale(&cluster, 1, 5);
    scale(&cluster, 2, 4);
    println!("switching all nodes to {}", name(second));
    switch_all_hosts(&mut cluster, second, 4);
    deploy(&cluster, 1, 5);
    println!("switching all nodes to {}", name(first));
    switch_all_hosts(&mut cluster, first, 5);
    for n in 0..NODES {
        cluster.kill_node(n);
    }
    for n in 0..NODES {
        cluster.start_agent(n);
    }
    wait_converged(&cluster, 5);
    deploy(&cluster, 2, 3);
}

#[allow(clippy::print_stdout, clippy::print_stderr, reason = "this program's output is its report")]
fn main() -> ExitCode {
    let programs: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let (previous, current) = match programs.as_slice() {
        [previous] => (previous.as_path(), dunlin()),
        [previous, current] => (previous.as_path(), current.as_path()),
        _ => {
            eprintln!("usage: upgrade PREVIOUS [CURRENT]\nexample: upgrade \"$(.ci/previous)\"");
            return ExitCode::from(2);
        }
    };
    command::check(previous, current);
    check_versions(previous, current);
    check_versions(current, previous);
    println!("the two versions are compatible");
    ExitCode::SUCCESS
}
