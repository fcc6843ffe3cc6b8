//! Node removal: a removed node may only stop its replicas and exit.

use crate::search::story::{Crash, Cut, DiskState, HostFault, Order, Story, ms};

stories! {
    /// A node is removed and its agent is restarted. The agent exits both times, and no peer talks to the second boot.
    removed_node_cannot_rejoin {
        Story::cluster(5)
            .service("{name: web, replicas: 5}")
            .at("5s").deploy([0])
            .at("15s").order(Order::Remove, [4])
            .at("30s").restart(DiskState::Kept, [4])
            .settle("10s", [])
    }

    /// Two hosts are partitioned while one of them is removed, so the other still treats it as a member. After the
    /// heal, that stale view must not undo the removal.
    partitioned_node_does_not_undo_a_node_removal {
        Story::cluster(6)
            .service("{name: web, replicas: 6}")
            .at("5s").deploy([0])
            .at("15s").cut(Cut::Partition, [4, 5])
            .at("35s").order(Order::Remove, [5])
            .at("45s").heal([])
            .at("100s").restart(DiskState::Kept, [5])
            .settle("10s", [])
    }

    /// The node that receives a removal request crashes before writing it to disk. The request is retried at another
    /// node.
    node_removal_is_retried_after_crash {
        Story::cluster(5)
            .at("15s").order(Order::Remove, [3]).crash(Crash::Agents, [4])
            .settle("30s", [])
    }

    /// The node that receives a removal request has a slow disk and replies that the outcome is unknown. The request is
    /// retried at another node, and the first write later completes without harm.
    node_removal_is_retried_after_timeout {
        Story::cluster(5)
            .at("15s").inject(HostFault::SlowDisk(ms(15_000)), [4]).order(Order::Remove, [3])
            .at("16s").inject(HostFault::SlowDisk(0), [4])
            .settle("30s", [])
    }

    /// Nodes A and B are removed at once, and B receives the request to remove A. All peers reject B before that write
    /// is on B's disk. B's drivers hang, so B lives long enough to acknowledge the write, which no other node ever
    /// receives.
    node_removal_acknowledged_only_by_a_removed_node_is_retried {
        Story::cluster(5)
            .service("{name: web, replicas: 10}")
            .at("5s").deploy([0])
            .at("15s").inject(HostFault::SlowDisk(ms(1_000)), [4]).inject(HostFault::HangDrivers(ms(20_000)), [4])
            .at("15s").order(Order::Remove, [3, 4])
            .settle("30s", [])
    }
}
