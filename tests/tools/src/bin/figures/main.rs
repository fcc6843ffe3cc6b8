//! Benchmarks real clusters on this machine: how fast they heal, deploy and restart, and what an idle agent costs.
//!
//! `cargo run --release -p dunlin-tools --bin figures [RUNS] [--only NAME]... [--size 1|10] [--seed N] [--json]`
//!
//! It prints a table, or one JSON document. Timings depend on the machine and its load, so a missed goal is only
//! reported and is no failure. `--size` and `--seed` apply to `commands` and `data`, which share a table of their own.

mod backups;
mod calls;
mod crowd;
mod data;
mod disturb;
mod dns;
mod failover;
mod fresh;
mod https;
mod idle;
mod images;
mod ingress;
mod logs;
mod network;
mod report;
mod resume;
mod stateless;
mod takeover;
mod viewers;

use std::time::{Duration, Instant};

use dunlin_tests::env::{has_namespaces, has_program};
use dunlin_tests::{hosts, site};
use report::Figure;

/// The default number of runs. Figures that vary little take at most [`FEW`].
const RUNS: usize = 20;
/// The number of runs for figures that vary little.
const FEW: usize = 5;
/// Names of the figures, for `--only`.
const NAMES: [&str; 33] = [
    "deploy",
    "agent",
    "idle",
    "containers",
    "dns",
    "fresh",
    "kill",
    "cut",
    "network",
    "ingress",
    "proxy",
    "routes",
    "copy",
    "resume",
    "backup",
    "postgres",
    "drain",
    "update",
    "groups",
    "traffic",
    "crowd",
    "stateless",
    "takeover",
    "sqlite",
    "wordpress",
    "losses",
    "reboot",
    "endurance",
    "images",
    "viewers",
    "logs",
    "commands",
    "data",
];

/// Measures with the image of real servers, for a number of runs.
type MeasureWithImage = fn(&std::ffi::OsStr, usize) -> Vec<Figure>;

struct Options {
    runs: usize,
    only: Vec<String>,
    sizes: Vec<usize>,
    seed: u64,
    json: bool,
}

impl Options {
    fn is_wanted(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

fn parse_options(arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options { runs: RUNS, only: Vec::new(), sizes: calls::SIZES.into(), seed: 1, json: false };
    let mut arguments = arguments.skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--json" => options.json = true,
            "--only" => options.only.push(arguments.next().filter(|name| NAMES.contains(&name.as_str()))?),
            "--size" => options.sizes = vec![arguments.next()?.parse().ok().filter(|n| calls::SIZES.contains(n))?],
            "--seed" => options.seed = arguments.next()?.parse().ok()?,
            number => options.runs = number.parse().ok().filter(|n| *n > 0)?,
        }
    }
    Some(options)
}

/// Sleeps for `time`, for example so that a round starts in a steady state.
fn sleep(time: Duration) {
    let start = Instant::now();
    while let Some(left) = time.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        std::thread::park_timeout(left);
    }
}

fn measure(options: &Options) -> Vec<Figure> {
    let is_wanted = |name: &str| options.is_wanted(name);
    let few = options.runs.min(FEW);
    let mut figures = Vec::new();
    if is_wanted("deploy") {
        figures.extend(disturb::deploy_and_process(few));
    }
    if is_wanted("agent") {
        figures.extend(disturb::agent_restart(few));
    }
    if is_wanted("idle") {
        figures.extend(idle::figures());
    }
    if is_wanted("containers") && site::can_run("figures of idle containers") {
        figures.push(idle::measure_with_containers(few));
    }
    if is_wanted("dns") {
        figures.extend(dns::figures(few));
    }
    if is_wanted("fresh") {
        figures.extend(fresh::figures(options.runs));
    }
    if is_wanted("kill") {
        figures.extend(failover::figures(options.runs, false));
    }
    if is_wanted("cut") {
        if has_namespaces() {
            figures.extend(failover::figures(options.runs, true));
        } else {
            eprintln!("skipped: cut, which needs root and network namespaces");
        }
    }
    if is_wanted("viewers") {
        figures.extend(viewers::figures());
    }
    if is_wanted("logs") && hosts::can_run("figures of logs") {
        figures.extend(logs::figures(options.runs));
    }
    if is_wanted("network") && hosts::can_run("figures of the service network") {
        figures.extend(network::figures(options.runs));
    }
    if is_wanted("ingress") && site::can_run("figures of ingress") {
        figures.extend(ingress::figures(few));
    }
    if is_wanted("proxy") && dunlin_tests::https::can_run("figures of the proxy", &https::PEERS.map(|(name, _)| name)) {
        figures.extend(https::measure_cost(options.runs));
    }
    if is_wanted("routes") && dunlin_tests::https::can_run("figures of routes", &[]) {
        figures.extend(https::measure_changes(options.runs));
    }
    if is_wanted("backup") && dunlin_tests::s3::can_run("figures of backups") {
        figures.extend(backups::figures(few));
    }
    if is_wanted("copy") && site::can_run("figures of first copies") {
        figures.extend(data::measure_first_copies(few));
    }
    if is_wanted("resume") && site::can_run("figures of resumed copies") {
        figures.extend(resume::figures(few));
    }
    let with_servers: [(&str, MeasureWithImage); 3] =
        [("postgres", data::measure_postgres), ("drain", data::measure_drains), ("update", data::measure_updates)];
    for (name, measure) in with_servers {
        if is_wanted(name) && site::can_run("figures of PostgreSQL") {
            match std::env::var_os("DUNLIN_APPS_IMAGE") {
                Some(image) => figures.extend(measure(&image, few)),
                None => eprintln!("skipped: {name}, which needs DUNLIN_APPS_IMAGE from .ci/debian-apps"),
            }
        }
    }
    if is_wanted("groups") && site::can_run("figures of idle groups") {
        figures.extend(data::measure_idle_groups());
    }
    if is_wanted("traffic") && site::can_run("figures of idle traffic") {
        figures.push(data::measure_idle_traffic());
    }
    if is_wanted("crowd") && site::can_run("figures of a whole host") {
        figures.extend(crowd::figures(few));
    }
    if is_wanted("stateless") && site::can_run("figures of containers without data") {
        figures.extend(stateless::figures(options.runs, few));
    }
    figures.extend(takeover::figures(is_wanted, options.runs, few));
    if is_wanted("images") && hosts::can_run("figures of images") {
        if has_program("skopeo") {
            figures.extend(images::figures());
        } else {
            eprintln!("skipped: images, which needs skopeo");
        }
    }
    figures
}

fn main() -> std::process::ExitCode {
    let Some(options) = parse_options(std::env::args()) else {
        eprintln!("usage: figures [RUNS] [--only {}]... [--size 1|10] [--seed N] [--json]", NAMES.join("|"));
        return std::process::ExitCode::from(2);
    };
    let figures = measure(&options);
    let calls = calls::measure(|name| options.is_wanted(name), &options.sizes, options.seed, options.runs.min(FEW));
    if options.json {
        println!("{}", serde_json::Value::from([report::json(&figures), calls.render_json()].concat()));
    } else if calls.is_empty() {
        println!("{}", report::table(&figures));
    } else if figures.is_empty() {
        println!("{}", calls.render_markdown());
    } else {
        println!("{}\n\n{}", report::table(&figures), calls.render_markdown());
    }
    std::process::ExitCode::SUCCESS
}
