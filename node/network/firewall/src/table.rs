//! Represents an nftables table as data, and builds the transactions that update the kernel's table to match.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_netlink::Socket;

use crate::Error;
use crate::kernel::nftables::{self, Family};
use crate::program::Program;

/// The contents of a table, in the syntax of `nft`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Contents {
    /// The definitions of connection timeouts, by name. A table has the same ones for its whole life.
    timeouts: BTreeMap<String, &'static str>,
    sets: BTreeMap<String, Set>,
    chains: BTreeMap<String, Chain>,
}

/// A set or a map.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Set {
    /// The text between the braces of the set's declaration. It never changes for a given set name.
    definition: &'static str,
    /// Shared between clones, so that a long set costs nothing to copy or to compare.
    elements: Arc<BTreeSet<String>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Chain {
    /// The type, hook and priority of a base chain. They never change for a given chain name.
    hook: Option<&'static str>,
    rules: Vec<String>,
}

impl Contents {
    /// Adds a set, or a map if the definition has a colon. The elements of a map are written `key : value`.
    pub(crate) fn add_set<E: ToString>(
        &mut self,
        name: &str,
        definition: &'static str,
        elements: impl IntoIterator<Item = E>,
    ) {
        let elements = Arc::new(elements.into_iter().map(|element| element.to_string()).collect());
        self.sets.insert(name.to_owned(), Set { definition, elements });
    }

    /// Adds timeouts that rules can give to a connection.
    pub(crate) fn add_timeouts(&mut self, name: &str, definition: &'static str) {
        self.timeouts.insert(name.to_owned(), definition);
    }

    /// Adds a chain that other chains jump to.
    pub(crate) fn add_chain(&mut self, name: &str, rules: Vec<String>) {
        self.chains.insert(name.to_owned(), Chain { hook: None, rules });
    }

    /// Adds a chain that the kernel calls.
    pub(crate) fn add_base_chain(&mut self, name: &str, hook: &'static str, rules: Vec<String>) {
        self.chains.insert(name.to_owned(), Chain { hook: Some(hook), rules });
    }

    /// Puts rules at the head of a chain that was added before.
    pub(crate) fn prepend(&mut self, chain: &str, rules: Vec<String>) {
        debug_assert!(self.chains.contains_key(chain), "no chain {chain}");
        if let Some(chain) = self.chains.get_mut(chain) {
            chain.rules.splice(..0, rules);
        }
    }

    fn rule_count(&self) -> usize {
        self.chains.values().map(|chain| chain.rules.len()).sum()
    }

    /// Returns the commands that turn `old` into `self`. Sets and chains are declared before their first use, and
    /// deleted after their last.
    fn commands_from(&self, old: &Self, table: &str) -> Vec<String> {
        let mut commands = Vec::new();
        for (name, definition) in missing_from(&old.timeouts, &self.timeouts) {
            commands.push(format!("add ct timeout {table} {name} {{ {definition}; }}"));
        }
        for (name, set) in missing_from(&old.sets, &self.sets) {
            commands.push(format!("add {} {table} {name} {{ {}; }}", set.keyword(), set.definition));
        }
        for (name, chain) in missing_from(&old.chains, &self.chains) {
            let hook = chain.hook.map(|hook| format!(" {{ {hook}; }}")).unwrap_or_default();
            commands.push(format!("add chain {table} {name}{hook}"));
        }
        for (name, _) in old.chains.iter().filter(|(name, chain)| self.chains.get(*name) != Some(chain)) {
            commands.push(format!("flush chain {table} {name}"));
        }
        for (name, chain) in self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain)) {
            commands.extend(chain.rules.iter().map(|rule| format!("add rule {table} {name} {rule}")));
        }
        let empty = BTreeSet::new();
        for (name, set) in &self.sets {
            let old_set = old.sets.get(name);
            if old_set == Some(set) {
                continue;
            }

            let before = old_set.map_or(&empty, |set| &*set.elements);
            let removed: Vec<&str> = before.difference(&set.elements).filter_map(|it| it.split(" : ").next()).collect();
            if !removed.is_empty() {
                commands.push(format!("delete element {table} {name} {{ {} }}", removed.join(", ")));
            }

            let added = set.elements.difference(before).map(String::as_str).collect::<Vec<_>>().join(", ");
            if added.is_empty() {
                continue;
            }
            // For `add element`, nft first fetches all sets of ranges in all tables. A declaration avoids that.
            commands.push(if old_set.is_some() && !set.definition.contains("interval") {
                format!("add {} {table} {name} {{ {}; elements = {{ {added} }}; }}", set.keyword(), set.definition)
            } else {
                format!("add element {table} {name} {{ {added} }}")
            });
        }
        for (name, set) in missing_from(&self.sets, &old.sets) {
            commands.push(format!("delete {} {table} {name}", set.keyword()));
        }
        for (name, _) in missing_from(&self.chains, &old.chains) {
            commands.push(format!("delete chain {table} {name}"));
        }
        commands
    }
}

impl Set {
    fn keyword(&self) -> &'static str {
        if self.definition.contains(':') { "map" } else { "set" }
    }
}

/// Returns the entries of `all` whose names are not in `some`.
fn missing_from<'a, T>(
    some: &'a BTreeMap<String, T>,
    all: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    all.iter().filter(|(name, _)| !some.contains_key(*name))
}

/// One of this node's tables in the kernel.
#[derive(Debug)]
pub(crate) struct Table {
    family: Family,
    name: String,
    /// The contents and handle of the table in the kernel. `None` if they are unknown.
    loaded: Option<(Contents, u64)>,
    /// The contents that have not been loaded into the kernel yet.
    pending: Option<Contents>,
}

impl Table {
    pub(crate) fn new(family: Family, name: &str) -> Self {
        Self { family, name: name.to_owned(), loaded: None, pending: None }
    }

    /// Sets the contents for the next [`Self::load`].
    pub(crate) fn stage(&mut self, contents: Contents) {
        let is_loaded = self.loaded.as_ref().is_some_and(|(loaded, _)| *loaded == contents);
        self.pending = (!is_loaded).then_some(contents);
    }

    /// The contents that are staged, or else those that are loaded.
    pub(crate) fn newest(&self) -> Option<&Contents> {
        self.pending.as_ref().or_else(|| self.loaded.as_ref().map(|(contents, _)| contents))
    }

    /// True if nothing is pending, and the kernel's table equals these contents apart from one set.
    pub(crate) fn matches_except(&self, contents: &Contents, set: &str) -> bool {
        let Some((loaded, _)) = self.loaded.as_ref().filter(|_| !self.is_pending()) else { return false };
        let [old_sets, new_sets] = [loaded, contents].map(|it| it.sets.iter().filter(|(name, _)| *name != set));
        loaded.chains == contents.chains && old_sets.eq(new_sets)
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns true if another program has deleted, replaced or flushed the table. The next load then replaces it.
    pub(crate) fn detect_damage(&mut self, socket: &mut Socket) -> Result<bool, Error> {
        let Some((contents, handle)) = &self.loaded else { return Ok(false) };
        let rules = nftables::count_rules(socket, self.family, &self.name).map_err(Error::io("list our rules"))?;
        if self.handle(socket)? == Some(*handle) && rules.is_none_or(|count| count == contents.rule_count()) {
            return Ok(false);
        }
        let loaded = self.loaded.take().map(|(contents, _)| contents);
        self.pending = self.pending.take().or(loaded);
        Ok(true)
    }

    /// Brings the pending contents into the kernel in one transaction. Returns false if nothing was pending.
    pub(crate) fn load(&mut self, socket: &mut Socket) -> Result<bool, Error> {
        let Some(contents) = &self.pending else { return Ok(false) };
        let table = self.qualified_name();
        // An incremental update fails if another program has edited the table. In that case, replace the whole table.
        let updated = self.loaded.take().filter(|(old, _)| commit(&contents.commands_from(old, &table)).is_ok());
        let handle = match updated {
            Some((_, handle)) => handle,
            None => {
                commit(&self.replacement(contents))?;
                self.handle(socket)?.unwrap_or_default()
            }
        };
        self.loaded = self.pending.take().map(|contents| (contents, handle));
        Ok(true)
    }

    /// Lets the kernel check whether it could load these contents. Changes nothing.
    pub(crate) fn check(&self, contents: &Contents) -> Result<(), Error> {
        Program::nft()?.run(&["--check", "--file", "-"], &(self.replacement(contents).join("\n") + "\n")).map(drop)
    }

    /// Deletes the table if it exists.
    pub(crate) fn delete(&mut self, socket: &mut Socket) -> Result<(), Error> {
        self.loaded = None;
        self.pending = None;
        self.handle(socket)?.map_or(Ok(()), |_| commit(&[format!("delete table {}", self.qualified_name())]))
    }

    /// The table's handle in the kernel; none if the table does not exist.
    pub(crate) fn handle(&self, socket: &mut Socket) -> Result<Option<u64>, Error> {
        nftables::table_handle(socket, self.family, &self.name).map_err(Error::io("look for an nftables table"))
    }

    /// The commands that replace the table, whether or not it exists.
    fn replacement(&self, contents: &Contents) -> Vec<String> {
        let table = self.qualified_name();
        let mut commands = ["add", "delete", "add"].map(|verb| format!("{verb} table {table}")).to_vec();
        commands.extend(contents.commands_from(&Contents::default(), &table));
        commands
    }

    fn qualified_name(&self) -> String {
        format!("{} {}", self.family.as_str(), self.name)
    }
}

/// Runs the commands as one atomic transaction.
fn commit(commands: &[String]) -> Result<(), Error> {
    Program::nft()?.run(&["--file", "-"], &(commands.join("\n") + "\n")).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(services: &[(u8, &str)]) -> Contents {
        let mut contents = Contents::default();
        let elements = services.iter().map(|(id, _)| format!("10.0.0.{id} : goto s{id}"));
        contents.add_set("services", "type ipv4_addr : verdict", elements);
        for (id, rule) in services {
            contents.add_chain(&format!("s{id}"), vec![(*rule).to_owned()]);
        }
        contents
    }

    #[test]
    fn incremental_update_touches_only_changed_chains_and_elements() {
        let old = contents(&[(1, "accept"), (2, "accept"), (3, "accept")]);
        let new = contents(&[(1, "accept"), (2, "drop"), (4, "accept")]);
        let expected = [
            "add chain inet t s4",
            "flush chain inet t s2",
            "flush chain inet t s3",
            "add rule inet t s2 drop",
            "add rule inet t s4 accept",
            "delete element inet t services { 10.0.0.3 }",
            "add map inet t services { type ipv4_addr : verdict; elements = { 10.0.0.4 : goto s4 }; }",
            "delete chain inet t s3",
        ];
        assert_eq!(new.commands_from(&old, "inet t"), expected);
    }
}
