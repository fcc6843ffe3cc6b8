//! WireGuard's keys, and the file that holds the private one.

use std::path::Path;
use std::{fmt, fs, io, str};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use boringtun::x25519;
use dunlin_atomic_file::{AtomicFile, Durability};
use ring::rand::{SecureRandom as _, SystemRandom};

/// A host's public key. It prints and parses as base64, like the keys of `wg`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// The key pair under which this host's relay accepts registrations.
    ///
    /// Every member can compute this key, so it does not authenticate the relay. A handshake with this key only
    /// authenticates the member to the relay (`docs/decisions/0071-relays.md`).
    pub(crate) fn derive_relay_key(&self) -> PrivateKey {
        let digest = ring::digest::digest(&ring::digest::SHA256, &[b"dunlin relay 1".as_slice(), &self.0].concat());
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest.as_ref());
        PrivateKey(bytes.into())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl str::FromStr for PublicKey {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        decode(text).map(Self)
    }
}

/// A host's private key. `Debug` does not show it.
#[derive(Clone)]
pub struct PrivateKey(pub(crate) x25519::StaticSecret);

impl PrivateKey {
    /// Reads the key from `path`. If there is no such file, it writes a new key there, readable by the owner only.
    ///
    /// # Errors
    /// If the file cannot be read or written, or holds no key.
    pub fn load_or_create(path: &Path) -> io::Result<Self> {
        match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => return read?.trim().parse(),
        }
        let key = Self(random_bytes()?.into());
        AtomicFile::new(path).private().write(format!("{}\n", key.to_base64()).as_bytes(), Durability::New)?;
        Ok(key)
    }

    /// Derives the public key, which peers need.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(x25519::PublicKey::from(&self.0).to_bytes())
    }

    pub(crate) fn to_base64(&self) -> String {
        STANDARD.encode(self.0.as_bytes())
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

impl str::FromStr for PrivateKey {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        decode(text).map(|bytes| Self(bytes.into()))
    }
}

fn decode(text: &str) -> io::Result<[u8; 32]> {
    let bytes = STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not a WireGuard key: expected 32 bytes in base64"))
}

pub(crate) fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system gives no random numbers"))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn key_is_created_once_and_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let first = PrivateKey::load_or_create(&path).unwrap();
        assert_eq!(PrivateKey::load_or_create(&path).unwrap().public_key(), first.public_key());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn damaged_key_file_is_an_error_and_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(&path, "AAAA").unwrap();
        assert_eq!(PrivateKey::load_or_create(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(fs::read_to_string(&path).unwrap(), "AAAA");
    }
}
