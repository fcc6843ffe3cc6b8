//! Tells an image that an engine has built or imported from one that it has pulled.
//!
//! | engine | evidence |
//! |---|---|
//! | Docker with its classic store | only a pulled or pushed image has a `RepoDigest` |
//! | Docker with the containerd store, from API 1.53 | `Identity.Pull` lists the repositories |
//! | that store before API 1.53, and Podman | none: every name has a `RepoDigest`, so only the registry can tell |

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::Deserialize;

use super::{Reference, short_name};

/// The fields of `GET /images/NAME/json` that tell where an image came from.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Provenance {
    id: String,
    repo_digests: Option<Vec<String>>,
    identity: Option<Identity>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Identity {
    pull: Option<Vec<Pull>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pull {
    repository: String,
}

/// Where an engine's image came from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The engine has neither pulled it from the repository of its name, nor pushed it there.
    Built,
    /// The repository of its name has it, with this digest.
    Pulled(String),
    /// It was pulled if the repository of its name has one of these digests.
    Unknown(Vec<String>),
}

impl Provenance {
    /// The origin of the image that was inspected under `name`.
    #[must_use]
    pub fn origin(&self, name: &str, is_podman: bool) -> Origin {
        let repository = short_name(Reference::parse(name).repository);
        let references = self.repo_digests.iter().flatten().map(|text| Reference::parse(text));
        let own = references.filter(|reference| short_name(reference.repository) == repository);
        let digests: Vec<String> = own.filter_map(|reference| Some(reference.digest?.to_string())).collect();
        let Some(first) = digests.first().cloned() else { return Origin::Built };
        if let Some(identity) = &self.identity {
            let is_pulled = identity.pull.iter().flatten().any(|pull| short_name(&pull.repository) == repository);
            return if is_pulled { Origin::Pulled(first) } else { Origin::Built };
        }
        // In the classic store the id is the digest of the configuration, and never that of a manifest.
        let is_containerd_store = digests.contains(&self.id);
        if is_podman || is_containerd_store { Origin::Unknown(digests) } else { Origin::Pulled(first) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(id: &str, digests: &[&str], pulled_from: Option<&[&str]>) -> Provenance {
        let pull = |names: &[&str]| names.iter().map(|name| Pull { repository: name.to_string() }).collect();
        Provenance {
            id: id.to_string(),
            repo_digests: Some(digests.iter().map(ToString::to_string).collect()),
            identity: pulled_from.map(|names| Identity { pull: Some(pull(names)) }),
        }
    }

    #[test]
    fn classic_store_has_a_digest_only_for_a_pulled_name() {
        assert_eq!(image("config", &["web@a"], None).origin("web:1", false), Origin::Pulled("a".into()));
        assert_eq!(image("config", &["base@a"], None).origin("web:1", false), Origin::Built);
        assert_eq!(image("config", &[], None).origin("web:1", false), Origin::Built);
    }

    #[test]
    fn identity_decides_in_the_containerd_store() {
        let origin = |pulled_from| image("a", &["web@a"], Some(pulled_from)).origin("web:1", false);
        assert_eq!(origin(&[]), Origin::Built);
        assert_eq!(origin(&["docker.io/library/base"]), Origin::Built);
        assert_eq!(origin(&["docker.io/library/web"]), Origin::Pulled("a".into()));
    }

    #[test]
    fn digest_proves_nothing_in_podman_or_without_an_identity() {
        let unknown = Origin::Unknown(Vec::from(["a".to_string()]));
        assert_eq!(image("a", &["web@a"], None).origin("web:1", false), unknown);
        assert_eq!(image("config", &["docker.io/library/web@a"], None).origin("web:1", true), unknown);
        assert_eq!(image("config", &["localhost/web@a"], None).origin("web:1", true), Origin::Built);
    }
}
