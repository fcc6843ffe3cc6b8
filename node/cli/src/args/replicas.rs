//! The options of `dunlin scale` and `dunlin restart`.

use clap::Args;

use super::Durability;

/// `dunlin scale`
#[derive(Debug, Args)]
pub(crate) struct Scale {
    /// The service and its new number of replicas
    #[arg(value_name = "SERVICE=N")]
    pub(crate) what: String,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin restart`
#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// The services to restart, such as shop/web, or web if that is unambiguous
    ///
    /// A stack name, such as shop, means all of its services except jobs. Write shop/ if a service has the same name.
    #[arg(required = true, value_name = "SERVICE")]
    pub(crate) services: Vec<String>,
    /// Wait until all replicas have restarted and are ready, and all jobs are complete
    ///
    /// Works like `dunlin deploy --wait`, and exits with 1 on failure. Ctrl-C stops waiting but does not cancel the
    /// restart.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Restart with the deployed files, although a mounted file, config or secret here was edited since
    ///
    /// Without this option, such an edit makes it exit with 1, unless the stack was deployed on this node.
    #[arg(long)]
    pub(crate) keep_files: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
