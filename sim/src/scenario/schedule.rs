//! The `schedule` key of a cron service. It has the same keys as in a Compose file, and times are in UTC.

use dunlin_core::jobs::cron;
use dunlin_gossip::model::{Calendar, Cron, Job, MissedPolicy, Overlap};

use super::notation::{DURATION, U64, quoted};
use super::syntax::{Custom, Mapping, Syntax as _, Words};

const CALENDAR: Custom<Calendar> = Custom {
    read: |value| {
        cron::parse(&value.text()?).map_err(|fault| value.error(&format!("{}; {}", fault.what, fault.remedy)))
    },
    write: |calendar| quoted(&calendar.to_string()),
};
const OVERLAP: Words<Overlap> =
    Words(&[("allow", Overlap::Allow), ("forbid", Overlap::Forbid), ("replace", Overlap::Replace)]);
const MISSED: Words<MissedPolicy> = Words(&[("skip", MissedPolicy::Skip), ("run-once", MissedPolicy::RunOnce)]);
const HISTORY: Custom<u16> = Custom {
    read: |value| u16::try_from(U64.read(value)?).map_err(|_| value.error("must be a number of runs")),
    write: u16::to_string,
};

/// `{cron: "* * * * *", overlap: forbid, missed: skip, deadline: 30s, history: 2}`.
pub(super) fn syntax() -> Mapping<Cron> {
    let every_minute = cron::parse("* * * * *").unwrap_or_else(|fault| unreachable!("{}", fault.what));
    Mapping {
        defaults: Cron::of(every_minute, Job::default()),
        keys: |cron, defaults, keys| {
            keys.required("cron", &mut cron.calendar, &CALENDAR);
            keys.optional("overlap", &mut cron.overlap, &defaults.overlap, &OVERLAP);
            keys.optional("missed", &mut cron.missed, &defaults.missed, &MISSED);
            keys.maybe("deadline", &mut cron.deadline, &DURATION);
            keys.optional("history", &mut cron.history, &defaults.history, &HISTORY);
        },
    }
}
