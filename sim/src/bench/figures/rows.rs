//! The benchmark rows. Each has a scenario and the figures that are read from its outcome.
//!
//! No scenario is randomly generated: equal code must give equal figures, so that a difference is meaningful.

use std::fmt::Write as _;

use dunlin_gossip::limits::MAX_REPLICAS;

use crate::report::json::Outcome;
use crate::trace::measure::Sample;

/// One benchmark: a scenario and the figures read from its outcome.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// Returns the scenario's text for a number of hosts.
    pub(super) scenario: fn(u32) -> String,
    pub(super) read: fn(&Outcome) -> Vec<Reading>,
}

/// One figure of an outcome.
pub(super) struct Reading {
    pub(super) name: &'static str,
    pub(super) value: Option<f64>,
    /// The goal, as an upper bound.
    pub(super) most: Option<f64>,
}

fn reading(name: &'static str, value: Option<f64>, most: Option<f64>) -> Reading {
    Reading { name, value, most }
}

#[expect(clippy::cast_precision_loss, reason = "counts and bytes of a run are far below 2^52")]
fn count(name: &'static str, value: u64, most: Option<f64>) -> Reading {
    reading(name, Some(value as f64), most)
}

/// A one-way latency of one to five milliseconds.
const NEAR: &str = "latency: [1ms, 2ms, 3ms, 4ms, 5ms]";
const HOUR: u32 = 3_600;

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "spread",
        about: "a change reaches all nodes, 1 % loss",
        scenario: |hosts| spread(hosts, &format!("{NEAR}, loss: 1%")),
        read: |o| propagation(o, 0.5),
    },
    Row {
        name: "spread-wan",
        about: "a change reaches all nodes, 1 % loss, 50 to 150 ms one way",
        scenario: |hosts| spread(hosts, "latency: [50ms, 75ms, 100ms, 125ms, 150ms], loss: 1%"),
        read: |o| propagation(o, 2.0),
    },
    Row {
        name: "deaths",
        about: "all nodes detect a host's crash",
        scenario: deaths,
        read: |o| {
            let all = detection_by_all(o);
            vec![
                reading("p50 s", o.detect_s.p50, Some(3.5)),
                reading("p99 s", o.detect_s.p99, Some(5.0)),
                reading("max s", o.detect_s.max, None),
                reading("all p50 s", all.get(all.len().saturating_sub(1) / 2).copied(), Some(3.5)),
                reading("all max s", all.last().copied(), Some(5.0)),
                // The goal is the detection time plus 0.2 s. The result is lower, because DNS omits suspect nodes.
                reading("names p99 s", o.dns_stale_s.p99, Some(5.2)),
                reading("names max s", o.dns_stale_s.max, None),
            ]
        },
    },
    Row {
        name: "names",
        about: "a process exits: all nodes drop it from DNS",
        scenario: |hosts| names(hosts, "kill-processes"),
        read: stale,
    },
    Row {
        name: "names-hung",
        about: "a health check fails: from its own node to all nodes dropping it from DNS",
        scenario: |hosts| names(hosts, "hang-processes"),
        read: stale,
    },
    Row {
        name: "deploy",
        about: "a deploy of one replica per host becomes ready",
        scenario: deploy,
        read: |o| vec![reading("slowest of 5 s", o.deploy_s.max, Some(2.0))],
    },
    Row {
        name: "cold-start",
        about: "all nodes start at once with one seed and find each other",
        scenario: cold_start,
        // Count from the start of the run, not from the last admission.
        read: |o| vec![reading("s", o.samples.membership_converge.last().map(|sample| sample.at_s), Some(10.0))],
    },
    Row {
        name: "loss-5",
        about: "an hour with 5 % loss",
        scenario: |hosts| hour(hosts, &format!("{NEAR}, loss: 5%"), &mut |_, _| None),
        read: stability,
    },
    Row {
        name: "loss-10",
        about: "an hour with 10 % loss",
        scenario: |hosts| hour(hosts, &format!("{NEAR}, loss: 10%"), &mut |_, _| None),
        read: stability,
    },
    Row {
        name: "stalls",
        about: "an hour with 5 % loss; each minute 1 % of the hosts pause for 10 s and 1 % for 1 s",
        scenario: |hosts| {
            hour(hosts, &format!("{NEAR}, loss: 5%"), &mut |second, _| match second % 60 {
                0 => Some("pause: {hosts: 1%, time: 10s}".to_owned()),
                30 => Some("pause: {hosts: 1%, time: 1s}".to_owned()),
                _ => None,
            })
        },
        // A node that pauses for 10 s may lose its replicas and have to renew its identity.
        read: |o| stability(o).into_iter().filter(|reading| !["moves", "renewals"].contains(&reading.name)).collect(),
    },
    Row {
        name: "black-holes",
        about: "an hour with one severed pair per host",
        scenario: |hosts| hour(hosts, NEAR, &mut |second, last| sever_then_heal(second, last)),
        read: stability,
    },
    Row {
        name: "one-way-links",
        about: "an hour with one pair per host severed in one direction",
        scenario: |hosts| {
            hour(hosts, NEAR, &mut |second, last| match second {
                60 => Some("half-sever: 100%".to_owned()),
                _ if second == last => Some("heal: ".to_owned()),
                _ => None,
            })
        },
        read: stability,
    },
    Row {
        name: "flip-flop-links",
        about: "an hour with one pair per host severed for 20 s of every 40",
        scenario: |hosts| {
            hour(hosts, NEAR, &mut |second, last| match second % 40 {
                _ if second == last => Some("heal: ".to_owned()),
                0 => Some("sever: 100%".to_owned()),
                20 => Some("heal: ".to_owned()),
                _ => None,
            })
        },
        read: stability,
    },
    Row {
        name: "flipping-host",
        about: "one host is cut off for 20 s of every 40, for an hour",
        scenario: |hosts| {
            hour(hosts, NEAR, &mut |second, _| {
                (second == 60).then(|| "flip-flop: {hosts: [1], on: 20s, off: 20s, times: 88}".to_owned())
            })
        },
        read: |o| vec![count("moves", o.moves, Some(4.0)), count("false positives", o.false_positives, Some(0.0))],
    },
    Row {
        name: "idle",
        about: "an idle cluster with ten replicas per host",
        scenario: idle,
        // The goal applies to each direction, so report the larger one.
        read: |o| {
            let out = o.bytes_per_node_s;
            let back = o.bytes_received_per_node_s;
            vec![
                count("p50 B/s", out.p50.max(back.p50), Some(2_048.0)),
                count("p99 B/s", out.p99.max(back.p99), Some(2_048.0)),
            ]
        },
    },
    Row {
        name: "split",
        about: "states converge after a one-hour partition with 1,000 writes per side",
        scenario: split,
        read: |o| {
            let last = o.samples.state_converge.last().map(|sample| sample.value_s);
            vec![reading("s", last, Some(10.0)), count("false positives", o.false_positives, Some(0.0))]
        },
    },
];

/// Reads the time until the slowest change reached all nodes.
fn propagation(outcome: &Outcome, most: f64) -> Vec<Reading> {
    vec![reading("slowest of 20 s", outcome.state_converge_s.max, Some(most))]
}

/// Reads how long DNS answered with a dead or unhealthy instance.
fn stale(outcome: &Outcome) -> Vec<Reading> {
    let of = &outcome.dns_stale_s;
    vec![reading("p50 s", of.p50, None), reading("p99 s", of.p99, Some(0.5)), reading("max s", of.max, None)]
}

/// Returns for each crash the time until the last node detected it, sorted. It is empty if any node missed a crash.
fn detection_by_all(outcome: &Outcome) -> Vec<f64> {
    let died = |known: &Sample| known.at_s - known.value_s;
    let deaths = outcome.samples.detect.chunk_by(|a, b| (died(a) - died(b)).abs() < 1.0);
    let by_all = deaths.filter(|known| known.len() + 1 == outcome.nodes as usize);
    let last = |known: &[Sample]| known.iter().map(|sample| sample.value_s).max_by(f64::total_cmp);
    let mut all: Vec<f64> = by_all.filter_map(last).collect();
    all.sort_unstable_by(f64::total_cmp);
    let is_whole = outcome.faults.get("crash-hosts") == Some(&(all.len() as u64));
    if is_whole { all } else { Vec::new() }
}

/// Reads the figures of a stable cluster: false positives, identity renewals and moves should all be zero.
fn stability(outcome: &Outcome) -> Vec<Reading> {
    vec![
        count("false positives", outcome.false_positives, Some(0.0)),
        count("renewals", outcome.renewals, Some(0.0)),
        count("moves", outcome.moves, Some(0.0)),
        count("B/s a node", outcome.bytes_per_node_s.p50, None),
    ]
}

/// Formats `per_host` replicas per host as one service, or as several if one would exceed `MAX_REPLICAS`.
fn service(hosts: u32, name: &str, per_host: u32, further: &str) -> String {
    let all = hosts.saturating_mul(per_host);
    let parts = all.div_ceil(MAX_REPLICAS).max(1);
    let line = |part: u32| {
        let replicas = all / parts + u32::from(part < all % parts);
        let number = if part == 0 { String::new() } else { part.to_string() };
        format!("  - {{name: {name}{number}, replicas: {replicas}, {further}cpu-milli: 100, memory: 64MiB}}\n")
    };
    (0..parts).map(line).collect()
}

fn stack(hosts: u32) -> String {
    format!("services:\n{}{}", service(hosts, "web", 1, ""), service(hosts, "api", 1, ""))
}

/// Formats a scenario. It sets no limits, so that a run that misses its goal still yields a measurement.
fn text(hosts: u32, name: &str, start: &str, network: &str, services: &str, timeline: &[String], end: u32) -> String {
    let mut text = format!(
        "name: {name}\nabout: measured\nhosts: {hosts}\nstart: {start}\nnetwork: {{{network}}}\n{services}faults-may-miss: true\nsettle: 30s\n"
    );
    text.push_str(if timeline.is_empty() { "timeline: []\n" } else { "timeline:\n" });
    for line in timeline {
        let _ = writeln!(text, "  - {{{line}}}");
    }
    let _ = writeln!(text, "end: {end}s");
    text
}

/// The stack has no replicas, so each deploy is a single change with no follow-up writes.
fn spread(hosts: u32, network: &str) -> String {
    let timeline: Vec<String> = (0..20).map(|n| format!("at: {}s, deploy: ", 20 + 5 * n)).collect();
    text(hosts, "spread", "running", network, "services:\n  - {name: web, replicas: 0}\n", &timeline, 150)
}

fn deaths(hosts: u32) -> String {
    let rounds = (0..5_u32).map(|round| 25 + 25 * round);
    let lines =
        rounds.flat_map(|at| [format!("at: {at}s, crash-hosts: 1"), format!("at: {}s, restart: kept-disk", at + 13)]);
    text(hosts, "deaths", "running", NEAR, &stack(hosts), &lines.collect::<Vec<_>>(), 170)
}

/// A restarted process takes 4 s to become ready, so every node sees the failure before the recovery.
fn names(hosts: u32, fault: &str) -> String {
    let services = format!("services:\n{}", service(hosts, "web", 2, "ready: 4s, "));
    let timeline: Vec<String> = (0..50).map(|n| format!("at: {}s, {fault}: 1", 20 + n)).collect();
    text(hosts, "names", "running", &format!("{NEAR}, loss: 1%"), &services, &timeline, 110)
}

/// Each deploy is removed long before the next one.
fn deploy(hosts: u32) -> String {
    let services = format!("services:\n{}", service(hosts, "web", 1, ""));
    let rounds = (0..5_u32).map(|round| 20 + 40 * round);
    let lines = rounds.flat_map(|at| [format!("at: {at}s, deploy: "), format!("at: {}s, remove: ", at + 20)]);
    text(hosts, "deploy", "joined", NEAR, &services, &lines.collect::<Vec<_>>(), 230)
}

fn cold_start(hosts: u32) -> String {
    text(hosts, "cold-start", "{cold: {within: 100ms}}", NEAR, "", &[], 60)
}

fn idle(hosts: u32) -> String {
    let services = format!("services:\n{}", service(hosts, "web", 10, ""));
    text(hosts, "idle", "running", NEAR, &services, &[], 600)
}

/// Builds a one-hour scenario. `line` gets the current second and the last second, and returns that second's action, if
/// any. It must end all faults at the last second.
fn hour(hosts: u32, network: &str, line: &mut dyn FnMut(u32, u32) -> Option<String>) -> String {
    let last = HOUR - 60;
    let lines = (60..=last).filter_map(|second| Some(format!("at: {second}s, {}", line(second, last)?)));
    text(hosts, "hour", "running", network, &stack(hosts), &lines.collect::<Vec<_>>(), HOUR + 60)
}

fn sever_then_heal(second: u32, last: u32) -> Option<String> {
    match second {
        60 => Some("sever: 100%".to_owned()),
        _ if second == last => Some("heal: ".to_owned()),
        _ => None,
    }
}

/// Each half writes a thousand records: ten versions of a hundred services.
fn split(hosts: u32) -> String {
    let mut services = "services:\n".to_owned();
    for n in 0..100 {
        let _ = writeln!(services, "  - {{name: s{n}, replicas: 0}}");
    }
    let half: Vec<String> = (0..hosts).step_by(2).map(|host| host.to_string()).collect();
    let mut lines = vec![format!("at: 30s, partition: [{}]", half.join(", "))];
    for n in 0..10 {
        lines.push(format!("at: {}s, deploy: {{at: [0]}}", 60 + 340 * n));
        lines.push(format!("at: {}s, deploy: {{at: [1]}}", 61 + 340 * n));
    }
    lines.push(format!("at: {}s, heal: ", HOUR + 30));
    text(hosts, "split", "running", NEAR, &services, &lines, HOUR + 90)
}
