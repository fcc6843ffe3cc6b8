//! Chooses the node that makes a target's backups, and their times.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{BackupStatus, BackupTarget, Cron, Job};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::RecordId;

use crate::dates::Dates;
use crate::view::View;
use crate::view::headers::live_headers;

/// The pause after a failed run. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_mins(1);
const LONGEST_PAUSE: Duration = Duration::from_hours(1);
/// A backup is late once the next one is due, but within these bounds.
const SHORTEST_GRACE: Duration = Duration::from_mins(2);
const LONGEST_GRACE: Duration = Duration::from_hours(2);
/// A time that lies further ahead comes from a wrong clock.
const MAX_AHEAD: Duration = Duration::from_mins(5);

/// The status of a target. After a partition, the side with the latest backup counts, and the damage that either found.
#[must_use]
pub fn read_status(state: &State, name: &str, now: Wall) -> BackupStatus {
    let records = state.upcoming(&RecordId::backup_status(name));
    let all = || records.iter().filter_map(|record| Some((record.read_as::<BackupStatus>()?, record.hlc())));
    let (mut status, _) = all().max_by_key(|(status, hlc)| (status.completed, *hlc)).unwrap_or_default();
    status.damage = status.damage.or_else(|| all().find_map(|(other, _)| other.damage));
    for time in [&mut status.completed, &mut status.attempted] {
        time.take_if(|at| *at > now.plus(MAX_AHEAD));
    }
    status
}

/// The node that works on a target: the host of its folder, the node that has begun a run, or else the live node with
/// the lowest id. After failures the live nodes take turns, because one of them may not reach the bucket.
#[must_use]
pub fn choose_coordinator(view: &View, target: &BackupTarget, status: &BackupStatus) -> NodeId {
    let able: Vec<NodeId> = live_headers(view).map(|(node, _)| node).filter(|node| view.can_store(*node)).collect();
    let next = || able.get((status.attempts as usize).checked_rem(able.len())?).copied();
    let running = status.running_on.filter(|node| able.contains(node));
    target.node.or(running).or_else(next).unwrap_or_else(|| view.me())
}

fn find_date_after(target: &BackupTarget, at: Wall) -> Option<Wall> {
    let dates = Dates::of(&Cron { zone: target.zone, ..Cron::of(target.calendar, Job::default()) })?;
    Some(Wall(dates.after(at.0 / 1_000)?.saturating_mul(1_000)))
}

/// When the next run is due. A target that is new or has changed gets one at once.
#[must_use]
pub fn find_next_run(target: &BackupTarget, status: &BackupStatus) -> Option<Wall> {
    let Some(last) = status.attempted else { return Some(target.since) };
    let pause = |doublings: u32| FIRST_PAUSE.saturating_mul(1 << doublings.min(16)).min(LONGEST_PAUSE);
    let retry = status.attempts.checked_sub(1).map(|doublings| last.plus(pause(doublings)));
    find_date_after(target, last).into_iter().chain(retry).min()
}

/// When the backup was due that should have been complete by now, if there is one.
pub(crate) fn find_missed_run(target: &BackupTarget, status: &BackupStatus, now: Wall) -> Option<Wall> {
    let due = status.completed.map_or(Some(target.since), |last| find_date_after(target, last))?;
    let period = find_date_after(target, due).map_or(LONGEST_GRACE, |next| next.distance(due));
    (due.plus(period.clamp(SHORTEST_GRACE, LONGEST_GRACE)) <= now).then_some(due)
}

/// The targets for which this node should begin a run, unless it works on them already.
#[must_use]
pub fn list_due(view: &View, state: &State, now: Wall) -> Vec<String> {
    let is_due = |(name, target): &(&String, &BackupTarget)| {
        let status = read_status(state, name, now);
        choose_coordinator(view, target, &status) == view.me()
            && (status.attempted.is_none() || find_next_run(target, &status).is_some_and(|at| at <= now))
    };
    view.backup_targets().iter().filter(is_due).map(|(name, _)| name.clone()).collect()
}
