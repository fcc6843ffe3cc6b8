//! The operator's settings for the service network.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fs, io};

use dunlin_network::Pools;
use ipnet::Ipv4Net;

use super::footprint;

/// The tunnel's default port, UDP.
pub const TUNNEL_PORT: u16 = 7401;

/// Whether a node takes part in the service network: `--network`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum NetworkMode {
    /// The node takes part if its host supports the network. Once it has taken part, the agent refuses to start without
    /// the network.
    #[default]
    Auto,
    /// The node must take part, or the agent does not start.
    On,
    /// Like `On`, but always with the user-space tunnel instead of the kernel's WireGuard.
    UserSpace,
    /// The node does not take part, and removes what an earlier agent has set up.
    Off,
}

impl FromStr for NetworkMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "on" => Ok(Self::On),
            "user-space" => Ok(Self::UserSpace),
            "off" => Ok(Self::Off),
            _ => Err(format!("network {text}: expected auto, on, user-space or off")),
        }
    }
}

/// An agent's settings for the service network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetworkSettings {
    /// Whether the node takes part.
    pub mode: NetworkMode,
    /// The tunnel's UDP port.
    pub port: u16,
}

/// Reads the argument of `--network-pool`.
///
/// # Errors
/// The text is not a usable range. The error says why.
pub fn parse_pool(text: &str) -> Result<Ipv4Net, String> {
    let range: Ipv4Net = text.parse().map_err(|_| "expected a range of IPv4 addresses, as 10.200.0.0/16")?;
    Pools::within(range).map_err(|error| error.to_string())?;
    Ok(range)
}

/// Saves the range from which a new cluster's first agent makes the pools.
///
/// # Errors
/// The data directory cannot be written.
pub fn save_pool(data: &Path, range: Ipv4Net) -> io::Result<()> {
    fs::create_dir_all(footprint::folder(data))?;
    fs::write(pool_file(data), format!("{range}\n"))
}

/// The range that `dunlin init --network-pool` has saved.
pub(super) fn load_pool(data: &Path) -> Option<Ipv4Net> {
    parse_pool(fs::read_to_string(pool_file(data)).ok()?.trim()).ok()
}

fn pool_file(data: &Path) -> PathBuf {
    footprint::folder(data).join("pool")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_pool_is_loaded() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(load_pool(data.path()), None);
        let range = parse_pool("10.200.0.0/16").unwrap();
        save_pool(data.path(), range).unwrap();
        assert_eq!(load_pool(data.path()), Some(range));
    }

    #[test]
    fn malformed_public_or_tiny_pool_is_refused() {
        for text in ["10.200.0.0", "fd00::/48", "198.51.0.0/16", "10.200.0.0/28"] {
            assert!(parse_pool(text).is_err(), "{text}");
        }
    }
}
