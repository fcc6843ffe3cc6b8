//! Tests that run whole simulations.

mod compose;
mod determinism;
mod false_alarms;
#[cfg(debug_assertions)]
mod planted_bugs;
mod recorded;
mod reference;
mod report;
mod scenarios;
mod stories;

/// Runs `body`, which is the test called `test`, in a process of its own. A planted bug affects the whole process, and
/// would break the tests that run beside it.
#[cfg(debug_assertions)]
fn in_own_process(test: &str, body: fn()) {
    const ALONE: &str = "DUNLIN_SIM_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return body();
    }
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program's own path"));
    let output = command.args([test, "--nocapture"]).env(ALONE, "1").output().expect("this program starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains(" 1 passed;"), "{test:?} does not name exactly one test");
}
