//! Cron jobs: their schedule, and the policies for overlapping and missed runs.
//!
//! A calendar stores the parsed sets, not the source text, so its meaning does not depend on the parser's version.
//! `node/core` knows time zones and computes when a calendar is due.
//!
//! Like all job settings, these are not part of the revision: a new schedule does not change the work.

use alloc::string::String;
use core::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Job;
use crate::time::Duration;

/// A job that runs on a schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cron {
    /// When a run is due.
    pub calendar: Calendar,
    /// The time zone of the calendar.
    pub zone: ZoneName,
    /// The policy for a run that is due while an earlier one has not finished.
    pub overlap: Overlap,
    /// The policy for a run that no node could start when it was due.
    pub missed: MissedPolicy,
    /// A run that has not started this long after it was due is skipped.
    pub deadline: Option<Duration>,
    /// The number of runs whose results are kept. An older run is never started again.
    pub history: u16,
    /// The job settings of each run. Runs that were due at or before `job.since` belong to an earlier deploy.
    pub job: Job,
}

/// The policy for a run that is due while an earlier one has not finished.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Overlap {
    /// Both run.
    #[default]
    Allow,
    /// The new run is skipped.
    Forbid,
    /// The earlier run is stopped.
    Replace,
}

impl Overlap {
    /// The value as written in a Compose file.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Forbid => "forbid",
            Self::Replace => "replace",
        }
    }
}

/// The policy for a run that no node could start when it was due.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum MissedPolicy {
    /// The run is skipped.
    Skip,
    /// The last missed run may start late, until the next one is due.
    #[default]
    RunOnce,
}

impl MissedPolicy {
    /// The value as written in a Compose file.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::RunOnce => "run-once",
        }
    }
}

impl Cron {
    /// With the `skip` policy and no deadline, a run may still start this long after it was due.
    pub const GRACE: Duration = Duration::from_secs(60);
    /// The default number of runs whose results are kept.
    pub const HISTORY: u16 = 5;
    /// The most runs whose results are kept.
    pub const MAX_HISTORY: u16 = 100;

    /// A cron job in UTC with default settings.
    #[must_use]
    pub const fn of(calendar: Calendar, job: Job) -> Self {
        Self {
            calendar,
            zone: ZoneName::UTC,
            overlap: Overlap::Allow,
            missed: MissedPolicy::RunOnce,
            deadline: None,
            history: Self::HISTORY,
            job,
        }
    }

    /// True if both are due at the same moments.
    #[must_use]
    pub fn has_same_schedule(&self, other: &Self) -> bool {
        (self.calendar, self.zone) == (other.calendar, other.zone)
    }

    /// The number of runs whose results are kept. It is at least one, because the last run must be known.
    #[must_use]
    pub fn history_len(&self) -> usize {
        usize::from(self.history.clamp(1, Self::MAX_HISTORY))
    }

    /// For how many seconds a run may start once it is due. `None` means until the next run is due.
    #[must_use]
    pub fn window_s(&self) -> Option<u64> {
        let stated = self.deadline.map(|deadline| deadline.as_secs().max(1));
        match self.missed {
            MissedPolicy::Skip => Some(stated.unwrap_or(Self::GRACE.as_secs())),
            MissedPolicy::RunOnce => stated,
        }
    }
}

/// The five fields of a cron expression as bit sets. Bit n is set if the field allows the value n.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Calendar {
    /// 0 to 59.
    pub minutes: u64,
    /// 0 to 23.
    pub hours: u32,
    /// Days of the month, 1 to 31.
    pub days: u32,
    /// 1 to 12.
    pub months: u16,
    /// 0 (Sunday) to 6.
    pub weekdays: u8,
    /// True if a day must match `days` or `weekdays`, because both fields name days. Otherwise it must match both.
    pub either: bool,
    /// True if the hours are `*` or `*/n`. Such a schedule keeps its interval when clocks are put back or forward.
    /// Otherwise each time of day is due once per day.
    pub floats: bool,
}

/// Writes one field as a list of values and ranges. If `star` is `Some(k)` and the set has at least k evenly spaced
/// values from `least` on, it writes `*` or `*/n` instead.
fn write_field(f: &mut fmt::Formatter<'_>, set: u64, least: u32, most: u32, star: Option<usize>) -> fmt::Result {
    let has = |n: u32| n <= most && set & (1 << n) != 0;
    let steps = |step: &u32| (least..=most).all(|n| has(n) == (n - least).is_multiple_of(*step));
    let count = (least..=most).filter(|n| has(*n)).count();
    let step = (1..=most - least).find(steps).filter(|_| star.is_some_and(|least| count >= least));
    match step {
        Some(1) => return f.write_str("*"),
        Some(step) => return write!(f, "*/{step}"),
        None => {}
    }
    let mut n = least;
    let mut comma = "";
    while n <= most {
        let end = (n..=most).take_while(|n| has(*n)).last();
        match end {
            None => {}
            Some(end) if end < n + 2 => {
                (n..=end).try_for_each(|n| write!(f, "{}{n}", core::mem::replace(&mut comma, ",")))?;
            }
            Some(end) => write!(f, "{}{n}-{end}", core::mem::replace(&mut comma, ","))?,
        }
        n = end.unwrap_or(n) + 1;
    }
    Ok(())
}

/// Formats as a cron expression. Equivalent expressions give the same text.
impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A list of two values reads better than `*/n`, so use `*/n` from three values on, unless the meaning needs it.
        let short = Some(3);
        let days = u64::from(self.days);
        let weekdays = u64::from(self.weekdays);
        let both = days & 0xffff_fffe != 0xffff_fffe && weekdays & 0x7f != 0x7f;
        let of_days = if both { Some(1) } else { short }.filter(|_| !self.either);
        write_field(f, self.minutes, 0, 59, short)?;
        f.write_str(" ")?;
        write_field(f, self.hours.into(), 0, 23, self.floats.then_some(1))?;
        f.write_str(" ")?;
        write_field(f, days, 1, 31, of_days)?;
        f.write_str(" ")?;
        write_field(f, self.months.into(), 1, 12, short)?;
        f.write_str(" ")?;
        write_field(f, weekdays, 0, 6, of_days)
    }
}

/// The name of a time zone, such as `Europe/Berlin`. `node/core` checks whether the zone exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ZoneName([u8; Self::MAX]);

impl ZoneName {
    /// The longest name in bytes. The longest existing name has 32.
    pub const MAX: usize = 40;
    /// UTC, which has no daylight saving time.
    pub const UTC: Self = {
        let mut bytes = [0; Self::MAX];
        bytes[0] = b'U';
        bytes[1] = b'T';
        bytes[2] = b'C';
        Self(bytes)
    };

    /// Validates a name. Returns `None` if it is empty, too long, or has characters that zone names do not use.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_fine = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'_' | b'-' | b'+');
        let mut bytes = [0; Self::MAX];
        bytes
            .get_mut(..text.len())
            .filter(|_| !text.is_empty() && text.bytes().all(is_fine))?
            .copy_from_slice(text.as_bytes());
        Some(Self(bytes))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let end = self.0.iter().position(|b| *b == 0).unwrap_or(Self::MAX);
        self.0.get(..end).and_then(|bytes| core::str::from_utf8(bytes).ok()).unwrap_or_default()
    }
}

impl fmt::Display for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for ZoneName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for ZoneName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::new(&text).ok_or_else(|| D::Error::custom("invalid time zone name"))
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn calendar_displays_as_cron_expression() {
        let every = Calendar {
            minutes: (1 << 60) - 1,
            hours: (1 << 24) - 1,
            days: ((1 << 31) - 1) << 1,
            months: ((1 << 12) - 1) << 1,
            weekdays: (1 << 7) - 1,
            either: false,
            floats: true,
        };
        assert_eq!(format!("{every}"), "* * * * *");
        let some = Calendar { minutes: 1 | 1 << 15 | 1 << 30 | 1 << 45, hours: 0b1110, weekdays: 0b11_1110, ..every };
        assert_eq!(format!("{}", Calendar { floats: false, ..some }), "*/15 1-3 * * 1-5");
        assert_eq!(format!("{}", Calendar { floats: false, either: true, ..every }), "* 0-23 1-31 * 0-6");
        assert_eq!(format!("{}", Calendar { days: 0b1010, ..every }), "* * 1,3 * *");
    }

    #[test]
    fn invalid_zone_names_are_rejected() {
        for name in ["UTC", "America/Argentina/ComodRivadavia", "Etc/GMT+12"] {
            assert_eq!(ZoneName::new(name).map(|zone| format!("{zone}")).as_deref(), Some(name));
        }
        assert_eq!(ZoneName::new("UTC"), Some(ZoneName::UTC));
        assert_eq!(
            [ZoneName::new(""), ZoneName::new(&"x".repeat(41)), ZoneName::new("a b"), ZoneName::new("ä")],
            [None; 4]
        );
    }

    #[test]
    fn start_window_follows_policy_and_history_is_clamped() {
        let calendar =
            Calendar { minutes: 1, hours: 1, days: 2, months: 2, weekdays: 127, either: false, floats: false };
        let cron = Cron::of(calendar, Job::default());
        assert_eq!(cron.window_s(), None);
        assert_eq!(Cron { missed: MissedPolicy::Skip, ..cron }.window_s(), Some(60));
        let deadline = Some(Duration::from_millis(10));
        assert_eq!(Cron { deadline, ..cron }.window_s(), Some(1));
        assert_eq!((Cron { history: 0, ..cron }.history_len(), Cron { history: 999, ..cron }.history_len()), (1, 100));
    }
}
