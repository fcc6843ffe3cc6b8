//! The login of the cluster at a private image registry.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::time::Wall;

/// A login at one registry. The key of its register is the registry's host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegistryLogin {
    /// The user's name at the registry.
    pub username: String,
    /// When the operator logged in.
    pub since: Wall,
    /// The serial number of the certificate authority whose key seals the password.
    pub authority: u64,
    /// The password or identity token, encrypted and bound to the host and the user.
    pub sealed: Vec<u8>,
}
