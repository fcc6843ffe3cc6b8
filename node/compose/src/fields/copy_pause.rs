//! `x-dunlin.copy_pause`: how long containers may be paused for a copy of their data, if short pauses yield none.

use alloc::format;
use core::time::Duration;

use dunlin_gossip::model::ServiceSpec;

use super::amounts::duration;
use crate::diagnostic::Log;
use crate::value::Value;

pub(super) fn read(value: &Value<'_>, log: &mut Log<'_>) -> Option<Duration> {
    let given = duration(value, log)?;
    if (Duration::from_secs(1)..=ServiceSpec::MAX_COPY_PAUSE).contains(&given) {
        return Some(given);
    }
    let remedy = format!("write a duration from 1s to {}s", ServiceSpec::MAX_COPY_PAUSE.as_secs());
    value.error(log, "the pause is out of range", remedy);
    None
}
