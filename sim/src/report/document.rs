//! The content of `report.json`: the output of `--json` plus the data behind the page. These field names are stable.
//! The terminal view reads these types back.

use std::borrow::Cow;
use std::collections::BTreeMap;

use dunlin_gossip::collect::CollectOrdered;
use serde::{Deserialize, Serialize};

use super::ReportInput;
use super::json::Outcome;
use super::marks::Mark;
use crate::trace::failover::Failover;
use crate::trace::measure::seconds;
use crate::trace::recording::{HeatMap, Recording, Series};
use crate::trace::run_log::{Causes, FalsePositive, Message, Note};
use crate::trace::stays::Stay;
use crate::world::host_names::HostNames;
use crate::world::queue::Nanos;

#[derive(Serialize, Deserialize)]
pub(super) struct Document<'a> {
    pub(super) runs: Cow<'a, [Outcome]>,
    pub(super) distributions: BTreeMap<String, Times>,
    pub(super) shown_seed: u64,
    pub(super) command: String,
    pub(super) quiet_from_s: f64,
    pub(super) settle_by_s: f64,
    pub(super) timeline: Vec<Mark>,
    /// The names of the hosts. All other fields refer to hosts by number.
    pub(super) hosts: HostNames,
    pub(super) series: Series,
    pub(super) states: HeatMap,
    pub(super) failovers: Vec<FailoverJson>,
    pub(super) failovers_left_out: u64,
    pub(super) doubts_left_out: u64,
    pub(super) slowest: Option<Slowest>,
    pub(super) accusations: Vec<FalsePositiveJson>,
    #[serde(rename = "pasts")]
    pub(super) causes: Vec<CausesJson>,
    pub(super) placements: Vec<Placement>,
    pub(super) placements_left_out: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Times {
    pub(super) samples: usize,
    pub(super) p50: Option<f64>,
    pub(super) p90: Option<f64>,
    pub(super) p99: Option<f64>,
    pub(super) max: Option<f64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Placement {
    pub(super) replica: String,
    pub(super) stays: Vec<StayJson>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StayJson {
    pub(super) host: u32,
    pub(super) from_s: f64,
    pub(super) ready_s: Option<f64>,
    pub(super) to_s: Option<f64>,
}

/// One failover. `died_s` is the time at which the host was lost, and the steps count from there.
#[derive(Serialize, Deserialize)]
pub(super) struct FailoverJson {
    pub(super) replica: String,
    pub(super) from: u32,
    pub(super) lost: String,
    pub(super) to: Option<u32>,
    pub(super) died_s: f64,
    pub(super) suspected_s: Option<f64>,
    pub(super) known_s: Option<f64>,
    pub(super) failed_s: Option<f64>,
    pub(super) claimed_s: Option<f64>,
    pub(super) back_s: Option<f64>,
    pub(super) started_s: Option<f64>,
    pub(super) ready_s: Option<f64>,
    pub(super) named_s: Option<f64>,
    pub(super) named_by_all_s: Option<f64>,
    pub(super) notes: Vec<NoteJson>,
}

impl FailoverJson {
    fn of(of: &Failover) -> Self {
        let after = |at: Option<Nanos>| at.map(|at| seconds(at.saturating_sub(of.lost)));
        let attempt = of.attempt();
        Self {
            replica: of.replica.to_string(),
            from: of.from,
            lost: of.loss.word().to_owned(),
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

    /// The end of each step of [`STEPS`](super::failovers::STEPS).
    pub(super) const fn step_ends(&self) -> [Option<f64>; 9] {
        let Self { suspected_s, known_s, failed_s, claimed_s, back_s, started_s, ready_s, named_s, .. } = *self;
        [suspected_s, known_s, failed_s, claimed_s, back_s, started_s, ready_s, named_s, self.named_by_all_s]
    }
}

fn failovers(recording: &Recording) -> Vec<FailoverJson> {
    recording.run_log.failovers.all.iter().map(FailoverJson::of).collect()
}

/// The failovers of the run with the slowest failover, if that is not the shown run.
#[derive(Serialize, Deserialize)]
pub(super) struct Slowest {
    pub(super) seed: u64,
    pub(super) command: String,
    pub(super) failovers: Vec<FailoverJson>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FalsePositiveJson {
    pub(super) at_s: f64,
    pub(super) by: u32,
    pub(super) about: u32,
}

impl FalsePositiveJson {
    fn of(of: &FalsePositive) -> Self {
        Self { at_s: seconds(of.at), by: of.by, about: of.about }
    }
}

/// The causes of one broken promise of the shown run.
#[derive(Serialize, Deserialize)]
pub(super) struct CausesJson {
    pub(super) violation: usize,
    pub(super) at_s: f64,
    pub(super) hosts: Vec<u32>,
    pub(super) messages: Vec<MessageJson>,
    pub(super) notes: Vec<NoteJson>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct MessageJson {
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) kind: String,
    pub(super) sent_s: f64,
    pub(super) arrives_s: Option<f64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NoteJson {
    pub(super) at_s: f64,
    pub(super) host: u32,
    pub(super) text: String,
}

impl NoteJson {
    fn of(note: &Note) -> Self {
        Self { at_s: seconds(note.at), host: note.host, text: note.text.clone() }
    }
}

impl CausesJson {
    fn of(causes: &Causes) -> Self {
        let message = |m: &Message| MessageJson {
            from: m.from,
            to: m.to,
            kind: m.kind.word().to_owned(),
            sent_s: seconds(m.sent),
            arrives_s: m.arrives.map(seconds),
        };
        Self {
            violation: causes.violation,
            at_s: seconds(causes.at),
            hosts: causes.hosts.clone(),
            messages: causes.messages.iter().map(message).collect(),
            notes: causes.notes.iter().map(NoteJson::of).collect(),
        }
    }
}

pub(super) fn text(input: &ReportInput<'_>) -> serde_json::Result<String> {
    let recording = input.recording;
    let times = |of: &super::Distribution| {
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| of.quantile(percent));
        (of.field.to_owned(), Times { samples: of.sorted.len(), p50, p90, p99, max })
    };
    let to_json = |stay: &Stay| StayJson {
        host: stay.host,
        from_s: seconds(stay.from),
        ready_s: stay.ready.map(seconds),
        to_s: stay.to.map(seconds),
    };
    let document = Document {
        runs: Cow::Borrowed(input.outcomes),
        distributions: input.distributions.iter().map(times).collect_map(),
        shown_seed: input.shown.seed,
        command: input.command(input.shown.seed),
        quiet_from_s: seconds(recording.quiet_from),
        settle_by_s: seconds(recording.settle_by),
        timeline: input.marks.clone(),
        hosts: recording.names.clone(),
        series: recording.series.clone(),
        states: recording.heat.clone(),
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
            .map(|(replica, stays)| Placement { replica: replica.clone(), stays: stays.iter().map(to_json).collect() })
            .collect(),
        placements_left_out: recording.stays.of.len() - input.rows.len(),
    };
    serde_json::to_string(&document)
}

#[cfg(test)]
mod tests {
    use dunlin_core::lenient::try_read;
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::{RunOptions, run_reported};
    use crate::trace::progress::ProgressCounters;

    #[test]
    fn missing_or_mistyped_fields_read_as_empty() {
        let odd = json!({"runs": [{"seed": 7, "nodes": -1, "scenario": 3}], "timeline": 7, "unknown": true});
        let document: Document<'_> = try_read(&odd).expect("it never fails");
        let run = &document.runs[0];
        assert_eq!((run.seed, run.nodes, run.scenario.as_str()), (7, 0, ""));
        assert!(document.timeline.is_empty() && document.slowest.is_none());
    }

    #[test]
    fn report_reads_back_as_written() -> Result<(), Box<dyn std::error::Error>> {
        let options = RunOptions { scenario: "kill-one".to_owned(), nodes: Some(5), seeds: 1..=1, jobs: 1, json: true };
        let written: Value = serde_json::from_str(&run_reported(&options, &ProgressCounters::default())?.1.json)?;
        let read = serde_json::to_value(try_read::<Document<'_>>(&written)?)?;
        for (key, value) in written.as_object().into_iter().flatten().filter(|(key, _)| *key != "runs") {
            assert_eq!(&read[key], value, "{key}");
        }
        assert_eq!(read["runs"][0]["failover_s"], written["runs"][0]["failover_s"]);
        Ok(())
    }
}
