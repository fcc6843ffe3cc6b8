//! Locates the values of external secrets and configs, which are files on the machine that deploys.
//!
//! `dunlin secret create` writes these files. A deploy reads them like a secret's `file`, and sends them with the
//! service.

use alloc::format;
use alloc::string::String;

/// The two kinds of external values. Each has its own namespace, as in Docker Swarm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExternalKind {
    /// Declared under `secrets`.
    Secret,
    /// Declared under `configs`.
    Config,
}

impl ExternalKind {
    /// `secret` or `config`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    /// The folder with one file per value: below `$XDG_CONFIG_HOME/dunlin`, by default `~/.config/dunlin`.
    #[must_use]
    pub fn folder(self, variables: &dyn Fn(&str) -> Option<String>) -> String {
        let set = |name: &str| variables(name).filter(|value| !value.is_empty());
        let base = set("XDG_CONFIG_HOME").or_else(|| set("HOME").map(|home| format!("{home}/.config")));
        format!("{}/dunlin/{}s", base.as_deref().unwrap_or(".config"), self.as_str())
    }

    /// The command that stores a value under this name.
    #[must_use]
    pub fn create_command(self, name: &str) -> String {
        let flag = if self == Self::Config { " --config" } else { "" };
        format!("dunlin secret create{flag} {name} FILE")
    }
}

/// True for a valid name of an external value. A valid name is a file name that cannot escape its folder.
#[must_use]
pub fn is_external_name(name: &str) -> bool {
    (1..=200).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}
