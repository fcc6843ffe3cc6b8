//! Preemption: a replica preempts replicas of lower priority, and never those of equal priority.

use crate::search::story::{Crash, Order, Start, Story};

stories! {
    /// Three hosts are full of low-priority replicas when a high-priority replica is added.
    higher_priority_preempts_lower fails_with PreemptionForgotten {
        Story::cluster(3)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .service("{name: bulk, replicas: 9, cpu-milli: 1000, stop: 1s}")
            .service("{name: web, replicas: 0, priority: 5, cpu-milli: 3000}")
            .at("5s").scale("web", 1, [2])
            .settle("20s", [])
    }

    /// Two services of equal priority compete for the last capacity. The one that has it keeps it.
    equal_priority_does_not_preempt fails_with PreemptsItsLike {
        Story::cluster(4)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .service("{name: bulk, replicas: 4, priority: 5, cpu-milli: 3000, start: 2s, ready: 3s, stop: 1s}")
            .service("{name: web, replicas: 0, priority: 5, cpu-milli: 3000, start: 2s, ready: 3s, stop: 1s}")
            .at("5s").scale("web", 4, [0])
            .settle("30s", [])
    }

    /// A host fails. Its high-priority replica preempts lower-priority ones elsewhere, which then wait.
    failover_preempts_the_lowest_priority fails_with PreemptionForgotten {
        Story::cluster(3)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .service("{name: db, replicas: 3, priority: 9, cpu-milli: 2000}")
            .service("{name: web, replicas: 3, priority: 3, cpu-milli: 1500, stop: 3s}")
            .at("5s").crash(Crash::Hosts, [1])
            .settle("60s", [0, 2])
    }

    /// One plan uses the remaining room for one replica and finds none for a second. The second replica must be planned
    /// again without any further event.
    unplaced_replica_is_planned_again_and_preempts fails_with PreemptionForgotten {
        Story::cluster(2)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 4, priority: 9, cpu-milli: 1000}")
            .service("{name: db, replicas: 8, priority: 3, cpu-milli: 50}")
            .at("5s").crash(Crash::Hosts, [1])
            .settle("60s", [0])
    }

    /// A high-priority replica has waited a long time when three hosts are uncordoned. Each could preempt for it, but
    /// only one may.
    long_waiting_replica_preempts_on_only_one_host fails_with LadderRestarted {
        Story::cluster(3)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .limits("{gaps: 1}")
            .service("{name: bulk, replicas: 3, cpu-milli: 3000}")
            .service("{name: web, replicas: 0, priority: 5, cpu-milli: 3000}")
            .at("5s").order(Order::Cordon, [0, 1, 2])
            .at("6s").scale("web", 1, [2])
            .at("30s").order(Order::Uncordon, [0, 1, 2])
            .settle("30s", [])
    }
}
