//! Measures an idle agent's memory, CPU, wake-ups and traffic, its CPU with many containers, and a keeper's memory.

use std::time::{Duration, Instant};

use dunlin_tests::cluster::{Cluster, processes_in, text};
use dunlin_tests::query;
use dunlin_tests::site::Site;

use crate::failover::ready_cluster;
use crate::report::Figure;
use crate::sleep;

/// How long the cluster settles before the measurement.
const SETTLE: Duration = Duration::from_secs(20);
/// The length of the measurement.
const SPAN: Duration = Duration::from_secs(60);
/// The stacks on a host with many containers. Each has five services with two replicas.
const STACKS: u16 = 20;
/// Clock ticks per second in `/proc/PID/stat`. The kernel's user-space interface has 100 on every architecture.
pub(crate) const TICKS: f64 = 100.0;

/// Counters of one agent.
struct Count {
    ticks: f64,
    switches: f64,
    sent: f64,
}

pub(crate) fn status_line(pid: u32, key: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN)
}

/// User and system time of all threads.
pub(crate) fn ticks(pid: u32) -> f64 {
    parse_ticks(&std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default())
}

pub(crate) fn parse_ticks(stat: &str) -> f64 {
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    fields.filter_map(|word| word.parse::<f64>().ok()).sum()
}

/// Voluntary context switches of all threads, which is how often they woke up.
fn switches(pid: u32) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let ids = threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok());
    ids.map(|thread| status_line(thread, "voluntary_ctxt_switches")).sum()
}

fn count(cluster: &Cluster, n: usize) -> Count {
    let pid = cluster.nodes[n].pid().expect("an agent");
    let status = query::agent(cluster, n, "status").unwrap_or_default();
    let sent = status["network"]["bytes_sent"].as_f64().unwrap_or(f64::NAN);
    Count { ticks: ticks(pid), switches: switches(pid), sent }
}

/// Measures five idle agents. Each agent is one sample.
pub(crate) fn figures() -> Vec<Figure> {
    let cluster = Cluster::start(5);
    sleep(SETTLE);
    let start = Instant::now();
    let before: Vec<Count> = (0..5).map(|n| count(&cluster, n)).collect();
    sleep(SPAN);
    let seconds = start.elapsed().as_secs_f64();
    let after: Vec<Count> = (0..5).map(|n| count(&cluster, n)).collect();
    let rate = |of: fn(&Count) -> f64| -> Vec<f64> {
        before.iter().zip(&after).map(|(b, a)| (of(a) - of(b)) / seconds).collect()
    };
    let resident = |key: &str| -> Vec<f64> {
        cluster.nodes.iter().filter_map(|n| n.pid()).map(|pid| status_line(pid, key) / 1_024.0).collect()
    };
    let idle = |what: &str| format!("idle agent of five: {what}");
    let cpu = rate(|c| c.ticks).into_iter().map(|per_second| per_second / TICKS * 100.0).collect();
    vec![
        Figure::new(&idle("resident without the executable"), "MiB", [None, None], resident("RssAnon")),
        Figure::new(&idle("processor"), "% of a core", [Some(0.3), None], cpu),
        Figure::new(&idle("wake-ups"), "1/s", [None, None], rate(|c| c.switches)),
        Figure::new(&idle("sent"), "bytes/s", [Some(600.0), None], rate(|c| c.sent)),
        keepers(),
    ]
}

/// Measures the agent of the one host of three that runs 200 idle containers. Each minute is one sample.
pub(crate) fn measure_with_containers(minutes: usize) -> Figure {
    let site = Site::start(3);
    let host = &site.hosts[0];
    for stack in 0..STACKS {
        let port = 8_000 + stack;
        let compose = format!(
            "x-server: &server
  image: busybox
  pull_policy: never
  command: httpd -f
  deploy: {{replicas: 2, placement: {{constraints: [node.hostname == h1]}}}}
services: {{web: {{<<: *server, ports: ['{port}:80']}}, a: *server, b: *server, c: *server, d: *server}}"
        );
        host.deploy(&format!("app{stack}"), &compose);
    }
    assert_eq!(host.sh("docker ps --quiet").lines().count(), 10 * usize::from(STACKS));
    // The agent measures the files of new containers once.
    sleep(3 * SETTLE);

    let stat = format!("/proc/{}/stat", host.sh("cat /run/agent.pid").trim());
    let read_ticks = || parse_ticks(&std::fs::read_to_string(host.path(&stat)).expect("the agent"));
    let measure = |_| {
        let start = Instant::now();
        let before = read_ticks();
        sleep(SPAN);
        (read_ticks() - before) / TICKS / start.elapsed().as_secs_f64() * 100.0
    };
    let samples = (0..minutes).map(measure).collect();
    Figure::new("idle agent with 200 containers: processor", "% of a core", [Some(1.0), None], samples)
}

/// Measures the resident memory of the keepers of running workloads.
fn keepers() -> Figure {
    let cluster = ready_cluster(5, false);
    let is_keeper = |pid: &u32| {
        text(&std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).split('\0').nth(1) == Some("keep")
    };
    let all = cluster.nodes.iter().flat_map(|node| processes_in(&node.dir)).filter(is_keeper);
    let resident = all.map(|pid| status_line(pid, "VmRSS") / 1_024.0).collect();
    Figure::new("a keeper: resident", "MiB", [Some(2.0), None], resident)
}
