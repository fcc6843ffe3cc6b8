//! P14: each point and each backup that is listed can be restored, and a history reaches back a week.

use dunlin_gossip::model::{GroupId, OldData, Point, PointKind};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::Kind;

use super::Broken;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;

const PROMISE: &str = "p14-restore";
const WEEK: Duration = Duration::from_hours(7 * 24);

/// Checks the points that a host is about to delete by itself.
pub(crate) fn check_expiry(world: &mut World, no: HostNo, group: GroupId, ids: &[String]) {
    let now = world.data.read_calendar(world.now);
    let points = world.store(no).list_points(group);
    let is_old = |point: &Point| point.saved_at.plus(WEEK) <= now;
    let oldest_left = points.iter().find(|point| point.kind == PointKind::Hourly && !ids.contains(&point.id));
    let may_go = |point: &Point| match (point.kind, oldest_left) {
        (PointKind::SetAside, _) => false,
        (PointKind::Last, _) | (PointKind::Hourly, None) => is_old(point),
        (PointKind::Hourly, Some(oldest)) => oldest.at <= point.at || is_old(oldest),
    };

    if let Some(point) = points.iter().find(|point| ids.contains(&point.id) && !may_go(point)) {
        let what = format!("host {no} deletes {point:?}, which a week of history needs");
        world.violation(PROMISE, Subjects::of_hosts([no]).with_topic("expiry"), what);
    }
}

/// Checks that the bucket has all points that its backups name. Runs after each request.
pub(crate) fn check_backups(world: &mut World) {
    let bucket = &world.data.bucket;
    let mut parts = bucket.backups.iter().flat_map(|(id, summary)| summary.parts.iter().map(move |part| (id, part)));
    let lacking = parts.find(|(_, it)| bucket.points.get(&it.group).is_none_or(|all| !all.contains_key(&it.snapshot)));
    if let Some((id, part)) = lacking {
        let what = format!("the backup of {id} is listed, and its point of group {} is gone", part.group);
        world.violation(PROMISE, Subjects::default().with_topic("backup"), what);
    }
}

/// Checks that each point which a problem names exists and stays, and that a target has a complete backup.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Ok(()) };
    let broken = |detail| Err(Broken { invariant: PROMISE, about: Subjects::default(), detail });
    for old in node.gossip().state().of_kind(Kind::OLD_DATA).filter_map(|(_, record)| record.read_as::<OldData>()) {
        if let Some((no, id)) = world.by_id.get(&old.node).zip(old.point.as_ref())
            && world.is_managed(*no)
            && world.store(*no).points.get(id).is_none_or(|saved| saved.point.kind != PointKind::SetAside)
        {
            return broken(format!("a problem names a point that host {no} does not keep: {old:?}"));
        }
    }

    let mut complete = world.data.bucket.backups.values().filter(|summary| summary.faults.is_empty());
    let has_data = complete.any(|summary| node.view().volumes().keys().any(|name| summary.find_part(name).is_some()));
    if !node.view().backup_targets().is_empty() && !has_data {
        return broken("the bucket has no complete backup".to_owned());
    }
    Ok(())
}
