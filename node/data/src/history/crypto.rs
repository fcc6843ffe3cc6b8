//! restic's encryption, which is AES-256 in counter mode with Poly1305-AES, and its key files.

use std::{fmt, io};

use aes::cipher::{BlockCipherEncrypt as _, KeyInit as _, KeyIvInit as _, StreamCipher as _};
use aes::{Aes128, Aes256};
use poly1305::Poly1305;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

use super::format::Base64;

/// The bytes that encryption adds: the nonce and the MAC.
pub(super) const OVERHEAD: u32 = 32;
/// The largest product of scrypt's parameters. It needs 512 MiB at most, and restic's own keys stay below it.
const MAX_COST: u64 = 1 << 22;

pub(super) fn draw_random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system gives no random numbers"))?;
    Ok(bytes)
}

/// The keys for encryption and authentication.
#[derive(Clone)]
pub(super) struct Key {
    encrypt: [u8; 32],
    mac_k: [u8; 16],
    mac_r: [u8; 16],
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    pub(super) fn new(bytes: [u8; 64]) -> Self {
        Self {
            encrypt: std::array::from_fn(|index| bytes[index]),
            mac_k: std::array::from_fn(|index| bytes[32 + index]),
            mac_r: std::array::from_fn(|index| bytes[48 + index]),
        }
    }

    /// Returns a random nonce, the ciphertext and its MAC.
    pub(super) fn seal(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let nonce = draw_random::<16>()?;
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD as usize);
        sealed.extend(nonce);
        sealed.extend(plain);
        self.apply_cipher(&nonce, &mut sealed[16..]);
        sealed.extend(self.compute_mac(&nonce, &sealed[16..]));
        Ok(sealed)
    }

    /// Returns the plaintext, if the MAC is right.
    pub(super) fn unseal(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<16>()?;
        let (ciphertext, mac) = rest.split_last_chunk::<16>()?;
        if u128::from_ne_bytes(self.compute_mac(nonce, ciphertext)) != u128::from_ne_bytes(*mac) {
            return None;
        }
        let mut plain = ciphertext.to_vec();
        self.apply_cipher(nonce, &mut plain);
        Some(plain)
    }

    fn apply_cipher(&self, nonce: &[u8; 16], bytes: &mut [u8]) {
        ctr::Ctr128BE::<Aes256>::new(&self.encrypt.into(), nonce.into()).apply_keystream(bytes);
    }

    fn compute_mac(&self, nonce: &[u8; 16], ciphertext: &[u8]) -> [u8; 16] {
        let mut pad = (*nonce).into();
        Aes128::new(&self.mac_k.into()).encrypt_block(&mut pad);
        let mut key = [0; 32];
        key[..16].copy_from_slice(&self.mac_r);
        key[16..].copy_from_slice(&pad);
        Poly1305::new(&key.into()).compute_unpadded(ciphertext).into()
    }
}

#[derive(Serialize, Deserialize)]
struct MasterKey {
    mac: MacKey,
    encrypt: Base64,
}

#[derive(Serialize, Deserialize)]
struct MacKey {
    k: Base64,
    r: Base64,
}

/// The key of a repository, encrypted with a password.
#[derive(Serialize, Deserialize)]
pub(super) struct KeyFile {
    kdf: String,
    #[serde(rename = "N")]
    n: u64,
    r: u32,
    p: u32,
    salt: Base64,
    data: Base64,
}

impl KeyFile {
    /// The password must be random, because scrypt gets a small cost.
    pub(super) fn lock(key: &Key, password: &[u8]) -> io::Result<Self> {
        let salt = Base64(draw_random::<64>()?.to_vec());
        let mut file = Self { kdf: "scrypt".to_owned(), n: 128, r: 8, p: 1, salt, data: Base64(Vec::new()) };
        let mac = MacKey { k: Base64(key.mac_k.to_vec()), r: Base64(key.mac_r.to_vec()) };
        let master = serde_json::to_vec(&MasterKey { mac, encrypt: Base64(key.encrypt.to_vec()) })?;
        file.data = Base64(file.derive_key(password).ok_or(io::ErrorKind::InvalidInput)?.seal(&master)?);
        Ok(file)
    }

    pub(super) fn unlock(&self, password: &[u8]) -> Option<Key> {
        let master: MasterKey = serde_json::from_slice(&self.derive_key(password)?.unseal(&self.data.0)?).ok()?;
        Some(Key::new([master.encrypt.0, master.mac.k.0, master.mac.r.0].concat().try_into().ok()?))
    }

    fn derive_key(&self, password: &[u8]) -> Option<Key> {
        let mut bytes = [0; 64];
        // A target's key file is not authenticated, and scrypt would take as much memory and time as it says.
        self.n.checked_mul(u64::from(self.r) * u64::from(self.p)).filter(|cost| *cost <= MAX_COST)?;
        let cost = scrypt::Params::new(self.n.checked_ilog2()? as u8, self.r, self.p).ok()?;
        scrypt::scrypt(password, &self.salt.0, &cost, &mut bytes).ok()?;
        Some(Key::new(bytes))
    }
}
