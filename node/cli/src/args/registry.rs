//! The options of `dunlin registry`.

use clap::{Args, Subcommand};

use super::Listing;

/// `dunlin registry`
#[derive(Debug, Subcommand)]
pub(crate) enum Registry {
    /// Log all nodes in to a registry
    ///
    /// Checks the credentials, then distributes them to all nodes. Prompts for the password unless --password-stdin or
    /// --from-docker is given.
    #[command(after_help = "Examples:\n  dunlin registry login ghcr.io --username alice\n  \
                      dunlin registry login ghcr.io --username alice --password-stdin < token.txt\n  \
                      dunlin registry login ghcr.io --from-docker")]
    Login(RegistryLogin),
    /// List the cluster's logins, without their passwords
    ///
    /// A login is `usable` if this node can decrypt its password.
    #[command(after_help = "Example:\n  dunlin registry ls")]
    Ls(Listing),
    /// Log all nodes out of a registry
    ///
    /// Images that were already pulled are kept.
    #[command(after_help = "Example:\n  dunlin registry logout ghcr.io")]
    Logout {
        /// The registry's host name, with an optional port
        #[arg(default_value = "docker.io")]
        registry: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin registry login`
#[derive(Debug, Args)]
pub(crate) struct RegistryLogin {
    /// The registry's host name, with an optional port
    #[arg(default_value = "docker.io")]
    pub(crate) registry: String,
    /// Log in as this user
    #[arg(short, long, value_name = "NAME", required_unless_present = "from_docker")]
    pub(crate) username: Option<String>,
    /// Read the password or access token from standard input
    #[arg(long)]
    pub(crate) password_stdin: bool,
    /// Use the credentials that `docker login` stored on this host, including those in a credential helper
    #[arg(long, conflicts_with_all = ["username", "password_stdin"])]
    pub(crate) from_docker: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
