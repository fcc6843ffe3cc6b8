//! YAML values that know their file, line and key path, so that every error message can name its location. The tree is
//! that of the Compose parser.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_compose::tree::{self, Kind, Node};
use serde_json::Value as Json;

/// Loads a file that a scenario refers to. Returns its resolved path and its content.
pub(super) type Reader<'a> = &'a dyn Fn(&str) -> Result<(String, String), String>;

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
    pub(super) reader: Reader<'a>,
    pub(super) names: Rc<DefinedNames>,
    path: String,
    node: &'a Node,
}

/// A YAML mapping. It remembers the keys that were asked for: all others are unknown.
pub(super) struct Map<'a> {
    pub(super) value: Value<'a>,
    known: Vec<&'static str>,
}

/// Parses a text that holds exactly one YAML document.
pub(super) fn document(file: &str, text: &str) -> Result<Node, String> {
    let mut documents = tree::parse_documents(file, text).map_err(|problem| problem.to_string())?;
    let only = documents.pop().filter(|root| documents.is_empty() && !root.is_null());
    only.ok_or_else(|| format!("{file}:1: a scenario is one YAML document with keys like name, hosts, timeline"))
}

/// A [`Reader`] that rejects every file, for texts that are not read from a scenario file.
pub(super) fn no_files(name: &str) -> Result<(String, String), String> {
    Err(format!("{name}: no file can be named here; name it in a scenario file"))
}

impl<'a> Value<'a> {
    /// Wraps the root of a document. The paths in error messages start with `path`.
    pub(super) fn root(file: &'a str, path: &str, node: &'a Node, reader: Reader<'a>) -> Self {
        Self { file, reader, names: Rc::default(), path: path.to_owned(), node }
    }

    fn child(&self, path: String, node: &'a Node) -> Self {
        Self { file: self.file, reader: self.reader, names: Rc::clone(&self.names), path, node }
    }

    fn entry(&self, key: &str, node: &'a Node) -> Self {
        self.child(if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }, node)
    }

    /// Formats an error message that starts with this value's location.
    pub(super) fn error(&self, why: &str) -> String {
        format!("{}:{}: {}: {why}", self.file, self.node.line(), self.path)
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.node.kind, Kind::List(_))
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.kind, Kind::Map(_))
    }

    pub(super) fn is_null(&self) -> bool {
        self.node.is_null()
    }

    /// True if this is a mapping with this key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.node.entries().iter().any(|entry| entry.key == key)
    }

    pub(super) fn map(&self) -> Result<Map<'a>, String> {
        if !self.is_map() {
            return Err(self.error("must be a mapping of keys to values"));
        }
        Ok(Map { value: self.clone(), known: Vec::new() })
    }

    /// Reads a mapping whose keys are free, such as labels.
    pub(super) fn table<T>(&self, read: impl Fn(&Self) -> Result<T, String>) -> Result<BTreeMap<String, T>, String> {
        let mut table = BTreeMap::new();
        for (key, value) in self.map()?.all() {
            table.insert(key.to_owned(), read(&value)?);
        }
        Ok(table)
    }

    pub(super) fn items(&self) -> Result<Vec<Self>, String> {
        let Kind::List(items) = &self.node.kind else { return Err(self.error("must be a list")) };
        Ok(items.iter().enumerate().map(|(index, node)| self.child(format!("{}[{index}]", self.path), node)).collect())
    }

    /// Returns the text of a scalar. An integer or a boolean is normalized: `0x10` is `16`, and `True` is `true`.
    pub(super) fn text(&self) -> Result<String, String> {
        if self.is_list() || self.is_map() || self.is_null() {
            return Err(self.error("must be a single value"));
        }
        Ok(match self.json() {
            Json::String(text) => text,
            other => other.to_string(),
        })
    }

    pub(super) fn boolean(&self) -> Result<bool, String> {
        self.node.boolean().ok_or_else(|| self.error("must be true or false"))
    }

    /// Loads the file that this value names. Returns its resolved path and its content.
    pub(super) fn file(&self) -> Result<(String, String), String> {
        (self.reader)(&self.text()?).map_err(|why| self.error(&why))
    }

    /// Converts the value to JSON, for types that serde deserializes. Quoted scalars stay strings.
    pub(super) fn json(&self) -> Json {
        to_json(self.node)
    }
}

/// The parser limits the depth of the tree, and with it this recursion.
fn to_json(node: &Node) -> Json {
    match &node.kind {
        Kind::List(items) => Json::Array(items.iter().map(to_json).collect()),
        Kind::Map(entries) => {
            let mut fields = serde_json::Map::new();
            fields.extend(entries.iter().map(|entry| (entry.key.clone(), to_json(&entry.value))));
            Json::Object(fields)
        }
        Kind::Scalar(_) if node.is_null() => Json::Null,
        Kind::Scalar(_) => {
            let typed = node.integer().map(Json::from).or_else(|| node.boolean().map(Json::Bool));
            typed.unwrap_or_else(|| Json::from(node.text()))
        }
    }
}

impl<'a> Map<'a> {
    /// Returns all entries, in the order of the file.
    pub(super) fn all(&self) -> impl Iterator<Item = (&'a str, Value<'a>)> {
        self.value.node.entries().iter().map(|entry| (entry.key.as_str(), self.value.entry(&entry.key, &entry.value)))
    }

    /// Marks a key as known, and returns its value if it has one.
    pub(super) fn take(&mut self, key: &'static str) -> Option<Value<'a>> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        let entry = self.value.node.entries().iter().find(|entry| entry.key == key)?;
        Some(self.value.entry(key, &entry.value))
    }

    pub(super) fn require(&mut self, key: &'static str) -> Result<Value<'a>, String> {
        self.take(key).ok_or_else(|| self.value.entry(key, self.value.node).error("is missing; a scenario needs it"))
    }

    /// Fails if the mapping has a key that nobody asked for. The message lists the known keys and then `hint`.
    pub(super) fn reject_unknown(&self, hint: &str) -> Result<(), String> {
        let unknown = self.value.node.entries().iter().find(|entry| !self.known.iter().any(|key| *key == entry.key));
        let Some(entry) = unknown else { return Ok(()) };
        let why = format!("is not known; keys here are {}{hint}", self.known.join(", "));
        Err(self.value.entry(&entry.key, &entry.value).error(&why))
    }

    /// Fails if the mapping has a key that is not in `known`. Call this before taking keys, so that a misspelt key is
    /// reported as unknown instead of the correct one as missing.
    pub(super) fn check_keys(mut self, known: &[&'static str]) -> Result<Self, String> {
        self.known = known.to_vec();
        self.reject_unknown("").map(|()| self)
    }
}
