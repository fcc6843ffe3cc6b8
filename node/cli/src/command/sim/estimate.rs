//! Says what a run will still cost. The time is estimated only if the rest of the run resembles its past.
//!
//! A virtual second of a failure can cost a thousand times as much as one at rest. So no speed says anything about a
//! seed until its timeline is over and its cluster has settled.

use dunlin_core::text::bytes;

/// The fewest real seconds from which a speed is taken.
const MIN_SAMPLE_S: f64 = 2.0;

/// The progress of one seed since its cluster has settled.
#[derive(Default)]
pub(super) struct Estimate {
    /// The real seconds at which it was first seen settled, and the fraction that was complete then.
    settled: Option<(f64, f64)>,
}

impl Estimate {
    /// Records that `fraction` is complete after `passed` seconds. Returns the seconds that are left.
    pub(super) fn update(&mut self, fraction: f64, passed: f64, is_settled: bool) -> Option<f64> {
        if !is_settled {
            self.settled = None;
            return None;
        }
        let (then, fraction_then) = *self.settled.get_or_insert((passed, fraction));
        let has_sample = passed - then >= MIN_SAMPLE_S && fraction > fraction_then;
        has_sample.then(|| (1.0 - fraction) * (passed - then) / (fraction - fraction_then))
    }
}

/// The seconds that are left if `done` of `seeds` have taken `passed` seconds, with `jobs` of them at a time.
#[allow(clippy::cast_precision_loss, reason = "for display")]
pub(super) fn extrapolate_seeds(done: u64, seeds: u64, jobs: u64, passed: f64) -> Option<f64> {
    // The seeds under way may be nearly finished, so they must be at most half of the past and of the rest.
    if done < jobs || seeds - done < 2 * jobs {
        return None;
    }
    Some(passed * (seeds - done) as f64 / done as f64)
}

/// Formats the completed fraction, and the seconds that are left if they are known.
pub(super) fn format_progress(fraction: f64, left: Option<f64>) -> String {
    let percent = format!("{:.0} %", (fraction.clamp(0.0, 1.0) * 100.0).floor());
    let left = match left {
        None => return percent,
        Some(seconds) if seconds < 100.0 => format!("{:.0} s", seconds.ceil()),
        Some(seconds) if seconds < 6_000.0 => format!("{:.0} min", seconds / 60.0),
        Some(seconds) => format!("{:.0} h", seconds / 3_600.0),
    };
    format!("{percent}, roughly {left} left")
}

/// A warning if the expected memory exceeds what this process may use. It is no refusal, because it is an estimate.
pub(super) fn warn_of_memory(expected: u64, available: u64) -> Option<String> {
    (expected > available).then(|| {
        format!(
            "warning: this run needs about {} of memory, but may use only {}; use fewer nodes or jobs",
            bytes(expected),
            bytes(available)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_that_exceeds_the_memory_gets_a_warning() {
        assert_eq!(warn_of_memory(3 << 30, 4 << 30), None);
        let warning = warn_of_memory(5 << 30, 4 << 30).expect("a warning");
        assert!(warning.contains(&format!("about {} of memory", bytes(5 << 30))), "{warning}");
    }

    #[test]
    fn time_left_follows_only_from_the_speed_since_the_cluster_has_settled() {
        let mut estimate = Estimate::default();
        assert_eq!(estimate.update(0.125, 10.0, false), None);
        assert_eq!(estimate.update(0.25, 600.0, true), None);
        assert_eq!(estimate.update(0.5, 610.0, true), Some(20.0));
        assert_eq!(estimate.update(0.5, 620.0, false), None);
    }

    #[test]
    fn seeds_are_extrapolated_only_while_those_under_way_matter_little() {
        assert_eq!(extrapolate_seeds(1, 100, 8, 10.0), None);
        assert_eq!(extrapolate_seeds(20, 100, 8, 10.0), Some(40.0));
        assert_eq!(extrapolate_seeds(90, 100, 8, 45.0), None);
    }

    #[test]
    fn progress_has_one_time_or_none() {
        assert_eq!(format_progress(0.267, None), "26 %");
        assert_eq!(format_progress(0.5, Some(480.0)), "50 %, roughly 8 min left");
    }
}
