//! Translates the conditions of another program's rule for a client's packet that no NAT has changed yet.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_netlink::Socket;
use ipnet::IpNet;

use super::{Ipsets, Scope};
use crate::Error;
use crate::config::is_plain;
use crate::foreign::{Condition, Field, IpVersion};

const STATES: [&str; 5] = ["new", "established", "related", "invalid", "untracked"];

/// The first and the last address of a range.
pub(super) type Range = (IpAddr, IpAddr);

/// A condition on the client's address.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) ranges: Vec<Range>,
    pub(super) is_negated: bool,
}

/// The translated conditions of a rule.
#[derive(Debug, Default)]
pub(super) struct Matches {
    /// The conditions on anything but the client's address, in the syntax of `nft`.
    pub(super) others: Vec<String>,
    pub(super) sources: Vec<Sources>,
    /// True if some condition has no translation.
    pub(super) is_incomplete: bool,
}

impl Matches {
    pub(super) const fn is_unconditional(&self) -> bool {
        self.others.is_empty() && self.sources.is_empty() && !self.is_incomplete
    }
}

/// The translation of one condition.
enum Match {
    /// The condition holds for all packets, or for none.
    Constant(bool),
    Text(String),
    Sources(Sources),
}

/// Translates the conditions of the rules that one chain of the host leads to.
pub(super) struct Translator<'a> {
    pub(super) version: IpVersion,
    /// True for `DOCKER-USER`, whose rules see the container's address and port.
    pub(super) is_after_nat: bool,
    pub(super) scope: &'a Scope,
    pub(super) ipsets: &'a mut Ipsets,
    pub(super) socket: &'a mut Socket,
    /// True once a translation has depended on `scope`.
    pub(super) names_container_ports: bool,
}

impl Translator<'_> {
    /// Returns `None` if no client's packet meets the conditions.
    pub(super) fn translate(&mut self, conditions: &[Condition]) -> Result<Option<Matches>, Error> {
        let mut matches = Matches::default();
        for condition in conditions {
            let translated = match condition {
                Condition::OneOf { field, values, is_negated } => self.translate_one(*field, values, *is_negated)?,
                Condition::Unknown => None,
            };
            match translated {
                Some(Match::Constant(true)) => {}
                Some(Match::Constant(false)) => return Ok(None),
                Some(Match::Text(text)) => matches.others.push(text),
                Some(Match::Sources(sources)) => matches.sources.push(sources),
                None => matches.is_incomplete = true,
            }
        }
        Ok(Some(matches))
    }

    fn translate_one(&mut self, field: Field, values: &[String], is_negated: bool) -> Result<Option<Match>, Error> {
        let has = |wanted: &str| values.iter().any(|value| value.eq_ignore_ascii_case(wanted));
        let version = self.version;
        Ok(match field {
            Field::Family => Some(Match::Constant(match version {
                IpVersion::V4 => (has("ip") || has("ipv4")) != is_negated,
                IpVersion::V6 => (has("ip6") || has("ipv6")) != is_negated,
            })),
            Field::Protocol => Some(select("meta l4proto", &["tcp", "udp"], |protocol| has(protocol) != is_negated)),
            Field::State => {
                // firewalld accepts all translated connections before it looks at its zones.
                let is_translated = self.is_after_nat && has("dnat");
                Some(select("ct state", &STATES, |state| (is_translated || has(state)) != is_negated))
            }
            Field::Input => match_devices(values, is_negated),
            // The copy of `DOCKER-USER` sees only the clients of proxies, which leave for no container.
            Field::Output => Some(Match::Constant(is_negated)),
            Field::Destination if self.is_after_nat => Some(Match::Constant(is_negated)),
            Field::Destination | Field::OriginalDestination => parse_ranges(values, version)
                .map(|ranges| one_of(&format!("{} daddr", header(version)), &format_ranges(ranges), is_negated)),
            Field::Port if self.is_after_nat => parse_ports(values).map(|ports| {
                self.names_container_ports = true;
                let is_named = |inner: u16| ports.iter().any(|(first, last)| (*first..=*last).contains(&inner));
                let targets = self.scope.targets.iter().filter(|(_, inner)| is_named(*inner));
                let published: BTreeSet<String> = targets.map(|(published, _)| published.to_string()).collect();
                one_of("th dport", &Vec::from_iter(published), is_negated)
            }),
            Field::Port | Field::OriginalPort => {
                parse_ports(values).map(|ports| one_of("th dport", &format_ranges(ports), is_negated))
            }
            Field::Source => parse_ranges(values, version).map(|ranges| {
                if values.iter().any(|value| value.ends_with("/0")) {
                    Match::Constant(!is_negated)
                } else {
                    Match::Sources(Sources { ranges, is_negated })
                }
            }),
            Field::SourceSet => self.ipsets.get(self.socket, &values.concat())?.map(|networks| {
                let ranges = networks.iter().copied().map(range_of).filter(|range| is_of(version, range));
                Match::Sources(Sources { ranges: ranges.collect(), is_negated })
            }),
            Field::Mark => None,
        })
    }
}

/// The name of an IP header in the syntax of `nft`.
pub(super) const fn header(version: IpVersion) -> &'static str {
    match version {
        IpVersion::V4 => "ip",
        IpVersion::V6 => "ip6",
    }
}

/// Matches those of all possible `values` of `key` that are wanted.
fn select(key: &str, values: &[&str], is_wanted: impl Fn(&str) -> bool) -> Match {
    let wanted: Vec<String> = values.iter().copied().filter(|value| is_wanted(value)).map(str::to_owned).collect();
    if wanted.len() == values.len() { Match::Constant(true) } else { one_of(key, &wanted, false) }
}

fn one_of(key: &str, values: &[String], is_negated: bool) -> Match {
    let operator = if is_negated { "!=" } else { "==" };
    match values {
        [] => Match::Constant(is_negated),
        [only] => Match::Text(format!("{key} {operator} {only}")),
        _ => Match::Text(format!("{key} {operator} {{ {} }}", values.join(", "))),
    }
}

fn match_devices(names: &[String], is_negated: bool) -> Option<Match> {
    let is_safe = |name: &String| {
        // Before version 1.0.3, `nft` takes no wildcard in a list.
        let start = name.strip_suffix('*').filter(|_| names.len() == 1).unwrap_or(name);
        !start.is_empty() && start.chars().all(|character| is_plain(character) || character == '.')
    };
    let quoted: Vec<String> = names.iter().map(|name| format!("\"{name}\"")).collect();
    names.iter().all(is_safe).then(|| one_of("iifname", &quoted, is_negated))
}

pub(super) fn parse_ports(values: &[String]) -> Option<Vec<(u16, u16)>> {
    values.iter().map(|value| parse_range(value)).collect()
}

fn parse_ranges(values: &[String], version: IpVersion) -> Option<Vec<Range>> {
    let parse = |value: &String| value.parse().ok().map(range_of).or_else(|| parse_range(value));
    values.iter().map(|value| parse(value).filter(|range| is_of(version, range))).collect()
}

fn parse_range<T: std::str::FromStr + Ord>(value: &str) -> Option<(T, T)> {
    let (first, last) = value.split_once('-').unwrap_or((value, value));
    Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last)
}

fn range_of(network: IpNet) -> Range {
    (network.network(), network.broadcast())
}

fn is_of(version: IpVersion, range: &Range) -> bool {
    range.0.is_ipv4() == (version == IpVersion::V4)
}

/// Formats ranges as the elements of a set. It merges those that overlap, because `nft` would refuse them.
pub(super) fn format_ranges<T: Ord + Copy + std::fmt::Display>(ranges: Vec<(T, T)>) -> Vec<String> {
    let format = |(first, last): (T, T)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    merge_ranges(ranges).into_iter().map(format).collect()
}

/// Sorts ranges, and merges those that overlap.
pub(super) fn merge_ranges<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Vec<(T, T)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(next.1);
        }
        overlaps
    });
    ranges
}
