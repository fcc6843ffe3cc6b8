//! The options of `dunlin deploy`.

use std::path::PathBuf;

use clap::Args;

use super::{Durability, ProjectOptions};

/// The options that `deploy` and `plan` share: which files make up which stack.
#[derive(Debug, Default, Args)]
pub(crate) struct StackSource {
    /// A Compose file, or `-` for standard input; repeat to merge more [default: those that COMPOSE_FILE names, or
    /// compose.yaml or docker-compose.yml here or in a folder above, with compose.override.yaml]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) project: ProjectOptions,
    /// The stack's name [default: COMPOSE_PROJECT_NAME, the file's `name:`, or its folder's name]
    #[arg(long, value_name = "S")]
    pub(crate) stack: Option<String>,
    /// Also the services with this profile, `*` for all; repeat for more [default: those that COMPOSE_PROFILES names]
    #[arg(long, value_name = "P")]
    pub(crate) profile: Vec<String>,
    /// Replace the stack even if it was deployed from another folder or host and has none of the file's services
    #[arg(long)]
    pub(crate) replace: bool,
}

/// When a deploy builds the images of services that have `build`. By default it builds those that are missing.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct BuildFlags {
    /// Build every image that has a `build`, even if it exists
    #[arg(long)]
    pub(crate) build: bool,
    /// Build no image, even if it is missing or its pull_policy is `build`
    #[arg(long, conflicts_with = "build")]
    pub(crate) no_build: bool,
}

/// `dunlin deploy`
#[derive(Debug, Args)]
pub(crate) struct Deploy {
    #[command(flatten)]
    pub(crate) source: StackSource,
    #[command(flatten)]
    pub(crate) builds: BuildFlags,
    /// Wait until every replica is ready and every job complete; exits 1 if a job has failed. Ctrl-C ends only the waiting
    #[arg(long)]
    pub(crate) wait: bool,
    /// Act on it everywhere at once, whatever `x-dunlin.waves` of the file says; also where a first wave did not go well
    #[arg(long)]
    pub(crate) activate: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// One JSON document
    #[arg(long)]
    pub(crate) json: bool,
}
