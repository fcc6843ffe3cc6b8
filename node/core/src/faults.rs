//! Decides which of an agent's findings are lasting faults, which the node publishes in its header.
//!
//! A subsystem raises a fault whenever it sees it, and clears it when the cause or the subject is gone. A restarted
//! agent continues with the faults of its previous header, so that they do not end and begin again.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{AgentFault, FaultKind};
use dunlin_gossip::time::{Duration, Instant, Wall};

/// A fault of the previous agent ends after this long, unless it is raised again. Most checks repeat within a minute.
const CONFIRM_WITHIN: Duration = Duration::from_mins(10);
/// A duplicate node counts as gone after this long without a sign of it. It asks for its original much more often.
const DUPLICATE_SILENCE: Duration = Duration::from_mins(1);
/// The least time between two changes of a detail. Each change is sent to all nodes.
const DETAIL_PAUSE: Duration = Duration::from_mins(1);

/// How long a fault must last before it is published. These are guesses that allow for a few retries.
const fn delay(kind: FaultKind) -> Duration {
    match kind {
        FaultKind::DUPLICATE_NODE | FaultKind::LOGIN_REJECTED | FaultKind::NETWORK_OUTDATED => Duration::ZERO,
        FaultKind::ZONE_UNSERVED | FaultKind::ZONE_HOOK_FAILED | FaultKind::SUBNET_BLOCKED => Duration::ZERO,
        FaultKind::FOREIGN_WRITER | FaultKind::RECORD_MISSING | FaultKind::RECORD_STALE => Duration::ZERO,
        FaultKind::OLD_COPY_WRITTEN => Duration::ZERO,
        FaultKind::CONTAINER_STAYS
        | FaultKind::CONTAINER_CUT_OFF
        | FaultKind::CLEANUP_FAILED
        | FaultKind::VOLUME_UNPROTECTED => Duration::from_mins(3),
        FaultKind::IMAGE_NOT_COPIED => Duration::from_mins(10),
        _ => Duration::from_secs(30),
    }
}

/// When a fault that is raised now ends by itself. Nothing tells a node that a duplicate is gone.
fn find_expiry(kind: FaultKind, now: Instant) -> Option<Instant> {
    (kind == FaultKind::DUPLICATE_NODE).then(|| now + DUPLICATE_SILENCE)
}

#[derive(Debug)]
struct Finding {
    detail: String,
    since: Wall,
    detailed_at: Instant,
    lasting_at: Instant,
    /// When it ends unless it is raised again. None if only clearing ends it.
    expires_at: Option<Instant>,
}

/// The findings of one agent, by kind and subject.
#[derive(Debug, Default)]
pub struct FaultList(BTreeMap<(FaultKind, String), Finding>);

impl FaultList {
    /// Continues with the faults that the previous agent has published.
    pub fn resume(&mut self, published: Vec<AgentFault>, now: Instant) {
        for AgentFault { kind, subject, detail, since } in published {
            let expires_at = find_expiry(kind, now).or(Some(now + CONFIRM_WITHIN));
            self.0.insert((kind, subject), Finding { detail, since, detailed_at: now, lasting_at: now, expires_at });
        }
    }

    /// Records that a fault is present. Returns true if it is new.
    pub fn raise(&mut self, kind: FaultKind, subject: &str, detail: &str, now: Instant, wall: Wall) -> bool {
        let key = (kind, to_line(subject));
        let expires_at = find_expiry(kind, now);
        if let Some(known) = self.0.get_mut(&key) {
            known.expires_at = expires_at;
            if now >= known.detailed_at + DETAIL_PAUSE {
                known.detail = to_line(detail);
                known.detailed_at = now;
            }
            return false;
        }

        let has_room = self.0.keys().filter(|(other, _)| *other == kind).count() < AgentFault::MAX_PER_KIND;
        if has_room {
            let lasting_at = now + delay(kind);
            let detail = to_line(detail);
            self.0.insert(key, Finding { detail, since: wall, detailed_at: now, lasting_at, expires_at });
        }
        has_room
    }

    /// Ends a fault. Returns true if it was present.
    pub fn clear(&mut self, kind: FaultKind, subject: &str) -> bool {
        self.0.remove(&(kind, to_line(subject))).is_some()
    }

    /// Ends the faults of a kind whose subjects `is_kept` refuses. Returns true if there were any.
    pub fn retain(&mut self, kind: FaultKind, is_kept: impl Fn(&str) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|(other, subject), _| *other != kind || is_kept(subject));
        self.0.len() < before
    }

    /// The subjects of all faults of a kind, even of those that have just begun.
    #[must_use]
    pub fn list_subjects(&self, kind: FaultKind) -> Vec<String> {
        self.0.keys().filter(|(other, _)| *other == kind).map(|(_, subject)| subject.clone()).collect()
    }

    /// Drops the expired faults, and returns those that have lasted.
    pub fn list_lasting(&mut self, now: Instant) -> Vec<AgentFault> {
        self.0.retain(|_, finding| finding.expires_at.is_none_or(|at| now < at));
        let lasting = self.0.iter().filter(|(_, finding)| finding.lasting_at <= now);
        let faults = lasting.map(|((kind, subject), finding)| AgentFault {
            kind: *kind,
            subject: subject.clone(),
            detail: finding.detail.clone(),
            since: finding.since,
        });
        faults.take(AgentFault::MAX).collect()
    }
}

/// Makes one bounded line of a text. Registries and engines write some of these texts.
fn to_line(text: &str) -> String {
    text[..text.floor_char_boundary(AgentFault::MAX_TEXT)].replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    const KIND: FaultKind = FaultKind::DNS_FAILED;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1_000)
    }

    fn inherited() -> (FaultList, Vec<AgentFault>) {
        let published = Vec::from([AgentFault { kind: KIND, subject: "a".into(), detail: "b".into(), since: Wall(7) }]);
        let mut list = FaultList::default();
        list.resume(published.clone(), at(0));
        (list, published)
    }

    #[test]
    fn fault_is_listed_only_after_an_unbroken_delay() {
        let mut list = FaultList::default();
        list.raise(KIND, "a", "b", at(0), Wall(0));
        list.clear(KIND, "a");
        list.raise(KIND, "a", "b", at(20), Wall(20));
        list.raise(KIND, "a", "b", at(40), Wall(40));
        assert_eq!(list.list_lasting(at(49)), []);
        assert_eq!(list.list_lasting(at(50))[0].since, Wall(20));
    }

    #[test]
    fn fault_of_the_previous_agent_goes_on_unchanged_if_it_is_raised_again() {
        let (mut list, published) = inherited();
        assert_eq!(list.list_lasting(at(0)), published);
        list.raise(KIND, "a", "b", at(5), Wall(9));
        assert_eq!(list.list_lasting(at(5)), published);
        assert_eq!(list.list_lasting(at(0) + CONFIRM_WITHIN), published);
    }

    #[test]
    fn fault_of_the_previous_agent_expires_if_nothing_raises_it() {
        assert_eq!(inherited().0.list_lasting(at(0) + CONFIRM_WITHIN), []);
    }

    #[test]
    fn duplicate_node_is_listed_while_it_is_seen() {
        let mut list = FaultList::default();
        for seconds in [0, 50] {
            list.raise(FaultKind::DUPLICATE_NODE, "a", "", at(seconds), Wall(0));
        }
        assert_eq!(list.list_lasting(at(109)).len(), 1);
        assert_eq!(list.list_lasting(at(110)), []);
    }

    #[test]
    fn removal_of_subjects_spares_other_kinds() {
        let (mut list, _) = inherited();
        assert!(!list.retain(FaultKind::API_CLOSED, |_| false));
        assert!(list.retain(KIND, |_| false));
    }

    #[test]
    fn detail_changes_at_most_once_a_minute() {
        let (mut list, _) = inherited();
        for (seconds, detail, shown) in [(59, "c", "b"), (60, "d", "d"), (61, "e", "d")] {
            list.raise(KIND, "a", detail, at(seconds), Wall(9));
            assert_eq!(list.list_lasting(at(seconds))[0].detail, shown);
        }
    }

    #[test]
    fn flood_of_one_kind_is_bounded_and_hides_no_other_kind() {
        let mut list = FaultList::default();
        for n in 0..100 {
            list.raise(KIND, &n.to_string(), &"\n€".repeat(999), at(0), Wall(0));
        }
        list.raise(FaultKind::SOCKETS_CLOSED, "", "b", at(0), Wall(0));
        let faults = list.list_lasting(at(60));
        assert_eq!(faults.len(), AgentFault::MAX_PER_KIND + 1);
        assert_eq!(faults[0].detail, " €".repeat(AgentFault::MAX_TEXT / 4));
    }
}
