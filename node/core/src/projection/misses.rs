//! Counts the reasons why nodes cannot take a replica, and describes each with its figures.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::ServiceSpec;
use dunlin_placement::{ConstraintSet, Misfit, Room, orders_misfit};

use crate::text::{bytes, cpus, home_name, node_name};
use crate::view::View;

/// Counts nodes by the reason why they cannot take a replica.
#[derive(Debug)]
pub(crate) struct Tally<'a> {
    spec: &'a ServiceSpec,
    /// For each reason and custom text: the number of nodes, and the largest free amount of each resource on those
    /// nodes.
    counts: BTreeMap<(Misfit, String), (usize, Room)>,
    /// The name of a node that meets the constraints, but is down.
    down_match: Option<String>,
}

impl<'a> Tally<'a> {
    /// An empty tally for a specification.
    pub(crate) const fn new(spec: &'a ServiceSpec) -> Self {
        Self { spec, counts: BTreeMap::new(), down_match: None }
    }

    /// Counts one node, with its reason, an optional text that replaces the default, and its free resources.
    pub(crate) fn add(&mut self, misfit: Misfit, words: Option<String>, left: Room) {
        let (count, most) = self.counts.entry((misfit, words.unwrap_or_default())).or_default();
        *count += 1;
        *most = most.max_each(&left);
    }

    /// Looks for a node that is down and meets the constraints, if those exclude a counted node.
    pub(crate) fn find_down_match(&mut self, view: &View) {
        if !self.counts.keys().any(|(misfit, _)| matches!(misfit, Misfit::Constraint(_))) {
            return;
        }
        let constraints = ConstraintSet::of(self.spec);
        let found = view.nodes().iter().find(|(node, known)| {
            matches!(known.state, Some(MemberState::Down | MemberState::Left))
                && known.header.as_ref().is_some_and(|header| constraints.violated(**node, header).is_none())
                && orders_misfit(self.spec, view.orders_of(**node)).is_none()
        });
        self.down_match = found.map(|(node, _)| node_name(view, *node));
    }

    /// True if some node is excluded for a reason that will not go away by itself.
    pub(crate) fn has_lasting(&self) -> bool {
        self.counts.keys().any(|(misfit, _)| misfit.is_permanent())
    }

    /// True if some node may take a replica of a drain later, once a backoff ends or other replicas have moved.
    pub(crate) fn may_pass(&self) -> bool {
        self.counts.keys().any(|(misfit, _)| {
            matches!(misfit, Misfit::Refused | Misfit::AffinityUnmet(_) | Misfit::SkewExceeded { .. })
        })
    }

    /// The one reason that best explains why a replica stays on a node that it must leave.
    pub(crate) fn reason_to_stay(mut self) -> String {
        if let Some((_, words)) = self.counts.keys().find(|(misfit, _)| matches!(misfit, Misfit::DataElsewhere(..))) {
            return words.clone();
        }
        if let Some(why) = self.counts.keys().find_map(|(misfit, _)| describe_host_tie(misfit, self.spec)) {
            return why;
        }
        let mut unmet = Vec::new();
        for (misfit, _) in self.counts.keys() {
            if let Misfit::Constraint(text) = misfit {
                unmet.push(text.as_str());
            }
        }
        let unmet = unmet.join(" and ");
        let fallback = match &self.down_match {
            Some(node) => format!("it needs a host with {unmet}, and {node} is down"),
            None if unmet.is_empty() => "no other node is available".to_string(),
            None => format!("it needs a host with {unmet}, and no other is available"),
        };
        // A node that meets the constraints is the nearer miss.
        self.counts.retain(|(misfit, _), _| !matches!(misfit, Misfit::Drained | Misfit::Constraint(_)));
        self.lines().into_iter().next().unwrap_or(fallback)
    }

    /// Returns one line per reason, with the number of nodes. Temporary reasons come first, and then the order is by
    /// ascending number of nodes.
    pub(crate) fn lines(self) -> Vec<String> {
        let mut counts: Vec<_> =
            self.counts.into_iter().map(|((misfit, words), (n, most))| (n, misfit, words, most)).collect();
        counts.sort_by(|a, b| (a.1.is_permanent(), a.0, &a.1, &a.2).cmp(&(b.1.is_permanent(), b.0, &b.1, &b.2)));
        let nodes = |n: usize| if n == 1 { "1 node".to_string() } else { format!("{n} nodes") };
        let line = |(n, misfit, words, most): (usize, Misfit, String, Room)| {
            let why = if words.is_empty() { describe_misfit(&misfit, self.spec, &most) } else { words };
            match self.down_match.as_ref().filter(|_| matches!(misfit, Misfit::Constraint(_))) {
                Some(_) if describe_host_tie(&misfit, self.spec).is_some() => {
                    format!("{}: {why}, which is down", nodes(n))
                }
                Some(node) => format!("{}: {why} ({node} meets it, but is down)", nodes(n)),
                None => format!("{}: {why}", nodes(n)),
            }
        };
        counts.into_iter().map(line).collect()
    }
}

/// Describes a reason. For a lack of resources, the text has the requested amount and the largest free amount.
pub(crate) fn describe_misfit(misfit: &Misfit, spec: &ServiceSpec, most: &Room) -> String {
    let need = Room::needed(spec);
    let amounts = match misfit {
        Misfit::NoRoom => [
            shortage("cpu", cpus, need.base.cpu_milli, most.base.cpu_milli),
            shortage("memory", bytes, need.base.memory_bytes, most.base.memory_bytes),
        ],
        Misfit::NoPidsOrDisk => [
            shortage("processes", |n| n.to_string(), need.further.pids, most.further.pids),
            shortage("disk", bytes, need.further.disk_bytes, most.further.disk_bytes),
        ],
        _ => return describe_host_tie(misfit, spec).unwrap_or_else(|| misfit.to_string()),
    };
    let lacking: Vec<String> = amounts.into_iter().flatten().collect();
    // The list is empty if each resource is available on some node, but no node has all of them.
    if lacking.is_empty() { misfit.to_string() } else { format!("not enough {}", lacking.join(", ")) }
}

/// Describes a reason if it is the constraint by which a deploy has tied a service to its host.
pub(crate) fn describe_host_tie(misfit: &Misfit, spec: &ServiceSpec) -> Option<String> {
    let (tie, path) = spec.host_tie()?;
    (*misfit == Misfit::Constraint(tie.to_string())).then(|| format!("it needs the {path} of {}", tie.value))
}

fn shortage(what: &str, text: fn(u64) -> String, need: u64, most: u64) -> Option<String> {
    (need > most).then(|| format!("{what}: asks {}, {} left", text(need), text(most)))
}

/// Describes where a replica's data is, and the state of that node, if the data is why other nodes cannot take the
/// replica.
pub(crate) fn describe_data_home(view: &View, misfit: &Misfit) -> Option<String> {
    let Misfit::DataElsewhere(volume, home) = misfit else { return None };
    let name = home_name(view, *home);
    let state = match view.nodes().get(home).filter(|known| known.header.is_some()).map(|known| known.state) {
        None => {
            return Some(alloc::format!(
                "its data is on {name}, which is no longer a member: set its new node with \
                 `dunlin volume home {volume} NODE`, or abandon it with `dunlin volume rm {volume} --forget`"
            ));
        }
        Some(Some(MemberState::Alive) | None) => "",
        Some(Some(MemberState::Suspect)) => ", which does not answer right now",
        Some(Some(MemberState::Down)) => ", which is down",
        Some(Some(MemberState::Left)) => ", which has left",
    };
    Some(alloc::format!("its data is on {name}{state} ({})", volume.describe()))
}
