//! Defines the report's line charts and builds their lines from the recorded series.

use super::chart::{Chart, Line};
use super::scale::byte_unit;
use crate::trace::recording::Series;

/// Returns all charts, ordered from workloads down to network traffic.
pub(super) fn of(series: &Series) -> Vec<Chart<'static>> {
    replicas(series).into_iter().chain(agreement(series)).chain([names(series), traffic(series)]).collect()
}

fn replicas(series: &Series) -> [Chart<'static>; 2] {
    let wanted = &series.wanted;
    [
        Chart {
            title: "Replicas",
            unit: "number".to_owned(),
            about: "Replicas that should run, that run and that are ready.",
            allows_log_scale: false,
            lines: vec![
                line("wanted", "wide grey", wanted),
                line("running", "blue", &series.running),
                line("ready", "green", &series.ready),
            ],
        },
        Chart {
            title: "Missing and surplus replicas",
            unit: "replicas".to_owned(),
            about: "Replicas that are not ready, not running or surplus.",
            allows_log_scale: true,
            lines: vec![
                difference("not ready", "wide orange", wanted, &series.ready),
                difference("not running", "red", wanted, &series.running),
                line("surplus", "purple", &series.surplus),
            ],
        },
    ]
}

fn agreement(series: &Series) -> [Chart<'static>; 2] {
    let up = &series.nodes_up;
    [
        Chart {
            title: "Convergence",
            unit: "nodes".to_owned(),
            about: "How many nodes run and how many of them hold the same state.",
            allows_log_scale: false,
            lines: vec![
                line("running", "wide grey", up),
                line("hold the most common state", "blue", &series.agree),
                line("different states", "red", &series.states),
            ],
        },
        Chart {
            title: "Membership",
            unit: "seen alive minus running".to_owned(),
            about: "Above zero, dead nodes are seen as alive. Below zero, live nodes are not.",
            allows_log_scale: true,
            lines: vec![
                difference("maximum", "wide orange", &series.alive_max, up),
                difference("minimum", "wide red", &series.alive_min, up),
                difference("median", "blue", &series.alive_median, up),
            ],
        },
    ]
}

fn names(series: &Series) -> Chart<'static> {
    Chart {
        title: "Wrong DNS answers",
        unit: "answers over all nodes".to_owned(),
        about: "Answers that include an unready instance or omit a ready one.",
        allows_log_scale: true,
        lines: vec![line("stale", "wide red", &series.stale), line("missing", "orange", &series.missing)],
    }
}

/// Builds the traffic chart from means over at least a second. Raw samples would show only the noise of single packets.
fn traffic(series: &Series) -> Chart<'static> {
    let (unit, size) = byte_unit(series.bytes_per_s.iter().copied().max().unwrap_or(0));
    let step = series.at_s.first().copied().unwrap_or(1.0).max(1e-3);
    let group = (1..=100_u32).find(|n| f64::from(*n) * step >= 1.0).unwrap_or(1);
    let of = |name, class, values: &[u64]| {
        let values = means(values, group as usize).into_iter().map(|bytes| bytes / size).collect();
        Line { name, class, values }
    };
    Chart {
        title: "Traffic",
        unit: format!("{unit}/s, means of {:.1} s", f64::from(group) * step),
        about: "Bytes sent by all nodes, headers included, by purpose.",
        allows_log_scale: true,
        lines: vec![
            of("all", "wide grey", &series.bytes_per_s),
            of("probes", "blue", &series.probe_bytes_per_s),
            of("records", "green", &series.push_bytes_per_s),
            of("sync", "red", &series.sync_bytes_per_s),
            of("greetings", "orange", &series.control_bytes_per_s),
            of("links", "purple", &series.link_bytes_per_s),
        ],
    }
}

#[allow(clippy::cast_precision_loss, reason = "for display")]
fn line(name: &'static str, class: &'static str, values: &[u64]) -> Line<'static> {
    Line { name, class, values: values.iter().map(|value| *value as f64).collect() }
}

#[allow(clippy::cast_precision_loss, reason = "for display")]
fn difference(name: &'static str, class: &'static str, from: &[u64], what: &[u64]) -> Line<'static> {
    Line { name, class, values: from.iter().zip(what).map(|(from, what)| *from as f64 - *what as f64).collect() }
}

/// Replaces each value by the mean of its group.
#[allow(clippy::cast_precision_loss, reason = "for display")]
fn means(values: &[u64], group: usize) -> Vec<f64> {
    let mean = |group: &[u64]| vec![group.iter().sum::<u64>() as f64 / group.len() as f64; group.len()];
    values.chunks(group).flat_map(mean).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means_keep_the_sum_and_the_number_of_samples() {
        assert_eq!(means(&[1, 3, 5, 7, 9], 2), [2.0, 2.0, 6.0, 6.0, 9.0]);
    }
}
