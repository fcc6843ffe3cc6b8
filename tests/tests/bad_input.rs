//! Bad input causes one clear error that names the place and the remedy. Nothing is half applied and no agent stops.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{dunlin, has_program, skip_test};
use dunlin_tests::wait::until;
use serde_json::Value;
use tempfile::TempDir;

fn assert_refused(output: &Output, code: i32, parts: &[&str]) {
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr} {}", text(&output.stdout));
    for part in parts {
        assert!(stderr.contains(part), "no {part:?} in: {stderr}");
    }
}

fn run_dunlin(args: &[&str]) -> Output {
    Command::new(dunlin()).args(args).env_remove("DUNLIN_TOKEN").stdin(Stdio::null()).output().expect("dunlin runs")
}

#[test]
fn invalid_compose_file_changes_nothing() {
    let cluster = Cluster::start(1);
    let cases = [
        ("services:\n  web:\n    command: a\n    volumes: [x]\n", vec![".yaml:4:5", "volumes"]),
        ("services:\n  web:\n    comand: a\n", vec![".yaml:3:5", "comand", "command"]),
        ("services:\n  web:\n    command: a\n    deploy: {replicas: many}\n", vec!["4:", "replicas"]),
        ("services:\n  web:\n    command: a\n    ports: ['80:80', '80:81']\n", vec!["4:", "80"]),
        (
            "services:\n  web:\n    command: a\n    deploy:\n      placement:\n        constraints: [node.labels.disk == ssd, node.labels.disk == hdd]\n",
            vec![".yaml:6:", "node.labels.disk"],
        ),
    ];
    for (compose, parts) in cases {
        assert_refused(&cluster.deploy(0, compose, &[]), 2, &parts);
        assert_eq!(cluster.nodes[0].json(&["services"]), Ok(serde_json::json!([])), "half applied: {compose}");
    }
    // A service that a future node could run is accepted with a warning, and stays pending.
    let waits = "services:\n  web:\n    command: sleep 9\n    deploy:\n      placement:\n        constraints: [node.labels.disk == ssd]\n";
    assert_refused(&cluster.deploy(0, waits, &[]), 0, &["shop/web", "nearest miss", "node.labels.disk==ssd"]);
}

#[test]
fn bad_token_or_data_directory_is_rejected() {
    let cluster = Cluster::start(1);
    let seed = format!("{}:7400", cluster.nodes[0].address);
    let token = cluster.nodes[0].json(&["token", "create", "--label", "t"]).expect("a token");
    let token = token["token"].as_str().expect("its text").to_owned();
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().display().to_string();
    let bind = format!("{}:7499", cluster.nodes[0].address);
    let dns = format!("{}:7498", cluster.nodes[0].address);
    let agent = |more: &[&str]| {
        let mut args = vec!["--data-dir", &path, "agent", "--bind", &bind, "--dns", &dns, "--name", "x"];
        args.extend_from_slice(more);
        run_dunlin(&args)
    };
    assert_refused(&agent(&[]), 2, &["dunlin init", "--join"]);
    let flipped: String =
        token.chars().enumerate().map(|(i, c)| if i == 20 { if c == 'A' { 'B' } else { 'A' } } else { c }).collect();
    assert_refused(&agent(&["--join", &seed, "--token", &flipped]), 2, &["token"]);
    assert_refused(&agent(&["--join", &seed]), 2, &["--token"]);

    let id = cluster.nodes[0].json(&["token", "ls"]).expect("tokens");
    for row in id.as_array().expect("rows") {
        let removed = cluster.nodes[0].run(&["token", "rm", row["id"].as_str().expect("an id")]);
        assert!(removed.status.success(), "{}", text(&removed.stderr));
    }
    assert_refused(&agent(&["--join", &seed, "--token", &token]), 1, &["token"]);
    let events = text(&cluster.nodes[0].run(&["events"]).stdout);
    assert!(events.contains("trust") && events.contains("token"), "an event at the host: {events}");

    // The cluster's own directory, but another agent holds it.
    let first = cluster.nodes[0].dir.display().to_string();
    assert_refused(
        &run_dunlin(&["--data-dir", &first, "agent", "--bind", &bind, "--dns", &dns]),
        1,
        &["another agent"],
    );
    // An address in use.
    let made = run_dunlin(&["--data-dir", &path, "init", "--name", "y"]);
    assert!(made.status.success(), "{}", text(&made.stderr));
    assert_refused(&run_dunlin(&["--data-dir", &path, "agent", "--bind", &seed, "--dns", &dns]), 1, &[&seed, "in use"]);
    // A second init.
    assert_refused(&run_dunlin(&["--data-dir", &path, "init"]), 1, &["already"]);
    assert!(cluster.nodes[0].json(&["status"]).is_ok(), "the agent keeps running");
}

/// Creates a token that is valid for one second. It uses the API, because the command line's minimum is an hour.
fn short_token(cluster: &Cluster) -> Value {
    let mut socket = UnixStream::connect(cluster.nodes[0].dir.join("dunlin.sock")).expect("the socket");
    let request = "POST /v1/tokens HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 11\r\n\r\n{\"ttl_s\":1}";
    socket.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    let (_, body) = answer.split_once("\r\n\r\n").expect("a body");
    serde_json::from_str(body).expect("a document")
}

#[test]
fn expired_token_is_rejected() {
    let cluster = Cluster::start(1);
    let token = short_token(&cluster);
    let expires = token["expires_ms"].as_u64().expect("its expiry");
    until("the token to expire", TIMEOUT, || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(|e| e.to_string())?.as_millis();
        if now > u128::from(expires) { Ok(()) } else { Err(format!("{now} of {expires}")) }
    });
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let seed = format!("{}:7400", cluster.nodes[0].address);
    let token_text = token["token"].as_str().expect("its text");
    let own = |port: u16| format!("{}:{port}", cluster.nodes[0].address);
    let data_dir = data.display().to_string();
    let args =
        ["--data-dir", &data_dir, "agent", "--bind", &own(7499), "--dns", &own(7498), "--join", &seed, "--token"];
    let joined = run_dunlin(&[&args[..], &[token_text]].concat());
    assert_refused(&joined, 1, &["expired", "dunlin token create"]);
    assert!(!data.join("keys/cluster").exists() && !data.join("state.redb").exists(), "nothing half joined");
    let nodes = cluster.nodes[0].json(&["nodes"]).expect("nodes");
    assert_eq!(nodes.as_array().map(Vec::len), Some(1));
}

/// Tries to join the cluster with a token, and asserts that the join fails with these words.
fn assert_join_refused(cluster: &Cluster, token: &str, words: &[&str]) {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data").display().to_string();
    let address = cluster.nodes[0].address;
    let seed = format!("{address}:7400");
    let own = |port: u16| format!("{address}:{port}");
    let args =
        ["--data-dir", &data, "agent", "--bind", &own(7499), "--dns", &own(7498), "--join", &seed, "--token", token];
    assert_refused(&run_dunlin(&args), 1, words);
}

#[test]
fn used_up_and_revoked_tokens_are_rejected() {
    let mut cluster = Cluster::start(2);
    let made = cluster.nodes[0].json(&["token", "create", "--uses", "1", "--label", "one"]).expect("a token");
    let id = made["id"].as_str().expect("an id");
    let token = made["token"].as_str().expect("its text");
    cluster.set_token(token);
    cluster.add_node();
    cluster.wait_for_all_alive();
    let row = || {
        let rows = cluster.nodes[0].json(&["token", "ls"])?;
        let row = rows.as_array().into_iter().flatten().find(|row| row["id"] == id).cloned();
        row.ok_or_else(|| format!("{rows}"))
    };
    until("its use to be counted", TIMEOUT, || match row()? {
        row if (row["used"].as_u64(), row["uses"].as_u64()) == (Some(1), Some(1)) => Ok(()),
        row => Err(format!("{row}")),
    });
    let table = text(&cluster.nodes[0].run(&["token", "ls"]).stdout);
    assert!(table.contains("1 of 1"), "{table}");
    assert_join_refused(&cluster, token, &["was already used once", "dunlin token create"]);
    let removed = cluster.nodes[0].run(&["token", "rm", id]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert_join_refused(&cluster, token, &["unknown or was revoked", "dunlin token create"]);
    assert_refused(&cluster.nodes[0].run(&["token", "create", "--uses", "0"]), 2, &["--uses"]);
    assert_refused(&cluster.nodes[0].run(&["token", "create", "--uses", "2", "--hours", "721"]), 2, &["720 hours"]);
}

#[test]
fn agent_survives_garbage_on_its_sockets() {
    let cluster = Cluster::start(2);
    let socket = UdpSocket::bind((cluster.nodes[0].address, 0)).expect("a socket");
    for first in [0x00, 0x20, 0x40, 0x80, 0xc0, 0xff] {
        for length in [1, 20, 60, 1_200, 9_000] {
            let mut datagram = vec![0x5a; length];
            datagram[0] = first;
            socket.send_to(&datagram, (cluster.nodes[0].address, 7400)).expect("a datagram");
        }
    }
    let dns = (cluster.nodes[0].address, 7453);
    for length in [0, 1, 11, 12, 13, 40, 512, 4_096] {
        for byte in [0x00, 0x5a, 0xc0, 0xff] {
            socket.send_to(&vec![byte; length], dns).expect("a datagram");
            let mut stream = TcpStream::connect(dns).expect("DNS over TCP");
            stream.set_write_timeout(Some(Duration::from_secs(5))).expect("a timeout");
            let _refused_early = stream.write_all(&vec![byte; length]);
        }
    }
    for junk in [vec![b'x'; 1 << 20], b"GET /v1/status HTTP/9.9\r\n\r\n".to_vec(), vec![0; 64], b"\r\n\r\n".to_vec()] {
        let mut stream = UnixStream::connect(cluster.nodes[0].dir.join("dunlin.sock")).expect("the socket");
        stream.set_write_timeout(Some(Duration::from_secs(5))).expect("a timeout");
        let _refused_early = stream.write_all(&junk);
    }
    cluster.wait_for_all_alive();
    let name = format!("{}.node.dunlin.internal", cluster.nodes[0].name);
    if has_program("dig") {
        assert_eq!(cluster.dig(0, &name, "A"), [cluster.nodes[0].address.to_string()], "names are answered");
    } else {
        skip_test("agent_survives_garbage_on_its_sockets", "its last check needs dig");
    }
}

#[test]
fn usage_errors_are_reported_without_an_agent() {
    assert_refused(&run_dunlin(&["ps", "--no-such-option"]), 2, &["--no-such-option"]);
    assert_refused(&run_dunlin(&["scale", "web"]), 2, &["SERVICE=N"]);
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().display().to_string();
    assert_refused(&run_dunlin(&["--data-dir", &path, "ps"]), 1, &["no agent answers", "dunlin agent"]);
    assert!(text(&run_dunlin(&["--help"]).stdout).contains("dunlin demo"));
}
