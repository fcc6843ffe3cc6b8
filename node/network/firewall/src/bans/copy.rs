//! Builds the table of copied bans from the other programs' rules.
//!
//! A *ban* is a rule that names source addresses and drops their packets, by itself or through a chain that accepts
//! nothing. The copy keeps the order of bans, accepts and jumps. It leaves out all other rules that drop, and all
//! policies.

use std::collections::BTreeMap;

use dunlin_netlink::Socket;

use super::conditions::{Matches, Translator, format_ranges, header, merge_ranges};
use super::{Ipsets, Scope};
use crate::config::is_plain;
use crate::foreign::{Action, Condition, Field, ForeignTable, Hook, IpVersion, Rule};
use crate::iptables::DOCKER_USER;
use crate::table::Contents;
use crate::{Config, Culprit, Error};

/// After connection tracking, which has the priority -200, and before all destination NAT.
const BEFORE_NAT: &str = "type filter hook prerouting priority -140";

/// The copy of the host's bans.
#[derive(Debug, Default)]
pub(crate) struct BanCopy {
    /// The table. `None` if there is no ban.
    pub(crate) contents: Option<Contents>,
    /// The number of addresses and networks in its sets.
    pub(crate) address_count: usize,
    /// The bans that have a condition without a translation.
    pub(crate) skipped: Vec<Culprit>,
    /// True if a rule names a port in a container. The copied rules then depend on the scope.
    pub(crate) names_container_ports: bool,
}

impl BanCopy {
    pub(crate) fn build(
        config: &Config,
        scope: &Scope,
        tables: &[ForeignTable],
        ipsets: &mut Ipsets,
        socket: &mut Socket,
    ) -> Result<Self, Error> {
        let mut copy = Self::default();
        let mut root_count = 0;
        for table in tables {
            let roots = table.chains.iter().filter(|(name, it)| it.hook == Some(Hook::Input) || *name == DOCKER_USER);
            for (root, version) in roots.flat_map(|(name, _)| table.versions.iter().map(move |it| (name, *it))) {
                let is_after_nat = root == DOCKER_USER;
                let prefix = format!("{}_{root_count}", header(version));
                let translator =
                    Translator { version, is_after_nat, scope, ipsets, socket, names_container_ports: false };
                let mut copier = Copier {
                    table,
                    translator,
                    prefix: &prefix,
                    known: BTreeMap::new(),
                    chains: Vec::new(),
                    skipped: &mut copy.skipped,
                };
                let summary = copier.copy_chain(root)?;
                let chains = copier.chains;
                copy.names_container_ports |= copier.translator.names_container_ports;

                let Some(first) = summary.copy.filter(|_| summary.has_ban) else { continue };
                root_count += 1;
                let contents = copy.contents.get_or_insert_default();
                contents.add_base_chain(&prefix, BEFORE_NAT, enter(&first, version, is_after_nat));
                for (name, rules) in chains {
                    copy.address_count += add_chain(contents, &name, version, rules);
                }
            }
        }
        if let Some(contents) = &mut copy.contents {
            write_scope(contents, config, scope);
        }
        Ok(copy)
    }
}

/// Adds or replaces the sets of the published ports, and the chain that ends the check for packets that come from no
/// outside client.
pub(super) fn write_scope(contents: &mut Contents, config: &Config, scope: &Scope) {
    let definitions = [
        (IpVersion::V4, "type ipv4_addr . inet_proto . inet_service"),
        (IpVersion::V6, "type ipv6_addr . inet_proto . inet_service"),
    ];
    for (version, definition) in definitions {
        let mut all = Vec::new();
        let mut proxied = Vec::new();
        for ((address, port), is_proxied) in &scope.cluster_ports {
            if address.is_ipv4() == (version == IpVersion::V4) {
                let element = format!("{address} . {} . {}", port.protocol.as_str(), port.number);
                proxied.extend(is_proxied.then(|| element.clone()));
                all.push(element);
            }
        }
        contents.add_set(&format!("ports_{}", header(version)), definition, all);
        contents.add_set(&format!("proxied_{}", header(version)), definition, proxied);
    }
    let bindings = scope.bindings.iter().map(|port| format!("{} . {}", port.protocol.as_str(), port.number));
    contents.add_set("bindings", "type inet_proto . inet_service", bindings);

    // A client that has entered at another host was checked there, where its device and port were known.
    let own = ["lo".to_owned(), config.tunnel_device.clone(), config.vxlan_device()];
    let devices = own.iter().chain(&scope.engine_bridges).filter(|name| name.chars().all(is_plain));
    contents.add_set("inner_devices", "type ifname", devices.map(|name| format!("\"{name}\"")));
    let accept_inner = vec![
        "ct direction reply accept".to_owned(),
        "iifname @inner_devices accept".to_owned(),
        format!("iifname \"{}*\" accept", config.bridge_prefix),
    ];
    contents.add_chain("accept_inner", accept_inner);
}

/// The rules that send the clients of published ports to the chain `first`. The copy of `DOCKER-USER` gets only the
/// clients of proxies, because the others pass the original.
fn enter(first: &str, version: IpVersion, is_after_nat: bool) -> Vec<String> {
    let ip = header(version);
    let ports = if is_after_nat { "proxied" } else { "ports" };
    let mut rules = vec![
        "jump accept_inner".to_owned(),
        format!("{ip} daddr . meta l4proto . th dport @{ports}_{ip} goto {first}"),
    ];
    let family = match version {
        IpVersion::V4 if is_after_nat => return rules,
        IpVersion::V4 => "ipv4",
        // The engine's proxy serves these clients.
        IpVersion::V6 => "ipv6",
    };
    rules.push(format!("meta nfproto {family} meta l4proto . th dport @bindings fib daddr type local goto {first}"));
    rules
}

/// Adds a chain, with sets for each condition on the source. Returns the number of elements in these sets.
///
/// Single addresses have a set of their own, because `nft` fetches all sets of ranges to change an element of any set.
fn add_chain(contents: &mut Contents, name: &str, version: IpVersion, rules: Vec<CopiedRule>) -> usize {
    let (for_singles, for_ranges) = match version {
        IpVersion::V4 => ("type ipv4_addr", "type ipv4_addr; flags interval"),
        IpVersion::V6 => ("type ipv6_addr", "type ipv6_addr; flags interval"),
    };
    let mut address_count = 0;
    let mut set_count = 0;
    let mut texts = Vec::new();
    for CopiedRule { matches, verdict } in rules {
        // The rule is written once for each set that may hold the client. No address is in both sets of a condition.
        let mut variants = vec![matches.others];
        for sources in matches.sources {
            address_count += sources.ranges.len();
            let (singles, ranges): (Vec<_>, Vec<_>) =
                merge_ranges(sources.ranges).into_iter().partition(|(first, last)| first == last);
            let operator = if sources.is_negated { "!= " } else { "" };
            let mut tests = Vec::new();
            for (kind, definition, elements) in [("singles", for_singles, singles), ("ranges", for_ranges, ranges)] {
                if !elements.is_empty() {
                    let set = format!("{name}_{set_count}_{kind}");
                    contents.add_set(&set, definition, format_ranges(elements));
                    tests.push(format!("{} saddr {operator}@{set}", header(version)));
                }
            }
            set_count += 1;

            if sources.is_negated {
                for words in &mut variants {
                    words.extend_from_slice(&tests);
                }
            } else {
                for words in std::mem::take(&mut variants) {
                    variants.extend(tests.iter().map(|test| [&words[..], std::slice::from_ref(test)].concat()));
                }
            }
        }
        for mut words in variants {
            words.push(verdict.clone());
            texts.push(words.join(" "));
        }
    }
    contents.add_chain(name, texts);
    address_count
}

struct CopiedRule {
    matches: Matches,
    verdict: String,
}

/// Appends a rule. One that differs from the last only in its sources joins that, so that a long list of bans costs a
/// packet one lookup.
fn append(rules: &mut Vec<CopiedRule>, mut rule: CopiedRule) {
    if let Some(last) = rules.last_mut()
        && last.verdict == rule.verdict
        && last.matches.others == rule.matches.others
        && let ([known], [new]) = (&mut last.matches.sources[..], &mut rule.matches.sources[..])
        && !known.is_negated
        && !new.is_negated
    {
        known.ranges.append(&mut new.ranges);
    } else {
        rules.push(rule);
    }
}

/// The facts about a chain of the host, with all chains that it leads to.
#[derive(Clone, Debug, Default)]
struct Summary {
    /// The name of the chain's copy. `None` if that would be empty.
    copy: Option<String>,
    accepts_some: bool,
    drops_all: bool,
    has_ban: bool,
}

/// Copies one chain of the host, and the chains that it leads to.
struct Copier<'a> {
    table: &'a ForeignTable,
    translator: Translator<'a>,
    /// The start of the copies' names.
    prefix: &'a str,
    /// The chains that were visited, by their original name.
    known: BTreeMap<&'a str, Summary>,
    chains: Vec<(String, Vec<CopiedRule>)>,
    skipped: &'a mut Vec<Culprit>,
}

impl<'a> Copier<'a> {
    fn copy_chain(&mut self, name: &'a str) -> Result<Summary, Error> {
        if let Some(summary) = self.known.get(name) {
            return Ok(summary.clone());
        }
        // The entry ends a loop of jumps, which only an inconsistent listing has.
        self.known.insert(name, Summary::default());

        let mut summary = Summary::default();
        let mut rules = Vec::new();
        let mut may_return = false;
        // firewalld 2 follows the jump to a source's zone with the zone's policy, under the same conditions.
        let mut zones: Vec<&[Condition]> = Vec::new();
        for rule in self.table.chains.get(name).into_iter().flat_map(|chain| &chain.rules) {
            let Some(matches) = self.translator.translate(&rule.conditions)? else { continue };
            let target = match &rule.action {
                Action::Jump(chain) | Action::Goto(chain) => self.copy_chain(chain)?,
                Action::Drop => Summary { drops_all: true, ..Summary::default() },
                Action::Accept => Summary { accepts_some: true, ..Summary::default() },
                Action::Return => Summary::default(),
            };
            summary.accepts_some |= target.accepts_some;
            summary.drops_all |= target.drops_all && matches.is_unconditional() && !summary.accepts_some && !may_return;
            may_return |= matches!(rule.action, Action::Return | Action::Goto(_)) && !target.drops_all;
            if target.accepts_some && matches!(rule.action, Action::Jump(_)) {
                zones.push(&rule.conditions);
            }

            let is_ban = target.drops_all && names_sources(rule, &matches) && !zones.contains(&&rule.conditions[..]);
            let bans = is_ban || target.has_ban;
            if matches.is_incomplete && bans {
                self.report_skipped(name, rule);
            }
            // An exception for some sources or ports is kept even if only a part of it is understood.
            let is_port = |it: &Condition| matches!(it, Condition::OneOf { field: Field::Port, .. });
            let is_narrow = !matches.sources.is_empty() || rule.conditions.iter().any(is_port);
            if matches.is_incomplete && (bans || !is_narrow) {
                continue;
            }
            summary.has_ban |= bans;
            let verdict = match (&rule.action, target.copy) {
                _ if is_ban => "drop".to_owned(),
                (Action::Accept, _) => "accept".to_owned(),
                (Action::Jump(_), Some(copy)) => format!("jump {copy}"),
                (Action::Goto(_), Some(copy)) => format!("goto {copy}"),
                (Action::Return, _) | (Action::Goto(_), None) => "return".to_owned(),
                (Action::Drop, _) | (Action::Jump(_), None) => continue,
            };
            append(&mut rules, CopiedRule { matches, verdict });
        }

        if !rules.is_empty() {
            let copy = format!("{}_{}", self.prefix, self.chains.len());
            self.chains.push((copy.clone(), rules));
            summary.copy = Some(copy);
        }
        self.known.insert(name, summary.clone());
        Ok(summary)
    }

    fn report_skipped(&mut self, chain: &str, rule: &Rule) {
        let culprit =
            Culprit { table: self.table.name.clone(), chain: chain.to_owned(), rule: Some(rule.text.clone()) };
        if !self.skipped.contains(&culprit) {
            self.skipped.push(culprit);
        }
    }
}

/// True if the rule lists the sources to which it applies. That list may be the condition that has no translation. A
/// rule for all sources but some is a policy with exceptions.
fn names_sources(rule: &Rule, matches: &Matches) -> bool {
    let is_source = |it: &Condition| {
        matches!(it, Condition::OneOf { field: Field::Source | Field::SourceSet, is_negated: false, .. })
    };
    matches.sources.iter().any(|it| !it.is_negated) || matches.is_incomplete && rule.conditions.iter().any(is_source)
}
