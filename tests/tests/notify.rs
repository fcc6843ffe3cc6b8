//! Tests `dunlin notify` with real agents and an HTTP receiver on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::wait::until;
use parking_lot::Mutex;
use serde_json::Value;

/// The secret part of each URL.
const TOKEN: &str = "s3cr3t-t0ken";

/// A request that the receiver got.
#[derive(Clone, Debug)]
struct Received {
    /// The request line and the headers, in lower case.
    head: String,
    body: String,
}

/// An HTTP server. It answers with the statuses that it was given, and then with 200.
struct Receiver {
    address: String,
    accepted: Arc<Mutex<Vec<Received>>>,
}

impl Receiver {
    fn start(first_statuses: &'static [u16]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address").to_string();
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&accepted);
        let statuses = first_statuses.iter().copied().chain(std::iter::repeat(200));
        std::thread::spawn(move || {
            for (stream, status) in listener.incoming().flatten().zip(statuses) {
                let mut reader = BufReader::new(&stream);
                let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let head = lines.collect::<Vec<_>>().join("\n").to_lowercase();
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let mut body = String::new();
                reader.take(length.unwrap_or(0)).read_to_string(&mut body).expect("the body");
                if status == 200 {
                    log.lock().push(Received { head, body });
                }
                let size = TOKEN.len();
                let _gone =
                    write!(&stream, "HTTP/1.1 {status} X\r\nlocation: /\r\ncontent-length: {size}\r\n\r\n{TOKEN}");
            }
        });
        Self { address, accepted }
    }

    fn url(&self) -> String {
        format!("http://{}/{TOKEN}", self.address)
    }

    fn accepted(&self) -> Vec<Received> {
        self.accepted.lock().clone()
    }

    fn wait_for(&self, count: usize) -> Vec<Received> {
        until(&format!("{count} requests"), TIMEOUT, || {
            let accepted = self.accepted();
            if accepted.len() >= count { Ok(accepted) } else { Err(format!("{accepted:?}")) }
        })
    }
}

/// Runs `dunlin notify`, checks its exit code and that it keeps the URL secret, and returns its output.
fn notify(node: &Node, code: i32, words: &str) -> String {
    let output = node.run(&["notify"].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{words}: {printed}");
    assert!(!printed.contains(TOKEN), "{printed}");
    printed
}

/// Checks that no file in a node's data directory, including its log, has the secret part of a URL.
fn assert_no_url_on_disk(node: &Node) {
    for entry in std::fs::read_dir(&node.dir).expect("the data directory").flatten() {
        let content = std::fs::read(entry.path()).unwrap_or_default();
        assert!(!text(&content).contains(TOKEN), "{}", entry.path().display());
    }
}

fn parse(request: &Received) -> Value {
    serde_json::from_str(&request.body).expect("JSON")
}

#[test]
fn death_and_return_of_the_sending_node_are_told_once() {
    let mut cluster = Cluster::start(3);
    let receiver = Receiver::start(&[503]);
    let pulse = Receiver::start(&[]);
    notify(&cluster.nodes[0], 0, &format!("add {} --after 1s", receiver.url()));
    notify(&cluster.nodes[0], 0, &format!("add {} --heartbeat 1s", pulse.url()));
    let sender = until("the first heartbeat", TIMEOUT, || {
        let rows = cluster.nodes[0].json(&["notify", "ls"])?;
        cluster.nodes.iter().position(|node| rows[0]["sender"] == *node.name).ok_or_else(|| rows.to_string())
    });
    let name = cluster.nodes[sender].name.clone();
    let survivor = (sender + 1) % 3;

    cluster.kill_node(sender);
    let began = parse(&receiver.wait_for(1)[0]);
    assert_ne!(began["node"], *name);
    assert_eq!(began["problems"][0]["reason"], "node-down", "{began}");
    assert_eq!(began["problems"][0]["subject"], *name);
    pulse.wait_for(pulse.accepted().len() + 1);

    cluster.start_agent(sender);
    let ended = parse(&receiver.wait_for(2)[1]);
    assert_eq!(ended["problems"][0]["state"], "resolved", "{ended}");
    assert_eq!(ended["problems"][0]["id"], began["problems"][0]["id"]);
    until("nothing to be left to send", TIMEOUT, || {
        let row = &cluster.nodes[survivor].json(&["notify", "ls"])?[1];
        if row["state"] == "ok" && row["open"] == 0 && row["waiting"] == 0 { Ok(()) } else { Err(row.to_string()) }
    });
    assert_eq!(receiver.accepted().len(), 2);
    cluster.nodes.iter().for_each(assert_no_url_on_disk);
}

#[test]
fn each_format_is_tested_and_no_url_is_shown_also_after_a_rotation() {
    let mut cluster = Cluster::start(1);
    let receiver = Receiver::start(&[]);
    let node = &cluster.nodes[0];
    notify(node, 2, "test");
    for format in ["ntfy", "slack", "discord"] {
        notify(node, 0, &format!("add {} --format {format}", receiver.url()));
    }
    notify(node, 0, &format!("add http://ann:p%77@{}/{TOKEN}", receiver.address));
    assert!(notify(node, 0, "ls").contains(&format!("http://{}/...", receiver.address)));
    notify(node, 0, "ls --json");
    for refused in ["add URL", "add URL --name URL", "add URL --name a --after 0s", "add xURL", "rm URL", "test URL"] {
        notify(node, 2, &refused.replace("URL", &receiver.url()));
    }

    // After the restart, the agent has only the key of the new CA.
    assert!(node.run(&["ca", "rotate"]).status.success());
    notify(node, 0, &format!("add {} --name moved", Receiver::start(&[302]).url()));
    cluster.kill_agent(0);
    cluster.start_agent_with(0, &[("DUNLIN_LOG", "info,ureq=trace")]);
    cluster.wait_for_all_alive();
    let node = &cluster.nodes[0];
    for name in ["ntfy", "slack", "discord", "webhook"] {
        notify(node, 0, &format!("test {name}"));
    }
    let [ntfy, slack, discord, webhook] = &receiver.accepted()[..] else { panic!("{:?}", receiver.accepted()) };
    assert!(ntfy.head.contains("\nx-title: dunlin "), "{ntfy:?}");
    assert_eq!(ntfy.body, "n1 can send to the target ntfy.");
    assert_eq!(parse(slack)["mrkdwn"], false);
    assert!(discord.head.starts_with(&format!("post /{TOKEN}?wait=true ")), "{discord:?}");
    assert!(webhook.head.contains("\nauthorization: basic yw5uonb3"), "{webhook:?}");
    assert_eq!(parse(webhook)["test"], true);

    assert!(notify(node, 1, "test").contains("moved: the test from n1 failed: it answers 302 Found"));
    notify(node, 0, "rm moved");
    notify(node, 0, "test");
    assert_no_url_on_disk(node);
}
