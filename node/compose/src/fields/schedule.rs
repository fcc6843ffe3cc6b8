//! `x-dunlin.schedule`: when a job runs, and what happens to a run that overlaps another or was missed.

use alloc::format;

use dunlin_core::dates;
use dunlin_core::jobs::cron;
use dunlin_gossip::model::{Calendar, Cron, Job, MissedPolicy, Overlap, ZoneName};

use super::amounts::positive_duration;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};
use crate::tree::Kind;
use crate::value::{Value, quoted};

/// A placeholder for an invalid calendar, which avoids follow-up errors.
const REFUSED: Calendar = Calendar {
    minutes: 1,
    hours: 1,
    days: u32::MAX,
    months: u16::MAX,
    weekdays: u8::MAX,
    either: false,
    floats: false,
};

/// Reads a schedule: a cron expression, or a mapping with `cron` and options.
pub(super) fn schedule(value: &Value<'_>, log: &mut Log<'_>) -> Cron {
    let mut cron = Cron::of(REFUSED, Job::default());
    if !matches!(value.node.kind, Kind::Map(_)) {
        cron.calendar = calendar(value, log);
        return cron;
    }
    let Some(fields) = Fields::read(&schema::SCHEDULE, value, log) else { return cron };
    match fields.get("cron") {
        Some(at) => cron.calendar = calendar(at, log),
        None => value.error(log, "the schedule has no 'cron'", "add one, as in cron: '30 3 * * *'"),
    }
    if let Some(at) = fields.get("timezone") {
        cron.zone = zone(at, log);
    }
    if let Some(at) = fields.get("overlap") {
        cron.overlap = overlap(at, log);
    }
    if let Some(at) = fields.get("missed") {
        cron.missed = missed(at, log);
    }
    cron.deadline = fields.get("deadline").and_then(|v| positive_duration(v, log));
    if let Some(at) = fields.get("history") {
        cron.history = at.number(log, 1, Cron::MAX_HISTORY.into()).and_then(|n| u16::try_from(n).ok()).unwrap_or(1);
    }
    cron
}

fn calendar(value: &Value<'_>, log: &mut Log<'_>) -> Calendar {
    let Some(text) = value.text(log, "write a cron expression between quotes, as in '30 3 * * *'") else {
        return REFUSED;
    };
    cron::parse(text).unwrap_or_else(|error| {
        value.error(log, format!("{}: {}", quoted(text), error.what), error.remedy);
        REFUSED
    })
}

fn zone(value: &Value<'_>, log: &mut Log<'_>) -> ZoneName {
    let remedy = "write an IANA time zone, as in Europe/Berlin, or leave it out for UTC";
    let Some(text) = value.text(log, remedy) else { return ZoneName::UTC };
    dates::zone(text).unwrap_or_else(|| {
        value.error(log, format!("there is no time zone {}", quoted(text)), remedy);
        ZoneName::UTC
    })
}

fn overlap(value: &Value<'_>, log: &mut Log<'_>) -> Overlap {
    let remedy = "write allow (the default), forbid (skip the new run) or replace (stop the old run)";
    let Some(text) = value.text(log, remedy) else { return Overlap::Allow };
    let all = [Overlap::Allow, Overlap::Forbid, Overlap::Replace];
    all.into_iter().find(|overlap| overlap.as_str() == text).unwrap_or_else(|| {
        value.error(log, format!("{} is not a valid overlap policy", quoted(text)), remedy);
        Overlap::Allow
    })
}

fn missed(value: &Value<'_>, log: &mut Log<'_>) -> MissedPolicy {
    let remedy = "write run-once (the default: catch up on the last missed run) or skip";
    let Some(text) = value.text(log, remedy) else { return MissedPolicy::RunOnce };
    [MissedPolicy::Skip, MissedPolicy::RunOnce].into_iter().find(|missed| missed.as_str() == text).unwrap_or_else(
        || {
            value.error(log, format!("{} is not a valid policy for missed runs", quoted(text)), remedy);
            MissedPolicy::RunOnce
        },
    )
}
