//! Tests what a node shows about itself and its peers: status, metrics, doctor, events, DNS tools and the API.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::query;
use dunlin_tests::wait::until;
use serde_json::Value;

/// Sends a GET request to the node's socket. Returns the status line and the body.
fn get(node: &Node, path: &str) -> (String, String) {
    let mut socket = UnixStream::connect(node.dir.join("dunlin.sock")).expect("the socket");
    let request = format!("GET {path} HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("written");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    (head.lines().next().unwrap_or_default().to_owned(), body.to_owned())
}

/// Parses a page in the Prometheus text format into samples, keyed by name with labels. Asserts that each sample's type
/// is declared before it. A histogram's samples are its buckets, sum and count.
fn samples(page: &str) -> BTreeMap<String, f64> {
    let mut known: BTreeMap<String, &str> = BTreeMap::new();
    let mut samples = BTreeMap::new();
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("a type");
            assert_matches!(kind, "counter" | "gauge" | "histogram", "{line}");
            assert!(known.insert(name.to_owned(), kind).is_none(), "{line}");
        } else if !line.starts_with("# HELP ") {
            let (series, value) = line.rsplit_once(' ').expect("a sample");
            let name = series.split('{').next().unwrap_or_default();
            let part = ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
            let of_histogram = part.is_some_and(|family| known.get(family) == Some(&"histogram"));
            let alone = known.get(name).is_some_and(|kind| *kind != "histogram");
            assert!(of_histogram || alone, "{line}");
            let value = value.parse().expect("a number");
            assert!(samples.insert(series.to_owned(), value).is_none(), "twice: {line}");
        }
    }
    samples
}

/// The state changes of a member in a node's events, as (state, reason).
fn changes(node: &Node, member: &str) -> Result<Vec<(String, String)>, String> {
    let events = node.json(&["events"])?;
    let of_member = events.as_array().into_iter().flatten().filter(|e| e["kind"] == "member" && e["node"] == member);
    let word = |value: &Value| value.as_str().unwrap_or("none").to_owned();
    Ok(of_member.map(|event| (word(&event["state"]), word(&event["reason"]))).collect())
}

fn wait_for_change(node: &Node, member: &str, state: &str, reasons: &[&str]) {
    until(&format!("{member} to be reported as {state}"), TIMEOUT, || {
        let found = changes(node, member)?;
        let fits = found.iter().any(|(s, r)| s == state && reasons.contains(&r.as_str()));
        if fits { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

#[test]
fn status_metrics_doctor_and_events_show_peer_state() {
    let mut cluster = Cluster::start(3);
    let node = &cluster.nodes[0];
    until("both peers to be heard over links", TIMEOUT, || {
        let status = node.json(&["status"])?;
        let peers = status["peers"].as_array().cloned().unwrap_or_default();
        let whole = |p: &Value| p["view_age_ms"].is_u64() && p["clock_offset_ms"].is_i64() && p["rtt_us"].is_u64();
        if peers.len() == 2 && peers.iter().all(whole) { Ok(()) } else { Err(status.to_string()) }
    });
    let (status, page) = get(node, "/metrics");
    assert!(status.contains("200"), "{status}");
    let figures = samples(&page);
    let of = |name: &str| -> Vec<f64> {
        figures.iter().filter(|(series, _)| series.split('{').next() == Some(name)).map(|(_, n)| *n).collect()
    };
    assert_eq!(of("dunlin_member_view_age_seconds").len(), 2, "{page}");
    assert!(of("dunlin_member_clock_offset_seconds").iter().all(|offset| offset.abs() < 5.0), "one host, one clock");
    assert_eq!(figures["dunlin_members{state=\"alive\"}"], 3.0);
    for kind in ["packets", "quic"] {
        let series = format!("dunlin_udp_bytes_total{{kind=\"{kind}\",direction=\"sent\"}}");
        assert!(figures[&series] > 0.0, "{series}");
    }
    assert!(figures["dunlin_frame_bytes_total{kind=\"control\",direction=\"received\"}"] > 0.0);
    assert!(figures["dunlin_disk_commits_total"] > 0.0 && figures["dunlin_turns_total"] > 0.0);
    assert_eq!(of("dunlin_allocations").len(), 8, "every phase, at zero as well");

    let (_, document) = get(node, "/v1/openapi.json");
    let document: Value = serde_json::from_str(&document).expect("JSON");
    for (path, verbs) in document["paths"].as_object().expect("paths") {
        // These paths need query parameters or do not return JSON.
        let others = [
            "/v1/logs",
            "/v1/timed-logs",
            "/v1/definition",
            "/v1/definition/outline",
            "/v1/rollouts/history",
            "/v1/restores/files",
            "/v1/rollbacks",
            "/v1/updates",
            "/v1/export",
            "/v1/export/files",
            "/v1/explain",
            "/v1/dns",
            "/v1/dns/zone",
            "/v1/registries/digest",
            "/v1/unnamed-volumes",
            "/metrics",
        ];
        if verbs["get"].is_object() && path != "/v1/changes" && !others.contains(&path.as_str()) {
            let (status, body) = get(node, path);
            assert!(status.contains("200") && serde_json::from_str::<Value>(&body).is_ok(), "{path}: {status}");
        }
    }
    let (status, body) = get(node, "/v1/explain");
    assert!(status.contains("400") && body.contains("explain?replica="), "{status} {body}");
    let (status, body) = get(node, "/v1/dns");
    assert!(status.contains("400") && body.contains("name="), "{status} {body}");
    let (status, body) = get(node, "/v1/nothing");
    assert!(status.contains("404") && body.contains("openapi.json"), "{status} {body}");

    let healthy = node.run(&["doctor"]);
    assert!(healthy.status.success(), "{}", text(&healthy.stdout));
    assert!(!text(&healthy.stdout).contains("fail "), "{}", text(&healthy.stdout));
    let checks = node.json(&["doctor"]).expect("checks");
    let names: Vec<&str> = checks.as_array().into_iter().flatten().filter_map(|c| c["check"].as_str()).collect();
    for name in ["clock", "disk", "port", "certificate", "members", "voters", "versions", "state", "conflicts", "dns"] {
        assert!(names.contains(&name), "{checks}");
    }

    cluster.kill_agent(2);
    wait_for_change(&cluster.nodes[0], "n3", "suspect", &["refusal", "gossip", "silence"]);
    wait_for_change(&cluster.nodes[0], "n3", "down", &["refusal", "gossip", "silence"]);
    let found = cluster.nodes[0].json(&["doctor"]).expect("checks");
    let members = found.as_array().into_iter().flatten().find(|c| c["check"] == "members").expect("the check");
    assert!(members["verdict"] == "warn" && members["seen"].to_string().contains("n3 is down for"), "{members}");
    cluster.start_agent(2);
    wait_for_change(&cluster.nodes[0], "n3", "alive", &["joined"]);
    until("the suspicion and the flap to be counted", TIMEOUT, || {
        let figures = samples(&get(&cluster.nodes[0], "/metrics").1);
        let sum = |name: &str| {
            figures.iter().filter(|(s, _)| s.starts_with(name) && s.contains("\"n3\"")).map(|(_, n)| n).sum::<f64>()
        };
        let suspicions = sum("dunlin_member_suspicions_total");
        let flaps = sum("dunlin_member_flaps_total");
        if suspicions >= 1.0 && flaps >= 1.0 { Ok(()) } else { Err(format!("{suspicions} {flaps}")) }
    });
}

#[test]
fn silent_host_is_reported_down_with_reason_silence() {
    if !has_namespaces() {
        skip_test("silent_host_is_reported_down_with_reason_silence", "network namespaces need root");
        return;
    }
    let cluster = Cluster::start_on_network(2);
    let network = cluster.network.as_ref().expect("a network");
    network.silence(1);
    wait_for_change(&cluster.nodes[0], "n2", "suspect", &["silence"]);
    wait_for_change(&cluster.nodes[0], "n2", "down", &["silence"]);
    until("doctor to report that nothing arrives any more", TIMEOUT, || {
        let checks = cluster.nodes[1].json(&["doctor"])?;
        let port = checks.as_array().into_iter().flatten().find(|c| c["check"] == "port").cloned().unwrap_or_default();
        if port["verdict"] == "fail" { Ok(()) } else { Err(checks.to_string()) }
    });
    assert_eq!(cluster.nodes[1].run(&["doctor"]).status.code(), Some(1));
    network.heal();
    wait_for_change(&cluster.nodes[0], "n2", "alive", &["joined", "refuted"]);
}

/// A labelled service with two replicas on two nodes, and a service with no replicas.
const NAMED: &str = "services:\n  web:\n    command: ${DUNLIN} hello\n    labels: {version: '7'}\n    ports: [{target: 8080, name: http}]\n    \
                     deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}\n    x-dunlin: {healthcheck: {http: {port: http, path: /health}, \
                     interval: 500ms}}\n  idle:\n    command: ${DUNLIN} hello\n    ports: [8080]\n    deploy: {replicas: 0}\n";

#[test]
fn dns_query_export_and_metrics_match_server_answers() {
    let cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, NAMED, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let _rows = cluster.wait_ready(0, 2);
    let node = &cluster.nodes[0];
    // Returns a name's standing, and why each node's instance is excluded from the answer.
    let why = |name: &str| {
        let answer = node.json(&["dns", "query", name]).expect("an answer");
        let mut rows = answer["instances"].as_array().cloned().unwrap_or_default();
        rows.sort_by_key(|row| row["node"].to_string());
        let reasons: Vec<String> = rows.iter().map(|row| row["why_not"].as_str().unwrap_or("?").to_owned()).collect();
        assert!(rows.iter().all(|row| (row["answered"] == true) == (row["why_not"] == "")), "{answer}");
        (answer["standing"].as_str().unwrap_or_default().to_owned(), reasons)
    };
    let assert_query = |name: &str, standing: &str, reasons: [&str; 2]| {
        let (found, why) = why(name);
        let fits = why.len() == 2
            && why.iter().zip(reasons).all(|(why, part)| why.contains(part) && why.is_empty() == part.is_empty());
        assert!(found == standing && fits, "{name}: {found} {why:?}");
    };
    until("both instances to be in DNS", TIMEOUT, || match cluster.dig(0, "web.shop.dunlin.internal", "A").len() {
        2 => Ok(()),
        n => Err(format!("{n} addresses")),
    });
    assert_query("web.shop", "exists", ["", ""]);
    assert_query("7.version.web.shop", "exists", ["", ""]);
    assert_query("8.version.web.shop", "nothing", ["its label version is not 8"; 2]);
    assert_query("nearest.web.shop", "exists", ["", "others are nearer"]);
    assert_query("web.shop.n2.node", "exists", ["it does not run on n2", ""]);
    let shown = text(&node.run(&["dns", "query", "_nosuch._tcp.web.shop"]).stdout);
    assert!(shown.contains("does not exist (NXDOMAIN)") && shown.contains("it has no port nosuch of tcp"), "{shown}");

    // The server answers exactly as the exported zone file says.
    let file = text(&node.run(&["dns", "export"]).stdout);
    let mut records: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for line in file.lines() {
        let [name, _ttl, "IN", kind, data] = line.splitn(5, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        records.entry((name, kind)).or_default().push(data.to_owned());
    }
    for ((name, kind), mut data) in records {
        data.sort();
        // The priorities of `nearest` follow measured round trips, which change between the export and the query.
        let is_measured = kind == "SRV" && name.contains("nearest.");
        if ["A", "SRV", "TXT", "NS"].contains(&kind) && !is_measured {
            assert_eq!(cluster.dig(0, name, kind), data, "{name} {kind}");
        }
    }
    assert!(file.contains("1.web.shop.n") && file.contains("\"kind=service\" \"instances=0\""), "{file}");
    match std::process::Command::new("/usr/sbin/nsd-checkzone")
        .args(["dunlin.internal", "/dev/stdin"])
        .stdin(zone_file(&file))
        .output()
    {
        Ok(output) => assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr)),
        Err(error) => skip_test("nsd reads the exported zone", &format!("no nsd-checkzone here: {error}")),
    }
    answers_are_counted(&cluster);
}

/// Checks that three queries raise the metrics by three, by type and response code.
fn answers_are_counted(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let figures = || samples(&get(node, "/metrics").1);
    let answers = |kind: &str, code: &str| format!("dunlin_dns_answers_total{{type=\"{kind}\",code=\"{code}\"}}");
    // Query without a cookie, as resolvers do.
    assert_eq!(query::addresses(query::server(cluster, 0), "web").expect("an answer").len(), 2);
    let before = figures();
    let asked = [("none.shop", "A", "nxdomain"), ("idle.shop", "A", "noerror"), ("web.shop", "SRV", "noerror")];
    for (name, kind, _) in asked {
        let _answer = cluster.dig(0, &format!("{name}.dunlin.internal"), kind);
    }
    let after = figures();
    let grown = |series: &str| after[series] - before.get(series).copied().unwrap_or_default();
    for (_, kind, code) in asked {
        assert_eq!(grown(&answers(kind, code)) as u64, 1, "{kind} {code}");
    }
    assert!(grown("dunlin_dns_answer_seconds_count{way=\"udp\"}") >= 3.0);
    assert!(after["dunlin_dns_quick_answers_total"] > 0.0, "the quick path was used");
}

/// Writes text to a temporary file, for use as another program's input.
fn zone_file(text: &str) -> std::fs::File {
    use std::io::Seek as _;
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(text.as_bytes()).and_then(|()| file.rewind()).expect("written");
    file
}

#[test]
fn event_followers_are_limited_and_do_not_block_other_clients() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let mut followers = Vec::new();
    let refused = loop {
        assert!(followers.len() < 2_000, "followers are not limited");
        let mut socket = UnixStream::connect(node.dir.join("dunlin.sock")).expect("the socket");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let request = b"GET /v1/events?follow=true HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\n\r\n";
        socket.write_all(request).expect("written");
        let mut status = [0; 12];
        socket.read_exact(&mut status).expect("an answer");
        if status != *b"HTTP/1.1 200" {
            let mut rest = String::new();
            socket.read_to_string(&mut rest).expect("an answer");
            break rest;
        }
        followers.push(socket);
    };
    assert!(refused.contains("too-many") && refused.contains("too-many-streams"), "{refused}");
    assert!(node.json(&["ps"]).is_ok(), "{} follow", followers.len());
}

#[test]
fn clients_that_never_read_replies_are_disconnected() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    // The error replies repeat the path, so together they overflow the socket's buffer.
    let requests = format!("GET /{} HTTP/1.1\r\nhost: dunlin\r\n\r\n", "x".repeat(30_000)).repeat(40);
    let connect = |_| UnixStream::connect(node.dir.join("dunlin.sock")).expect("the socket");
    let sockets: Vec<UnixStream> = (0..128).map(connect).collect();
    std::thread::scope(|scope| {
        for mut socket in &sockets {
            let requests = requests.as_bytes();
            scope.spawn(move || {
                socket.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
                let error = socket.write_all(requests).expect_err("the agent stops reading");
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the agent hangs up");
            });
        }
    });
    assert!(node.json(&["status"]).is_ok());
}

/// Asserts that a value has the type, the required fields and no other fields than its schema says.
fn assert_conforms(value: &Value, schema: &Value, document: &Value, at: &str) {
    if let Some(target) = schema["$ref"].as_str() {
        return assert_conforms(value, document.pointer(&target[1..]).expect(target), document, at);
    }
    if let Some(choices) = schema["anyOf"].as_array() {
        return assert_conforms(value, &choices[usize::from(value.is_null())], document, at);
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let is_choice = schema["oneOf"].as_array().is_some_and(|all| all.iter().any(|one| one["const"] == *value));
    assert!(is_choice || schema["type"].to_string().contains(kind), "{at}: {value} is not {schema}");
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        assert!(value.get(name).is_some(), "{at} lacks {name}");
    }
    for item in value.as_array().into_iter().flatten() {
        assert_conforms(item, &schema["items"], document, at);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let by_pattern = || schema["patternProperties"].as_object()?.values().next();
        let of_field =
            schema["properties"].get(name).or_else(by_pattern).unwrap_or_else(|| &schema["additionalProperties"]);
        if *of_field != true {
            assert_conforms(field, of_field, document, &format!("{at}.{name}"));
        }
    }
}

#[test]
fn answers_conform_to_their_schemas() {
    let cluster = Cluster::start(2);
    let node = &cluster.nodes[0];
    let deployed = cluster.deploy(0, "services: {web: {command: sleep 100000}}", &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let document: Value = serde_json::from_str(&get(node, "/v1/openapi.json").1).expect("JSON");
    let mut checked = 0;
    // The stream of changes never ends. Its rows are those of the listings.
    for (path, verbs) in document["paths"].as_object().expect("paths").iter().filter(|(path, _)| *path != "/v1/changes")
    {
        let schema = &verbs["get"]["responses"]["200"]["content"]["application/json"]["schema"];
        let (status, body) = get(node, &format!("{path}?replica=shop/web.1&name=web.shop"));
        if verbs["get"].is_null() {
            assert!(status.contains("405"), "{path}: {status}");
        } else if schema.is_object() && status.contains("200") {
            assert_conforms(&serde_json::from_str(&body).expect("JSON"), schema, &document, path);
            checked += 1;
        }
    }
    assert!(checked >= 16, "{checked}");
}
