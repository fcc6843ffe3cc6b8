//! Breaks four hosts at random under a stream of writes, and checks dunlin's promises against ground truth.
//!
//! `cargo run --release -p dunlin-tools --bin nemesis -- [--seed N] [--rounds FIRST..LAST] [--no-writes] [ROUND...]`
//!
//! A round injects up to three faults, waits, and repairs them. The cluster is checked after the repair, and in a long
//! round before it too. The seed and a round's number fix its faults and writes, but not timing or placement. Rounds
//! such as `kill-engine:2,crash:2,long` replace the random ones, in turn.
//!
//! With `--data`, the rounds are those of [`data`] instead.

mod check;
mod damage;
mod data;
mod round;
mod truth;
mod verdict;
mod witness;
mod workload;
mod writes;

use std::fmt::Display;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use check::Checker;
use damage::Damage;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_tests::site::{self, Site};
use round::{Kind, Round};
use verdict::{Finding, observe_until_decided};
use witness::Witness;
use writes::Writes;

/// The number of hosts. Three of them vote, so a lost voter has a replacement.
const HOSTS: usize = 4;
const USAGE: &str = "usage: nemesis [--seed N] [--rounds FIRST..LAST] [--no-writes] [KIND[:HOSTS],...[,long]]...
       nemesis --data [--seed N] [--rounds FIRST..LAST] [COMMAND | FAULT | COMMAND,FAULT]...

Starts hosts on this machine and breaks them, so it needs root. The seed and a round's number fix its faults, unless you
name them. With --data, it mixes faults with an operator's commands about data.
";
/// The folder for the logs of failed rounds.
const LOGS: &str = "target/nemesis";

/// Prints a line of the report, with the time since the first one.
fn report(line: &str) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    println!("[{:5}s] {line}", START.elapsed().as_secs());
}

struct Options {
    seed: u64,
    numbers: RangeInclusive<u64>,
    has_writes: bool,
    has_data: bool,
    given: Vec<String>,
}

fn parse_options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut seed = 1;
    let mut numbers = None;
    let mut has_writes = true;
    let mut has_data = false;
    let mut given = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--seed" => seed = arguments.next()?.parse().ok()?,
            "--rounds" => {
                let range = arguments.next()?;
                let (first, last) = range.split_once("..")?;
                numbers = Some(first.parse().ok()?..=last.parse().ok()?);
            }
            "--no-writes" => has_writes = false,
            "--data" => has_data = true,
            _ => given.push(argument),
        }
    }
    let count = if given.is_empty() { 30 } else { given.len() as u64 };
    let numbers = numbers.unwrap_or(1..=count);
    let is_valid = *numbers.start() > 0 && !numbers.is_empty() && (has_writes || !has_data);
    is_valid.then_some(Options { seed, numbers, has_writes, has_data, given })
}

/// A cluster with a workload, and the rounds that can be played on it.
trait Nemesis {
    type Round: Clone + Display;

    fn can_run() -> bool;
    fn parse_round(text: &str) -> Option<Self::Round>;
    fn draw_round(seed: Seed, number: u64) -> Self::Round;
    fn start(options: &Options) -> Self;
    fn play(&mut self, round: &Self::Round, rng: &mut Rng) -> Result<(), Vec<Finding>>;
    fn site(&self) -> &Site;

    /// False if the next round needs a new cluster, although the last one has held.
    fn is_reusable(&self) -> bool {
        true
    }
}

/// A cluster that runs the workload, and all that is known about it without asking dunlin.
struct HostNemesis {
    site: Site,
    damage: Damage,
    witness: Witness,
    writes: Writes,
    homes: workload::Homes,
}

impl Nemesis for HostNemesis {
    type Round = Round;

    fn can_run() -> bool {
        site::can_run("nemesis")
    }

    fn parse_round(text: &str) -> Option<Round> {
        Round::parse(text)
    }

    fn draw_round(seed: Seed, number: u64) -> Round {
        Round::draw(seed, number)
    }

    fn start(options: &Options) -> Self {
        let mut site = Site::new(HOSTS as u8);
        for host in &mut site.hosts {
            // Only this kind of tunnel has a process that can die or hang.
            host.agent_args.extend(["--network", "user-space"].map(str::to_owned));
        }
        site.form_cluster();
        let witness = Witness::listen(&site.shared_folder().join("witness"));
        let homes = workload::deploy(&site, &witness);
        report(&format!("the workload runs; its data is on {}", workload::describe(&homes)));
        Self { site, damage: Damage::default(), witness, writes: Writes::new(options.has_writes), homes }
    }

    fn play(&mut self, round: &Round, rng: &mut Rng) -> Result<(), Vec<Finding>> {
        self.writes.begin_round(round);
        for fault in &round.faults {
            self.write_for(Duration::from_secs(rng.range(2..8)), rng);
            if fault.kind == Kind::Prune {
                // Only the volumes of stopped services are at risk.
                self.writes.stop_stores(&self.site, fault.hosts[0]);
            }
            report(&format!("  fault {fault}"));
            self.damage.inject(&mut self.site, fault, rng);
        }
        if round.is_long {
            self.write_for(round.reaction_time(), rng);
            self.check("during the faults")?;
        } else {
            self.write_for(Duration::from_secs(rng.range(0..15)), rng);
        }
        report("  repair");
        self.damage.repair(&mut self.site, rng);
        self.write_for(Duration::from_secs(rng.range(0..8)), rng);
        self.check("after the repair")?;
        // Only a running service shows its data.
        if self.writes.start_stopped_stores(&self.site) {
            self.check("with all services started")?;
        }
        report(&format!("  so far {}", self.witness.summarize()));
        Ok(())
    }

    fn site(&self) -> &Site {
        &self.site
    }
}

impl HostNemesis {
    fn write_for(&mut self, time: Duration, rng: &mut Rng) {
        // The writes get a generator of their own, because their number depends on timing.
        self.writes.run_for(time, &self.site, &self.damage, &mut Seed(rng.next_u64()).rng());
    }

    /// Ends the writes, and observes the cluster until all checks hold or one has failed for too long.
    fn check(&mut self, moment: &str) -> Result<(), Vec<Finding>> {
        self.writes.finish();
        observe_until_decided(moment, || {
            let mut findings = Checker::observe(self).check_all();
            findings.extend(self.damage.take_agent_exits(&self.site));
            findings.extend(self.witness.take_findings());
            findings
        })
    }
}

/// Saves each host's logs, and what its agent says now.
fn save_logs(site: &Site, folder: &Path) {
    fs::create_dir_all(folder).expect("a folder");
    for host in &site.hosts {
        let save = |name: &str, text: String| {
            fs::write(folder.join(format!("{}-{name}", host.name)), text).expect("a file");
        };
        save("agent.log", host.log("agent"));
        save("engine.log", host.log("engine"));
        if host.is_on() {
            let script = "for command in ps nodes conflicts 'volume ls' problems doctor; do dunlin $command; done";
            save("state.txt", host.run("timeout", &["60", "sh", "-c", script]).unwrap_or_else(|output| output));
        }
    }
}

fn print_usage() -> ExitCode {
    eprintln!("{USAGE}\nkinds, with an example of their hosts: {}", round::list_kinds());
    eprintln!("{}", data::Round::describe_words());
    ExitCode::from(2)
}

fn main() -> ExitCode {
    match parse_options(std::env::args().skip(1)) {
        Some(options) if options.has_data => play_rounds::<data::DataNemesis>(options),
        Some(options) => play_rounds::<HostNemesis>(options),
        None => print_usage(),
    }
}

fn play_rounds<N: Nemesis>(options: Options) -> ExitCode {
    let Some(given) = options.given.iter().map(|text| N::parse_round(text)).collect::<Option<Vec<_>>>() else {
        return print_usage();
    };
    if !N::can_run() {
        return ExitCode::FAILURE;
    }

    let seed = Seed(options.seed);
    let mut given = given.iter().cycle();
    let mut reusable = None;
    let mut failed = Vec::new();
    for number in options.numbers.clone() {
        let round = given.next().cloned().unwrap_or_else(|| N::draw_round(seed, number));
        report(&format!("round {number} of seed {}: {round}", options.seed));
        let mut nemesis = reusable.take().filter(N::is_reusable).unwrap_or_else(|| N::start(&options));
        match nemesis.play(&round, &mut seed.split("play").nth(number).rng()) {
            Ok(()) => {
                report(&format!("round {number} holds"));
                reusable = Some(nemesis);
            }
            Err(findings) => {
                for finding in findings {
                    report(&format!("    {:?}: {}", finding.check, finding.text));
                }
                let folder = Path::new(LOGS).join(format!("{}-{number}", options.seed));
                save_logs(nemesis.site(), &folder);
                report(&format!("round {number} FAILS: {round}; the logs are in {}", folder.display()));
                failed.push(number);
            }
        }
    }
    let count = options.numbers.count();
    report(&format!("seed {}: {} of {count} rounds hold; failed: {failed:?}", options.seed, count - failed.len()));
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
