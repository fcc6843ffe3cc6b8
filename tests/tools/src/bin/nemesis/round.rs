//! The faults of a round: drawn from a seed, printed, and parsed back.

use std::fmt;
use std::time::Duration;

use dunlin_gossip::rng::{Ratio, Seed};

use crate::HOSTS;

/// A kind of fault. Those that do not end by themselves last until the round's repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    PowerCut,
    /// A power cut, and a boot at once.
    Reboot,
    /// A power cut of all hosts, and their boots in random order.
    Blackout,
    KillAgent,
    StopAgent,
    KillEngine,
    StopEngine,
    KillTunnel,
    StopTunnel,
    /// All containers of the host are killed.
    Crash,
    /// `nft flush ruleset`. The repair restarts the engine.
    Flush,
    Prune,
    DiskFull,
    /// The host uses up most of its subnet, so that new containers soon get the addresses of earlier ones.
    Churn,
    /// The host and the others do not reach each other.
    Isolate,
    /// The two hosts and the others do not reach each other.
    Split,
    /// The host sends nothing to the others.
    Mute,
    /// The host receives nothing from the others.
    Deafen,
    /// The two hosts do not reach each other.
    Cut,
    /// The first host's packets do not reach the second.
    OneWay,
    /// A fifth of all packets is lost.
    Loss,
}

/// Each kind with its name and the number of hosts that it takes.
const KINDS: [(Kind, &str, usize); 21] = [
    (Kind::PowerCut, "power-cut", 1),
    (Kind::Reboot, "reboot", 1),
    (Kind::Blackout, "blackout", 0),
    (Kind::KillAgent, "kill-agent", 1),
    (Kind::StopAgent, "stop-agent", 1),
    (Kind::KillEngine, "kill-engine", 1),
    (Kind::StopEngine, "stop-engine", 1),
    (Kind::KillTunnel, "kill-tunnel", 1),
    (Kind::StopTunnel, "stop-tunnel", 1),
    (Kind::Crash, "crash", 1),
    (Kind::Flush, "flush", 1),
    (Kind::Prune, "prune", 1),
    (Kind::DiskFull, "disk-full", 1),
    (Kind::Churn, "churn", 1),
    (Kind::Isolate, "isolate", 1),
    (Kind::Split, "split", 2),
    (Kind::Mute, "mute", 1),
    (Kind::Deafen, "deafen", 1),
    (Kind::Cut, "cut", 2),
    (Kind::OneWay, "one-way", 2),
    (Kind::Loss, "loss", 0),
];

impl Kind {
    const fn is_in_switch(self) -> bool {
        matches!(self, Self::Isolate | Self::Split | Self::Mute | Self::Deafen | Self::Cut | Self::OneWay | Self::Loss)
    }

    /// The seconds after which the cluster has reacted, according to the design pages.
    const fn reaction_seconds(self) -> u64 {
        match self {
            // membership.md: nodes are down after 20 s at most. network.md: a third host relays after 20 s.
            Self::PowerCut | Self::Reboot | Self::Blackout | Self::KillAgent | Self::StopAgent => 20,
            Self::Cut | Self::OneWay | Self::Loss => 20,
            // claims.md: an isolated node then waits another 30 s before it takes replicas over.
            Self::Isolate | Self::Split | Self::Mute | Self::Deafen => 20 + 30,
            // host-faults.md: replicas move 30 s after the fault is found.
            Self::KillEngine => 5 + 30,
            Self::StopEngine => 20 + 30,
            Self::DiskFull => 2 + 30,
            // network.md: an address is reused a minute after it was freed. The writes get as long again to use it.
            Self::Churn => 60 + 60,
            // network.md: the agent repairs once a second, and replaces a tunnel that hangs for 5 s.
            Self::KillTunnel | Self::StopTunnel | Self::Crash | Self::Flush | Self::Prune => 5 + 1,
        }
    }
}

/// Lists the kinds of fault as they are written.
pub(crate) fn list_kinds() -> String {
    KINDS.map(|(kind, _, count)| Fault { kind, hosts: (0..count).collect() }.to_string()).join(" ")
}

/// A fault and the indexes of its hosts. `cut:13` separates h1 and h3.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) hosts: Vec<usize>,
}

impl Fault {
    fn parse(text: &str) -> Option<Self> {
        let (name, digits) = text.split_once(':').unwrap_or((text, ""));
        let (kind, _, count) = KINDS.into_iter().find(|(_, known, _)| *known == name)?;
        let hosts = digits.chars().map(|digit| (0..HOSTS).find(|n| digit.to_digit(10) == Some(*n as u32 + 1)));
        let hosts = hosts.collect::<Option<Vec<usize>>>()?;
        (hosts.len() == count).then_some(Self { kind, hosts })
    }

    /// True if a round cannot have both faults: it has one fault in the switch, and one on each host besides a crash.
    fn excludes(&self, other: &Self) -> bool {
        if self.kind.is_in_switch() || other.kind.is_in_switch() {
            return self.kind.is_in_switch() && other.kind.is_in_switch();
        }
        self.hosts == other.hosts && (self.kind == Kind::Crash) == (other.kind == Kind::Crash)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name, _) = KINDS.into_iter().find(|(kind, ..)| *kind == self.kind).ok_or(fmt::Error)?;
        let digits: String = self.hosts.iter().map(|n| (n + 1).to_string()).collect();
        write!(f, "{name}{}{digits}", if digits.is_empty() { "" } else { ":" })
    }
}

/// Faults in the order of their injection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Round {
    pub(crate) faults: Vec<Fault>,
    /// True if the cluster is checked before the repair too.
    pub(crate) is_long: bool,
}

impl Round {
    /// Draws the round with this number, from 1. Each kind of fault begins one of the first rounds, which are long.
    pub(crate) fn draw(seed: Seed, number: u64) -> Self {
        let mut kinds = KINDS;
        seed.split("kinds").rng().shuffle(&mut kinds);
        let leading = kinds.get(number as usize - 1).copied();
        let mut rng = seed.split("round").nth(number).rng();
        let count = rng.range(1..4) as usize;
        let mut faults: Vec<Fault> = Vec::new();
        let mut next = leading;
        while faults.len() < count {
            rng.shuffle(&mut kinds);
            let (kind, _, host_count) = next.take().unwrap_or(kinds[0]);
            let mut hosts: Vec<usize> = (0..HOSTS).collect();
            rng.shuffle(&mut hosts);
            hosts.truncate(host_count);
            let fault = Fault { kind, hosts };
            // A blackout ends the faults of hosts, so it would hide the leading one.
            let hides_leading = kind == Kind::Blackout && leading.is_some_and(|(first, ..)| !first.is_in_switch());
            if faults.is_empty() || !(hides_leading || faults.iter().any(|earlier| earlier.excludes(&fault))) {
                faults.push(fault);
            }
        }
        // A container that ends on a half-dead host is the harder case.
        let first = &faults[0];
        let crash = Fault { kind: Kind::Crash, hosts: first.hosts.clone() };
        let is_half_dead = matches!(first.kind, Kind::KillEngine | Kind::StopEngine | Kind::DiskFull | Kind::Flush);
        if is_half_dead && !faults.contains(&crash) && rng.chance(Ratio::percent(50)) {
            faults.push(crash);
        }
        Self { faults, is_long: leading.is_some() || rng.chance(Ratio::percent(20)) }
    }

    /// Parses a round as it is printed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let words = text.trim_suffix(",long");
        let mut faults: Vec<Fault> = Vec::new();
        for word in words.split(',') {
            let fault = Fault::parse(word)?;
            if faults.iter().any(|earlier| earlier.excludes(&fault)) {
                return None;
            }
            faults.push(fault);
        }
        Some(Self { faults, is_long: words != text })
    }

    /// True if a fault can keep two running agents from hearing of each other's writes.
    pub(crate) fn can_partition(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.kind, Kind::Isolate | Kind::Split | Kind::Mute | Kind::Deafen))
    }

    /// The time after the last fault at which the cluster has reacted to all of them.
    pub(crate) fn reaction_time(&self) -> Duration {
        Duration::from_secs(self.faults.iter().map(|fault| fault.kind.reaction_seconds()).max().unwrap_or(0))
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.faults.iter().map(Fault::to_string).collect();
        write!(f, "{}{}", words.join(","), if self.is_long { ",long" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_round_parses_to_the_same_round() {
        for number in 1..500 {
            let round = Round::draw(Seed(7), number);
            assert_eq!(Round::parse(&round.to_string()), Some(round));
        }
    }

    #[test]
    fn every_kind_leads_a_long_round_among_the_first_thirty() {
        let rounds: Vec<Round> = (1..=30).map(|number| Round::draw(Seed(7), number)).collect();
        for (kind, name, _) in KINDS {
            assert!(rounds.iter().any(|round| round.is_long && round.faults[0].kind == kind), "{name}");
        }
    }

    #[test]
    fn impossible_round_is_refused() {
        for text in ["", "long", "flood:1", "cut:1", "prune:5", "loss,cut:12", "power-cut:1,prune:1"] {
            assert_eq!(Round::parse(text), None, "{text}");
        }
    }
}
