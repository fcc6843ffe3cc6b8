//! YAML values that know their file, line and key path, so that every error message can name its location.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_core::amount::{Dialect, parse_duration, parse_size};
use dunlin_gossip::rng::Ratio;
use saphyr::{LoadableYamlNode as _, MarkedYaml, Scalar, YamlData};
use serde_json::Value as Json;

use super::keys::find_duplicate_key;
use super::notation::{Count, zone_number};
use crate::world::queue::Nanos;

/// Loads a file that a scenario refers to. Returns its resolved path and its content.
pub(super) type Reader<'a> = &'a dyn Fn(&str) -> Result<(String, String), String>;

/// The maximum nesting depth. No service specification is this deep.
const MAX_DEPTH: usize = 32;
/// The error for an unknown service lists at most this many known ones.
const MAX_LISTED: usize = 20;

/// The names that a scenario defines, for resolving references in the rest of the file.
#[derive(Default)]
pub(super) struct DefinedNames {
    /// The zones that have a name other than their letter.
    pub(super) zones: BTreeMap<String, u32>,
    /// The names of the services.
    pub(super) services: BTreeSet<String>,
    /// The name of each listed host. An unnamed host is `None`.
    pub(super) hosts: Vec<Option<String>>,
}

/// A YAML value and its location.
#[derive(Clone)]
pub(super) struct Value<'a> {
    file: &'a str,
    reader: Reader<'a>,
    known: Rc<DefinedNames>,
    key: String,
    node: MarkedYaml<'a>,
}

/// A YAML mapping whose keys are removed as they are parsed.
pub(super) struct Map<'a> {
    file: &'a str,
    key: String,
    line: usize,
    entries: BTreeMap<String, Value<'a>>,
}

/// Parses a file that holds exactly one document, a mapping.
pub(super) fn document<'a>(file: &'a str, text: &'a str, reader: Reader<'a>) -> Result<Map<'a>, String> {
    let mut documents = MarkedYaml::load_from_str(text)
        .map_err(|e| format!("{file}:{}: this is not YAML: {}", e.marker().line(), e.info()))?;
    let node = documents.pop().filter(|_| documents.is_empty());
    let node =
        node.ok_or_else(|| format!("{file}:1: a scenario is one YAML document with keys like name, hosts, timeline"))?;
    if let Some(error) = find_duplicate_key(file, text) {
        return Err(error);
    }
    Value { file, reader, known: Rc::default(), key: String::new(), node }.map()
}

/// A [`Reader`] that rejects every file, for texts that are not read from a scenario file.
pub(super) fn no_files(name: &str) -> Result<(String, String), String> {
    Err(format!("{name}: no file can be named here; name it in a scenario file"))
}

/// Parses a text that holds one value. `place` stands in for the file name in error messages.
pub(super) fn value<'a>(place: &'a str, text: &'a str) -> Result<Value<'a>, String> {
    let mut documents = MarkedYaml::load_from_str(text).map_err(|e| format!("{place}: {text}: {}", e.info()))?;
    let node = documents
        .pop()
        .filter(|_| documents.is_empty())
        .ok_or_else(|| format!("{place}: {text:?} must be exactly one value"))?;
    Ok(Value { file: place, reader: &no_files, known: Rc::default(), key: text.to_owned(), node })
}

impl<'a> Value<'a> {
    fn line(&self) -> usize {
        self.node.span.start.line()
    }

    /// Attaches the names against which this value and its children are resolved.
    pub(super) fn with_names(self, known: &Rc<DefinedNames>) -> Self {
        Self { known: Rc::clone(known), ..self }
    }

    /// Returns the name of each listed host. An unnamed host is `None`.
    pub(super) fn host_names(&self) -> &[Option<String>] {
        &self.known.hosts
    }

    /// Parses the name of one of the scenario's services.
    pub(super) fn service(&self) -> Result<String, String> {
        let name = self.text()?;
        let services = &self.known.services;
        if services.contains(&name) {
            return Ok(name);
        }
        let mut listed: Vec<&str> = services.iter().map(String::as_str).take(MAX_LISTED + 1).collect();
        if let Some(more) = listed.get_mut(MAX_LISTED) {
            *more = "...";
        }
        let listed = if listed.is_empty() { "none".to_owned() } else { listed.join(", ") };
        Err(self.error(&format!("is not a service of this scenario; it has {listed}")))
    }

    /// Returns the number of the zone with this letter or name.
    pub(super) fn zone(&self, name: &str) -> Result<u32, String> {
        let found = zone_number(name).or_else(|| self.known.zones.get(name).copied());
        found.ok_or_else(|| {
            let named: String = self.known.zones.keys().map(|name| format!(", zone-{name}")).collect();
            self.error(&format!("must be a zone such as zone-a, zone-b{named}"))
        })
    }

    /// Formats an error message that starts with this value's location.
    pub(super) fn error(&self, why: &str) -> String {
        format!("{}:{}: {}: {why}", self.file, self.line(), self.key)
    }

    /// Formats the error message for an unknown key.
    fn unknown(&self, known: &str) -> String {
        self.error(&format!("is not known; keys here are {known}"))
    }

    pub(super) fn map(self) -> Result<Map<'a>, String> {
        let line = self.line();
        let error = self.error("must be a mapping of keys to values");
        let Self { file, reader, known, key, node } = self;
        let YamlData::Mapping(mapping) = node.data else { return Err(error) };
        let mut entries = BTreeMap::new();
        for (name, node) in mapping {
            let Some(text) = scalar_text(&name) else { return Err(error) };
            let path = if key.is_empty() { text.clone() } else { format!("{key}.{text}") };
            entries.insert(text, Value { file, reader, known: Rc::clone(&known), key: path, node });
        }
        Ok(Map { file, key, line, entries })
    }

    /// Returns the items of a list without consuming the value.
    pub(super) fn items(&self) -> Result<Vec<Self>, String> {
        self.clone().list()
    }

    pub(super) fn list(self) -> Result<Vec<Self>, String> {
        let error = self.error("must be a list");
        let Self { file, reader, known, key, node } = self;
        let YamlData::Sequence(items) = node.data else { return Err(error) };
        let place = |(index, node)| {
            let known = Rc::clone(&known);
            let key = format!("{key}[{index}]");
            Self { file, reader, known, key, node }
        };
        Ok(items.into_iter().enumerate().map(place).collect())
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.node.data, YamlData::Sequence(_))
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.data, YamlData::Mapping(_))
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.node.data, YamlData::Value(Scalar::Null))
    }

    pub(super) fn text(&self) -> Result<String, String> {
        scalar_text(&self.node).ok_or_else(|| self.error("must be a single value"))
    }

    /// Returns the reader, for loading files that nested content refers to.
    pub(super) const fn reader(&self) -> Reader<'a> {
        self.reader
    }

    /// Loads the file that this value names. Returns its resolved path and its content.
    pub(super) fn file(&self) -> Result<(String, String), String> {
        (self.reader)(&self.text()?).map_err(|why| self.error(&why))
    }

    pub(super) fn number(&self) -> Result<u64, String> {
        self.text()?.parse().map_err(|_| self.error("must be a whole number"))
    }

    /// Parses `200us`, `5ms`, `3s` or `2m`.
    pub(super) fn time(&self) -> Result<Nanos, String> {
        let text = self.text()?;
        let parsed = parse_time(&text);
        parsed.ok_or_else(|| self.error("must be a time such as 200us, 5ms, 3s or 2m"))
    }

    /// Parses `2s` or `-2s`. The flag is true unless the time is negative.
    pub(super) fn signed_time(&self) -> Result<(bool, Nanos), String> {
        let text = self.text()?;
        let (ahead, amount) = text.strip_prefix('-').map_or((true, text.as_str()), |rest| (false, rest));
        parse_time(amount)
            .map(|time| (ahead, time))
            .ok_or_else(|| self.error("must be a time such as 5ms or 3s, or -3s for backwards"))
    }

    /// Parses `true` or `false`.
    pub(super) fn boolean(&self) -> Result<bool, String> {
        match self.node.data {
            YamlData::Value(Scalar::Boolean(yes)) => Ok(yes),
            _ => Err(self.error("must be true or false")),
        }
    }

    /// Parses `100KiB/s` or `1MiB/s` into bytes per second.
    pub(super) fn rate(&self) -> Result<u64, String> {
        let text = self.text()?;
        let parsed = text.strip_suffix("/s").and_then(|size| parse_multiple_of(size, 1 << 10));
        parsed.ok_or_else(|| self.error("must be a rate such as 100KiB/s or 1MiB/s; 0KiB/s for no limit"))
    }

    /// Parses `5%` or `0.5%`.
    pub(super) fn ratio(&self) -> Result<Ratio, String> {
        let error = || self.error("must be a percentage such as 5% or 0.5%, at most 100%");
        let text = self.text()?;
        let digits = text.strip_suffix('%').ok_or_else(error)?;
        let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
        let scale = u32::try_from(part.len()).ok().and_then(|len| 10_u32.checked_pow(len)).ok_or_else(error)?;
        let whole: u32 = whole.parse().map_err(|_| error())?;
        let part: u32 = if part.is_empty() { 0 } else { part.parse().map_err(|_| error())? };
        let num = whole.checked_mul(scale).and_then(|n| n.checked_add(part)).ok_or_else(error)?;
        let den = scale.checked_mul(100).filter(|den| num <= *den).ok_or_else(error)?;
        if num == 0 {
            return Ok(Ratio::ZERO);
        }
        Ok(Ratio::new(num, den))
    }

    /// Parses `3`, `2/host` or `10%`.
    pub(super) fn count(&self) -> Result<Count, String> {
        let text = self.text()?;
        let parsed = if let Some(n) = text.strip_suffix("/host") {
            n.parse().map(Count::PerHost)
        } else if let Some(n) = text.strip_suffix('%') {
            n.parse().map(Count::Percent)
        } else {
            text.parse().map(Count::Fixed)
        };
        parsed.map_err(|_| self.error("must be a number such as 3, 2/host or 10% (of the hosts)"))
    }

    /// Converts the value to JSON, for types that serde deserializes. Quoted scalars stay strings.
    pub(super) fn json(&self) -> Result<Json, String> {
        to_json(&self.node, MAX_DEPTH).ok_or_else(|| self.error("must be made of lists, mappings and single values"))
    }

    /// Parses `64MiB` or `2GiB`.
    pub(super) fn bytes(&self) -> Result<u64, String> {
        let text = self.text()?;
        let parsed = parse_multiple_of(&text, 1 << 20);
        parsed.ok_or_else(|| self.error("must be an amount such as 64MiB or 2GiB, in whole MiB"))
    }
}

/// Parses a time in whole microseconds. Scenarios are saved in that unit, so a finer time would not replay.
fn parse_time(text: &str) -> Option<Nanos> {
    let nanos = Nanos::try_from(parse_duration(text, Dialect::Dunlin)?.as_nanos()).ok()?;
    nanos.is_multiple_of(1_000).then_some(nanos)
}

/// Parses a size that is a multiple of `unit`. Scenarios are saved in that unit, so a finer size would not replay.
fn parse_multiple_of(text: &str, unit: u64) -> Option<u64> {
    parse_size(text, Dialect::Dunlin).filter(|bytes| bytes.is_multiple_of(unit))
}

fn scalar_text(node: &MarkedYaml<'_>) -> Option<String> {
    match &node.data {
        YamlData::Value(Scalar::String(text)) => Some(text.to_string()),
        YamlData::Value(Scalar::Integer(number)) => Some(number.to_string()),
        YamlData::Value(Scalar::Boolean(yes)) => Some(yes.to_string()),
        _ => None,
    }
}

/// Converts a YAML node to JSON. Returns `None` if a key is not a scalar or the nesting exceeds `depth`.
fn to_json(node: &MarkedYaml<'_>, depth: usize) -> Option<Json> {
    let depth = depth.checked_sub(1)?;
    Some(match &node.data {
        YamlData::Value(Scalar::Null) => Json::Null,
        YamlData::Value(Scalar::Boolean(yes)) => Json::Bool(*yes),
        YamlData::Value(Scalar::Integer(number)) => Json::from(*number),
        YamlData::Value(Scalar::String(text)) => Json::from(text.to_string()),
        YamlData::Sequence(items) => Json::Array(items.iter().map(|item| to_json(item, depth)).collect::<Option<_>>()?),
        YamlData::Mapping(mapping) => {
            let entry = |(key, value)| Some((scalar_text(key)?, to_json(value, depth)?));
            Json::Object(mapping.iter().map(entry).collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

impl<'a> Map<'a> {
    /// Fails if the mapping has a key that is not in `known`. Call this before taking keys, so that a misspelt key is
    /// reported as unknown instead of the correct one as missing.
    pub(super) fn check_keys(self, known: &str) -> Result<Self, String> {
        let is_known = |key: &str| known.split(", ").any(|one| one == key);
        let other = self.entries.iter().find(|(key, _)| !is_known(key)).map(|(_, value)| value.unknown(known));
        other.map_or(Ok(self), Err)
    }

    /// Returns all entries, sorted by key.
    pub(super) fn all(self) -> impl Iterator<Item = (String, Value<'a>)> {
        self.entries.into_iter()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Value<'a>> {
        self.entries.remove(name)
    }

    pub(super) fn require(&mut self, name: &str) -> Result<Value<'a>, String> {
        let file = self.file;
        let line = self.line;
        let path = if self.key.is_empty() { name.to_owned() } else { format!("{}.{name}", self.key) };
        self.take(name).ok_or_else(|| format!("{file}:{line}: {path}: is missing; a scenario needs it"))
    }

    /// Applies `read` to a key that may be absent.
    pub(super) fn optional<T>(
        &mut self,
        name: &str,
        default: T,
        read: impl FnOnce(Value<'a>) -> Result<T, String>,
    ) -> Result<T, String> {
        self.take(name).map_or(Ok(default), read)
    }

    /// Returns the one remaining entry. Fails unless exactly one is left.
    pub(super) fn single(mut self, known: &str) -> Result<(String, Value<'a>), String> {
        let place = format!("{}:{}: {}", self.file, self.line, self.key);
        match (self.entries.pop_first(), self.entries.is_empty()) {
            (Some(only), true) => Ok(only),
            _ => Err(format!("{place}: must have exactly one of these keys: {known}")),
        }
    }

    /// Fails if any key was not taken. This rejects keys that are invalid in combination with others.
    pub(super) fn end(self, known: &str) -> Result<(), String> {
        self.entries.values().next().map_or(Ok(()), |value| Err(value.unknown(known)))
    }
}

pub(super) fn parse_u32(value: &Value<'_>) -> Result<u32, String> {
    u32::try_from(value.number()?).map_err(|_| value.error("is too large"))
}
