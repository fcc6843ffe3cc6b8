//! Makes the challenges that share a TXT record take turns: a domain and its wildcard, or names with one alias.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{LOOK_PAUSE, TTL, web_apis};

/// How long the CA's resolver may keep a value. Let's Encrypt also cuts a longer TTL to 60 s.
const CACHE_TIME: Duration = Duration::from_secs(TTL as u64);

/// This node's recent challenges. One node places all orders while it is able to.
static CHALLENGES: Mutex<Vec<Challenge>> = Mutex::new(Vec::new());

struct Challenge {
    certificate: String,
    record: String,
    ended: Option<Instant>,
}

impl Challenge {
    fn is_recent(&self, now: Instant) -> bool {
        self.ended.is_none_or(|ended| now < ended + CACHE_TIME)
    }

    /// A running challenge needs the provider's record. One that has ended lingers in caches, which go by the name.
    fn blocks(&self, record: &str) -> bool {
        let domain = web_apis::find_duck_domain(record);
        let shares_domain = domain.is_some() && domain == web_apis::find_duck_domain(&self.record);
        self.record == record || shares_domain && self.ended.is_none()
    }
}

/// The right of one certificate to a record, until it is dropped.
pub(super) struct Turn {
    certificate: String,
}

impl Turn {
    /// Waits for the other challenges. Each of their steps has a timeout.
    pub(super) fn wait(certificate: &str, record: &str) -> Self {
        loop {
            if let Some(turn) = Self::try_take(certificate, record, Instant::now()) {
                return turn;
            }
            std::thread::sleep(LOOK_PAUSE);
        }
    }

    fn try_take(certificate: &str, record: &str, now: Instant) -> Option<Self> {
        let mut challenges = CHALLENGES.lock();
        // The core paces the attempts of one certificate, and an open order keeps its value.
        challenges.retain(|it| it.is_recent(now) && it.certificate != certificate);
        if challenges.iter().any(|it| it.blocks(record)) {
            return None;
        }
        challenges.push(Challenge { certificate: certificate.to_owned(), record: record.to_owned(), ended: None });
        Some(Self { certificate: certificate.to_owned() })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut challenges = CHALLENGES.lock();
        if let Some(own) = challenges.iter_mut().find(|it| it.certificate == self.certificate) {
            own.ended = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_waits_until_a_shared_record_is_free_and_has_left_the_cache() {
        let start = Instant::now();
        let first = Turn::try_take("a.example", "x.duckdns.org", start).unwrap();
        assert!(Turn::try_take("*.a.example", "x.duckdns.org", start + 9 * CACHE_TIME).is_none());
        assert!(Turn::try_take("b.example", "b.x.duckdns.org", start).is_none());
        assert!(Turn::try_take("c.example", "y.duckdns.org", start).is_some());

        drop(first);
        assert!(Turn::try_take("b.example", "b.x.duckdns.org", start).is_some());
        assert!(Turn::try_take("a.example", "x.duckdns.org", start).is_some());
        assert!(Turn::try_take("*.a.example", "x.duckdns.org", start + CACHE_TIME / 2).is_none());
        assert!(Turn::try_take("*.a.example", "x.duckdns.org", Instant::now() + CACHE_TIME).is_some());
    }
}
