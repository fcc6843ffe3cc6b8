//! Computes, from the events of real agents, the same figures that the simulator reports. It does no I/O, so its tests
//! need no agents.
//!
//! Each fact comes from the node where it happened. A replica is running or ready when its owner reports that, and a
//! member is down when an observer reports that. The simulator instead takes readiness from the process itself. The
//! difference is the owner's first probe, which runs at once.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Operation;
use super::watch::Event;

/// An operation that was applied, and when.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// When the operation took effect.
    pub at_ms: u64,
    /// The operation.
    pub operation: Operation,
}

/// The figures that one run's events yield.
#[derive(Clone, Debug, Default)]
pub struct EventFigures {
    /// Times from a host's death until an observer marks it down.
    pub detect_ms: Vec<u64>,
    /// Times from a host's death until each of its replicas is ready elsewhere.
    pub failover_ms: Vec<u64>,
    /// Times from a deploy until all its replicas are ready.
    pub deploy_ms: Vec<u64>,
    /// How often a member was marked down although it was alive and reachable.
    pub false_positives: u64,
    /// How often a replica started on another node than before.
    pub moves: u64,
    /// Times from the start command to a running process. If any replica started after a fault, this covers only those
    /// starts.
    pub start_ms: Vec<u64>,
    /// Times from running to ready, for the starts that `start_ms` covers.
    pub ready_ms: Vec<u64>,
}

/// The history of a run: the agents' events and the applied operations.
#[derive(Debug)]
pub struct History<'a> {
    /// The agents' events, in time order.
    pub seen: &'a [Event],
    /// The applied operations, in time order.
    pub done: &'a [Applied],
    /// Names of the hosts, by number.
    pub names: &'a [String],
    /// The replicas that a deploy requests.
    pub replicas: &'a BTreeSet<String>,
    /// When the clock started. Earlier events only establish where replicas were.
    pub start_ms: u64,
}

impl History<'_> {
    /// Computes all figures.
    #[must_use]
    pub fn figures(&self) -> EventFigures {
        let mut figures = EventFigures::default();
        self.follow_replicas(&mut figures);
        for (index, done) in self.done.iter().enumerate() {
            match &done.operation {
                Operation::CrashHosts(hosts) => {
                    let end = self.end_of(index, |operation| *operation == Operation::Restart);
                    for host in hosts {
                        figures.detect_ms.extend(self.detections(*host, done.at_ms, end));
                        figures.failover_ms.extend(self.failovers(*host, done.at_ms));
                    }
                }
                Operation::Deploy { at, .. } if at.len() == 1 => {
                    let next = |operation: &Operation| {
                        matches!(operation, Operation::Deploy { .. } | Operation::Scale { .. } | Operation::Remove)
                    };
                    figures.deploy_ms.extend(self.deploy_time(at[0], done.at_ms, self.end_of(index, next)));
                }
                _ => {}
            }
        }
        let held_down = self.seen.iter().filter(|seen| seen.kind == "member" && seen.state == "down");
        let wrongly = held_down.filter(|seen| seen.at_ms >= self.start_ms && self.is_false_positive(seen));
        figures.false_positives = wrongly.count() as u64;
        figures
    }

    fn end_of(&self, index: usize, ends: impl Fn(&Operation) -> bool) -> u64 {
        self.done.iter().skip(index + 1).find(|later| ends(&later.operation)).map_or(u64::MAX, |later| later.at_ms)
    }

    /// The events that nodes reported about their own replicas.
    fn own(&self) -> impl Iterator<Item = &Event> {
        self.seen.iter().filter(|seen| seen.kind == "allocation" && self.names.get(seen.by) == Some(&seen.node))
    }

    fn detections(&self, host: usize, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let is_it = move |seen: &&Event| {
            seen.kind == "member"
                && Some(&seen.node) == self.names.get(host)
                && seen.state == "down"
                && (from..to).contains(&seen.at_ms)
        };
        let mut first = BTreeMap::new();
        self.seen.iter().filter(is_it).for_each(|seen| _ = first.entry(seen.by).or_insert(seen.at_ms));
        first.into_values().map(move |at| at - from)
    }

    /// The host on which each replica last ran, as of `at_ms`.
    fn places(&self, at_ms: u64) -> BTreeMap<&str, usize> {
        let running = self.own().filter(|seen| seen.state == "running" && seen.at_ms <= at_ms);
        running.map(|seen| (seen.replica.as_str(), seen.by)).collect()
    }

    fn failovers(&self, host: usize, died: u64) -> Vec<u64> {
        let lost = self.places(died).into_iter().filter(|(_, at)| *at == host).map(|(replica, _)| replica);
        let again = |replica: &str| {
            let ready = |seen: &&Event| seen.replica == replica && seen.state == "healthy" && seen.at_ms > died;
            self.own().filter(|seen| seen.by != host).find(ready).map(|seen| seen.at_ms - died)
        };
        lost.filter_map(again).collect()
    }

    /// The time from the event in which node `at` accepts a deploy until all replicas are ready.
    fn deploy_time(&self, at: usize, from: u64, to: u64) -> Option<u64> {
        let taken = |seen: &&Event| seen.by == at && seen.kind == "desired" && (from..to).contains(&seen.at_ms);
        let from = self.seen.iter().find(taken)?.at_ms;
        let mut missing: BTreeSet<&str> = self.replicas.iter().map(String::as_str).collect();
        for seen in self.own().filter(|seen| seen.state == "healthy" && (from..to).contains(&seen.at_ms)) {
            if missing.remove(seen.replica.as_str()) && missing.is_empty() {
                return Some(seen.at_ms - from);
            }
        }
        None
    }

    fn follow_replicas(&self, figures: &mut EventFigures) {
        let fault = self
            .done
            .iter()
            .find(|done| !matches!(done.operation, Operation::Deploy { .. }))
            .map_or(0, |done| done.at_ms);
        let mut places = BTreeMap::new();
        let mut starting = BTreeMap::new();
        let mut running = BTreeMap::new();
        let mut early_starts = Vec::new();
        let mut early_readies = Vec::new();
        for seen in self.own() {
            let key = (seen.by, seen.replica.as_str());
            let late = seen.at_ms >= fault;
            match seen.state.as_str() {
                "starting" => _ = starting.insert(key, seen.at_ms),
                "running" => {
                    let moved = places.insert(seen.replica.as_str(), seen.by).is_some_and(|before| before != seen.by);
                    figures.moves += u64::from(moved);
                    running.insert(key, seen.at_ms);
                    let took = starting.remove(&key).map(|since| seen.at_ms - since);
                    if late { &mut figures.start_ms } else { &mut early_starts }.extend(took);
                }
                "healthy" => {
                    let took = running.remove(&key).map(|since| seen.at_ms - since);
                    if late { &mut figures.ready_ms } else { &mut early_readies }.extend(took);
                }
                _ => {}
            }
        }
        if figures.start_ms.is_empty() {
            figures.start_ms = early_starts;
            figures.ready_ms = early_readies;
        }
    }

    /// True if the member that was marked down was alive, not paused, and reachable.
    fn is_false_positive(&self, seen: &Event) -> bool {
        let Some(about) = self.names.iter().position(|name| *name == seen.node) else { return false };
        let none = BTreeSet::<usize>::new;
        let mut dead = none();
        let mut apart = none();
        let mut mute = none();
        let mut asleep = none();
        for done in self.done.iter().filter(|done| done.at_ms <= seen.at_ms) {
            match &done.operation {
                Operation::CrashAgents(hosts) | Operation::CrashHosts(hosts) => dead.extend(hosts),
                Operation::Restart => dead.clear(),
                Operation::Partition(hosts) => apart.extend(hosts),
                Operation::Mute(hosts) => mute.extend(hosts),
                Operation::Heal => (apart, mute) = (none(), none()),
                Operation::Pause(hosts, time)
                    if done.at_ms + u64::try_from(time.as_millis()).unwrap_or(0) > seen.at_ms =>
                {
                    asleep.extend(hosts);
                }
                _ => {}
            }
        }
        let parted =
            apart.contains(&about) != apart.contains(&seen.by) || mute.contains(&about) || mute.contains(&seen.by);
        !parted && !dead.contains(&about) && !asleep.contains(&about)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(by: usize, at_ms: u64, kind: &str, node: &str, replica: &str, state: &str) -> Event {
        let kind = kind.to_owned();
        let node = node.to_owned();
        Event { by, at_ms, kind, node, replica: replica.to_owned(), state: state.to_owned() }
    }

    #[test]
    fn host_crash_yields_detection_and_failover_times() {
        let own = |by: usize, at, state| seen(by, at, "allocation", ["n1", "n2", "n3"][by], "shop/web.1", state);
        let member = |by, at, node, state| seen(by, at, "member", node, "", state);
        let all = [
            seen(0, 1_010, "desired", "", "", ""),
            own(2, 1_100, "starting"),
            own(2, 1_120, "running"),
            seen(0, 1_130, "allocation", "n3", "shop/web.1", "healthy"),
            own(2, 1_150, "healthy"),
            member(1, 1_500, "n1", "down"),
            member(0, 3_500, "n3", "suspect"),
            member(0, 4_000, "n3", "down"),
            member(1, 4_100, "n3", "down"),
            own(1, 4_300, "starting"),
            own(1, 4_310, "running"),
            own(1, 4_320, "healthy"),
            member(0, 5_000, "n3", "alive"),
        ];
        let done = [
            Applied { at_ms: 1_000, operation: Operation::Deploy { at: vec![0], same: false } },
            Applied { at_ms: 2_000, operation: Operation::CrashHosts(vec![2]) },
            Applied { at_ms: 4_900, operation: Operation::Restart },
        ];
        let names = ["n1", "n2", "n3"].map(str::to_owned);
        let replicas = BTreeSet::from(["shop/web.1".to_owned()]);
        let figures = History { seen: &all, done: &done, names: &names, replicas: &replicas, start_ms: 0 }.figures();
        assert_eq!(
            (figures.detect_ms, figures.failover_ms, figures.deploy_ms),
            (vec![2_000, 2_100], vec![2_320], vec![140])
        );
        assert_eq!((figures.false_positives, figures.moves), (1, 1), "n1 was marked down wrongly");
        assert_eq!((figures.start_ms, figures.ready_ms), (vec![10], vec![10]), "only starts after the fault count");
    }

    #[test]
    fn down_across_partition_is_not_a_false_positive() {
        let done = [
            Applied { at_ms: 10, operation: Operation::Partition(vec![1]) },
            Applied { at_ms: 20, operation: Operation::Heal },
        ];
        let names = ["n1", "n2"].map(str::to_owned);
        let down = |at| seen(0, at, "member", "n2", "", "down");
        let replicas = BTreeSet::new();
        let count = |all: &[Event]| {
            History { seen: all, done: &done, names: &names, replicas: &replicas, start_ms: 0 }
                .figures()
                .false_positives
        };
        assert_eq!((count(&[down(15)]), count(&[down(25)]), count(&[down(5)])), (0, 1, 1));
    }
}
