//! Decides what goes from a target, and in which order. A backup goes before the points that it names.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::invariant::Invariant::WholeBackups;
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{GroupId, StoredPoint};

use super::summary::Catalog;

/// One deletion at a target. It needs the lock, and each earlier one must have succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Deletion {
    /// Deletes these backups, and the records and images that no other uses.
    Backups(Vec<String>),
    /// Deletes these points of a group, and the packs that no other uses.
    Points(GroupId, Vec<String>),
    /// Deletes all files of a group.
    Repository(GroupId),
}

/// The content of a target, as read under its lock.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// Its backups.
    pub catalog: Catalog,
    /// The snapshots of each group, by their ids.
    pub points: BTreeMap<GroupId, BTreeMap<String, StoredPoint>>,
}

/// Plans to delete the backups `ids`, and then the points that no backup names. Unless it `sweeps`, a group in `live`
/// keeps the packs with which its interrupted upload can go on.
///
/// # Errors
/// The plan would break a backup, which is a bug.
pub fn plan_deletions(
    stored: Stored,
    ids: &[String],
    live: &BTreeSet<GroupId>,
    sweeps: bool,
) -> Result<Vec<Deletion>, Violation> {
    let Stored { catalog, points } = stored;
    let mut plan = Vec::from_iter((sweeps || !ids.is_empty()).then(|| Deletion::Backups(ids.to_vec())));
    // A backup that cannot be read may name any point.
    if catalog.unreadable.iter().any(|id| !ids.contains(id)) {
        return Ok(plan);
    }

    let since = catalog.known_since();
    let mut named = catalog.list_points(ids);
    for (group, all) in points {
        let kept = named.remove(&group).unwrap_or_default();
        let is_unused = |(id, point): &(&String, &StoredPoint)| match point {
            _ if kept.contains(*id) => false,
            StoredPoint::Own(at) => since.is_some_and(|since| since <= *at),
            StoredPoint::Damaged => true,
            StoredPoint::Other => false,
        };
        let unused: Vec<String> = all.iter().filter(is_unused).map(|(id, _)| id.clone()).collect();

        let sweeps = sweeps || (kept.is_empty() && !live.contains(&group));
        // The data of a kept point that is missing stays too, because `restic recover` can find it.
        let has_all = kept.iter().all(|id| all.contains_key(id));
        if sweeps && kept.is_empty() && unused.len() == all.len() {
            plan.push(Deletion::Repository(group));
        } else if has_all && (sweeps || !unused.is_empty()) {
            plan.push(Deletion::Points(group, unused));
        }
    }

    if planted(Bug::PointsGoBeforeBackup) {
        plan.reverse();
    }
    check_plan(&catalog, &plan)?;
    Ok(plan)
}

/// Asserts that each backup has its points, wherever the plan is interrupted.
fn check_plan(catalog: &Catalog, plan: &[Deletion]) -> Result<(), Violation> {
    let mut named = catalog.list_points(&[]);
    for deletion in plan {
        let is_named = match deletion {
            Deletion::Backups(ids) => {
                named = catalog.list_points(ids);
                false
            }
            Deletion::Points(group, ids) => named.get(group).is_some_and(|it| ids.iter().any(|id| it.contains(id))),
            Deletion::Repository(group) => named.contains_key(group),
        };
        WholeBackups.check(!is_named, "no backup names a point that goes")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::time::Wall;
    use serde_json::json;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    /// A target with one backup of the moment 100, which names the snapshot `named`.
    fn store(points: &[(&str, StoredPoint)]) -> Stored {
        let part = json!({"group": 1, "snapshot": "named", "at": 100, "bytes": 0, "roots": {}});
        let summary = json!({
            "cluster": "a", "at": 100, "known_since": 100, "stacks": [], "parts": [part], "faults": [], "left_out": [],
        });
        let points = points.iter().map(|(id, point)| ((*id).to_owned(), *point)).collect();
        Stored { catalog: Catalog::parse(vec![("backup".into(), Some(summary))]), points: [(GROUP, points)].into() }
    }

    const fn own(id: &str, at: u64) -> (&str, StoredPoint) {
        (id, StoredPoint::Own(Wall(at)))
    }

    #[test]
    fn point_stays_if_it_is_named_foreign_or_older_than_all_known_backups() {
        let stored = store(&[own("named", 100), own("old", 99), own("unused", 100), ("restic", StoredPoint::Other)]);
        assert_eq!(
            plan_deletions(stored, &[], &[].into(), false).expect("a plan"),
            [Deletion::Points(GROUP, vec!["unused".into()])]
        );
    }

    #[test]
    fn repository_goes_after_its_last_backup() {
        let ids = vec!["backup".to_owned()];
        let plan = plan_deletions(store(&[own("named", 100)]), &ids, &[].into(), false).expect("a plan");
        assert_eq!(plan, [Deletion::Backups(ids), Deletion::Repository(GROUP)]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "WholeBackups")]
    fn plan_that_deletes_a_repository_before_its_backup_panics() {
        let plan = [Deletion::Repository(GROUP), Deletion::Backups(vec!["backup".to_owned()])];
        let _ = check_plan(&store(&[own("named", 100)]).catalog, &plan);
    }

    #[test]
    fn nothing_goes_while_a_summary_is_unreadable_or_a_named_point_is_missing() {
        let mut damaged = store(&[own("named", 100), own("unused", 100)]);
        damaged.catalog.unreadable.push("damaged".into());
        for stored in [damaged, store(&[own("unused", 100)])] {
            assert_eq!(plan_deletions(stored, &[], &[].into(), false).expect("a plan"), []);
        }
    }
}
