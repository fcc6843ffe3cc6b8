//! The options of `dunlin run`, including those of `docker run` that it rejects with a hint.

use std::time::Duration;

use clap::Args;

use super::Durability;
use crate::times::DurationParser;

/// The help for `--timeout`, which here limits only the write. In other commands it limits all waiting.
const TIMEOUT: &str = "Wait at most this many seconds for --ack; --max-time limits the command itself [default: 60]";

/// `dunlin run`
#[derive(Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.help(TIMEOUT)))]
pub(crate) struct Run {
    /// Add the job to this stack
    #[arg(long, default_value = "default", value_name = "NAME")]
    pub(crate) stack: String,
    /// Set the job's name [default: `run-` and a random suffix]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Run the command in a container from this image, instead of as a process on the host
    #[arg(long, value_name = "IMAGE")]
    pub(crate) image: Option<String>,
    /// Set an environment variable; without a value, copy it from this shell (repeatable)
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// Run in this directory
    ///
    /// By default, a process runs in a new, empty directory, so a relative path such as ./program is not found.
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// Reserve this many CPUs and limit the job to them, such as 0.5
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Reserve this much memory and limit the job to it, such as 512M
    #[arg(short, long, value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Run only on the node with this name
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Run only on nodes that meet this constraint, such as node.labels.disk==ssd (repeatable)
    #[arg(long, value_name = "CONSTRAINT")]
    pub(crate) constraint: Vec<String>,
    /// Set the priority; a higher one is placed first and may preempt lower ones if no node has room
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) priority: Option<i32>,
    /// Retry this many times after a failure
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) retries: u32,
    /// Fail the job if it has not finished after this time, such as 10m
    ///
    /// If no node can start the job within this time, the job is removed and the command exits with 1. The job is not
    /// removed while a node could still take it.
    #[arg(long, value_name = "DURATION", value_parser = DurationParser)]
    pub(crate) max_time: Option<Duration>,
    /// Print the job's name and return without waiting
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Remove the job after it finishes
    ///
    /// A failed removal only causes a warning. Without this option, `dunlin ps` and `dunlin logs` show the job until
    /// `dunlin rm default/NAME`. A job without --name is also removed after 100 later ones have finished.
    #[arg(long, conflicts_with = "detach")]
    pub(crate) rm: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    #[command(flatten)]
    pub(crate) unsupported: UnsupportedOptions,
    /// The program and its arguments [default: the image's command]
    ///
    /// Unlike `dunlin compose run`, this takes no service. A program with the name of a service of the current folder's
    /// project must follow `--`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "CMD")]
    pub(crate) command: Vec<String>,
}

/// Options of `docker run` that dunlin does not support. They are parsed so that the error can suggest an alternative.
#[derive(Debug, Args)]
pub(crate) struct UnsupportedOptions {
    #[arg(short, long, hide = true)]
    interactive: bool,
    #[arg(short, long, hide = true)]
    tty: bool,
    #[arg(short, long, hide = true, num_args = 1)]
    user: Option<String>,
    #[arg(short, long, hide = true, num_args = 1)]
    volume: Vec<String>,
    #[arg(long, hide = true, num_args = 1)]
    mount: Vec<String>,
    #[arg(short, long, hide = true, num_args = 1)]
    publish: Vec<String>,
    #[arg(long, hide = true, num_args = 1)]
    network: Option<String>,
    #[arg(long, hide = true, num_args = 1)]
    gpus: Option<String>,
    #[arg(long, hide = true, num_args = 1)]
    entrypoint: Option<String>,
    #[arg(long, hide = true, num_args = 1)]
    env_file: Vec<String>,
    #[arg(long, hide = true, num_args = 1)]
    restart: Option<String>,
    #[arg(long, hide = true, num_args = 1)]
    label: Vec<String>,
    #[arg(long, hide = true)]
    privileged: bool,
}

impl UnsupportedOptions {
    /// Returns the first unsupported option that was given, with a hint.
    pub(crate) fn first_given(&self) -> Option<(&'static str, &'static str)> {
        let file = "write a Compose file with deploy.mode: replicated-job, and deploy it";
        let all = [
            (
                self.interactive,
                "--interactive",
                "pass input through arguments or files, or use `dunlin exec` for an interactive command",
            ),
            (self.tty, "--tty", "omit it, or use `dunlin exec` for a terminal"),
            (self.user.is_some(), "--user", file),
            (!self.volume.is_empty(), "--volume", file),
            (!self.mount.is_empty(), "--mount", file),
            (!self.publish.is_empty(), "--publish", file),
            (self.network.is_some(), "--network", "omit it; all nodes can reach each other"),
            (
                self.gpus.is_some(),
                "--gpus",
                "write a Compose file with x-dunlin.devices and deploy.mode: replicated-job, and deploy it",
            ),
            (self.entrypoint.is_some(), "--entrypoint", file),
            (!self.env_file.is_empty(), "--env-file", "set the variables with --env"),
            (self.restart.is_some(), "--restart", "set the number of retries with --retries N"),
            (!self.label.is_empty(), "--label", "name the job with --name"),
            (self.privileged, "--privileged", file),
        ];
        all.into_iter().find(|(is_given, ..)| *is_given).map(|(_, name, remedy)| (name, remedy))
    }
}
