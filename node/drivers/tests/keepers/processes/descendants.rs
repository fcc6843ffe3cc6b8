//! Stopping a process whose children do the work.

use super::*;

/// A server that saves its data on SIGTERM, but only once its parent (`$2`) is gone.
const SERVER: &str = r#"trap 'while kill -0 $2 2>/dev/null; do sleep 0.01; done; sleep 0.2; echo $1 saved; exit' TERM
echo $1 up; while :; do sleep 0.01; done"#;

pub(super) async fn children_get_the_signal_and_the_grace_period() {
    let mut host = Host::new().await;
    let server = host.dir.join("server.sh");
    std::fs::write(&server, SERVER).unwrap();
    let server = server.display();
    host.run(1, &format!("sh {server} child $$ & setsid sh {server} daemon $$ & wait")).await;
    host.wait_for_log("child up").await;
    host.wait_for_log("daemon up").await;
    // The grace period exceeds the test's timeout: the exit must be reported as soon as the last child exits.
    host.stop("SIGTERM", 10 * TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(15));
    let log = host.log(None).await;
    assert!(log.contains("child saved"), "{log}");
    assert!(log.contains("daemon saved"), "{log}");
}

pub(super) async fn child_that_ignores_the_signal_is_killed_after_the_grace_period() {
    let mut host = Host::new().await;
    host.run(1, "echo main $$; sh -c 'trap \"\" TERM; echo deaf $$; while :; do sleep 0.01; done' & wait").await;
    host.wait_for_log("deaf").await;
    let log = host.log(None).await;
    let main = pid_in(&log, "main");
    let deaf = pid_in(&log, "deaf");
    host.stop("SIGTERM", 10 * TIMEOUT);
    until_true("the main process to end", TIMEOUT, async || !Path::new("/proc").join(&main).exists()).await;
    assert!(runs(&deaf));
    host.stop("SIGTERM", Duration::from_millis(50));
    assert_eq!(host.exit(1).await, Exit::Signal(15));
    assert!(!runs(&deaf));
}
