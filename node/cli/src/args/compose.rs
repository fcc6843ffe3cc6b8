//! The verbs and options of `dunlin compose`, which follow those of `docker compose`.

use std::path::PathBuf;

use clap::{ArgAction, Args, Subcommand, ValueEnum};

use super::logs::parse_tail;
use super::{BuildFlags, ProjectOptions};
use crate::times::{parse_seconds, parse_time};

/// Run a command of Docker Compose on the cluster, for this folder's project
///
/// Exit codes, and the output that scripts read, are those of Docker Compose: every failure exits with 1. An option
/// that cannot work on a cluster is refused. With -p, most verbs need no Compose file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin compose up -d\n  dunlin compose -p shop ps\n  \
                        dunlin compose run --rm db sh")]
pub(crate) struct Compose {
    #[command(flatten)]
    pub(crate) project: ProjectChoice,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// A verb that also works without `compose`.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Shortcut<T: Args> {
    #[command(flatten)]
    pub(crate) project: ProjectChoice,
    #[command(flatten)]
    pub(crate) args: T,
}

/// The options that Docker Compose takes before the verb.
#[derive(Debug, Default, Args)]
pub(crate) struct ProjectChoice {
    /// Read this Compose file, or `-` for standard input; repeat to merge several
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    /// Set the stack name [default: $COMPOSE_PROJECT_NAME, else `name:` in the file, else the directory name]
    #[arg(short, long, alias = "stack", value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// Enable the services with this profile, or `*` for all (repeatable) [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "PROFILE")]
    pub(crate) profile: Vec<String>,
    #[command(flatten)]
    pub(crate) options: ProjectOptions,
    /// Set whether a terminal gets colours
    #[arg(long, value_name = "WHEN", default_value = "auto")]
    pub(crate) ansi: Ansi,
    /// Set whether each step is reported on standard error
    #[arg(long, value_name = "STYLE", default_value = "plain")]
    pub(crate) progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(crate) enum Ansi {
    #[default]
    Auto,
    Never,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(crate) enum Progress {
    #[default]
    #[value(alias = "auto")]
    Plain,
    Quiet,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Deploy and start services, with their dependencies
    ///
    /// Other services of the stack stay as they are. A service gets the number of replicas that the file states, or 1.
    /// Without --detach or --wait, follows the logs, and Ctrl-C stops the services.
    Up(Up),
    /// Stop and remove services; their volumes stay
    Down(Down),
    /// Stop services, dependents first
    ///
    /// They stay stopped over reboots, until `start`, `up`, `dunlin deploy` or `dunlin scale`.
    Stop(Stop),
    /// Start stopped services with the numbers of replicas that they had
    Start(Start),
    /// Restart services, each by its `update_config`, and start those that are stopped
    Restart(Restart),
    /// Stop services at once, or send them a signal
    Kill(Kill),
    /// List the project's containers
    Ps(Ps),
    /// List the projects
    Ls(Ls),
    /// Show the output of containers
    Logs(Logs),
    /// Run a command in a running container
    Exec(Exec),
    /// Run a command in a new container of a service
    ///
    /// The container has the service's image, variables, networks and volumes, and runs on the node that has its data.
    /// It gets the service's unnamed volumes only while the service is stopped.
    Run(Run),
    /// Copy files from or to a container
    Cp(Cp),
    /// Look up the images of services in their registries, and have the next `up` update to them
    ///
    /// That holds for this user's next `up` or `dunlin deploy` on this machine. Nodes pull an image when they get a
    /// container of it.
    Pull(Pull),
    /// Build the images of services on this machine; `up` sends them to the nodes
    Build(Build),
    /// Check the project, and print it as one file
    Config(Config),
    /// List the images of the project's containers
    Images(Images),
    /// Print the address of a published port
    Port(Port),
    /// List the processes of containers
    Top(Services),
    /// Show how much CPU and memory containers use
    Stats(Stats),
    /// Print dunlin's version
    Version(Version),
}

#[derive(Debug, Args)]
pub(crate) struct Services {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Return once the containers have started
    #[arg(short, long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) readiness: Readiness,
    #[command(flatten)]
    pub(crate) builds: BuildFlags,
    /// Set when the registry is asked for an image [default: each service's `pull_policy`]
    ///
    /// `never` is part of a service's definition, so it works only as `pull_policy` in the file.
    #[arg(long, value_name = "WHEN")]
    pub(crate) pull: Option<PullWhen>,
    /// Do not report images on their way to the nodes
    #[arg(long)]
    pub(crate) quiet_pull: bool,
    /// Leave the dependencies of the named services alone
    #[arg(long)]
    pub(crate) no_deps: bool,
    /// Replace the containers even if nothing has changed
    #[arg(long)]
    pub(crate) force_recreate: bool,
    /// Replace the containers of the named services' dependencies even if nothing has changed
    #[arg(long, conflicts_with = "no_recreate")]
    pub(crate) always_recreate_deps: bool,
    /// Leave deployed services unchanged, and only start them
    #[arg(long, conflicts_with = "force_recreate")]
    pub(crate) no_recreate: bool,
    /// Remove the services that are not in the file
    #[arg(long)]
    pub(crate) remove_orphans: bool,
    /// Set the number of replicas of a service (repeatable)
    #[arg(long, value_name = "SERVICE=N")]
    pub(crate) scale: Vec<String>,
    /// Deploy although the stack of this name seems to belong to another project
    #[arg(long)]
    pub(crate) replace: bool,
    /// Let services stop using the data in this volume, directory or file, as for `dunlin deploy` (repeatable)
    #[arg(long, value_name = "VOLUME")]
    pub(crate) switch_data: Vec<String>,
    /// Ask no questions; `up` never does, and this implies neither --replace nor --switch-data
    #[arg(short = 'y', long = "yes")]
    _yes: bool,
    #[command(flatten)]
    pub(crate) attached: Attached,
}

/// The options of an `up` that stays in the foreground.
#[derive(Debug, Args)]
#[group(conflicts_with_all = ["detach", "wait"])]
pub(crate) struct Attached {
    /// Stop all services once a container exits
    #[arg(long)]
    pub(crate) abort_on_container_exit: bool,
    /// Stop all services once a container fails
    #[arg(long)]
    pub(crate) abort_on_container_failure: bool,
    /// Exit with the code of this service; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE")]
    pub(crate) exit_code_from: Option<String>,
    /// Show only the output of this service (repeatable)
    #[arg(long, value_name = "SERVICE")]
    pub(crate) attach: Vec<String>,
    /// Show the output of dependencies too, which is the default
    #[arg(long = "attach-dependencies", conflicts_with = "attach")]
    _attach_dependencies: bool,
    /// Do not show the output of this service (repeatable)
    #[arg(long, value_name = "SERVICE")]
    pub(crate) no_attach: Vec<String>,
    /// Put the time before each line
    #[arg(long)]
    pub(crate) timestamps: bool,
    /// Do not put the replica's name before each line
    #[arg(long)]
    pub(crate) no_log_prefix: bool,
    /// Do not colour the names
    #[arg(long)]
    pub(crate) no_color: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Readiness {
    /// Return once the containers are ready, as `dunlin deploy --wait` does
    #[arg(long)]
    pub(crate) wait: bool,
    /// Give up waiting after this many seconds [default: 600]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds(0..=u32::MAX))]
    pub(crate) wait_timeout: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum PullWhen {
    Always,
    Missing,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Kill the containers after this many seconds [default: each service's `stop_grace_period`]
    #[arg(short, long, value_name = "SECONDS", value_parser = parse_seconds(0..=86_400))]
    pub(crate) timeout: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct Down {
    #[command(flatten)]
    pub(crate) stop: Stop,
    /// Also delete the file's volumes and the unnamed ones, with their data
    #[arg(short, long, alias = "volume")]
    pub(crate) volumes: bool,
    /// Also remove the services that are not in the file
    #[arg(long)]
    pub(crate) remove_orphans: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) services: Services,
    #[command(flatten)]
    pub(crate) readiness: Readiness,
}

#[derive(Debug, Args)]
pub(crate) struct Restart {
    #[command(flatten)]
    pub(crate) stop: Stop,
    /// Restart with the deployed files, although a mounted file, config or secret here was edited since
    #[arg(long)]
    pub(crate) keep_files: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Kill {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Send this signal; only SIGKILL leaves the services stopped
    #[arg(short, long, default_value = "SIGKILL")]
    pub(crate) signal: String,
}

/// The options that choose the form of a listing.
#[derive(Debug, Args)]
pub(crate) struct Form {
    /// Print `table`, `json`, or a template such as `{{.Name}}` or `table {{.Name}}\t{{.Status}}`
    #[arg(long, default_value = "table")]
    pub(crate) format: String,
    /// Print only ids, or the names of projects
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Ps {
    #[command(flatten)]
    pub(crate) chosen: Services,
    /// Include containers that do not run, and those of `run`
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Show only containers in this state (repeatable)
    #[arg(long, value_parser = ["created", "running", "restarting", "removing", "exited", "dead", "paused"])]
    pub(crate) status: Vec<String>,
    /// Show only containers in this state
    #[arg(long, value_name = "status=STATE")]
    pub(crate) filter: Option<String>,
    /// Do not shorten values; dunlin never does
    #[arg(long = "no-trunc")]
    _no_trunc: bool,
    /// Print only the names of the services
    #[arg(long)]
    pub(crate) services: bool,
    #[command(flatten)]
    pub(crate) form: Form,
}

#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// Include projects without a running container
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Show only projects with this text in their name
    #[arg(long, value_name = "name=TEXT")]
    pub(crate) filter: Option<String>,
    #[command(flatten)]
    pub(crate) form: Form,
}

#[derive(Debug, Args)]
pub(crate) struct Images {
    #[command(flatten)]
    pub(crate) services: Services,
    #[command(flatten)]
    pub(crate) form: Form,
}

#[derive(Debug, Args)]
pub(crate) struct Logs {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Keep printing new output until Ctrl-C
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only this replica of the service
    #[arg(long, value_name = "N", requires = "names")]
    pub(crate) index: Option<u32>,
    /// Show only the last N lines of each container, or `all`
    #[arg(short = 'n', long, value_name = "N", value_parser = parse_tail)]
    pub(crate) tail: Option<usize>,
    /// Put the time before each line
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Leave out lines older than this: 42m, or 2026-01-31T13:23:37Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) since: Option<u64>,
    /// Leave out lines newer than this
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    pub(crate) until: Option<u64>,
    /// Do not put the replica's name before each line
    #[arg(long)]
    pub(crate) no_log_prefix: bool,
    /// Do not colour the names
    #[arg(long)]
    pub(crate) no_color: bool,
}

/// The options that `exec` and `run` share.
#[derive(Debug, Args)]
pub(crate) struct Session {
    /// Pass standard input to the command
    #[arg(short, long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) interactive: bool,
    /// Fail unless standard input and output are a terminal
    #[arg(short, long, conflicts_with = "no_tty")]
    pub(crate) tty: bool,
    /// Do not allocate a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    pub(crate) no_tty: bool,
    /// Set an environment variable; without a value, copy it from this shell (repeatable)
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// Run as this user
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub(crate) user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Exec {
    #[command(flatten)]
    pub(crate) session: Session,
    /// Use this replica [default: the first that runs]
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
    /// The service, the program and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "CMD"])]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) session: Session,
    /// Remove the container when it exits
    #[arg(long, conflicts_with = "detach")]
    pub(crate) rm: bool,
    /// Print the job's name, and return once the container has started
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Set the job's name [default: SERVICE-run- and a random suffix]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Do not start the service's dependencies
    #[arg(long)]
    pub(crate) no_deps: bool,
    /// Replace the image's entry point
    #[arg(long, value_name = "CMD")]
    pub(crate) entrypoint: Option<String>,
    /// Mount a volume, or a path of the project or of the node (repeatable)
    #[arg(short, long, value_name = "SOURCE:TARGET")]
    pub(crate) volume: Vec<String>,
    /// Publish a port (repeatable)
    #[arg(short, long, value_name = "PUBLISHED:TARGET")]
    pub(crate) publish: Vec<String>,
    /// Publish the service's ports
    #[arg(short = 'P', long, conflicts_with = "publish")]
    pub(crate) service_ports: bool,
    /// Set a label (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<String>,
    /// Add a capability (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) cap_add: Vec<String>,
    /// Drop a capability (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) cap_drop: Vec<String>,
    /// Remove the services that are not in the file
    #[arg(long)]
    pub(crate) remove_orphans: bool,
    /// Build the image first
    #[arg(long)]
    pub(crate) build: bool,
    /// The service, and the command [default: the service's]
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE [CMD]")]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Cp {
    /// SERVICE:PATH, a local path, or `-` for a tar archive on standard input
    pub(crate) source: String,
    /// SERVICE:PATH, a local path, or `-` for a tar archive on standard output
    pub(crate) destination: String,
    /// Use this replica [default: copy from the first, and to all]
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
    /// Copy what a symbolic link as the source points to
    #[arg(short = 'L', long)]
    pub(crate) follow_link: bool,
    /// Keep the owners of files from a container; give files for a container to its user
    #[arg(short, long)]
    pub(crate) archive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Pull {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Print only failures
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Include the dependencies of the named services
    #[arg(long)]
    pub(crate) include_deps: bool,
    /// Leave out services that have `build`
    #[arg(long)]
    pub(crate) ignore_buildable: bool,
    /// Exit with 0 even if an image is not found
    #[arg(long)]
    pub(crate) ignore_pull_failures: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Build {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Set a build argument; without a value, copy it from this shell (repeatable)
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub(crate) build_arg: Vec<String>,
    /// Build without the cache
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Pull the base images
    #[arg(long)]
    pub(crate) pull: bool,
    /// Hide the builder's output unless it fails
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Include the dependencies of the named services
    #[arg(long)]
    pub(crate) with_dependencies: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Config {
    #[command(flatten)]
    pub(crate) chosen: Services,
    /// Set the format
    #[arg(long, default_value = "yaml", value_parser = ["yaml", "json"])]
    pub(crate) format: String,
    /// Write to this file
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Leave variables as they are written, and check no values
    #[arg(long, conflicts_with_all = ["names", "volumes", "networks", "profiles", "images"])]
    pub(crate) no_interpolate: bool,
    /// Only check the project
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Print the names of the services
    #[arg(long, group = "list")]
    pub(crate) services: bool,
    /// Print the names of the volumes
    #[arg(long, group = "list")]
    pub(crate) volumes: bool,
    /// Print the names of the networks
    #[arg(long, group = "list")]
    pub(crate) networks: bool,
    /// Print the names of the profiles
    #[arg(long, group = "list")]
    pub(crate) profiles: bool,
    /// Print the image of each service
    #[arg(long, group = "list")]
    pub(crate) images: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Port {
    /// The service
    pub(crate) service: String,
    /// The port in the container
    pub(crate) port: u16,
    /// Set the protocol
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp"], ignore_case = true)]
    pub(crate) protocol: String,
    /// Use this replica [default: the first that runs]
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct Stats {
    #[command(flatten)]
    pub(crate) services: Services,
    /// Do not shorten values; dunlin never does
    #[arg(long = "no-trunc")]
    _no_trunc: bool,
    /// Print one sample and exit
    #[arg(long)]
    pub(crate) no_stream: bool,
    /// Print `table`, `json`, or a template such as `{{.Name}} {{.MemUsage}}`
    #[arg(long, default_value = "table")]
    pub(crate) format: String,
}

#[derive(Debug, Args)]
pub(crate) struct Version {
    /// Print only the number
    #[arg(long)]
    pub(crate) short: bool,
    /// Set the format
    #[arg(short, long, default_value = "pretty", value_parser = ["pretty", "json"])]
    pub(crate) format: String,
}
