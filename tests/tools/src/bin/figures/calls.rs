//! One table of the calls that users make, at one and ten times the usual size, beside Compose, rsync and restic.
//!
//! Each measurement checks the outcome of its call, and panics if that is wrong. All times are in milliseconds.

mod commands;
mod data;
mod inputs;
mod table;

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dunlin_gossip::rng::Seed;
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{self, Machine};
use dunlin_tests::wait::until;
pub(crate) use table::Table;
use table::Tool;

use crate::idle::{TICKS, parse_ticks};

/// The multiples of the usual size.
pub(crate) const SIZES: [usize; 2] = [1, 10];
/// The longest wait for the outcome of a call.
const LONG: Duration = Duration::from_secs(900);

/// The settings of one pass over the rows.
#[derive(Clone, Copy)]
struct Pass {
    /// One of [`SIZES`].
    size: usize,
    seed: Seed,
    /// How often a call that changes nothing is repeated.
    runs: usize,
}

pub(crate) fn measure(is_wanted: impl Fn(&str) -> bool, sizes: &[usize], seed: u64, runs: usize) -> Table {
    let mut table = Table::new(seed);
    for &size in sizes {
        let pass = Pass { size, seed: Seed(seed), runs };
        table.begin_size(size);
        if is_wanted("commands") && site::can_run("figures of commands") {
            commands::measure(&mut table, pass);
        }
        if is_wanted("data") && site::can_run("figures of calls on data") {
            if ["rsync", "restic", "python3"].into_iter().all(has_program) {
                data::measure(&mut table, pass);
            } else {
                skip_test("figures of calls on data", "it needs rsync, restic and python3");
            }
        }
    }
    table
}

fn time(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64() * 1e3
}

/// The median time of a call that changes nothing. `is_right` judges each answer.
fn time_reads(what: &str, runs: usize, call: impl Fn() -> String, is_right: impl Fn(&str) -> bool) -> f64 {
    let mut times = Vec::new();
    for _ in 0..runs {
        let mut answer = String::new();
        times.push(time(|| answer = call()));
        assert!(is_right(&answer), "{what} has given a wrong answer: {answer:.2000}");
    }
    times.sort_by(f64::total_cmp);
    times[runs / 2]
}

/// Adds the row of a route that the page fetches. Its answer must contain `expected`.
fn measure_route(table: &mut Table, pass: Pass, host: &Machine, view: &str, route: &str, expected: &str) {
    // Some answers are complete only after the agent's first sample of usage.
    until(route, TIMEOUT, || {
        let body = fetch(host, route);
        if body.contains(expected) { Ok(()) } else { Err(body) }
    });
    let millis = time_reads(route, pass.runs, || fetch(host, route), |body| body.contains(expected));
    table.add_time(&format!("page: {view}"), Tool::Dunlin, millis);
}

/// The body of a successful answer. The stream of changes is read until its rows are complete.
fn fetch(host: &Machine, route: &str) -> String {
    let mut socket = UnixStream::connect(host.path("/var/lib/dunlin/dunlin.sock")).expect("the agent's socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    // HTTP/1.0 has no chunked encoding.
    socket.write_all(format!("GET /v1/{route} HTTP/1.0\r\n\r\n").as_bytes()).expect("a request");
    let mut reader = BufReader::new(socket);
    let mut answer = Vec::new();
    while reader.read_until(b'\n', &mut answer).expect(route) > 0 && !answer.ends_with(b"event: synced\n") {}

    let answer = text(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").expect(route);
    assert_eq!(head.split(' ').nth(1), Some("200"), "{route}: {answer}");
    body.to_owned()
}

/// The folders in `/proc` of a host's processes whose command line begins with these words. A path in the first word
/// is ignored.
fn find_processes(host: &Machine, words: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(host.path("/proc")).expect("the process table").flatten() {
        // The entry may be no process, or one that has just ended.
        let Ok(line) = fs::read_to_string(entry.path().join("cmdline")) else { continue };
        let (path, arguments) = line.split_once('\0').unwrap_or_default();
        let program = path.rsplit('/').next().unwrap_or_default();
        if [program].into_iter().chain(arguments.split('\0')).take(words.len()).eq(words.iter().copied()) {
            found.push(entry.path());
        }
    }
    found
}

/// The processor time of one daemon on each host, from the creation of the meter.
struct Meter {
    processes: Vec<PathBuf>,
    before: f64,
}

impl Meter {
    const AGENT: &[&str] = &["dunlin", "agent"];
    const ENGINE: &[&str] = &["dockerd"];

    fn start(hosts: &[Machine], daemon: &[&str]) -> Self {
        let processes: Vec<_> = hosts.iter().flat_map(|host| find_processes(host, daemon)).collect();
        assert!(processes.len() >= hosts.len(), "a host does not run {daemon:?}");
        let mut meter = Self { processes, before: 0.0 };
        meter.before = meter.read();
        meter
    }

    fn read(&self) -> f64 {
        let read_stat = |process: &PathBuf| fs::read_to_string(process.join("stat")).expect("a daemon that still runs");
        let ticks: f64 = self.processes.iter().map(|process| parse_ticks(&read_stat(process))).sum();
        ticks / TICKS * 1e3 - self.before
    }
}

/// The process of a running container of [`inputs`].
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Replica {
    /// Its service and version, as in `s000.1`.
    label: String,
    process: PathBuf,
}

/// The running containers, sorted. They come from the process table, so that asking costs no daemon any time.
fn list_replicas(hosts: &[Machine]) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for process in hosts.iter().flat_map(|host| find_processes(host, &["sleep", "86400"])) {
        let Ok(variables) = fs::read_to_string(process.join("environ")) else { continue };
        if let Some(label) = variables.split('\0').find_map(|variable| variable.strip_prefix("LABEL=")) {
            replicas.push(Replica { label: label.to_owned(), process });
        }
    }
    replicas.sort();
    replicas
}
