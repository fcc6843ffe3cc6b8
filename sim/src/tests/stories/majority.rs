//! Majority leases: faults that could let two processes of one replica run at the same time.

use crate::search::story::{Crash, Cut, DiskState, HostFault, Start, Story};

/// A pause, in nanoseconds, that is too short to make the agent stop its replicas at once when it resumes.
const STALL: u64 = 4_500_000_000;
/// A suspension so long that other hosts take over the suspended host's replicas.
const SUSPENDED: u64 = 30_000_000_000;

stories! {
    /// The owner's agent crashes, so only the keeper can stop the process when the lease expires.
    keeper_stops_leased_process_after_agent_crash fails_with KeeperUntold {
        Story::cluster(5)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .service("{name: db, replicas: 5, partition: majority}")
            .at("11s").deploy([0])
            .at("40s").crash(Crash::Agents, [1, 2])
            .at("90s").restart(DiskState::Kept, [1, 2])
            .at("92s")
            .settle("60s", [0, 1, 2, 3, 4])
    }

    /// An owner's agent crashes, and voters restart right after it. They no longer know whom they granted the lease to.
    restarted_voter_waits_out_a_lease_before_granting fails_with BootedVoterGrants {
        Story::cluster(5)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .service("{name: db, replicas: 10, partition: majority}")
            .at("11s").deploy([0])
            .at("40s").crash(Crash::Agents, [0])
            .at("40200ms").crash(Crash::Agents, [1, 2, 3])
            .at("40500ms").restart(DiskState::Kept, [1, 2, 3])
            .at("70s").restart(DiskState::Kept, [0])
            .at("72s")
            .settle("60s", [0, 1, 2, 3, 4])
    }

    /// An owner loses power, and its successors lose their majority. The owner returns with the claims on its disk.
    returning_owner_starts_above_the_epoch_of_its_successor fails_with OldEpochRestarted {
        Story::cluster(5)
            .start(Start::Joined)
            .service("{name: db, replicas: 10, partition: majority}")
            .at("11s").deploy([0])
            .at("90s").crash(Crash::Hosts, [0])
            .at("110s").cut(Cut::Partition, [1, 2])
            .at("130s").heal([])
            .at("130100ms").restart(DiskState::Kept, [0])
            .at("131s")
            .settle("90s", [0, 1, 2, 3, 4])
    }

    /// All voters lose power while no claim shows the last epochs, and return with clocks 15 minutes behind.
    voters_remember_epochs_across_a_power_cut fails_with GrantedEpochsForgotten {
        Story::cluster(3)
            .start(Start::Joined)
            .service("{name: db, replicas: 3, partition: majority}")
            .at("11s").deploy([0])
            .at("60s").scale("db", 0, [0])
            .at("65s").crash(Crash::Hosts, [0, 1, 2])
            .at("65100ms").inject(HostFault::JumpClock(-290_000), [0, 1, 2])
            .at("65200ms").inject(HostFault::JumpClock(-290_000), [0, 1, 2])
            .at("65300ms").inject(HostFault::JumpClock(-290_000), [0, 1, 2])
            .at("67s").restart(DiskState::Kept, [0, 1, 2])
            .at("80s").scale("db", 3, [0])
            .at("81s")
            .settle("60s", [0, 1, 2])
    }

    /// The cluster is partitioned while voters on one side have granted leases to owners on the other.
    granted_lease_excludes_other_owners_during_partition fails_with GrantOverwritten {
        Story::cluster(7)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .service("{name: db, replicas: 7, partition: majority}")
            .at("11s").deploy([0])
            .at("40s").cut(Cut::Partition, [0, 1, 2])
            .at("80s").heal([])
            .settle("60s", [0, 1, 2, 3, 4, 5, 6])
    }

    /// The cluster is partitioned, and each side marks the other down. Neither may replace voters without asking them.
    voters_are_asked_before_they_are_replaced fails_with VotersUnasked {
        Story::cluster(6)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .service("{name: db, replicas: 6, partition: majority}")
            .at("11s").deploy([0])
            .at("40s").cut(Cut::Partition, [0, 1])
            .at("160s").heal([])
            .settle("90s", [0, 1, 2, 3, 4, 5])
    }

    /// An owner pauses while lease replies are on their way to it, and cannot send when it resumes.
    lease_counts_from_request_not_from_reply fails_with LeaseFromReply {
        Story::cluster(7)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .network("{latency: [400ms, 450ms]}")
            .service("{name: db, replicas: 14, partition: majority}")
            .at("11s").deploy([0])
            .at("60s").inject(HostFault::Pause(STALL), [0])
            .at("60500ms").inject(HostFault::Pause(STALL), [1])
            .at("61s").inject(HostFault::Pause(STALL), [2])
            .at("62s").cut(Cut::Mute, [0, 1, 2])
            .at("64550ms").crash(Crash::Agents, [0])
            .at("64600ms").heal([0])
            .at("65050ms").crash(Crash::Agents, [1])
            .at("65100ms").heal([1])
            .at("65550ms").crash(Crash::Agents, [2])
            .at("65600ms").heal([2])
            .at("91s").restart(DiskState::Kept, [0, 1, 2])
            .at("92s")
            .settle("90s", [0, 1, 2, 3, 4, 5, 6])
    }

    /// Hosts that are both voters and owners are suspended, which stops their clocks. Other hosts take over their
    /// replicas. On resuming, they consider their expired leases valid until a voter corrects them. Their processes are
    /// slow to stop.
    suspended_owner_stops_when_voter_reports_lost_lease fails_with LossUnheeded {
        Story::cluster(5)
            .start(Start::Joined)
            .clocks(500, 9_900)
            .service("{name: db, replicas: 10, partition: majority, stop: 8s}")
            .at("11s").deploy([0])
            .at("150s").inject(HostFault::Suspend(SUSPENDED), [1])
            .at("220s").inject(HostFault::Suspend(SUSPENDED), [2])
            .at("260s")
            .settle("60s", [0, 1, 2, 3, 4])
    }
}
