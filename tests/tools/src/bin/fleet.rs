//! Runs many real agents on this machine: they join by one seed, deploy, resolve, lose a fifth, and heal.
//!
//! `cargo run --release -p dunlin-tools --bin fleet -- [NODES] [--crash] [--logs FOLDER]`
//!
//! With `--crash`, a tenth of the hosts also crash during the deploy. `--logs` keeps the agents' logs, and
//! `DUNLIN_BINARY` names the binary. The program prints a line for each phase. It exits with 1 if a phase does not end,
//! or if the agents make too many claims. It needs root and `dig`.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{Cluster, Node, text};
use dunlin_tests::env::{dunlin, has_program, is_root};
use dunlin_tests::query;
use serde_json::Value;

const USAGE: &str = "usage: fleet [NODES from 10 to 250] [--crash] [--logs FOLDER]";
/// The variable that tells the program that it runs in its own namespaces.
const IS_ISOLATED: &str = "DUNLIN_FLEET_IS_ISOLATED";
/// The most claims that the live hosts may have made for 100 replicas. They need 100, however many hosts have crashed.
const MAX_CLAIMS_PERCENT: usize = 120;
/// The text of a claim in its agent's log. `dunlin events` is no source, because it keeps too few events.
const CLAIM_TEXT: &str = "assigned to this node";
/// The timeout of a phase. The number is a guess.
const PHASE_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two checks. It is long because the checks share the processors with the agents.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the cluster is left alone after the joins and after the deploy, so that late claims and deaths count.
const IDLE_TIME: Duration = Duration::from_secs(20);

struct Options {
    nodes: usize,
    crashes_in_deploy: bool,
    logs: Option<PathBuf>,
}

fn parse_options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options { nodes: 200, crashes_in_deploy: false, logs: None };
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--crash" => options.crashes_in_deploy = true,
            "--logs" => options.logs = Some(arguments.next()?.into()),
            number => options.nodes = number.parse().ok().filter(|n| (10..=250).contains(n))?,
        }
    }
    Some(options)
}

/// Calls `check` until it passes. On timeout, returns its last error.
fn wait_for(check: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let result = check();
        if result.is_ok() || began.elapsed() > PHASE_TIMEOUT {
            return result;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn count_claims(nodes: &[Node]) -> usize {
    let logs = nodes.iter().map(|node| std::fs::read(node.dir.join("agent.log")).unwrap_or_default());
    logs.map(|log| text(&log).matches(CLAIM_TEXT).count()).sum()
}

struct Fleet {
    cluster: Cluster,
    /// The number of hosts that run. Crashes hit the last hosts, so these are the first.
    live: usize,
    replicas: usize,
}

impl Fleet {
    fn run(&mut self, options: &Options) -> Result<(), String> {
        self.run_phase("join", |fleet| fleet.join(options.nodes))?;
        self.run_phase("idle", |fleet| {
            std::thread::sleep(IDLE_TIME);
            wait_for(|| fleet.check_members())
        })?;
        self.run_phase("deploy", |fleet| fleet.deploy(options.crashes_in_deploy))?;
        self.run_phase("resolve", |fleet| fleet.resolve())?;
        self.run_phase("idle", |fleet| {
            std::thread::sleep(IDLE_TIME);
            wait_for(|| fleet.check_replicas())
        })?;
        let after_deploy = self.check_claims("deploy");

        self.run_phase("heal", |fleet| {
            fleet.crash(fleet.live / 5);
            wait_for(|| fleet.check_members().and_then(|()| fleet.check_replicas()))
        })?;
        self.run_phase("resolve", |fleet| fleet.resolve())?;
        after_deploy?;
        self.check_claims("loss")
    }

    /// Runs a phase and prints its line, even if it fails. The counts are totals since the start.
    fn run_phase(&mut self, name: &str, phase: impl FnOnce(&mut Self) -> Result<(), String>) -> Result<(), String> {
        let began = Instant::now();
        let result = phase(self);
        let seconds = began.elapsed().as_secs_f64();

        // An agent renews its identity each time it learns that others have declared it dead.
        let statuses = (0..self.live).filter_map(|n| query::agent(&self.cluster, n, "status").ok());
        let renewals: Vec<u64> = statuses.filter_map(|status| status["renewals"].as_u64()).collect();
        println!(
            "{name:8}{seconds:6.1} s; {} of {} agents answer; {} claims, {} of live hosts; {} false deaths",
            renewals.len(),
            self.live,
            count_claims(&self.cluster.nodes),
            count_claims(&self.cluster.nodes[..self.live]),
            renewals.iter().sum::<u64>()
        );
        result.map_err(|why| format!("{name}: {why}"))
    }

    fn join(&mut self, nodes: usize) -> Result<(), String> {
        while self.live < nodes {
            self.cluster.add_node();
            self.live += 1;
        }
        wait_for(|| self.check_members())
    }

    fn deploy(&mut self, crashes: bool) -> Result<(), String> {
        let replicas = self.replicas;
        let compose = format!(
            "services:\n  web:\n    command: sleep 1d\n    ports: ['80']\n    deploy: {{replicas: {replicas}}}\n"
        );
        let output = self.cluster.deploy(0, &compose, &[]);
        if !output.status.success() {
            return Err(text(&output.stderr));
        }

        if crashes {
            wait_for(|| match count_claims(&self.cluster.nodes) {
                claims if claims < replicas / 4 => Err(format!("only {claims} replicas are claimed")),
                _ => Ok(()),
            })?;
            self.crash(self.live / 10);
        }
        wait_for(|| self.check_replicas())
    }

    /// Waits until the DNS of each live host answers with exactly the hosts that run replicas.
    fn resolve(&self) -> Result<(), String> {
        for n in 0..self.live {
            wait_for(|| {
                let hosts = self.find_owners()?.iter().map(|node| node.address.to_string()).collect::<BTreeSet<_>>();
                let answer = BTreeSet::from_iter(self.cluster.dig(n, "web.shop.dunlin.internal", "A"));
                match answer.symmetric_difference(&hosts).next() {
                    Some(line) => Err(format!("the answer of {} differs in {line}", self.cluster.nodes[n].name)),
                    None => Ok(()),
                }
            })?;
        }
        Ok(())
    }

    fn crash(&mut self, count: usize) {
        let victims = self.live - count..self.live;
        self.live -= count;
        // All agents die first, because the search for a host's other processes is slow.
        for n in victims.clone() {
            self.cluster.kill_agent(n);
        }
        for n in victims {
            self.cluster.kill_node(n);
        }
    }

    fn fetch_rows(&self, n: usize, path: &str) -> Result<Vec<Value>, String> {
        let name = &self.cluster.nodes[n].name;
        let rows = query::agent(&self.cluster, n, path).map_err(|why| format!("{name} does not answer: {why}"))?;
        Ok(rows.as_array().cloned().unwrap_or_default())
    }

    /// Checks that the first and the last live host see exactly the live hosts alive.
    fn check_members(&self) -> Result<(), String> {
        let live: BTreeSet<&str> = self.cluster.nodes[..self.live].iter().map(|node| node.name.as_str()).collect();
        for n in [0, self.live - 1] {
            let rows = self.fetch_rows(n, "nodes")?;
            let alive = rows.iter().filter(|row| row["state"] == "alive");
            let alive: BTreeSet<&str> = alive.filter_map(|row| row["name"].as_str()).collect();
            if alive != live {
                return Err(format!(
                    "{} sees {} hosts alive, of {}",
                    self.cluster.nodes[n].name,
                    alive.len(),
                    self.live
                ));
            }
        }
        Ok(())
    }

    /// Lists the host of each replica. Fails unless each replica is ready exactly once, on a live host.
    fn find_owners(&self) -> Result<Vec<&Node>, String> {
        let mut owners = Vec::new();
        let mut replicas = BTreeSet::new();
        for row in query::ready(&self.cluster, 0, "")? {
            let owner = self.cluster.nodes[..self.live].iter().find(|node| row["node"] == node.name.as_str());
            owners.push(owner.ok_or_else(|| format!("{} is listed on the dead host {}", row["replica"], row["node"]))?);
            replicas.insert(row["replica"].to_string());
        }
        if owners.len() != self.replicas || replicas.len() != self.replicas {
            return Err(format!(
                "{} of {} replicas are ready, in {} places",
                replicas.len(),
                self.replicas,
                owners.len()
            ));
        }
        Ok(owners)
    }

    fn check_replicas(&self) -> Result<(), String> {
        self.find_owners().map(drop)
    }

    fn check_claims(&self, after: &str) -> Result<(), String> {
        let claims = count_claims(&self.cluster.nodes[..self.live]);
        let limit = self.replicas * MAX_CLAIMS_PERCENT / 100;
        if claims < self.replicas {
            return Err(format!("the logs have fewer claims than replicas; do they still say \"{CLAIM_TEXT}\"?"));
        }
        if claims > limit {
            return Err(format!(
                "after the {after}: {claims} claims for {} replicas; the limit is {limit}",
                self.replicas
            ));
        }
        Ok(())
    }

    fn save_logs(&self, folder: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(folder)?;
        for node in &self.cluster.nodes {
            std::fs::copy(node.dir.join("agent.log"), folder.join(format!("{}.log", node.name)))?;
        }
        Ok(())
    }
}

/// Starts this program again in new namespaces, so that no agent outlives it or reaches the machine's network and
/// engine. Returns only on failure.
fn enter_namespaces() -> std::io::Error {
    // The shell stays the first process, because that process would ignore Ctrl-C and has to reap orphans.
    let script = r#"ip link set lo up && "$0" "$@"; exit"#;
    Command::new("unshare")
        .args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", script])
        .args(std::env::args_os())
        .env(IS_ISOLATED, "1")
        .env("DUNLIN_BINARY", dunlin())
        .env("DOCKER_HOST", "unix:///nonexistent.sock")
        // Real hosts do not wait for each other's disks.
        .env("TMPDIR", "/dev/shm")
        .exec()
}

fn main() -> ExitCode {
    let Some(options) = parse_options(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if !is_root() || !has_program("dig") {
        eprintln!("fleet needs root and dig");
        return ExitCode::from(2);
    }
    if std::env::var_os(IS_ISOLATED).is_none() {
        eprintln!("cannot start unshare: {}", enter_namespaces());
        return ExitCode::from(2);
    }

    let mut fleet = Fleet { cluster: Cluster::with(1, None, ["4", "4G"]), live: 1, replicas: 2 * options.nodes };
    let result = fleet.run(&options);
    if let Some(folder) = &options.logs
        && let Err(error) = fleet.save_logs(folder)
    {
        eprintln!("cannot save the logs in {}: {error}", folder.display());
    }
    if let Err(why) = result {
        eprintln!("FAILED: {why}");
        return ExitCode::FAILURE;
    }
    println!("{} real agents join, serve {} replicas and heal", options.nodes, fleet.replicas);
    ExitCode::SUCCESS
}
