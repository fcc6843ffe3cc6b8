//! Two wire versions in one cluster.

use crate::search::story::{Crash, DiskState, Order, Story, WireVersion};

stories! {
    /// A node of the next version writes records that the others do not understand, then fails. The others must keep
    /// them across a restart.
    records_of_unknown_kind_survive_a_restart fails_with UnknownForgotten {
        Story::cluster(4)
            .service("{name: web, replicas: 2}")
            .at("10s").crash(Crash::Agents, [0])
            .at("11s").restart_as(WireVersion::NEXT, [0])
            .at("15s").deploy([0])
            .at("20s").crash(Crash::Hosts, [0])
            .at("21s").crash(Crash::Agents, [1, 2, 3])
            .at("22s").restart(DiskState::Kept, [1, 2, 3])
            .at("40s")
            .settle("60s", [1, 2, 3])
    }

    /// The deploy replaces a record with unknown fields. The scaling edits that deploy before it is on the disk.
    scaling_just_after_an_own_deploy_drops_no_fields {
        Story::cluster(2)
            .seed(1)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 1, rollout: {parallelism: 3, delay: 500ms, on-failure: rollback}}")
            .at("200ms").restart_as(WireVersion::NEXT, [0])
            .at("300ms").deploy([0])
            .at("400ms").deploy([1])
            .at("400ms").scale("web", 2, [1])
            .at("500ms")
            .settle("127680ms", [0])
    }

    /// An agent is upgraded and then downgraded. Peers must ignore the version that its earlier boot declared.
    downgraded_node_gets_frames_of_its_current_version fails_with OldBootSpokenTo {
        Story::cluster(3)
            .at("10s").crash(Crash::Agents, [0, 1])
            .at("11s").restart_as(WireVersion::NEXT, [0, 1])
            .at("25s").crash(Crash::Agents, [1])
            .at("26s").restart_as(WireVersion::CURRENT, [1])
            .settle("60s", [])
    }

    /// A node of the next version cordons a host. A node of the current version does not know all fields of that
    /// record, so it must not delete the record as empty.
    uncordon_keeps_unknown_fields fails_with EditDropsFields {
        Story::cluster(2)
            .seed(3)
            .capacity(4000, 8192)
            .faults_may_miss()
            .at("100ms").restart_as(WireVersion::NEXT, [1])
            .at("200ms").order(Order::Cordon, [0])
            .at("300ms").crash(Crash::Agents, [1])
            .at("400ms").order(Order::Uncordon, [0])
            .at("500ms")
            .settle("124120ms", [0])
    }
}
