//! Tests `dunlin compose` on hosts with real engines, and compares it with Docker Compose.

use std::fmt::Write as _;
use std::fs;

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{dunlin, has_program, skip_test};
use dunlin_tests::hosts::{self, Host, Hosts};
use dunlin_tests::wait::until;
use tempfile::TempDir;

const PROJECT: &str = include_str!("../fixtures/everyday/compose.yaml");
const COMMANDS: &str = include_str!("../fixtures/everyday/commands.txt");

/// A project's folder, with a shell in which `compose` is the program under test.
struct Shell<'a> {
    host: &'a Host,
    program: String,
    folder: TempDir,
}

impl<'a> Shell<'a> {
    fn new(host: &'a Host, program: String, project: &str) -> Self {
        let folder = TempDir::new().expect("a folder");
        fs::write(folder.path().join("compose.yaml"), project).expect("a file");
        Self { host, program, folder }
    }

    fn of_dunlin(hosts: &'a Hosts, project: &str) -> Self {
        Self::new(&hosts.all[0], format!("'{}' compose", dunlin().display()), project)
    }

    /// Runs a line. Returns its standard output followed by `? CODE` unless that is 0, and its standard error.
    fn run(&self, line: &str) -> (String, String) {
        let functions =
            format!("compose() {{ {} \"$@\"; }}; dunlin() {{ '{}' \"$@\"; }}", self.program, dunlin().display());
        let mut shell = self.host.command("bash");
        shell.args(["-o", "pipefail", "-c", &format!("{functions}\n{line}")]).current_dir(self.folder.path());
        let output = shell.output().expect("bash");
        let mut printed = text(&output.stdout);
        if let Some(code) = output.status.code().filter(|code| *code != 0) {
            let _infallible = writeln!(printed, "? {code}");
        }
        (printed, text(&output.stderr))
    }

    /// Checks the result of a line, and returns its standard error.
    fn expect(&self, line: &str, expected: &str) -> String {
        let (printed, errors) = self.run(line);
        assert_eq!(printed, expected, "{line}\n{errors}");
        errors
    }

    fn check_everyday_commands(&self) {
        let lines: Vec<&str> = COMMANDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        let mut differences = String::new();
        for step in lines.chunk_by(|_, next| !next.starts_with("$ ")) {
            let expected: String = step[1..].iter().map(|line| format!("{line}\n")).collect();
            let (printed, errors) = self.run(&step[0][2..]);
            if printed != expected {
                let _infallible = write!(differences, "\n{}\nexpected:\n{expected}got:\n{printed}{errors}", step[0]);
            }
        }
        assert!(differences.is_empty(), "{differences}");
    }
}

fn start_cluster(test: &str, count: u8) -> Option<Hosts> {
    if !has_program("jq") {
        skip_test(test, "it needs jq");
        return None;
    }
    let mut hosts = hosts::can_run(test).then(|| Hosts::new(count))?;
    hosts.import_busybox();
    hosts.form_cluster(&[], &[]);
    Some(hosts)
}

#[test]
fn everyday_commands_give_the_recorded_results_on_three_hosts() {
    let Some(hosts) = start_cluster("everyday_commands_give_the_recorded_results_on_three_hosts", 3) else { return };
    let shell = Shell::of_dunlin(&hosts, PROJECT);
    shell.check_everyday_commands();

    let (audit, _) = shell.run("dunlin audit --json");
    assert!(audit.contains("program=compose-cp"), "{audit}");
    for listing in ["program=compose-images", "program=compose-top"] {
        assert!(!audit.contains(listing), "{audit}");
    }
}

#[test]
#[ignore = "needs Docker Compose v2 or later in DUNLIN_DOCKER_COMPOSE"]
fn everyday_commands_give_the_recorded_results_under_docker_compose() {
    const TEST: &str = "everyday_commands_give_the_recorded_results_under_docker_compose";
    let Ok(program) = std::env::var("DUNLIN_DOCKER_COMPOSE") else { return skip_test(TEST, "it needs Docker Compose") };
    if hosts::can_run(TEST) {
        let hosts = Hosts::new(1);
        hosts.import_busybox();
        Shell::new(&hosts.all[0], program, PROJECT).check_everyday_commands();
    }
}

#[test]
fn run_repairs_the_unnamed_volume_of_a_stopped_database_on_another_host() {
    const DATABASE: &str = "name: shop\nservices:\n  db:\n    image: busybox\n    init: true\n    \
        volumes: [/data]\n    command: [sh, -c, 'echo rows >>/data/rows; exec sleep 9999']\n    \
        deploy: {placement: {constraints: [node.hostname==h2]}}\n";
    let Some(hosts) = start_cluster("run_repairs_the_unnamed_volume_of_a_stopped_database_on_another_host", 2) else {
        return;
    };
    let shell = Shell::of_dunlin(&hosts, DATABASE);
    shell.expect("dunlin up -d", "");
    until("the volume to have a home", TIMEOUT, || {
        let rows = hosts.all[0].json(&["volume", "ls"])?;
        if rows[0]["node"] == "h2" { Ok(()) } else { Err(rows.to_string()) }
    });
    let note = shell.expect("compose run --rm db ls /data", "");
    assert!(note.contains("stop it first"), "{note}");

    shell.expect("cd / && dunlin stop shop/db", "");
    // The command goes on only once its terminal has followed a change of size.
    let repair =
        r#"echo ready; until [ "$(busybox stty size)" = "30 90" ]; do sleep 0.1; done; echo repaired >/data/rows"#;
    let resize = "(until grep -qs ready screen; do sleep 0.1; done; stty -F /dev/tty rows 30 cols 90) &";
    let session = format!("stty rows 24 cols 80\n{resize}\n{} run --rm db sh -c '{repair}'", shell.program);
    fs::write(shell.folder.path().join("session"), session).expect("a file");
    shell.expect("timeout 120 script --quiet --flush --return --command 'sh session' screen >&2", "");
    shell.expect("compose run -d --name slow db sleep 9999", "shop/slow\n");
    for (verb, code) in [("start", 1), ("up -d", 1), ("deploy", 2), ("scale db=1", 2)] {
        let why = shell.expect(&format!("dunlin {verb}"), &format!("? {code}\n"));
        assert!(why.contains("shop/slow still uses the data"), "{why}");
    }
    // A run that has exited is no obstacle.
    shell.expect("dunlin stop db && dunlin down shop/slow && compose run db ls /data", "rows\n");
    shell.expect("dunlin start && compose exec -T db busybox head -1 /data/rows", "repaired\n");
    shell.expect("dunlin down && dunlin down -v && dunlin volume ls --json | jq length", "0\n");
}

#[test]
fn failures_end_with_1_and_a_bare_name_means_the_project_of_the_folder() {
    const IDLE: &str = "name: shop\nservices: {web: {image: busybox, init: true, command: [sleep, '9999']}}\n";
    let Some(hosts) = start_cluster("failures_end_with_1_and_a_bare_name_means_the_project_of_the_folder", 1) else {
        return;
    };
    let shell = Shell::of_dunlin(&hosts, IDLE);
    shell.expect("dunlin up -d && dunlin up -d -p blog", "");
    shell.expect("dunlin scale web=2 >&2 && dunlin services --json | jq .[].replicas_wanted", "1\n2\n");
    shell.expect("cd / && dunlin scale web=2", "? 2\n");

    // The client gets SIGINT once the command is ready for it.
    let script = r#"trap "echo handled; exit 5" INT; echo ready; while :; do sleep 0.1; done"#;
    let client =
        format!("coproc {{ exec {} run --rm web sh -c '{script}'; }}; exec 3<&$COPROC; id=$COPROC_PID", shell.program);
    shell.expect(&format!("{client}; read -r <&3; kill -INT $id; cat <&3; wait $id"), "handled\n? 5\n");

    let why = shell.expect("compose run --rm web no-such-program-at-all", "? 127\n");
    assert!(why.contains("no-such-program-at-all"), "{why}");
    shell.expect("sed -i 's/init: true/init: false/' compose.yaml", "");
    let why = shell.expect("compose run web no-such-program-at-all", "? 1\n");
    assert!(why.contains("no-such-program-at-all"), "{why}");
    shell.expect("compose ps -a --services", "web\n");

    let crashing = "services: {c: {image: busybox, restart: always, command: [sh, -c, 'exit 3'], \
        healthcheck: {test: 'exit 1'}}}";
    let why = shell.expect(&format!("echo \"{crashing}\" | dunlin up -f - -p crash --wait"), "? 1\n");
    assert!(why.contains("crash/c.1 is restarting"), "{why}");

    let why = shell.expect("sed -i 's/busybox/absent, pull_policy: never/' compose.yaml && dunlin up -d", "? 1\n");
    assert!(why.contains("absent"), "{why}");
}

#[test]
fn down_keeps_a_volume_that_was_made_by_hand_and_up_repeats_a_named_job() {
    const PROJECT: &str = "name: shop\nvolumes: {old: {name: old}, own: {}}\nservices:\n  \
        count: {image: busybox, command: [sh, -c, 'echo >>/old/runs'], volumes: [old:/old, own:/own], \
        deploy: {mode: replicated-job}}\n";
    let Some(hosts) = start_cluster("down_keeps_a_volume_that_was_made_by_hand_and_up_repeats_a_named_job", 1) else {
        return;
    };
    let shell = Shell::of_dunlin(&hosts, PROJECT);
    shell.expect("docker run --rm --network none -v old:/old busybox touch /old/runs", "");
    shell.expect("dunlin up --exit-code-from count && dunlin up --wait count", "");
    let note = shell.expect("dunlin down -v && docker volume ls -q", "old\n");
    assert!(note.contains("volume old stays"), "{note}");
    shell.expect("docker run --rm --network none -v old:/old busybox cat /old/runs | wc -l", "2\n");

    shell.expect("sed -i 's/replicated-job/global/; s/old:.old, //' compose.yaml && compose run --rm count echo", "\n");
    shell.expect("dunlin volume ls --json | jq -r .[].volume", "old\n");
}
