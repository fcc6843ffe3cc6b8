//! Runs the files in `docs/examples/monitoring` with a real nginx and Prometheus against real agents.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::wait::until;
use serde_json::Value;

fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/monitoring").join(name)
}

fn read_example(name: &str) -> String {
    fs::read_to_string(example(name)).expect("an example")
}

/// A process that is killed when the test ends.
struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Self {
        Self(command.stderr(Stdio::null()).spawn().expect("the server starts"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Serves a node's metrics at `at` with the example's server block.
fn start_nginx(dir: &Path, data_dir: &Path, at: SocketAddr) -> Server {
    let server = read_example("nginx.conf").replace("127.0.0.1:9740", &at.to_string());
    let server = server.replace("/var/lib/dunlin", &data_dir.display().to_string());
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} {server} }}"
    );
    fs::write(dir.join("nginx.conf"), config).expect("a file");
    Server::start(Command::new("nginx").args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir))
}

/// Starts Prometheus with the example's files, but scrapes every second and lets alerts fire without a delay.
fn start_prometheus(dir: &Path, target: SocketAddr, at: SocketAddr) -> Server {
    let config = read_example("prometheus.yml").replace("127.0.0.1:9740", &target.to_string()).replace("15s", "1s");
    fs::write(dir.join("prometheus.yml"), config).expect("a file");
    let rules = read_example("alerts.yml");
    let rules: Vec<&str> = rules.lines().filter(|line| !line.trim_start().starts_with("for:")).collect();
    fs::write(dir.join("alerts.yml"), rules.join("\n")).expect("a file");
    let options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", &format!("--web.listen-address={at}")];
    Server::start(Command::new("prometheus").args(options).current_dir(dir))
}

fn get(at: SocketAddr, path: &str) -> Result<String, String> {
    let mut answer = String::new();
    let mut stream = TcpStream::connect(at).map_err(|e| e.to_string())?;
    let sent = stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
    sent.and_then(|()| stream.read_to_string(&mut answer)).map_err(|e| e.to_string())?;
    Ok(answer)
}

/// Waits until an expression has a result in Prometheus, and returns its series.
fn wait_for_series(at: SocketAddr, expression: &str) -> Vec<Value> {
    until(expression, TIMEOUT, || {
        evaluate(at, expression).and_then(|found| match found.as_slice() {
            [] => Err("no series".to_owned()),
            _ => Ok(found),
        })
    })
}

fn evaluate(at: SocketAddr, expression: &str) -> Result<Vec<Value>, String> {
    let encoded = expression.bytes().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
    let answer = get(at, &format!("/api/v1/query?query={encoded}"))?;
    let body: Value =
        serde_json::from_str(answer.split_once("\r\n\r\n").map_or("", |(_, body)| body)).unwrap_or_default();
    body["data"]["result"].as_array().cloned().ok_or(answer)
}

/// The vector selectors of an expression, such as `dunlin_members{state="down"}`.
fn selectors(expression: &str) -> Vec<&str> {
    let selector = |(start, _)| {
        let rest: &str = &expression[start..];
        let name = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        &rest[..if rest[name..].starts_with('{') { rest.find('}').expect("closed braces") + 1 } else { name }]
    };
    expression.match_indices("dunlin_").chain(expression.match_indices("up{")).map(selector).collect()
}

fn dashboard_expressions() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read_example("dashboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets"));
    let expressions = targets.map(|target| target["expr"].as_str().expect("an expression"));
    expressions.map(|text| text.replace("$instance", ".*").replace("$__rate_interval", "1m")).collect()
}

#[test]
fn every_expression_finds_its_metrics_and_faults_fire_their_alerts() {
    if !["prometheus", "promtool", "nginx", "dig"].into_iter().all(has_program) {
        return skip_test("the files in docs/examples/monitoring", "they need Prometheus, nginx and dig");
    }
    let checked = Command::new("promtool").args(["check", "config"]).arg(example("prometheus.yml")).output();
    let checked = checked.expect("promtool starts");
    assert!(checked.status.success(), "{}{}", text(&checked.stdout), text(&checked.stderr));

    let mut cluster = Cluster::start(2);
    let dir = tempfile::tempdir().expect("a folder");
    let [target, at] = [9740, 9741].map(|port| SocketAddr::from((cluster.nodes[0].address, port)));
    let _servers = [start_nginx(dir.path(), &cluster.nodes[0].dir, target), start_prometheus(dir.path(), target, at)];
    // The counters of DNS answers exist only after a query.
    let _answer = cluster.dig(0, "n1.node.dunlin.internal", "A");
    let rules = read_example("alerts.yml");
    let rules: Vec<&str> = rules.lines().filter_map(|line| line.trim_start().strip_prefix("expr: ")).collect();
    assert!(rules.len() >= 10, "{rules:?}");
    for rule in rules {
        for selector in selectors(rule) {
            wait_for_series(at, selector);
        }
        evaluate(at, rule).expect(rule);
    }
    assert_eq!(evaluate(at, r#"ALERTS{alertname=~"DunlinReplicas.*"}"#), Ok(Vec::new()));
    for path in ["/v1/nodes", "/metrics/../v1/nodes"] {
        assert!(get(target, path).expect("an answer").starts_with("HTTP/1.1 404"), "nginx serves {path}");
    }

    let deployed = cluster.deploy(0, "services: {web: {command: 'false', deploy: {restart_policy: {delay: 1s}}}}", &[]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    wait_for_series(at, r#"ALERTS{alertname="DunlinReplicasFailing", alertstate="firing", reason="crash-loop"}"#);
    for expression in dashboard_expressions() {
        wait_for_series(at, &expression);
    }
    cluster.kill_node(1);
    let down = wait_for_series(at, r#"ALERTS{alertname="DunlinNodeDown", alertstate="firing"}"#);
    assert_eq!(down[0]["metric"]["node"], "n2");
}
