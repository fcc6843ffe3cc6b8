//! Access control and limits: allowed networks, token buckets for UDP clients, and concurrency limits.
//!
//! A client outside the allowed networks gets REFUSED, in no more bytes than it sent, unless it asks for the public
//! zone. For a client over its rate, every second query gets a truncated reply that redirects it to TCP, and the rest
//! are dropped. A spoofed address then receives less than the attacker sent, and a real client still gets through. This
//! host is never rate limited. Answers of the public zone exceed their queries, so strangers have a far lower rate.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Instant;

use dunlin_gossip::hash::hash64_with;
use dunlin_gossip::time::millis;
use ipnet::IpNet;
use parking_lot::Mutex;

/// Buckets per thread. A secret hash seed decides which clients share one.
const BUCKETS: usize = 4_096;
/// The burst size, in seconds of the rate.
const BURST_SECONDS: u64 = 1;
/// UDP answers per second that one network of strangers gets at one address, from all its threads together.
const STRANGER_RATE: u32 = 50;

/// The non-public networks: loopback, private (RFC 1918, RFC 6598, RFC 4193) and link-local.
pub(crate) fn private_networks() -> Vec<IpNet> {
    let ipv4 = ["127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "100.64.0.0/10"];
    let ipv6 = ["::1/128", "fc00::/7", "fe80::/10"];
    ipv4.iter().chain(&ipv6).map(|text| text.parse().expect("a network")).collect()
}

/// The key for per-client limits: an IPv4 address, or an IPv6 /64, which is what one customer gets.
fn client_key(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V4(_) => client,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
    }
}

/// A global concurrency limit with a smaller limit per client.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit {
    all: usize,
    per_client: usize,
    held: Mutex<HashMap<IpAddr, usize>>,
}

impl ConcurrencyLimit {
    pub(crate) fn new(all: usize, per_client: usize) -> Arc<Self> {
        Arc::new(Self { all, per_client, held: Mutex::default() })
    }
}

/// A client's share of a [`ConcurrencyLimit`]. The share is released on drop.
#[derive(Debug)]
pub(crate) struct Permit(Arc<ConcurrencyLimit>, IpAddr);

impl Permit {
    pub(crate) fn take(permits: &Arc<ConcurrencyLimit>, client: IpAddr) -> Option<Self> {
        let client = client_key(client);
        let mut held = permits.held.lock();
        let all: usize = held.values().sum();
        let own = held.get(&client).copied().unwrap_or(0);
        if all >= permits.all || own >= permits.per_client {
            return None;
        }
        held.insert(client, own + 1);
        Some(Self(Arc::clone(permits), client))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.0.held.lock();
        match held.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                held.remove(&self.1);
            }
        }
    }
}

/// The rate limiter's decision about a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Answer the query.
    Answer,
    /// Send a truncated reply, so that the client retries over TCP.
    RedirectToTcp,
    /// Send nothing.
    Drop,
}

/// The token buckets of one thread.
#[derive(Debug)]
pub(crate) struct Buckets {
    /// Queries per second, or `None` for no limit.
    rate: Option<u64>,
    /// This host's addresses besides loopback.
    own: BTreeSet<IpAddr>,
    seed: u64,
    start: Instant,
    table: Vec<Bucket>,
}

/// Clients that hash to the same bucket share its rate. A bucket is not refilled when another client uses it, or an
/// attacker could refill a victim's bucket by spoofing many addresses.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    /// Tokens taken and not yet refilled, in thousandths.
    spent: u64,
    /// The time of the last update, in milliseconds since the start.
    at: u64,
    refused: u32,
}

impl Buckets {
    pub(crate) fn new(rate: Option<u32>, own: BTreeSet<IpAddr>, seed: u64) -> Self {
        let rate = rate.map(u64::from);
        let table = if rate.is_some() { vec![Bucket::default(); BUCKETS] } else { Vec::new() };
        Self { rate, own, seed, start: Instant::now(), table }
    }

    /// Takes a token for a datagram from `client`.
    pub(crate) fn take(&mut self, client: IpAddr, now: Instant) -> Verdict {
        let is_limited = |_: &u64| !client.is_loopback() && !self.own.contains(&client);
        let Some(rate) = self.rate.filter(is_limited) else { return Verdict::Answer };
        let hash = match client_key(client) {
            IpAddr::V4(v4) => hash64_with(&v4.octets(), self.seed),
            IpAddr::V6(v6) => hash64_with(&v6.octets(), self.seed),
        };
        let now = millis(now.saturating_duration_since(self.start));
        let at = usize::try_from(hash % BUCKETS as u64).unwrap_or(0);
        let bucket = &mut self.table[at];
        bucket.spent = bucket.spent.saturating_sub(now.saturating_sub(bucket.at).saturating_mul(rate));
        bucket.at = now;
        if bucket.spent + 1_000 <= rate * BURST_SECONDS * 1_000 {
            bucket.spent += 1_000;
            return Verdict::Answer;
        }
        bucket.refused = bucket.refused.wrapping_add(1);
        if bucket.refused.is_multiple_of(2) { Verdict::RedirectToTcp } else { Verdict::Drop }
    }
}

/// One thread's token buckets for clients that may ask only for the public zone.
#[derive(Debug)]
pub(crate) struct StrangerBuckets {
    rate: u32,
    seed: u64,
    /// Allocated on first use, because most servers have no public zone.
    buckets: Option<Buckets>,
}

impl StrangerBuckets {
    /// `threads` is the number of threads that share the address, and so the rate.
    pub(crate) fn new(threads: usize, seed: u64) -> Self {
        let threads = u32::try_from(threads).unwrap_or(u32::MAX).max(1);
        Self { rate: STRANGER_RATE.div_ceil(threads), seed, buckets: None }
    }

    /// Takes a token of the client's /24 or /56, because a flood can spoof every address of its victim's network.
    /// Returns false if none is left.
    pub(crate) fn take(&mut self, client: IpAddr, now: Instant) -> bool {
        let prefix: IpAddr = match client {
            IpAddr::V4(v4) => Ipv4Addr::from_bits(v4.to_bits() >> 8 << 8).into(),
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 72 << 72).into(),
        };
        let buckets = self.buckets.get_or_insert_with(|| Buckets::new(Some(self.rate), BTreeSet::new(), self.seed));
        buckets.take(prefix, now) == Verdict::Answer
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ipv6_prefix_counts_as_one_client_for_permits() {
        let permits = ConcurrencyLimit::new(100, 32);
        let take = |text: String| Permit::take(&permits, text.parse().unwrap());
        let taken: Vec<_> = (0..=32).map(|n| take(format!("2001:db8:0:1:{n:x}::1"))).collect();
        assert_eq!(taken.iter().flatten().count(), 32);
        assert!(take("2001:db8:0:2::1".into()).is_some() && take("192.0.2.1".into()).is_some());
        drop(taken);
        assert!(permits.held.lock().is_empty());
    }

    #[test]
    fn client_over_its_rate_is_limited_without_affecting_others() {
        let [loud, quiet, here, own] =
            ["10.0.0.1", "10.0.0.2", "127.0.0.1", "10.0.0.3"].map(|text| text.parse().unwrap());
        let mut buckets = Buckets::new(Some(10), BTreeSet::from([own]), 1);
        let now = Instant::now();
        let verdicts: Vec<Verdict> = (0..14).map(|_| buckets.take(loud, now)).collect();
        assert!(verdicts[..10].iter().all(|v| *v == Verdict::Answer));
        assert_eq!(verdicts[10..], [Verdict::Drop, Verdict::RedirectToTcp, Verdict::Drop, Verdict::RedirectToTcp]);
        assert_eq!(buckets.take(quiet, now), Verdict::Answer);
        assert!((0..100).all(|_| [here, own].iter().all(|ip| buckets.take(*ip, now) == Verdict::Answer)));
        assert_eq!(buckets.take(loud, now + Duration::from_millis(100)), Verdict::Answer);
        assert_ne!(buckets.take(loud, now + Duration::from_millis(100)), Verdict::Answer);
    }

    #[test]
    fn strangers_of_one_network_share_a_rate_that_the_threads_divide() {
        let mut buckets = StrangerBuckets::new(2, 1);
        let now = Instant::now();
        let mut take = |text: String| buckets.take(text.parse().unwrap(), now);
        assert_eq!((0..100).filter(|n| take(format!("203.0.113.{n}"))).count(), 25);
        assert_eq!((0..100).filter(|n| take(format!("2001:db8:0:{n:x}::1"))).count(), 25);
        assert!(take("198.51.100.1".into()));
    }

    #[test]
    fn spoofed_addresses_do_not_refill_a_client_bucket() {
        let [victim, quiet] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().unwrap());
        let mut buckets = Buckets::new(Some(1_000), BTreeSet::new(), 1);
        let now = Instant::now();
        assert!((0..1_000).all(|_| buckets.take(victim, now) == Verdict::Answer));
        // About ten addresses per bucket.
        for n in 0..40_960_u32 {
            buckets.take((0xc612_0000 + n).to_be_bytes().into(), now);
        }
        assert_ne!(buckets.take(victim, now), Verdict::Answer);
        assert_eq!(buckets.take(quiet, now), Verdict::Answer);
    }
}
