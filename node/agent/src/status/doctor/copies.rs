//! Names the copies that are behind, and warns if this host's containers could not use data that arrives.

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::view::View;
use dunlin_drivers::Drivers;
use dunlin_gossip::model::CopyState;

use super::check;

/// Returns a warning for each group whose copy is behind, with the cause that its home reports.
pub(super) fn check_copies(view: &View) -> impl Iterator<Item = CheckRow> {
    let groups = view.data_groups().values().filter(|group| view.is_up(group.home));
    groups.filter_map(|group| {
        let CopyState::Behind { why, .. } = &group.state else { return None };
        let seen = format!("the copy of {} is behind: {why}", group.members.keys().next()?);
        Some(check("copies", Verdict::Warn, seen, "`dunlin volume ls` shows the age of each copy"))
    })
}

/// Podman labels a volume only when it creates it, and a copy has no labels.
pub(crate) async fn check_selinux(drivers: &Drivers) -> Option<CheckRow> {
    let mode = tokio::fs::read_to_string("/sys/fs/selinux/enforce").await.ok()?;
    judge_selinux(&mode, drivers.is_engine_podman())
}

fn judge_selinux(mode: &str, is_podman: bool) -> Option<CheckRow> {
    let seen = "with Podman and SELinux, containers cannot use a volume after a move, takeover or restore";
    let remedy = "keep data in folders that are mounted with `:z`, or use Docker";
    (is_podman && mode.trim() == "1").then(|| check("selinux", Verdict::Warn, seen, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_podman_with_enforcing_selinux_causes_a_warning() {
        assert!(judge_selinux("1", true).is_some());
        assert!(judge_selinux("0", true).is_none());
        assert!(judge_selinux("1", false).is_none());
    }
}
