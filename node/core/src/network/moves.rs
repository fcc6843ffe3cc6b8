//! Moves running containers to a new address: into the network, or out of a lost subnet.
//!
//! A container's record keeps its old address until the driver has confirmed the new one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::{Duration, Instant};

use super::Effect;

/// A command that the driver has not answered is repeated after this time.
const RESEND: Duration = Duration::from_secs(30);
/// The delay after the first failure. The delay doubles with each further failure.
const FIRST_RETRY: Duration = Duration::from_secs(2);
const LONGEST_RETRY: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
struct Move {
    attempt: u32,
    address: Ipv4Addr,
    /// When to send the next command to the driver.
    due: Instant,
    failures: u32,
}

/// The moves in progress, at most one per allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct Moves {
    all: BTreeMap<AllocId, Move>,
}

impl Moves {
    /// Begins a move. The next [`send_due`](Self::send_due) sends the command to the driver.
    pub(super) fn begin(&mut self, alloc: AllocId, attempt: u32, address: Ipv4Addr, now: Instant) {
        self.all.insert(alloc, Move { attempt, address, due: now, failures: 0 });
    }

    pub(super) fn contains(&self, alloc: AllocId) -> bool {
        self.all.contains_key(&alloc)
    }

    /// The addresses that are reserved for moves.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.all.values().map(|of| of.address)
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.all.values().map(|of| of.due).min()
    }

    /// Drops the moves of containers that no longer run, and due moves whose address is in a lost or blocked subnet.
    pub(super) fn prune(
        &mut self,
        runs: impl Fn(AllocId, u32) -> bool,
        is_usable: impl Fn(Ipv4Addr) -> bool,
        now: Instant,
    ) {
        self.all.retain(|alloc, of| runs(*alloc, of.attempt) && (is_usable(of.address) || of.due > now));
    }

    /// Sends the driver a command for each move that is due.
    pub(super) fn send_due(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for (alloc, of) in self.all.iter_mut().filter(|(_, of)| of.due <= now) {
            of.due = now + RESEND;
            effects.push(Effect::Attach { alloc: *alloc, attempt: of.attempt, address: of.address });
        }
    }

    /// True if exactly this move is in progress, and not an earlier one of the allocation.
    pub(super) fn is_awaited(&self, alloc: AllocId, attempt: u32, address: Ipv4Addr) -> bool {
        self.all.get(&alloc).is_some_and(|of| (of.attempt, of.address) == (attempt, address))
    }

    pub(super) fn finish(&mut self, alloc: AllocId) {
        self.all.remove(&alloc);
    }

    /// Schedules a retry after a failure, and returns the delay.
    pub(super) fn retry(&mut self, alloc: AllocId, now: Instant) -> Duration {
        let Some(of) = self.all.get_mut(&alloc) else { return Duration::ZERO };
        let wait = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(of.failures)).min(LONGEST_RETRY);
        of.due = now + wait;
        of.failures = of.failures.saturating_add(1);
        wait
    }
}
