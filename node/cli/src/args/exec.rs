//! The options of `dunlin exec`, which follow `docker exec` and `docker compose exec`.

use clap::Args;

/// The examples at the end of the help.
pub(super) const HELP: &str = "Examples:\n  dunlin exec shop/web.2 -- ps aux\n  dunlin exec db psql -U shop\n  \
                               dunlin exec db psql -U shop < dump.sql";

/// `dunlin exec`
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// Pass standard input to the command
    ///
    /// This is the default, unless input is a terminal and output is not. Without this option or --no-tty, the command
    /// gets a copy of a file, or of a pipe with less than about 60 KiB. So a shell loop that reads the same input
    /// still sees every line.
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Allocate a terminal for the command
    ///
    /// This is the default if standard input and output are a terminal, and an error if they are not.
    #[arg(short, long, conflicts_with = "no_tty")]
    pub(crate) tty: bool,
    /// Do not allocate a terminal
    #[arg(short = 'T', long)]
    pub(crate) no_tty: bool,
    /// Set an environment variable; without a value, copy it from this shell (repeatable)
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// Run as this user [default: the replica's user]
    ///
    /// For a process workload, this requires the agent to run as root.
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub(crate) user: Option<String>,
    /// Run in this directory [default: the replica's working directory]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// The service or replica to run the command in
    ///
    /// If the service has several replicas, the first ready one is chosen and named on standard error.
    #[arg(value_name = "SERVICE[.N]")]
    pub(crate) what: String,
    /// The program and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<String>,
}
