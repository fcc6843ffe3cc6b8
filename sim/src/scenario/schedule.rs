//! The `schedule` key of a cron service. It has the same keys as in a Compose file, and times are in UTC.

use dunlin_core::jobs::cron::parse;
use dunlin_gossip::model::{Cron, Job, MissedPolicy, Overlap};
use dunlin_gossip::time::Duration;

use super::notation::{quoted, time};
use super::yaml::Value;
use crate::world::queue::Nanos;

/// Parses `{cron: "* * * * *", overlap: forbid, missed: skip, deadline: 30s, history: 2}`.
pub(super) fn read(value: Value<'_>) -> Result<Cron, String> {
    let mut map = value.map()?.check_keys("cron, overlap, missed, deadline, history")?;
    let at = map.require("cron")?;
    let calendar = parse(&at.text()?).map_err(|fault| at.error(&format!("{}; {}", fault.what, fault.remedy)))?;
    let usual = Cron::of(calendar, Job::default());
    Ok(Cron {
        overlap: map.optional("overlap", usual.overlap, |v| {
            let text = v.text()?;
            let all = [Overlap::Allow, Overlap::Forbid, Overlap::Replace];
            all.into_iter().find(|o| o.as_str() == text).ok_or_else(|| v.error("must be allow, forbid or replace"))
        })?,
        missed: map.optional("missed", usual.missed, |v| {
            let text = v.text()?;
            let all = [MissedPolicy::Skip, MissedPolicy::RunOnce];
            all.into_iter().find(|m| m.as_str() == text).ok_or_else(|| v.error("must be skip or run-once"))
        })?,
        deadline: map.optional("deadline", None, |v| v.time().map(|t| Some(Duration::from_nanos(t))))?,
        history: map.optional("history", usual.history, |v| {
            u16::try_from(v.number()?).map_err(|_| v.error("must be a number of runs"))
        })?,
        ..usual
    })
}

/// Formats a schedule in the syntax that [`read`] accepts.
pub(super) fn text(cron: &Cron) -> String {
    let usual = Cron::of(cron.calendar, Job::default());
    let mut parts = vec![format!("cron: {}", quoted(&cron.calendar.to_string()))];
    let mut part = |differs: bool, text: String| parts.extend(differs.then_some(text));
    part(cron.overlap != usual.overlap, format!("overlap: {}", cron.overlap.as_str()));
    part(cron.missed != usual.missed, format!("missed: {}", cron.missed.as_str()));
    if let Some(deadline) = cron.deadline {
        part(true, format!("deadline: {}", time(Nanos::try_from(deadline.as_nanos()).unwrap_or(Nanos::MAX))));
    }
    part(cron.history != usual.history, format!("history: {}", cron.history));
    format!("{{{}}}", parts.join(", "))
}
