//! The options of `dunlin rollout` and `dunlin rollback`.

use clap::{Args, Subcommand};

use super::{Durability, Listing};
use crate::times::parse_seconds;

/// `dunlin rollout`
#[derive(Debug, Subcommand)]
pub(crate) enum Rollout {
    /// Show the progress of rollouts and what blocks them
    ///
    /// The last five lines of output of a failed replica go to standard error, for up to three services, except with
    /// --json.
    #[command(after_help = "Examples:\n  dunlin rollout status\n  dunlin rollout status shop/web --wait --timeout 120")]
    Status(RolloutStatus),
    /// List the last ten revisions of a service: what each changed, when, and by whom
    #[command(after_help = "Example:\n  dunlin rollout history shop/web")]
    History(History),
    /// Pause a service's rollouts
    ///
    /// No further replica is updated until `dunlin rollout resume`, even by later deploys.
    #[command(after_help = "Example:\n  dunlin rollout pause shop/web")]
    Pause(RolloutAction),
    /// Resume a paused rollout, or retry a failed one
    #[command(after_help = "Example:\n  dunlin rollout resume shop/web")]
    Resume(RolloutAction),
    /// Accept the canaries and update the remaining replicas
    #[command(after_help = "Example:\n  dunlin rollout promote shop/web")]
    Promote(RolloutAction),
}

/// `dunlin rollout status`
#[derive(Debug, Args)]
pub(crate) struct RolloutStatus {
    /// Show only this stack or service, such as shop, shop/web or web
    pub(crate) what: Option<String>,
    /// Wait until the rollouts are done, failed, paused or rolled back
    ///
    /// Also waits for the `monitor` period of finished rollouts, which --timeout does not include. Exits with 1 if a
    /// rollout failed or was rolled back, and with 3 on timeout. If the local agent restarts, waits up to 60 s for it.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Give up waiting after this many seconds
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = parse_seconds(1..=86_400))]
    pub(crate) timeout: u32,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin rollout history`
#[derive(Debug, Args)]
pub(crate) struct History {
    /// The service, such as shop/web, or web if that is unambiguous
    pub(crate) service: String,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin rollout pause`, `resume` and `promote`
#[derive(Debug, Args)]
pub(crate) struct RolloutAction {
    /// The service, such as shop/web, or web if that is unambiguous
    pub(crate) service: String,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin rollback`
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// The stack or service, such as shop, shop/web or web; write shop/ if a service is called shop too
    #[arg(value_name = "STACK|SERVICE")]
    pub(crate) service: String,
    /// Go back to this revision from `dunlin rollout history`, or to before this update from --list; a prefix is enough
    #[arg(long, value_name = "ID")]
    pub(crate) to: Option<String>,
    /// Also return the stack's data to before its last new image; the present data becomes a point of history
    #[arg(long)]
    pub(crate) with_data: bool,
    /// Do not ask before data goes back
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Wait until every replica is ready and every job is complete
    #[arg(long)]
    pub(crate) wait: bool,
    /// List the stack's last updates, and change nothing
    #[arg(long, conflicts_with_all = ["to", "wait"])]
    pub(crate) list: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
