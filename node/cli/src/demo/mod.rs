//! `dunlin demo`: runs a real cluster on this machine and narrates each step.
//!
//! It starts agents, deploys a Compose file, kills one node with `kill -9`, and times the recovery of replicas and DNS.
//! [`guard`] removes everything afterwards.

mod cluster;
mod dns;
pub(crate) mod guard;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cluster::{Cluster, POLL_INTERVAL, wait};
use dunlin_api::{AllocationRow, DeployBody, DeployStack, ListAllocations};
use guard::Guard;
use hickory_proto::rr::RecordType;
use serde::Serialize;

use crate::args::Demo;
use crate::command::{CommandResult, project};
use crate::failure::Failure;
use crate::render;

/// The Compose file that the demo deploys.
const COMPOSE: &str = include_str!("../../../../docs/examples/web.compose.yaml");
/// The DNS name of its service.
const NAME: &str = "web.shop.dunlin.internal";
/// The number of replicas of its service.
const REPLICAS: usize = 3;
/// The timeout for each step.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The `--json` output.
#[derive(Debug, Serialize)]
struct Report {
    ok: bool,
    nodes: usize,
    replicas: usize,
    deploy_s: f64,
    failover_s: f64,
    dns_dead_s: f64,
    dns_full_s: f64,
    killed: usize,
    moved: usize,
}

/// Prints each step with its time, or nothing with `--json`.
struct Narrator {
    start: Instant,
    silent: bool,
}

impl Narrator {
    fn print_step(&self, text: &str) {
        if !self.silent {
            // The demo continues even if standard output is closed.
            let _ignored = render::print_line(&format!("{:6.2} s  {text}", self.start.elapsed().as_secs_f64()));
        }
    }
}

pub(crate) fn run(args: &Demo) -> CommandResult {
    guard::die_on_signals()?;
    let exe = std::env::current_exe().map_err(|e| Failure::failed(format!("cannot find this binary: {e}")))?;
    let dir = std::env::temp_dir().join(format!("dunlin-demo-{}", std::process::id()));
    // The directory holds keys, so it must be new and private.
    let made = std::fs::DirBuilder::new().mode(0o700).create(&dir);
    made.map_err(|e| Failure::failed(format!("cannot create {}: {e}", dir.display())))?;
    let narrator = Narrator { start: Instant::now(), silent: args.json };
    let guard = Guard::start(&exe, &dir)?;
    let report = run_steps(args, &exe, &dir, &narrator);
    drop(guard);
    let report = report?;
    if args.json {
        render::json(&report)?;
    } else {
        narrator.print_step("stopped everything; nothing is left behind");
    }
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_steps(args: &Demo, exe: &Path, dir: &Path, narrator: &Narrator) -> Result<Report, Failure> {
    narrator.print_step(&format!("starting {} agents, each on its own address", args.nodes));
    let mut cluster = Cluster::start(exe, dir, args.nodes)?;
    for n in 0..cluster.nodes.len() {
        wait("all nodes to see each other", TIMEOUT, || cluster.sees_all_alive(n))?;
    }
    narrator.print_step("every node sees every other; there is no master");

    let deploy_s = deploy_web(&cluster, exe)?;
    let before = placement(&cluster, 0)?;
    narrator.print_step(&format!("deployed {REPLICAS} replicas in {deploy_s:.2} s: {}", list(&before)));
    let answer = wait("DNS to know all replicas", TIMEOUT, || full_everywhere(&cluster, None))?;
    narrator.print_step(&format!("every node's DNS answers {NAME} with {}", addresses(&answer.addresses)));
    narrator.print_step(&format!("GET / returns: {}", fetch(&cluster)?));

    let report = kill_and_recover(args, &mut cluster, narrator, deploy_s, &before)?;
    if args.hold {
        hold(&cluster, narrator);
    }
    Ok(report)
}

fn kill_and_recover(
    args: &Demo,
    cluster: &mut Cluster,
    narrator: &Narrator,
    deploy_s: f64,
    before: &BTreeMap<String, String>,
) -> Result<Report, Failure> {
    let victim = victim(cluster, before)?;
    let name = cluster.nodes[victim].name.clone();
    let address = cluster.nodes[victim].address;
    let killed = before.values().filter(|node| **node == name).count();
    let processes = cluster.kill(victim);
    let death = Instant::now();
    narrator.print_step(&format!(
        "kill -9 of {name}: agent, keepers and workloads, {processes} processes, {killed} replica(s)"
    ));

    let mut dead = None;
    let mut whole = None;
    let mut full = None;
    let watcher = usize::from(victim == 0);
    wait("the cluster to recover", TIMEOUT, || {
        if dead.is_none() && gone_everywhere(cluster, victim, address) {
            dead = Some(death.elapsed());
            narrator.print_step(&format!("{address} is gone from every node's DNS"));
        }
        if whole.is_none() && healthy_elsewhere(cluster, watcher, &name)? {
            whole = Some(death.elapsed());
            narrator.print_step("all replicas are healthy again on other nodes");
        }
        if whole.is_some() && full.is_none() && full_everywhere(cluster, Some(victim)).is_ok() {
            full = Some(death.elapsed());
        }
        match (dead, whole, full) {
            (Some(_), Some(_), Some(_)) => Ok(()),
            _ => Err(format!("out of DNS {dead:?}, replicas healthy {whole:?}, DNS complete {full:?}")),
        }
    })?;
    let seconds = |d: Option<Duration>| d.map_or(0.0, |d| d.as_secs_f64());
    let failover_s = seconds(whole);
    let dns_dead_s = seconds(dead);
    let dns_full_s = seconds(full);
    narrator.print_step(&format!(
        "failover {failover_s:.2} s; dead address out of DNS {dns_dead_s:.2} s; DNS complete {dns_full_s:.2} s"
    ));

    cluster.start_agent(victim)?;
    for n in 0..cluster.nodes.len() {
        wait("the killed node to come back", TIMEOUT, || cluster.sees_all_alive(n))?;
    }
    let after = placement(cluster, watcher)?;
    let moved = before.iter().filter(|(replica, node)| after.get(*replica) != Some(node)).count();
    narrator.print_step(&format!("{name} is back; {moved} replica(s) moved, {killed} had to: {}", list(&after)));
    Ok(Report {
        ok: moved == killed,
        nodes: usize::from(args.nodes),
        replicas: REPLICAS,
        deploy_s,
        failover_s,
        dns_dead_s,
        dns_full_s,
        killed,
        moved,
    })
}

fn deploy_web(cluster: &Cluster, exe: &Path) -> Result<f64, Failure> {
    let binary = exe.display().to_string();
    let variables = |key: &str| (key == "DUNLIN").then(|| binary.clone());
    let project = project::parse("docs/examples/web.compose.yaml", COMPOSE, &variables)?;
    let body = DeployBody {
        paths: BTreeMap::new(),
        stack: "shop".to_owned(),
        services: project.services,
        pulls: project.pulls,
        required_pulls: BTreeSet::new(),
        reused_builds: BTreeSet::new(),
        externals: Vec::new(),
        policies: project.policies,
        waves: None,
        options: dunlin_core::contract::DeployOptions::default(),
        ack: dunlin_core::contract::Ack::Default,
        timeout_ms: 10_000,
    };
    let start = Instant::now();
    cluster.nodes[0].client.send(DeployStack, &body, Duration::from_secs(10))?;
    wait("all replicas to be healthy", TIMEOUT, || {
        if healthy_elsewhere(cluster, 0, "")? { Ok(()) } else { Err(describe(cluster, 0)) }
    })?;
    Ok(start.elapsed().as_secs_f64())
}

fn rows(cluster: &Cluster, via: usize) -> Result<Vec<AllocationRow>, String> {
    cluster.nodes[via].client.get(ListAllocations::default()).map_err(|_| cluster.log_tail(via))
}

fn describe(cluster: &Cluster, via: usize) -> String {
    let rows = rows(cluster, via).unwrap_or_default();
    let line = |r: &AllocationRow| format!("{} {} {} {}", r.replica, r.node, r.phase, r.detail);
    rows.iter().map(line).collect::<Vec<_>>().join("; ")
}

/// Maps each ready replica to its node.
fn placement(cluster: &Cluster, via: usize) -> Result<BTreeMap<String, String>, Failure> {
    let rows = rows(cluster, via).map_err(Failure::failed)?;
    let pair = |r: &AllocationRow| (r.replica.clone(), r.node.clone());
    Ok(rows.iter().filter(|r| r.ready).map(pair).collect())
}

/// True if every replica is ready on a node other than `not_on`.
fn healthy_elsewhere(cluster: &Cluster, via: usize, not_on: &str) -> Result<bool, String> {
    let rows = rows(cluster, via)?;
    let fine: BTreeSet<&str> =
        rows.iter().filter(|r| r.ready && r.node != not_on).map(|r| r.replica.as_str()).collect();
    Ok(fine.len() == REPLICAS)
}

/// True if no surviving node's DNS answers with the address.
fn gone_everywhere(cluster: &Cluster, victim: usize, address: std::net::IpAddr) -> bool {
    let alive = cluster.nodes.iter().enumerate().filter(|(n, _)| *n != victim);
    let mut answers = alive.map(|(_, node)| dns::resolve(node.dns(), NAME, RecordType::A));
    answers.all(|found| found.is_ok_and(|f| !f.addresses.contains(&address)))
}

/// Returns one node's DNS answer, once all surviving nodes answer with every replica.
fn full_everywhere(cluster: &Cluster, victim: Option<usize>) -> Result<dns::Found, String> {
    let mut last = dns::Found::default();
    for (_, node) in cluster.nodes.iter().enumerate().filter(|(n, _)| Some(*n) != victim) {
        last = dns::resolve(node.dns(), NAME, RecordType::SRV)?;
        if last.ports.len() != REPLICAS {
            return Err(format!("{} answers with {} of {REPLICAS}", node.name, last.ports.len()));
        }
    }
    Ok(last)
}

/// Picks a node that runs a replica, preferably not the first one, which the demo talks to.
fn victim(cluster: &Cluster, placement: &BTreeMap<String, String>) -> Result<usize, Failure> {
    let busy: BTreeSet<&str> = placement.values().map(String::as_str).collect();
    let found = (1..cluster.nodes.len()).find(|n| busy.contains(cluster.nodes[*n].name.as_str()));
    found
        .or(Some(0))
        .filter(|n| busy.contains(cluster.nodes[*n].name.as_str()))
        .ok_or_else(|| Failure::failed("no node runs anything"))
}

/// Finds one replica through DNS, sends `GET /`, and returns the first three lines of the response.
fn fetch(cluster: &Cluster) -> Result<String, Failure> {
    let rows = rows(cluster, 0).map_err(Failure::failed)?;
    let failed_get = |e: std::io::Error| Failure::failed(format!("GET /: {e}"));
    let node = rows.iter().find(|r| r.ready).map(|r| r.node.clone()).unwrap_or_default();
    let host = cluster.nodes.iter().find(|n| n.name == node).ok_or_else(|| Failure::failed("no replica is ready"))?;
    let replica = rows.iter().find(|r| r.ready).map(|r| r.replica.clone()).unwrap_or_default();
    let slot = replica.rsplit('.').next().unwrap_or_default();
    let found = dns::resolve(host.dns(), &format!("{slot}.{NAME}"), RecordType::SRV).map_err(Failure::failed)?;
    let (Some(address), Some(port)) = (found.addresses.first(), found.ports.first()) else {
        return Err(Failure::failed(format!("no SRV for {slot}.{NAME}")));
    };
    let mut stream = TcpStream::connect(SocketAddr::new(*address, *port)).map_err(failed_get)?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).map_err(failed_get)?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").map_err(failed_get)?;
    let mut text = String::new();
    stream.take(4_096).read_to_string(&mut text).map_err(failed_get)?;
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok(body.lines().take(3).collect::<Vec<_>>().join(", "))
}

fn hold(cluster: &Cluster, narrator: &Narrator) {
    narrator.print_step("running until Ctrl-C; try this in another terminal:");
    for node in &cluster.nodes {
        let at = node.dns();
        narrator.print_step(&format!(
            "  {}: dunlin --data-dir {} ps     dig @{} -p {} {NAME} SRV",
            node.name,
            node.dir().display(),
            at.ip(),
            at.port()
        ));
    }
    loop {
        std::thread::sleep(POLL_INTERVAL * 1_000);
    }
}

fn list(placement: &BTreeMap<String, String>) -> String {
    placement.iter().map(|(replica, node)| format!("{replica} on {node}")).collect::<Vec<_>>().join(", ")
}

fn addresses(list: &[std::net::IpAddr]) -> String {
    let unique: BTreeSet<_> = list.iter().collect();
    unique.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
