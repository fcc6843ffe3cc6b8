//! All durations of leases. The compiler checks the relations between them.
//!
//! A voter grants a replica's lease for [`LEASE`], counted on its own clock from when it receives the request. The
//! owner counts the shorter [`HELD`] on its own clock from when it *sent* the request. Both clocks keep running while a
//! host sleeps. So the owner's lease expires first unless its clock is much slower, which [`DRIFT`] and [`MARGIN`]
//! allow for. When it expires, the keeper sends SIGKILL, which takes at most [`KILL`].

use dunlin_gossip::time::Duration;

/// How long a grant lasts. A longer one delays failover. A shorter one needs more messages, and gives a restarting
/// agent less time before its workloads are killed.
pub const LEASE: Duration = Duration::from_secs(10);
/// The largest error of a clock's rate, in percent.
pub const DRIFT: u64 = 1;
/// The safety margin for the drift of the voter's clock and for the time that the kill takes.
pub const MARGIN: Duration = Duration::from_millis(600);
/// How long an owner counts a grant: (1 - drift) x lease - margin.
pub const HELD: Duration = Duration::from_millis(ms(LEASE) * (100 - DRIFT) / 100 - ms(MARGIN));
/// The longest time from the expiry of a lease to the exit of the last process.
pub const KILL: Duration = Duration::from_millis(500);
/// The interval between renewals.
pub const RENEW: Duration = Duration::from_secs(2);
/// Requests that are due within this time are sent in the same packet.
pub const BATCH_WINDOW: Duration = Duration::from_millis(250);
/// The timeout after which an unanswered request is retried.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// An agent that cannot renew a lease stops the workload this long before the keeper would kill it.
pub const STOP_AHEAD: Duration = Duration::from_secs(2);
/// A workload starts only if its lease has at least this much time left.
pub const MIN_TO_START: Duration = Duration::from_secs(4);
/// The pause before the next change of voters, in which all grants under the previous list expire.
pub const LIST_PAUSE: Duration = Duration::from_millis(ms(LEASE) + ms(MARGIN));
/// After a reset, the new voters grant nothing for this long. In the first half, all live nodes learn of the reset and
/// stop granting under earlier lists. In the second half, the earlier grants expire.
pub const RESET_QUIET: Duration = Duration::from_millis(2 * ms(LEASE));
/// A voter that is down for this long is replaced, if another node can vote.
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// A voter delays its proposal by this much for each live voter with a lower id.
pub const TURN: Duration = Duration::from_secs(5);
/// A proposer that makes no progress for this long (two rounds) backs off.
pub const STUCK_AFTER: Duration = Duration::from_secs(4);
/// How long a proposer backs off. The promises made to it expire in this time, as do the promises made to other
/// proposers that backed off at the same time.
pub const BACKOFF: Duration = Duration::from_secs(12);
/// A voter raises its limit on epochs this far beyond a request, so that most requests need no write to its disk.
pub const EPOCH_RESERVE: Duration = Duration::from_secs(10);
/// A voter's new horizon lies this far ahead. After a blackout, a standby counts up to this much as lost writes.
pub const HORIZON_AHEAD: Duration = Duration::from_secs(25);

/// A duration in milliseconds.
pub(crate) const fn ms(time: Duration) -> u64 {
    time.as_secs() * 1_000 + time.subsec_millis() as u64
}

// With the slowest owner's clock, the lease and the kill still end before the grant on the fastest voter's clock.
const _: () = assert!(
    ms(HELD) * 100 * (100 + DRIFT) + ms(KILL) * (100 - DRIFT) * (100 + DRIFT) < ms(LEASE) * 100 * (100 - DRIFT)
);
// Batching never sends the same request twice.
const _: () = assert!(ms(RENEW) > ms(BATCH_WINDOW));
// Two renewals in a row may be lost, and the third answered late, before anything is stopped.
const _: () = assert!(3 * ms(RENEW) + ms(REQUEST_TIMEOUT) < ms(HELD) - ms(STOP_AHEAD));
// A workload that has just started is not stopped before one renewal was tried.
const _: () = assert!(ms(MIN_TO_START) >= ms(STOP_AHEAD) + ms(RENEW) && ms(MIN_TO_START) < ms(HELD));
// One lost packet causes no backoff. Even if a proposer backs off one round late, the promises made to it expire before
// the other proposers retry.
const _: () = assert!(ms(STUCK_AFTER) >= 2 * ms(RENEW) && ms(BACKOFF) >= ms(LEASE) + ms(RENEW));
// Voters that are added after a reset may not know of it. They form a majority on their own only after two changes of
// the list, and those take longer than `RESET_QUIET`.
const _: () = assert!(2 * ms(LIST_PAUSE) > ms(RESET_QUIET));
// The pause on the fastest proposer's clock outlasts a grant on the slowest voter's clock.
const _: () = assert!(ms(LIST_PAUSE) * (100 - DRIFT) > ms(LEASE) * (100 + DRIFT));
// A booted voter's limit is behind the clock again when it starts to grant, so epochs do not drift ahead of the clock.
const _: () = assert!(ms(EPOCH_RESERVE) <= ms(LEASE));
