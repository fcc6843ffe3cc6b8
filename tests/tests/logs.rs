//! Tests the times of logs on real agents: order across nodes, ranges, and the marks of restarts.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use dunlin_test_host::engine::{ContainerCleanup, Image};
use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::env::skip_test;
use dunlin_tests::wait::until;

/// The length of a time as `--timestamps` prints it.
const TIME_WIDTH: usize = 30;
/// The pipe from which a service reads, for its shell.
const PIPE: &str = "$FOLDER/$DUNLIN_SERVICE";

fn logs(node: &Node, args: &[&str]) -> String {
    let output = node.run(&[&["logs"], args].concat());
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Two services on two nodes that print each line written to their [`PIPE`]. They exit after the line `3`.
fn echoing_stack(workload: &str) -> String {
    let script = format!(
        "test -p {PIPE} || mkfifo {PIPE}; exec 0<>{PIPE}; while read n; do echo $n; [ $n != 3 ] || exit 1; done"
    );
    let script = script.replace('$', "$$");
    let service = |name: &str, node: &str| {
        let placement = format!("deploy: {{placement: {{constraints: [node.hostname=={node}]}}}}");
        format!("  {name}: {{{workload}, command: [sh, -c, '{script}'], stop_signal: SIGKILL, {placement}}}\n")
    };
    format!("services:\n{}{}", service("a", "n1"), service("b", "n2"))
}

/// Has a service print a line, and waits until its log has it.
fn print(node: &Node, service: &str, line: u32) {
    let exec = |script: &str| node.run(&["exec", service, "--", "sh", "-c", script]);
    until("the service to read", TIMEOUT, || {
        let output = exec(&format!("test -p {PIPE}"));
        if output.status.success() { Ok(()) } else { Err(text(&output.stderr)) }
    });
    // A service that exits after the line may kill this command, so a failure is no reason to write again.
    exec(&format!("echo {line} >{PIPE}"));
    until("the line", TIMEOUT, || match logs(node, &[service]) {
        log if log.ends_with(&format!("{line}\n")) => Ok(()),
        log => Err(log),
    });
}

/// Cuts the time off the mark of a restart.
fn without_restart_time(line: &str) -> &str {
    line.split_once(" at ").map_or(line, |(mark, _)| mark)
}

fn assert_logs_have_time(cluster: &Cluster, workload: &str) {
    let node = &cluster.nodes[0];
    let deployed = cluster.deploy(0, &echoing_stack(workload), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    print(node, "a", 1);
    print(node, "b", 2);
    let mut follower = node.dunlin(&["logs", "-f", "a", "b"]).stdout(Stdio::piped()).spawn().expect("logs");
    print(node, "a", 3);
    until("the restart", TIMEOUT, || match logs(node, &["shop"]) {
        log if log.contains("restarted") => Ok(()),
        log => Err(log),
    });
    print(node, "b", 4);

    let expected = ["shop/a.1 | 1", "shop/b.1 | 2", "shop/a.1 | 3", "shop/a.1 | --- restarted", "shop/b.1 | 4"];
    let merged = logs(&cluster.nodes[1], &["shop"]);
    assert_eq!(merged.lines().map(without_restart_time).collect::<Vec<_>>(), expected);
    let followed = BufReader::new(follower.stdout.take().expect("a pipe")).lines().take(expected.len());
    let followed: Vec<String> = followed.map(|line| without_restart_time(&line.expect("a line")).to_owned()).collect();
    follower.kill().and_then(|()| follower.wait()).expect("it ends");
    assert_eq!(followed[..2], expected[..2], "the existing lines come first, in order");
    assert!(expected.iter().all(|line| followed.iter().any(|found| found == line)), "{followed:?}");

    let timed = logs(node, &["-t", "--no-log-prefix", "shop"]);
    let times: Vec<&str> = timed.lines().map(|line| &line[..TIME_WIDTH]).collect();
    assert_eq!(logs(node, &["--no-log-prefix", "--since", times[1], "--until", times[2], "shop"]), "2\n3\n");
    assert_eq!(logs(node, &["-f", "--until", times[1], "b"]), "2\n");
    assert_eq!(logs(node, &["--since", "1h", "--tail", "1", "a"]), "3\n", "the tail reaches into the run before");

    assert!(node.run(&["rm", "shop"]).status.success());
    until("the replicas to be gone", TIMEOUT, || match cluster.ps(0)? {
        rows if rows.is_empty() => Ok(()),
        rows => Err(format!("{rows:?}")),
    });
    until("the times to outlive the replicas", TIMEOUT, || match logs(node, &["-pt", "--no-log-prefix", "shop"]) {
        kept if kept == timed => Ok(()),
        kept => Err(kept),
    });
}

#[test]
fn logs_of_processes_merge_by_time_and_mark_restarts() {
    let folder = tempfile::tempdir().expect("a folder");
    assert_logs_have_time(&Cluster::start(2), &format!("environment: {{FOLDER: '{}'}}", folder.path().display()));
}

#[test]
fn logs_of_containers_merge_by_time_and_mark_restarts() {
    let image = match Image::make(&[]) {
        Ok(image) => image,
        Err(why) => return skip_test("logs_of_containers_merge_by_time_and_mark_restarts", &why),
    };
    let cluster = Cluster::start(2);
    let status = cluster.nodes[0].json(&["status"]).expect("status");
    let _clean = ContainerCleanup(format!("dunlin.cluster={}", status["cluster"].as_str().expect("an id")));
    assert_logs_have_time(
        &cluster,
        &format!("image: '{}', restart: always, environment: {{FOLDER: /tmp}}", image.name),
    );
}
