//! Serializes `report.json`: the output of `--json` plus the data behind the page. These field names are stable.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ReportInput;
use super::json::Outcome;
use super::marks::Mark;
use crate::trace::failover::Failover;
use crate::trace::measure::{Quantiles, seconds};
use crate::trace::recording::{HeatMap, Recording, Series};
use crate::trace::run_log::{Causes, FalsePositive, Message, Note};
use crate::trace::stays::Stay;
use crate::world::host_names::HostNames;
use crate::world::queue::Nanos;

#[derive(Serialize)]
struct Document<'a> {
    runs: &'a [Outcome],
    distributions: BTreeMap<&'static str, Times>,
    shown_seed: u64,
    command: String,
    quiet_from_s: f64,
    settle_by_s: f64,
    timeline: &'a [Mark],
    /// The names of the hosts. All other fields refer to hosts by number.
    hosts: &'a HostNames,
    series: &'a Series,
    states: &'a HeatMap,
    failovers: Vec<FailoverJson<'a>>,
    failovers_left_out: u64,
    doubts_left_out: u64,
    slowest: Option<Slowest<'a>>,
    accusations: Vec<FalsePositiveJson>,
    #[serde(rename = "pasts")]
    causes: Vec<CausesJson<'a>>,
    placements: Vec<Placement<'a>>,
    placements_left_out: usize,
}

#[derive(Serialize)]
struct Times {
    samples: usize,
    #[serde(flatten)]
    quantiles: Quantiles,
}

#[derive(Serialize)]
struct Placement<'a> {
    replica: &'a str,
    stays: Vec<StayJson>,
}

#[derive(Serialize)]
struct StayJson {
    host: u32,
    from_s: f64,
    ready_s: Option<f64>,
    to_s: Option<f64>,
}

/// One failover. `died_s` is the time at which the host was lost, and the steps count from there.
#[derive(Serialize)]
struct FailoverJson<'a> {
    replica: String,
    from: u32,
    lost: &'static str,
    to: Option<u32>,
    died_s: f64,
    suspected_s: Option<f64>,
    known_s: Option<f64>,
    failed_s: Option<f64>,
    claimed_s: Option<f64>,
    back_s: Option<f64>,
    started_s: Option<f64>,
    ready_s: Option<f64>,
    named_s: Option<f64>,
    named_by_all_s: Option<f64>,
    notes: Vec<NoteJson<'a>>,
}

impl<'a> FailoverJson<'a> {
    fn of(of: &'a Failover) -> Self {
        let after = |at: Option<Nanos>| at.map(|at| seconds(at.saturating_sub(of.lost)));
        let attempt = of.attempt();
        Self {
            replica: of.replica.to_string(),
            from: of.from,
            lost: of.loss.word(),
            to: of.to,
            died_s: seconds(of.lost),
            suspected_s: after(attempt.suspected),
            known_s: after(attempt.known),
            failed_s: after(attempt.failed),
            claimed_s: after(attempt.claimed),
            back_s: after(attempt.back),
            started_s: after(attempt.started),
            ready_s: after(of.ready),
            named_s: after(of.named),
            named_by_all_s: after(of.named_by_all),
            notes: of.notes.iter().map(NoteJson::of).collect(),
        }
    }
}

fn failovers(recording: &Recording) -> Vec<FailoverJson<'_>> {
    recording.run_log.failovers.all.iter().map(FailoverJson::of).collect()
}

/// The failovers of the run with the slowest failover, if that is not the shown run.
#[derive(Serialize)]
struct Slowest<'a> {
    seed: u64,
    command: String,
    failovers: Vec<FailoverJson<'a>>,
}

#[derive(Serialize)]
struct FalsePositiveJson {
    at_s: f64,
    by: u32,
    about: u32,
}

impl FalsePositiveJson {
    fn of(of: &FalsePositive) -> Self {
        Self { at_s: seconds(of.at), by: of.by, about: of.about }
    }
}

/// The causes of one broken promise of the shown run.
#[derive(Serialize)]
struct CausesJson<'a> {
    violation: usize,
    at_s: f64,
    hosts: &'a [u32],
    messages: Vec<MessageJson>,
    notes: Vec<NoteJson<'a>>,
}

#[derive(Serialize)]
struct MessageJson {
    from: u32,
    to: u32,
    kind: &'static str,
    sent_s: f64,
    arrives_s: Option<f64>,
}

#[derive(Serialize)]
struct NoteJson<'a> {
    at_s: f64,
    host: u32,
    text: &'a str,
}

impl<'a> NoteJson<'a> {
    fn of(note: &'a Note) -> Self {
        Self { at_s: seconds(note.at), host: note.host, text: &note.text }
    }
}

impl<'a> CausesJson<'a> {
    fn of(causes: &'a Causes) -> Self {
        let message = |m: &Message| MessageJson {
            from: m.from,
            to: m.to,
            kind: m.kind.word(),
            sent_s: seconds(m.sent),
            arrives_s: m.arrives.map(seconds),
        };
        Self {
            violation: causes.violation,
            at_s: seconds(causes.at),
            hosts: &causes.hosts,
            messages: causes.messages.iter().map(message).collect(),
            notes: causes.notes.iter().map(NoteJson::of).collect(),
        }
    }
}

pub(super) fn text(input: &ReportInput<'_>) -> serde_json::Result<String> {
    let recording = input.recording;
    let times = |of: &super::Distribution| {
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| of.quantile(percent));
        (of.field, Times { samples: of.sorted.len(), quantiles: Quantiles { p50, p90, p99, max } })
    };
    let to_json = |stay: &Stay| StayJson {
        host: stay.host,
        from_s: seconds(stay.from),
        ready_s: stay.ready.map(seconds),
        to_s: stay.to.map(seconds),
    };
    let document = Document {
        runs: input.outcomes,
        distributions: input.distributions.iter().map(times).collect(),
        shown_seed: input.shown.seed,
        command: input.command(input.shown.seed),
        quiet_from_s: seconds(recording.quiet_from),
        settle_by_s: seconds(recording.settle_by),
        timeline: &input.marks,
        hosts: &recording.names,
        series: &recording.series,
        states: &recording.heat,
        failovers: failovers(recording),
        failovers_left_out: recording.run_log.failovers.left_out,
        doubts_left_out: recording.run_log.failovers.suspicions.left_out,
        slowest: input.slowest.map(|(outcome, recording)| Slowest {
            seed: outcome.seed,
            command: input.command(outcome.seed),
            failovers: failovers(recording),
        }),
        accusations: recording.run_log.accusations.iter().map(FalsePositiveJson::of).collect(),
        causes: recording.run_log.causes.iter().map(CausesJson::of).collect(),
        placements: input
            .rows
            .iter()
            .map(|(replica, stays)| Placement { replica, stays: stays.iter().map(to_json).collect() })
            .collect(),
        placements_left_out: recording.stays.of.len() - input.rows.len(),
    };
    serde_json::to_string(&document)
}
