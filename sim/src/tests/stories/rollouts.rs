//! Rollouts: failed versions roll back, canaries wait for promotion, and no node has to coordinate.

use crate::cli::{RunOptions, run};
use crate::search::story::{Crash, Cut, HostFault, RolloutCommand, Same, Start, Story, WireVersion, ms};

/// A slow node removes a service and deploys it again. In between, it gets an earlier deploy's rollout record, whose
/// previous revision the removal deletes.
#[test]
fn deploy_just_after_a_removal_ignores_the_removed_canaries() -> Result<(), Box<dyn std::error::Error>> {
    let seed = 270_105_017_805;
    let options = RunOptions { scenario: "swarm".to_owned(), nodes: Some(20), seeds: seed..=seed, jobs: 1, json: true };
    assert_eq!(run(&options)?[0].violations, []);
    Ok(())
}

stories! {
    /// The second version exits as soon as it starts. The first slot fails, and the service rolls back.
    failed_rollout_rolls_back fails_with RollbackForgotten {
        Story::cluster(5)
            .start(Start::Joined)
            .service("{name: web, replicas: 6, bad-version: 2, rollout: {on-failure: rollback}}")
            .at("1s").deploy([0])
            .at("20s").deploy([1])
            .at("21s")
            .settle("120s", [0, 1, 2, 3, 4])
    }

    /// During the rollback, the node that accepted the bad deploy crashes, and so does a node that ran the bad version.
    rollback_completes_after_deploying_node_crashes fails_with RollbackForgotten {
        Story::cluster(6)
            .seed(4)
            .start(Start::Joined)
            .service("{name: web, replicas: 8, bad-version: 2, rollout: {parallelism: 3, on-failure: rollback}}")
            .at("1s").deploy([0])
            .at("20s").deploy([5])
            .at("20400ms").crash(Crash::Hosts, [5, 3])
            .at("22s")
            .settle("180s", [0, 1, 2, 4])
    }

    /// The new version starts beside the old one and fails. The old one never stops.
    failed_start_first_rollout_rolls_back fails_with RollbackForgotten {
        Story::cluster(5)
            .start(Start::Joined)
            .service("{name: web, replicas: 4, bad-version: 2, rollout: {order: start-first, on-failure: rollback}}")
            .at("1s").deploy([0])
            .at("20s").deploy([1])
            .at("21s").cut(Cut::Partition, [2])
            .at("40s").heal([2])
            .at("41s")
            .settle("120s", [0, 1, 2, 3, 4])
    }

    /// One canary waits for a promotion that never comes.
    rollout_waits_for_canary_promotion fails_with CanaryIgnored {
        Story::cluster(5)
            .start(Start::Joined)
            .service("{name: web, replicas: 6, rollout: {canary: 1}}")
            .at("1s").deploy([0])
            .at("20s").deploy([1])
            .at("30s").crash(Crash::Agents, [1])
            .at("31s")
            .settle("120s", [0, 2, 3, 4])
    }

    /// Two canaries must be ready for five seconds before the other slots follow, but they exit as soon as they start.
    failed_canaries_roll_back_before_other_slots_follow fails_with RollbackForgotten {
        Story::cluster(5)
            .start(Start::Joined)
            .service(
                "{name: web, replicas: 6, bad-version: 2, \
                 rollout: {canary: 2, promote-after: 5s, order: start-first, on-failure: rollback}}",
            )
            .at("1s").deploy([0])
            .at("20s").deploy([1])
            .at("21s").crash(Crash::Processes, [0])
            .at("22s")
            .settle("120s", [0, 1, 2, 3, 4])
    }

    /// Two slots have no room to start the new version beside the old one, so they wait.
    start_first_rollout_waits_for_room fails_with RoomOffByOne {
        Story::cluster(2)
            .start(Start::Joined)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 4, cpu-milli: 1000, rollout: {order: start-first, on-failure: pause}}")
            .at("1s").deploy([1])
            .at("3s").crash(Crash::Hosts, [1])
            .at("20s").deploy([0])
            .at("21s")
            .settle("139500ms", [0])
    }

    /// Version 2 failed, so version 3 rolls out from version 1. A concurrent removal does not know that version 1 is
    /// still needed. Version 3 survives that removal, and version 1 must survive it too.
    previous_revision_survives_concurrent_removal fails_with RemovalForgotten {
        Story::cluster(3)
            .seed(5)
            .start(Start::Cold { within: ms(3000) })
            .capacity(4000, 8192)
            .service(
                "{name: web, replicas: 3, start: 500ms, ready: 2s, stop: 0s, fail-one-in: 10, cpu-milli: 1000, \
                 memory: 32MiB, rollout: {parallelism: 2, monitor: 2s, on-failure: rollback, canary: 1}}",
            )
            .service("{name: db, replicas: 2}")
            .at("5s").deploy(Same([1]))
            .at("7s").deploy(Same([1]))
            .at("8s").remove([2])
            .at("8s").deploy([0])
            .at("8100ms")
            .settle("137500ms", [1])
    }

    /// A deploy rolls out from a version that an undo restored. That version must survive a concurrent removal.
    revision_restored_by_undo_survives_concurrent_removal fails_with CanaryIgnored {
        Story::cluster(3)
            .seed(434)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 2, rollout: {parallelism: 2, monitor: 2s, on-failure: rollback, canary: 1}}")
            .at("1s").deploy(Same([1]))
            .at("1100ms").deploy(Same([1]))
            .at("1200ms").rollout("web", RolloutCommand::Undo { to: None }, [1])
            .at("1300ms").remove([2])
            .at("1300ms").deploy([0])
            .at("1400ms")
            .settle("137500ms", [0])
    }

    /// A node of the next wire version scales during a rollout. That creates no revision, so the rollout still waits
    /// for the canary.
    scaling_makes_no_revision fails_with CanaryIgnored {
        Story::cluster(3)
            .seed(3)
            .start(Start::Joined)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 1, rollout: {delay: 500ms, order: start-first, monitor: 0s, canary: 1}}")
            .at("1s").deploy(Same([2]))
            .at("1100ms").crash(Crash::Agents, [1])
            .at("1100ms").restart_as(WireVersion::NEXT, [1])
            .at("1100ms").deploy([0])
            .at("1200ms").scale("web", 7, [1])
            .at("1300ms")
            .settle("240750ms", [2])
    }

    /// A node of the next wire version merges its scaling with a concurrent deploy. That creates no revision, so the
    /// added slot waits for the canaries.
    merge_of_a_scaling_makes_no_revision {
        Story::cluster(3)
            .seed(10)
            .capacity(4000, 8192)
            .service("{name: web, replicas: 2, rollout: {canary: 2}}")
            .at("1s").deploy([1])
            .at("1100ms").crash(Crash::Hosts, [2])
            .at("1200ms").deploy([0])
            .at("1300ms").crash(Crash::Agents, [0])
            .at("1309ms").restart_as(WireVersion::NEXT, [2])
            .at("1409ms").scale("web", 3, [2])
            .at("1509ms")
            .settle("60s", [0, 2])
    }

    /// A concurrent removal leaves all slots without an owner. A slow node then has the deploy's service and rollout,
    /// but not yet the previous revision.
    slot_behind_canaries_waits_for_the_record_of_its_revision {
        Story::cluster(7)
            .seed(62)
            .start(Start::Joined)
            .network("{latency: loopback, jitter: 1ms}")
            .service("{name: web, replicas: 15, rollout: {canary: 3, parallelism: 0}}")
            .service("{name: a, replicas: 1}")
            .service("{name: b, replicas: 1}")
            .at("5s").deploy([5])
            .at("10s").inject(HostFault::Slow(3000), [0, 1, 3, 4])
            .at("10100ms").remove([4])
            .at("10350ms").deploy([1])
            .at("12s")
            .settle("100s", [0, 1, 2, 3, 4, 5, 6])
    }

    /// The removal is not on disk yet, so the view still has the first version. No record will keep it.
    deploy_just_after_a_removal_has_no_previous_revision {
        Story::cluster(2)
            .seed(270_105_011_458)
            .service("{name: web, replicas: 1, bad-version: 2, rollout: {on-failure: rollback}}")
            .at("100ms").inject(HostFault::SlowDisk(ms(5000)), [1])
            .at("1100ms").deploy([0])
            .at("1200ms").remove([1])
            .at("1300ms").deploy([1])
            .at("1400ms")
            .settle("150s", [1])
    }
}
