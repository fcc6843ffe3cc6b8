//! Rebalancing: a new host takes its share of the replicas gradually, takes no more, and causes no outage.

use crate::search::story::{Crash, DiskState, Order, Start, Story};

stories! {
    /// A host keeps crashing soon after it returns. It must take no replicas, because it would lose them each time.
    a_flapping_joiner_takes_nothing fails_with FlapperShares {
        Story::cluster(5)
            .start(Start::Running)
            .rebalance(60)
            .limits("{shares: 0, surplus-moves: 0}")
            .service("{name: web, replicas: 20, cpu-milli: 400, memory: 800MiB}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("15s").restart(DiskState::Kept, [1])
            .at("35s").crash(Crash::Hosts, [1])
            .at("45s").restart(DiskState::Kept, [1])
            .at("90s").crash(Crash::Hosts, [1])
            .at("100s").restart(DiskState::Kept, [1])
            .settle("60s", [])
    }

    /// A replica is slow to become ready on the new host. Until it is ready, the old instance keeps serving.
    rebalanced_replica_is_ready_before_old_instance_stops fails_with RelievedAtOnce {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(60)
            .limits("{gaps: 0, surplus-moves: 0, unshared: 0}")
            .service("{name: web, replicas: 8, cpu-milli: 1000, ready: 3s, stop: 1s}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("10s").restart(DiskState::Lost, [1])
            .settle("80s", [])
    }

    /// The story sets no limit on gaps, so a promise has to notice that the old instance stops too early.
    rebalancing_keeps_the_promise_of_ready_replicas fails_with RelievedAtOnce {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(60)
            .service("{name: web, replicas: 8, cpu-milli: 1000, ready: 3s, stop: 1s}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("10s").restart(DiskState::Lost, [1])
            .settle("80s", [])
    }

    /// A new host crashes while it starts the first replica that it took. The old instance must be unaffected.
    crash_during_rebalancing_causes_no_gap fails_with RelievedAtOnce {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(60)
            .limits("{gaps: 0, abandoned: 0}")
            .service("{name: web, replicas: 8, cpu-milli: 1000, ready: 8s}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("10s").restart(DiskState::Lost, [1])
            .at("55s").crash(Crash::Hosts, [1])
            .settle("60s", [0, 2, 3])
    }

    /// A drained host is undrained. It gets its share and no more.
    undrained_host_gets_its_share fails_with ShareWithoutEnd {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(60)
            .limits("{gaps: 0, surplus-moves: 0, unshared: 0}")
            .service("{name: web, replicas: 12, cpu-milli: 400, memory: 800MiB}")
            .service("{name: db, replicas: 12, cpu-milli: 200, memory: 400MiB}")
            .at("5s").order(Order::Drain(None), [1])
            .at("25s").order(Order::Undrain, [1])
            .settle("60s", [])
    }

    /// The other hosts had no room for all replicas of a crashed host. When it returns, it keeps those that are still
    /// its own and takes the rest of its share.
    returning_host_gets_the_rest_of_its_share fails_with RelievedAtOnce {
        Story::cluster(3)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .rebalance(60)
            .limits("{gaps: 0, surplus-moves: 0, unshared: 0}")
            .service("{name: web, replicas: 9, cpu-milli: 1000, ready: 2s}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("25s").restart(DiskState::Kept, [1])
            .settle("60s", [])
    }

    /// An agent crashes during rebalancing, but its workloads keep running. The restarted agent resumes once it has
    /// been up long enough.
    restarted_agent_resumes_rebalancing fails_with ShareForgotten {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(12)
            .limits("{gaps: 0, surplus-moves: 0, unshared: 0}")
            .service("{name: web, replicas: 24, cpu-milli: 400, memory: 800MiB}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("15s").restart(DiskState::Lost, [1])
            .at("57s").crash(Crash::Agents, [1])
            .at("57500ms").restart(DiskState::Kept, [1])
            .settle("130s", [])
    }

    /// Each service has one replica, whose memory and own files would not move with it. The new host takes none.
    only_replica_of_a_service_is_not_rebalanced {
        (1..=8)
            .fold(Story::cluster(3).start(Start::Running).rebalance(60), |story, number| {
                story.service(&format!("{{name: redis{number}, replicas: 1, cpu-milli: 400, memory: 800MiB}}"))
            })
            .limits("{shares: 0, surplus-moves: 0}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("15s").restart(DiskState::Lost, [1])
            .settle("90s", [])
    }

    /// A new host takes its share no faster than the `rebalance` rate.
    rebalancing_obeys_its_rate_limit fails_with ShareInOneGo {
        Story::cluster(4)
            .start(Start::Running)
            .rebalance(6)
            .limits("{hurried: 0, gaps: 0, surplus-moves: 0, unshared: 0}")
            .service("{name: web, replicas: 16, cpu-milli: 400, memory: 800MiB}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("15s").restart(DiskState::Lost, [1])
            .settle("120s", [])
    }
}
