//! Builds the mappings of a Compose file, and formats amounts so that they parse to the same value.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::time::Duration;
use serde_json::{Map, Value};

/// A mapping whose keys are addressed by paths such as `deploy.replicas`.
#[derive(Clone, Debug, Default)]
pub(super) struct Mapping(Map<String, Value>);

impl Mapping {
    /// The value at a path. It is null if it is new.
    pub(super) fn entry(&mut self, path: &str) -> &mut Value {
        let mut keys = path.split('.');
        let first = self.0.entry(keys.next().unwrap_or_default()).or_insert(Value::Null);
        keys.fold(first, |value, key| &mut value[key])
    }

    pub(super) fn set(&mut self, path: &str, value: impl Into<Value>) {
        *self.entry(path) = value.into();
    }

    pub(super) fn set_unless<T: Into<Value> + PartialEq>(&mut self, path: &str, value: T, default: T) {
        if value != default {
            self.set(path, value);
        }
    }

    /// Sets a value, unless it is null, false, zero or empty.
    pub(super) fn put(&mut self, path: &str, value: impl Into<Value>) {
        let value = value.into();
        let is_empty = match &value {
            Value::Null => true,
            Value::Bool(flag) => !flag,
            Value::Number(number) => number.as_u64() == Some(0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(entries) => entries.is_empty(),
        };
        if !is_empty {
            self.set(path, value);
        }
    }

    /// Returns the mapping after [`Self::put`].
    pub(super) fn with(mut self, path: &str, value: impl Into<Value>) -> Self {
        self.put(path, value);
        self
    }

    /// Appends an item to the list at a path.
    pub(super) fn push(&mut self, path: &str, item: impl Into<Value>) {
        match self.entry(path) {
            Value::Array(items) => items.push(item.into()),
            other => *other = Value::from_iter([item]),
        }
    }
}

impl From<Mapping> for Value {
    fn from(mapping: Mapping) -> Self {
        Self::Object(mapping.0)
    }
}

/// Formats a duration in the largest unit that divides it.
pub(super) fn duration(duration: Duration) -> String {
    let units =
        [(3_600_000_000_000, "h"), (60_000_000_000, "m"), (1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
    if duration.is_zero() { "0s".to_string() } else { in_largest_unit(duration.as_nanos(), &units, "ns") }
}

/// Formats a number of bytes in the largest unit that divides it.
pub(super) fn size(bytes: u64) -> String {
    in_largest_unit(bytes.into(), &[(1 << 30, "g"), (1 << 20, "m"), (1 << 10, "k")], "b")
}

fn in_largest_unit(amount: u128, units: &[(u128, &str)], smallest: &str) -> String {
    let fitting = units.iter().find(|(factor, _)| amount > 0 && amount.is_multiple_of(*factor));
    let (factor, unit) = fitting.copied().unwrap_or((1, smallest));
    format!("{}{unit}", amount / factor)
}
