//! Cron services: every run completes, and no run is repeated once its completion is known.

use crate::search::story::{Crash, Cut, DiskState, Order, Start, Story, ms};

#[test]
fn replacing_cron_run_starts_after_the_old_one_has_stopped() -> Result<(), String> {
    Story::cluster(1)
        .service(
            "{name: long, replicas: 1, finish-after: 70s, stop: 7s, schedule: {cron: '* * * * *', overlap: replace}}",
        )
        .limits("{overlaps: 0, lost-runs: 0}")
        .at("5s")
        .deploy([0])
        .settle("200s", [0])
}

stories! {
    /// Seed 270101000155 of `swarm`, shrunk. The cluster has to be settled while a replaced run is stopping. That run
    /// still passes its probe, and must not be in DNS.
    replaced_run_is_out_of_dns_while_it_stops fails_with UnreadyAnswered {
        Story::cluster(1)
            .seed(4)
            .service("{name: web, replicas: 1, start: 5ms, ready: 0s, finish-after: 70s, stop: 7s, schedule: {cron: '* * * * *', overlap: replace, history: 1}}")
            .at("5s").deploy([0])
            .settle("659035ms", [0])
    }

    /// A run is due during a partition, and both sides execute it because neither knows of the other. After the heal,
    /// the next run executes once and without overlap, and no run is repeated.
    cron_run_during_partition_is_not_repeated_after_heal fails_with OverlapAllowed {
        Story::cluster(6)
            .start(Start::Joined)
            .service("{name: long, replicas: 1, finish-after: 70s, schedule: {cron: '* * * * *', overlap: forbid}}")
            .limits("{lost-runs: 0, overlaps: 0}")
            .at("5s").deploy([0])
            .at("40s").cut(Cut::Partition, [3, 4, 5])
            .at("150s").heal([])
            .settle("200s", [])
    }

    /// A host is drained during a run whose start deadline has passed. The run is known to have started, so it
    /// continues elsewhere.
    started_cron_run_finishes_after_its_start_deadline fails_with BegunForgotten {
        Story::cluster(3)
            .start(Start::Joined)
            .service("{name: slow, replicas: 1, finish-after: 100s, schedule: {cron: '*/10 * * * *', missed: skip, deadline: 10s}}")
            .limits("{lost-runs: 0}")
            .at("5s").deploy([0])
            .at("630s").order(Order::Drain(Some(ms(1_000))), [1, 2])
            .settle("300s", [])
    }

    /// The history keeps only the last run's result. A restarted agent must not repeat earlier runs, although their
    /// deadlines have not passed.
    cron_run_dropped_from_history_is_not_repeated fails_with CronFloorForgotten {
        Story::cluster(3)
            .start(Start::Joined)
            .service("{name: brief, replicas: 1, finish-after: 2s, schedule: {cron: '* * * * *', missed: skip, deadline: 600s, history: 1}}")
            .limits("{reruns: 0}")
            .at("5s").deploy([0])
            .at("320s").crash(Crash::Agents, [1])
            .at("325s").restart(DiskState::Kept, [1])
            .settle("200s", [])
    }

    /// One host stops a run for the next. The clock of the other host is behind, and has not reached that moment.
    replaced_run_does_not_start_again_on_a_host_with_a_late_clock {
        Story::cluster(2)
            .seed(2)
            .clocks(500, 5000)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 1, ready: 400ms, finish-after: 70s, stop: 7s, cpu-milli: 1000, memory: 256MiB, schedule: {cron: '* * * * *', overlap: replace, missed: skip, history: 1}}")
            .at("5s").deploy([1])
            .at("10s")
            .settle("352260ms", [0, 1])
    }
}
