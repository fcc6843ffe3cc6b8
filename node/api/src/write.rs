//! The result that all writes share.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The answer to a write.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WrittenBody {
    /// The write's timestamp. Pass it as `at_least` to any node to read this write.
    pub hlc: u64,
    /// The names of the nodes that have the write on disk, the accepting node first.
    pub durable_on: Vec<String>,
    /// How many nodes were required to store it, including the accepting node.
    pub wanted: u32,
    /// Warnings for the caller.
    pub warnings: Vec<String>,
    /// The revision of each service that it wrote, by `stack/service`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revisions: BTreeMap<String, String>,
    /// These notes say how a deploy treats the data of its services, and which secrets a rollback keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The services of a deploy whose image no node had yet. `GET /v1/unnamed-volumes` has their notes once they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_images: Vec<String>,
    /// The existing services whose definitions a deploy or the rollback of a service has changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<crate::ChangedService>,
}

impl WrittenBody {
    /// How many of the required nodes have not confirmed that they stored the write.
    #[must_use]
    pub fn missing(&self) -> usize {
        usize::try_from(self.wanted).unwrap_or(usize::MAX).saturating_sub(self.durable_on.len())
    }

    /// Combines the results of two writes: the newer timestamp, and the confirmations of the less durable write.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let hlc = self.hlc.max(other.hlc);
        let (mut worse, better) = if other.missing() > self.missing() { (other, self) } else { (self, other) };
        worse.warnings.extend(better.warnings);
        Self { hlc, ..worse }
    }
}

/// The default for `timeout_ms`.
#[must_use]
pub const fn default_timeout_ms() -> u64 {
    10_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rotation;

    fn written(hlc: u64, durable_on: &[&str]) -> WrittenBody {
        let durable_on = durable_on.iter().map(|name| (*name).to_owned()).collect();
        WrittenBody { hlc, durable_on, wanted: 2, warnings: vec![hlc.to_string()], ..WrittenBody::default() }
    }

    #[test]
    fn combined_writes_report_the_least_durable_one() {
        let all = [written(1, &["n1", "n2"]), written(2, &["n1"]), written(3, &["n1", "n3"])];
        let known = all.into_iter().reduce(WrittenBody::and).expect("three");
        assert_eq!((known.hlc, known.missing(), known.warnings.len()), (3, 1, 3));
        assert_eq!(known.durable_on, ["n1"]);
    }

    #[test]
    fn rotation_without_tokens_has_no_write_fields() {
        let rotation = |written| Rotation { from: "a".into(), to: "b".into(), tokens_revoked: Vec::new(), written };
        for (written, fields) in [(None, 3), (Some(written(1, &["n1"])), 7)] {
            let document = serde_json::to_value(rotation(written.clone())).expect("a document");
            assert_eq!(document.as_object().map(serde_json::Map::len), Some(fields), "{document}");
            let read: Rotation = serde_json::from_value(document).expect("the same");
            assert_eq!(read.written.map(|read| read.missing()), written.map(|written| written.missing()));
        }
    }
}
