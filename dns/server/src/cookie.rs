//! DNS cookies (RFC 7873). A client that returns a valid cookie has proved its address and is not rate limited.
//!
//! The server cookie has the layout of RFC 9018: version, three reserved bytes, time, eight bytes of hash. The hash is
//! HMAC-SHA-256, since only the issuing node has to verify it. The secret lasts as long as the process.

use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use dunlin_gossip::rng::Rng;
use ring::hmac;

/// Bytes of a client cookie.
const CLIENT: usize = 8;
/// Bytes of a server cookie.
const SERVER: usize = 16;
/// The valid lengths of an option that includes a server cookie (RFC 7873 section 4).
const WITH_SERVER: std::ops::RangeInclusive<usize> = 16..=40;
/// A cookie's maximum age, and how far its time may be in the future, in seconds (RFC 9018 section 4.3).
const OLDEST: u32 = 3_600;
const AHEAD: u32 = 300;

/// Issues and verifies cookies.
#[derive(Debug)]
pub(crate) struct Cookies {
    key: hmac::Key,
}

/// The result of verifying a cookie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CookieStatus {
    /// The option has an invalid length, which gets FORMERR.
    Malformed,
    /// The server cookie is missing, expired or wrong.
    Unverified([u8; CLIENT]),
    /// The cookie was issued to this address.
    Verified([u8; CLIENT]),
}

impl Cookies {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let secret: Vec<u8> = (0..4).flat_map(|_| rng.next_u64().to_be_bytes()).collect();
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &secret) }
    }

    pub(crate) fn verify(&self, option: &[u8], from: IpAddr) -> CookieStatus {
        let Some((client, server)) = option.split_first_chunk::<CLIENT>() else { return CookieStatus::Malformed };
        if server.is_empty() {
            return CookieStatus::Unverified(*client);
        }
        if !WITH_SERVER.contains(&option.len()) {
            return CookieStatus::Malformed;
        }
        let time = server.get(4..8).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        let age = time.map(|time| now().wrapping_sub(time));
        // The subtraction wraps, so a time in the future gives a huge age.
        let is_fresh = age.is_some_and(|age| age <= OLDEST || age.wrapping_neg() <= AHEAD);
        match time {
            Some(time) if is_fresh && self.server_part(client, time, from) == *server => {
                CookieStatus::Verified(*client)
            }
            Some(_) | None => CookieStatus::Unverified(*client),
        }
    }

    /// The cookie option for an answer: the client cookie followed by a new server cookie.
    pub(crate) fn option(&self, client: [u8; CLIENT], to: IpAddr) -> Vec<u8> {
        let mut option = client.to_vec();
        option.extend_from_slice(&self.server_part(&client, now(), to));
        option
    }

    fn server_part(&self, client: &[u8; CLIENT], time: u32, address: IpAddr) -> [u8; SERVER] {
        let mut part = [0; SERVER];
        part[0] = 1;
        part[4..8].copy_from_slice(&time.to_be_bytes());
        let mut context = hmac::Context::with_key(&self.key);
        context.update(client);
        context.update(&part[..8]);
        match address {
            IpAddr::V4(v4) => context.update(&v4.octets()),
            IpAddr::V6(v6) => context.update(&v6.octets()),
        }
        part[8..].copy_from_slice(&context.sign().as_ref()[..8]);
        part
    }
}

/// Seconds since 1970, modulo 2^32.
fn now() -> u32 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    u32::try_from(since & u64::from(u32::MAX)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn cookie_is_valid_only_for_the_address_it_was_issued_to() {
        let cookies = Cookies::new(&mut Seed(1).rng());
        let here: IpAddr = "192.0.2.1".parse().unwrap();
        let there: IpAddr = "2001:db8::1".parse().unwrap();
        assert_eq!(cookies.verify(&[7; 8], here), CookieStatus::Unverified([7; 8]));
        let given = cookies.option([7; 8], here);
        assert_eq!(given.len(), 24);
        assert_eq!(cookies.verify(&given, here), CookieStatus::Verified([7; 8]));
        assert_eq!(cookies.verify(&given, there), CookieStatus::Unverified([7; 8]));
        assert_eq!(Cookies::new(&mut Seed(2).rng()).verify(&given, here), CookieStatus::Unverified([7; 8]));
        let mut old = given.clone();
        old[12] ^= 0x80;
        assert_eq!(cookies.verify(&old, here), CookieStatus::Unverified([7; 8]));
        for wrong in [0, 7, 9, 15, 41, 60] {
            assert_eq!(cookies.verify(&vec![7; wrong], here), CookieStatus::Malformed, "{wrong} bytes");
        }
        assert_eq!(cookies.verify(&[7; 40], here), CookieStatus::Unverified([7; 8]));
    }
}
