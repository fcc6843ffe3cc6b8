//! A public name that follows the cluster's healthy entries.

use alloc::string::String;

use serde::{Deserialize, Serialize};

/// A name in the internet's DNS that leads to the healthy entries. A cluster has at most one without a hook, and one
/// with a hook.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicZone {
    /// The name, in lower case and without its last dot.
    pub name: String,
    /// The program that writes the entries' addresses to a DNS provider. Without one, the zone is delegated to the
    /// entries, and they answer for it.
    pub hook: Option<String>,
}
