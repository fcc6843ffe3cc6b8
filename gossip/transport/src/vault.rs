//! Seals small secrets for the replicated state, with a key that every member derives from the CA's key.
//!
//! The nonce is derived from the secret and its context. Two nodes that seal the same secret therefore write the same
//! bytes, and their records do not conflict.

use std::fmt;

use chacha20poly1305::ChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use hkdf::Hkdf;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::authority::Authority;

const NONCE: usize = 12;

/// The key with which all members that share a CA seal and open secrets.
pub struct VaultKey {
    authority: u64,
    cipher_key: Zeroizing<[u8; 32]>,
    nonce_key: Zeroizing<[u8; 32]>,
}

impl fmt::Debug for VaultKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VaultKey").field("authority", &self.authority).finish_non_exhaustive()
    }
}

fn derive(salt: &[u8], input: &[u8]) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(Hkdf::<Sha256>::extract(Some(salt), input).0.into())
}

impl VaultKey {
    /// Derives the key from a CA.
    #[must_use]
    pub fn new(authority: &Authority) -> Self {
        let secret = authority.key_der();
        let cipher_key = derive(b"dunlin vault cipher", &secret);
        let nonce_key = derive(b"dunlin vault nonce", &secret);
        Self { authority: authority.serial(), cipher_key, nonce_key }
    }

    /// The serial number of the key's CA.
    #[must_use]
    pub const fn authority(&self) -> u64 {
        self.authority
    }

    fn cipher(&self) -> ChaCha20Poly1305 {
        ChaCha20Poly1305::new((&*self.cipher_key).into())
    }

    /// Encrypts a secret. It opens only with the same `context`. None if it is longer than the cipher allows.
    #[must_use]
    pub fn seal(&self, context: &[u8], secret: &[u8]) -> Option<Vec<u8>> {
        let input = Zeroizing::new([Sha256::digest(context).as_slice(), secret].concat());
        let derived = derive(self.nonce_key.as_slice(), &input);
        let nonce = derived.first_chunk::<NONCE>()?;
        let encrypted = self.cipher().encrypt(nonce.into(), Payload { msg: secret, aad: context }).ok()?;
        Some([nonce.as_slice(), &encrypted].concat())
    }

    /// Decrypts a secret. Returns `None` if the key or the context differs, or the bytes are damaged.
    #[must_use]
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, msg) = sealed.split_first_chunk::<NONCE>()?;
        self.cipher().decrypt(nonce.into(), Payload { msg, aad: context }).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Credentials, NodeKeys};

    fn authority() -> Authority {
        Credentials::create_cluster(&NodeKeys::generate().unwrap()).unwrap().authority
    }

    #[test]
    fn members_with_the_same_authority_seal_and_open_identically() {
        let made = authority();
        let handed = VaultKey::new(&Authority::from_parts(made.certificate(), &made.key_der()).unwrap());
        let sealed = VaultKey::new(&made).seal(b"host", b"hunter2").unwrap();
        assert_eq!(handed.open(b"host", &sealed).as_deref(), Some(&b"hunter2"[..]));
        assert_eq!(handed.seal(b"host", b"hunter2"), Some(sealed));
    }

    #[test]
    fn secret_does_not_open_with_another_key_or_context() {
        let key = VaultKey::new(&authority());
        let sealed = key.seal(b"host", b"hunter2").unwrap();
        assert_eq!(VaultKey::new(&authority()).open(b"host", &sealed), None);
        assert_eq!(key.open(b"other", &sealed), None);
        assert_eq!(key.open(b"host", &sealed[..5]), None);
    }

    #[test]
    fn different_secrets_get_different_nonces() {
        let key = VaultKey::new(&authority());
        assert_ne!(key.seal(b"host", b"a").unwrap()[..NONCE], key.seal(b"host", b"b").unwrap()[..NONCE]);
    }
}
