//! Compares the DNS server with NSD and Knot under load: CPU per query, latency at half load, and memory.
//!
//! The server has one core and dnsperf the other. dnsperf saturates first, so the benchmark compares the cost per query
//! and not the throughput. The servers take turns, so that background load affects all of them.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dunlin_gossip::rng::Seed;
use dunlin_tests::cluster::{TIMEOUT, kill9, processes_in, text};
use dunlin_tests::env::{dunlin, has_program};
use dunlin_tests::wait::watch_until;
use tempfile::TempDir;

use crate::idle::{TICKS, status_line, ticks};
use crate::report::Figure;
use crate::sleep;

/// The length of each load run, in seconds.
const SPAN: u32 = 6;
/// The number of queries in dnsperf's input file.
const QUERIES: usize = 50_000;
const FEW: u32 = 1_000;
const MANY: u32 = 100_000;
const CHANGES: u32 = 50;

/// The server to measure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Dunlin { names: u32, changes: u32 },
    Nsd,
    Knot,
}

/// A server pinned to the first core. Dropping it kills the server.
struct Server {
    folder: TempDir,
    child: Child,
    at: SocketAddr,
    names: u32,
}

impl Drop for Server {
    fn drop(&mut self) {
        processes_in(self.folder.path()).into_iter().for_each(kill9);
        let _ended = self.child.wait();
    }
}

impl Server {
    fn start(kind: Kind) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let port =
            UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr()).expect("a port").port();
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let dir = folder.path();
        let mut command = Command::new("taskset");
        command.args(["-c", "0"]);
        let names = match kind {
            Kind::Dunlin { names, changes } => {
                command.arg(dunlin()).args(["dns", "bench-server", "--listen", &at.to_string()]);
                command.args(["--names", &names.to_string(), "--changes-per-s", &changes.to_string()]);
                names
            }
            Kind::Nsd => {
                command.args(["nsd", "-d", "-c", &nsd(dir, port)]);
                FEW
            }
            Kind::Knot => {
                command.args(["knotd", "-c", &knot(dir, port)]);
                FEW
            }
        };
        // The server's processes are found by their working directory.
        let child = command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let server = Self { child: child.expect("taskset"), at, names, folder };
        watch_until("the server to answer for its last name", TIMEOUT, || is_up(at, names));
        server
    }

    /// The user and system time of all the server's processes, in seconds.
    fn cpu_seconds(&self) -> f64 {
        processes_in(self.folder.path()).into_iter().map(ticks).sum::<f64>() / TICKS
    }

    fn resident_mib(&self) -> f64 {
        let of = |pid| status_line(pid, "RssAnon") / 1_024.0;
        processes_in(self.folder.path()).into_iter().map(of).sum()
    }

    /// Runs dnsperf against the server with the extra arguments `more`, and returns its output.
    fn load(&self, more: &[&str]) -> String {
        let questions = self.folder.path().join("questions");
        let mut rng = Seed(1).rng();
        let mut lines = String::new();
        for _ in 0..QUERIES {
            let _infallible = writeln!(lines, "s{}.default.dunlin.internal A", rng.below(self.names.into()));
        }
        std::fs::write(&questions, lines).expect("a file");
        let mut command = Command::new("taskset");
        command.args(["-c", "1", "dnsperf", "-s", "127.0.0.1", "-p", &self.at.port().to_string(), "-c", "4", "-d"]);
        command.arg(&questions).args(["-l", &SPAN.to_string()]).args(more);
        let output = command.stdin(Stdio::null()).output().expect("dnsperf");
        assert!(output.status.success(), "dnsperf: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Returns the CPU microseconds per query, and the queries per second.
    fn cost(&self) -> (f64, f64) {
        let before = self.cpu_seconds();
        let output = self.load(&[]);
        let completed = number(&output, "Queries completed:");
        assert!(number(&output, "Queries lost:") <= completed / 1_000.0, "{output}");
        ((self.cpu_seconds() - before) / completed * 1e6, number(&output, "Queries per second:"))
    }

    /// The 99th percentile of latency in milliseconds, at the given query rate.
    fn p99(&self, per_second: f64) -> f64 {
        let output = self.load(&["-v", "-Q", &format!("{per_second:.0}")]);
        let answers = output.lines().filter(|line| line.starts_with("> "));
        let mut times: Vec<f64> = answers.filter_map(|line| line.split(' ').next_back()?.parse().ok()).collect();
        times.sort_by(f64::total_cmp);
        times.get(times.len() * 99 / 100).map_or(f64::INFINITY, |seconds| seconds * 1e3)
    }
}

/// Parses the number that follows a label in dnsperf's output.
fn number(output: &str, word: &str) -> f64 {
    let line = output.lines().find_map(|line| line.trim().strip_prefix(word));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN)
}

fn is_up(at: SocketAddr, names: u32) -> Result<(), String> {
    let ask = || -> std::io::Result<bool> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        let mut query = vec![1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in [&format!("s{}", names - 1), "default", "dunlin", "internal"] {
            query.push(u8::try_from(label.len()).unwrap_or(0));
            query.extend_from_slice(label.as_bytes());
        }
        query.extend_from_slice(&[0, 0, 1, 0, 1]);
        socket.send_to(&query, at)?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer)?;
        Ok(length > 12 && answer[3] & 15 == 0 && answer[7] == 1)
    };
    match ask() {
        Ok(true) => Ok(()),
        Ok(false) => Err("another answer".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Writes the zone file for NSD and Knot, and returns its path.
fn zone(dir: &Path) -> String {
    let mut lines = "dunlin.internal. 1 IN SOA ns.dunlin.internal. h.dunlin.internal. 1 60 10 600 1\n\
                     dunlin.internal. 1 IN NS ns.dunlin.internal.\nns.dunlin.internal. 1 IN A 127.0.0.1\n"
        .to_owned();
    for n in 0..FEW {
        let [_, _, c, d] = n.to_be_bytes();
        let _infallible = writeln!(lines, "s{n}.default.dunlin.internal. 1 IN A 10.0.{c}.{d}");
    }
    write(dir, "zone", &lines)
}

fn write(dir: &Path, name: &str, lines: &str) -> String {
    let file = dir.join(name);
    std::fs::write(&file, lines).expect("a file");
    file.display().to_string()
}

fn nsd(dir: &Path, port: u16) -> String {
    let zone = zone(dir);
    let folder = dir.display();
    let lines = format!(
        "server:\n  ip-address: 127.0.0.1@{port}\n  server-count: 1\n  username: \"\"\n  chroot: \"\"\n  database: \"\"\n  \
         pidfile: \"{folder}/pid\"\n  xfrdfile: \"{folder}/xfrd\"\n  zonelistfile: \"{folder}/list\"\n  zonesdir: \"{folder}\"\n  \
         xfrdir: \"{folder}\"\n  rrl-ratelimit: 0\nremote-control:\n  control-enable: no\nzone:\n  name: dunlin.internal\n  zonefile: {zone}\n"
    );
    write(dir, "nsd.conf", &lines)
}

fn knot(dir: &Path, port: u16) -> String {
    let zone = zone(dir);
    let folder = dir.display();
    let lines = format!(
        "server:\n  rundir: {folder}\n  listen: 127.0.0.1@{port}\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n\
         database:\n  storage: {folder}\nzone:\n  - domain: dunlin.internal\n    file: {zone}\n    zonefile-sync: -1\n    \
         journal-content: none\n"
    );
    write(dir, "knot.conf", &lines)
}

/// Measures all DNS figures over `runs` rounds.
pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    if !has_program("dnsperf") || !has_program("taskset") {
        eprintln!("skipped: dns, which needs dnsperf and taskset");
        return Vec::new();
    }
    let few = Kind::Dunlin { names: FEW, changes: 0 };
    let many = Kind::Dunlin { names: MANY, changes: CHANGES };
    let mut kinds = vec![(few, "1,000 names"), (many, "100,000 names, 50 changes a second")];
    let others = [(Kind::Nsd, "NSD, 1,000 names", "nsd"), (Kind::Knot, "Knot, 1,000 names", "knotd")];
    let sbin = |program: &str| has_program(program) || Path::new("/usr/sbin").join(program).is_file();
    kinds.extend(others.into_iter().filter(|(.., program)| sbin(program)).map(|(kind, what, _)| (kind, what)));
    let servers: Vec<Server> = kinds.iter().map(|(kind, _)| Server::start(*kind)).collect();
    sleep(Duration::from_secs(2));
    let mut costs = vec![Vec::new(); servers.len()];
    let mut latencies = vec![Vec::new(); servers.len()];
    let mut ratios = Vec::new();
    let mut beside_peers = Vec::new();
    for _ in 0..runs {
        let mut load = f64::INFINITY;
        for (server, costs) in servers.iter().zip(&mut costs) {
            let (cost, per_second) = server.cost();
            costs.push(cost);
            load = load.min(per_second);
        }
        let round: Vec<f64> = costs.iter().filter_map(|costs| costs.last().copied()).collect();
        ratios.push(round[1] / round[0]);
        beside_peers.extend(round[2..].iter().copied().reduce(f64::min).map(|better| round[0] / better));
        for (server, latencies) in servers.iter().zip(&mut latencies) {
            latencies.push(server.p99(load / 2.0));
        }
    }
    let resident = servers[1].resident_mib();
    let mut figures: Vec<Figure> = kinds
        .iter()
        .zip(costs)
        .map(|((_, what), costs)| {
            Figure::new(&format!("DNS, processor for a question: {what}"), "us", [None, None], costs)
        })
        .collect();
    figures.push(Figure::new("the second of these to the first", "", [Some(1.1), None], ratios));
    if !beside_peers.is_empty() {
        figures.push(Figure::new("the first of these to the better peer", "", [Some(1.0), None], beside_peers));
    }
    for ((kind, what), latencies) in kinds.iter().zip(latencies) {
        // NSD and Knot have no goal. They show what this machine can do.
        let goal = matches!(kind, Kind::Dunlin { .. }).then_some(1.0);
        figures.push(Figure::new(&format!("DNS, p99 at half that load: {what}"), "ms", [goal, None], latencies));
    }
    // 100 MB.
    figures.push(Figure::new("DNS, 100,000 endpoints: own memory", "MiB", [Some(95.3), None], vec![resident]));
    figures
}
