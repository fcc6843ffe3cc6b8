//! The parameter `filters` of Docker's API.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;

use crate::route::Refusal;

/// The values of one filter. Docker's client sends a set, and others send a list.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    Set(BTreeMap<String, bool>),
    List(Vec<String>),
}

/// The values of each filter of a request.
#[derive(Debug)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses the JSON of the parameter, which may be empty.
    pub(crate) fn parse(text: &str, known: &[&str]) -> Result<Self, Refusal> {
        let text = if text.is_empty() { "null" } else { text };
        let given: Option<BTreeMap<String, Values>> = serde_json::from_str(text).map_err(|_| Refusal::BadFilters)?;
        let mut filters = BTreeMap::new();
        for (name, values) in given.unwrap_or_default() {
            if !known.contains(&name.as_str()) {
                return Err(Refusal::UnknownFilter(name));
            }
            let values = match values {
                Values::Set(set) => set.into_keys().collect(),
                Values::List(list) => list,
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    /// True if a filter has no values, or one that matches.
    pub(crate) fn allows(&self, name: &str, is_match: impl Fn(&str) -> bool) -> bool {
        self.0.get(name).is_none_or(|values| values.is_empty() || values.iter().any(|value| is_match(value)))
    }

    /// True if all values of the filter `label` match. Each is `NAME` or `NAME=value`.
    pub(crate) fn allows_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.get("label").into_iter().flatten().all(|wanted| match wanted.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|found| found == value),
            None => labels.contains_key(wanted),
        })
    }
}

/// True if a name contains a pattern. Of Docker's regular expressions, only the anchors `^` and `$` are understood.
pub(crate) fn matches_name(pattern: &str, name: &str) -> bool {
    let text = pattern.trim_start_matches(['^', '/']).trim_end_matches('$');
    match (pattern.starts_with(['^', '/']), pattern.ends_with('$')) {
        (true, true) => name == text,
        (true, false) => name.starts_with(text),
        (false, true) => name.ends_with(text),
        (false, false) => name.contains(text),
    }
}
