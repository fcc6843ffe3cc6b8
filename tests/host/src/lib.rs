//! Detects what the test machine offers, and records each test that is skipped because something is missing.
//!
//! Tests of every package use this one, so it depends on none of them.

pub mod engine;
pub mod wait;

use std::fs::OpenOptions;
use std::io::Write as _;

/// Reports in one line that a test is skipped, and why. CI collects these lines in the file that `DUNLIN_LEFT_OUT`
/// names, and fails if there are any.
///
/// # Panics
/// If that file cannot be written, because CI would then pass by mistake.
pub fn skip_test(test: &str, why: &str) {
    println!("skipped: {test}: {why}");
    if let Some(path) = std::env::var_os("DUNLIN_LEFT_OUT") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        // One write of one line, because tests run side by side and a reason can be the output of a program.
        let line = format!("{test}: {}\n", why.trim().replace('\n', " "));
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        assert!(written.is_ok(), "cannot record a skipped test: {written:?}");
    }
}
