//! Decides by causal stability when a tombstone may be garbage collected.
//!
//! Each node keeps a digest of the many-writer records of each hour, by HLC. It publishes the digests of its unsettled
//! hours in one record, its *publication*. **A node never stamps a record in an hour whose digest it has published.**
//! An hour is *settled* once every node of the roster has published the same digest for it under the same roster. All
//! digests then include every author's records of that hour. So all nodes had the same tombstones, and none can bring a
//! deleted record back. A node refuses a record of a settled hour that it does not have already.
//!
//! **The same roster.** The node that settles an hour must know every node that any publisher knew. So a node accepts a
//! publication only if its own roster matched the publisher's: on arrival, just before, or at a later check. The
//! matching roster need not be the current one. Otherwise each join would block settling while a node is down and
//! cannot publish again, and a cluster with constant churn would never settle.
//!
//! Settled hours are a prefix of time, so one number describes them: all hours *below* it are settled. This number is a
//! replicated fact without an author. Its bytes depend only on the number, and its stamp is the number, so the highest
//! wins.
//!
//! Unlike the convergence hash (`State::root`), digests include tombstones: no hour may settle while a node lacks one.
//!
//! One-writer tombstones are also collected once their hour has settled, but digests leave them out. Such tombstones
//! also disappear when their writer reboots, at different times on different nodes. Digests that included them would
//! never match the digests of nodes that went down earlier. If a node brings a deleted one-writer record back, only the
//! record's writer can notice, and it deletes the record again.
//!
//! **Left behind.** An hour settles only after every node has published it. So if a node hears of a settled hour that
//! it never published according to its disk, the disk is stale or the cluster has forgotten the node. Its records may
//! have been deleted since, and the tombstones collected. The node drops its records and copies the whole state again.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::hash::mix;
use crate::hlc::Hlc;
use crate::id::{Actor, Generation, NodeId};
use crate::limits::MAX_RECORD;
use crate::time::{Instant, Wall};
use crate::wire::{Class, Record, RecordId, Stamp, codec};

/// How long tombstones of settled hours are kept, to cover records that are still in flight.
pub(super) const GRACE: Duration = Duration::from_secs(600);
/// No hour settles while a node is down, so publications grow. Beyond this many unsettled hours with records (two days,
/// a guess), a node extends its publication only once a day. In between, it republishes only after a late record.
const SHORT_LIST: usize = 48;
/// The most non-empty hours that a publication covers. A down node is forgotten before this many hours pass.
const MAX_HOURS: usize = 1_024;
/// The hard limit on listed hours. The list exceeds [`MAX_HOURS`] if other nodes write into hours that were empty when
/// they were published.
const MAX_LISTED: usize = 8 * MAX_HOURS;
const _: () = assert!(MAX_LISTED * 14 + 1_024 < MAX_RECORD);

const HOUR_MS: u64 = 3_600_000;

/// A publication: the payload of a node's hours record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hours {
    /// The hash of the author's roster.
    pub roster: u64,
    /// The author had published all hours below this one when its boot began, according to its disk.
    pub remembers: u64,
    /// The first hour listed; those before it are settled.
    pub from: u64,
    /// The first hour not listed. The author stamps no further record before it.
    pub below: u64,
    /// Pairs of hour and digest, ascending. Hours without records are omitted.
    pub digests: Vec<(u64, u64)>,
}

/// The payload of the settled fact: all hours below this one are settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settled {
    /// The first hour that is not settled.
    pub below: u64,
}

/// Builds the fact that all hours below `below` are settled. Every node builds the same bytes.
pub(super) fn settled_record(below: u64) -> Record {
    let nobody = Actor { node: NodeId([0; 16]), generation: Generation(0) };
    let payload = codec::encode(&Settled { below });
    Record::write(RecordId::settled(), Stamp::Fact { author: nobody }, start_of(below), Some(&payload))
}

/// The first stamp of an hour.
pub(super) const fn start_of(hour: u64) -> Hlc {
    Hlc::from_wall(Wall(hour.saturating_mul(HOUR_MS)))
}

/// The hash of a roster.
pub(super) fn roster_hash(roster: impl Iterator<Item = NodeId>) -> u64 {
    roster.fold(0, |sum, node| mix(sum, crate::hash::hash64(&node.0)))
}

/// The node's digests, and the hours that it has published or knows as settled.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// The sum of the record hashes of each unsettled hour.
    digests: BTreeMap<u64, u64>,
    /// Hours below this one are settled.
    settled: u64,
    /// The value of `settled` when this boot's full copy began.
    settled_before: u64,
    /// Hours below this one are published, so this node stamps no record in them.
    published: u64,
    /// The value of `published` after the restore from disk, or after the first copy.
    remembers: u64,
    /// The last publication of this boot.
    last: Option<Hours>,
    /// True if a record may have arrived in an hour that was published without it.
    late: bool,
    /// The last value of `settled` that was scheduled for collection. `due` lists the collections that are pending.
    noted: u64,
    due: Vec<(Instant, u64)>,
}

impl Ledger {
    /// Adds a record that entered the state to its hour's digest.
    pub(super) fn add(&mut self, record: &Record) {
        let is_published = (self.settled..self.published).contains(&record.hlc().hour());
        self.late |= is_published && record.id().class == Class::ManyWriters;
        self.change(record, u64::wrapping_add);
    }

    /// Removes a record that left the state from its hour's digest.
    pub(super) fn remove(&mut self, record: &Record) {
        self.change(record, u64::wrapping_sub);
    }

    fn change(&mut self, record: &Record, change: fn(u64, u64) -> u64) {
        let hour = record.hlc().hour();
        if hour < self.settled || record.id().class != Class::ManyWriters {
            return;
        }
        let sum = change(self.digests.get(&hour).copied().unwrap_or(0), record.hash());
        if sum == 0 {
            self.digests.remove(&hour);
        } else {
            self.digests.insert(hour, sum);
        }
    }

    /// True for a stamp in a settled hour.
    pub(super) const fn is_settled(&self, hlc: Hlc) -> bool {
        hlc.hour() < self.settled
    }

    /// The first hour that is not published. This node never stamps a record in an earlier hour.
    pub(super) const fn closed(&self) -> u64 {
        self.published
    }

    /// Notes the start of a full copy.
    pub(super) fn begin_copy(&mut self) {
        self.settled_before = self.settled;
    }

    /// The hours that are settled according to the full copy, but were not according to the disk.
    pub(super) const fn settled_by_copy(&self) -> Range<u64> {
        self.settled_before..self.settled
    }

    /// Records how far the published hours reach at the start of this boot. Their digests may lack later records.
    pub(super) fn begin(&mut self) {
        self.remembers = self.published;
        self.late = self.published > self.settled;
    }

    /// True if an earlier boot of this node published more hours than the disk recorded.
    pub(super) fn is_unremembered(&self, record: &Record) -> bool {
        read(record).is_some_and(|hours| hours.below > self.remembers)
    }

    /// True if the last publication may lack a late record. Other nodes may lack it too, so this node settles no hour.
    pub(super) const fn is_outdated(&self) -> bool {
        self.late
    }

    /// The first hour that is not settled.
    pub(super) const fn settled(&self) -> u64 {
        self.settled
    }

    /// The lowest stamp that this node may still issue.
    pub(super) fn floor(&self) -> Hlc {
        start_of(self.settled.max(self.published))
    }

    /// Applies the settled fact.
    pub(super) fn settle(&mut self, record: &Record) {
        let Some(Settled { below }) = record.read_as() else { return };
        if below > self.settled {
            self.settled = below;
            self.digests = self.digests.split_off(&below);
        }
    }

    /// Applies a publication of this node, from this boot or an earlier one.
    pub(super) fn apply_own_publication(&mut self, record: &Record) {
        let Some(hours) = read(record) else { return };
        // Some builds published fewer hours than they had before.
        self.published = self.published.max(hours.below).max(hours.remembers);
    }

    /// Forgets the previous owner's publications, after the state was cloned for another node or boot.
    pub(super) fn forget_own(&mut self) {
        self.published = 0;
        self.remembers = 0;
        self.last = None;
    }

    /// Builds the next publication, or returns `None` if there is nothing new. Hours from `open` on stay open. The
    /// published hours are closed to this node's stamps from here on, even if the record is lost.
    pub(super) fn publish(&mut self, roster: u64, open: u64) -> Option<Hours> {
        let from = self.settled;
        let mut digests: Vec<(u64, u64)> = self.digests.range(..open).map(|(h, d)| (*h, *d)).collect();
        let below = digests.get(SHORT_LIST).map_or(open, |(hour, _)| (*hour).max(open - open % 24));
        let below = digests.get(MAX_HOURS).map_or(below, |(hour, _)| below.min(*hour));
        // Never publish fewer hours than before: a peer with the earlier publication would conclude that a later boot
        // has a stale disk.
        let below = below.max(self.published);
        digests.retain(|(hour, _)| *hour < below);
        let listed = digests.len();
        let hours = Hours { roster, remembers: self.remembers, from, below, digests };
        // Clear the flag even if there are too many hours to list. Otherwise no hour would ever settle.
        let is_late = core::mem::take(&mut self.late);
        let is_published = |last: &Hours| {
            let reaches_as_far = (last.from, last.below) == (from, below);
            !is_late && (*last == hours || listed > SHORT_LIST && reaches_as_far)
        };
        if below <= from || listed > MAX_LISTED || self.last.as_ref().is_some_and(is_published) {
            return None;
        }
        self.published = below;
        self.last = Some(hours.clone());
        Some(hours)
    }

    /// True if a publication lists unsettled hours. A publication that lists none blocks settling.
    pub(super) const fn has_unsettled_hours(&self, hours: &Hours) -> bool {
        hours.below > self.settled
    }

    /// The first hour on which these publications do not all agree. `None` if no further hour can settle.
    pub(super) fn find_agreed_hour(&self, published: &[Hours]) -> Option<u64> {
        let fits = |h: &Hours| h.from <= self.settled;
        let reference = published.first()?;
        if !published.iter().all(fits) {
            return None;
        }
        let common = published.iter().map(|h| h.below).min()?;
        let range = self.settled..common;
        let listed = |h: &Hours| -> BTreeMap<u64, u64> {
            h.digests.iter().copied().filter(|(hour, _)| range.contains(hour)).collect()
        };
        let ours = listed(reference);
        let differs = published.iter().skip(1).filter_map(|h| first_difference(&ours, &listed(h))).min();
        Some(differs.unwrap_or(common)).filter(|below| *below > self.settled)
    }

    /// The hour below which tombstones may be dropped, if a collection is due.
    pub(super) fn collectable(&mut self, now: Instant) -> Option<u64> {
        if self.settled > self.noted {
            self.noted = self.settled;
            self.due.push((now + GRACE, self.settled));
        }
        let below = self.due.iter().filter(|(due, _)| *due <= now).map(|(_, below)| *below).max()?;
        self.due.retain(|(due, _)| *due > now);
        Some(below)
    }
}

fn read(record: &Record) -> Option<Hours> {
    record.read_as()
}

/// True if a later boot's publication shows that its author had lost an earlier publication, so its disk is stale.
pub(super) fn has_forgotten(earlier: &Record, later: &Record) -> bool {
    let (Some(earlier), Some(later)) = (read(earlier), read(later)) else { return false };
    earlier.below > later.remembers
}

/// The first hour whose digest differs between two publications.
fn first_difference(a: &BTreeMap<u64, u64>, b: &BTreeMap<u64, u64>) -> Option<u64> {
    a.keys().chain(b.keys()).copied().filter(|hour| a.get(hour) != b.get(hour)).min()
}
