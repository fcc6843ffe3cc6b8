//! The validated form of a service's `build`. Only the CLI uses it: it is never sent to a node.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{Content, ServiceName, Ulimit};

/// The `build` of one service. Paths are absolute, or relative to where the caller reads files.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Build {
    /// The name of the image: `image`, or else `STACK-SERVICE`.
    pub image: String,
    /// True if the file has `image`. Only then can a registry have the image.
    pub has_image_key: bool,
    /// True for `pull_policy: build`.
    pub is_always_built: bool,
    /// The files that the build sees.
    pub context: BuildContext,
    /// The build's instructions.
    pub dockerfile: Dockerfile,
    /// Additional contexts, by the name that the Dockerfile uses.
    pub additional_contexts: BTreeMap<String, BuildContext>,
    /// The build arguments that have a value.
    pub args: BTreeMap<String, String>,
    /// Labels of the image.
    pub labels: BTreeMap<String, String>,
    /// Secrets, by the id that the Dockerfile uses.
    pub secrets: BTreeMap<String, BuildSecret>,
    /// For each id, the path of a key or of an agent's socket. `None` means the user's SSH agent.
    pub ssh: BTreeMap<String, Option<String>>,
    /// The stage to build.
    pub target: Option<String>,
    /// The network of `RUN` instructions.
    pub network: Option<String>,
    /// The isolation technology, unless it is the default.
    pub isolation: Option<String>,
    /// The platforms: the service's `platform`, or else `platforms`.
    pub platforms: Vec<String>,
    /// Additional names of the image.
    pub tags: Vec<String>,
    /// Caches to read.
    pub cache_from: Vec<String>,
    /// Caches to write.
    pub cache_to: Vec<String>,
    /// Build without the cache.
    pub no_cache: bool,
    /// Stages to build without the cache.
    pub no_cache_filter: Vec<String>,
    /// Pull base images even if the engine has them.
    pub pull: bool,
    /// Bytes of `/dev/shm`.
    pub shm_size: Option<u64>,
    /// `NAME:ADDRESS` entries for `/etc/hosts`.
    pub extra_hosts: Vec<String>,
    /// Resource limits of `RUN` instructions.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Privileges of the build; `privileged` is `security.insecure`.
    pub entitlements: Vec<String>,
    /// The provenance attestation, unless it is off.
    pub provenance: Option<String>,
    /// The software bill of materials, unless it is off.
    pub sbom: Option<String>,
}

/// The source of a build's files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BuildContext {
    /// A folder of this machine.
    Folder(String),
    /// The address of a Git repository, an archive or an image. The builder interprets it.
    Address(String),
    /// The image that another service builds.
    Service(ServiceName),
}

impl Default for BuildContext {
    fn default() -> Self {
        Self::Folder(".".into())
    }
}

/// The instructions of a build.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Dockerfile {
    /// `Dockerfile` in the context.
    #[default]
    Default,
    /// A file, relative to the context.
    Path(String),
    /// The text of `dockerfile_inline`.
    Inline(String),
}

/// The source of a build secret's value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BuildSecret {
    /// The path of a file, which the builder reads.
    File(String),
    /// The value of a variable.
    Value(Content),
    /// The name of a variable that is not set. This is an error only when the image is built.
    UnsetVariable(String),
}

impl Build {
    /// The services whose images this build needs.
    pub fn base_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.additional_contexts.values().filter_map(|context| match context {
            BuildContext::Service(name) => Some(name),
            BuildContext::Folder(_) | BuildContext::Address(_) => None,
        })
    }
}

/// True if a context is an address and not a path, by Docker Compose's rules.
pub(crate) fn is_address(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}
