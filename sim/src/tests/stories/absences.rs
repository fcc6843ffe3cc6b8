//! Long absences: a node that returns must not bring deleted data back.

use crate::search::story::{Crash, Cut, DiskState, HostFault, Story};

stories! {
    /// A host is partitioned while a stack is removed and the hour of the removal ends. The others must keep the
    /// tombstone until that host has it.
    tombstone_is_kept_until_partitioned_host_has_it fails_with HourSettledEarly {
        Story::cluster(3)
            .forget("1800s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("1600s").cut(Cut::Partition, [2])
            .at("1650s").remove([0])
            .at("2600s").heal([])
            .settle("60s", [])
    }

    /// A host with a stack on its disk is down until the cluster has forgotten the host and dropped the stack's
    /// tombstone. The host must not restore the stack.
    forgotten_host_does_not_restore_removed_stack {
        Story::cluster(3)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").crash(Crash::Hosts, [2])
            .at("120s").remove([0])
            .at("3000s").restart(DiskState::Kept, [2])
            .settle("60s", [])
    }

    /// Two hosts that hold a stack are partitioned together until the cluster has forgotten both and dropped the
    /// stack's tombstone. The first host to return must not fetch the stack from the other.
    forgotten_host_does_not_sync_from_another_forgotten_host {
        Story::cluster(5)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").cut(Cut::Pairs, [0, 3, 1, 3, 2, 3, 0, 4, 1, 4, 2, 4])
            .at("120s").remove([0])
            .at("3000s").heal([3])
            .at("3090s").heal([])
            .settle("60s", [])
    }

    /// The host that took the deploy is partitioned until it is forgotten. It must drop even the records that it wrote.
    forgotten_host_drops_its_own_writes {
        Story::cluster(5)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([3])
            .at("60s").cut(Cut::Partition, [3])
            .at("120s").remove([0])
            .at("3000s").heal([])
            .settle("60s", [])
    }

    /// All hosts are off for a year. The first to boot has a disk from before a stack's removal, and the others have
    /// dropped that removal's tombstone.
    stale_disk_after_a_year_off_does_not_restore_removed_stack {
        Story::cluster(3)
            .forget("600s")
            .service("{name: web, replicas: 2}")
            .at("12s").deploy([0])
            .at("60s").inject(HostFault::SaveDisk, [0])
            .at("90s").remove([1])
            .at("3000s").crash(Crash::Hosts, [0, 1, 2])
            .at("31539000s").restart(DiskState::Old, [0])
            .at("31539060s").restart(DiskState::Kept, [1, 2])
            .settle("60s", [])
    }
}
