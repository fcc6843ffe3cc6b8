//! Detects what the test machine offers, and records each test that is skipped because something is missing.
//!
//! Tests of every package use this one, so it depends on none of them.

pub mod engine;
pub mod wait;

use std::fs::OpenOptions;
use std::io::Write as _;

// This package names it only for its features.
use regex_syntax as _;

/// True under `.ci/test` without `--full`.
fn is_quick_run() -> bool {
    std::env::var_os("DUNLIN_QUICK_TESTS").is_some()
}

/// True if the present test, which needs root, is skipped because only the quick tests run. Those are the same for
/// root, whose machine may lack programs such as `ip` and `nft`.
#[must_use]
pub fn skips_root_test() -> bool {
    let is_quick = is_quick_run();
    if is_quick {
        skip_test(std::thread::current().name().unwrap_or_default(), "tests as root: `.ci/test --full` runs them");
    }
    is_quick
}

/// Reports in one line that a test is skipped, and why. CI collects these lines in the file that `DUNLIN_LEFT_OUT`
/// names, and fails if there are any.
///
/// # Panics
/// If that file cannot be written, because CI would then pass by mistake.
pub fn skip_test(test: &str, why: &str) {
    println!("skipped: {test}: {why}");
    if let Some(path) = std::env::var_os("DUNLIN_LEFT_OUT") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        // `.ci/test` counts the names, and only that of the harness's thread is unique.
        let thread = std::thread::current();
        let test = thread.name().filter(|name| name.contains("::")).unwrap_or(test);
        // One write of one line, because tests run side by side and a reason can be the output of a program.
        let line = format!("{test}: {}\n", why.trim().replace('\n', " "));
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        assert!(written.is_ok(), "cannot record a skipped test: {written:?}");
    }
}
