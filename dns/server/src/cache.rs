//! Caches upstream responses for their TTL (RFC 2181 section 8, RFC 2308), and serves them stale for a while if no
//! resolver replies (RFC 8767). Entry count and size are bounded, and the oldest entries are evicted first.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};

/// Maximum entries, and their maximum total wire size. In memory they take several times as much.
const MAX_ENTRIES: usize = 10_000;
const MAX_BYTES: usize = 4 << 20;
/// Maximum cache time in seconds for positive answers, negative answers and failures. A failure is cached just long
/// enough that a burst of clients causes one upstream query (RFC 2308 section 7).
const MAX_TTL: u32 = 3_600;
const MAX_NEGATIVE_TTL: u32 = 300;
const FAILURE_TTL: u32 = 1;
/// How long an expired answer may be served stale, and the TTL that it then gets (RFC 8767 section 5).
const STALE: Duration = Duration::from_secs(3_600);
pub(crate) const STALE_TTL: u32 = 30;
/// After a failed refresh, the stale answer is served this long without a new query (RFC 8767's failure recheck timer).
const RECHECK: Duration = Duration::from_secs(30);

/// The cache key: the question and the flags that affect the answer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Key {
    /// The lowercase query name.
    pub(crate) name: Name,
    pub(crate) kind: RecordType,
    pub(crate) wants_dnssec: bool,
    pub(crate) checking_disabled: bool,
}

/// An upstream response and its expiry time.
#[derive(Debug)]
pub(crate) struct CachedResponse {
    pub(crate) message: Message,
    pub(crate) at: Instant,
    until: Instant,
    bytes: usize,
}

impl CachedResponse {
    pub(crate) fn new(message: Message, bytes: usize, now: Instant) -> Self {
        let until = now + Duration::from_secs(lifetime(&message).into());
        Self { message, at: now, until, bytes }
    }

    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        now < self.until
    }

    /// True if its cache time is not 0.
    fn is_cacheable(&self) -> bool {
        self.at < self.until
    }

    /// True for NOERROR and NXDOMAIN. Any other code is a failure of the resolver (RFC 8767 section 4).
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.message.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
    }
}

/// A cached response, and the time at which its last refresh failed.
#[derive(Debug)]
struct Entry {
    cached: Arc<CachedResponse>,
    failed: Option<Instant>,
}

/// The response cache.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    cached: HashMap<Key, Entry>,
    /// The keys in insertion order. Replacing a response does not add its key again.
    order: VecDeque<Key>,
    bytes: usize,
}

impl Cache {
    pub(crate) fn len(&self) -> usize {
        self.cached.len()
    }

    /// The cached response, if it has not expired.
    pub(crate) fn fresh(&self, key: &Key, now: Instant) -> Option<Arc<CachedResponse>> {
        self.cached.get(key).map(|entry| &entry.cached).filter(|cached| cached.is_fresh(now)).cloned()
    }

    /// The cached answer, if it may still be served stale.
    pub(crate) fn stale(&self, key: &Key, now: Instant) -> Option<Arc<CachedResponse>> {
        let cached = &self.cached.get(key)?.cached;
        (cached.is_answer() && cached.is_cacheable() && now < cached.until + STALE).then(|| Arc::clone(cached))
    }

    /// Records that a refresh failed or is late. The stale answer is then served until `RECHECK` has passed.
    pub(crate) fn record_failure(&mut self, key: &Key, now: Instant) {
        if let Some(entry) = self.cached.get_mut(key) {
            entry.failed = Some(now);
        }
    }

    /// The stale answer, if a refresh failed less than `RECHECK` ago.
    pub(crate) fn stale_after_failure(&self, key: &Key, now: Instant) -> Option<Arc<CachedResponse>> {
        let failed = self.cached.get(key)?.failed?;
        self.stale(key, now).filter(|_| now < failed + RECHECK)
    }

    pub(crate) fn put(&mut self, key: Key, cached: Arc<CachedResponse>) {
        // An uncacheable response is never served later. It is stored only to invalidate an earlier entry.
        if !cached.is_cacheable() && !self.cached.contains_key(&key) {
            return;
        }
        // A failure must not replace an answer that can still be served stale.
        if !cached.is_answer() && self.stale(&key, cached.at).is_some() {
            return;
        }
        self.bytes += cached.bytes;
        match self.cached.insert(key.clone(), Entry { cached, failed: None }) {
            Some(old) => self.bytes -= old.cached.bytes,
            None => self.order.push_back(key),
        }
        while self.cached.len() > MAX_ENTRIES || self.bytes > MAX_BYTES {
            let Some(oldest) = self.order.pop_front() else { return };
            if let Some(old) = self.cached.remove(&oldest) {
                self.bytes -= old.cached.bytes;
            }
        }
    }
}

/// How many seconds a response may be cached: no longer than any of its records.
fn lifetime(message: &Message) -> u32 {
    let ttls = message.answers.iter().chain(&message.authorities).map(|record| record.ttl);
    let ttl = ttls.min().unwrap_or(0);
    // Only negative answers have an SOA in the authority section, also behind a CNAME (RFC 2308 section 2).
    let minimum = message.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum),
        _ => None,
    });
    match (message.response_code, minimum) {
        (ResponseCode::NoError | ResponseCode::NXDomain, Some(minimum)) => ttl.min(minimum).min(MAX_NEGATIVE_TTL),
        (ResponseCode::NoError, None) if !message.answers.is_empty() => ttl.min(MAX_TTL),
        // A negative answer without an SOA has no TTL (RFC 2308 section 5).
        (ResponseCode::NoError | ResponseCode::NXDomain, None) => 0,
        _ => FAILURE_TTL,
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{MessageType, OpCode};
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::{A, CNAME, SOA};

    use super::*;

    fn key(name: &str) -> Key {
        let name = Name::from_ascii(name).unwrap();
        Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false }
    }

    fn answer(ttl: u32) -> Message {
        let mut message = Message::new(1, MessageType::Response, OpCode::Query);
        message.add_answer(Record::from_rdata(Name::root(), ttl, RData::A(A::new(192, 0, 2, 1))));
        message
    }

    #[test]
    fn answer_is_fresh_for_its_ttl_then_stale_for_an_hour() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        cache.put(key("a."), Arc::new(CachedResponse::new(answer(10), 50, now)));
        cache.put(key("zero."), Arc::new(CachedResponse::new(answer(0), 50, now)));
        assert!(cache.fresh(&key("a."), after(9)).is_some() && cache.fresh(&key("a."), after(10)).is_none());
        assert!(cache.stale(&key("a."), after(3_609)).is_some() && cache.stale(&key("a."), after(3_610)).is_none());
        assert!(cache.stale(&key("zero."), now).is_none(), "TTL 0 is not cached");
    }

    #[test]
    fn uncacheable_answer_invalidates_the_previous_one() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        cache.put(key("a."), Arc::new(CachedResponse::new(answer(10), 50, now)));
        cache.record_failure(&key("a."), after(11));
        assert!(cache.stale_after_failure(&key("a."), after(12)).is_some(), "the refresh is late");
        cache.put(key("a."), Arc::new(CachedResponse::new(answer(0), 50, after(12))));
        assert!(
            cache.fresh(&key("a."), after(12)).is_none() && cache.stale_after_failure(&key("a."), after(12)).is_none()
        );
        assert!(cache.stale(&key("a."), after(12)).is_none(), "neither the old one nor the new one");
        cache.put(key("a."), Arc::new(CachedResponse::new(answer(10), 50, after(13))));
        assert!(cache.fresh(&key("a."), after(13)).is_some());
        assert_eq!((cache.len(), cache.order.len(), cache.bytes), (1, 1, 50));
    }

    #[test]
    fn negative_answer_behind_cname_uses_the_lowest_ttl() {
        for code in [ResponseCode::NXDomain, ResponseCode::NoError] {
            for (cname, soa, minimum, cached) in [(5, 300, 300, 5), (3_600, 60, 300, 60), (3_600, 3_600, 60, 60)] {
                let mut message = Message::new(1, MessageType::Response, OpCode::Query);
                message.metadata.response_code = code;
                message.add_answer(Record::from_rdata(Name::root(), cname, RData::CNAME(CNAME(Name::root()))));
                let data = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
                message.add_authority(Record::from_rdata(Name::root(), soa, RData::SOA(data)));
                assert_eq!(lifetime(&message), cached, "{code}");
            }
        }
    }

    #[test]
    fn failure_is_cached_for_a_second_and_replaces_no_answer() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        cache.put(key("a."), Arc::new(CachedResponse::new(answer(10), 50, now)));
        for code in [ResponseCode::ServFail, ResponseCode::Refused] {
            let mut failure = Message::new(1, MessageType::Response, OpCode::Query);
            failure.metadata.response_code = code;
            let mut fail =
                |name: &str, at| cache.put(key(name), Arc::new(CachedResponse::new(failure.clone(), 12, at)));
            fail("a.", after(11));
            fail("b.", now);
            assert!(cache.stale(&key("a."), after(11)).is_some_and(|cached| !cached.message.answers.is_empty()));
            assert!(cache.fresh(&key("b."), now).is_some() && cache.fresh(&key("b."), after(1)).is_none());
            cache.record_failure(&key("b."), after(2));
            assert!(
                cache.stale(&key("b."), after(2)).is_none()
                    && cache.stale_after_failure(&key("b."), after(3)).is_none()
            );
        }
    }

    #[test]
    fn cache_is_bounded_in_entries_and_bytes() {
        let mut cache = Cache::default();
        let now = Instant::now();
        for n in 0..MAX_ENTRIES + 500 {
            cache.put(key(&format!("n{n}.")), Arc::new(CachedResponse::new(answer(60), 50, now)));
        }
        assert_eq!((cache.len(), cache.order.len()), (MAX_ENTRIES, MAX_ENTRIES));
        assert!(cache.fresh(&key("n0."), now).is_none() && cache.fresh(&key("n10499."), now).is_some());
        for n in 0..200 {
            cache.put(key(&format!("big{n}.")), Arc::new(CachedResponse::new(answer(60), 65_000, now)));
        }
        assert!(cache.bytes <= MAX_BYTES && cache.len() <= MAX_BYTES / 65_000);
    }
}
