//! `report.json`: what `--json` prints, and what the page shows beyond it. These field names are stable.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Material;
use super::json::Outcome;
use super::marks::Mark;
use crate::trace::chronicle::{Accusation, Message, Note, Past};
use crate::trace::failover::Failover;
use crate::trace::measure::{Quantiles, seconds};
use crate::trace::recording::{Heat, Recording, Series};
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
    /// What the hosts are called that are numbers below.
    hosts: &'a HostNames,
    series: &'a Series,
    states: &'a Heat,
    failovers: Vec<FailoverTold<'a>>,
    failovers_left_out: u64,
    doubts_left_out: u64,
    slowest: Option<Slowest<'a>>,
    accusations: Vec<AccusationTold>,
    pasts: Vec<PastTold<'a>>,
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
    stays: Vec<StayTold>,
}

#[derive(Serialize)]
struct StayTold {
    host: u32,
    from_s: f64,
    ready_s: Option<f64>,
    to_s: Option<f64>,
}

/// How a replica came back; times count from the death, or from what else had its host lost.
#[derive(Serialize)]
struct FailoverTold<'a> {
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
    notes: Vec<NoteTold<'a>>,
}

impl<'a> FailoverTold<'a> {
    fn of(of: &'a Failover) -> Self {
        let after = |at: Option<Nanos>| at.map(|at| seconds(at.saturating_sub(of.lost)));
        let way = of.way();
        Self {
            replica: of.replica.to_string(),
            from: of.from,
            lost: of.loss.word(),
            to: of.to,
            died_s: seconds(of.lost),
            suspected_s: after(way.suspected),
            known_s: after(way.known),
            failed_s: after(way.failed),
            claimed_s: after(way.claimed),
            back_s: after(way.back),
            started_s: after(way.started),
            ready_s: after(of.ready),
            named_s: after(of.named),
            named_by_all_s: after(of.named_by_all),
            notes: of.notes.iter().map(NoteTold::of).collect(),
        }
    }
}

fn failovers(recording: &Recording) -> Vec<FailoverTold<'_>> {
    recording.chronicle.failovers.all.iter().map(FailoverTold::of).collect()
}

/// The failovers of the run that had the slowest, where another one is shown.
#[derive(Serialize)]
struct Slowest<'a> {
    seed: u64,
    command: String,
    failovers: Vec<FailoverTold<'a>>,
}

#[derive(Serialize)]
struct AccusationTold {
    at_s: f64,
    by: u32,
    about: u32,
}

impl AccusationTold {
    fn of(of: &Accusation) -> Self {
        Self { at_s: seconds(of.at), by: of.by, about: of.about }
    }
}

/// What came before a broken promise of the run that is shown.
#[derive(Serialize)]
struct PastTold<'a> {
    violation: usize,
    at_s: f64,
    hosts: &'a [u32],
    messages: Vec<MessageTold>,
    notes: Vec<NoteTold<'a>>,
}

#[derive(Serialize)]
struct MessageTold {
    from: u32,
    to: u32,
    kind: &'static str,
    sent_s: f64,
    arrives_s: Option<f64>,
}

#[derive(Serialize)]
struct NoteTold<'a> {
    at_s: f64,
    host: u32,
    text: &'a str,
}

impl<'a> NoteTold<'a> {
    fn of(note: &'a Note) -> Self {
        Self { at_s: seconds(note.at), host: note.host, text: &note.text }
    }
}

impl<'a> PastTold<'a> {
    fn of(past: &'a Past) -> Self {
        let message = |m: &Message| MessageTold {
            from: m.from,
            to: m.to,
            kind: m.kind.word(),
            sent_s: seconds(m.sent),
            arrives_s: m.arrives.map(seconds),
        };
        Self {
            violation: past.violation,
            at_s: seconds(past.at),
            hosts: &past.hosts,
            messages: past.messages.iter().map(message).collect(),
            notes: past.notes.iter().map(NoteTold::of).collect(),
        }
    }
}

pub(super) fn text(material: &Material<'_>) -> serde_json::Result<String> {
    let recording = material.recording;
    let times = |of: &super::Distribution| {
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| of.quantile(percent));
        (of.field, Times { samples: of.sorted.len(), quantiles: Quantiles { p50, p90, p99, max } })
    };
    let told = |stay: &Stay| StayTold {
        host: stay.host,
        from_s: seconds(stay.from),
        ready_s: stay.ready.map(seconds),
        to_s: stay.to.map(seconds),
    };
    let document = Document {
        runs: material.outcomes,
        distributions: material.distributions.iter().map(times).collect(),
        shown_seed: material.shown.seed,
        command: material.command(material.shown.seed),
        quiet_from_s: seconds(recording.quiet_from),
        settle_by_s: seconds(recording.settle_by),
        timeline: &material.marks,
        hosts: &recording.names,
        series: &recording.series,
        states: &recording.heat,
        failovers: failovers(recording),
        failovers_left_out: recording.chronicle.failovers.left_out,
        doubts_left_out: recording.chronicle.failovers.doubts.left_out,
        slowest: material.slowest.map(|(outcome, recording)| Slowest {
            seed: outcome.seed,
            command: material.command(outcome.seed),
            failovers: failovers(recording),
        }),
        accusations: recording.chronicle.accusations.iter().map(AccusationTold::of).collect(),
        pasts: recording.chronicle.pasts.iter().map(PastTold::of).collect(),
        placements: material
            .rows
            .iter()
            .map(|(replica, stays)| Placement { replica, stays: stays.iter().map(told).collect() })
            .collect(),
        placements_left_out: recording.stays.of.len() - material.rows.len(),
    };
    serde_json::to_string(&document)
}
