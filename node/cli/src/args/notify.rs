//! The options of `dunlin notify`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use dunlin_api::Password;

use super::Listing;
use crate::times::DurationParser;

/// `dunlin notify`
#[derive(Debug, Subcommand)]
pub(crate) enum Notify {
    /// Add a receiver of notifications
    ///
    /// It gets each problem of `dunlin problems` that lasts, and later its end. Problems of the same time share one
    /// message. A heartbeat URL gets a request at fixed times instead, so that its service can raise an alarm when the
    /// whole cluster is gone.
    #[command(after_help = "Examples:\n  dunlin notify add https://ntfy.sh/my-secret-topic\n  \
                      dunlin notify add - --name pager --errors-only --after 5m < url.txt\n  \
                      dunlin notify add https://hc-ping.com/UUID --heartbeat 1m")]
    Add(NotifyAdd),
    /// List the receivers, and whether their messages arrive
    #[command(after_help = "Example:\n  dunlin notify ls")]
    Ls(Listing),
    /// Send a test message from this node
    ///
    /// Exits with 1 if a receiver does not accept it.
    #[command(after_help = "Examples:\n  dunlin notify test\n  dunlin notify test slack")]
    Test {
        /// The receiver's name [default: all]
        name: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a receiver
    #[command(after_help = "Example:\n  dunlin notify rm slack")]
    Rm {
        /// The name, from `dunlin notify ls`
        name: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin notify add`
#[derive(Debug, Args)]
pub(crate) struct NotifyAdd {
    /// The URL, or `-` to read it from standard input
    #[arg(value_parser = |text: &str| Ok::<_, !>(Password(text.to_owned())))]
    pub(crate) url: Password,
    /// Name the receiver [default: its format]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Send this format [default: by the URL's host, else webhook]
    #[arg(long, value_enum)]
    pub(crate) format: Option<NotifyFormat>,
    /// Send a problem or its end once it has lasted this long, and at most one message in this time [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = DurationParser)]
    pub(crate) after: Option<Duration>,
    /// Send no warnings
    #[arg(long)]
    pub(crate) errors_only: bool,
    /// Send no problems, but request the URL this often
    #[arg(long, value_name = "DURATION", value_parser = DurationParser)]
    #[arg(conflicts_with_all = ["format", "after", "errors_only"])]
    pub(crate) heartbeat: Option<Duration>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The values of `--format`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum NotifyFormat {
    Webhook,
    Ntfy,
    Slack,
    Discord,
}
