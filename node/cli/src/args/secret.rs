//! `dunlin secret`.

use std::path::PathBuf;

use clap::Subcommand;

/// `dunlin secret`
#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Store the value of an external secret or config on this machine, or replace it
    #[command(after_help = "The next deploy from this machine sends the value with the services that use it.\n\n\
                      Examples:\n  dunlin secret create db_password password.txt\n  \
                      openssl rand -hex 16 | dunlin secret create db_password -\n  \
                      dunlin secret create --config nginx nginx.conf")]
    Create {
        /// The name that the Compose file uses
        name: String,
        /// The file with the value; `-` is standard input
        file: PathBuf,
        /// An external config instead of a secret
        #[arg(long)]
        config: bool,
    },
    /// List the secrets and configs on this machine, without their values
    #[command(after_help = "Example:\n  dunlin secret ls")]
    Ls {
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
    /// Remove a value from this machine; deployed services keep theirs
    #[command(after_help = "Example:\n  dunlin secret rm db_password")]
    Rm {
        /// Its name, from `dunlin secret ls`
        name: String,
        /// An external config instead of a secret
        #[arg(long)]
        config: bool,
    },
}
