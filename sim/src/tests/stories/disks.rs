//! Durability: a node writes to disk before it replies, gossips or starts a process.

use crate::search::story::{Crash, DiskState, HostFault, Start, Story};

stories! {
    /// A new node is cut off before it has copied anything. It knows no services, so it needs no network.
    new_node_without_copy_or_services_needs_no_rules {
        (1..=8).try_for_each(|seed| {
            Story::cluster(2)
                .seed(seed)
                .start(Start::Joined)
                .service_network("{hosts: 100%}")
                .at("1s").crash(Crash::Hosts, [1])
                .at("1100ms").restart(DiskState::Lost, [1])
                .at("1200ms")
                .settle("90s", [1])
        })
    }

    /// The only node with the whole state is lost before the new nodes have copied it.
    new_nodes_get_subnets_without_a_full_copy {
        (1..=8).try_for_each(|seed| {
            Story::cluster(4)
                .seed(seed)
                .start(Start::Joined)
                .service_network("{hosts: 100%}")
                .service("{name: web, replicas: 4, port: 80}")
                .faults_may_miss()
                .at("10s").crash(Crash::Hosts, [1, 2, 3])
                .at("11s").restart(DiskState::Lost, [1, 2, 3])
                .at("11s").inject(HostFault::Slow(3_000), [0])
                .at("11050ms").crash(Crash::Hosts, [0])
                .at("40s").deploy([1])
                .settle("90s", [])
        })
    }

    /// A write must be on disk before the operator gets the acknowledgement.
    write_is_on_disk_before_it_is_acknowledged fails_with AcknowledgedAtOnce {
        Story::cluster(1)
            .start(Start::Joined)
            .at("1s").deploy([0])
            .at("1100ms")
            .settle("120s", [0])
    }

    /// A node's own record must be on disk before it is sent to others, so that a crash cannot lose it.
    own_record_is_on_disk_before_it_is_sent fails_with ToldBeforeDisk {
        Story::cluster(1)
            .start(Start::Joined)
            .at("1s").deploy([0])
            .at("1100ms")
            .settle("120s", [0])
    }

    /// A claim must be on disk before its process starts. Otherwise the process has no known owner after a crash.
    a_claim_is_journaled_before_the_start fails_with ClaimsUnjournaled {
        Story::cluster(1)
            .start(Start::Joined)
            .service("{name: web, replicas: 1}")
            .at("1s").deploy([0])
            .at("1100ms")
            .settle("120s", [0])
    }

    /// The only agent crashes. After the restart it must load the desired state from disk.
    restarted_agent_loads_desired_state_from_disk fails_with BootForgetsDesired {
        Story::cluster(1)
            .start(Start::Joined)
            .service("{name: web, replicas: 1}")
            .at("1s").deploy([0])
            .at("2s").crash(Crash::Agents, [0])
            .at("2100ms")
            .settle("120s", [0])
    }
}
