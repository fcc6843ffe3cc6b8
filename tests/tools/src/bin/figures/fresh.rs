//! Measures how long DNS servers still return an instance after it dies or becomes unhealthy.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{Cluster, TIMEOUT, kill9, processes_in, text};
use dunlin_tests::query;
use dunlin_tests::wait::watch_until;

use crate::report::Figure;
use crate::sleep;

/// The number of nodes, and of the service's replicas.
const NODES: usize = 5;
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a process runs before it is killed. An earlier exit counts as a failed start, which delays the restart.
const MIN_UPTIME: Duration = Duration::from_secs(6);
/// The interval of the health check. One failure makes a replica unhealthy.
const INTERVAL: Duration = Duration::from_millis(100);

/// The Compose file. Each replica waits a second before it serves, so that a restarted one is not back before DNS has
/// dropped it. A replica is unhealthy while `folder` holds a file named after its node.
fn compose(folder: &str) -> String {
    format!(
        "services:
  web:
    command: [sh, -c, 'sleep 1; exec ${{DUNLIN}} hello']
    ports: [{{target: 8080, name: http}}]
    stop_grace_period: 2s
    healthcheck:
      test: [CMD-SHELL, 'test ! -e {folder}/$$DUNLIN_NODE && test -e /proc/net/tcp && grep -qi \":$$(printf %04X $$PORT) .* 0A \" /proc/net/tcp']
      interval: {}ms
      timeout: 2s
      retries: 1
    deploy:
      mode: global
      resources: {{reservations: {{cpus: '0.05', memory: 8M}}}}
",
        INTERVAL.as_millis()
    )
}

/// Kills a process and makes a health check fail, `runs` times each.
pub(crate) fn figures(runs: usize) -> [Figure; 2] {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(5);
    let deployed = cluster.deploy(0, &compose(&folder.path().display().to_string()), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let mut killed = Vec::new();
    let mut sick = Vec::new();
    for run in 0..runs {
        let n = run % NODES;
        let victim = wait_all_ready(&cluster, n);
        let process = find_process(&cluster, n, victim);
        let start = Instant::now();
        kill9(process);
        killed.push(time_until_gone(&cluster, victim, start));
        let victim = wait_all_ready(&cluster, n);
        let file = folder.path().join(&cluster.nodes[n].name);
        let start = Instant::now();
        std::fs::write(&file, "").expect("a file");
        sick.push(time_until_gone(&cluster, victim, start));
        std::fs::remove_file(&file).expect("it was there");
    }
    [
        Figure::new("kill -9 of a process: gone from all DNS", "s", [None, Some(0.5)], killed),
        Figure::new(
            "a check each 0.1 s would fail from now on: gone from all DNS",
            "s",
            [None, Some(0.5 + INTERVAL.as_secs_f64())],
            sick,
        ),
    ]
}

/// Waits until every DNS server returns all instances, and returns the instance on node `n`.
fn wait_all_ready(cluster: &Cluster, n: usize) -> SocketAddr {
    let found = |n: usize| -> Result<BTreeSet<SocketAddr>, String> {
        query::instances(query::server(cluster, n), "web").map(BTreeSet::from_iter).map_err(|error| error.to_string())
    };
    let instances = watch_until("every server to name all", TIMEOUT, || {
        let all = (0..NODES).map(found).collect::<Result<Vec<_>, _>>()?;
        if all.iter().all(|found| found.len() == NODES) { Ok(all[0].clone()) } else { Err(format!("{all:?}")) }
    });
    sleep(MIN_UPTIME);
    let address = cluster.nodes[n].address;
    instances.into_iter().find(|instance| instance.ip() == address).expect("an instance of the node")
}

/// Finds the workload process on node `n` that listens at `at`.
fn find_process(cluster: &Cluster, n: usize, at: SocketAddr) -> u32 {
    let port = format!("PORT={}", at.port());
    let serves = |pid: &u32| {
        let read = |file: &str| text(&std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default());
        read("cmdline").split('\0').nth(1) == Some("hello") && read("environ").split('\0').any(|v| v == port)
    };
    processes_in(&cluster.nodes[n].dir).into_iter().find(serves).expect("the workload's process")
}

/// The seconds until no DNS server returns `victim`. The value is infinite on timeout.
fn time_until_gone(cluster: &Cluster, victim: SocketAddr, start: Instant) -> f64 {
    let mut naming: Vec<usize> = (0..NODES).collect();
    while start.elapsed() < TIMEOUT {
        naming.retain(|n| {
            query::instances(query::server(cluster, *n), "web").map_or(true, |found| found.contains(&victim))
        });
        if naming.is_empty() {
            return start.elapsed().as_secs_f64();
        }
        sleep(POLL_INTERVAL);
    }
    f64::INFINITY
}
