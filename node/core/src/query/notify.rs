//! Lists the notification targets, and the problems in the form that the notifier watches.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{NotifyFormat, ProblemSummary};
use dunlin_gossip::time::{Wall, millis};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ProblemRow, SubjectKind, problems};
use crate::contract::{ProblemReason, Severity, Sighting};
use crate::engine::Node;
use crate::notify::targets;
use crate::text::node_name;

/// The most bytes of each text of a notified problem. One problem then fits into the shortest message, Discord's.
const MAX_FIELD: usize = 400;

/// A row of `GET /v1/notify`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NotifyRow {
    /// The target's name.
    pub name: String,
    /// `webhook`, `ntfy`, `slack`, `discord` or `heartbeat`.
    pub format: String,
    /// The scheme and the host of its URL. The rest is secret.
    pub url: String,
    /// How long a problem must last, or the period of a heartbeat, in milliseconds.
    pub interval_ms: u64,
    /// True if it gets no warnings.
    pub errors_only: bool,
    /// When it was added, in milliseconds since 1970.
    pub since_ms: u64,
    /// `unused` before the first delivery; then `ok` or `failing`.
    pub state: String,
    /// How many problems it knows of that have not ended.
    pub open: usize,
    /// How many beginnings and ends of problems it has yet to get.
    pub waiting: usize,
    /// The node that sends next, if it is alive; null before the first delivery.
    pub sender: Option<String>,
    /// When it last accepted a message, in milliseconds since 1970; null for a heartbeat.
    pub delivered_ms: Option<u64>,
    /// Why the last delivery failed; null unless it is `failing`.
    pub error: Option<String>,
}

/// All notification targets, by name.
#[must_use]
pub fn notify_targets(node: &Node) -> Vec<NotifyRow> {
    let state = node.gossip().state();
    let mut rows = Vec::new();
    for (name, target) in targets::all(state) {
        let status = targets::status(state, &name);
        let failure = status.as_ref().and_then(|status| status.failure.as_ref());
        let incidents = targets::incidents(state, &name);
        let open = incidents.values().filter(|incident| incident.is_announced && incident.ended.is_none()).count();
        let word = match (&status, failure) {
            (None, _) => "unused",
            (Some(_), None) => "ok",
            (Some(_), Some(_)) => "failing",
        };
        rows.push(NotifyRow {
            name,
            format: target.format.as_str().to_string(),
            url: target.shown_url,
            interval_ms: millis(target.interval),
            errors_only: target.is_errors_only,
            since_ms: target.since.0,
            state: word.to_string(),
            open,
            waiting: incidents.len() - open,
            sender: status.as_ref().map(|status| node_name(node.view(), status.sender)),
            delivered_ms: status.as_ref().and_then(|status| status.delivered).map(|at| at.0),
            error: failure.map(|failure| failure.error.clone()),
        });
    }
    rows
}

/// One problem for each target whose deliveries fail.
pub(super) fn failing_targets(node: &Node) -> Vec<ProblemRow> {
    let state = node.gossip().state();
    let mut rows = Vec::new();
    for (name, target) in targets::all(state) {
        let Some(failure) = targets::status(state, &name).and_then(|status| status.failure) else { continue };
        let what = if target.format == NotifyFormat::Heartbeat { "heartbeats" } else { "messages" };
        rows.push(ProblemRow {
            node: Some(node_name(node.view(), failure.node)),
            remedy: format!("dunlin notify test {name}"),
            since_ms: Some(failure.since.0),
            ..ProblemRow::new(
                &ProblemReason::NotifyFailed,
                SubjectKind::Target,
                name,
                format!("gets no {what}: {}", failure.error),
            )
        });
    }
    rows
}

/// The current problems, worst first, as the answer to a `NotifyCommand::ListProblems`.
#[must_use]
pub fn sightings(node: &Node, wall: Wall) -> Vec<Sighting> {
    // `restarted` only recalls a crash that is over, and that crash was a problem of its own.
    let current = problems(node, wall).into_iter().filter(|row| !row.has_reason(ProblemReason::Restarted));
    let mut all = Vec::new();
    for row in current {
        let other_states = list_other_states(&row);
        let sighting = to_sighting(row);
        all.extend(other_states.into_iter().map(|key| Sighting { key, is_certain: false, ..sighting.clone() }));
        all.push(sighting);
    }
    all
}

/// The keys of the problems into which this one turns and back. Their incidents stay open while it lasts, because a
/// service that goes from unhealthy to crashed is not mended.
fn list_other_states(row: &ProblemRow) -> Vec<u64> {
    let codes =
        [ProblemReason::Unhealthy, ProblemReason::Crashed, ProblemReason::CrashLoop].map(|reason| reason.code());
    let Some(subject) = row.key.strip_prefix(&row.reason).filter(|_| codes.contains(&&*row.reason)) else {
        return Vec::new();
    };
    codes.iter().filter(|code| **code != row.reason).map(|code| hash64(format!("{code}{subject}").as_bytes())).collect()
}

fn to_sighting(row: ProblemRow) -> Sighting {
    // After its boot, a node suspects the nodes that are down. Their incidents must stay open meanwhile.
    let suspected = row.key.strip_prefix(ProblemReason::NodeSuspect.code());
    let key = suspected.map_or_else(|| row.key.clone(), |node| format!("{}{node}", ProblemReason::NodeDown.code()));
    let text = shorten(&row.describe());
    let is_error = row.severity() == Some(Severity::Error);
    Sighting {
        key: hash64(key.as_bytes()),
        since: row.since_ms.map(Wall),
        is_certain: suspected.is_none(),
        is_effect: row.caused_by.is_some(),
        problem: ProblemSummary {
            reason: row.reason,
            is_error,
            kind: row.kind,
            subject: shorten(&row.subject),
            text,
            remedy: shorten(&row.remedy),
        },
    }
}

/// Makes one line of limited length.
fn shorten(text: &str) -> String {
    let (kept, rest) = text.split_at(text.floor_char_boundary(MAX_FIELD));
    kept.replace(char::is_control, " ") + if rest.is_empty() { "" } else { "..." }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_a_workload_becomes_one_short_line() {
        assert_eq!(shorten("a\nerror: b\x1b[0m"), "a error: b [0m");
        assert_eq!(shorten(&format!("a{}", "ü".repeat(300))), format!("a{}...", "ü".repeat(199)));
    }
}
