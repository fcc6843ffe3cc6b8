//! Domain names in canonical form: lowercase labels, without the root label.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A lowercase, fully qualified domain name. Equality matches DNS name comparison (RFC 4343).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fqdn(Vec<String>);

impl Fqdn {
    /// Builds a name from labels, leftmost first, and lowercases them.
    #[must_use]
    pub fn from_labels<'a>(labels: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let fold = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
        Self(labels.into_iter().filter(|l| !l.is_empty()).map(fold).collect())
    }

    /// Parses zone file syntax (RFC 1035 section 5.1): `\.` is a dot within a label, and `\DDD` is a decimal byte. A
    /// final dot is optional.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut labels = Vec::new();
        let mut label = Vec::new();
        let mut rest = text.as_bytes();
        while let [first, after @ ..] = rest {
            rest = after;
            match first {
                b'.' => labels.push(core::mem::take(&mut label)),
                b'\\' => {
                    let (byte, length) = unescape(after);
                    label.push(byte);
                    rest = after.get(length..).unwrap_or_default();
                }
                byte => label.push(*byte),
            }
        }
        labels.push(label);
        Self::from_labels(labels.iter().map(Vec::as_slice))
    }

    /// The labels, leftmost first.
    #[must_use]
    pub fn labels(&self) -> &[String] {
        &self.0
    }

    /// True if within the DNS limits (RFC 1035 section 2.3.4): 63 bytes per label, 254 in total without the root.
    #[must_use]
    pub fn fits(&self) -> bool {
        let lengths = self.0.iter().map(String::len);
        lengths.clone().all(|length| (1..64).contains(&length)) && lengths.map(|length| length + 1).sum::<usize>() < 255
    }

    /// The wire format without the root's zero byte, or `None` if the name exceeds a DNS limit.
    #[must_use]
    pub fn wire(&self) -> Option<Vec<u8>> {
        if !self.fits() {
            return None;
        }
        let mut wire = Vec::new();
        for label in &self.0 {
            wire.push(u8::try_from(label.len()).ok()?);
            wire.extend_from_slice(label.as_bytes());
        }
        Some(wire)
    }

    /// The labels left of `zone`, or `None` if this name is not in that zone.
    #[must_use]
    pub fn within(&self, zone: &Self) -> Option<&[String]> {
        self.0.strip_suffix(zone.0.as_slice())
    }

    /// This name with labels in front.
    #[must_use]
    pub fn prefixed(&self, front: &[&str]) -> Self {
        Self(front.iter().map(|l| l.to_ascii_lowercase()).chain(self.0.iter().cloned()).collect())
    }
}

/// Decodes the escape after a backslash. Returns the byte and the length consumed. A final backslash is literal.
fn unescape(after: &[u8]) -> (u8, usize) {
    let digits = after.first_chunk::<3>().filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let number = digits.and_then(|digits| core::str::from_utf8(digits).ok()?.parse::<u8>().ok());
    number.map(|number| (number, 3)).or_else(|| Some((*after.first()?, 1))).unwrap_or((b'\\', 0))
}

impl fmt::Display for Fqdn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str(".");
        }
        for label in &self.0 {
            for letter in label.chars() {
                // Escape the characters that are special in a zone file (RFC 1035 section 5.1).
                if matches!(letter, '.' | '\\' | '"' | ';' | '(' | ')' | '@' | '$') {
                    f.write_str("\\")?;
                }
                write!(f, "{letter}")?;
            }
            f.write_str(".")?;
        }
        Ok(())
    }
}

/// The reverse lookup name of an address (RFC 1035 section 3.5, RFC 3596 section 2.5).
#[must_use]
pub fn reverse(address: IpAddr) -> Fqdn {
    match address {
        IpAddr::V4(v4) => {
            let [a, b, c, d] = v4.octets();
            Fqdn::parse(&alloc::format!("{d}.{c}.{b}.{a}.in-addr.arpa"))
        }
        IpAddr::V6(v6) => {
            let nibbles = v6.octets().into_iter().rev().flat_map(|o| [o & 15, o >> 4]);
            let mut labels: Vec<String> = nibbles.map(|n| alloc::format!("{n:x}")).collect();
            labels.extend(["ip6".to_string(), "arpa".to_string()]);
            Fqdn(labels)
        }
    }
}

/// Parses a complete reverse lookup name into its address.
#[must_use]
pub fn address_of_reverse(name: &Fqdn) -> Option<IpAddr> {
    match name.labels() {
        [d, c, b, a, zone, arpa] if zone == "in-addr" && arpa == "arpa" => {
            // `01` and `+1` parse as numbers but are not valid octets in a name.
            let octet = |l: &String| l.parse::<u8>().ok().filter(|octet| octet.to_string() == *l);
            Some(IpAddr::V4(Ipv4Addr::new(octet(a)?, octet(b)?, octet(c)?, octet(d)?)))
        }
        [nibbles @ .., zone, arpa] if zone == "ip6" && arpa == "arpa" && nibbles.len() == 32 => {
            let mut value: u128 = 0;
            for label in nibbles.iter().rev() {
                if label.len() != 1 {
                    return None;
                }
                value = value << 4 | u128::from(u8::from_str_radix(label, 16).ok()?);
            }
            Some(IpAddr::V6(Ipv6Addr::from(value)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_is_folded_and_the_root_dot_is_optional() {
        assert_eq!(Fqdn::parse("WEB.Shop.dunlin.Internal."), Fqdn::parse("web.shop.dunlin.internal"));
        assert_eq!(Fqdn::parse("web.shop").to_string(), "web.shop.");
    }

    #[test]
    fn escaped_characters_round_trip() {
        for (text, label) in [
            (r"1\.2.x", "1.2"),
            (r"1\0462.x", "1.2"),
            (r"\195\188.x.", "ü"),
            (r"a\\.x", r"a\"),
            (r"\a\12\999.x", "a12999"),
        ] {
            let name = Fqdn::parse(text);
            assert_eq!(name.labels(), [label, "x"], "{text}");
            assert_eq!(Fqdn::parse(&name.to_string()), name, "{text}");
        }
        assert_eq!(Fqdn::parse(r"x\").labels(), [r"x\"]);
    }

    #[test]
    fn reverse_names_round_trip_and_reject_noncanonical_labels() {
        for text in ["192.0.2.17", "2001:db8::567:89ab", "::1"] {
            let address: IpAddr = text.parse().unwrap();
            assert_eq!(address_of_reverse(&reverse(address)), Some(address));
        }
        for other in ["01.0.0.127", "+1.0.0.127", "1.0.0.+127", "00.0.0.127", "256.0.0.127", "0.0.127"] {
            assert_eq!(address_of_reverse(&Fqdn::parse(&alloc::format!("{other}.in-addr.arpa"))), None, "{other}");
        }
        for (nibble, is_one) in [("1", true), ("+", false), ("+1", false), ("01", false), ("g", false)] {
            let name = Fqdn::parse(&alloc::format!("{nibble}{}.ip6.arpa", ".0".repeat(31)));
            assert_eq!(address_of_reverse(&name).is_some(), is_one, "{nibble}");
        }
    }
}
