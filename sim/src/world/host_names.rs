//! Replaces host numbers with names in texts for people. The world numbers its hosts from 0, but people know them by
//! the node names from the scenario or the real cluster.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::collect::CollectOrdered;
use serde::{Deserialize, Serialize};

use crate::world::host::Host;
use crate::world::net::HostNo;

/// The name of each host, by number. A reinstalled host keeps its original name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct HostNames {
    names: Vec<String>,
    /// Host numbers by node id, formatted as nodes print it.
    #[serde(skip)]
    ids: BTreeMap<String, HostNo>,
}

impl HostNames {
    pub(crate) fn new(hosts: &[Host]) -> Self {
        let names = distinct(hosts.iter().map(|host| host.first_name().to_string()));
        Self { names, ids: hosts.iter().map(|host| (format!("{:?}", host.id), host.no)).collect_map() }
    }

    /// The number of hosts.
    pub(crate) const fn count(&self) -> usize {
        self.names.len()
    }

    /// The name of a host.
    pub(crate) fn of(&self, no: HostNo) -> Cow<'_, str> {
        let known = usize::try_from(no).ok().and_then(|no| self.names.get(no));
        known.map_or_else(|| Cow::Owned(format!("n{no}")), |name| Cow::Borrowed(name.as_str()))
    }

    /// Replaces the number in each `host 3` with the host's name.
    pub(crate) fn named(&self, text: &str) -> String {
        let mut parts = text.split("host ");
        let mut named = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (number, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len()));
            named.push_str("host ");
            named.push_str(&number.parse().map_or(Cow::Borrowed(number), |no| self.of(no)));
            named.push_str(rest);
        }
        named
    }

    /// Replaces node ids with names in a node's message. Ids in replica names (`agent.7f3a01bc`) are kept.
    pub(crate) fn replace_ids(&self, text: &str) -> String {
        let is_other = |c: char| !c.is_ascii_alphanumeric();
        let mut output = String::new();
        for word in text.split_inclusive(is_other) {
            let id = word.trim_end_matches(is_other);
            match self.ids.get(id).filter(|_| !output.ends_with('.')) {
                Some(no) => output.push_str(&word.replacen(id, &self.of(*no), 1)),
                None => output.push_str(word),
            }
        }
        output
    }

    /// Replaces lists of hosts (`[0, 2]`) with names in the argument of an action. Quoted text is kept.
    pub(crate) fn listed(&self, argument: &str) -> String {
        let parts = argument.split('"').enumerate();
        let named = parts.map(|(n, part)| if n % 2 == 0 { self.in_lists(part) } else { part.to_owned() });
        named.collect::<Vec<_>>().join("\"")
    }

    fn in_lists(&self, text: &str) -> String {
        let list = |part: &str| {
            let (inside, rest) = part.split_once(']')?;
            let hosts: Vec<HostNo> = inside.split(", ").map(|no| no.parse().ok()).collect::<Option<_>>()?;
            let names: Vec<_> = hosts.into_iter().map(|no| self.of(no)).collect();
            Some(format!("{}]{rest}", names.join(", ")))
        };
        text.split('[').map(|part| list(part).unwrap_or_else(|| part.to_owned())).collect::<Vec<_>>().join("[")
    }
}

/// Makes names unique. If a default name such as `n2` clashes with a given name, the later host's number is appended.
fn distinct(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let unique = |(no, name): (usize, String)| {
        if seen.insert(name.clone()) { name } else { format!("{name} (host {no})") }
    };
    names.enumerate().map(unique).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_host_names_are_made_unique() {
        let names = ["n2", "oslo", "n2"].map(str::to_owned);
        assert_eq!(distinct(names.into_iter()), ["n2", "oslo", "n2 (host 2)"]);
    }

    #[test]
    fn only_host_references_are_replaced_by_names() {
        let ids = BTreeMap::from([("7f3a01bc".to_owned(), 1)]);
        let names = HostNames { names: ["oslo", "bergen"].map(str::to_owned).to_vec(), ids };
        assert_eq!(names.replace_ids("sim/a.7f3a01bc: 7f3a01bc, and 7f3a01bd"), "sim/a.7f3a01bc: bergen, and 7f3a01bd");
        assert_eq!(
            names.named("host 1 and host 0, not host 12 of the hosts 1"),
            "host bergen and host oslo, not host n12 of the hosts 1"
        );
        for (argument, expected) in [
            ("[0, 1]", "[oslo, bergen]"),
            ("[[0, 1], [1, 2]]", "[[oslo, bergen], [bergen, n2]]"),
            ("{hosts: [1], set: \"a=[1]\"}", "{hosts: [bergen], set: \"a=[1]\"}"),
            ("{latency: [1ms, 2ms]}", "{latency: [1ms, 2ms]}"),
            ("", ""),
        ] {
            assert_eq!(names.listed(argument), expected);
        }
    }
}
