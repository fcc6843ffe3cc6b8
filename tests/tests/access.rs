//! Users and their roles over TLS: every route, the ways out of a stack, removals and the audit log.

mod containers;

use std::io::{BufRead as _, BufReader, Write as _, read_to_string};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::wait::until;
use serde_json::{Value, json};

/// The role that each route needs. `read-all` is `read` without `--stacks`.
const ROLES: &str = include_str!("access/roles.txt");
const SHOP: &str = "
services:
  web:
    command: [sh, -c, 'echo hello; exec sleep 100000', hush]
    environment: {PASSWORD: hush}
    labels: {key: hush}
";

/// The JSON of `dunlin user add`.
pub(crate) struct User(Value);

impl User {
    /// Turns access on, and adds a user with these arguments.
    pub(crate) fn add(node: &Node, args: &str) -> Self {
        assert_eq!(node.json(&["access", "on"]).unwrap()["warnings"], json!([]));
        Self(node.json(&["user", "add"].into_iter().chain(args.split(' ')).collect::<Vec<_>>()).unwrap())
    }

    pub(crate) fn field(&self, name: &str) -> &str {
        self.0[name].as_str().expect(name)
    }

    /// Prepares a request such as `GET /v1/me`.
    fn curl(&self, node: &Node, request: &str) -> Command {
        let (method, path) = request.split_once(' ').expect("a method");
        let mut curl = Command::new("curl");
        curl.args([
            "-skN",
            "--noproxy",
            "*",
            "--pinnedpubkey",
            &format!("sha256//{}", self.field("pin")),
            "-X",
            method,
        ]);
        curl.args(["--oauth2-bearer", self.field("token"), &format!("https://{}:7443{path}", node.address)]);
        curl
    }

    fn call(&self, node: &Node, request: &str, body: &str) -> String {
        let body = if body.is_empty() { &[][..] } else { &["-d", body] };
        text(&self.curl(node, request).args(body).output().expect("curl").stdout)
    }

    /// The code with which the agent refuses a request, or else an empty text.
    fn refusal(&self, node: &Node, request: &str, body: &str) -> String {
        let answer: Value = serde_json::from_str(&self.call(node, request, body)).expect(request);
        answer["reason"].as_str().unwrap_or_default().to_owned()
    }

    /// The stream of changes up to its first consistent state.
    fn read_changes(&self, node: &Node) -> String {
        let mut curl = self.curl(node, "GET /v1/changes").stdout(Stdio::piped()).spawn().expect("curl");
        let lines = BufReader::new(curl.stdout.take().unwrap()).lines().map_while(Result::ok);
        let rows = lines.take_while(|line| line != "event: synced").collect();
        curl.kill().and_then(|()| curl.wait()).expect("it ends");
        rows
    }
}

fn list_routes() -> Vec<(&'static str, &'static str)> {
    ROLES.lines().filter_map(|line| line.rsplit_once(' ')).collect()
}

#[test]
fn each_route_is_allowed_or_refused_for_each_role_as_stated() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let admin = User::add(node, "boss --role admin");
    let document: Value = serde_json::from_str(&admin.call(node, "GET /v1/openapi.json", "")).unwrap();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let route = format!("{} {path}", method.to_uppercase());
            assert!(list_routes().iter().any(|(stated, _)| *stated == route), "state the role of {route} in roles.txt");
        }
    }
    let users: [(User, &[&str]); 5] = [
        (User(json!({"pin": admin.0["pin"], "token": "none"})), &[]),
        (User::add(node, "a --role read --stacks shop"), &["read"]),
        (User::add(node, "b --role read"), &["read", "read-all"]),
        (User::add(node, "c --role deploy --stacks shop"), &["read", "deploy"]),
        (admin, &["read", "read-all", "deploy", "admin"]),
    ];
    for (user, roles) in users {
        for (route, needed) in list_routes() {
            // The router reads this parameter after it has checked the role, so an allowed request changes nothing.
            let answer = user.call(node, &format!("{}?at_least=x", route.replace("{id}", "x")), "");
            let refusal = if roles.is_empty() { "unauthenticated" } else { "denied" };
            let expected = if roles.contains(&needed) { "bad-request" } else { refusal };
            assert!(answer.contains(&format!(r#""kind":"{expected}""#)), "{roles:?} {route}: {answer}");
        }
    }
}

#[test]
fn refusal_that_leaves_a_body_unread_announces_the_end_of_its_connection() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let admin = User::add(node, "boss --role admin");
    let stranger = User(json!({"pin": admin.0["pin"], "token": "none"}));
    let ends = |user: &User, request: &str, body: &[&str]| {
        let output = user.curl(node, request).args(["--http1.1", "--include"]).args(body).output().expect("curl");
        text(&output.stdout).contains("connection: close")
    };
    // The body never arrives.
    let unsent = ["-H", "content-length: 2"];
    assert!(ends(&admin, "POST /v1/rollouts?at_least=x", &unsent));
    assert!(ends(&stranger, "POST /v1/rollouts", &unsent));
    assert!(!ends(&admin, "GET /v1/nodes?at_least=x", &[]));
}

/// Many clients, such as Python's, read no response unless they could send their whole request.
#[test]
fn client_can_send_the_rest_of_a_refused_request() {
    let cluster = Cluster::start(1);
    let body = vec![b' '; 1 << 20];
    for start in ["POST /v1/rollouts?at_least=x HTTP/1.1", "POST /v1/rollouts HTTP/1.1\r\nbad name: x"] {
        let mut socket = UnixStream::connect(cluster.nodes[0].dir.join("dunlin.sock")).expect("the socket");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let head = format!("{start}\r\ncontent-length: {}\r\n\r\n", body.len());
        socket.write_all(head.as_bytes()).expect("the head");

        let response = read_to_string(&socket).expect("the response");
        assert!(response.starts_with("HTTP/1.1 400"), "{response}");
        socket.write_all(&body).expect(start);
        socket.write_all(&body.repeat(32)).expect_err("a long upload ends early");
    }
}

#[test]
fn reader_sees_no_secret_and_a_user_of_another_stack_sees_nothing_of_it() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    assert!(cluster.deploy(0, SHOP, &[]).status.success());
    let allocation = cluster.wait_ready(0, 1)[0]["id"].as_str().unwrap().to_owned();
    let read_all = |user: &User, query: &str| {
        let reads = list_routes().into_iter().filter(|(route, _)| route.starts_with("GET") && !route.contains('{'));
        let reads = reads.filter(|(route, _)| !route.ends_with("changes") && !route.ends_with("json"));
        let answers = reads.map(|(route, _)| user.call(node, &format!("{route}?{query}"), ""));
        answers.filter(|answer| !answer.starts_with(r#"{"error""#)).collect::<String>() + &user.read_changes(node)
    };
    let named = format!("service=shop/web&stack=shop&replica=web.1&of=shop&allocation={allocation}");
    let seen = read_all(&User::add(node, "ann --role read"), &named);
    assert!(seen.contains(r#""PASSWORD":"***""#) && seen.contains("hello"), "{seen}");
    assert!(!seen.contains("hush"), "{seen}");

    let other = User::add(node, "bob --role deploy --stacks blog");
    let seen = read_all(&other, &named) + &read_all(&other, "service=web&replica=shop/web.1");
    assert!(!seen.contains("shop") && !seen.contains("hello"), "{seen}");
    let body = json!({"stack": "shop", "service": "shop/web", "services": ["shop/web"], "replicas": 0, "order": "pause",
        "allocation": allocation, "command": ["id"]});
    let own = User::add(node, "eve --role deploy --stacks shop");
    for route in ["remove", "services/remove", "scale", "stop", "start", "restart", "rollouts", "exec"] {
        let refusal = |user: &User| user.refusal(node, &format!("POST /v1/{route}"), &format!("{body}\n"));
        assert_eq!(refusal(&other), "other-stack", "{route}");
        assert_eq!(refusal(&own), "needs-admin", "{route} on a process of the host");
    }
    assert!(!read_all(&own, &named).contains("hush"));
    assert_eq!(own.refusal(node, "POST /v1/nodes/order", r#"{"node": "n7"}"#), "role-too-low");
    let audit = until("the refused order's entry", TIMEOUT, || {
        Some(node.json(&["audit"])?.to_string()).filter(|it| it.contains("node=n7")).ok_or_else(String::new)
    });
    assert!(!audit.contains("hush"));
}

#[test]
fn login_outlasts_a_new_authority_and_its_removal_ends_streams_on_another_node() {
    let mut cluster = Cluster::start(3);
    let ann = User::add(&cluster.nodes[0], "ann --role read");
    let boss = User::add(&cluster.nodes[0], "boss --role admin");
    let authority = cluster.nodes[0].json(&["ca", "rotate"]).unwrap()["to"].take();
    until("all nodes to drop the old CA", TIMEOUT, || {
        let trust = cluster.nodes[1].json(&["status"])?["trust"].take();
        if trust["authority"] == authority && trust["authorities"] == 1 { Ok(()) } else { Err(trust.to_string()) }
    });
    cluster.kill_agent(1);
    cluster.start_agent(1);
    let wait_for = |node: &Node, wanted: &str| {
        until(wanted, TIMEOUT, || {
            Some(boss.call(node, "GET /v1/me", "")).filter(|it| it.contains(wanted)).ok_or_else(String::new)
        })
    };
    wait_for(&cluster.nodes[1], "boss");

    let streams = ["--http1.1", "--http2"].map(|version| {
        let mut curl =
            ann.curl(&cluster.nodes[1], "GET /v1/changes").arg(version).stdout(Stdio::piped()).spawn().unwrap();
        assert_eq!(BufReader::new(curl.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(), "event: reset");
        curl
    });
    cluster.nodes[0].json(&["user", "rm", "ann"]).unwrap();
    for mut curl in streams {
        until("the stream to end", TIMEOUT, || curl.try_wait().unwrap().ok_or_else(String::new));
    }
    assert_eq!(ann.refusal(&cluster.nodes[1], "GET /v1/me", ""), "not-logged-in");
    let users = cluster.nodes[1].json(&["user", "ls"]).unwrap().to_string();
    assert!(users.contains("boss") && !users.contains("ann"), "{users}");

    let new_key = r#"{"on": true, "new_key": true}"#;
    assert_eq!(boss.refusal(&cluster.nodes[0], "POST /v1/access", new_key), "invalid-access-request");
    cluster.kill_node(1);
    cluster.kill_node(2);
    let last = &cluster.nodes[0];
    wait_for(last, r#""cut_off":true"#);
    assert_eq!(boss.refusal(last, "POST /v1/ca/rotate", ""), "cut-off");
    last.json(&["access", "off"]).unwrap();
    until("the port to close", TIMEOUT, || {
        std::net::TcpStream::connect((last.address, 7443)).err().ok_or_else(String::new)
    });
}

#[test]
fn node_whose_port_is_taken_is_reported_and_listens_once_it_is_free() {
    let cluster = Cluster::start(2);
    let holder = std::net::TcpListener::bind((cluster.nodes[1].address, 7443)).unwrap();
    let warnings = cluster.nodes[0].json(&["access", "on"]).unwrap()["warnings"].to_string();
    assert!(warnings.contains("n2 does not listen: port 7443"), "{warnings}");
    assert!(!cluster.nodes[0].run(&["access", "status"]).status.success());
    drop(holder);
    until("both nodes to listen", TIMEOUT, || cluster.nodes[0].json(&["access", "status"]));
}
