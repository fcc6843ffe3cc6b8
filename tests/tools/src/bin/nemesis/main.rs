//! Breaks four hosts at random under a stream of writes, and checks dunlin's promises against ground truth.
//!
//! `cargo run --release -p dunlin-tools --bin nemesis -- [--seed N] [--rounds FIRST..LAST] [--no-writes] [ROUND...]`
//!
//! A round injects up to three faults, waits, and repairs them. The cluster is checked after the repair, and in a long
//! round before it too. The seed and a round's number fix its faults and writes, but not timing or placement. Rounds
//! such as `kill-engine:2,crash:2,long` replace the random ones, in turn.

mod check;
mod damage;
mod round;
mod truth;
mod verdict;
mod witness;
mod workload;
mod writes;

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
use verdict::{Finding, Verdict};
use witness::Witness;
use writes::Writes;

/// The number of hosts. Three of them vote, so a lost voter has a replacement.
const HOSTS: usize = 4;
const USAGE: &str = "usage: nemesis [--seed N] [--rounds FIRST..LAST] [--no-writes] [KIND[:HOSTS],...[,long]]...";
/// After this time, a series of observations reports what it waits for.
const SLOW: Duration = Duration::from_secs(30);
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
    given: Vec<Round>,
}

fn parse_options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut seed = 1;
    let mut numbers = None;
    let mut has_writes = true;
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
            round => given.push(Round::parse(round)?),
        }
    }
    let count = if given.is_empty() { 30 } else { given.len() as u64 };
    let numbers = numbers.unwrap_or(1..=count);
    (*numbers.start() > 0 && !numbers.is_empty()).then_some(Options { seed, numbers, has_writes, given })
}

/// A cluster that runs the workload, and all that is known about it without asking dunlin.
struct Nemesis {
    site: Site,
    damage: Damage,
    witness: Witness,
    writes: Writes,
    homes: workload::Homes,
}

impl Nemesis {
    fn start(has_writes: bool) -> Self {
        let mut site = Site::new(HOSTS as u8);
        for host in &mut site.hosts {
            // Only this kind of tunnel has a process that can die or hang.
            host.agent_args = vec!["--network".to_owned(), "user-space".to_owned()];
        }
        site.form_cluster();
        let witness = Witness::listen(&site.shared_folder().join("witness"));
        let homes = workload::deploy(&site, &witness);
        report(&format!("the workload runs; its data is on {}", workload::describe(&homes)));
        Self { site, damage: Damage::default(), witness, writes: Writes::new(has_writes), homes }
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
        Ok(())
    }

    fn write_for(&mut self, time: Duration, rng: &mut Rng) {
        // The writes get a generator of their own, because their number depends on timing.
        self.writes.run_for(time, &self.site, &self.damage, &mut Seed(rng.next_u64()).rng());
    }

    /// Ends the writes, and observes the cluster until all checks hold or one has failed for too long.
    fn check(&mut self, moment: &str) -> Result<(), Vec<Finding>> {
        self.writes.finish();
        let start = Instant::now();
        let mut verdict = Verdict::default();
        loop {
            let mut findings = Checker::observe(self).check_all();
            findings.extend(self.damage.take_agent_exits(&self.site));
            findings.extend(self.witness.take_findings());
            if let Some(finding) = findings.first().filter(|_| start.elapsed() > SLOW) {
                report(&format!("    still waiting: {:?}: {}", finding.check, finding.text));
            }
            if let Some(result) = verdict.add(start.elapsed(), findings) {
                let outcome = if result.is_ok() { "hold" } else { "FAIL" };
                report(&format!("  the checks {outcome} {moment}, after {} s", start.elapsed().as_secs()));
                return result;
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// Saves each host's logs, and what its agent says now.
    fn save_logs(&self, folder: &Path) {
        fs::create_dir_all(folder).expect("a folder");
        for (n, host) in self.site.hosts.iter().enumerate() {
            let save = |name: &str, text: String| {
                fs::write(folder.join(format!("{}-{name}", host.name)), text).expect("a file");
            };
            save("agent.log", host.log("agent"));
            save("engine.log", host.log("engine"));
            if self.damage.has_agent(n) {
                let script =
                    "for command in ps nodes conflicts doctor; do timeout 20 dunlin $command 2>&1 || true; done";
                save("state.txt", host.sh(script));
            }
        }
    }
}

fn main() -> ExitCode {
    let Some(options) = parse_options(std::env::args().skip(1)) else {
        eprintln!("{USAGE}\nkinds, with an example of their hosts: {}", round::list_kinds());
        return ExitCode::from(2);
    };
    if !site::can_run("nemesis") {
        return ExitCode::FAILURE;
    }
    let seed = Seed(options.seed);
    let mut given = options.given.iter().cycle();
    let mut reusable = None;
    let mut failed = Vec::new();
    for number in options.numbers.clone() {
        let round = given.next().cloned().unwrap_or_else(|| Round::draw(seed, number));
        report(&format!("round {number} of seed {}: {round}", options.seed));
        let mut nemesis = reusable.take().unwrap_or_else(|| Nemesis::start(options.has_writes));
        match nemesis.play(&round, &mut seed.split("play").nth(number).rng()) {
            Ok(()) => {
                report(&format!("round {number} holds; so far {}", nemesis.witness.summarize()));
                reusable = Some(nemesis);
            }
            Err(findings) => {
                for finding in findings {
                    report(&format!("    {:?}: {}", finding.check, finding.text));
                }
                let folder = Path::new(LOGS).join(format!("{}-{number}", options.seed));
                nemesis.save_logs(&folder);
                report(&format!("round {number} FAILS: {round}; the logs are in {}", folder.display()));
                failed.push(number);
            }
        }
    }
    let count = options.numbers.count();
    report(&format!("seed {}: {} of {count} rounds hold; failed: {failed:?}", options.seed, count - failed.len()));
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
