//! The options that choose an agent on another host, and those of `dunlin context`.

use clap::{Args, Subcommand};

use crate::remote::Address;

/// The global options that choose an agent on another host.
#[derive(Debug, Default, Args)]
pub(crate) struct RemoteOptions {
    /// Talk to the agent on this host, over SSH [default: $DUNLIN_HOST, else the current context]
    ///
    /// Write `ssh://[USER@]HOST[:PORT][/DATA_DIR][?sudo&program=PATH]`. Several addresses, separated by commas, are
    /// tried in order.
    #[arg(short = 'H', long = "host", global = true, value_name = "ADDRESS", value_delimiter = ',')]
    #[arg(display_order = 900)]
    pub(crate) agent_addresses: Vec<Address>,
    /// Talk to the hosts of this context [default: $DUNLIN_CONTEXT, else the current context]
    #[arg(long = "context", global = true, value_name = "NAME", display_order = 901)]
    pub(crate) agent_context: Option<String>,
}

/// `dunlin context`
#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// Store the addresses of a cluster's hosts under a name
    ///
    /// Commands try the addresses in order. A host that does not answer within a second is skipped, and gets more time
    /// only if no other answers.
    #[command(after_help = "Examples:\n  dunlin context create prod ssh://root@oslo ssh://root@bergen --use\n  \
                      dunlin context create lab 'ssh://ann@lab:2222/srv/dunlin?sudo'")]
    Create {
        /// The name of the new context
        name: String,
        /// The hosts, each as `ssh://[USER@]HOST[:PORT][/DATA_DIR][?sudo&program=PATH]`
        #[arg(required = true, value_name = "ADDRESS", value_delimiter = ',')]
        addresses: Vec<Address>,
        /// Also make it the current context
        #[arg(long = "use")]
        make_current: bool,
    },
    /// Make commands talk to the hosts of a context
    ///
    /// The options --host, --context and --data-dir override the current context. So do the variables `DUNLIN_HOST`,
    /// `DUNLIN_CONTEXT` and `DUNLIN_DATA_DIR`.
    #[command(after_help = "Examples:\n  dunlin context use prod\n  dunlin context use default")]
    Use {
        /// The context, or `default` for the agent on this machine
        name: String,
    },
    /// List the contexts and mark the current one
    #[command(after_help = "Example:\n  dunlin context ls")]
    Ls {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a context
    ///
    /// If it is the current context, commands talk to the agent on this machine again.
    #[command(after_help = "Example:\n  dunlin context rm prod")]
    Rm {
        /// The name, from `dunlin context ls`
        name: String,
    },
}
