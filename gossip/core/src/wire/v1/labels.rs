//! The labels of a specification, among which version 1 stores four of its settings.
//!
//! Version 0.5.0 wrote these settings as labels, and bytes and JSON keep that form. A revision is the hash of the bytes,
//! so an extension field would give an unchanged file a new revision and replace its containers. A node of 0.5.0 would
//! also ignore that field. New settings do not belong here.
//!
//! A label is a setting only if its value is exactly what dunlin writes. Any other stays a label, so that each stored
//! specification encodes to the bytes that it had.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::{CheckOverrides, RevisionId, ServiceSpec};

const CHECK_OVERRIDES: &str = "dunlin-healthcheck";
const GUESSED_PORT: &str = "dunlin-guessed-port";
const PORT_VARIABLE: &str = "dunlin-port-variable";

impl ServiceSpec {
    /// The names that [`Self::labels`] must not have, because settings are stored under them.
    pub const RESERVED_LABELS: [&str; 3] = [CHECK_OVERRIDES, GUESSED_PORT, PORT_VARIABLE];
    /// The name under which [`Self::pre_start_for`] is stored. Users may have this label with other values.
    pub const STEP_LABEL: &str = "pre-start-for";

    /// The setting that a value of [`Self::STEP_LABEL`] stands for. None for a user's value.
    #[must_use]
    pub fn read_step_label(text: &str) -> Option<RevisionId> {
        RevisionId::parse(text).filter(|revision| revision.to_string() == text)
    }

    /// The labels as they are stored. A setting replaces a label of its name.
    #[must_use]
    pub fn stored_labels(&self) -> BTreeMap<String, String> {
        Labels::of(self).to_stored().into_owned()
    }
}

/// A service's own labels, and the settings that are stored with them.
#[derive(PartialEq, Default)]
pub(super) struct Labels<'a> {
    pub(super) own: Cow<'a, BTreeMap<String, String>>,
    pub(super) check_overrides: Option<CheckOverrides>,
    pub(super) has_guessed_port: bool,
    pub(super) port_variable: Option<bool>,
    pub(super) pre_start_for: Option<RevisionId>,
}

impl<'a> Labels<'a> {
    pub(super) const fn of(spec: &'a ServiceSpec) -> Self {
        Self {
            own: Cow::Borrowed(&spec.labels),
            check_overrides: spec.check_overrides,
            has_guessed_port: spec.has_guessed_port,
            port_variable: spec.port_variable,
            pre_start_for: spec.pre_start_for,
        }
    }

    fn from_stored(mut labels: BTreeMap<String, String>) -> Self {
        Self {
            check_overrides: take(&mut labels, CHECK_OVERRIDES, read_check_overrides),
            has_guessed_port: take(&mut labels, GUESSED_PORT, |text| (text == "true").then_some(())).is_some(),
            port_variable: take(&mut labels, PORT_VARIABLE, |text| text.parse().ok()),
            pre_start_for: take(&mut labels, ServiceSpec::STEP_LABEL, ServiceSpec::read_step_label),
            own: Cow::Owned(labels),
        }
    }

    fn to_stored(&self) -> Cow<'_, BTreeMap<String, String>> {
        let settings = [
            (CHECK_OVERRIDES, self.check_overrides.map(write_check_overrides)),
            (GUESSED_PORT, self.has_guessed_port.then(|| "true".to_string())),
            (PORT_VARIABLE, self.port_variable.map(|is_on| is_on.to_string())),
            (ServiceSpec::STEP_LABEL, self.pre_start_for.map(|revision| revision.to_string())),
        ];
        let mut labels = Cow::Borrowed(&*self.own);
        for (name, text) in settings {
            if let Some(text) = text {
                labels.to_mut().insert(name.to_string(), text);
            }
        }
        labels
    }
}

impl Serialize for Labels<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_stored().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Labels<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_stored)
    }
}

/// Removes a label if `read` accepts its value.
fn take<T>(labels: &mut BTreeMap<String, String>, name: &str, read: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    let setting = read(labels.get(name)?)?;
    labels.remove(name);
    Some(setting)
}

/// Revisions hash this JSON, so no serializer may choose its order or its spaces.
fn write_check_overrides(overrides: CheckOverrides) -> String {
    let CheckOverrides { disable, interval_ms, timeout_ms, retries, start_period_ms } = overrides;
    format!(
        "{{\"disable\":{disable},\"interval_ms\":{interval_ms},\"timeout_ms\":{timeout_ms},\"retries\":{retries},\
         \"start_period_ms\":{start_period_ms}}}"
    )
}

fn read_check_overrides(text: &str) -> Option<CheckOverrides> {
    let parts: Vec<&str> = text.splitn(11, [':', ',', '}']).collect();
    let [_, disable, _, interval_ms, _, timeout_ms, _, retries, _, start_period_ms, _] = parts[..] else { return None };
    let overrides = CheckOverrides {
        disable: disable.parse().ok()?,
        interval_ms: interval_ms.parse().ok()?,
        timeout_ms: timeout_ms.parse().ok()?,
        retries: retries.parse().ok()?,
        start_period_ms: start_period_ms.parse().ok()?,
    };
    (write_check_overrides(overrides) == text).then_some(overrides)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Workload;
    use crate::wire::codec;

    fn with_labels(labels: &[(&str, &str)]) -> ServiceSpec {
        let labels = labels.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
        ServiceSpec { labels, ..ServiceSpec::bare(Workload::program("a")) }
    }

    #[test]
    fn settings_have_the_bytes_of_their_labels() {
        let check = r#"{"disable":true,"interval_ms":1,"timeout_ms":2,"retries":3,"start_period_ms":4}"#;
        let stored = codec::encode(&with_labels(&[
            ("dunlin-guessed-port", "true"),
            ("dunlin-healthcheck", check),
            ("dunlin-port-variable", "false"),
            ("pre-start-for", "00000000000000ab"),
            ("tier", "front"),
        ]));
        let overrides = CheckOverrides { disable: true, interval_ms: 1, timeout_ms: 2, retries: 3, start_period_ms: 4 };
        let spec = ServiceSpec {
            check_overrides: Some(overrides),
            has_guessed_port: true,
            port_variable: Some(false),
            pre_start_for: Some(RevisionId(0xab)),
            ..with_labels(&[("tier", "front")])
        };
        assert_eq!(codec::encode(&spec), stored);
        assert_eq!(codec::decode(&stored), Ok(spec));
    }

    #[test]
    fn label_with_a_value_that_dunlin_never_writes_stays_a_label() {
        let labels = [
            (GUESSED_PORT, "false"),
            (PORT_VARIABLE, "True"),
            (CHECK_OVERRIDES, r#"{"disable":true}"#),
            (CHECK_OVERRIDES, r#"{"disable":true,"timeout_ms":2,"interval_ms":1,"retries":3,"start_period_ms":4}"#),
            (CHECK_OVERRIDES, r#"{"disable":true,"interval_ms":01,"timeout_ms":2,"retries":3,"start_period_ms":4}"#),
            (ServiceSpec::STEP_LABEL, "web"),
            (ServiceSpec::STEP_LABEL, "00000000000000AB"),
        ];
        for label in labels {
            let spec = with_labels(&[label]);
            assert_eq!(codec::decode(&codec::encode(&spec)), Ok(spec));
        }
    }
}
