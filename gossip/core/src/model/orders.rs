//! The settings that operators apply to a node: cordon, drain, labels and taints.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::time::{Duration, Wall};

/// The operator settings of one node. Any node may write them. A missing register equals the default value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeOrders {
    /// The node gets no new replicas, but keeps those that it runs.
    pub cordoned: bool,
    /// The node's replicas move elsewhere, and it gets no new ones.
    pub drain: Option<Drain>,
    /// Labels that override those that the agent was started with.
    pub labels: BTreeMap<String, String>,
    /// Taints, sorted by key and effect. They repel replicas that do not tolerate them.
    pub taints: Vec<Taint>,
}

/// A request to move all replicas off a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Drain {
    /// When the drain started, by the clock of the node that accepted the request.
    pub since: Wall,
    /// After this duration the remaining replicas stop, even if they fit nowhere else. `None` waits indefinitely.
    pub deadline: Option<Duration>,
}

impl Drain {
    /// When the remaining replicas stop. `None` if the drain has no deadline.
    #[must_use]
    pub fn until(&self) -> Option<Wall> {
        self.deadline.map(|deadline| self.since.plus(deadline))
    }
}

/// A mark on a node that repels replicas that do not tolerate it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Taint {
    /// The name that the operator chose.
    pub key: String,
    /// The effect on replicas.
    pub effect: TaintEffect,
    /// An optional qualifier of the key; may be empty.
    pub value: String,
}

/// The effect of a taint on replicas that do not tolerate it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum TaintEffect {
    /// The node gets no new replicas.
    NoSchedule,
    /// The node gets no new replicas, and its running ones stop.
    NoExecute,
}

impl TaintEffect {
    /// The name of the effect in files, on the command line and in tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoSchedule => "no-schedule",
            Self::NoExecute => "no-execute",
        }
    }

    /// Parses the name of an effect. Also accepts the Kubernetes spelling.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "no-schedule" | "NoSchedule" => Some(Self::NoSchedule),
            "no-execute" | "NoExecute" => Some(Self::NoExecute),
            _ => None,
        }
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let equals = if self.value.is_empty() { "" } else { "=" };
        write!(f, "{}{equals}{}:{}", self.key, self.value, self.effect.as_str())
    }
}

/// Splits `KEY[=VALUE][:EFFECT]`. Returns `None` if the effect is unknown or a part is empty.
fn split_taint(text: &str) -> Option<(&str, Option<&str>, Option<TaintEffect>)> {
    let (rest, effect) = match text.rsplit_once(':') {
        Some((rest, effect)) => (rest, Some(TaintEffect::parse(effect)?)),
        None => (text, None),
    };
    let (key, value) = rest.split_once('=').map_or((rest, None), |(key, value)| (key, Some(value)));
    (!key.is_empty() && value != Some("")).then_some((key, value, effect))
}

impl Taint {
    /// Parses `KEY[=VALUE][:EFFECT]`. The default effect is `no-schedule`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (key, value, effect) = split_taint(text)?;
        let effect = effect.unwrap_or(TaintEffect::NoSchedule);
        Some(Self { key: key.into(), effect, value: value.unwrap_or_default().into() })
    }
}

/// A pattern of taints that a service tolerates.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Toleration {
    /// The taint's key. `None` matches any key.
    pub key: Option<String>,
    /// The taint's value. `None` matches any value.
    pub value: Option<String>,
    /// The taint's effect. `None` matches any effect.
    pub effect: Option<TaintEffect>,
}

impl Toleration {
    /// Parses `KEY[=VALUE][:EFFECT]`. An omitted part matches anything, and `*` matches any key.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (key, value, effect) = split_taint(text)?;
        Some(Self { key: (key != "*").then(|| key.into()), value: value.map(Into::into), effect })
    }

    /// True if this toleration matches the taint.
    #[must_use]
    pub fn covers(&self, taint: &Taint) -> bool {
        self.key.as_ref().is_none_or(|key| *key == taint.key)
            && self.value.as_ref().is_none_or(|value| *value == taint.value)
            && self.effect.is_none_or(|effect| effect == taint.effect)
    }
}

static NONE: NodeOrders = NodeOrders { cordoned: false, drain: None, labels: BTreeMap::new(), taints: Vec::new() };

impl NodeOrders {
    /// The settings of a node that has no cordon, drain, labels or taints.
    #[must_use]
    pub fn none() -> &'static Self {
        &NONE
    }

    /// Finds the first taint that none of the tolerations covers. With `only`, it considers only taints of that effect.
    pub fn find_untolerated_taint<'a>(
        &'a self,
        tolerations: &[Toleration],
        only: Option<TaintEffect>,
    ) -> Option<&'a Taint> {
        let matters = |taint: &&Taint| only.is_none_or(|effect| taint.effect == effect);
        self.taints.iter().filter(matters).find(|taint| !tolerations.iter().any(|toleration| toleration.covers(taint)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toleration_covers_taint_if_all_given_parts_match() {
        let taint = Taint { key: "gpu".into(), value: "broken".into(), effect: TaintEffect::NoExecute };
        let toleration = |key: Option<&str>, value: Option<&str>, effect| Toleration {
            key: key.map(Into::into),
            value: value.map(Into::into),
            effect,
        };
        for covers in [
            toleration(None, None, None),
            toleration(Some("gpu"), None, None),
            toleration(Some("gpu"), Some("broken"), Some(TaintEffect::NoExecute)),
        ] {
            assert!(covers.covers(&taint), "{covers:?}");
        }
        for not in [
            toleration(Some("disk"), None, None),
            toleration(Some("gpu"), Some("old"), None),
            toleration(Some("gpu"), None, Some(TaintEffect::NoSchedule)),
        ] {
            assert!(!not.covers(&taint), "{not:?}");
        }
    }

    #[test]
    fn taints_and_tolerations_parse_and_display() {
        for (text, written) in [
            ("gpu", "gpu:no-schedule"),
            ("gpu=old:NoExecute", "gpu=old:no-execute"),
            ("a.b/c:no-schedule", "a.b/c:no-schedule"),
        ] {
            assert_eq!(Taint::parse(text).map(|taint| alloc::format!("{taint}")).as_deref(), Some(written));
        }
        let all = Toleration { key: None, value: None, effect: Some(TaintEffect::NoExecute) };
        assert_eq!(Toleration::parse("*:no-execute"), Some(all));
        for not in ["", "=x", "a=", "a:", "a:often", ":no-execute"] {
            assert_eq!((Taint::parse(not), Toleration::parse(not)), (None, None), "{not}");
        }
    }

    #[test]
    fn untolerated_taints_are_filtered_by_effect() {
        let taint = |key: &str, effect| Taint { key: key.into(), value: String::new(), effect };
        let orders = NodeOrders {
            taints: Vec::from([taint("a", TaintEffect::NoSchedule), taint("b", TaintEffect::NoExecute)]),
            ..NodeOrders::default()
        };
        let key = |only| orders.find_untolerated_taint(&[], only).map(|taint| taint.key.as_str());
        assert_eq!((key(None), key(Some(TaintEffect::NoExecute))), (Some("a"), Some("b")));
        assert_eq!(alloc::format!("{}", orders.taints[0]), "a:no-schedule");
    }
}
