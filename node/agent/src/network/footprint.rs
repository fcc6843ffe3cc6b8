//! The footprint of the service network on a host, and its files in the data directory.
//!
//! The names of devices and rules include a tag that is derived from the data directory's path, not from the node's id.
//! So a host that is wiped and joins again replaces the devices and rules of its previous node, and a removal can find
//! them without any file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_drivers::NameTag;
use serde::{Deserialize, Serialize};

/// The MTU of the tunnel and of the containers' interfaces. It fits every path, and a Docker network cannot change it.
pub(crate) const MTU: u16 = dunlin_tunnel::DEFAULT_MTU;

/// The name tag and tunnel port that identify one data directory's devices, rules and Docker networks on the host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Footprint {
    pub(super) tag: NameTag,
    /// The tunnel's port, which the host's firewall lets in.
    pub(super) port: u16,
    /// The agent's port, which the host's firewall lets in too. Release 0.2.0 did not save it.
    #[serde(default)]
    pub(super) agent_port: Option<u16>,
}

impl Footprint {
    /// Derives the footprint from a data directory's path. This is used if no footprint is saved.
    pub(super) fn derive(data: &Path, port: u16) -> Self {
        let path = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let bytes = path.components().flat_map(|part| part.as_os_str().as_encoded_bytes());
        // The tag appears in names that outlive the program, so it must not depend on a library's hash function.
        Self {
            tag: NameTag(bytes.fold(0, |tag: u16, byte| tag.wrapping_mul(251).wrapping_add(u16::from(*byte)))),
            port,
            agent_port: None,
        }
    }

    /// Loads the saved footprint. Returns `None` if the service network is not set up for this node.
    pub(super) fn load(data: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file(data)).ok()?).ok()
    }

    /// This footprint with other ports for the tunnel and the agent.
    pub(super) const fn with_ports(self, port: u16, agent_port: u16) -> Self {
        Self { port, agent_port: Some(agent_port), ..self }
    }

    /// Saves the footprint, which marks the service network as set up. The names then survive a move of the data
    /// directory.
    pub(super) fn save(self, data: &Path) -> io::Result<()> {
        fs::create_dir_all(folder(data))?;
        AtomicFile::new(&file(data)).write(&serde_json::to_vec(&self)?, Durability::Unsynced)
    }

    /// Deletes the saved footprint, which marks the service network as removed.
    pub(super) fn forget(data: &Path) -> io::Result<()> {
        remove_if_present(&file(data))
    }

    pub(super) fn firewall(self) -> dunlin_firewall::Config {
        dunlin_firewall::Config {
            table: self.tag.device(),
            tunnel_device: self.tag.device(),
            bridge_prefix: self.tag.bridge_prefix(),
            tunnel_port: self.port,
            agent_port: self.agent_port,
            agent_address: None,
            public_dns: Vec::new(),
            mtu: MTU,
        }
    }
}

/// The service network's folder in a data directory.
pub(super) fn folder(data: &Path) -> PathBuf {
    data.join("network")
}

fn file(data: &Path) -> PathBuf {
    folder(data).join("footprint.json")
}

/// The folder of the user-space tunnel's socket, lock and log.
pub(super) fn tunnel_folder(data: &Path) -> PathBuf {
    folder(data).join("tunnel")
}

/// The folder of the proxy's socket, lock and log.
pub(super) fn proxy_folder(data: &Path) -> PathBuf {
    folder(data).join("proxy")
}

/// The folder of the HTTP proxy's processes and its access log.
pub(crate) fn http_folder(data: &Path) -> PathBuf {
    folder(data).join("http")
}

/// The file of the tunnel's private key. It is in the folder of the node's other keys, so a backup of that folder
/// includes it.
pub(super) fn key_file(data: &Path) -> PathBuf {
    data.join("keys").join("tunnel")
}

/// Deletes the tunnel's key. Call this when the node's identity is discarded.
pub(crate) fn forget_key(data: &Path) -> io::Result<()> {
    remove_if_present(&key_file(data))
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn footprint(data: &str) -> Footprint {
        Footprint::derive(Path::new(data), 7401)
    }

    #[test]
    fn equivalent_paths_give_the_same_names_and_different_paths_do_not() {
        assert_eq!(footprint("/var/lib/dunlin"), footprint("/var//lib/./dunlin/"));
        assert_ne!(footprint("/srv/n1"), footprint("/srv/n2"));
    }

    #[test]
    fn footprint_of_release_0_2_0_is_read() {
        let read: Footprint = serde_json::from_str(r#"{"tag":7,"port":7401}"#).unwrap();
        assert_eq!(read, Footprint { tag: NameTag(7), port: 7401, agent_port: None });
    }

    #[test]
    fn saved_footprint_lasts_until_it_is_forgotten() {
        let data = tempfile::tempdir().unwrap();
        let own = footprint("/srv/n1");
        own.save(data.path()).unwrap();
        assert_eq!(Footprint::load(data.path()), Some(own));
        Footprint::forget(data.path()).unwrap();
        assert_eq!(Footprint::load(data.path()), None);
    }
}
