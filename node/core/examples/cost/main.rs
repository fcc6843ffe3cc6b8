//! Measures the CPU time of placement and prints a table: `cargo run --release -p dunlin-core --example cost`.

mod cluster;
mod hosts;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Cluster;
use dunlin_core::query::ask::{Change, plan as ask, suppose};
use dunlin_gossip::model::{Mode, Resources, Service, ServiceSpec, StackName};
use hosts::{Decide, Unplaced, before_deploy, host, running, service_name, spec};

/// The CPU time of this thread, which excludes other work on the machine. The kernel updates the counter when the
/// thread yields.
fn cpu_time() -> Duration {
    std::thread::yield_now();
    let text =
        std::fs::read_to_string("/proc/thread-self/schedstat").expect("a Linux kernel with scheduler statistics");
    let nanos = text.split_whitespace().next().and_then(|word| word.parse().ok());
    Duration::from_nanos(nanos.expect("nanoseconds come first"))
}

/// Measures the CPU time of work that cannot be repeated.
fn measure(work: &mut dyn FnMut()) -> Duration {
    let before = cpu_time();
    work();
    cpu_time() - before
}

/// Measures the best of several runs, to exclude cache effects from other work.
fn timed<T>(mut work: impl FnMut() -> T) -> (T, Duration) {
    let mut done = None;
    let mut once = || measure(&mut || done = Some(work()));
    let mut best = once();
    for _ in 0..if best > LONG { 2 } else { 20 } {
        best = best.min(once());
    }
    (done.expect("it ran"), best)
}

/// Work that takes longer than this is repeated less often.
const LONG: Duration = Duration::from_millis(200);

fn row(what: &str, nodes: u32, replicas: u32, took: Duration) {
    let ms = took.as_secs_f64() * 1e3;
    let rate = f64::from(replicas) / took.as_secs_f64().max(1e-9);
    println!("| {what} | {nodes} | {replicas} | {ms:.1} | {rate:.0} |");
}

/// Measures a node's work from a member's failure to its own claims, a `whatif` query, and rebalancing.
fn clusters() {
    for (nodes, replicas) in [(1_000, 50_000), (1_000, 100_000), (10_000, 1_000_000)] {
        let mut cluster = running(nodes, replicas);
        let mut took = Duration::MAX;
        let mut claimed = 0;
        let base = cluster.base();
        let victim = cluster.victim();
        for _ in 0..if nodes > 1_000 { 3 } else { 10 } {
            let mut once = Duration::ZERO;
            let mut observer = cluster.observer(&base);
            observer.react(&mut |work| work());
            claimed = observer.lose(victim, &mut |work| once += measure(work));
            took = took.min(once);
        }
        let what = format!("member fails, {replicas} replicas: work of one node, which claims {claimed}");
        let moved = base.view().nodes().get(&victim).map_or(0, |known| known.allocations.len());
        row(&what, nodes, u32::try_from(moved).unwrap_or(u32::MAX), took);
        let lose = [Change::Lose("zone=b".to_owned())];
        let (supposed, took) = timed(|| suppose(base.view(), &[], &lose).expect("there is such a zone"));
        let moved = u32::try_from(supposed.moves + supposed.unplaceable).unwrap_or(u32::MAX);
        row(&format!("whatif --lose zone=b, {replicas} replicas run"), nodes, moved, took);
        let mut most = Duration::ZERO;
        let taken = cluster.rebalance(&mut |work| most = most.max(measure(work)));
        let what = format!("new node rebalances, {replicas} replicas: longest call");
        row(&what, nodes, u32::try_from(taken).unwrap_or(u32::MAX), most);
    }
}

/// Measures the plan and the execution of a deploy with one replica per node.
fn deploys() {
    let nodes = 1_000;
    let (mut cluster, wanted) = before_deploy(nodes);
    let stack = StackName::new("bench").expect("a name");
    let base = cluster.base();
    let (planned, took) = timed(|| ask(base.view(), &[], &stack, &wanted, &BTreeMap::new()).expect("a plan"));
    assert_eq!(planned.changes.len(), nodes as usize, "there is room for all");
    row("`plan` of a deploy, 50000 replicas run", nodes, nodes, took);
    cluster.deploy(wanted);
    let base = cluster.base();
    let mut took = Duration::MAX;
    let mut claimed = 0;
    for _ in 0..20 {
        let mut once = Duration::ZERO;
        claimed = cluster.observer(&base).react(&mut |work| once = measure(work));
        took = took.min(once);
    }
    let what = format!("deploy, 50000 replicas: work of one node, which claims {claimed}");
    row(&what, nodes, nodes, took);
}

/// Counts the replicas that move when one of 1,000 nodes leaves or joins. Each node runs 50, which fill four fifths of
/// it.
fn moves(sizes: [u64; 2], what: &str) {
    let nodes = 1_000;
    let of_each = 100;
    let services = 500;
    let header = |n: u32| (host(n, 0).id, host(n, 0).header);
    let mut cluster = Cluster::new((0..nodes).map(header).collect());
    let of = |n: u32| {
        let cpu_milli = sizes[n as usize % 2];
        let reservation = Resources { cpu_milli, memory_bytes: cpu_milli << 22 };
        (service_name(n), Service { mode: Mode::Replicated(of_each), spec: ServiceSpec { reservation, ..spec() } })
    };
    cluster.deploy((0..services).map(of).collect());
    cluster.settle();
    let base = cluster.base();
    let asked = |changes: &[Change]| suppose(base.view(), &[], changes).expect("there are such nodes");
    let mut left = 0;
    let mut least = 0;
    let mut taken = 0;
    let mut lost = 0;
    let trials = 10;
    for trial in 0..trials {
        let (id, header) = header(trial * 97);
        let supposed = asked(&[Change::Lose(format!("node={}", header.name))]);
        left += supposed.moves;
        lost += supposed.unplaceable;
        least += base.view().nodes().get(&id).map_or(0, |known| known.allocations.len());
        taken += asked(&[Change::Add { like: header.name.to_string(), count: 1 }]).moves;
    }
    let mean = |sum: usize| sum as f64 / f64::from(trials);
    let share = f64::from(of_each * services) / f64::from(nodes + 1);
    println!(
        "| {what}: one of {nodes} leaves: moves, minimum, unplaced; one joins: moves, fair share | {:.1} | {:.1} | {} | {:.1} | {share:.1} |",
        mean(left),
        mean(least),
        lost,
        mean(taken)
    );
}

/// A million replicas over 6,000 hosts, and smaller plans.
fn decisions() {
    let cases = [
        ("member fails: one node places its replicas", 1_000, 100, 100),
        ("member fails: one node places its replicas", 10_000, 100, 100),
        ("deploy: one node places it", 1_000, 20, 1_000),
        ("one node places all replicas", 6_000, 0, 1_000_000),
    ];
    for (what, nodes, before, wanted) in cases {
        let unplaced = Unplaced::new(nodes, before, wanted);
        let waiting = unplaced.waiting();
        let by = if wanted > 100_000 { Decide::Heads } else { Decide::Plan };
        let (placed, took) = timed(|| unplaced.decide(waiting.clone(), by));
        assert_eq!(placed, wanted as usize, "there is room for all");
        row(what, nodes, wanted, took);
    }
    println!("| peak memory so far: hosts, replicas and plan | | | {} MiB | |", peak_memory() >> 20);
}

/// The peak resident memory of this process, in bytes.
fn peak_memory() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").expect("a Linux kernel");
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|number| number.parse::<u64>().ok());
    kib.expect("a number of kilobytes") << 10
}

fn moving() {
    moves([256, 256], "replicas of one size");
    moves([128, 384], "replicas of two sizes");
}

/// Runs the parts that are named on the command line, or all of them.
fn main() {
    let parts: [(&str, fn()); 4] =
        [("decisions", decisions), ("deploys", deploys), ("clusters", clusters), ("moves", moving)];
    let named: Vec<String> = std::env::args().skip(1).collect();
    println!("| what | nodes | replicas | CPU milliseconds | per second |");
    println!("|---|---|---|---|---|");
    for (name, part) in parts {
        if named.is_empty() || named.iter().any(|other| other == name) {
            part();
        }
    }
}
