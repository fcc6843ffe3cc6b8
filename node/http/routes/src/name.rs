//! Host names, as routes and certificates have them.

use alloc::format;
use alloc::string::String;
use core::borrow::Borrow;
use core::fmt;
use core::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// The zones that do not exist on the internet. The cluster's private CA signs their names.
pub const PRIVATE_ZONES: [&str; 7] = ["internal", "lan", "home.arpa", "home", "local", "localdomain", "localhost"];

/// A valid host name in lower case. A leading `*.` stands for exactly one label.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct HostName(String);

impl HostName {
    /// Reads a name in any letter case, with or without its last dot.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let name = text.trim_suffix('.').to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && !label.starts_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        (name.len() <= 253 && name.trim_prefix("*.").split('.').all(is_label)).then_some(Self(name))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// True if the name begins with `*.`.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// True for a wildcard before a single label, such as `*.lan`. Clients ignore that name in a certificate.
    #[must_use]
    pub fn is_top_level_wildcard(&self) -> bool {
        self.0.strip_prefix("*.").is_some_and(|zone| !zone.contains('.'))
    }

    /// The wildcard that covers this name.
    #[must_use]
    pub fn wildcard(&self) -> Option<Self> {
        Some(Self(format!("*.{}", self.0.split_once('.')?.1)))
    }

    /// True if the name is `zone`, or lies below it.
    #[must_use]
    pub fn is_within(&self, zone: &str) -> bool {
        self.0.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }

    /// True if the name lies in one of the [`PRIVATE_ZONES`].
    #[must_use]
    pub fn is_in_private_zone(&self) -> bool {
        PRIVATE_ZONES.iter().any(|zone| self.is_within(zone))
    }

    /// True if the name can exist in the internet's DNS. A single label and an IP address cannot.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.0.contains('.') && !self.is_in_private_zone() && self.0.parse::<Ipv4Addr>().is_err()
    }
}

impl Borrow<str> for HostName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
