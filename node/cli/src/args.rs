//! The command line, as clap definitions. The doc comments on commands and options are the `--help` text.
//!
//! The first paragraph is an imperative summary that `-h` shows. `--help` shows the other paragraphs too.

mod access;
mod address;
mod agent;
mod backup;
pub(crate) mod compose;
mod compose_hints;
mod conflicts;
mod context;
mod definition;
mod deploy;
mod dns;
mod exec;
mod groups;
mod http;
mod image;
mod install;
mod logs;
mod move_in;
mod network;
mod node;
mod notify;
mod placement;
mod problems;
mod project;
mod registry;
mod replicas;
mod rollout;
mod run;
mod secret;
mod sim;
mod top;
mod trust;
mod ui;
mod upgrade;
mod volume;

use std::net::SocketAddr;
use std::path::PathBuf;

pub(crate) use access::{Access, Audit, Login, User, UserAdd};
pub(crate) use address::{Address, AddressAdd, AddressOrName};
pub(crate) use agent::Agent;
pub(crate) use backup::{Backup, BackupAccess, BackupAdd, BackupRestore};
use clap::{Args, Parser, Subcommand};
pub(crate) use compose_hints::exit_with;
pub(crate) use conflicts::{ConflictCommand, Conflicts, Resolve};
pub(crate) use context::{Context, RemoteOptions};
pub(crate) use definition::{Export, Inspect};
pub(crate) use deploy::{BuildFlags, Deploy, StackSource};
pub(crate) use dns::{BenchServer, Dns, DnsQuery};
pub(crate) use exec::Exec;
pub(crate) use groups::grouped_command;
pub(crate) use http::{Cert, CertAcme, CertDns, CertDnsAdd, Named, Route, RouteLogs, Toggle};
pub(crate) use image::Image;
pub(crate) use install::{Generate, Install, Uninstall};
pub(crate) use logs::Logs;
pub(crate) use move_in::MoveIn;
pub(crate) use network::Network;
pub(crate) use node::{Node, NodeDrain, NodeEditOptions, NodeEntries, NodeSeparate};
pub(crate) use notify::{Notify, NotifyAdd, NotifyFormat};
pub(crate) use placement::{Explain, Plan, Whatif};
pub(crate) use problems::Problems;
pub(crate) use project::ProjectOptions;
pub(crate) use registry::{Registry, RegistryLogin};
pub(crate) use replicas::{Restart, Scale};
pub(crate) use rollout::{History, Rollback, Rollout, RolloutStatus};
pub(crate) use run::Run;
pub(crate) use secret::{Secret, SecretPlace};
pub(crate) use sim::{Sim, SimFromCluster, SimInit, SimPlace, SimSweep};
pub(crate) use top::Top;
pub(crate) use trust::{Ca, Token};
pub(crate) use ui::Ui;
pub(crate) use upgrade::Upgrade;
pub(crate) use volume::{Level, Volume, VolumeHistory, VolumeMove, VolumePromote, VolumeProtect, VolumeRestore};

/// Run containers and processes on a cluster of hosts without a master
///
/// Commands talk to the local agent through the socket `dunlin.sock` in its data directory, or with --host to another
/// host's agent over SSH. Any node can answer for the whole cluster.
///
/// Durations and sizes are written as in Compose files: 90s, 1m30s, 1.5h, 90d; 512m, 1.5G, 64MiB. Size units are powers
/// of 1024.
#[derive(Debug, Parser)]
#[command(
    name = "dunlin",
    version,
    max_term_width = 100,
    after_help = "Get started:\n  dunlin demo                                  try a cluster on this machine\n  \
                  dunlin init && dunlin agent                  create a cluster and start its first node\n  \
                  dunlin deploy -f compose.yaml --wait         deploy a Compose file\n\n\
                  Exit codes:\n  0  success\n  1  failure\n  2  invalid usage or input\n  \
                  3  timeout, or a write reached fewer nodes than requested"
)]
pub(crate) struct Cli {
    /// Set the agent's data directory [default: $DUNLIN_DATA_DIR if not empty, else /var/lib/dunlin for root, else
    /// ~/.local/share/dunlin]
    #[arg(long, global = true, value_name = "DIR", display_order = 899)]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) remote: RemoteOptions,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands, in the order in which a new user needs them. Each needs a place in [`groups`].
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a demo cluster on this machine
    ///
    /// Starts real agents, deploys a service, kills a node, and shows how replicas and DNS recover. Everything is
    /// removed when the demo exits.
    #[command(after_help = "Examples:\n  dunlin demo\n  dunlin demo --nodes 3 --json\n  dunlin demo --hold")]
    Demo(Demo),
    Install(Box<Install>),
    Uninstall(Uninstall),
    /// Create a new cluster and print the join command
    ///
    /// Creates the cluster's certificate authority (CA), its id and its first node in an empty data directory. The
    /// printed join command contains a join token. Start the node with `dunlin agent`.
    #[command(after_help = "Examples:\n  dunlin init\n  dunlin init --name oslo --data-dir /srv/dunlin")]
    Init(Init),
    /// Run the agent for this host
    ///
    /// The agent runs in the foreground until it receives SIGTERM or SIGINT. Workloads keep running after it exits.
    ///
    /// It logs to standard error. Set `DUNLIN_LOG` to change the log level, for example to `debug` or
    /// `dunlin_transport=trace`. The default is `info`.
    #[command(
        after_help = "Examples:\n  dunlin agent\n  dunlin agent --join 192.0.2.7:7400 --token-file token.txt\n  \
                      dunlin agent --zone cellar --label disk=ssd --cpus 2 --memory 2G"
    )]
    Agent(Box<Agent>),
    /// Deploy a stack from Compose files
    ///
    /// Finds the files, the variables and the stack name as Docker Compose does. Missing images of services with a
    /// `build` section are built first; --timeout does not include the builds.
    ///
    /// Services of the stack that are no longer in the files, or have no active profile, are removed with a warning.
    ///
    /// Ends with each service's hosts, data and URL. Without --wait, replicas may still be starting or updating.
    #[command(
        after_help = "Examples:\n  dunlin deploy -f compose.yaml\n  dunlin deploy -f compose.yaml --stack shop --wait\n  \
                      dunlin deploy -f compose.yaml --ack all\n  dunlin deploy -f compose.yaml --activate"
    )]
    Deploy(Deploy),
    MoveIn(MoveIn),
    Compose(Box<compose::Compose>),
    /// Deploy and start services of this folder's project, as `dunlin compose up` does
    #[command(after_help = "Examples:\n  dunlin up -d\n  dunlin up -d --build web")]
    Up(Box<compose::Shortcut<compose::Up>>),
    /// Stop and remove this folder's project, as `dunlin compose down` does
    #[command(after_help = "Examples:\n  dunlin down\n  dunlin down -p shop --volumes")]
    Down(compose::Shortcut<compose::Down>),
    /// Stop services until `dunlin start`, as `dunlin compose stop` does
    #[command(after_help = "Examples:\n  dunlin stop\n  dunlin stop shop/db")]
    Stop(compose::Shortcut<compose::Stop>),
    /// Start stopped services, as `dunlin compose start` does
    #[command(after_help = "Examples:\n  dunlin start\n  dunlin start shop/db")]
    Start(compose::Shortcut<compose::Start>),
    /// Copy files from or to a container on any node, as `dunlin compose cp` does
    #[command(after_help = "Examples:\n  dunlin cp db:/dump.sql .\n  dunlin cp ./site shop/web:/srv")]
    Cp(compose::Shortcut<compose::Cp>),
    /// Run a one-off command on any node
    ///
    /// Runs the command as a job with one slot, prints its output (both streams on standard output), and exits with its
    /// exit code. The code is 128 plus the signal number if a signal killed the command, 1 if it could not run to
    /// completion, and 2 for invalid input.
    ///
    /// If no node can start the job, for example because the program does not exist or no node has room, the reason is
    /// printed and the job waits until a node can start it or --max-time expires.
    ///
    /// Ctrl-C stops waiting but leaves the job running; stop it with `dunlin rm default/NAME`. A restart of the local
    /// agent interrupts neither: this command waits up to 60 s for the agent and resumes the output. It warns if output
    /// may have been lost meanwhile.
    ///
    /// Deploying a Compose file to the same stack removes its one-off jobs. Unsupported options of `docker run`, such
    /// as -it, -v and -p, are rejected with a hint.
    #[command(
        after_help = "Examples:\n  dunlin run -- echo hello\n  dunlin run --rm --image alpine -- cat /etc/os-release\n  \
                      dunlin run -d --name migrate -e DB=db.shop -m 512M -w /srv/app -- ./migrate --all\n  \
                      dunlin run --node oslo -- df -h"
    )]
    Run(Box<Run>),
    /// Show what a deploy would change, without deploying
    ///
    /// Lists the replicas that would start, move, stop or be replaced, and on which nodes. For a replica that would
    /// wait, it shows how many nodes lack what, closest match first. Files that `dunlin deploy` would reject are
    /// rejected.
    ///
    /// A replica stays as it is if there is no room to start it next to its old version or to move it off a drained
    /// node, or if the rollout would stall before its turn. Waiting replicas of other stacks compete for the same room,
    /// in order of priority, and are listed if they would start.
    ///
    /// The result comes from replicated state and the scheduler's own code, so all nodes agree once the cluster has
    /// converged. It ignores temporary state: the backoff for a recently lost node, and when a node's refusal of a
    /// replica expires.
    #[command(
        after_help = "Examples:\n  dunlin plan -f compose.yaml\n  dunlin plan -f compose.yaml --stack shop --json"
    )]
    Plan(Plan),
    Inspect(Inspect),
    Export(Export),
    /// Show what would happen if nodes were lost, drained, added or relabelled
    ///
    /// Lists the replicas that would move or find no node, the DNS names that would be empty meanwhile or change in the
    /// end, and the remaining capacity. Replicas on a drained node stay there if they fit nowhere else. For lost nodes,
    /// it also says whether each application would survive.
    ///
    /// Several changes are evaluated together. Nothing in the cluster changes.
    #[command(
        after_help = "Examples:\n  dunlin whatif --lose zone=b\n  dunlin whatif --lose-any --wait\n  dunlin whatif \
                      --drain node=oslo --add like=bergen,2\n  dunlin whatif --label oslo:disk=ssd --json"
    )]
    Whatif(Whatif),
    /// Explain the placement of a replica
    ///
    /// Lists all nodes as if the replica were placed now. PLACE is the node's position on the replica's ladder and RANK
    /// its position in the replica's hash order, both from 0. WHY shows the node's score or the rule that excludes it.
    /// A lower score is better, the first differing part decides, and zeros are omitted.
    ///
    /// Also shows which dependency (`depends_on`) the replica waits for, and whether rebalancing has moved it. If the
    /// replica is failing, its last five lines of output go to standard error, except with --json.
    #[command(after_help = "Example:\n  dunlin explain shop/web.3")]
    Explain(Explain),
    /// List replicas with their nodes and states
    ///
    /// MEMORY is the measured use, and RESERVES the CPU and memory that the replica has reserved on its node. The table
    /// shows only the last finished run of a cron service; --json has all of them.
    ///
    /// The last five lines of output of a failing replica go to standard error, for up to three services, except with
    /// --json.
    ///
    /// On a narrow terminal, all tables drop empty columns first, then the least important ones, and wrap the rest
    /// below each row. In a pipe or file, each row is one line with all columns.
    #[command(after_help = "Examples:\n  dunlin ps\n  dunlin ps shop/web\n  dunlin ps --json")]
    Ps(Ps),
    Top(Top),
    /// List stacks
    #[command(after_help = "Example:\n  dunlin stacks --json")]
    Stacks(Listing),
    /// List services
    #[command(after_help = "Example:\n  dunlin services")]
    Services(Listing),
    /// List nodes with their state and capacity
    #[command(after_help = "Example:\n  dunlin nodes")]
    Nodes(Listing),
    /// Show the events that this node has seen
    #[command(after_help = "Examples:\n  dunlin events\n  dunlin events --follow")]
    Events(Events),
    Logs(Logs),
    Ui(Ui),
    /// Run a command inside a running replica on any node
    ///
    /// In a container, the command runs as with `docker exec`. For a process workload, it runs on that host with the
    /// process's environment, directory, user and limits. A process with `partition: majority` supports this only on
    /// nodes with cgroups.
    ///
    /// On a terminal, the command gets a terminal of the same size and receives every key, including Ctrl-C. There are
    /// no detach keys; Docker holds back Ctrl-^ until the next key. Without a terminal, standard output and standard
    /// error stay separate, and input is passed on only with -i or -T.
    ///
    /// The command stops when `dunlin exec` exits, when the replica stops, or when the agent on either node restarts.
    /// For a process workload, its background processes stop with it. In a container, it keeps running until the
    /// replica stops if that node's agent crashes or cannot see the engine's processes.
    ///
    /// Exits with the command's exit code: 128 plus the signal number if a signal killed it, 126 if it cannot be run,
    /// 127 if it does not exist (some engines report 126). Errors of `dunlin exec` itself give 1, or 2 for invalid
    /// input.
    #[command(after_help = exec::HELP)]
    Exec(Exec),
    /// Set the number of replicas of a service
    ///
    /// For a job, sets the number of slots. Scaling creates no revision and restarts nothing. Later deploys keep the
    /// number unless the file sets `replicas`.
    ///
    /// Scaling down keeps the lowest slots. While one of them is crashing, unhealthy or failed, a ready replica in a
    /// higher slot keeps serving in its place. That replica stops when the slot is ready, when it is no longer ready
    /// itself, when its node is drained, or when a new revision arrives. Services with data or `partition: majority`
    /// keep no such replica.
    ///
    /// If a newer dunlin wrote the service with fields that this node does not know, the request is rejected and the
    /// error names a node that can handle it.
    #[command(after_help = "Example:\n  dunlin scale shop/web=5")]
    Scale(Scale),
    /// Restart the replicas of a service, or run a job again
    ///
    /// Follows the service's `update_config`: by default one replica at a time, stopping after too many failures. A job
    /// runs all of its slots again. Services whose `depends_on` entry has `restart: true` restart too. A container
    /// keeps its files, so it stops first even with `order: start-first`.
    ///
    /// If one of several services is rejected, none restarts. While a service's rollouts are paused, nothing restarts
    /// until they are resumed.
    ///
    /// After a rollback, the running revision is restarted and becomes the desired one. Deploying the same file after a
    /// restart changes nothing.
    #[command(after_help = "Examples:\n  dunlin restart shop/web --wait\n  dunlin restart shop")]
    Restart(Restart),
    /// Manage rollouts: status, history, pause, resume, promote
    #[command(subcommand)]
    Rollout(Rollout),
    /// Undo the update of a stack or service, with its data if you ask
    ///
    /// Prints what changes. External secrets keep their present values. The number of replicas stays, within the range
    /// of `autoscale`. Revisions that differ only by a restart count as one.
    #[command(after_help = "Examples:\n  dunlin rollback shop --with-data\n  dunlin rollback shop/web --to 5f2a91c0")]
    Rollback(Rollback),
    /// Stop and remove a stack or a service
    ///
    /// Volumes are kept unless --volumes is given.
    #[command(after_help = "Examples:\n  dunlin rm shop\n  dunlin rm shop --volumes\n  dunlin rm default/migrate")]
    Rm(Rm),
    /// Manage volumes and the nodes that hold their data
    #[command(subcommand)]
    Volume(Volume),
    /// Manage the images that nodes store and share without a registry
    #[command(subcommand)]
    Image(Image),
    /// Manage the cluster's logins to private image registries
    #[command(subcommand)]
    Registry(Registry),
    /// Manage floating addresses and public names, which outlast a dead node
    #[command(subcommand)]
    Address(Address),
    /// Show the host names that lead to services, and their requests
    #[command(subcommand)]
    Route(Route),
    /// Manage the HTTPS certificates of routes
    #[command(subcommand)]
    Cert(Cert),
    /// Manage the service network: Compose networks, members, subnets
    #[command(subcommand)]
    Network(Network),
    /// Manage external secrets and configs, in the cluster and on this machine
    ///
    /// The cluster keeps each value encrypted, for deploys from any machine. A copy on this machine takes precedence.
    /// It is a plain file that only you can read: `~/.config/dunlin/secrets/NAME` or `~/.config/dunlin/configs/NAME`,
    /// or below `$XDG_CONFIG_HOME` if that is set. Without an agent, these commands act on this machine alone.
    /// They never print a value.
    #[command(subcommand)]
    Secret(Secret),
    /// Manage the clusters that commands reach over SSH or with a login
    #[command(subcommand)]
    Context(Context),
    /// List or resolve conflicts between concurrent writes
    ///
    /// Shows each version with its author, node and time, which version is current, and the fields that differ.
    #[command(
        args_conflicts_with_subcommands = true,
        after_help = "Examples:\n  dunlin conflicts\n  dunlin conflicts resolve shop/web --keep 2"
    )]
    Conflicts(Conflicts),
    /// Manage nodes: drain, cordon, label, taint, remove
    ///
    /// Drains, cordons, labels and taints can be set from any node. They last until they are undone, also while the
    /// node restarts or is down.
    ///
    /// Changes made on both sides of a network partition are merged afterwards. An undo on one side is lost if the
    /// other side changed the same node; repeat it then.
    ///
    /// If a live node shares its name with dead ones, for example after a host was reinstalled, the name means the live
    /// node. Only `dunlin node rm` requires the id in that case.
    #[command(subcommand)]
    Node(Node),
    /// Manage the cluster's certificate authority (CA)
    #[command(subcommand)]
    Ca(Ca),
    /// Manage join tokens
    #[command(subcommand)]
    Token(Token),
    /// Turn the API and the page over TLS on or off
    #[command(subcommand)]
    Access(Access),
    /// Manage the people and pipelines that may use the cluster
    #[command(subcommand)]
    User(User),
    /// Store a login, and make all commands use it
    ///
    /// A pipeline can set the variable `DUNLIN_LOGIN` to the line instead.
    Login(Login),
    /// Delete the current context's login from this machine
    Logout,
    /// Show your name, role and stacks
    Whoami(Listing),
    /// List who changed what, when and from where
    Audit(Audit),
    /// Show the status of this node and its peers
    ///
    /// Counters, such as those for packets, appear only with --json.
    #[command(after_help = "Example:\n  dunlin status --json")]
    Status(Listing),
    /// List what is wrong in the cluster now, worst first
    ///
    /// Each problem comes with a command that tells more or solves it.
    #[command(after_help = "Example:\n  dunlin problems")]
    Problems(Problems),
    /// Send lasting problems and their ends to a webhook, ntfy, Slack or Discord
    ///
    /// One node sends for the whole cluster, and another takes over if it fails. URLs are stored encrypted, and no
    /// command prints more than their host.
    #[command(subcommand)]
    Notify(Notify),
    /// Back up data, stacks, secrets and images to a bucket or a folder, and restore them
    ///
    /// Backups are encrypted, upload only what has changed, and stop no service. Their format is restic's.
    #[command(subcommand)]
    Backup(Backup),
    /// Check this node for problems and suggest fixes
    ///
    /// Exits with 1 if a check fails.
    #[command(after_help = "Example:\n  dunlin doctor")]
    Doctor(Listing),
    Upgrade(Upgrade),
    /// Query, export or benchmark the cluster's DNS
    #[command(subcommand)]
    Dns(Dns),
    /// Simulate a cluster of up to thousands of virtual nodes
    ///
    /// The simulator runs the same code as real nodes, in virtual time. It checks dunlin's promises: invariants such as
    /// convergence, durability and no overcommit.
    ///
    /// On a terminal, `run`, `replay`, `sweep` and `figures` show their progress, their speed and the remaining time.
    #[command(subcommand)]
    Sim(Sim),
    /// Print a shell completion script
    #[command(after_help = "Example:\n  dunlin completions bash > /etc/bash_completion.d/dunlin")]
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Run a small HTTP server for trying out dunlin
    ///
    /// Listens on `$DUNLIN_ADDRESS` (default: 0.0.0.0) and `$PORT` (default: 8080). `/` returns the names of the
    /// replica and its node, and `/health` returns "ok".
    #[command(after_help = "Example:\n  PORT=8080 dunlin hello")]
    Hello,
    /// Internal: generate files from the definition of the command line
    #[command(hide = true, subcommand)]
    Generate(Generate),
    /// Internal: clean up after a demo, however it exits
    #[command(hide = true)]
    DemoGuard {
        /// The demo's directory
        dir: PathBuf,
    },
    /// Internal: run user-space WireGuard on a host whose kernel lacks it
    #[command(hide = true)]
    Tunnel {
        /// The directory for the tunnel's socket, lock and log
        directory: PathBuf,
    },
    /// Internal: pass on connections to cluster ports and mounted sockets
    #[command(hide = true)]
    Proxy {
        /// The directory for the proxy's socket, lock and log
        directory: PathBuf,
    },
    /// Internal: serve the HTTP routes
    #[command(hide = true)]
    HttpProxy {
        /// The directory for the proxy's socket, lock and log
        directory: PathBuf,
    },
    /// Internal: connect a command on another machine to this host's agent
    #[command(hide = true)]
    Relay,
    /// Internal: supervise one process workload
    #[command(hide = true)]
    Keep {
        /// Arguments from the agent
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

/// `dunlin demo`
#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Start this many nodes, from 3 to 20
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=20))]
    pub(crate) nodes: u8,
    /// Keep the cluster running until Ctrl-C
    #[arg(long)]
    pub(crate) hold: bool,
    /// Print the result as JSON instead of a step-by-step report
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin init`
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// Set this node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Set the address of this node in the printed join command
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) advertise: Option<SocketAddr>,
    /// Set the address range for containers and services [default: a private range that this host has no route to]
    ///
    /// The service network takes its addresses from this range. It must be a private IPv4 range from /8 to /23, such as
    /// 10.200.0.0/16.
    #[arg(long, value_name = "CIDR")]
    pub(crate) network_pool: Option<String>,
    /// Make the printed join token expire after this many hours, at least 1
    #[arg(long, default_value_t = 24, value_name = "HOURS", value_parser = crate::times::parse_hours)]
    pub(crate) token_hours: u32,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Options that set how durable a write must be before the agent replies.
#[derive(Debug, Default, Args)]
pub(crate) struct Durability {
    /// Wait until N nodes, including this one, have the write on disk, or `all` [default: this node and one more, if
    /// there is one]
    ///
    /// A number is waited for until --timeout. `all` does not wait for nodes that are down or go down meanwhile, and
    /// the default does not wait once no other node is up. A warning names those nodes; they receive the write when
    /// they return.
    ///
    /// A warning also names nodes that did not confirm in time, or that returned while `all` was waiting for others.
    /// Exits with 3 if fewer nodes have the write than requested.
    #[arg(long, value_name = "N|all")]
    pub(crate) ack: Option<String>,
    /// Give up waiting after this many seconds, at most 3600 [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = crate::times::parse_seconds(1..=3_600))]
    pub(crate) timeout: Option<u32>,
}

/// `dunlin ps`
#[derive(Debug, Args)]
pub(crate) struct Ps {
    /// Show only this stack, service or replica, such as shop, shop/web or web.2
    pub(crate) what: Option<String>,
    /// Include earlier runs of cron services, and replicas that were lost with their node and are ready elsewhere
    #[arg(short, long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// Options shared by the commands that read cluster state.
#[derive(Debug, Args)]
pub(crate) struct Listing {
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Wait until this node has the write that returned this timestamp (`hlc` in its JSON output)
    #[arg(long, value_name = "HLC")]
    pub(crate) at_least: Option<u64>,
}

/// `dunlin events`
#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Keep printing new events until Ctrl-C
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print the result as JSON; with --follow, one object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Wait until this node has the write that returned this timestamp (`hlc` in its JSON output)
    #[arg(long, value_name = "HLC")]
    pub(crate) at_least: Option<u64>,
}

/// `dunlin rm`
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// The stack to remove, or one of its services
    #[arg(value_name = "STACK[/SERVICE]")]
    pub(crate) stack: String,
    /// Also delete the volumes that the stack created, with their data
    ///
    /// Works only for a whole stack, and includes volumes of services that were removed earlier. External volumes and
    /// volumes without a home node are kept.
    ///
    /// If a volume cannot be removed, the others still are, and the first failure sets the exit code.
    #[arg(long)]
    pub(crate) volumes: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_lifetime_of_zero_hours_is_rejected() {
        for words in ["dunlin init --token-hours", "dunlin token create --hours"] {
            let is_accepted = |hours| Cli::try_parse_from(words.split(' ').chain([hours])).is_ok();
            assert_eq!(["0", "1"].map(is_accepted), [false, true], "{words}");
        }
    }
}
