//! Benchmarks placement, to compare two builds: `cargo bench -p dunlin-core --bench placement`.
//!
//! The fixtures come from the example `cost`, which measures more and counts only CPU time. The benchmarks have no pass
//! or fail threshold.

#[allow(dead_code, reason = "`cost` measures more")]
#[path = "../examples/cost/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "`cost` measures more")]
#[path = "../examples/cost/hosts.rs"]
mod hosts;

use divan::Bencher;
use divan::counter::ItemsCount;
use dunlin_core::query::ask::{Change, suppose};
use hosts::{Decide, Unplaced, before_deploy, running};

fn main() {
    divan::main();
}

/// One of 1,000 nodes dies while 100,000 replicas run. Measures another node's work, from the refused connection to its
/// claims.
#[divan::bench(sample_count = 10, sample_size = 1)]
fn member_fails(bencher: Bencher<'_, '_>) {
    let cluster = running(1_000, 100_000);
    let base = cluster.base();
    let victim = cluster.victim();
    let at_rest = || {
        let mut observer = cluster.observer(&base);
        observer.react(&mut |work| work());
        observer
    };
    bencher.with_inputs(at_rest).bench_local_refs(|observer| observer.lose(victim, &mut |work| work()));
}

/// A deploy adds 1,000 replicas to 1,000 nodes that run 50,000. Measures one node's work.
#[divan::bench(sample_count = 10, sample_size = 1)]
fn deploy(bencher: Bencher<'_, '_>) {
    let (mut cluster, wanted) = before_deploy(1_000);
    cluster.deploy(wanted);
    let base = cluster.base();
    bencher.with_inputs(|| cluster.observer(&base)).bench_local_refs(|observer| observer.react(&mut |work| work()));
}

/// Decisions per second: places 100,000 replicas on 6,000 empty hosts.
#[divan::bench(sample_count = 5, sample_size = 1)]
fn decisions(bencher: Bencher<'_, '_>) {
    let unplaced = Unplaced::new(6_000, 0, 100_000);
    let waiting = unplaced.waiting();
    let bencher = bencher.counter(ItemsCount::new(waiting.len()));
    bencher.with_inputs(|| waiting.clone()).bench_local_values(|waiting| unplaced.decide(waiting, Decide::Heads));
}

/// `whatif --lose zone=b`, at 1,000 nodes that run 50,000 replicas.
#[divan::bench(sample_count = 5, sample_size = 1)]
fn whatif_zone_is_lost(bencher: Bencher<'_, '_>) {
    let base = running(1_000, 50_000).base();
    let lose = [Change::Lose("zone=b".to_owned())];
    bencher.bench_local(|| suppose(base.view(), &[], &lose));
}
