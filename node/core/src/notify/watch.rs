//! Measures how long each problem has lasted or has been gone, and turns that into changes of incidents.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::model::{Incident, NotifyTarget};
use dunlin_gossip::time::{Instant, Wall, millis};

use super::{INTERVALS, MAX_INCIDENTS};
use crate::contract::{ProblemReason, Reach, Sighting};

/// The latest unbroken series of checks that have seen a problem.
#[derive(Clone, Copy, Debug)]
struct Span {
    first: Instant,
    last: Instant,
}

/// The observations of this node since it became a candidate for sending.
#[derive(Debug)]
pub(super) struct Watch {
    spans: BTreeMap<u64, Span>,
    /// The problems of the last check, worst first.
    current: Vec<Sighting>,
    reach: Reach,
    checked_at: Instant,
    /// Since when this node has seen enough of the cluster to tell that a problem is gone.
    informed_since: Instant,
    /// When this node last regained a majority.
    pub(super) rejoined_at: Option<Instant>,
}

impl Watch {
    pub(super) const fn new(reach: Reach, now: Instant) -> Self {
        Self {
            spans: BTreeMap::new(),
            current: Vec::new(),
            reach,
            checked_at: now,
            informed_since: now,
            rejoined_at: None,
        }
    }

    /// Records the result of a check.
    pub(super) fn observe(&mut self, problems: Vec<Sighting>, reach: Reach, now: Instant) {
        for sighting in &problems {
            let unbroken = self.spans.get(&sighting.key).filter(|span| span.last >= self.checked_at);
            let first = if sighting.is_effect { now } else { unbroken.map_or(now, |span| span.first) };
            self.spans.insert(sighting.key, Span { first, last: now });
        }
        self.spans.retain(|_, span| now.since(span.last) <= 2 * *INTERVALS.end());
        // The problems of hosts that this node does not reach vanish from its list, although they may go on.
        if reach.is_minority() {
            self.informed_since = now;
        }
        if reach.is_majority() && !self.reach.is_majority() {
            self.rejoined_at = Some(now);
        }
        self.current = problems;
        self.reach = reach;
        self.checked_at = now;
    }

    /// True if the target should hear of an incident now. A new one that has just vanished waits until it ends or
    /// returns.
    pub(super) fn is_news(&self, key: u64, incident: &Incident) -> bool {
        let is_present = self.spans.get(&key).is_some_and(|span| span.last == self.checked_at);
        incident.ended.is_some() || (!incident.is_announced && is_present)
    }

    /// The incidents of a target that begin, end or return. `None` deletes one.
    pub(super) fn find_changes(
        &self,
        name: &str,
        target: &NotifyTarget,
        incidents: &BTreeMap<u64, Incident>,
        wall: Wall,
    ) -> Vec<(u64, Option<Incident>)> {
        let now = self.checked_at;
        let to_wall = |at: Instant| Wall(wall.0.saturating_sub(millis(now.since(at))));
        let mut changes = Vec::new();
        for (key, incident) in incidents.iter().filter(|(_, incident)| incident.ended.is_none()) {
            let gone_since = self.spans.get(key).map_or(self.informed_since, |span| span.last.max(self.informed_since));
            if now.since(gone_since) >= target.interval {
                let is_worth_telling = incident.is_announced || !incident.is_doubtful;
                let ended = Some(to_wall(gone_since));
                changes.push((*key, is_worth_telling.then(|| Incident { ended, ..incident.clone() })));
            }
        }
        let mut room = MAX_INCIDENTS.saturating_sub(incidents.len());
        for sighting in self.current.iter().filter(|sighting| concerns(sighting, name, target)) {
            let first = self.spans.get(&sighting.key).map_or(now, |span| span.first);
            match incidents.get(&sighting.key) {
                Some(incident) if incident.ended.is_some() => {
                    changes.push((sighting.key, Some(Incident { ended: None, ..incident.clone() })));
                }
                None if room > 0 && now.since(first) >= target.interval => {
                    room -= 1;
                    let incident = Incident {
                        problem: sighting.problem.clone(),
                        began: sighting.since.unwrap_or_else(|| to_wall(first)),
                        ended: None,
                        is_announced: false,
                        is_doubtful: !self.reach.is_majority(),
                    };
                    changes.push((sighting.key, Some(incident)));
                }
                Some(_) | None => {}
            }
        }
        changes
    }
}

/// True if a problem may begin an incident for a target. A target is not told that it cannot be told.
fn concerns(sighting: &Sighting, name: &str, target: &NotifyTarget) -> bool {
    let problem = &sighting.problem;
    let is_own_failure = problem.reason == ProblemReason::NotifyFailed.code() && problem.subject == name;
    sighting.is_certain && !sighting.is_effect && !is_own_failure && (problem.is_error || !target.is_errors_only)
}
