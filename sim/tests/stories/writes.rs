//! Operators who write without having heard of each other, and programs that do not stop writing.

use dunlin_sim::search::story::{Crash, Cut, Spoil, Start, Story, ms};

stories! {
    /// Each side of a cut deploys a version of its own. The later one is in force everywhere, and the other is kept beside it.
    of_two_versions_the_later_is_in_force fails_with OldestWins, ArrivalDecides {
        Story::flock(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").cut(Cut::Apart, [2, 3])
            .at("8s").deploy([0])
            .at("10s").deploy([2])
            .at("20s").heal([])
            .settle("60s", [])
    }

    /// The same, and then somebody removes the stack who has seen both: neither comes back.
    who_has_seen_both_settles_it fails_with ContextForgotten {
        Story::flock(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").cut(Cut::Apart, [2, 3])
            .at("8s").deploy([0])
            .at("10s").deploy([2])
            .at("20s").heal([])
            .at("60s").remove([1])
            .settle("60s", [])
    }

    /// One side scales what the other removes a moment later. That is no answer to the scaling, of which it knew nothing: the
    /// service stays. (The last word of the timeline is not the one that counts, so faults may miss.)
    an_update_outlives_a_removal_that_has_not_seen_it {
        Story::flock(4)
            .start(Start::Joined)
            .faults_may_miss()
            .service("{name: web, replicas: 2}")
            .at("2s").deploy([0])
            .at("10s").cut(Cut::Apart, [2, 3])
            .at("13s").scale("web", 3, [0])
            .at("15s").remove([2])
            .at("25s").heal([])
            .settle("60s", [])
    }

    /// A pipeline deploys on one side of a cut while an autoscaler goes on scaling on the other.
    scaling_across_a_cut_keeps_the_deployed_version {
        Story::flock(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("2s").deploy([0])
            .at("10s").cut(Cut::Apart, [2, 3])
            .at("13s").deploy([0])
            .at("15s").scale("web", 4, [2])
            .at("17s").scale("web", 3, [3])
            .at("25s").heal([])
            .at("60s").scale("web", 5, [2])
            .settle("60s", [])
    }

    /// A pipeline and an autoscaler write the same service in the same millisecond, at different nodes.
    scaling_at_the_moment_of_a_deploy_keeps_the_deployed_version {
        Story::flock(4)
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

    /// A host's clock is ten minutes ahead for a while. It accepts no deploy, and says that this is why (a jump so far must show
    /// that); another host accepts the next one.
    whose_clock_is_off_accepts_no_writes {
        Story::flock(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 2}")
            .at("5s").spoil(Spoil::JumpClock(600_000), [1])
            .at("15s").deploy([1])
            .at("20s").deploy([0])
            .at("30s").spoil(Spoil::JumpClock(-600_000), [1])
            .settle("60s", [])
    }

    /// A program writes 32 KiB at one node, 100 times a second. Others deploy, and a host dies: they wait no longer.
    a_writer_in_a_loop_starves_nobody fails_with PaceIgnored {
        Story::flock(20)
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
