//! Converts the script of a run into timeline marks: each action, its hosts and its duration.

use std::collections::BTreeSet;

use dunlin_gossip::collect::CollectOrdered;
use serde::{Deserialize, Serialize};

use crate::scenario::{Action, Crash, HostFault, Step, Target};
use crate::trace::measure::seconds;
use crate::world::host_names::HostNames;
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::Nanos;

/// The category of an action, which determines its colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Kind {
    /// An operator's request.
    #[default]
    Write,
    /// A crash, pause or suspension.
    Crash,
    /// A network fault.
    Cut,
    /// A disk, clock or driver fault.
    HostFault,
    /// A recovery from a fault.
    Recovery,
}

impl Kind {
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Crash => "death",
            Self::Cut => "cut",
            Self::HostFault => "spoil",
            Self::Recovery => "relief",
        }
    }
}

/// A timeline step as it ran.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The start, in virtual seconds.
    pub(super) at_s: f64,
    /// The end, if the action has a duration or a later step undid it.
    pub(super) until_s: Option<f64>,
    /// The action's keyword in scenario files.
    pub(super) action: String,
    /// The action's value in a scenario file, with all random choices of hosts and pairs resolved.
    pub(super) argument: String,
    /// `argument` with host names instead of numbers, for display.
    #[serde(rename = "told")]
    pub(super) label: String,
    #[serde(skip)]
    pub(super) kind: Kind,
}

impl Mark {
    /// Formats the mark for display, in at most `most` characters.
    pub(super) fn text(&self, most: usize) -> String {
        let text = if self.label.is_empty() {
            self.action.clone()
        } else {
            format!("{} {}", self.action, self.label.replace(['{', '}', '"'], ""))
        };
        ellipsize(&text, most)
    }
}

/// Truncates a text to `most` characters, including an ellipsis.
pub(super) fn ellipsize(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    let kept: String = text.chars().take(most.saturating_sub(1)).collect();
    format!("{}…", kept.trim_end_matches([',', ' ', '[']))
}

/// Returns one mark for each step of a script.
pub(super) fn marks(script: &[Step], network: &Conditions, names: &HostNames) -> Vec<Mark> {
    let mut marks = Vec::new();
    for (index, step) in script.iter().enumerate() {
        let argument = step.action.argument(network);
        marks.push(Mark {
            at_s: seconds(step.at),
            until_s: until(step, script.get(index + 1..).unwrap_or_default()).map(seconds),
            action: step.action.word().to_owned(),
            label: names.listed(&argument),
            argument,
            kind: kind(&step.action),
        });
    }
    marks
}

const fn kind(action: &Action) -> Kind {
    match action {
        Action::Deploy { .. } | Action::Scale { .. } | Action::Rollout { .. } | Action::Remove { .. } => Kind::Write,
        Action::WriteLoop { .. } | Action::Poison { .. } | Action::Order { .. } => Kind::Write,
        Action::Crash { .. } | Action::HostFault { how: HostFault::Pause(_) | HostFault::Suspend(_), .. } => {
            Kind::Crash
        }
        Action::Cut { .. } | Action::Network(_) => Kind::Cut,
        Action::HostFault { how: HostFault::FreeDisk | HostFault::StartEngine | HostFault::SaveDisk, .. }
        | Action::Restart { .. }
        | Action::Heal(_)
        | Action::Calm { .. } => Kind::Recovery,
        Action::HostFault { .. } => Kind::HostFault,
    }
}

/// Returns when a step's effect ended: after its own duration, or at the first later step that undoes it for any of its
/// hosts.
fn until(step: &Step, later: &[Step]) -> Option<Nanos> {
    if step.action.lasts() > 0 {
        return Some(step.at + step.action.lasts());
    }
    later.iter().find(|next| undoes(&next.action, &step.action)).map(|next| next.at)
}

fn undoes(next: &Action, action: &Action) -> bool {
    if matches!(next, Action::Calm { .. }) {
        return matches!(kind(action), Kind::Cut | Kind::Crash | Kind::HostFault);
    }
    match (action, next) {
        (Action::Cut { .. }, Action::Heal(None)) => true,
        (Action::Cut { hosts, .. }, Action::Heal(Some(healed))) => share_a_host(hosts, healed),
        (Action::Crash { what: Crash::Agents | Crash::Hosts, hosts }, Action::Restart { hosts: Some(back), .. }) => {
            share_a_host(hosts, back)
        }
        (
            Action::HostFault { how: HostFault::FillDisk, hosts },
            Action::HostFault { how: HostFault::FreeDisk, hosts: freed },
        )
        | (
            Action::HostFault { how: HostFault::StopEngine, hosts },
            Action::HostFault { how: HostFault::StartEngine, hosts: freed },
        ) => share_a_host(hosts, freed),
        (Action::Network(_), Action::Network(_)) => true,
        _ => false,
    }
}

fn share_a_host(some: &Target, others: &Target) -> bool {
    let named = |target: &Target| -> BTreeSet<HostNo> {
        match target {
            Target::Hosts(hosts) => hosts.iter().copied().collect_set(),
            Target::Count(_) | Target::Zone(_) => BTreeSet::new(),
        }
    };
    !named(some).is_disjoint(&named(others))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Cut, DiskState};
    use crate::world::queue::SECOND;

    fn step(at: u64, action: Action) -> Step {
        Step { at: at * SECOND, action }
    }

    #[test]
    fn fault_lasts_until_it_is_undone_for_one_of_its_hosts() {
        let hosts = |list: &[HostNo]| Target::Hosts(list.to_vec());
        let script = [
            step(1, Action::Crash { what: Crash::Hosts, hosts: hosts(&[1, 2]) }),
            step(2, Action::Cut { how: Cut::Mute, hosts: hosts(&[5]) }),
            step(3, Action::Restart { hosts: Some(hosts(&[7])), disk: DiskState::Kept, version: None }),
            step(4, Action::Restart { hosts: Some(hosts(&[2])), disk: DiskState::Kept, version: None }),
            step(5, Action::Heal(None)),
            step(6, Action::HostFault { how: HostFault::Pause(2 * SECOND), hosts: hosts(&[1]) }),
        ];
        let ends: Vec<Option<f64>> =
            marks(&script, &Conditions::default(), &HostNames::default()).iter().map(|mark| mark.until_s).collect();
        assert_eq!(ends, [Some(4.0), Some(5.0), None, None, None, Some(8.0)]);
    }

    #[test]
    fn mark_text_is_truncated_after_a_host() {
        let script = [step(1, Action::Crash { what: Crash::Hosts, hosts: Target::Hosts((10..60).collect()) })];
        assert_eq!(
            marks(&script, &Conditions::default(), &HostNames::default()).first().map(|mark| mark.text(24)),
            Some("crash-hosts [n10, n11…".to_owned())
        );
    }
}
