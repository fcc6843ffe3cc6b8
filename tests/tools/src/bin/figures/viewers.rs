//! Measures what ten viewers of the change stream cost an agent that knows 10,000 replicas.
//!
//! One machine cannot run that many, so all but a few of them wait for a node. Their rows are the more expensive kind:
//! the agent rebuilds them from time to time, to keep their reasons current.

use std::io::{copy, sink};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{Cluster, text};
use dunlin_tests::viewer::{Viewer, request};

use crate::idle::{TICKS, status_line, ticks};
use crate::report::Figure;
use crate::sleep;

const VIEWERS: usize = 10;
const SERVICES: usize = 100;
const REPLICAS: usize = 100;
/// How long the agent settles before each measurement.
const SETTLE: Duration = Duration::from_secs(5);
/// The length of each measurement.
const SPAN: Duration = Duration::from_secs(60);

/// The waiting services, and one whose replica exits and restarts every second.
fn compose() -> String {
    let waiting = |n| {
        let deploy = format!("{{replicas: {REPLICAS}, placement: {{constraints: [node.labels.rack==7]}}}}");
        format!("  waits{n}: {{command: sleep 100000, deploy: {deploy}}}\n")
    };
    let restarts = "  restarts: {command: sleep 1, deploy: {restart_policy: {window: 100ms}}}\n";
    format!("services:\n{restarts}{}", (0..SERVICES).map(waiting).collect::<String>())
}

/// The CPU usage of a process over one span, in percent of a core.
fn measure(pid: u32) -> f64 {
    sleep(SETTLE);
    let start = Instant::now();
    let before = ticks(pid);
    sleep(SPAN);
    (ticks(pid) - before) / TICKS / start.elapsed().as_secs_f64() * 100.0
}

pub(crate) fn figures() -> Vec<Figure> {
    let cluster = Cluster::start(1);
    let deployed = cluster.deploy(0, &compose(), &[]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let node = &cluster.nodes[0];
    let pid = cluster.nodes[0].pid().expect("an agent");
    let alone = measure(pid);
    let resident = status_line(pid, "VmRSS");
    let before = ticks(pid);
    let rows = Viewer::open(node, "").until("the first rows", |received| Ok(received.rows("allocations").len()));
    assert!(rows > SERVICES * REPLICAS, "only {rows} rows");
    let first = (ticks(pid) - before) / TICKS;
    let sockets: Vec<_> = (0..VIEWERS).map(|_| request(node, "", "")).collect();
    let viewed = std::thread::scope(|scope| {
        for mut socket in &sockets {
            scope.spawn(move || copy(&mut socket, &mut sink()));
        }
        let viewed = measure(pid);
        sockets.iter().for_each(|socket| socket.shutdown(Shutdown::Both).expect("an open socket"));
        viewed
    });
    let grown = (status_line(pid, "VmRSS") - resident) / 1_024.0;
    let figure = |what: &str, unit, goal, value| {
        Figure::new(&format!("10,000 replicas, one restart a second: {what}"), unit, [goal, None], vec![value])
    };
    vec![
        figure("CPU without viewers", "% of a core", None, alone),
        figure("CPU with ten viewers", "% of a core", Some(1.0), viewed),
        figure("CPU for the first viewer's rows", "s", None, first),
        figure("more resident memory with ten viewers", "MiB", None, grown),
    ]
}
