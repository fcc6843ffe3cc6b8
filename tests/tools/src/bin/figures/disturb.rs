//! Measures small disturbances: a deploy, a killed process, and a killed agent that restarts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{Cluster, TIMEOUT, kill9, processes_in, text};
use dunlin_tests::query;
use dunlin_tests::wait::watch_until;
use dunlin_tests::web;
use serde_json::Value;

use crate::failover::ready_cluster;
use crate::report::Figure;
use crate::sleep;

/// The number of replicas to deploy.
const MANY: usize = 20;
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a killed agent stays down.
const DOWNTIME: Duration = Duration::from_millis(400);
/// How long a process runs before it is killed. An earlier exit counts as a failed start, which delays the restart.
const MIN_UPTIME: Duration = Duration::from_secs(6);

/// Measures deploys of twenty replicas on five nodes, and restarts of killed processes.
pub(crate) fn deploy_and_process(runs: usize) -> [Figure; 2] {
    let cluster = Cluster::start(5);
    let mut deploys = Vec::new();
    let mut restarts = Vec::new();
    for _ in 0..runs {
        let start = Instant::now();
        let deployed = cluster.deploy(0, &web::compose(MANY), &[]);
        assert!(deployed.status.success(), "{}", text(&deployed.stderr));
        until_running(&cluster);
        deploys.push(start.elapsed().as_secs_f64());
        restarts.push(measure_process_restart(&cluster));
        assert!(cluster.nodes[0].run(&["rm", "shop"]).status.success());
        watch_until("nothing to run", TIMEOUT, || {
            let rows = query::agent(&cluster, 0, "allocations")?;
            if rows.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(rows.to_string()) }
        });
    }
    [
        Figure::new("deploy of 20 replicas to 5 nodes: all running", "s", [Some(0.5), None], deploys),
        Figure::new("kill -9 of a process: running again", "s", [Some(0.15), None], restarts),
    ]
}

fn until_running(cluster: &Cluster) {
    let start = Instant::now();
    loop {
        let rows = query::agent(cluster, 0, "allocations").unwrap_or_default();
        let up = |row: &&Value| matches!(row["phase"].as_str(), Some("running" | "healthy"));
        if rows.as_array().into_iter().flatten().filter(up).count() == MANY {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "not all run: {rows}");
        sleep(POLL_INTERVAL);
    }
}

/// Kills one workload and returns the seconds until its port answers again.
fn measure_process_restart(cluster: &Cluster) -> f64 {
    let rows = watch_until("all to be healthy", TIMEOUT, || {
        let rows = query::ready(cluster, 0, "")?;
        if rows.len() == MANY { Ok(rows) } else { Err(format!("{} are", rows.len())) }
    });
    sleep(MIN_UPTIME);
    let row = rows.iter().find(|r| r["node"] == cluster.nodes[0].name).expect("a replica on the first node");
    let target = query::endpoint(row).expect("an endpoint");
    let port = format!("PORT={}", target.port());
    let serves = |pid: &u32| {
        let read = |file: &str| text(&std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default());
        read("cmdline").split('\0').nth(1) == Some("hello") && read("environ").split('\0').any(|v| v == port)
    };
    let process = processes_in(&cluster.nodes[0].dir).into_iter().find(serves).expect("the workload's process");
    let start = Instant::now();
    kill9(process);
    loop {
        if query::workload(target).is_ok() {
            return start.elapsed().as_secs_f64();
        }
        assert!(start.elapsed() < TIMEOUT, "{target} does not answer again");
        sleep(POLL_INTERVAL);
    }
}

/// A client of the service that counts its requests.
#[derive(Default)]
struct Client {
    stop: AtomicBool,
    sent: AtomicU32,
    lost: AtomicU32,
}

impl Client {
    /// Resolves the service like a host with two name servers, and sends a request to each instance, in a loop.
    fn run(&self, servers: &[SocketAddr]) {
        for (first, second) in servers.iter().zip(servers.iter().cycle().skip(1)).cycle() {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let found =
                query::instances(*first, "web").or_else(|_| query::instances(*second, "web")).unwrap_or_default();
            if found.is_empty() {
                self.count(false);
            }
            for target in found {
                self.count(query::workload(target).is_ok());
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn count(&self, succeeded: bool) {
        self.sent.fetch_add(1, Ordering::Relaxed);
        self.lost.fetch_add(u32::from(!succeeded), Ordering::Relaxed);
    }
}

/// Kills an agent and restarts it within half a second, while a client sends requests.
pub(crate) fn agent_restart(runs: usize) -> [Figure; 2] {
    let mut cluster = ready_cluster(5, false);
    let before = owners(&cluster);
    let servers: Vec<SocketAddr> = (0..5).map(|n| query::server(&cluster, n)).collect();
    let client = Arc::new(Client::default());
    let client_thread = std::thread::spawn({
        let client = Arc::clone(&client);
        move || client.run(&servers)
    });
    let mut moved = Vec::new();
    let mut lost = Vec::new();
    for _ in 0..runs {
        let lost_before = client.lost.load(Ordering::Relaxed);
        cluster.kill_agent(1);
        sleep(DOWNTIME);
        cluster.start_agent(1);
        cluster.wait_for_all_alive();
        sleep(Duration::from_secs(3));
        moved.push(f64::from(u32::try_from(before.difference(&owners(&cluster)).count()).unwrap_or(u32::MAX)));
        lost.push(f64::from(client.lost.load(Ordering::Relaxed) - lost_before));
    }
    client.stop.store(true, Ordering::Relaxed);
    client_thread.join().expect("the client");
    let sent = client.sent.load(Ordering::Relaxed);
    let none = [Some(0.0), Some(0.0)];
    [
        Figure::new("kill -9 of an agent, back after 0.4 s: replicas moved", "replicas", none, moved),
        Figure::new(&format!("the same: requests lost (of {sent} in all)"), "requests", none, lost),
    ]
}

fn owners(cluster: &Cluster) -> BTreeSet<String> {
    let rows = query::agent(cluster, 0, "allocations").unwrap_or_default();
    rows.as_array().into_iter().flatten().map(|r| format!("{} {}", r["replica"], r["id"])).collect()
}
