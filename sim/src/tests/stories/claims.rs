//! Claims: capacity, duplicate claims and scaling down.

use crate::search::story::{Crash, Cut, Order, Same, Start, Story};

stories! {
    /// Both sides of a partition claim the same replicas. When it heals, one claim of each pair must yield.
    one_of_two_claims_yields_after_partition_heals fails_with NeitherYields {
        Story::cluster(4)
            .seed(3)
            .service("{name: web, replicas: 4}")
            .at("5s").deploy([0])
            .at("15s").cut(Cut::Partition, [2, 3])
            .at("60s")
            .settle("120s", [0, 1, 2, 3])
    }

    /// A host must not claim a replica that exceeds its capacity by one unit.
    host_never_exceeds_its_capacity fails_with RoomOffByOne {
        Story::cluster(2)
            .seed(2)
            .start(Start::Joined)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 1}")
            .service("{name: db, replicas: 2, ready: 0s, stop: 1s, cpu-milli: 1000, memory: 256MiB}")
            .service("{name: queue, replicas: 2, start: 5ms, ready: 2s, stop: 1s, cpu-milli: 1000, memory: 32MiB}")
            .at("1s").deploy([1])
            .at("1100ms")
            .settle("120s", [0])
    }

    /// A stopping replica still uses its host's capacity, so a new version needs room of its own.
    stopping_replica_counts_against_capacity fails_with StoppingNotCounted {
        Story::cluster(1)
            .start(Start::Joined)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 3, stop: 4s, cpu-milli: 1000, memory: 256MiB}")
            .at("1s").deploy([0])
            .at("5s").remove([0])
            .at("5500ms").deploy([0])
            .at("6s")
            .settle("120s", [0])
    }

    /// Scaling from three replicas to two stops the third.
    scaling_down_stops_the_highest_slot fails_with ScaleDownLeavesOne {
        Story::cluster(2)
            .start(Start::Joined)
            .service("{name: web, replicas: 3}")
            .at("1s").deploy([1])
            .at("1100ms").scale("web", 2, [1])
            .at("1200ms")
            .settle("120s", [0])
    }

    /// A slot has two claims at stale revisions, and the rollout of the third revision waits. Only one claim may stay.
    one_of_two_claims_at_stale_revisions_yields fails_with NeitherYields {
        Story::cluster(8)
            .seed(131)
            .start(Start::Joined)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 9, start: 500ms, ready: 400ms, fail-one-in: 10, cpu-milli: 1000, memory: 256MiB}")
            .at("100ms").crash(Crash::Hosts, [2])
            .at("7875ms").deploy([3])
            .at("7975ms").deploy(Same([7]))
            .at("8075ms").cut(Cut::Partition, [0])
            .at("10574ms").deploy(Same([6]))
            .at("11574ms")
            .settle("172290ms", [7, 0])
    }

    /// Two replicas wait for room on two full hosts, which get room at about the same time. Each host must take one. If
    /// one host had both, killing its processes would leave the service with none.
    waiting_replicas_spread_when_room_is_freed {
        Story::cluster(2)
            .start(Start::Running)
            .capacity(4_000, 8_192)
            .limits("{dark: 0s, duplicate: 0s}")
            .service("{name: bulk, replicas: 2, cpu-milli: 3000, stop: 1s}")
            .service("{name: web, replicas: 0, cpu-milli: 1500}")
            .at("5s").scale("web", 2, [0])
            .at("20s").scale("bulk", 0, [1])
            .at("30s").crash(Crash::Processes, [0])
            .at("40s").crash(Crash::Processes, [1])
            .settle("30s", [])
    }

    /// Two replicas wait while both hosts are cordoned. Each host first hears that the other is uncordoned. Each must
    /// take one replica.
    waiting_replicas_spread_after_uncordon {
        Story::cluster(2)
            .start(Start::Joined)
            .limits("{dark: 0s, duplicate: 0s}")
            .service("{name: web, replicas: 2}")
            .at("5s").order(Order::Cordon, [0, 1])
            .at("10s").deploy([0])
            .at("25s").order(Order::Uncordon, [0, 1])
            .at("35s").crash(Crash::Processes, [0])
            .at("45s").crash(Crash::Processes, [1])
            .settle("30s", [])
    }
}
