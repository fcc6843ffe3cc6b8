//! The options of `dunlin deploy`.

use std::path::PathBuf;

use clap::Args;

use super::compose::PullWhen;
use super::{Durability, ProjectOptions};

/// The options that `deploy` and `plan` share: which files make up which stack.
#[derive(Debug, Default, Args)]
pub(crate) struct StackSource {
    /// Read this Compose file, or `-` for standard input; repeat to merge several
    ///
    /// By default, reads the files in `COMPOSE_FILE`. Without that variable, reads compose.yaml or docker-compose.yml
    /// from the current directory or the nearest parent, merged with compose.override.yaml if it exists.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) project: ProjectOptions,
    /// Set the stack name [default: $COMPOSE_PROJECT_NAME, else `name:` in the file, else the directory name]
    #[arg(long, value_name = "NAME")]
    pub(crate) stack: Option<String>,
    /// Enable the services with this profile, or `*` for all (repeatable) [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "PROFILE")]
    pub(crate) profile: Vec<String>,
    /// Replace a stack of the same name that seems to belong to another project
    ///
    /// Without this option, a deploy is rejected if the files contain none of the stack's services and come from
    /// another directory or host than the last deploy. Use --stack to keep both projects. A stack with no recorded
    /// directory is replaced with only a warning.
    #[arg(long)]
    pub(crate) replace: bool,
    /// Let services stop using the data in this volume, directory or file (repeatable)
    ///
    /// Without this option, a deploy never gives a service other data than it has now: it keeps the data, or is
    /// rejected. Write the name that the message or `dunlin volume ls` shows. The old data stays on its node.
    #[arg(long, value_name = "VOLUME")]
    pub(crate) switch_data: Vec<String>,
    /// Set when the registry is asked for an image [default: each service's `pull_policy`]
    ///
    /// Without a policy, a service keeps the image that it runs. `always` updates it to what its tag stands for now.
    #[arg(long, value_name = "WHEN")]
    pub(crate) pull: Option<PullWhen>,
}

/// When a deploy builds the images of services that have `build`. By default it builds those that are missing.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct BuildFlags {
    /// Build the images of all services with a `build` section, even if they exist
    #[arg(long)]
    pub(crate) build: bool,
    /// Do not build images, even if they are missing or have `pull_policy: build`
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
    /// Wait until all replicas are ready at the new revision and all jobs are complete
    ///
    /// Each replica must also have run for 5 s, or for `DUNLIN_MIN_UPTIME`. Each restart is
    /// reported, and a failure prints the last output of the replicas.
    ///
    /// Without --timeout, gives up after 60 s without progress. A pull is progress while bytes arrive, and so is a
    /// health check until it has its first result.
    ///
    /// Then waits for the `monitor` period of `update_config`, which --timeout does not include. It does so even if the
    /// files change nothing, because an earlier rollout may still fail.
    ///
    /// Exits with 1 if a job, a rollout or the first wave fails, a replica fails and will not restart, or a rollout is
    /// rolled back. Also exits with 1 if another deploy, restart, rollback or removal supersedes this one, and names
    /// the new revision and its author. The first revision of a service cannot be rolled back: it is retried, and the
    /// command exits with 3 on timeout.
    ///
    /// Ctrl-C stops waiting but does not cancel the deploy. If the local agent restarts, waits up to 60 s for it.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Apply the deploy on all nodes at once, ignoring `x-dunlin.waves`, even after a failed first wave
    #[arg(long)]
    pub(crate) activate: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
