//! Rate limits (token buckets) and concurrency limits for inbound connections.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::Connection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Maximum hosts that a [`HostRateLimiter`] tracks. Beyond that, all buckets are reset.
const MAX_HOSTS: usize = 4_096;
/// A host may have `QUEUE` times as many connections as permits, counting both active and waiting connections.
const QUEUE: usize = 4;
/// Maximum waiting connections across all hosts. It allows for a cluster whose hosts all start at once.
const MAX_WAITING: usize = 1_024;

/// A token bucket that holds up to `burst` tokens and gains one per `every`.
#[derive(Clone, Debug)]
struct Bucket {
    left: u32,
    since: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    pub(crate) burst: u32,
    pub(crate) every: Duration,
}

impl Bucket {
    fn take(&mut self, rate: Rate, now: Instant) -> bool {
        let every = rate.every.as_nanos().max(1);
        let gained = now.saturating_duration_since(self.since).as_nanos() / every;
        if gained > 0 {
            self.left = self.left.saturating_add(u32::try_from(gained).unwrap_or(u32::MAX)).min(rate.burst);
            self.since = now;
        }
        let granted = self.left > 0;
        self.left -= u32::from(granted);
        granted
    }
}

/// The key for per-host limits: an IPv4 address, or an IPv6 /64, because one host can own a whole /64. In this node's
/// own /64, which many hosts share, each address counts separately.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Host(IpAddr);

impl Host {
    /// The key for traffic from `from` to the local address `to`.
    pub(crate) fn new(from: IpAddr, to: Option<IpAddr>) -> Self {
        let from = from.to_canonical();
        let IpAddr::V6(v6) = from else { return Self(from) };
        let network = |ip: Ipv6Addr| ip.to_bits() >> 64;
        let is_ours = matches!(to, Some(IpAddr::V6(to)) if network(to) == network(v6));
        Self(if is_ours { from } else { Ipv6Addr::from_bits(network(v6) << 64).into() })
    }

    /// The key for a connection's peer.
    pub(crate) fn of(connection: &Connection) -> Self {
        Self::new(connection.remote_address().ip(), connection.local_ip())
    }
}

/// A separate rate limit for each host.
#[derive(Debug)]
pub(crate) struct HostRateLimiter {
    rate: Rate,
    buckets: Mutex<HashMap<Host, Bucket>>,
}

impl HostRateLimiter {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, buckets: Mutex::new(HashMap::new()) }
    }

    pub(crate) fn pass(&self, host: Host, now: Instant) -> bool {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= MAX_HOSTS && !buckets.contains_key(&host) {
            buckets.clear();
        }
        buckets.entry(host).or_insert(Bucket { left: self.rate.burst, since: now }).take(self.rate, now)
    }

    /// Returns the token that a call of [`Self::pass`] took.
    pub(crate) fn refund(&self, host: Host) {
        if let Some(bucket) = self.buckets.lock().get_mut(&host) {
            bucket.left = (bucket.left + 1).min(self.rate.burst);
        }
    }
}

/// A global concurrency limit with a smaller limit per host, so that one host cannot starve the others.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit {
    all: Arc<Semaphore>,
    /// Bounds the number of waiting connections.
    waiting: Semaphore,
    per_host: usize,
    /// The semaphore of each host that holds or awaits a permit.
    own: Mutex<HashMap<Host, Weak<Semaphore>>>,
}

/// A per-host and a global permit. Dropping it releases both.
pub(crate) type Permit = [OwnedSemaphorePermit; 2];

/// A reservation in the wait queue. It blocks no other connection until `acquire` is called.
#[derive(Debug)]
pub(crate) struct Reservation<'a> {
    all: &'a Arc<Semaphore>,
    own: Arc<Semaphore>,
    _waiting: SemaphorePermit<'a>,
}

impl ConcurrencyLimit {
    pub(crate) fn new(all: usize, per_host: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(all)),
            waiting: Semaphore::new(MAX_WAITING),
            per_host,
            own: Mutex::default(),
        }
    }

    fn own(&self, host: Host) -> Arc<Semaphore> {
        let mut own = self.own.lock();
        own.retain(|_, limit| limit.strong_count() > 0);
        let limit = own.entry(host).or_default();
        limit.upgrade().unwrap_or_else(|| {
            let new = Arc::new(Semaphore::new(self.per_host));
            *limit = Arc::downgrade(&new);
            new
        })
    }

    /// Takes a permit without waiting. Refuses a host that already holds at least as many permits as remain free, so
    /// that a few hosts cannot take all permits.
    pub(crate) fn take(&self, host: Host) -> Option<Permit> {
        let own = self.own(host);
        if self.per_host - own.available_permits() >= self.all.available_permits() {
            return None;
        }
        Some([own.try_acquire_owned().ok()?, Arc::clone(&self.all).try_acquire_owned().ok()?])
    }

    /// Reserves a spot in the wait queue. The queue has room for a few hosts behind one address, or for a thousand
    /// hosts with their own addresses.
    pub(crate) fn reserve(&self, host: Host) -> Option<Reservation<'_>> {
        // Every connection that holds or awaits a permit holds a clone of this `Arc`.
        let own = Some(self.own(host)).filter(|own| Arc::strong_count(own) <= self.per_host * QUEUE)?;
        Some(Reservation { all: &self.all, own, _waiting: self.waiting.try_acquire().ok()? })
    }
}

impl Reservation<'_> {
    /// Waits for a permit in FIFO order. Returns `None` after `timeout`.
    pub(crate) async fn acquire(self, timeout: Duration) -> Option<Permit> {
        let both = async {
            let own = self.own.acquire_owned().await.ok()?;
            Some([own, Arc::clone(self.all).acquire_owned().await.ok()?])
        };
        tokio::time::timeout(timeout, both).await.ok().flatten()
    }
}

/// A global rate limit that counts the calls it suppressed.
#[derive(Debug)]
pub(crate) struct Limiter {
    rate: Rate,
    state: Mutex<(Bucket, u64)>,
}

impl Limiter {
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        Self { rate, state: Mutex::new((Bucket { left: rate.burst, since: now }, 0)) }
    }

    /// Returns `None` if this call exceeds the rate, or else the number of calls suppressed since the last allowed one.
    pub(crate) fn pass(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if state.0.take(self.rate, now) {
            Some(std::mem::take(&mut state.1))
        } else {
            state.1 += 1;
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiter_allows_a_burst_then_enforces_the_rate() {
        let start = Instant::now();
        let rate = Rate { burst: 2, every: Duration::from_secs(1) };
        let limiter = Limiter::new(rate, start);
        assert_eq!(limiter.pass(start), Some(0));
        assert_eq!(limiter.pass(start), Some(0));
        assert_eq!(limiter.pass(start), None);
        assert_eq!(limiter.pass(start), None);
        assert_eq!(limiter.pass(start + Duration::from_secs(1)), Some(2));
    }

    fn host(from: &str) -> Host {
        Host::new(from.parse().unwrap(), None)
    }

    #[test]
    fn rate_limit_is_per_address_or_ipv6_prefix() {
        let now = Instant::now();
        let rate = Rate { burst: 1, every: Duration::from_secs(1) };
        let gate = HostRateLimiter::new(rate);
        let a = host("127.0.0.1");
        let b = host("127.0.0.2");
        assert!(gate.pass(a, now) && !gate.pass(a, now) && gate.pass(b, now));
        let a = host("2001:db8::1");
        let b = host("2001:db8::2");
        assert!(gate.pass(a, now) && !gate.pass(b, now), "a /64 counts as one host");
    }

    #[test]
    fn addresses_in_the_local_ipv6_prefix_count_as_separate_hosts() {
        let of = |from: &str, to: &str| Host::new(from.parse().unwrap(), to.parse().ok());
        let a = "2001:db8:0:1::1";
        let b = "2001:db8:0:1::2";
        let ours = "2001:db8:0:1::3";
        assert_ne!(of(a, ours), of(b, ours));
        assert_eq!(of(a, "2001:db8:0:2::3"), of(b, "2001:db8:0:2::3"));
        assert_eq!(of("::ffff:192.0.2.1", ours), host("192.0.2.1"));
    }

    #[tokio::test]
    async fn host_at_its_permit_limit_does_not_block_other_hosts() {
        let limit = ConcurrencyLimit::new(3, 2);
        let mut held: Vec<_> = (1..9).filter_map(|n| limit.take(host(&format!("2001:db8::{n}")))).collect();
        assert_eq!(held.len(), 2);
        let other = limit.take(host("192.0.2.1"));
        assert!(other.is_some() && limit.take(host("192.0.2.2")).is_none(), "the global limit is three");
        drop(other);
        // A bounded number may wait. Each gets a permit as soon as one is free.
        let wait = || async { limit.reserve(host("2001:db8::9"))?.acquire(Duration::from_secs(20)).await };
        let mut waiting: Vec<_> = (0..6).map(|_| Box::pin(wait())).collect();
        for one in &mut waiting {
            assert!(tokio::time::timeout(Duration::ZERO, one).await.is_err());
        }
        assert!(wait().await.is_none(), "the queue is bounded");
        held.clear();
        for one in waiting {
            assert!(one.await.is_some());
        }
        assert!(limit.take(host("192.0.2.2")).is_some() && limit.own.lock().len() == 1);
    }

    #[test]
    fn greedy_hosts_leave_permits_for_others() {
        let limit = ConcurrencyLimit::new(256, 64);
        let take = |n: u8| std::iter::from_fn(|| limit.take(host(&format!("192.0.2.{n}")))).collect::<Vec<_>>();
        let held: Vec<_> = (1..=4).map(take).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [64, 64, 64, 32]);
        assert!(limit.take(host("192.0.2.5")).is_some());
    }

    #[tokio::test]
    async fn hosts_that_start_together_all_get_a_permit() {
        let limit = &ConcurrencyLimit::new(8, 2);
        let wait = |n: u16| {
            let host = Host::new(Ipv6Addr::new(0x2001, 0xdb8, 0, n, 0, 0, 0, 1).into(), None);
            Box::pin(async move { limit.reserve(host)?.acquire(Duration::from_secs(20)).await })
        };
        let mut inside = Vec::new();
        for n in 0..8 {
            inside.push(wait(n).await.expect("there are eight permits"));
        }
        let mut waiting: Vec<_> = (8..).take(MAX_WAITING).map(wait).collect();
        for one in &mut waiting {
            assert!(tokio::time::timeout(Duration::ZERO, one).await.is_err());
        }
        assert!(wait(u16::MAX).await.is_none(), "the queue is bounded");
        inside.clear();
        for one in waiting {
            assert!(one.await.is_some());
        }
    }
}
