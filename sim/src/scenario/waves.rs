//! The `waves` key of a scenario: deploys reach a first wave of hosts before the others.

use dunlin_gossip::model::{WaveSize, Waves};
use dunlin_gossip::time::Duration;

use super::notation::{TIME, U32};
use super::syntax::{Checked, Mapping, Syntax as _};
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

pub(super) const SYNTAX: Mapping<WaveLine> = Mapping {
    defaults: WaveLine { first: 0, wait: 0 },
    keys: |waves, _, keys| {
        let size = Checked(&U32, |first| (1..=MAX_FIRST_WAVE).contains(first), "must be from 1 to 256");
        keys.required("first", &mut waves.first, &size);
        keys.required("wait", &mut waves.wait, &TIME);
    },
};

impl WaveLine {
    /// Formats the value as YAML that parses back to an equal value.
    pub(crate) fn text(self) -> String {
        SYNTAX.write(&self)
    }

    /// Converts the settings to the form that a deploy request carries.
    pub(crate) const fn to_request(self) -> Waves {
        Waves { first: WaveSize::Nodes(self.first), wait: Duration::from_nanos(self.wait) }
    }
}

/// Parses the value of `waves`.
pub(crate) fn read_waves(text: &str) -> Result<WaveLine, String> {
    SYNTAX.read_text("waves", text)
}
