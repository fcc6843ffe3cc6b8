//! Tests `dunlin exec` on process workloads, from the replica's node and from another: input, output and exit.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;

use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::wait::until;
use nix::pty::{Winsize, openpty};
use nix::sys::termios::{Termios, tcgetattr};
use parking_lot::Mutex;

const STACK: &str = "services:
  web:
    command: sleep 100000
    environment: {GREETING: hello}
    stop_grace_period: 1s
";

/// Starts two nodes with one replica. Also returns the index of the node that runs it.
fn start_cluster() -> (Cluster, usize) {
    let cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, STACK, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let [rows, _] = [0, 1].map(|n| cluster.wait_ready(n, 1));
    let owner = cluster.nodes.iter().position(|node| rows[0]["node"] == node.name.as_str());
    (cluster, owner.expect("its node"))
}

/// Runs a command with `input` on its standard input.
fn run_with_input(node: &Node, args: &[&str], input: &[u8]) -> Output {
    let mut command = node.dunlin(args);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut client = command.spawn().expect("it starts");
    let mut pipe = client.stdin.take().expect("a pipe");
    std::thread::scope(|scope| {
        scope.spawn(move || pipe.write_all(input).expect("it is read"));
        client.wait_with_output().expect("its exit status")
    })
}

/// Starts an `exec` command that never exits. Returns the client and the command's process id.
fn start_endless_command(node: &Node) -> (Child, String) {
    let mut command = node.dunlin(&["exec", "web", "--", "sh", "-c", "echo $$; exec sleep 100000"]);
    let mut client = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut line = String::new();
    let pipe = client.stdout.as_mut().expect("a pipe");
    BufReader::new(pipe).read_line(&mut line).expect("its process id");
    let pid = line.trim().to_owned();
    assert!(Path::new("/proc").join(&pid).join("stat").exists(), "{line:?}");
    (client, pid)
}

fn wait_for_exit(client: &mut Child) -> ExitStatus {
    until("the client to exit", TIMEOUT, || match client.try_wait() {
        Ok(Some(status)) => Ok(status),
        other => Err(format!("{other:?}")),
    })
}

fn wait_until_gone(pid: &str) {
    until("the command to exit", TIMEOUT, || match Path::new("/proc").join(pid).exists() {
        true => Err(format!("{pid} runs")),
        false => Ok(()),
    });
}

#[test]
fn exec_runs_in_process_replica_from_any_node() {
    let (cluster, owner) = start_cluster();
    let script = "echo $GREETING $WHAT; pwd; echo oops >&2; exit 3";
    // This is more than all buffers on the way can hold.
    let much = "0123456789abcdef".repeat(250_000);
    for node in &cluster.nodes {
        let ran = node.run(&["exec", "-e", "WHAT=you", "-w", "/", "web", "--", "sh", "-c", script]);
        let result = (ran.status.code(), text(&ran.stdout), text(&ran.stderr));
        assert_eq!(result, (Some(3), "hello you\n/\n".to_owned(), "oops\n".to_owned()), "{}", node.name);
        let ran = run_with_input(node, &["exec", "-i", "shop/web.1", "cat"], much.as_bytes());
        assert!(ran.status.success(), "{}", text(&ran.stderr));
        assert!(ran.stdout == much.as_bytes(), "{} of {} bytes came back", ran.stdout.len(), much.len());
        let ran = run_with_input(node, &["exec", "-T", "web", "cat"], b"a dump");
        assert_eq!(text(&ran.stdout), "a dump", "as `docker compose exec -T` reads it");
        let ran = run_with_input(node, &["exec", "web", "cat"], b"a dump");
        assert_eq!(text(&ran.stdout), "a dump", "piped input needs no option");
        let ran = node.run(&["exec", "web", "not-there"]);
        assert_eq!(ran.status.code(), Some(127), "{}", text(&ran.stderr));
        assert!(text(&ran.stderr).contains("not-there"), "{}", text(&ran.stderr));
    }
    for node in &cluster.nodes {
        let events = node.json(&["events"]).expect("events");
        let count_events = |by: &Node| {
            let text = format!("at {} runs \"sh\" in it", by.name);
            let of_replica = events.as_array().into_iter().flatten().filter(|event| event["replica"] == "shop/web.1");
            of_replica.filter(|event| event["text"].as_str().is_some_and(|message| message.ends_with(&text))).count()
        };
        assert_eq!(count_events(node), 1, "the node that got the request reports it: {events}");
        assert_eq!(count_events(&cluster.nodes[1 - owner]), 1, "the node that runs the replica reports it: {events}");
        assert!(!events.to_string().contains("oops"), "arguments may hold secrets: {events}");
    }
}

#[test]
fn exec_gets_all_of_a_redirected_file_or_fails() {
    let (cluster, owner) = start_cluster();
    let node = &cluster.nodes[owner];
    let mut dump = tempfile::tempfile().expect("a file");
    dump.write_all(b"header\nrows\n").and_then(|()| dump.seek(SeekFrom::Start(7))).expect("a dump");
    let cat = |input: File| node.dunlin(&["exec", "web", "cat"]).stdin(input).output().expect("it starts");

    assert_eq!(text(&cat(dump.try_clone().expect("a duplicate descriptor")).stdout), "rows\n");
    assert_eq!(dump.stream_position().expect("its position"), 7, "a shell loop over the file would end early");
    let unreadable = cat(File::open("/").expect("a folder"));
    assert_eq!(unreadable.status.code(), Some(1), "{}", text(&unreadable.stderr));
}

#[test]
fn exec_leaves_a_short_pipe_to_the_shell_and_passes_on_all_of_a_long_one() {
    let (cluster, owner) = start_cluster();
    let dunlin = cluster.nodes[1 - owner].dunlin(&[]);
    let sh = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).arg(dunlin.get_program()).args(dunlin.get_args());
        let ran = shell.output().expect("it starts");
        assert!(ran.status.success(), "{script}: {}", text(&ran.stderr));
        text(&ran.stdout)
    };

    assert_eq!(sh(r#"seq 3 | while read n; do "$0" "$@" exec web echo $n; done"#), "1\n2\n3\n");
    assert_eq!(sh(r#"seq 3 | { "$0" "$@" exec -i web cat; echo rest; cat; }"#), "1\n2\n3\nrest\n");
    assert_eq!(sh(r#"{ echo 1; sleep 0.3; echo 2; } | "$0" "$@" exec web cat"#), "1\n2\n");
    for source in ["true", "head -c 65536 /dev/zero", "seq 500000", "for n in $(seq 20000); do echo $n; done"] {
        assert_eq!(sh(&format!(r#"{source} | "$0" "$@" exec web cksum"#)), sh(&format!("{source} | cksum")));
    }
    assert_eq!(sh(r#"yes | "$0" "$@" exec web echo unread"#), "unread\n");
    assert_eq!(sh(r#""$0" "$@" exec web cat <&-; "$0" "$@" exec web cat 0>/dev/null"#), "", "closed, and nohup's");
}

#[test]
fn run_refuses_the_name_of_a_service_and_warns_of_unread_input() {
    let cluster = Cluster::start(1);
    let project = tempfile::tempdir().expect("a folder");
    let compose = "services: {echo: {image: 'tool:${TAG:?}', profiles: [tools]}, web: {image: web}}";
    std::fs::write(project.path().join("compose.yaml"), compose).expect("a file");
    let run = |args: &[&str], input: Stdio| {
        let mut command = cluster.nodes[0].dunlin(&[&["run", "--rm"], args].concat());
        command.current_dir(project.path()).stdin(input).output().expect("it starts")
    };

    let deployed = cluster.nodes[0].run(&["run", "--detach", "--stack", "shop", "--name", "db", "--", "true"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));

    for service in ["echo", "web", "shop/db", "shop/db.1"] {
        let refused = run(&[service, "hello"], Stdio::null());
        let message = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(2), "{message}");
        assert!(message.contains(&format!("`dunlin compose run {service}`")), "{message}");
        assert!(message.contains(&format!("`dunlin run -- {service}`")), "{message}");
    }
    let on_host = run(&["--", "echo", "hello"], Stdio::null());
    assert_eq!(text(&on_host.stdout), "hello\n");
    assert!(!text(&on_host.stderr).contains("standard input"), "{}", text(&on_host.stderr));
    let with_input = run(&["true"], File::open(project.path().join("compose.yaml")).expect("a file").into());
    assert!(with_input.status.success(), "{}", text(&with_input.stderr));
    assert!(text(&with_input.stderr).contains("does not get standard input"), "{}", text(&with_input.stderr));
}

#[test]
fn exec_is_killed_when_client_or_replica_stops() {
    let (cluster, owner) = start_cluster();
    let other = &cluster.nodes[1 - owner];
    let (mut client, pid) = start_endless_command(other);
    client.kill().expect("SIGKILL");
    client.wait().expect("its exit status");
    wait_until_gone(&pid);

    let (mut client, pid) = start_endless_command(other);
    let removed = other.run(&["rm", "shop"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert_eq!(wait_for_exit(&mut client).code(), Some(137));
    wait_until_gone(&pid);
    let refused = other.run(&["exec", "web", "true"]);
    assert!(refused.status.code().is_some_and(|code| code == 1 || code == 2), "{}", text(&refused.stderr));
}

#[test]
fn exec_forwards_terminal_size_and_keys() {
    let (cluster, owner) = start_cluster();
    let size = Winsize { ws_row: 33, ws_col: 99, ws_xpixel: 0, ws_ypixel: 0 };
    let pty = openpty(&size, None::<&Termios>).expect("a terminal");
    let mode = || tcgetattr(&pty.slave).expect("its mode").local_flags;
    let end = || Stdio::from(pty.slave.try_clone().expect("a duplicate descriptor"));
    let before = mode();
    let mut command = cluster.nodes[1 - owner].dunlin(&["exec", "web", "sh", "-c", "stty size; exec sleep 100000"]);
    let mut client = command.stdin(end()).stdout(end()).stderr(end()).spawn().expect("it starts");
    let mut keys = File::from(pty.master);
    let mut screen = keys.try_clone().expect("a duplicate descriptor");
    let shown = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&shown);
    std::thread::spawn(move || {
        let mut piece = [0; 256];
        while let Ok(count @ 1..) = screen.read(&mut piece) {
            sink.lock().extend_from_slice(&piece[..count]);
        }
    });
    until("the command to print the terminal's size", TIMEOUT, || {
        let shown = text(&shown.lock());
        if shown.contains("33 99") { Ok(()) } else { Err(shown) }
    });
    assert!(mode() != before, "the terminal is in raw mode, so Ctrl-C is passed on");
    keys.write_all(b"\x03").expect("a key");
    assert_eq!(wait_for_exit(&mut client).code(), Some(130));
    assert_eq!(mode(), before);
}
