//! Decides whether a takeover would help the visitors of a public application.
//!
//! Visitors reach a route or a public port through any entry, wherever its replicas run. So a takeover from an entry
//! needs another entry. Without one, the lease would only let an outage at another site stop a healthy server.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataGroup, ProtectionLevel, VolumeName};

use crate::view::View;

/// True if a takeover of a group must wait for another entry, and the cluster has none.
pub(super) fn is_on_only_entry(view: &View, group: &DataGroup) -> bool {
    view.sites().candidates().keys().all(|node| *node == group.home) && needs_other_entry(view, group)
}

/// True if a takeover of a group must wait for another entry, and each is down or selected by `is_gone`.
pub(crate) fn lacks_live_entry(view: &View, group: &DataGroup, is_gone: impl Fn(NodeId) -> bool) -> bool {
    let is_left = |node: NodeId| node != group.home && (node == view.me() || view.is_up(node)) && !is_gone(node);
    !view.sites().candidates().keys().copied().any(is_left) && needs_other_entry(view, group)
}

/// True if a group is on an entry and belongs to a public application. A volume's own level `failover` overrides that,
/// because the application may also have users in the standby's network.
fn needs_other_entry(view: &View, group: &DataGroup) -> bool {
    if !view.sites().is_entry(group.home) || planted(Bug::OnlyEntryArmed) {
        return false;
    }
    let has_own_failover = |name: &VolumeName| {
        view.copies.protections.get(&Some(name.clone())).is_some_and(|it| it.level == ProtectionLevel::Failover)
    };
    if group.members.keys().any(has_own_failover) {
        return false;
    }

    let services = view.data_set(group.home, group.members.keys()).services;
    services.iter().any(|key| view.is_public_at(&key.stack, group.home))
}
