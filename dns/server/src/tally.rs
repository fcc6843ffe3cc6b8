//! Query counters. Each thread has its own, and readers sum them.

use std::sync::atomic::{AtomicU64, Ordering};

use dunlin_names::QuickAnswer;

use crate::times::{AnswerTimes, Times};

/// The query types that are counted separately.
pub(crate) const TYPES: [(&str, u16); 11] = [
    ("A", 1),
    ("AAAA", 28),
    ("SRV", 33),
    ("TXT", 16),
    ("PTR", 12),
    ("SOA", 6),
    ("NS", 2),
    ("HTTPS", 65),
    ("SVCB", 64),
    ("ANY", 255),
    ("other", 0),
];
/// The response codes that are counted separately.
pub(crate) const CODES: [(&str, u16); 8] = [
    ("noerror", 0),
    ("nxdomain", 3),
    ("refused", 5),
    ("servfail", 2),
    ("formerr", 1),
    ("notimp", 4),
    ("badvers", 16),
    ("other", u16::MAX),
];

/// The server's counters since its start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DnsAnswers {
    /// Answer counts by query type and response code. Zero counts are omitted.
    pub by: Vec<(&'static str, &'static str, u64)>,
    /// The subset of answers that came from the quick path.
    pub quick: u64,
    /// Queries that were REFUSED because their network is not allowed.
    pub disallowed: u64,
    /// Datagrams from clients over their rate, which were dropped or redirected to TCP.
    pub limited: u64,
    /// Messages that got no answer: too short, responses, malformed, or the send failed.
    pub ignored: u64,
    /// Queries that made the full path panic, which indicates a bug. They are also counted in `ignored`.
    pub panics: u64,
    /// TCP connections rejected by the connection limit.
    pub turned_away: u64,
    /// The counters of forwarded queries.
    pub forwarded: Forwarded,
    /// The time from receiving a UDP batch to sending its answers.
    pub udp_times: AnswerTimes,
    /// The time from reading a TCP query to queueing its answer.
    pub tcp_times: AnswerTimes,
    /// The time from accepting a query for forwarding to sending its answer, cached or not.
    pub forwarded_times: AnswerTimes,
}

/// The counters of queries for names outside the zone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Forwarded {
    /// Answered from the cache.
    pub hits: u64,
    /// Sent to an upstream resolver.
    pub misses: u64,
    /// Answered with an expired cache entry because no resolver replied in time (RFC 8767).
    pub stale: u64,
    /// Answered with SERVFAIL because no resolver replied or too many queries were waiting.
    pub failed: u64,
    /// The current number of cache entries.
    pub cached: u64,
    /// The number of healthy resolvers.
    pub healthy: u64,
    /// The number of configured resolvers.
    pub resolvers: u64,
    /// The number of resolvers that send queries back to this server, and have no fallback.
    pub looping: u64,
}

impl DnsAnswers {
    /// The number of answers with this response code.
    #[must_use]
    pub fn with_code(&self, code: &str) -> u64 {
        self.by.iter().filter(|(_, name, _)| *name == code).map(|(.., count)| count).sum()
    }

    /// The total number of answers.
    #[must_use]
    pub fn all(&self) -> u64 {
        self.by.iter().map(|(.., count)| count).sum()
    }
}

/// The counters of one thread.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    by: [[AtomicU64; CODES.len()]; TYPES.len()],
    quick: AtomicU64,
    pub(crate) disallowed: AtomicU64,
    pub(crate) limited: AtomicU64,
    pub(crate) ignored: AtomicU64,
    pub(crate) turned_away: AtomicU64,
    pub(crate) udp_times: Times,
    pub(crate) tcp_times: Times,
    pub(crate) forwarded_times: Times,
}

impl Tally {
    /// Counts an answer.
    pub(crate) fn count(&self, kind: u16, code: u16) {
        let kind = TYPES.iter().position(|(_, number)| *number == kind).unwrap_or(TYPES.len() - 1);
        let code = CODES.iter().position(|(_, number)| *number == code).unwrap_or(CODES.len() - 1);
        add(&self.by[kind][code]);
    }

    /// Counts an answer from the quick path.
    pub(crate) fn count_quick(&self, answer: QuickAnswer) {
        add(&self.quick);
        self.count(if answer.is_v6 { 28 } else { 1 }, 0);
    }

    /// Adds these counters to `sum`.
    pub(crate) fn add_to(&self, sum: &mut DnsAnswers) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        for ((kind, _), counters) in TYPES.iter().zip(&self.by) {
            for ((code, _), counter) in CODES.iter().zip(counters) {
                let count = read(counter);
                match sum.by.iter_mut().find(|(k, c, _)| k == kind && c == code) {
                    Some((.., held)) => *held += count,
                    None if count > 0 => sum.by.push((kind, code, count)),
                    None => {}
                }
            }
        }
        sum.quick += read(&self.quick);
        sum.disallowed += read(&self.disallowed);
        sum.limited += read(&self.limited);
        sum.ignored += read(&self.ignored);
        sum.turned_away += read(&self.turned_away);
        self.udp_times.add_to(&mut sum.udp_times);
        self.tcp_times.add_to(&mut sum.tcp_times);
        self.forwarded_times.add_to(&mut sum.forwarded_times);
    }
}

pub(crate) fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
