//! Who runs what: room, surplus, and scaling down.

use dunlin_sim::search::story::{Crash, Cut, Order, Same, Start, Story};

stories! {
    /// Two hosts take over the same replicas behind a cut. When it heals, one of each pair must yield.
    of_two_owners_one_yields fails_with NeitherYields {
        Story::flock(4)
            .seed(3)
            .service("{name: web, replicas: 4}")
            .at("5s").deploy([0])
            .at("15s").cut(Cut::Apart, [2, 3])
            .at("60s")
            .settle("120s", [0, 1, 2, 3])
    }

    /// A host that is full by one unit takes one more.
    room_is_exact fails_with RoomOffByOne {
        Story::flock(2)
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

    /// What is stopping still uses its host: a new version that starts beside it must have room of its own.
    what_stops_still_counts fails_with StoppingNotCounted {
        Story::flock(1)
            .start(Start::Joined)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 3, stop: 4s, cpu-milli: 1000, memory: 256MiB}")
            .at("1s").deploy([0])
            .at("5s").remove([0])
            .at("5500ms").deploy([0])
            .at("6s")
            .settle("120s", [0])
    }

    /// Three replicas become two: the third ends.
    scaling_down_ends_the_highest fails_with ScaleDownLeavesOne {
        Story::flock(2)
            .start(Start::Joined)
            .service("{name: web, replicas: 3}")
            .at("1s").deploy([1])
            .at("1100ms").scale("web", 2, [1])
            .at("1200ms")
            .settle("120s", [0])
    }

    /// A slot has claims at two old revisions, and the rollout to the third waits for want of room: one of them stays.
    of_two_old_revisions_one_yields fails_with NeitherYields {
        Story::flock(8)
            .seed(2)
            .start(Start::Joined)
            .capacity(4_000, 8_192)
            .service("{name: web, replicas: 9, start: 500ms, ready: 400ms, fail-one-in: 10, cpu-milli: 1000, memory: 256MiB}")
            .at("100ms").crash(Crash::Hosts, [2])
            .at("7875ms").deploy([3])
            .at("7975ms").deploy(Same([7]))
            .at("8075ms").cut(Cut::Apart, [0])
            .at("10574ms").deploy(Same([6]))
            .at("11574ms")
            .settle("172290ms", [7, 0])
    }

    /// Two replicas wait long for room on two full hosts, which have it at about the same moment. Each takes one: if one had
    /// both, nothing would be left when its processes are killed.
    room_that_was_waited_for_is_shared {
        Story::flock(2)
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

    /// The same where no host may take anything for a while. Each hears first that the other one may again.
    hosts_that_may_take_work_again_share_what_waited {
        Story::flock(2)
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
