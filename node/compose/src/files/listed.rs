//! `env_file` and `label_file`: variables and labels from files, below those that the service states itself.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::merge::{laid, pair, pairs};
use super::{Files, Format, Scope, items};
use crate::dotenv::{self, Found};
use crate::interpolate::Variables;
use crate::problem::Log;
use crate::schema::{Fields, Table, Verdict::Used};
use crate::tree::{Cost, Entry, Kind, Node, Scalar};
use crate::value::{Value, quoted};

/// One of these files, in its long form.
const LISTED: Table = Table {
    name: "a file of variables",
    extensible: false,
    keys: &[("format", Used), ("path", Used), ("required", Used)],
};
const FORM: &str = "write the path of a file, a list of such, or a list of 'path', 'required' and 'format'";
const FORMAT: &str = "write format: raw, or leave it out";

impl Files<'_> {
    /// Puts what the files of a service say below what it says itself.
    pub(super) fn listed(&mut self, service: &mut Entry, scope: &Scope<'_>, log: &mut Log<'_>) {
        if scope.chain.len() > 1 {
            valued(&mut service.value, scope.variables);
        }
        self.below(service, ("env_file", "environment"), scope.variables, log);
        self.below(service, ("label_file", "labels"), scope.variables, log);
    }

    fn below(&mut self, service: &mut Entry, (files, own): (&str, &str), given: Variables<'_>, log: &mut Log<'_>) {
        let Some(named) = service.value.take(files).filter(|entry| !entry.value.is_null()) else { return };
        let stated = service.value.take(own);
        let above = stated.as_ref().map_or_else(|| Some(Vec::new()), |entry| pairs(&entry.value));
        let entry = if let Some(above) = above {
            // As in Compose, a file of labels knows no variables but labels of files.
            let known = |key: &str| {
                if own == "labels" { None } else { given(key).or_else(|| stated_value(&above, key)) }
            };
            let mut found = Found::new();
            for item in items(&Value::new(format!("services.{}.{files}", service.key), &named.value)) {
                self.add(&item, &known, &mut found, log);
            }
            let found = found.into_iter().map(|(name, (value, mark))| pair(name, Some(value), mark)).collect();
            let mark = stated.map_or(named.mark, |entry| entry.mark);
            let value = Node { mark, kind: Kind::Map(laid(found, above)) };
            Some(Entry { key: own.to_string(), mark, value })
        } else {
            // What is wrong with it is told by whoever reads it.
            stated
        };
        if let Kind::Map(entries) = &mut service.value.kind {
            entries.extend(entry);
        }
    }

    /// Adds what one file says; none if it cannot be had, and the log says why.
    fn add(&mut self, at: &Value<'_>, given: Variables<'_>, found: &mut Found, log: &mut Log<'_>) -> Option<()> {
        let fields = if let Kind::Map(_) = at.node.kind { Some(Fields::read(&LISTED, at, log)?) } else { None };
        let get = |key: &str| fields.as_ref().and_then(|fields| fields.get(key));
        let named = if fields.is_some() { get("path") } else { Some(at) };
        let Some(named) = named else {
            at.error(log, "'path' is missing", FORM);
            return None;
        };
        let path = named.text(log, FORM)?;
        let is_required = get("required").and_then(|v| v.boolean(log)).unwrap_or(true);
        let text =
            if is_required { self.text(path, Format::Plain, named, log)? } else { self.text_if_any(path, named, log)? };
        self.charge(Cost::of_text(&text), named, log)?;
        let file = log.file(path);
        let Some(format) = get("format") else {
            dotenv::read((&*text, file), given, &mut self.left, found, log);
            return Some(());
        };
        match format.text(log, FORMAT)? {
            "raw" => dotenv::raw((&*text, file), given, found, log),
            other => format.error(log, format!("{} is no format of such a file", quoted(other)), FORMAT),
        }
        Some(())
    }
}

/// What a service itself says of a name, unless it leaves the value open.
fn stated_value(pairs: &[Entry], name: &str) -> Option<String> {
    let found = pairs.iter().rfind(|entry| entry.key == name && !entry.value.is_null())?;
    let Kind::Scalar(scalar) = &found.value.kind else { return None };
    Some(scalar.text.clone())
}

/// Gives variables without a value those of an included application, which others need not have.
fn valued(service: &mut Node, variables: Variables<'_>) {
    for entry in service.entries_mut().iter_mut().filter(|entry| entry.key == "environment") {
        let Some(mut pairs) = pairs(&entry.value) else { continue };
        for pair in pairs.iter_mut().filter(|pair| pair.value.is_null()) {
            if let Some(text) = variables(&pair.key) {
                pair.value.kind = Kind::Scalar(Scalar { text, plain: false });
            }
        }
        entry.value.kind = Kind::Map(pairs);
    }
}
