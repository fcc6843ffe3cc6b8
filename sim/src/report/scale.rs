//! Linear scales, round tick values, and number formatting for the report.

/// The maximum number of ticks, so that a tiny step cannot flood the page.
const MAX_TICKS: u32 = 24;

/// A linear mapping from values to coordinates.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scale {
    /// The lowest value.
    pub(super) from: f64,
    /// The highest value. It must exceed `from`.
    pub(super) to: f64,
    /// The coordinates of `from` and `to`.
    pub(super) start: f64,
    pub(super) end: f64,
}

impl Scale {
    /// Returns the coordinate of a value, clamped to the scale.
    pub(super) fn at(&self, value: f64) -> f64 {
        let share = ((value - self.from) / (self.to - self.from)).clamp(0.0, 1.0);
        self.start + share * (self.end - self.start)
    }

    /// Returns the multiples of `step` on the scale, each with its label.
    pub(super) fn ticks(&self, step: f64) -> Vec<(f64, String)> {
        let first = (self.from / step - 1e-6).ceil();
        let all = (0..MAX_TICKS).map(|n| (first + f64::from(n)) * step);
        all.take_while(|v| *v <= self.to + step / 1e6).map(|v| (v, label(v, step))).collect()
    }
}

/// Rounds `least` up to 1, 2 or 5 times a power of ten.
pub(super) fn round_step(least: f64) -> f64 {
    let mut power = 1.0;
    while power > least && power > 1e-9 {
        power /= 10.0;
    }
    while power * 10.0 <= least {
        power *= 10.0;
    }
    [1.0, 2.0, 5.0, 10.0].into_iter().map(|times| times * power).find(|step| *step >= least).unwrap_or(power)
}

/// Formats a tick value with as many decimals as `step` needs.
pub(super) fn label(value: f64, step: f64) -> String {
    let mut digits: usize = 0;
    let mut unit = step;
    while digits < 6 && (unit - unit.round()).abs() > 1e-6 {
        unit *= 10.0;
        digits += 1;
    }
    format!("{value:.digits$}")
}

/// Formats seconds with a suitable unit and precision.
pub(super) fn time(seconds: f64) -> String {
    match seconds {
        s if s < 0.000_001 => "0 s".to_owned(),
        s if s < 0.001 => format!("{:.0} µs", s * 1e6),
        s if s < 1.0 => format!("{:.0} ms", s * 1e3),
        s if s < 100.0 => format!("{s:.2} s"),
        s => format!("{s:.0} s"),
    }
}

/// Returns the unit for byte counts up to `most`, and its size in bytes.
pub(super) const fn byte_unit(most: u64) -> (&'static str, f64) {
    match most {
        0..0x2800 => ("B", 1.0),
        0x2800..0xa0_0000 => ("KiB", 1024.0),
        0xa0_0000..0x2_8000_0000 => ("MiB", 1_048_576.0),
        _ => ("GiB", 1_073_741_824.0),
    }
}

/// Rounds to the nearest non-negative integer.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "for display; the cast stays in range")]
pub(super) fn rounded(n: f64) -> u64 {
    n.round().max(0.0) as u64
}

/// Formats a number followed by a singular or plural noun.
pub(super) fn count(n: u64, one: &str, many: &str) -> String {
    if n == 1 { format!("1 {one}") } else { format!("{} {many}", grouped(n)) }
}

/// Formats a number with thousands separators.
pub(super) fn grouped(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_inside() {
        let labels = |from, to, step| -> Vec<String> {
            let scale = Scale { from, to, start: 0.0, end: 1.0 };
            scale.ticks(step).into_iter().map(|(_, label)| label).collect()
        };
        assert_eq!(labels(0.0, 95.0, 20.0), ["0", "20", "40", "60", "80"]);
        assert_eq!(labels(2.71, 2.8, 0.02), ["2.72", "2.74", "2.76", "2.78", "2.80"]);
        assert_eq!(labels(-2.0, 1.0, 1.0), ["-2", "-1", "0", "1"]);
        let scale = Scale { from: 0.0, to: 95.0, start: 0.0, end: 1.0 };
        assert!((scale.at(200.0) - 1.0).abs() < 1e-9, "values are clamped");
    }

    #[test]
    fn steps_are_one_two_or_five() {
        for (least, step) in [(0.9, 1.0), (1.0, 1.0), (3.0, 5.0), (70.0, 100.0), (0.013, 0.02), (600.0, 1_000.0)] {
            assert!((round_step(least) - step).abs() < step / 1e6, "{least}: {}", round_step(least));
        }
    }

    #[test]
    fn numbers_are_written_for_people() {
        assert_eq!(grouped(1_234_567), "1,234,567");
        assert_eq!(count(1, "seed", "seeds"), "1 seed");
        assert_eq!((time(0.0123), time(2.5), time(0.000_05)), ("12 ms".into(), "2.50 s".into(), "50 µs".into()));
    }
}
