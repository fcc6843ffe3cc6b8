//! Decides who may use the page. Every user of this machine, and every site open in a browser, can reach the port.
//!
//! The page exchanges the token of a one-time link for the session's secret, and sends that in a header. A cookie would
//! not do: browsers send cookies to every port of a host, including those of other users' servers.

use std::fs::File;
use std::io::Read as _;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::failure::Failure;

/// How long an unused link works.
const LINK_LIFETIME: Duration = Duration::from_secs(600);

/// The secrets of one run of `dunlin ui`.
pub(super) struct Access {
    session: String,
    /// The token of the unused link, and when it expires.
    link: Option<(String, Instant)>,
}

impl Access {
    pub(super) const fn new(session: String) -> Self {
        Self { session, link: None }
    }

    /// Makes `token` the only link that works.
    pub(super) fn set_link(&mut self, token: String, now: Instant) {
        self.link = Some((token, now + LINK_LIFETIME));
    }

    /// Uses up the link and returns the session's secret. A wrong token leaves the link as it is.
    pub(super) fn redeem_link(&mut self, token: &str, now: Instant) -> Option<String> {
        self.link.take_if(|(expected, expiry)| is_same_secret(expected, token) && now < *expiry)?;
        Some(self.session.clone())
    }

    /// True if the value of an `Authorization` header has the session's secret.
    pub(super) fn is_logged_in(&self, authorization: Option<&str>) -> bool {
        let secret = authorization.and_then(|value| value.strip_prefix("Bearer "));
        secret.is_some_and(|secret| is_same_secret(&self.session, secret))
    }
}

/// True if a request names this machine, which defeats DNS rebinding, and no other site has sent it. The port is not
/// checked, because `ssh -L` may forward another one.
pub(super) fn is_same_origin(host: Option<&str>, origin: Option<&str>) -> bool {
    let Some(host) = host else { return false };
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    matches!(name, "127.0.0.1" | "localhost") && origin.is_none_or(|from| from.strip_prefix("http://") == Some(host))
}

/// Returns 192 random bits as text for a URL.
pub(super) fn generate_secret() -> Result<String, Failure> {
    let mut bytes = [0; 24];
    let read = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut bytes));
    read.map_err(|error| Failure::failed(format!("cannot read /dev/urandom: {error}")))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// Compares in a time that does not depend on where the texts differ.
fn is_same_secret(expected: &str, given: &str) -> bool {
    let difference = expected.bytes().zip(given.bytes()).fold(0, |bits, (a, b)| std::hint::black_box(bits | (a ^ b)));
    expected.len() == given.len() && difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access_with_link(now: Instant) -> Access {
        let mut access = Access::new("session".to_owned());
        access.set_link("link".to_owned(), now);
        access
    }

    #[test]
    fn link_survives_wrong_tokens_and_works_once() {
        let now = Instant::now();
        let mut access = access_with_link(now);
        let answers = ["", "lin", "linx", "link", "link"].map(|token| access.redeem_link(token, now).is_some());
        assert_eq!(answers, [false, false, false, true, false]);
    }

    #[test]
    fn unused_link_expires() {
        let now = Instant::now();
        assert_eq!(access_with_link(now).redeem_link("link", now + LINK_LIFETIME), None);
    }

    #[test]
    fn only_the_session_secret_logs_in() {
        let access = access_with_link(Instant::now());
        assert!(access.is_logged_in(Some("Bearer session")));
        for header in [None, Some("Bearer "), Some("Bearer link"), Some("session")] {
            assert!(!access.is_logged_in(header), "{header:?}");
        }
    }

    #[test]
    fn other_hosts_and_origins_are_refused() {
        assert!(is_same_origin(Some("localhost:80"), None));
        assert!(is_same_origin(Some("127.0.0.1:80"), Some("http://127.0.0.1:80")));
        for (host, origin) in [
            (None, None),
            (Some("localhost.example:80"), None),
            (Some("127.0.0.1:80"), Some("http://127.0.0.1:81")),
            (Some("127.0.0.1:80"), Some("null")),
        ] {
            assert!(!is_same_origin(host, origin), "{host:?} {origin:?}");
        }
    }
}
