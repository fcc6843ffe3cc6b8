//! The names and the uses of external secrets and configs.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::model::ServiceName;
use dunlin_gossip::wire::RecordId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The two kinds of external values. Each has its own namespace, as in Docker Swarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ExternalKind {
    /// Declared under `configs`.
    Config,
    /// Declared under `secrets`.
    #[default]
    Secret,
}

impl ExternalKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Config, Self::Secret];

    /// `secret` or `config`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    /// The command that stores a value under this name.
    #[must_use]
    pub fn create_command(self, name: &str) -> String {
        let flag = if self == Self::Config { " --config" } else { "" };
        format!("dunlin secret create{flag} {name} FILE")
    }
}

/// Identifies an external value. It displays as `secret NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SecretKey {
    /// The name.
    pub name: String,
    /// The namespace.
    #[serde(default)]
    pub kind: ExternalKind,
}

impl SecretKey {
    pub(crate) fn register(&self) -> RecordId {
        RecordId::secret(self.kind.as_str(), &self.name)
    }

    pub(crate) fn of_register(id: &RecordId) -> Option<Self> {
        let (kind, name) = core::str::from_utf8(&id.key).ok()?.split_once('/')?;
        let kind = ExternalKind::ALL.into_iter().find(|known| known.as_str() == kind)?;
        Some(Self { name: name.to_string(), kind })
    }
}

impl fmt::Display for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.name)
    }
}

/// An external value that the services of a deploy mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExternalUse {
    /// The value's name and kind.
    #[serde(flatten)]
    pub key: SecretKey,
    /// True if the services contain the value of the deploying machine. Otherwise the agent inserts the cluster's.
    pub is_local: bool,
    /// Each service that mounts it, with the path in its containers.
    #[schemars(with = "Vec<(String, String)>")]
    pub mounts: Vec<(ServiceName, String)>,
}
