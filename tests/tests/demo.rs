//! Tests `dunlin demo`: it reports what it measured, and it leaves nothing behind whenever it is interrupted.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_tests::cluster::{TIMEOUT, processes_in, text};
use dunlin_tests::env::dunlin;
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::Value;

/// Builds a demo command that creates its temporary directory inside `dir`.
fn demo(dir: &Path) -> Command {
    let mut command = Command::new(dunlin());
    command.arg("demo").env("TMPDIR", dir).stdin(Stdio::null());
    command
}

/// Waits until neither files nor processes of a demo are left.
fn wait_for_nothing(dir: &Path, when: &str) {
    until(&format!("nothing to be left, {when}"), TIMEOUT, || {
        let files: Vec<_> = std::fs::read_dir(dir).map_err(|e| e.to_string())?.flatten().map(|e| e.path()).collect();
        let processes = processes_in(dir);
        if files.is_empty() && processes.is_empty() { Ok(()) } else { Err(format!("{files:?} {processes:?}")) }
    });
}

#[test]
fn demo_reports_its_measurements() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = demo(dir.path()).args(["--nodes", "4", "--json"]).output().expect("a demo");
    assert!(output.status.success(), "{} {}", text(&output.stdout), text(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("one document");
    assert_eq!(report["ok"], true, "{report}");
    assert_eq!(report["nodes"], 4);
    assert_eq!(report["replicas"], 3);
    assert!(report["killed"].as_u64() >= Some(1), "{report}");
    assert_eq!(report["moved"], report["killed"], "only what was killed moves: {report}");
    for time in ["deploy_s", "failover_s", "dns_dead_s", "dns_full_s"] {
        assert!(report[time].as_f64().is_some_and(|s| s > 0.0), "{time}: {report}");
    }
    wait_for_nothing(dir.path(), "after it exited");
}

#[test]
fn interrupted_demo_leaves_no_files_or_processes() {
    // Ctrl-C reaches the whole foreground group. SIGKILL reaches only the demo, which cannot handle it.
    let ends =
        [(1, Signal::SIGINT), (2, Signal::SIGKILL), (4, Signal::SIGINT), (6, Signal::SIGTERM), (7, Signal::SIGINT)];
    for (lines, signal) in ends {
        let dir = tempfile::tempdir().expect("a directory");
        let mut demo = demo(dir.path()).process_group(0).stdout(Stdio::piped()).spawn().expect("a demo");
        let stdout = BufReader::new(demo.stdout.take().expect("its output"));
        let lines_read = stdout.lines().take(lines).count();
        assert_eq!(lines_read, lines, "the demo exited early");
        let pid = Pid::from_raw(i32::try_from(demo.id()).expect("a pid"));
        if signal == Signal::SIGKILL { demo.kill() } else { killpg(pid, signal).map_err(Into::into) }
            .expect("a signal");
        demo.wait().expect("its exit status");
        wait_for_nothing(dir.path(), &format!("after {signal} at line {lines}"));
    }
}
