//! The options of `dunlin secret`.

use std::path::PathBuf;

use clap::Subcommand;

/// `dunlin secret`
#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Store or replace the value of an external secret or config on this machine
    ///
    /// The next deploy from this machine sends the value with the services that use it. A changed value replaces their
    /// replicas.
    #[command(after_help = "Examples:\n  dunlin secret create db_password password.txt\n  \
                      openssl rand -hex 16 | dunlin secret create db_password -\n  \
                      dunlin secret create --config nginx nginx.conf")]
    Create {
        /// The name that the Compose file uses
        name: String,
        /// The file that contains the value, or `-` for standard input
        file: PathBuf,
        /// Store an external config instead of a secret
        #[arg(long)]
        config: bool,
    },
    /// List the secrets and configs on this machine, without their values
    #[command(after_help = "Example:\n  dunlin secret ls")]
    Ls {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a secret or config from this machine
    ///
    /// Deployed services keep their copy.
    #[command(after_help = "Example:\n  dunlin secret rm db_password")]
    Rm {
        /// The name, from `dunlin secret ls`
        name: String,
        /// Remove an external config instead of a secret
        #[arg(long)]
        config: bool,
    },
}
