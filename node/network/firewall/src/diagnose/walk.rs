//! Simulates the first packet of a connection passing through another program's chains.
//!
//! The walk is optimistic. If a rule's match is uncertain, the walk assumes that an accepting rule matches and that a
//! dropping rule does not.

use std::cell::Cell;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::Culprit;
use crate::foreign::{Action, Chain, Condition, Field, ForeignTable, Hook, IpVersion, Rule};

/// The maximum number of chains that one walk visits. Each uncertain jump doubles the number of paths through a table.
const MAX_VISITS: u32 = 10_000;

/// The first packet of an IPv4 connection.
#[derive(Debug)]
pub(super) struct Packet {
    /// The hook that the packet passes after prerouting.
    pub(super) hook: Hook,
    pub(super) input: String,
    /// The output device. Empty for a packet to the host itself.
    pub(super) output: String,
    /// The sender; none if it may be any address.
    pub(super) source: Option<Ipv4Addr>,
    /// The receiver; none if it may be any address.
    pub(super) destination: Option<Ipv4Addr>,
    pub(super) protocol: &'static str,
    /// The destination port.
    pub(super) port: u16,
    pub(super) mark: u32,
    /// True if this host has translated its destination.
    pub(super) is_translated: bool,
}

impl Packet {
    /// A UDP packet that arrives through a device for a port of the host, between any two addresses.
    pub(super) fn to_port(device: &str, port: u16) -> Self {
        Self {
            hook: Hook::Input,
            input: device.to_owned(),
            output: String::new(),
            source: None,
            destination: None,
            protocol: "udp",
            port,
            mark: 0,
            is_translated: false,
        }
    }
}

/// The result of a walk through a chain. The variants are ordered from most to least permissive.
enum Outcome<'a> {
    Accepted,
    Returned,
    Dropped { chain: &'a str, rule: &'a Rule },
}

impl ForeignTable {
    /// Finds the rule or policy of this table that is certain to drop the packet.
    pub(super) fn find_culprit(&self, packet: &Packet) -> Option<Culprit> {
        if !self.versions.contains(&IpVersion::V4) {
            return None;
        }
        let visits = Cell::new(0);
        let is_passed = |chain: &Chain| chain.hook.is_some_and(|hook| [Hook::Prerouting, packet.hook].contains(&hook));
        self.chains.iter().filter(|(_, chain)| is_passed(chain)).find_map(|(name, base)| {
            let (chain, rule) = match self.walk(name, packet, &visits) {
                Outcome::Dropped { chain, rule } => (chain, Some(rule.text.clone())),
                Outcome::Returned if base.drops_by_policy => (name.as_str(), None),
                Outcome::Returned | Outcome::Accepted => return None,
            };
            Some(Culprit { table: self.name.clone(), chain: chain.to_owned(), rule })
        })
    }

    fn walk<'a>(&'a self, name: &'a str, packet: &Packet, visits: &Cell<u32>) -> Outcome<'a> {
        visits.set(visits.get() + 1);
        if visits.get() > MAX_VISITS {
            return Outcome::Accepted;
        }
        let mut may_have_returned = false;
        for rule in self.chains.get(name).into_iter().flat_map(|chain| &chain.rules) {
            let results = || rule.conditions.iter().map(|condition| condition.holds(packet));
            if results().any(|result| result == Some(false)) {
                continue;
            }
            let is_sure = results().all(|result| result.is_some());
            let outcome = match &rule.action {
                Action::Accept => Outcome::Accepted,
                Action::Drop => Outcome::Dropped { chain: name, rule },
                Action::Return => Outcome::Returned,
                Action::Goto(target) => self.walk(target, packet, visits),
                Action::Jump(target) => match self.walk(target, packet, visits) {
                    Outcome::Returned => continue,
                    outcome => outcome,
                },
            };
            match outcome {
                Outcome::Returned if !is_sure => may_have_returned = true,
                Outcome::Dropped { .. } if !is_sure => {}
                Outcome::Dropped { .. } if may_have_returned => break,
                outcome => return outcome,
            }
        }
        Outcome::Returned
    }
}

impl Condition {
    /// Returns whether the packet meets the condition, or `None` if that cannot be determined.
    fn holds(&self, packet: &Packet) -> Option<bool> {
        let Self::OneOf { field, values, is_negated } = self else { return None };
        let results = || values.iter().map(|value| field.has_value(packet, value));
        let is_met = results().any(|result| result == Some(true));
        (is_met || results().all(|result| result.is_some())).then_some(is_met != *is_negated)
    }
}

impl Field {
    fn has_value(self, packet: &Packet, value: &str) -> Option<bool> {
        let names = |device: &str| value.strip_suffix('*').map_or(device == value, |start| device.starts_with(start));
        let (first, last) = value.split_once('-').unwrap_or((value, value));
        let covers = |address: Ipv4Addr| match value.parse::<Ipv4Net>() {
            Ok(subnet) => Some(subnet.contains(&address)),
            Err(_) => Some((first.parse::<Ipv4Addr>().ok()?..=last.parse().ok()?).contains(&address)),
        };
        match self {
            Self::Input => Some(names(&packet.input)),
            Self::Output => Some(names(&packet.output)),
            Self::Source => covers(packet.source?),
            Self::Destination => covers(packet.destination?),
            Self::SourceSet | Self::OriginalDestination | Self::OriginalPort => None,
            Self::Family => Some(matches!(value, "ip" | "ipv4")),
            Self::Protocol => Some(value == packet.protocol),
            Self::Port => Some((first.parse::<u16>().ok()?..=last.parse().ok()?).contains(&packet.port)),
            Self::State => {
                Some(value.eq_ignore_ascii_case("new") || packet.is_translated && value.eq_ignore_ascii_case("dnat"))
            }
            Self::Mark => {
                let parse = |number: &str| u32::from_str_radix(number.strip_prefix("0x")?, 16).ok();
                let (bits, mask) = value.split_once('/').unwrap_or((value, "0xffffffff"));
                Some(packet.mark & parse(mask)? == parse(bits)?)
            }
        }
    }
}
