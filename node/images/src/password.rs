//! The password that guards the store's registry API.

use std::{fmt, io};

use base64::Engine as _;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::digest::Digest;

/// A random password for the user [`Password::USER`].
pub struct Password(String);

impl Password {
    /// The only user.
    pub const USER: &str = "dunlin";

    /// Generates a password of 128 random bits.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn generate() -> io::Result<Self> {
        random_hex().map(Self)
    }

    /// The password in plain text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// True if the value of an `Authorization` header has this user and password (RFC 7617).
    #[must_use]
    pub fn accepts(&self, authorization: &[u8]) -> bool {
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{}:{}", Self::USER, self.0));
        // Compare digests, so that the comparison's duration reveals nothing about the password.
        Digest::of(authorization) == Digest::of(format!("Basic {pair}").as_bytes())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

pub(crate) fn random_hex() -> io::Result<String> {
    let mut bytes = [0; 16];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system has no random numbers"))?;
    Ok(hex::encode(bytes))
}
