//! Lists the targets of backups, and their problems.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{BackupStatus, BackupTarget, Retention};
use dunlin_gossip::time::Wall;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackupTargetState, ProblemRow, SubjectKind};
use crate::contract::ProblemReason;
use crate::data::backup::coverage::{self, Coverage};
use crate::data::backup::schedule;
use crate::data::deploy::host_paths::{HOME_REMEDY, list_left_behind};
use crate::data::standby::advice::advise_on_exclusion;
use crate::engine::Node;
use crate::text::node_name;
use crate::view::View;

/// A row of `GET /v1/backup-targets`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BackupTargetRow {
    /// The target's name.
    pub name: String,
    /// Its path or URL.
    pub location: String,
    /// The node on whose host the path is; null for a bucket.
    pub node: Option<String>,
    /// The cron expression.
    pub schedule: String,
    /// Its time zone.
    pub timezone: String,
    /// The backups that stay, such as `3 last, 7 daily`.
    pub keep: String,
    /// The most bytes that each node sends to it in a second, or 0 for no limit.
    #[serde(default)]
    pub upload_limit: u64,
    /// The time of the last complete backup (milliseconds since 1970).
    pub last_ms: Option<u64>,
    /// When the next run is due (milliseconds since 1970).
    pub next_ms: Option<u64>,
    /// The size of all backups together.
    pub stored_bytes: u64,
    /// `damaged`, `failed`, `late`, `running`, `new` or `ok`.
    pub state: String,
    /// Its problems, as sentences for people.
    pub problems: Vec<String>,
    /// The data and images that backups lack, each with the reason.
    pub left_out: Vec<String>,
}

/// All targets, in the order of their names.
#[must_use]
pub fn backup_targets(node: &Node, wall: Wall) -> Vec<BackupTargetRow> {
    let view = node.view();
    let row = |(name, target): (&String, &BackupTarget)| {
        let status = schedule::read_status(node.gossip().state(), name, wall);
        let problems = of_target(view, name, target, &status, wall);
        let state = match problems.first() {
            Some(worst) if worst.has_reason(ProblemReason::BackupDamaged) => BackupTargetState::Damaged,
            Some(worst) if worst.has_reason(ProblemReason::BackupLate) => BackupTargetState::Late,
            Some(_) => BackupTargetState::Failed,
            None if status.running_on.is_some() => BackupTargetState::Running,
            None if status.completed.is_none() => BackupTargetState::New,
            None => BackupTargetState::Ok,
        };
        BackupTargetRow {
            name: name.clone(),
            location: target.location.clone(),
            node: target.node.map(|node| node_name(view, node)),
            schedule: target.calendar.to_string(),
            timezone: target.zone.to_string(),
            keep: describe_retention(target.keep),
            upload_limit: target.upload_limit,
            last_ms: status.completed.map(|at| at.0),
            next_ms: schedule::find_next_run(target, &status).map(|at| at.0),
            stored_bytes: status.stored_bytes,
            state: state.to_string(),
            problems: problems.into_iter().map(|row| row.text).collect(),
            left_out: coverage::list_left_out(view),
        }
    };
    view.backup_targets().iter().map(row).collect()
}

fn describe_retention(Retention { last, hourly, daily, weekly, monthly }: Retention) -> String {
    let rules = [(last, "last"), (hourly, "hourly"), (daily, "daily"), (weekly, "weekly"), (monthly, "monthly")];
    let used = rules.into_iter().filter(|(count, _)| *count > 0);
    used.map(|(count, word)| format!("{count} {word}")).collect::<Vec<_>>().join(", ")
}

pub(super) fn problems(node: &Node, wall: Wall) -> Vec<ProblemRow> {
    let view = node.view();
    let mut rows = Vec::new();
    for (name, target) in view.backup_targets() {
        rows.extend(of_target(view, name, target, &schedule::read_status(node.gossip().state(), name, wall), wall));
    }
    if view.backup_targets().is_empty() {
        return rows;
    }
    for (volume, coverage) in coverage::judge_all(view) {
        let Coverage::Missing(why) = coverage else { continue };
        let text = format!("is in no backup: {why}");
        let row = ProblemRow::new(&ProblemReason::NotBackedUp, SubjectKind::Volume, volume.to_string(), text);
        let remedy = match view.find_exclusion(volume) {
            Some(_) => advise_on_exclusion(view, volume),
            None => format!("dunlin volume protect standby {volume} # or: off"),
        };
        rows.push(ProblemRow { remedy, ..row });
    }
    for volume in coverage::list_uncopied(view).iter().filter(|volume| !coverage::is_declined(view, volume)) {
        let text = "is in no backup: a file server has it, or each host or replica has its own".to_string();
        let row = ProblemRow::new(&ProblemReason::NotBackedUp, SubjectKind::Volume, volume.to_string(), text);
        let mut services = view.services().iter();
        let remedy = match services.any(|(key, it)| list_left_behind(&key.stack, &it.service).contains(&volume.0)) {
            true => HOME_REMEDY.to_string(),
            false => format!("dunlin volume protect off {volume} # if it needs no backup by dunlin"),
        };
        rows.push(ProblemRow { remedy, ..row });
    }
    rows
}

/// The problems of one target, worst first.
fn of_target(view: &View, name: &str, target: &BackupTarget, status: &BackupStatus, wall: Wall) -> Vec<ProblemRow> {
    let row = |reason, text, remedy| ProblemRow {
        remedy,
        ..ProblemRow::new(&reason, SubjectKind::Backup, name.to_string(), text)
    };
    let run_now = format!("dunlin backup now {name}");
    let mut rows = Vec::new();
    if let Some(damage) = &status.damage {
        let remedy = format!("dunlin backup check {name}");
        rows.push(row(ProblemReason::BackupDamaged, format!("is damaged: {damage}"), remedy));
    }
    if let Some(error) = &status.error {
        rows.push(row(ProblemReason::BackupFailed, format!("has failed: {error}"), run_now));
    } else if let Some(due) = schedule::find_missed_run(target, status, wall) {
        let why = match target.node.or(status.running_on) {
            Some(node) if !view.is_up(node) => format!("{} is down", node_name(view, node)),
            Some(node) if status.running_on.is_some() => format!("it still runs on {}", node_name(view, node)),
            _ => "no node has begun it".to_string(),
        };
        let late = row(ProblemReason::BackupLate, format!("is late: {why}"), "dunlin backup ls".to_string());
        rows.push(ProblemRow { since_ms: Some(due.0), ..late });
    }
    rows
}
