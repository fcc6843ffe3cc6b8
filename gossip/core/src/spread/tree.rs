//! The broadcast tree (Leitao, Pereira and Rodrigues, "Epidemic Broadcast Trees", 2007). Eager links carry records at
//! once, and lazy links carry only their hashes.
//!
//! Every link starts eager, except links dialled only for acknowledgements. A link that keeps delivering duplicates of
//! another eager link's records becomes lazy at both ends. If a hash arrives and its record does not follow in time,
//! the link that sent the hash becomes eager again.
//!
//! The paper's tree has one root, but here all writers share the tree. A link that is redundant for one writer may be
//! the only path for another. So a link is judged by its fraction of duplicates over many records, one link at a time,
//! and the counts reset after each change. A link that joins two halves delivers no duplicates and stays eager.
//!
//! **Invariant**: a node with links has an eager one. This module handles only hashes, not records or frames. Its
//! tables are bounded, and a sync repairs whatever they drop.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::contract::LinkId;
use crate::small_map::SmallMap;
use crate::time::{Duration, Instant};

/// How long each end of a link collects hashes for a digest. The end with the longer delay usually receives the same
/// hashes first, and then need not send them.
const DIGEST_DELAY: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(150)];
/// A digest with this many hashes is sent at once.
const MAX_DIGEST: usize = 256;
/// The initial capacity of a digest, which is enough for most.
const DIGEST_ROOM: usize = 16;
/// The most hashes tracked whose records have not arrived.
const MAX_MISSING: usize = 1_024;
/// The most links remembered as sources for one hash.
const MAX_SOURCES: usize = 4;
/// No link is pruned for this long after a change, because records in flight took the previous paths.
const SETTLE: Duration = Duration::from_millis(250);
/// The fewest duplicates that justify pruning a link.
const MIN_DUPLICATES: u32 = 8;
/// A link is pruned only if it duplicates over one in this many records. Links on a long cycle stay eager as spares.
const DUPLICATE_RATIO: u32 = 2;
/// After this many records, the counts are halved.
const WINDOW: u32 = 128;

/// A tree message to send on a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TreeMessage {
    /// Records with these hashes arrived recently.
    Digest(Vec<u64>),
    /// Requests these records and makes the link eager.
    Graft(Vec<u64>),
}

#[derive(Debug)]
struct Edge {
    lazy: bool,
    digest_delay: Duration,
    duplicates: u32,
    /// The hashes for the next digest, sorted.
    digest: Vec<u64>,
    /// When the next digest is due.
    digest_at: Instant,
}

/// A record whose hash has arrived but whose content has not.
#[derive(Debug)]
struct Missing {
    due: Instant,
    sources: Vec<LinkId>,
}

/// One node's edges of the tree.
#[derive(Debug)]
pub(crate) struct Tree {
    edges: SmallMap<LinkId, Edge>,
    missing: BTreeMap<u64, Missing>,
    /// The number of new records that arrived over links since the last change.
    firsts: u32,
    changed: Option<Instant>,
    /// A lower bound for the time of the next digest or graft.
    due: Instant,
}

impl Default for Tree {
    fn default() -> Self {
        Self { edges: SmallMap::default(), missing: BTreeMap::new(), firsts: 0, changed: None, due: Instant::MAX }
    }
}

impl Tree {
    /// Adds an eager link. Exactly one end sets `patient`, which selects the longer digest delay.
    pub(crate) fn up(&mut self, link: LinkId, patient: bool) {
        let digest_delay = DIGEST_DELAY[usize::from(patient)];
        let edge = Edge { lazy: false, digest_delay, duplicates: 0, digest: Vec::new(), digest_at: Instant::MAX };
        self.edges.insert(link, edge);
    }

    /// Drops closed links. If no eager link is left, makes one eager and returns it, so its peer can be notified.
    pub(crate) fn retain_links(&mut self, is_up: impl Fn(LinkId) -> bool) -> Option<LinkId> {
        self.edges.retain(|link| is_up(*link));
        if self.has_eager() {
            return None;
        }
        let (link, edge) = self.edges.iter_mut().next()?;
        edge.lazy = false;
        Some(*link)
    }

    /// True if any link is eager.
    pub(crate) fn has_eager(&self) -> bool {
        self.edges.values().any(|edge| !edge.lazy)
    }

    pub(crate) fn is_lazy(&self, link: LinkId) -> bool {
        self.edges.get(&link).is_some_and(|edge| edge.lazy)
    }

    /// Counts a record that was new to this node.
    pub(crate) fn count_new(&mut self, hash: u64, over: Option<LinkId>) {
        self.missing.remove(&hash);
        if over.is_none() {
            return;
        }
        self.firsts += 1;
        if self.firsts >= WINDOW {
            self.firsts /= 2;
            for (_, edge) in self.edges.iter_mut() {
                edge.duplicates /= 2;
            }
        }
    }

    /// Counts a duplicate on `over`. Returns true if that link became lazy; the caller must notify its peer.
    pub(crate) fn count_duplicate(&mut self, now: Instant, over: LinkId, first: LinkId) -> bool {
        if self.edges.get(&first).is_none_or(|edge| edge.lazy) {
            return false;
        }
        let most = self.edges.values().map(|edge| edge.duplicates).max().unwrap_or(0);
        let settled = self.changed.is_none_or(|at| at + SETTLE <= now);
        let Some(edge) = self.edges.get_mut(&over) else { return false };
        edge.duplicates = edge.duplicates.saturating_add(1);
        let count = edge.duplicates;
        let redundant = count >= MIN_DUPLICATES.max(most) && count.saturating_mul(DUPLICATE_RATIO) > self.firsts;
        if redundant && settled {
            edge.lazy = true;
            self.reset_counts(now);
        }
        redundant && settled
    }

    fn reset_counts(&mut self, now: Instant) {
        self.changed = Some(now);
        self.firsts = 0;
        for (_, edge) in self.edges.iter_mut() {
            edge.duplicates = 0;
        }
    }

    /// Makes a link lazy at either end's request. Returns false if it is the last eager link, which stays eager.
    pub(crate) fn make_lazy(&mut self, now: Instant, link: LinkId) -> bool {
        let others = self.edges.iter().any(|(id, edge)| *id != link && !edge.lazy);
        if let Some(edge) = self.edges.get_mut(&link) {
            edge.lazy = others;
            self.reset_counts(now);
        }
        others
    }

    /// Makes a link eager.
    pub(crate) fn make_eager(&mut self, now: Instant, link: LinkId) {
        if let Some(edge) = self.edges.get_mut(&link).filter(|edge| edge.lazy) {
            edge.lazy = false;
            self.reset_counts(now);
        }
    }

    /// Adds hashes to a lazy link's next digest.
    pub(crate) fn queue_digest(&mut self, now: Instant, link: LinkId, hashes: impl IntoIterator<Item = u64>) {
        let Some(edge) = self.edges.get_mut(&link) else { return };
        for hash in hashes {
            if edge.digest.is_empty() {
                edge.digest.reserve(DIGEST_ROOM);
            }
            if let Err(at) = edge.digest.binary_search(&hash) {
                edge.digest.insert(at, hash);
            }
        }
        if !edge.digest.is_empty() {
            let is_full = edge.digest.len() >= MAX_DIGEST;
            edge.digest_at = if is_full { now } else { edge.digest_at.min(now + edge.digest_delay) };
            self.due = self.due.min(edge.digest_at);
        }
    }

    /// Handles a peer's digest. Each hash comes with a flag that is true if this node has the record. Records that are
    /// still missing after `wait` are requested.
    pub(crate) fn on_digest(
        &mut self,
        now: Instant,
        wait: Duration,
        link: LinkId,
        hashes: impl IntoIterator<Item = (u64, bool)>,
    ) {
        let Some(edge) = self.edges.get_mut(&link) else { return };
        let due = now + wait;
        let mut lacking = false;
        for (hash, here) in hashes {
            if let Ok(at) = edge.digest.binary_search(&hash) {
                edge.digest.remove(at);
            }
            if here || (self.missing.len() >= MAX_MISSING && !self.missing.contains_key(&hash)) {
                continue;
            }
            let missing = self.missing.entry(hash).or_insert(Missing { due, sources: Vec::new() });
            if missing.sources.len() < MAX_SOURCES && !missing.sources.contains(&link) {
                missing.sources.push(link);
            }
            lacking = true;
        }
        if lacking {
            self.due = self.due.min(due);
        }
    }

    /// The earliest time at which work may be due; `Instant::MAX` if there is none.
    pub(crate) const fn next_deadline(&self) -> Instant {
        self.due
    }

    /// Sends due digests, and grafts for overdue records. A requested record gets another `wait` to arrive.
    pub(crate) fn tick(&mut self, now: Instant, wait: Duration, mut send: impl FnMut(LinkId, TreeMessage)) {
        if self.due > now {
            return;
        }
        for (link, edge) in self.edges.iter_mut().filter(|(_, edge)| edge.digest_at <= now) {
            edge.digest_at = Instant::MAX;
            // The peer may have announced all these hashes meanwhile. The empty buffer is then reused.
            if !edge.digest.is_empty() {
                send(*link, TreeMessage::Digest(core::mem::take(&mut edge.digest)));
            }
        }
        let requests = self.pick_sources(now, wait);
        for link in requests.keys() {
            self.make_eager(now, *link);
        }
        for (link, hashes) in requests {
            send(link, TreeMessage::Graft(hashes));
        }
        let digests = self.edges.values().map(|edge| edge.digest_at);
        self.due = digests.chain(self.missing.values().map(|missing| missing.due)).fold(Instant::MAX, Instant::min);
    }

    /// Assigns overdue hashes to as few links as possible. Each hash tries its source links one after another.
    fn pick_sources(&mut self, now: Instant, wait: Duration) -> BTreeMap<LinkId, Vec<u64>> {
        let mut requests: BTreeMap<LinkId, Vec<u64>> = BTreeMap::new();
        let edges = &self.edges;
        self.missing.retain(|hash, missing| {
            if missing.due > now {
                return true;
            }
            missing.sources.retain(|link| edges.contains_key(link));
            let known = missing.sources.iter().position(|link| requests.contains_key(link)).unwrap_or(0);
            if missing.sources.is_empty() {
                return false;
            }
            requests.entry(missing.sources.remove(known)).or_default().push(*hash);
            missing.due = now + wait;
            true
        });
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_millis(200);

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    fn tree(links: u64) -> Tree {
        let mut tree = Tree::default();
        (1..=links).for_each(|link| tree.up(LinkId(link), false));
        tree
    }

    fn tick(tree: &mut Tree, now: Instant) -> Vec<(LinkId, TreeMessage)> {
        let mut messages = Vec::new();
        tree.tick(now, WAIT, |link, message| messages.push((link, message)));
        messages
    }

    /// Delivers `count` records over link 1, then duplicates over `then`. Returns the pruned links in order.
    fn flood(tree: &mut Tree, now: Instant, count: u64, then: &[u64]) -> Vec<u64> {
        let mut pruned = Vec::new();
        for hash in 0..count {
            tree.count_new(hash, Some(LinkId(1)));
            pruned.extend(then.iter().copied().filter(|link| tree.count_duplicate(now, LinkId(*link), LinkId(1))));
        }
        pruned
    }

    #[test]
    fn redundant_links_are_pruned_one_at_a_time() {
        let mut tree = tree(3);
        assert_eq!(flood(&mut tree, at(1_000), 7, &[2, 3]), [0; 0]);
        assert_eq!(flood(&mut tree, at(1_000), 100, &[2, 3]), [2]);
        assert!(tree.is_lazy(LinkId(2)) && !tree.is_lazy(LinkId(3)));
        assert_eq!(flood(&mut tree, at(1_249), 100, &[3]), [0; 0]);
        assert_eq!(flood(&mut tree, at(1_250), 100, &[3]), [3]);
        assert!(!tree.is_lazy(LinkId(1)));
    }

    #[test]
    fn link_with_few_duplicates_stays_eager() {
        let mut tree = tree(2);
        for round in 0..500 {
            let now = at(1_000 + round);
            assert_eq!(flood(&mut tree, now, 7, &[]), [0; 0]);
            assert_eq!(flood(&mut tree, now, 1, &[2]), [0; 0], "one in eight");
        }
    }

    #[test]
    fn duplicates_of_a_lazy_links_records_do_not_prune() {
        let mut tree = tree(3);
        assert!(tree.make_lazy(at(0), LinkId(1)));
        assert_eq!(flood(&mut tree, at(1_000), 100, &[2, 3]), [0; 0]);
    }

    #[test]
    fn last_eager_link_is_kept_and_replaced_when_it_closes() {
        let mut tree = tree(3);
        assert!(tree.make_lazy(at(0), LinkId(1)));
        assert!(tree.make_lazy(at(0), LinkId(2)));
        assert!(!tree.make_lazy(at(0), LinkId(3)));
        assert!(!tree.is_lazy(LinkId(3)));
        assert_eq!(tree.retain_links(|_| true), None);
        assert_eq!(tree.retain_links(|link| link != LinkId(3)), Some(LinkId(1)));
        assert!(!tree.is_lazy(LinkId(1)) && tree.is_lazy(LinkId(2)));
        assert_eq!(tree.retain_links(|_| false), None);
    }

    #[test]
    fn digest_batches_hashes_and_omits_those_the_peer_announced() {
        let mut tree = tree(1);
        (1..=3).for_each(|hash| tree.queue_digest(at(hash), LinkId(1), [hash]));
        tree.on_digest(at(40), WAIT, LinkId(1), [(2, true)]);
        assert_eq!(tree.next_deadline(), at(51));
        assert_eq!(tick(&mut tree, at(50)), []);
        assert_eq!(tick(&mut tree, at(51)), [(LinkId(1), TreeMessage::Digest(alloc::vec![1, 3]))]);
        assert_eq!(tree.next_deadline(), Instant::MAX);
        tree.queue_digest(at(200), LinkId(1), 0..256);
        assert_eq!(tree.next_deadline(), at(200), "a full digest is due at once");
    }

    #[test]
    fn missing_record_is_requested_from_each_source_in_turn() {
        let mut tree = tree(4);
        (2..=4).for_each(|link| assert!(tree.make_lazy(at(0), LinkId(link))));
        for (link, hash) in [(2, 7), (3, 7), (3, 8), (4, 9), (4, 10)] {
            tree.on_digest(at(1_000), WAIT, LinkId(link), [(hash, hash == 10)]);
        }
        tree.count_new(9, Some(LinkId(1)));
        assert_eq!(tick(&mut tree, at(1_199)), []);
        let grafts = tick(&mut tree, at(1_200));
        assert_eq!(
            grafts,
            [(LinkId(2), TreeMessage::Graft(alloc::vec![7])), (LinkId(3), TreeMessage::Graft(alloc::vec![8]))]
        );
        assert!(!tree.is_lazy(LinkId(2)) && !tree.is_lazy(LinkId(3)) && tree.is_lazy(LinkId(4)));
        assert_eq!(tick(&mut tree, at(1_400)), [(LinkId(3), TreeMessage::Graft(alloc::vec![7]))]);
        assert_eq!(tick(&mut tree, at(1_600)), []);
        assert_eq!(tree.next_deadline(), Instant::MAX, "no source is left");
    }

    #[test]
    fn closed_link_is_skipped_when_requesting_a_record() {
        let mut tree = tree(3);
        tree.on_digest(at(0), WAIT, LinkId(2), [(7, false)]);
        tree.on_digest(at(0), WAIT, LinkId(3), [(7, false)]);
        assert_eq!(tree.retain_links(|link| link != LinkId(2)), None);
        assert_eq!(tick(&mut tree, at(200)), [(LinkId(3), TreeMessage::Graft(alloc::vec![7]))]);
    }

    #[test]
    fn tables_are_bounded() {
        let mut tree = tree(9);
        (1..=9).for_each(|link| tree.on_digest(at(0), WAIT, LinkId(link), (0..100_000).map(|hash| (hash, false))));
        assert_eq!(tree.missing.len(), MAX_MISSING);
        assert!(tree.missing.values().all(|missing| missing.sources.len() == MAX_SOURCES));
    }
}
