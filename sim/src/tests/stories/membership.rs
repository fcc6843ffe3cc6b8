//! Membership: failure detection, false positives and recovery from partitions.

use crate::search::story::{Crash, Cut, DiskState, HostFault, Start, Story, ms, percent};

stories! {
    /// A node goes silent permanently. The suspicion must time out, or its replica is never taken over.
    suspicion_ends_in_down fails_with SuspicionTimerLost {
        Story::cluster(2)
            .seed(2)
            .service("{name: web, replicas: 1}")
            .at("5s").deploy([0])
            .at("13s")
            .settle("120s", [0])
    }

    /// A record that a push missed is repaired only when root hashes are compared.
    sync_repairs_a_missed_push fails_with SyncSkipped {
        Story::cluster(2)
            .seed(3003)
            .at("100ms")
            .settle("120s", [1, 0])
    }

    /// All hosts are so slow that a deploy takes a minute, and replies wait unread for longer than a suspicion lasts.
    /// Only the host that crashes may be declared down.
    overloaded_hosts_declare_only_a_crashed_one_down fails_with SuspicionsIgnoreLag {
        Story::cluster(20)
            .start(Start::Joined)
            .service("{name: web, replicas: 180, cpu-milli: 10, memory: 16MiB}")
            .limits("{false-positives: 0}")
            .at("10s").inject(HostFault::Slow(3_000), Vec::from_iter(0..20))
            .at("12s").deploy([0])
            .at("16s").crash(Crash::Hosts, [7])
            .settle("150s", [])
    }

    /// One host can send but not receive. It must suspect itself. If it marked the others down, they would have to
    /// renew their identities.
    deaf_host_marks_no_peer_down fails_with SelfNeverSuspected {
        Story::cluster(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0, renewals: 1}")
            .at("5s").cut(Cut::Deaf, [1])
            .at("35s").heal([1])
            .settle("60s", [])
    }

    /// 20 % of all packets are lost, and 80 % of one host's. A node that is suspected as a result must refute it.
    node_refutes_suspicion_caused_by_packet_loss fails_with RefutationDropped {
        Story::cluster(8)
            .start(Start::Running)
            .network("{loss: 20%}")
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("5s").cut(Cut::Lossy(percent(80)), [1])
            .at("65s").heal([1])
            .settle("60s", [])
    }

    /// Two hosts pause for 30 s just as they suspect others, which recover at once. On resuming, they must read the
    /// queued replies before they mark any node down.
    paused_node_reads_queued_replies_before_marking_peers_down fails_with StallUnnoticed {
        Story::cluster(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("10s").cut(Cut::Mute, [2, 3, 4])
            .at("11600ms").inject(HostFault::Pause(ms(30_000)), [0, 1])
            .at("11700ms").heal([])
            .settle("60s", [])
    }

    /// An agent restarts within half a second. Its host refuses packets meanwhile, but its replicas must not move.
    quick_agent_restart_moves_no_replicas fails_with RestartWindowSkipped {
        Story::cluster(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 0, abandoned: 0, false-positives: 0}")
            .at("10s").crash(Crash::Agents, [1])
            .at("10500ms").restart(DiskState::Kept, [1])
            .settle("60s", [])
    }

    /// All agents crash and restart together. None was up earlier and all hold the same state, so none waits for a
    /// better-informed peer, and new replicas start at once.
    agents_that_restart_together_schedule_at_once {
        Story::cluster(5)
            .start(Start::Running)
            .service("{name: web, replicas: 5}")
            .at("20s").crash(Crash::Agents, [0, 1, 2, 3, 4])
            .at("21s").restart(DiskState::Kept, [0, 1, 2, 3, 4])
            .at("24s").scale("web", 8, [0])
            .settle("5s", [])
    }

    /// A host restarts with a disk and a clock from before its last boot. It must continue at a higher generation than
    /// that boot.
    stale_disk_is_detected fails_with OldDiskUnnoticed {
        Story::cluster(4)
            .service("{name: web, replicas: 8}")
            .at("12s").deploy([0])
            .at("18s").inject(HostFault::SaveDisk, [1])
            .at("20s").crash(Crash::Hosts, [1])
            .at("25s").restart(DiskState::Kept, [1])
            .at("40s").crash(Crash::Hosts, [1])
            .at("45s").restart(DiskState::OldWithSlowClock, [1])
            .settle("60s", [])
    }

    /// A host pauses repeatedly and loses its two replicas once. Replicas that other hosts lose must not move to it.
    a_flapping_host_gets_no_new_work fails_with FlapsForgotten {
        Story::cluster(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").inject(HostFault::Pause(ms(20_000)), [1])
            .at("55s").inject(HostFault::Pause(ms(20_000)), [1])
            .at("98s").crash(Crash::Hosts, [2])
            .at("110s").inject(HostFault::Pause(ms(20_000)), [1])
            .at("145s").restart(DiskState::Kept, [2])
            .settle("60s", [])
    }

    /// After its first pause, a host already gets no new replicas. The other host crashes once the pause no longer
    /// counts as lag, because a node that lags would hold back anyway.
    host_that_paused_once_gets_no_new_work fails_with FlapsForgotten {
        Story::cluster(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").inject(HostFault::Pause(ms(20_000)), [1])
            .at("58s").crash(Crash::Hosts, [2])
            .at("70s").inject(HostFault::Pause(ms(20_000)), [1])
            .settle("60s", [])
    }

    /// A host whose agent crashed gets no new replicas, so the restarted agent must know about the crash.
    host_whose_agent_crashed_gets_no_new_work fails_with FlapsForgotten {
        Story::cluster(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{surplus-moves: 2}")
            .at("15s").crash(Crash::Agents, [1])
            .at("25s").restart(DiskState::Kept, [1])
            .at("40s").crash(Crash::Hosts, [2])
            .at("55s").crash(Crash::Agents, [1])
            .at("65s").restart(DiskState::Kept, [1])
            .settle("60s", [])
    }

    /// A host crashes. Other nodes confirm the first suspicion, and its replicas are ready elsewhere within seconds.
    crashed_host_fails_over_within_seconds fails_with ConfirmationsIgnored, NackForgotten {
        Story::cluster(4)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{failover: 7s, surplus-moves: 0, false-positives: 0}")
            .at("15s").crash(Crash::Hosts, [1])
            .settle("30s", [])
    }

    /// Two hosts cannot reach each other for a minute, but all others reach both. No node is marked down and nothing
    /// moves.
    severed_pair_causes_no_false_positives {
        Story::cluster(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::Pairs, [0, 1])
            .at("80s").heal([])
            .settle("30s", [])
    }

    /// The link between two hosts fails in one direction for a minute. Neither host is marked down.
    one_way_link_failure_causes_no_false_positives {
        Story::cluster(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::HalfPairs, [0, 1])
            .at("80s").heal([])
            .settle("30s", [])
    }

    /// Two pairs of hosts cannot reach each other for 20 s out of every 40.
    flapping_links_cause_no_false_positives {
        Story::cluster(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12}")
            .limits("{false-positives: 0, renewals: 0, surplus-moves: 0}")
            .at("20s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("40s").heal([])
            .at("60s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("80s").heal([])
            .at("100s").cut(Cut::Pairs, [0, 1, 2, 3])
            .at("120s").heal([])
            .settle("30s", [])
    }

    /// One host is unreachable for 20 s out of every 40. Each of its two replicas moves at most twice.
    replicas_of_intermittently_unreachable_host_move_at_most_twice {
        Story::cluster(6)
            .start(Start::Running)
            .service("{name: web, replicas: 12, cpu-milli: 100, memory: 64MiB}")
            .limits("{surplus-moves: 4}")
            .at("15s").cut(Cut::FlipFlop { on: ms(20_000), off: ms(20_000), times: 4 }, [1])
            .settle("45s", [])
    }

    /// Each side of a partition marked the other down long ago and no longer probes it. They must still reconnect.
    long_partition_heals fails_with HealingTimerLost {
        Story::cluster(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .at("10s").cut(Cut::Partition, [0, 1, 2])
            // Lost members are also dialled occasionally. No such dial falls in the 30 s after this heal.
            .at("75s").heal([])
            .settle("30s", [])
    }

    /// Each side of a partition has marked the other down. After the heal, no node may accept those reports unverified.
    down_reports_are_verified_after_partition_heals fails_with HearsayBelieved {
        Story::cluster(8)
            .start(Start::Running)
            .service("{name: web, replicas: 8}")
            .limits("{false-positives: 0}")
            .at("10s").cut(Cut::Partition, [0, 1, 2])
            .at("40s").heal([])
            .settle("60s", [])
    }
}
