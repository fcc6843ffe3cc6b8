//! Drains: a replica is ready elsewhere before it stops, if another host has room for it.

use crate::search::story::{Crash, Order, Start, Story, ms};

stories! {
    /// Three replicas that are slow to become ready leave their hosts one after the other.
    drained_replica_is_ready_elsewhere_before_it_stops fails_with DrainedAtOnce {
        Story::cluster(5)
            .seed(2)
            .start(Start::Running)
            .limits("{drain-losses: 0}")
            .service("{name: web, replicas: 5, ready: 3s, stop: 2s}")
            .at("5s").order(Order::Drain(None), [0, 1, 2])
            .settle("60s", [])
    }

    /// The successor's claim is younger and was never ready. It must still not yield to the drained host.
    successor_does_not_yield_to_drained_host fails_with DrainedStays {
        Story::cluster(2)
            .start(Start::Running)
            .service("{name: web, replicas: 1, ready: 1s}")
            .at("5s").order(Order::Drain(None), [0, 1])
            .at("6s").order(Order::Undrain, [1])
            .settle("8s", [])
    }

    /// A replica that fits nowhere else stays until the deadline and then stops anyway.
    drain_deadline_stops_replica_that_fits_nowhere fails_with DeadlineForgotten {
        Story::cluster(3)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 3, cpu-milli: 3000}")
            .at("5s").order(Order::Drain(Some(ms(20_000))), [1])
            .settle("20s", [])
    }

    /// The first successor crashes while it starts the replica.
    drain_loses_nothing_when_successor_crashes fails_with DrainedAtOnce {
        Story::cluster(4)
            .seed(4)
            .start(Start::Running)
            .limits("{drain-losses: 0}")
            .service("{name: web, replicas: 4, ready: 8s}")
            .at("5s").order(Order::Drain(None), [0])
            .at("8s").crash(Crash::Hosts, [1])
            .settle("90s", [])
    }

    /// The successor host is drained too before the replica is ready there. The replica moves to a third host, and
    /// stays on its first host until then.
    drain_loses_nothing_when_successor_is_drained_too fails_with DrainedAtOnce {
        Story::cluster(5)
            .seed(2)
            .start(Start::Running)
            .limits("{drain-losses: 0}")
            .service("{name: web, replicas: 5, ready: 6s, stop: 1s}")
            .service("{name: db, replicas: 2, ready: 1s}")
            .at("5s").order(Order::Drain(None), [0])
            .at("7s").order(Order::Drain(None), [1, 2])
            .settle("120s", [])
    }

    /// A drain is cancelled while a successor starts. Only one of the two instances may stay.
    cancelled_drain_leaves_one_instance fails_with NeitherYields {
        Story::cluster(3)
            .start(Start::Running)
            .limits("{drain-losses: 0}")
            .service("{name: web, replicas: 3, ready: 20s}")
            .at("5s").order(Order::Drain(None), [0, 1])
            .at("12s").order(Order::Undrain, [0, 1])
            .settle("60s", [])
    }

    /// Two hosts are drained, and one is cut off before its replicas are ready elsewhere. The other's drain must still
    /// proceed.
    drain_does_not_wait_for_unreachable_drained_host fails_with DrainedStays {
        Story::cluster(3)
            .seed(1)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 3, rollout: {parallelism: 0, delay: 500ms, order: start-first, on-failure: rollback}}")
            .at("1s").deploy([2])
            .at("12s").order(Order::Drain(None), [0, 1])
            .at("12s")
            .settle("145s", [2, 1])
    }
}
