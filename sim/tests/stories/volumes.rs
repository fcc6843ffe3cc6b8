//! Volumes: what mounts one waits for the host that has its data, and of two that have begun it one remains.

use dunlin_sim::search::story::{Crash, Cut, DiskFate, Order, Start, Story};

/// Replicas that mount a volume, on such hosts before the beginning.
fn db(replicas: u32, on: &str) -> String {
    let data = r#"{"attribute": "volume._data", "op": "Equal", "value": "here"}"#;
    format!("{{name: db, replicas: {replicas}, on: [{on}], spec: {{\"constraints\": [{data}]}}}}")
}

stories! {
    /// The host with the data dies. What mounts it runs nowhere else, and nobody holds that against the others.
    data_that_is_away_is_waited_for {
        Story::flock(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .service("{name: web, replicas: 3}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("60s")
            .settle("60s", [0, 2, 3])
    }

    /// It comes back, and everything runs there again.
    data_that_returns_is_used_again {
        Story::flock(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .at("5s").crash(Crash::Hosts, [1])
            .at("60s").restart(DiskFate::Kept, [1])
            .settle("120s", [])
    }

    /// It does not come back, and is removed for good. Nobody begins without the data, nor is that held against anybody.
    data_of_a_removed_host_is_waited_for {
        Story::flock(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .service("{name: web, replicas: 3}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("30s").order(Order::Remove, [1])
            .at("60s")
            .settle("60s", [0, 2, 3])
    }

    /// Two sides of a cut are both told to run what mounts a volume that is nowhere yet. Each makes one.
    of_two_homes_one_remains {
        Story::flock(4)
            .start(Start::Running)
            .service(&db(0, ""))
            .at("5s").cut(Cut::Apart, [2, 3])
            .at("20s").scale("db", 2, [0, 2])
            .at("90s").heal([])
            .settle("120s", [])
    }
}
