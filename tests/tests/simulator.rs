//! Tests the simulator as users run it: the tutorial, interrupts, and a simulation of a running cluster.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Output, Stdio};

use dunlin_tests::cluster::{Cluster, text};
use dunlin_tests::env::dunlin;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Runs a shell command in `folder`, with the binary under test first on `PATH`.
fn shell(line: &str, folder: &Path) -> Output {
    let beside = dunlin().parent().expect("the program lies in a folder").display().to_string();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(folder).env("PATH", format!("{beside}:{path}"));
    command.output().expect("a shell")
}

/// The first code block of this language in a page.
fn block<'a>(page: &'a str, kind: &str) -> &'a str {
    let rest = page.split_once(&format!("```{kind}\n")).expect("a block").1;
    rest.split_once("```").expect("the block's end").0
}

#[test]
fn zone_tutorial_commands_behave_as_documented() {
    let page = include_str!("../../docs/src/tutorial-zone.md");
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("compose.yaml"), block(page, "yaml")).expect("a file");
    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert!(commands.len() > 7, "{commands:?}");
    for line in commands {
        let (line, code) = line.split_once(" # exits 1").map_or((line, 0), |(line, _)| (line, 1));
        let output = shell(line, folder.path());
        let printed = format!("{line}: {}\n{}", text(&output.stdout), text(&output.stderr));
        assert_eq!(output.status.code(), Some(code), "{printed}");
        if code == 1 {
            assert!(printed.contains("BROKEN limits") && printed.contains("dark: "), "{printed}");
            assert!(!printed.contains("20 of 20"), "only some seeds lose both replicas: {printed}");
        }
    }
    let page = std::fs::read_to_string(folder.path().join("out/report.html")).expect("the report");
    assert!(page.contains("crash-hosts") && page.contains("Every promise was kept"), "{page:.300}");
}

/// `dunlin sim run long.yaml` in the background. Its standard output goes to `run.json`.
struct LongRun {
    child: Child,
    stderr: BufReader<ChildStderr>,
}

impl LongRun {
    fn start(folder: &Path, seeds: &str) -> Self {
        let mut child = Command::new(dunlin())
            .args(["sim", "run", "long.yaml", "--json", "--report", "out", "--seeds", seeds])
            .current_dir(folder)
            .stdout(File::create(folder.join("run.json")).expect("a file"))
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let stderr = BufReader::new(child.stderr.take().expect("a pipe"));
        Self { child, stderr }
    }

    /// Reads standard error up to the first line that contains `part`, and returns that line.
    fn wait_for_line(&mut self, part: &str) -> String {
        let mut lines = (&mut self.stderr).lines().map_while(Result::ok);
        lines.find(|line| line.contains(part)).unwrap_or_else(|| panic!("it ended without printing {part:?}"))
    }

    fn send(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).expect("it runs");
    }
}

impl Drop for LongRun {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _status = self.child.wait();
    }
}

#[test]
fn long_run_logs_progress_and_reports_after_a_signal() {
    let scenario = "name: x\nabout: y\nhosts: 100\nstart: running\nservices: [{name: web, replicas: 3}]\n\
                    settle: 30s\nend: 600000s\n";
    // Several seeds give an array, even if only one has begun.
    for (signal, seeds, pointer) in [(Signal::SIGINT, "1..1", ""), (Signal::SIGTERM, "1..9", "/0")] {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("long.yaml"), scenario).expect("a file");
        let mut run = LongRun::start(folder.path(), seeds);
        let progress = run.wait_for_line("real time");
        assert!(!progress.contains(['\x1b', '\r']), "{progress:?}");
        run.send(signal);
        assert_eq!(run.child.wait().expect("it exits").code(), Some(130));

        let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect("it was written");
        let document: Value = serde_json::from_str(&read("run.json")).expect("nothing but JSON");
        let outcome = document.pointer(pointer).expect("an outcome");
        assert_eq!(outcome["interrupted"], true, "{document}");
        let at = outcome["simulated_s"].as_f64().expect("a time");
        assert!(read("out/report.html").contains(&format!("Seed 1 was interrupted at {at:.3} s")));
        let compared = shell("dunlin sim compare out run.json", folder.path());
        assert!(text(&compared.stderr).contains("an interrupted run"), "{compared:?}");
    }
}

#[test]
fn second_ctrl_c_ends_a_run_that_cannot_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    assert!(shell("mkfifo long.yaml", folder.path()).status.success());
    let mut run = LongRun::start(folder.path(), "1..1");
    // This returns once the command opens its scenario, which never arrives.
    let _writer = File::create(folder.path().join("long.yaml")).expect("the pipe");
    run.send(Signal::SIGINT);
    run.wait_for_line("a second Ctrl-C");
    run.send(Signal::SIGINT);
    assert_eq!(run.child.wait().expect("it exits").code(), Some(130));
}

#[test]
fn sim_from_cluster_mirrors_running_cluster() {
    let cluster = Cluster::start(3);
    for (node, zone) in [("n1", "attic"), ("n2", "attic"), ("n3", "cellar")] {
        let label = format!("zone={zone}");
        let output = cluster.nodes[0].run(&["node", "label", node, &label, "disk=ssd"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    let compose = "services:
  web:
    command: ${DUNLIN} hello
    environment: {PASSWORD: very-secret}
    ports: [{target: 8080, name: http}]
    deploy:
      replicas: 3
      placement: {constraints: [node.labels.disk == ssd], preferences: [{spread: node.labels.zone}]}
      resources: {reservations: {cpus: '0.05', memory: 8M}}
    x-dunlin: {healthcheck: {http: {port: http, path: /health}, interval: 500ms}}
  agent:
    command: ${DUNLIN} hello
    deploy: {mode: global, resources: {reservations: {cpus: '0.05', memory: 8M}}}
";
    let output = cluster.deploy(0, compose, &["--wait", "--ack", "all"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let rows = cluster.wait_ready(0, 6);
    let output = cluster.nodes[1].run(&["node", "taint", "n2", "gpu=yes"]);
    assert!(output.status.success(), "{}", text(&output.stderr));

    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("cluster.sim.yaml").display().to_string();
    let row = cluster.nodes[1].json(&["sim", "from-cluster", "--kill-zone", "cellar", "--out", &file]).expect("a row");
    assert_eq!((&row["nodes"], &row["zones"]["b"]), (&Value::from(3), &Value::from("cellar")), "{row}");
    assert_eq!(row["left_out"], serde_json::json!([]), "every agent has reported its round trips");
    let written = std::fs::read_to_string(&file).expect("the scenario");
    for part in [
        "name: \"n3\", zone: b",
        "\"disk\":\"ssd\"",
        "node.labels.disk",
        "crash-hosts: zone-b",
        "\"Global\"",
        "taints: [\"gpu=yes:no-schedule\"]",
        // Both agents in the attic measured the path between them, which gives two round trips and not one.
        "a-b: [",
        "half of 2 round trips, as agents measured them",
    ] {
        assert!(written.contains(part), "no {part}: {written}");
    }
    assert!(!written.contains("very-secret") && !written.contains("hello"), "{written}");
    // The simulation places replicas where they run in the cluster.
    let nodes = ["n1", "n2", "n3"];
    let place = |slot: u32| {
        let row = rows.iter().find(|row| row["replica"] == format!("shop/web.{slot}").as_str())?;
        nodes.iter().position(|node| row["node"] == *node)
    };
    let on: Vec<usize> = (1..=3).filter_map(place).collect();
    assert!(on.len() == 3 && written.contains(&format!("on: {on:?}")), "{on:?}: {written}");
    assert!(written.contains("name: agent, replicas: 0, on: ["), "each node has one, also the tainted: {written}");

    let again = cluster.nodes[1].run(&["sim", "from-cluster", "--out", &file]);
    assert_eq!(again.status.code(), Some(2), "an existing file is not overwritten: {}", text(&again.stderr));
    let unknown = cluster.nodes[1].run(&["sim", "from-cluster", "--kill-zone", "roof", "--out", &file, "--force"]);
    assert!(unknown.status.code() == Some(2) && text(&unknown.stderr).contains("attic, cellar"), "{unknown:?}");
    let report = folder.path().join("out").display().to_string();
    let outcome = cluster.nodes[1]
        .json(&["sim", "from-cluster", "--kill", "n1", "--out", &file, "--force", "--run", "--report", &report])
        .expect("it runs");
    assert_eq!(outcome["violations"], serde_json::json!([]), "{outcome}");
    assert_eq!((&outcome["nodes"], &outcome["replicas"], &outcome["moves_minimum"]), (&3.into(), &6.into(), &1.into()));
    assert!(outcome["failover_s"]["max"].is_f64(), "{outcome}");
}
