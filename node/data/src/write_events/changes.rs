//! Collects the events of one file in bounded memory.

use std::ops::Range;

/// The most ranges that are reported at once. Beyond that, the gaps between close ranges are reported too.
pub(super) const MAX_RANGES: usize = 8192;

/// The change to a file that one event reports.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write(Range<u64>),
    /// The blocks from this offset on were freed. XFS also reports this for unused blocks beyond the end.
    FreeFrom(u64),
    Unknown,
    /// Changes without an event may follow: the file was mapped, or an operation has begun whose end has no event.
    Unseen,
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    ranges: Vec<Range<u64>>,
    freed_from: Option<u64>,
    is_unknown: bool,
}

impl Changes {
    pub(super) fn add(&mut self, change: Change) {
        match change {
            _ if self.is_unknown => {}
            Change::Unknown | Change::Unseen => *self = Self { is_unknown: true, ..Self::default() },
            Change::FreeFrom(offset) => self.freed_from = Some(self.freed_from.unwrap_or(offset).min(offset)),
            Change::Write(range) if range.is_empty() => {}
            Change::Write(range) => {
                self.ranges.push(range);
                if self.ranges.len() >= 2 * MAX_RANGES {
                    self.merge();
                }
            }
        }
    }

    pub(super) fn absorb(&mut self, other: Self) {
        let changes = other.ranges.into_iter().map(Change::Write).chain(other.freed_from.map(Change::FreeFrom));
        for change in changes.chain(other.is_unknown.then_some(Change::Unknown)) {
            self.add(change);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.freed_from.is_none() && !self.is_unknown
    }

    /// The written ranges, or `None` if other bytes of a file that had `previous_size` may have changed.
    pub(super) fn into_ranges(mut self, previous_size: u64) -> Option<Vec<Range<u64>>> {
        if self.is_unknown || self.freed_from.is_some_and(|offset| offset < previous_size) {
            return None;
        }
        self.merge();
        Some(self.ranges)
    }

    fn merge(&mut self) {
        self.ranges.sort_unstable_by_key(|range| range.start);
        let mut gap = 0_u64;
        loop {
            self.ranges.dedup_by(|next, kept| {
                let is_close = next.start <= kept.end.saturating_add(gap);
                if is_close {
                    kept.end = kept.end.max(next.end);
                }
                is_close
            });
            if self.ranges.len() <= MAX_RANGES {
                return;
            }
            gap = gap.saturating_mul(2).max(512);
        }
    }
}
