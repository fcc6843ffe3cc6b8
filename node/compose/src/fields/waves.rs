//! The top-level `x-dunlin.waves`: how many nodes apply a deploy first, and how long they must stay healthy.

use alloc::format;

use dunlin_gossip::model::{WaveSize, Waves};
use dunlin_gossip::time::Duration;

use super::amounts::positive_duration;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};
use crate::value::Value;

/// The default time for which the first wave must stay healthy.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// The maximum wait. For a longer trial, use two deploys.
const MAX_WAIT: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of nodes in the first wave, which is as many as a deploy can list.
const MOST: u32 = 256;

pub(crate) fn waves(value: &Value<'_>, log: &mut Log<'_>) -> Option<Waves> {
    let fields = Fields::read(&schema::WAVES, value, log)?;
    let Some(first) = fields.get("first") else {
        value.error(log, "'waves' has no 'first'", "set the size of the first wave, as in first: 1 or first: 5%");
        return None;
    };
    let first = wave_size(first, log)?;
    let wait = match fields.get("wait") {
        None => DEFAULT_WAIT,
        Some(at) => {
            let wait = positive_duration(at, log)?;
            if wait > MAX_WAIT {
                at.error(log, "the wait is longer than a day", "write a shorter one");
                return None;
            }
            wait
        }
    };
    Some(Waves { first, wait })
}

fn wave_size(value: &Value<'_>, log: &mut Log<'_>) -> Option<WaveSize> {
    let remedy = format!("write a number of nodes from 1 to {MOST}, or a percentage from 1% to 99%");
    let text = value.scalar(log, "a number of nodes or a percentage", &remedy)?;
    let number = |text: &str, most: u32| text.parse::<u32>().ok().filter(|n| (1..=most).contains(n));
    let found = match text.strip_suffix('%') {
        Some(percent) => number(percent, 99).map(WaveSize::Percent),
        None => number(text, MOST).map(WaveSize::Nodes),
    };
    if found.is_none() {
        value.type_error(log, "a number of nodes or a percentage", remedy);
    }
    found
}
