//! The `waves` key of a scenario: deploys reach a first wave of hosts before the others.

use dunlin_gossip::model::{WaveSize, Waves};
use dunlin_gossip::time::Duration;

use super::notation::time;
use super::yaml::{Value, parse_u32, value};
use crate::world::queue::Nanos;

/// The maximum size of the first wave.
pub(super) const MAX_FIRST_WAVE: u32 = 256;

/// The wave settings for a scenario's deploys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaveLine {
    /// The number of hosts in the first wave.
    pub first: u32,
    /// How long the first wave must be healthy before the other hosts follow.
    pub wait: Nanos,
}

impl WaveLine {
    pub(super) fn read(value: Value<'_>) -> Result<Self, String> {
        let mut map = value.map()?.check_keys("first, wait")?;
        let first_value = map.require("first")?;
        let first = parse_u32(&first_value)?;
        if first == 0 || first > MAX_FIRST_WAVE {
            return Err(first_value.error("must be from 1 to 256"));
        }
        let wait = map.require("wait")?.time()?;
        Ok(Self { first, wait })
    }

    /// Formats the value as YAML that parses back to an equal value.
    pub(crate) fn text(self) -> String {
        format!("{{first: {}, wait: {}}}", self.first, time(self.wait))
    }

    /// Converts the settings to the form that a deploy request carries.
    pub(crate) const fn to_request(self) -> Waves {
        Waves { first: WaveSize::Nodes(self.first), wait: Duration::from_nanos(self.wait) }
    }
}

/// Parses the value of `waves`.
pub(crate) fn read_waves(text: &str) -> Result<WaveLine, String> {
    WaveLine::read(value("waves", text)?)
}
