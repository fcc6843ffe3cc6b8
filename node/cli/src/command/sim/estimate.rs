//! Estimates the time that a run still needs. A virtual second costs far more during a failure than at rest, so the
//! estimate is a range between two speeds: the average and the recent one.

use std::collections::VecDeque;

/// The recent speed covers at least this many real seconds.
const WINDOW_S: f64 = 10.0;

/// The recent progress of a run.
#[derive(Default)]
pub(super) struct Estimate {
    /// Real seconds and the fraction that was complete by then, oldest first.
    samples: VecDeque<(f64, f64)>,
    /// The latest sample that has left the window.
    baseline: (f64, f64),
}

impl Estimate {
    /// Records that `fraction` is complete after `passed` seconds, and formats it with the time left.
    pub(super) fn update(&mut self, fraction: f64, passed: f64) -> String {
        self.samples.push_back((passed, fraction));
        while self.samples[0].0 + WINDOW_S <= passed {
            self.baseline = self.samples[0];
            self.samples.pop_front();
        }

        let percent = format!("{:.0} %", (fraction * 100.0).floor());
        if fraction <= 0.0 {
            return percent;
        }
        let average = (1.0 - fraction) * passed / fraction;
        let (then, fraction_then) = self.baseline;
        if fraction <= fraction_then {
            return format!("{percent}, time left unknown");
        }
        let recent = (1.0 - fraction) * (passed - then) / (fraction - fraction_then);
        let least = format_roughly(average.min(recent));
        let most = format_roughly(average.max(recent));
        if least == most {
            format!("{percent}, roughly {most} left")
        } else {
            format!("{percent}, roughly {least} to {most} left")
        }
    }
}

fn format_roughly(seconds: f64) -> String {
    match seconds {
        s if s < 100.0 => format!("{s:.0} s"),
        s if s < 6_000.0 => format!("{:.0} min", s / 60.0),
        s => format!("{:.0} h", s / 3_600.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_becomes_a_range_when_the_speed_changes() {
        let mut estimate = Estimate::default();
        assert_eq!(estimate.update(0.0, 1.0), "0 %");
        assert_eq!(estimate.update(0.25, 10.0), "25 %, roughly 30 s left");
        assert_eq!(estimate.update(0.265_625, 20.0), "26 %, roughly 55 s to 8 min left");
        assert_eq!(estimate.update(0.265_625, 50.0), "26 %, time left unknown");
        assert_eq!(estimate.update(0.75, 60.0), "75 %, roughly 5 s to 20 s left");
    }
}
