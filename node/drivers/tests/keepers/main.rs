//! Tests of the drivers with real keepers and guards. This program also acts as those (`keepers keep --dir D`), so it
//! needs no other binary but has its own `main`.

#[allow(dead_code, reason = "the other tests of containers need the rest")]
#[path = "../../src/tests/docker/host.rs"]
mod host;
mod leased_containers;
mod processes;
#[path = "../../src/tests/docker/proxy.rs"]
mod proxy;

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let first = args.next();
    if first.as_deref() == Some("keep") {
        let code = dunlin_drivers::keeper::main(args);
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    let filter = first.filter(|word| !word.starts_with('-')).unwrap_or_default();
    let mut passed = 0;
    let mut failed = 0;
    let mut filtered = 0;
    for (module, tests) in [("processes", processes::TESTS), ("leased_containers", leased_containers::TESTS)] {
        for (name, test) in tests {
            let name = format!("{module}::{name}");
            if !name.contains(&filter) {
                filtered += 1;
                continue;
            }
            let begun = Instant::now();
            let ended = catch_unwind(test);
            println!("test {name} ... {} ({:?})", if ended.is_ok() { "ok" } else { "FAILED" }, begun.elapsed());
            match ended {
                Ok(()) => passed += 1,
                Err(_) => failed += 1,
            }
        }
    }

    // `.ci/test` reads this line, which has the form of the standard harness.
    let (result, code) = if failed == 0 { ("ok", ExitCode::SUCCESS) } else { ("FAILED", ExitCode::FAILURE) };
    println!(
        "\ntest result: {result}. {passed} passed; {failed} failed; 0 ignored; 0 measured; {filtered} filtered out"
    );
    code
}

/// True if a process has locked some of its memory.
fn has_locked_memory(pid: impl std::fmt::Display) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("VmLck:") && !line.ends_with(" 0 kB"))
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(test);
}
