//! Names the copies that are behind.

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::view::View;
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
