//! Concurrent writes, and programs that write in a loop.

use crate::search::story::{Crash, Cut, HostFault, Start, Story, ms};

stories! {
    /// Each side of a partition deploys its own version. The later one takes effect everywhere, and the other is kept
    /// as a sibling.
    later_of_two_concurrent_deploys_wins fails_with OldestWins, ArrivalDecides {
        Story::cluster(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").cut(Cut::Partition, [2, 3])
            .at("8s").deploy([0])
            .at("10s").deploy([2])
            .at("20s").heal([])
            .settle("60s", [])
    }

    /// Each side of a partition deploys its own version. After the heal, a node that has seen both removes the stack.
    /// Neither version comes back.
    removal_supersedes_both_concurrent_deploys fails_with ContextForgotten {
        Story::cluster(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").cut(Cut::Partition, [2, 3])
            .at("8s").deploy([0])
            .at("10s").deploy([2])
            .at("20s").heal([])
            .at("60s").remove([1])
            .settle("60s", [])
    }

    /// One side of a partition scales a service that the other side removes a moment later. The removal has not seen
    /// the scaling, so the service stays. (The last write of the timeline has no effect, hence `faults_may_miss`.)
    an_update_outlives_a_removal_that_has_not_seen_it {
        Story::cluster(4)
            .start(Start::Joined)
            .faults_may_miss()
            .service("{name: web, replicas: 2}")
            .at("2s").deploy([0])
            .at("10s").cut(Cut::Partition, [2, 3])
            .at("13s").scale("web", 3, [0])
            .at("15s").remove([2])
            .at("25s").heal([])
            .settle("60s", [])
    }

    /// A scaling keeps the manifest of a deploy, while a removal deletes that deploy's value of `db`. An earlier value
    /// from the other side of a partition remains. The manifest must not wait for the deleted one.
    manifest_takes_effect_with_older_value_beside_a_deletion {
        Story::cluster(4)
            .start(Start::Joined)
            .faults_may_miss()
            .service("{name: web, replicas: 2}")
            .service("{name: db, replicas: 1}")
            .at("2s").deploy([0])
            .at("10s").cut(Cut::Partition, [3])
            .at("13s").deploy([3])
            .at("15s").deploy([0])
            .at("20s").remove([0])
            .at("20s").scale("web", 3, [2])
            .at("30s").heal([])
            .settle("60s", [])
    }

    /// A pipeline deploys on one side of a partition while an autoscaler keeps scaling on the other.
    scaling_across_a_cut_keeps_the_deployed_version {
        Story::cluster(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("2s").deploy([0])
            .at("10s").cut(Cut::Partition, [2, 3])
            .at("13s").deploy([0])
            .at("15s").scale("web", 4, [2])
            .at("17s").scale("web", 3, [3])
            .at("25s").heal([])
            .at("60s").scale("web", 5, [2])
            .settle("60s", [])
    }

    /// A pipeline and an autoscaler write the same service in the same millisecond, at different nodes.
    scaling_at_the_moment_of_a_deploy_keeps_the_deployed_version {
        Story::cluster(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("2s").deploy([0])
            .at("10s").deploy([0])
            .at("10s").scale("web", 4, [2])
            .at("20s").deploy([2])
            .at("20s").scale("web", 3, [0])
            .at("30s").scale("web", 5, [1])
            .settle("60s", [])
    }

    /// A host's clock is ten minutes ahead for a while. It must reject a deploy and name its clock as the reason.
    /// Another host accepts the next deploy.
    node_with_skewed_clock_rejects_writes {
        Story::cluster(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").inject(HostFault::JumpClock(600_000), [1])
            .at("15s").deploy([1])
            .at("20s").deploy([0])
            .at("30s").inject(HostFault::JumpClock(-600_000), [1])
            .settle("60s", [])
    }

    /// A program writes 32 KiB to one node 100 times a second. A deploy and a failover must take no longer than usual.
    a_writer_in_a_loop_starves_nobody fails_with PaceIgnored {
        Story::cluster(20)
            .start(Start::Running)
            .network("{bandwidth: 4MiB/s}")
            .service("{name: web, replicas: 20, cpu-milli: 100, memory: 64MiB, ready: 100ms, stop: 100ms, rollout: {parallelism: 5}}")
            .limits("{deploy: 10s, failover: 8s, dns-stale: 5s, false-positives: 8, renewals: 4}")
            .at("15s").write_loop([1], ms(15_000), ms(10), 32)
            .at("20s").deploy([2])
            .at("28s").crash(Crash::Hosts, [3])
            .settle("45s", [])
    }
}
