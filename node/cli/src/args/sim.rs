//! The options of `dunlin sim`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dunlin_gossip::model::Strategy;
use dunlin_placement::{DEVICE_PARTS, rank};
use dunlin_sim::bench::placing::Criterion;

use super::ProjectOptions;

/// `dunlin sim`
#[derive(Debug, Subcommand)]
pub(crate) enum Sim {
    /// Run a scenario
    ///
    /// Exits with 1 if a run breaks a promise.
    #[command(
        after_help = "Examples:\n  dunlin sim run kill-one --nodes 100\n  dunlin sim run lossy --seeds 1..100 --jobs 2\n  \
                      dunlin sim run kill-one --seeds 1..20 --report out\n  dunlin sim run ./my-scenario.yaml --seed 7 --json"
    )]
    Run {
        /// A built-in scenario (see `dunlin sim list`) or a scenario file
        scenario: String,
        /// Override the scenario's number of nodes
        #[arg(long, value_name = "N")]
        nodes: Option<u32>,
        /// Run with this random seed
        #[arg(long, default_value_t = 1, value_name = "SEED", conflicts_with = "seeds")]
        seed: u64,
        /// Run each seed from A to B, inclusive
        #[arg(long, value_name = "A..B")]
        seeds: Option<String>,
        /// Write a trace of each run that breaks a promise to this directory, for `replay` and `shrink`
        #[arg(long, default_value = ".", value_name = "DIR")]
        traces: PathBuf,
        /// Run this many seeds in parallel
        #[arg(long, default_value_t = 1, value_name = "N")]
        jobs: usize,
        /// Write DIR/report.html, a self-contained page, and DIR/report.json
        #[arg(long, value_name = "DIR")]
        report: Option<PathBuf>,
        /// Print the result as JSON: an object for one seed, an array for several
        #[arg(long)]
        json: bool,
    },
    /// Generate a scenario from a Compose file
    ///
    /// The scenario runs the file's services on nodes with the labels that they require, and loses a zone or a node.
    /// Guessed values are marked in the file. With `sim run --nodes` or `sim sweep --sizes`, nodes are assigned to
    /// zones and labels round-robin.
    ///
    /// Environment variables are written to the scenario only if they affect the simulation.
    #[command(
        after_help = "Examples:\n  dunlin sim init --from compose.yaml --nodes 30 --zones 3\n  dunlin sim init --from \
                            compose.yaml --cpus 4 --memory 8G --inline --out shop.sim.yaml\n  dunlin sim run shop.sim.yaml"
    )]
    Init(SimInit),
    /// Generate a scenario from the running cluster, to rehearse a failure
    ///
    /// Copies the nodes (capacity, labels, zones, devices, drains, cordons, taints), the services with their placement
    /// rules, the location of each replica, and the measured latencies. Commands, images and environment variables do
    /// not leave the agent. Nothing in the cluster changes.
    ///
    /// Lists what it leaves out: nodes that are down, agents that did not report their latencies, finished jobs, and
    /// services that wait for the node with their data.
    #[command(
        after_help = "Examples:\n  dunlin sim from-cluster --kill-zone cellar\n  dunlin sim from-cluster --kill n3 --run \
                            --report out\n  dunlin sim from-cluster --out now.sim.yaml --force --json"
    )]
    FromCluster(SimFromCluster),
    /// Show a report in the terminal
    ///
    /// Shows, in 80 columns: broken promises and the messages that led to them, key metrics, the timeline, convergence,
    /// nodes wrongly declared down, failovers with the slowest one step by step, traffic and placements.
    #[command(after_help = "Examples:\n  dunlin sim view out\n  dunlin sim view kill-one --nodes 30\n  \
                            dunlin sim view zone-outage-20-7.trace.yaml\n  dunlin sim run kill-one --json > a.json; dunlin sim view a.json")]
    View {
        /// A report directory, a `report.json`, the output of `sim run --json`, a trace, or a scenario
        ///
        /// A trace or scenario is run once. The output of `sim run --json` has no data over time.
        #[arg(value_name = "REPORT|TRACE|SCENARIO")]
        what: String,
        /// Run the scenario with this many nodes
        #[arg(long, value_name = "N")]
        nodes: Option<u32>,
        /// Run the scenario with this random seed
        #[arg(long, value_name = "SEED")]
        seed: Option<u64>,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Compare two simulation results and mark regressions
    ///
    /// Marks the metrics that got worse by more than 1 %. Across seeds, it takes the median of typical values, the
    /// worst of maxima, and the sum of counts. Counts are averaged per run if the numbers of runs differ. `wall_s` and
    /// `peak_rss_bytes` depend on the machine and are never marked.
    #[command(
        after_help = "Examples:\n  dunlin sim run kill-one --seeds 1..20 --json > before.json\n  (another build) dunlin sim run \
                            kill-one --seeds 1..20 --json > after.json\n  dunlin sim compare before.json after.json --fail-on-worse 10"
    )]
    Compare {
        /// The baseline: a report directory, a `report.json`, or the output of `sim run --json`
        a: String,
        /// The result to compare with the baseline
        b: String,
        /// Mark only metrics that got worse by more than this percentage, and exit with 1 if there are any
        #[arg(long, value_name = "PCT")]
        fail_on_worse: Option<f64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Run a scenario at several cluster sizes
    ///
    /// Shows how detection time, failover time, stale DNS answers and traffic per node grow, and how many hosts and
    /// replicas were lost. Detection and failover count as flat if the largest median is at most 1.5 times the
    /// smallest. The scenario `kill-often` kills five hosts per run, which gives several samples even at large sizes.
    ///
    /// Exits with 1 if a run breaks a promise.
    #[command(after_help = "Examples:\n  dunlin sim sweep kill-often --sizes 100,300,1000 --report curves\n  \
                            dunlin sim sweep ./my-scenario.yaml --sizes 10,30,100 --seeds 1..5 --jobs 2 --json")]
    Sweep(SimSweep),
    /// Benchmark membership and gossip against their goals
    ///
    /// Measures how fast all nodes learn of a change or a failure, which nodes are wrongly declared down in an hour of
    /// packet loss, stalls and broken links, the traffic of an idle node, and how fast a partition heals. The same code
    /// always gives the same values.
    #[command(after_help = "Examples:\n  dunlin sim figures deaths --nodes 1000\n  \
                            dunlin sim figures --nodes 50 --save figures-50.json\n  \
                            dunlin sim figures --baseline figures-50.json")]
    Figures {
        /// The benchmarks to run [default: all]
        #[arg(value_name = "ROW")]
        rows: Vec<String>,
        /// Simulate this many nodes [default: as in the baseline, else 1000]
        #[arg(long, value_name = "N")]
        nodes: Option<u32>,
        /// Compare with the values saved in this file
        #[arg(long, value_name = "FILE")]
        baseline: Option<PathBuf>,
        /// Save the values to this file, for a later --baseline
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Benchmark the scheduler on CSV lists of nodes and tasks
    ///
    /// The first line of each file names its columns, in any order. Unknown columns are ignored.
    #[command(
        after_help = "Examples:\n  dunlin sim place --nodes nodes.csv --tasks tasks.csv\n  dunlin sim place --nodes \
                      nodes.csv --tasks tasks.csv --demand 130 --seeds 1..5\n  dunlin sim place --nodes nodes.csv \
                      --tasks tasks.csv --demand 95 --departures 600 --json"
    )]
    Place(SimPlace),
    /// Replay a trace and check that the run is identical
    ///
    /// Exits with 1 if the run breaks a promise.
    #[command(after_help = "Example:\n  dunlin sim replay swarm-20-7.trace.yaml")]
    Replay {
        /// A trace from `dunlin sim run` or `dunlin sim shrink`
        trace: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Reduce a failing trace to fewer faults, fewer nodes and less time
    ///
    /// Prints the reduced run step by step, and writes it next to the trace for `dunlin sim replay`.
    #[command(after_help = "Example:\n  dunlin sim shrink swarm-20-7.trace.yaml")]
    Shrink {
        /// A trace from `dunlin sim run`
        trace: String,
        /// Stop after this many runs
        #[arg(long, default_value_t = 3000, value_name = "N")]
        runs: u64,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List the built-in scenarios
    List {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a built-in scenario
    Show {
        /// The scenario's name
        scenario: String,
        /// Generate `swarm` or `random-stacks` from this random seed
        #[arg(long, default_value_t = 1, value_name = "SEED")]
        seed: u64,
        /// Limit `swarm` or `random-stacks` to this many nodes
        #[arg(long, value_name = "N")]
        nodes: Option<u32>,
    },
}

/// `dunlin sim init`
#[derive(Debug, Args)]
pub(crate) struct SimInit {
    /// Read this Compose file; repeat to merge several [default: the files that `dunlin deploy` would read]
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) project: ProjectOptions,
    /// Simulate this many nodes
    #[arg(long, default_value_t = 30, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) nodes: u32,
    /// Spread the nodes over this many zones
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=26))]
    pub(crate) zones: u32,
    /// Give each node this many CPUs, such as 4 or 0.5
    #[arg(long, default_value = "8", value_name = "N")]
    pub(crate) cpus: String,
    /// Give each node this much memory, such as 512M or 16G
    #[arg(long, default_value = "16G", value_name = "SIZE")]
    pub(crate) memory: String,
    /// Set the latency between nodes in the same zone
    #[arg(long, value_enum, default_value_t = Latency::Lan, value_name = "PROFILE")]
    pub(crate) latency: Latency,
    /// Set the latency between zones
    #[arg(long, value_enum, default_value_t = Latency::Metro, value_name = "PROFILE")]
    pub(crate) zone_latency: Latency,
    /// Embed the Compose file in the scenario instead of referring to its path
    #[arg(long)]
    pub(crate) inline: bool,
    /// Write the scenario to this file, or `-` for standard output [default: NAME.sim.yaml]
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Overwrite the output file if it exists
    #[arg(long)]
    pub(crate) force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin sim from-cluster`
#[derive(Debug, Args)]
pub(crate) struct SimFromCluster {
    /// Kill this node in the simulation (repeatable) [default: one node that runs a replica]
    #[arg(long, value_name = "NODE", conflicts_with = "kill_zone")]
    pub(crate) kill: Vec<String>,
    /// Kill all nodes of this zone in the simulation
    #[arg(long, value_name = "ZONE")]
    pub(crate) kill_zone: Option<String>,
    /// Write the scenario to this file
    #[arg(long, default_value = "flock.sim.yaml", value_name = "FILE")]
    pub(crate) out: PathBuf,
    /// Overwrite the output file if it exists
    #[arg(long)]
    pub(crate) force: bool,
    /// Run the scenario after writing it
    #[arg(long)]
    pub(crate) run: bool,
    /// Run each seed from A to B, inclusive
    #[arg(long, value_name = "A..B", requires = "run")]
    pub(crate) seeds: Option<String>,
    /// Write DIR/report.html and DIR/report.json
    #[arg(long, value_name = "DIR", requires = "run")]
    pub(crate) report: Option<PathBuf>,
    /// Print a summary of the scenario as JSON; with --run, the result of the run
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin sim sweep`
#[derive(Debug, Args)]
pub(crate) struct SimSweep {
    /// A built-in scenario (see `dunlin sim list`) or a scenario file
    pub(crate) scenario: String,
    /// Run with these numbers of nodes
    #[arg(long, default_value = "10,30,100,300", value_name = "N,N,...")]
    pub(crate) sizes: String,
    /// Run each seed from A to B, inclusive, at each size
    ///
    /// By default, sizes up to 1,000 nodes run ten seeds. Larger sizes run as many as add up to 10,000 nodes, so sizes
    /// above 5,000 run one.
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<String>,
    /// Run this many seeds in parallel
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) jobs: usize,
    /// Write DIR/sweep.html, DIR/sweep.svg (standalone) and DIR/sweep.json after each size
    #[arg(long, value_name = "DIR")]
    pub(crate) report: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A latency profile.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Latency {
    /// 20 to 200 microseconds
    Loopback,
    /// 0.1 to 2 ms
    Lan,
    /// 0.5 to 10 ms
    Metro,
    /// 5 to 150 ms
    Wan,
}

impl Latency {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Loopback => "loopback",
            Self::Lan => "lan",
            Self::Metro => "metro",
            Self::Wan => "wan",
        }
    }
}

/// `dunlin sim place`
#[derive(Debug, Args)]
pub(crate) struct SimPlace {
    /// Read the nodes from this file
    ///
    /// Required columns: `cpu_milli`, `memory_mib`. Optional columns: `sn` (name), `gpu` (count), `model`.
    #[arg(long, value_name = "NODES.csv")]
    pub(crate) nodes: PathBuf,
    /// Read the tasks from this file
    ///
    /// Required columns: `cpu_milli`, `memory_mib`. Optional columns: `num_gpu`, `gpu_milli` (fraction of one GPU),
    /// `gpu_spec` (models, separated by `|`).
    #[arg(long, value_name = "TASKS.csv")]
    pub(crate) tasks: PathBuf,
    /// Repeat or drop tasks until they request this percentage of all GPUs, or of all CPUs if there are no GPUs
    /// [default: use the list unchanged]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) demand: Option<u32>,
    /// Use this placement strategy, like `x-dunlin.strategy` in a service
    #[arg(long, value_enum, default_value_t = Policy::Apart, value_name = "POLICY")]
    pub(crate) policy: Policy,
    /// Compare this many candidate nodes per task
    #[arg(long, default_value_t = 8, value_name = "K", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) k: u16,
    /// Disable one part of the score, to measure its effect
    #[arg(long, value_enum, value_name = "PART")]
    pub(crate) without: Option<Part>,
    /// Measure fragmentation in units of 1/N of a device
    #[arg(long, default_value_t = DEVICE_PARTS, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) device_parts: u64,
    /// Count this many GiB of memory as one CPU when sampling nodes by size
    #[arg(long, default_value_t = rank::CPU_GIB, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) cpu_gib: u64,
    /// Make this many decisions on the same stale view; tasks that a node then rejects are placed again
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) in_flight: u32,
    /// After placement, this many times: remove a node, place its tasks elsewhere, and add it back empty
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u32).range(..=100_000))]
    pub(crate) departures: u32,
    /// Run with this random seed
    #[arg(long, default_value_t = 1, value_name = "SEED", conflicts_with = "seeds")]
    pub(crate) seed: u64,
    /// Run each seed from A to B, inclusive
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<String>,
    /// Print the result as JSON: an object for one seed, an array for several
    #[arg(long)]
    pub(crate) json: bool,
}

/// A placement strategy.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Policy {
    /// Separate the replicas of a service, then pack; the default for services
    Apart,
    /// Prefer the fullest node
    Binpack,
    /// Prefer the node with the most free capacity
    Spread,
}

impl Policy {
    pub(crate) const fn strategy(self) -> Strategy {
        match self {
            Self::Apart => Strategy::Apart,
            Self::Binpack => Strategy::Binpack,
            Self::Spread => Strategy::Spread,
        }
    }
}

/// A part of the score that orders the candidate nodes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Part {
    /// Whether a task without devices would leave a node's devices idle
    IdleDevices,
    /// How much device fragmentation would grow
    Fragments,
    /// How unbalanced the remaining CPU and memory would be
    Uneven,
    /// How much capacity would remain; the fuller node wins
    Left,
    /// Node size; without it, all nodes are sampled with equal weight
    Size,
}

impl Part {
    pub(crate) const fn key(self) -> Criterion {
        match self {
            Self::IdleDevices => Criterion::IdleDevices,
            Self::Fragments => Criterion::Fragments,
            Self::Uneven => Criterion::Uneven,
            Self::Left => Criterion::Left,
            Self::Size => Criterion::Size,
        }
    }
}
