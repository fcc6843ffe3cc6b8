//! The line that `dunlin user add` prints: `dunlin://TOKEN@HOST:PORT,HOST:PORT/PIN`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use dunlin_api::{NewUser, Password};
use dunlin_certs::pinning::Pin;
use dunlin_core::access::DEFAULT_PORT;

use super::address::split_port;

const SCHEME: &str = "dunlin://";
const MAX_ADDRESSES: usize = 32;

/// A token, with the addresses and the key of its cluster.
#[derive(Clone, Debug)]
pub(crate) struct LoginLine {
    pub(crate) token: Password,
    pub(crate) addresses: Vec<ApiAddress>,
    pub(super) pin: Pin,
}

/// The address of the API over TLS on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ApiAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl FromStr for ApiAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = split_port(text.trim_start_matches("https://").trim_end_matches('/'))?;
        Ok(Self { host: host.to_owned(), port: port.unwrap_or(DEFAULT_PORT) })
    }
}

impl fmt::Display for ApiAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl LoginLine {
    pub(crate) fn of_user(user: &NewUser) -> Option<Self> {
        let pin = Pin(BASE64_STANDARD.decode(&user.pin).ok()?.try_into().ok()?);
        Some(Self {
            token: user.token.clone(),
            addresses: user.addresses.iter().flat_map(|it| it.parse()).collect(),
            pin,
        })
    }

    /// Finds the line in a text, which may also have the command around it, quotes, and the line breaks of a mail.
    pub(crate) fn find(text: &str) -> Option<Self> {
        let is_kept = |c: &char| c.is_ascii_graphic() && !matches!(c, '\'' | '"' | '`');
        let line: String = text.chars().filter(is_kept).collect();
        let (token, rest) = line.split_once(SCHEME)?.1.split_once('@')?;
        let (addresses, pin) = rest.split_once('/')?;
        let addresses = addresses.split(',').take(MAX_ADDRESSES).map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let pin = Pin(BASE64_URL_SAFE_NO_PAD.decode(pin).ok()?.try_into().ok()?);
        Some(Self { token: Password(token.to_owned()), addresses, pin })
    }

    /// The whole line, with the token.
    pub(crate) fn reveal(&self) -> String {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        format!("{SCHEME}{}@{}/{}", self.token.0, addresses.join(","), BASE64_URL_SAFE_NO_PAD.encode(self.pin.0))
    }

    pub(crate) fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.pin == other.pin || self.addresses.iter().any(|address| other.addresses.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;

    fn line() -> String {
        format!("dunlin://dunlin_a-b@oslo.example:7443,[fd00::1]:8/{}", "A".repeat(43))
    }

    #[test]
    fn line_is_found_as_people_paste_and_save_it() {
        let line = line();
        let wrapped = format!("{}\r\n  {}\r\n", &line[..30], &line[30..]);
        for text in [format!("dunlin login '{line}'\n"), format!("\u{2018}{line}\u{2019}"), wrapped] {
            assert_eq!(LoginLine::find(&text).expect(&text).reveal(), line);
        }
    }

    #[test]
    fn cut_line_is_refused_and_a_damaged_one_never_breaks_a_header() {
        let line = line();
        assert!((0..line.len()).all(|end| LoginLine::find(&line[..end]).is_none()));
        let mut rng = Seed(1).rng();
        let places: Vec<usize> = (0..line.len()).collect();
        for _ in 0..5_000 {
            let mut text = line.clone();
            text.insert_str(
                *rng.pick(&places).unwrap(),
                rng.pick(&["\r\n", "@", "/", ",", "[", ":", "ü", " "]).unwrap(),
            );
            assert!(LoginLine::find(&text).is_none_or(|it| it.reveal().bytes().all(|byte| byte.is_ascii_graphic())));
        }
    }
}
