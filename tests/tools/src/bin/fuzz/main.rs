//! A fuzzer for the stable toolchain. Its targets are wire input, DNS queries, state files and operation sequences.
//!
//! `cargo run --release -p dunlin-tools --bin fuzz -- wire|dns|disk|ops [--seconds S | --cases N] [--from CASE]`
//!
//! A case is fully determined by its number. If a case fails, the fuzzer prints the command that repeats it and exits
//! with 1. It also fails if its memory has grown since the warm-up. It has no coverage guidance. Instead it mutates
//! what real nodes send and write; docs/decisions/0020-fuzzing-on-stable.md explains why.

mod disk;
mod dns;
mod mutate;
mod ops;
mod upstream;
mod wire;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_gossip::rng::Seed;

const USAGE: &str = "usage: fuzz wire|dns|disk|ops [--seconds S | --cases N] [--from CASE]\n\
                     example: fuzz wire --seconds 600";
/// The default run time.
const SECONDS: u64 = 10;
/// The longest warm-up. Otherwise the warm-up is a tenth of the run time.
const MAX_WARM_UP: Duration = Duration::from_secs(60);
/// How much memory may grow after the warm-up. Caches fill (the forwarder keeps 10,000 answers), and allocators keep
/// what the largest case needed. A leak of 80 bytes per case exceeds this in ten minutes.
const MAX_GROWTH_MIB: u64 = 32;

/// A fuzz target: it runs the case for a seed and returns what went wrong.
type Target = fn(Seed) -> Result<(), String>;

struct Options {
    name: String,
    target: Target,
    time: Duration,
    cases: u64,
    from: u64,
}

fn parse_options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let name = arguments.next()?;
    let target: Target = match name.as_str() {
        "wire" => wire::case,
        "dns" => dns::case,
        "disk" => disk::case,
        "ops" => ops::case,
        _ => return None,
    };
    let mut options = Options { name, target, time: Duration::from_secs(SECONDS), cases: u64::MAX, from: 1 };
    while let Some(option) = arguments.next() {
        let number = arguments.next()?.parse().ok()?;
        match option.as_str() {
            "--seconds" => options.time = Duration::from_secs(number),
            "--cases" => (options.cases, options.time) = (number, Duration::MAX),
            "--from" => options.from = number,
            _ => return None,
        }
    }
    Some(options)
}

/// Runs one case, and turns a panic into an error.
fn run(target: Target, case: u64) -> Result<(), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| target(Seed(case))));
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("of an unknown kind");
        Err(format!("panic: {text}"))
    })
}

/// The resident memory of this process, if the system reports it.
fn resident_mib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? / 1_024)
}

#[allow(clippy::print_stdout, clippy::print_stderr, reason = "this program's output is its report")]
fn main() -> ExitCode {
    let Some(options) = parse_options(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let Options { name, target, time, cases, from } = options;
    // Silence the panic hook. Failures are reported below, and some libraries panic on damaged input and are caught.
    std::panic::set_hook(Box::new(|_| {}));
    let began = Instant::now();
    let mut done = 0;
    let mut slowest = (Duration::ZERO, 0);
    let mut warm = None;
    while done < cases && began.elapsed() < time {
        let case = from + done;
        let begin = Instant::now();
        let outcome = run(target, case);
        slowest = slowest.max((begin.elapsed(), case));
        if let Err(why) = outcome {
            eprintln!("{name}, case {case}: {why}\nagain: fuzz {name} --cases 1 --from {case}");
            return ExitCode::FAILURE;
        }
        done += 1;
        if warm.is_none() && began.elapsed() >= MAX_WARM_UP.min(time / 10) {
            warm = resident_mib();
        }
    }
    let grown = warm.zip(resident_mib()).filter(|(warm, now)| *now > warm + MAX_GROWTH_MIB);
    if let Some((warm, now)) = grown {
        eprintln!("{name}: the process has grown from {warm} to {now} MiB in {done} cases from {from} on");
        return ExitCode::FAILURE;
    }
    println!(
        "{name}: {done} cases from {from} on in {:.1} s, nothing found; the slowest, {}, took {:.2} s",
        began.elapsed().as_secs_f64(),
        slowest.1,
        slowest.0.as_secs_f64()
    );
    ExitCode::SUCCESS
}
