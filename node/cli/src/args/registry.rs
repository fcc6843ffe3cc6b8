//! `dunlin registry`.

use clap::{Args, Subcommand};

use super::Listing;

/// `dunlin registry`
#[derive(Debug, Subcommand)]
pub(crate) enum Registry {
    /// Log all nodes in to a registry; asks for the password unless an option gives it
    #[command(after_help = "Examples:\n  dunlin registry login ghcr.io --username alice\n  \
                      dunlin registry login ghcr.io --username alice --password-stdin < token.txt\n  \
                      dunlin registry login ghcr.io --from-docker")]
    Login(RegistryLogin),
    /// List the cluster's logins, without their passwords
    #[command(after_help = "Example:\n  dunlin registry ls")]
    Ls(Listing),
    /// Log all nodes out of a registry; images that they have stay
    #[command(after_help = "Example:\n  dunlin registry logout ghcr.io")]
    Logout {
        /// The registry's host, with its port if it has one
        #[arg(default_value = "docker.io")]
        registry: String,
        /// One JSON document
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin registry login`
#[derive(Debug, Args)]
pub(crate) struct RegistryLogin {
    /// The registry's host, with its port if it has one
    #[arg(default_value = "docker.io")]
    pub(crate) registry: String,
    /// The user's name at the registry
    #[arg(short, long, value_name = "NAME", required_unless_present = "from_docker")]
    pub(crate) username: Option<String>,
    /// Read the password or access token from standard input
    #[arg(long)]
    pub(crate) password_stdin: bool,
    /// Take the user and password of this host's `docker login`, also from a credential helper
    #[arg(long, conflicts_with_all = ["username", "password_stdin"])]
    pub(crate) from_docker: bool,
    /// One JSON document
    #[arg(long)]
    pub(crate) json: bool,
}
