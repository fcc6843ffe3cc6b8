//! Finds the cluster ports that `DOCKER-USER` restricts in a way that a client could avoid through another host.
//!
//! Such a client arrives on another device, with the container's port as its original one, and at times with a host's
//! address. Only a plain ban of its address holds all the same. In doubt, a rule counts as a restriction.

use std::collections::BTreeSet;

use dunlin_gossip::model::Port;
use ipnet::IpNet;

use super::Scope;
use super::conditions::parse_ports;
use crate::Config;
use crate::foreign::{Action, Condition, Field, ForeignTable};
use crate::iptables::DOCKER_USER;

/// The conditions of the jumps that lead to a chain, together with those of one rule in it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Path {
    names_sources: bool,
    is_avoidable: bool,
}

impl Path {
    fn extend(mut self, conditions: &[Condition]) -> Self {
        for condition in conditions {
            match condition {
                Condition::OneOf { field: Field::Source | Field::SourceSet, is_negated: false, .. } => {
                    self.names_sources = true;
                }
                Condition::OneOf { field: Field::Family | Field::Protocol | Field::Port | Field::State, .. } => {}
                Condition::OneOf { .. } | Condition::Unknown => self.is_avoidable = true,
            }
        }
        self
    }
}

/// Follows the first packet of a client of one port through the chains of a table.
struct Search<'a> {
    config: &'a Config,
    scope: &'a Scope,
    table: &'a ForeignTable,
    port: Port,
    visited: BTreeSet<(&'a str, Path)>,
}

/// Lists the restricted ports among those of `scope`.
pub(super) fn list_filtered(config: &Config, scope: &Scope, tables: &[ForeignTable]) -> Vec<Port> {
    let ports: BTreeSet<Port> = scope.cluster_ports.keys().map(|(_, port)| *port).collect();
    let is_filtered = |port: &Port| {
        tables.iter().any(|table| {
            Search { config, scope, table, port: *port, visited: BTreeSet::new() }
                .may_drop(DOCKER_USER, Path::default())
        })
    };
    ports.into_iter().filter(is_filtered).collect()
}

impl<'a> Search<'a> {
    fn may_drop(&mut self, chain: &'a str, path: Path) -> bool {
        if !self.visited.insert((chain, path)) {
            return false;
        }
        for rule in self.table.chains.get(chain).into_iter().flat_map(|chain| &chain.rules) {
            if !rule.conditions.iter().all(|condition| self.may_match(condition)) {
                continue;
            }
            let path = path.extend(&rule.conditions);
            let may_drop = match &rule.action {
                Action::Drop => path.is_avoidable || !path.names_sources,
                Action::Jump(next) | Action::Goto(next) => self.may_drop(next, path),
                Action::Accept | Action::Return if rule.conditions.is_empty() => return false,
                Action::Accept | Action::Return => false,
            };
            if may_drop {
                return true;
            }
        }
        false
    }

    /// False if the condition holds for no client that comes from outside the host.
    fn may_match(&self, condition: &Condition) -> bool {
        let Condition::OneOf { field, values, is_negated: false } = condition else { return true };
        let has = |wanted: &str| values.iter().any(|value| value.eq_ignore_ascii_case(wanted));
        let has_port = |number: u16| {
            parse_ports(values)
                .is_none_or(|ranges| ranges.iter().any(|(first, last)| (*first..=*last).contains(&number)))
        };
        match field {
            Field::Protocol => has(self.port.protocol.as_str()),
            Field::State => has("new") || has("dnat"),
            Field::OriginalPort => has_port(self.port.number),
            Field::Port => {
                let published = (self.port.number, 0)..=(self.port.number, u16::MAX);
                let mut inner = self.scope.targets.range(published).map(|(_, inner)| *inner).peekable();
                // The number in the container is known only once a replica serves.
                inner.peek().is_none() || inner.any(has_port)
            }
            Field::Input => values.iter().any(|name| !self.is_container_device(name)),
            Field::Output => values.iter().any(|name| {
                let is_pattern = name.strip_suffix('*').is_some_and(|it| self.config.bridge_prefix.starts_with(it));
                is_pattern || self.config.is_bridge(name)
            }),
            Field::Destination => values.iter().any(|value| {
                let pool = IpNet::V4(self.scope.pool);
                value.parse::<IpNet>().ok().is_none_or(|network| network.contains(&pool) || pool.contains(&network))
            }),
            Field::Source | Field::SourceSet | Field::OriginalDestination | Field::Family | Field::Mark => true,
        }
    }

    fn is_container_device(&self, name: &str) -> bool {
        matches!(name, "docker0" | "br-*") || self.scope.engine_bridges.contains(name) || self.config.is_bridge(name)
    }
}
