//! A round of the nemesis with data: an operator's command, a fault, or a fault during a command.

use std::fmt;

use dunlin_gossip::rng::Seed;

/// A task of an operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Command {
    /// A deploy adds the mount of a volume, or removes it.
    ChangeMounts,
    Move,
    Drain,
    /// The data returns to a point of its history.
    Restore,
    /// The data goes to a bucket, and returns from there.
    Backup,
    /// `compose down`, and a new deploy.
    Down,
    /// The home loses power while failover is off, and the operator promotes the standby.
    Promote,
    /// The home leaves the cluster, and joins again as a new node.
    Uninstall,
}

const COMMANDS: [(Command, &str); 8] = [
    (Command::ChangeMounts, "mounts"),
    (Command::Move, "move"),
    (Command::Drain, "drain"),
    (Command::Restore, "restore"),
    (Command::Backup, "backup"),
    (Command::Down, "down"),
    (Command::Promote, "promote"),
    (Command::Uninstall, "uninstall"),
];

/// A fault of the data's home, unless its name says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    PowerCut,
    Shutdown,
    Isolate,
    KillAgent,
    StandbyPowerCut,
    /// All hosts lose power.
    Blackout,
}

const FAULTS: [(Fault, &str); 6] = [
    (Fault::PowerCut, "power-cut"),
    (Fault::Shutdown, "shutdown"),
    (Fault::Isolate, "isolate"),
    (Fault::KillAgent, "kill-agent"),
    (Fault::StandbyPowerCut, "standby-power-cut"),
    (Fault::Blackout, "blackout"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Round {
    pub(super) command: Option<Command>,
    pub(super) fault: Option<Fault>,
}

impl Round {
    fn list_all() -> Vec<Self> {
        let mut rounds = FAULTS.map(|(fault, _)| Self { command: None, fault: Some(fault) }).to_vec();
        for (command, _) in COMMANDS {
            rounds.push(Self { command: Some(command), fault: None });
            // These two take a host away themselves.
            if !matches!(command, Command::Promote | Command::Uninstall) {
                rounds.extend(FAULTS.map(|(fault, _)| Self { command: Some(command), fault: Some(fault) }));
            }
        }
        rounds
    }

    /// Draws the round with this number, from 1. No round returns before all others have had their turn.
    pub(crate) fn draw(seed: Seed, number: u64) -> Self {
        let mut rounds = Self::list_all();
        seed.split("data").rng().shuffle(&mut rounds);
        rounds[(number as usize - 1) % rounds.len()]
    }

    /// Parses a round as it is printed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::list_all().into_iter().find(|round| round.to_string() == text)
    }

    pub(crate) fn describe_words() -> String {
        let commands = COMMANDS.map(|(_, name)| name).join(" ");
        let faults = FAULTS.map(|(_, name)| name).join(" ");
        format!("commands: {commands}\nfaults: {faults}")
    }

    pub(super) const fn must_change_home(self) -> bool {
        self.fault.is_none()
            && matches!(self.command, Some(Command::Move | Command::Drain | Command::Promote | Command::Uninstall))
    }

    /// True if acknowledged rows may end up in a point, instead of the data in use.
    pub(super) fn may_set_rows_aside(self) -> bool {
        let goes_back = matches!(self.command, Some(Command::Restore | Command::Backup | Command::Promote));
        let loses_home = match self.fault {
            Some(Fault::PowerCut | Fault::Isolate | Fault::KillAgent) => true,
            Some(Fault::StandbyPowerCut) => matches!(self.command, Some(Command::Move | Command::Drain)),
            Some(Fault::Shutdown | Fault::Blackout) | None => false,
        };
        goes_back || loses_home
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = COMMANDS.iter().filter(|(it, _)| Some(*it) == self.command).map(|(_, name)| *name);
        let fault = FAULTS.iter().filter(|(it, _)| Some(*it) == self.fault).map(|(_, name)| *name);
        f.write_str(&command.chain(fault).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifty_rounds_have_each_round_and_parse_as_printed() {
        let parsed: Vec<_> = (1..=50).map(|number| Round::parse(&Round::draw(Seed(7), number).to_string())).collect();
        for round in Round::list_all() {
            assert!(parsed.contains(&Some(round)), "{round}");
        }
    }
}
