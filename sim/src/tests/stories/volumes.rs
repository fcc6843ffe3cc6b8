//! Volumes: a replica waits for the home of its volume, and only one of two concurrent homes remains.

use crate::search::story::{Crash, Cut, DiskState, Order, Start, Story};

/// Returns a service that mounts a volume and initially runs on the hosts `on`.
fn db(replicas: u32, on: &str) -> String {
    let data = r#"{"attribute": "volume._data", "op": "Equal", "value": "here"}"#;
    format!("{{name: db, replicas: {replicas}, on: [{on}], spec: {{\"constraints\": [{data}]}}}}")
}

stories! {
    /// The volume's home crashes. Its replicas run nowhere else, which breaks no promise.
    replica_waits_for_crashed_home {
        Story::cluster(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .service("{name: web, replicas: 3}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("60s")
            .settle("60s", [0, 2, 3])
    }

    /// The volume's home crashes and returns, and its replicas run there again.
    replica_runs_again_when_home_returns {
        Story::cluster(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .at("5s").crash(Crash::Hosts, [1])
            .at("60s").restart(DiskState::Kept, [1])
            .settle("120s", [])
    }

    /// The volume's home crashes and is removed. No replica starts without the data, which breaks no promise.
    replica_waits_after_home_is_removed {
        Story::cluster(4)
            .start(Start::Running)
            .service(&db(2, "1, 1"))
            .service("{name: web, replicas: 3}")
            .at("5s").crash(Crash::Hosts, [1])
            .at("30s").order(Order::Remove, [1])
            .at("60s")
            .settle("60s", [0, 2, 3])
    }

    /// Both sides of a partition scale up a service whose volume has no home yet, so each side creates one.
    one_home_remains_after_partition_heals {
        Story::cluster(4)
            .start(Start::Running)
            .service(&db(0, ""))
            .at("5s").cut(Cut::Partition, [2, 3])
            .at("20s").scale("db", 2, [0, 2])
            .at("90s").heal([])
            .settle("120s", [])
    }
}
