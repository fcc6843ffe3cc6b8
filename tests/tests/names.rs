//! Tests DNS on real agents: the last surviving node, agent restarts, lookups from process workloads, and TTLs.

use std::assert_matches;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::query;
use dunlin_tests::wait::until;

/// One service on every node, and one that only the last node may run.
fn stack(last: &str) -> String {
    let service = |name: &str, deploy: &str| {
        format!(
            "  {name}:\n    command: ${{DUNLIN}} hello\n    ports: [{{target: 8080, name: http}}]\n    stop_grace_period: 1s\n    deploy: {deploy}\n    \
             x-dunlin: {{healthcheck: {{http: {{port: http, path: /health}}, interval: 500ms}}}}\n"
        )
    };
    let away = format!("{{placement: {{constraints: ['node.hostname == {last}']}}}}");
    format!("services:\n{}{}", service("web", "{mode: global}"), service("away", &away))
}

/// Queries a DNS server in a loop until it is stopped, and counts the unanswered queries.
struct QueryLoop {
    stop: Arc<AtomicBool>,
    counts: Arc<[AtomicU64; 2]>,
    thread: std::thread::JoinHandle<()>,
}

impl QueryLoop {
    fn start(server: SocketAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::<[AtomicU64; 2]>::default();
        let is_over = Arc::clone(&stop);
        let counted = Arc::clone(&counts);
        let thread = std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                counted[0].fetch_add(1, Ordering::Relaxed);
                if query::addresses_within(server, "web", TIMEOUT).is_err() {
                    counted[1].fetch_add(1, Ordering::Relaxed);
                }
                std::thread::park_timeout(Duration::from_millis(10));
            }
        });
        Self { stop, counts, thread }
    }

    /// Returns the number of queries sent, and the number that went unanswered.
    fn stop(self) -> [u64; 2] {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the query thread");
        [0, 1].map(|n| self.counts[n].load(Ordering::Relaxed))
    }
}

#[test]
fn last_surviving_node_answers_dns_correctly() {
    let mut cluster = Cluster::start(4);
    let deployed = cluster.deploy(0, &stack("n4"), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let _rows = cluster.wait_ready(0, 5);
    let server = query::server(&cluster, 0);
    let all = [0, 1, 2, 3].map(|n: usize| cluster.nodes[n].address);
    let answers = |service: &str, wanted: &[std::net::Ipv4Addr]| {
        until(&format!("{service} to lead to {wanted:?}"), TIMEOUT, || {
            let mut found = query::addresses(server, service).map_err(|error| error.to_string())?;
            found.sort_unstable();
            if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
        });
    };
    answers("web", &all);
    answers("away", &all[3..]);
    let queries = QueryLoop::start(server);
    (1..4).for_each(|n| cluster.kill_node(n));
    answers("web", &all[..1]);
    until("all others to be marked down", TIMEOUT, || {
        let rows = cluster.nodes[0].json(&["nodes"])?;
        let down = rows.as_array().into_iter().flatten().filter(|row| row["state"] == "down").count();
        if down == 3 { Ok(()) } else { Err(rows.to_string()) }
    });
    answers("web", &all[..1]);
    answers("away", &[]);
    // The last node accepts deploys too, but cannot make them durable elsewhere.
    let more = stack("n4").replace("  away:", "  later:").replace("n4", "n1");
    let deployed = cluster.deploy(0, &more, &[]);
    assert_matches!(deployed.status.code(), Some(0 | 3), "{}", text(&deployed.stderr));
    answers("later", &all[..1]);
    let [asked, unanswered] = queries.stop();
    assert!(asked > 0 && unanswered == 0, "{unanswered} of {asked} questions were not answered");
    // A restarted agent has no peers, so it answers from its disk and its keepers.
    cluster.kill_agent(0);
    cluster.start_agent(0);
    answers("web", &all[..1]);
    answers("later", &all[..1]);
}

/// A loop that resolves a name through `resolv.conf` and records the results in a folder.
struct Lookups {
    folder: tempfile::TempDir,
    shell: Option<Child>,
}

impl Lookups {
    /// The shell loop. It resolves both address families at once, as most programs do.
    fn script(at: &Path, name: &str) -> String {
        let at = at.display();
        format!(
            "while [ ! -e {at}/stop ]; do grep ^nameserver /etc/resolv.conf > {at}/servers; \
             getent ahosts {name} >> {at}/found || date >> {at}/failed; echo >> {at}/asked; done"
        )
    }

    /// Prepares lookups by a process workload. Also returns the command that the service must run.
    fn of_process(name: &str) -> (Self, String) {
        let folder = tempfile::tempdir().expect("a folder");
        let command = Self::script(folder.path(), name);
        (Self { folder, shell: None }, command)
    }

    /// Starts lookups in a shell on host `n` of the network.
    fn start(cluster: &Cluster, n: usize, name: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let servers = [0, 1].map(|n: usize| format!("nameserver {}\n", cluster.nodes[n].address)).concat();
        let conf = format!("{servers}search shop.dunlin.internal\noptions ndots:1 timeout:1\n");
        std::fs::write(folder.path().join("resolv.conf"), conf).expect("a file");
        let script = Self::script(folder.path(), name);
        let script = format!("mount --bind resolv.conf /etc/resolv.conf || exit 1; {script}");
        let prefix = cluster.network.as_ref().expect("a network").prefix(n);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).args(["unshare", "--mount", "sh", "-c", &script]).current_dir(folder.path());
        let shell = command.stdin(Stdio::null()).spawn().expect("a shell");
        Self { folder, shell: Some(shell) }
    }

    fn lines(&self, file: &str) -> usize {
        std::fs::read_to_string(self.folder.path().join(file)).unwrap_or_default().lines().count()
    }

    /// Waits for `count` more lookups.
    fn wait_for_more(&self, count: usize) {
        let before = self.lines("asked");
        until("more lookups", TIMEOUT, || {
            let asked = self.lines("asked");
            if asked >= before + count { Ok(()) } else { Err(format!("{asked} after {before}")) }
        });
    }
}

impl Drop for Lookups {
    fn drop(&mut self) {
        let _stopped = std::fs::write(self.folder.path().join("stop"), "");
        let _ended = self.shell.as_mut().map(Child::wait);
    }
}

#[test]
fn agent_restart_fails_no_lookup_with_two_name_servers() {
    let test = "agent_restart_fails_no_lookup_with_two_name_servers";
    if !has_namespaces() {
        return skip_test(test, "network namespaces need root");
    }
    let mut cluster = Cluster::on_network_with_options(3, &["--dns", "0.0.0.0:53"]);
    let deployed = cluster.deploy(0, &stack("n3"), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let _rows = cluster.wait_ready(0, 4);
    let _rows = cluster.wait_ready(1, 4);
    let servers = ["n1.node.dunlin.internal.", "n2.node.dunlin.internal.", "n3.node.dunlin.internal."];
    (0..3).for_each(|n| wait_for_records(&cluster, n, "dunlin.internal", &["NS"], &servers));
    let lookups = ["web", "away"].map(|name| Lookups::start(&cluster, 2, name));
    let some = || lookups.iter().for_each(|lookup| lookup.wait_for_more(10));
    some();
    for _ in 0..2 {
        cluster.kill_agent(0);
        some();
        cluster.start_agent(0);
        cluster.wait_for_all_alive();
        some();
    }
    for lookup in &lookups {
        let counts = ["asked", "failed", "found"].map(|file| lookup.lines(file));
        assert!(counts[1] == 0 && counts[2] > 0, "asked, failed, found: {counts:?}");
    }
}

/// A process that prints its `resolv.conf` and resolves another service by its bare name. Its health check resolves
/// that name too.
const BARE_NAME_LOOKUP: &str = r#"
services:
  asker:
    command: [/bin/sh, -c, "cat /etc/resolv.conf; until getent ahosts db; do sleep 0.2; done; exec sleep 1000"]
    stop_grace_period: 1s
    healthcheck: {test: [CMD, getent, ahosts, db], interval: 500ms, retries: 100}
  db:
    command: ${DUNLIN} hello
    ports: [{target: 8080, name: http}]
    stop_grace_period: 1s
"#;

#[test]
fn process_resolves_bare_names_through_its_node() {
    let test = "process_resolves_bare_names_through_its_node";
    if !has_namespaces() {
        return skip_test(test, "network namespaces need root");
    }
    let host = || std::fs::read_to_string("/etc/resolv.conf").expect("the host's resolv.conf");
    let before = host();
    // Use network namespaces, because the harness makes mounts shared there on any machine.
    let cluster = Cluster::start_on_network(1);
    let deployed = cluster.deploy(0, BARE_NAME_LOOKUP, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let address = cluster.nodes[0].address.to_string();
    let printed = until("the process to be answered", TIMEOUT, || {
        let printed = text(&cluster.nodes[0].run(&["logs", "shop/asker"]).stdout);
        if printed.contains(&address) { Ok(printed) } else { Err(printed) }
    });
    for line in ["nameserver 127.", "search shop.dunlin.internal\n", "options ndots:1 timeout:3"] {
        assert!(printed.contains(line), "{printed}");
    }
    assert_eq!(host(), before);
}

#[test]
fn running_process_gets_second_name_server() {
    let test = "running_process_gets_second_name_server";
    if !has_namespaces() {
        return skip_test(test, "network namespaces need root");
    }
    let mut cluster = Cluster::on_network_with_options(2, &["--dns", "0.0.0.0:53"]);
    (0..2).for_each(|n| cluster.kill_agent(n));
    cluster.start_agent(0);
    let (lookups, command) = Lookups::of_process("db");
    let compose = format!(
        "services:\n  asker:\n    command: [/bin/sh, -c, \"{command}\"]\n    stop_grace_period: 1s\n    \
         deploy: {{placement: {{constraints: ['node.hostname == n1']}}}}\n  \
         db:\n    command: ${{DUNLIN}} hello\n    ports: [{{target: 8080, name: http}}]\n    stop_grace_period: 1s\n    \
         deploy: {{mode: global}}\n"
    );
    // A node that is alone and has just started may not confirm the deploy as durable.
    until("the deploy", TIMEOUT, || {
        let deployed = cluster.deploy(0, &compose, &[]);
        if matches!(deployed.status.code(), Some(0 | 3)) { Ok(()) } else { Err(text(&deployed.stderr)) }
    });
    let asks = |servers: usize| {
        until(&format!("the process to know {servers} name servers"), TIMEOUT, || match lookups.lines("servers") {
            known if known == servers => Ok(()),
            known => Err(format!("{known}")),
        });
    };
    asks(1);
    cluster.start_agent(1);
    asks(2);
    let _rows = cluster.wait_ready(1, 3);
    lookups.wait_for_more(2);
    let failed = lookups.lines("failed");
    cluster.kill_agent(0);
    lookups.wait_for_more(20);
    assert_eq!(lookups.lines("failed"), failed, "the other node answers");
}

/// The sorted data of a name's records of these types, as `dunlin dns query` shows them.
fn records(cluster: &Cluster, n: usize, name: &str, types: &[&str]) -> Result<Vec<String>, String> {
    let answer = cluster.nodes[n].json(&["dns", "query", name])?;
    let lines = answer["records"].as_array().into_iter().flatten().filter_map(|line| line.as_str());
    let words = lines.filter_map(|line| line.split_once(" IN ")?.1.split_once(' '));
    let mut found: Vec<String> =
        words.filter(|(kind, _)| types.contains(kind)).map(|(_, data)| data.to_owned()).collect();
    found.sort();
    Ok(found)
}

/// Waits until a name has exactly these records, in sorted order.
fn wait_for_records(cluster: &Cluster, n: usize, name: &str, types: &[&str], wanted: &[&str]) {
    until(&format!("{name} to lead to {wanted:?}"), TIMEOUT, || match records(cluster, n, name, types)? {
        found if found == wanted => Ok(()),
        found => Err(format!("{found:?}")),
    });
}

#[test]
fn dns_returns_only_addresses_where_process_listens() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        return skip_test("dns_returns_only_addresses_where_process_listens", "this host has no IPv6");
    }
    let cluster = Cluster::with_options(1, &["--second-address", "::1"]);
    let four = cluster.nodes[0].address.to_string();
    // `hello` listens on `DUNLIN_ADDRESS`, by default the node's first address. `six` has a health check, which would
    // fail on that address.
    let service = |name: &str, at: &str, more: &str| {
        format!(
            "  {name}:\n    command: [/bin/sh, -c, '{at}exec ${{DUNLIN}} hello']\n    ports: [{{target: 8080, name: http}}]\n    \
             stop_grace_period: 1s\n{more}"
        )
    };
    let health = "    x-dunlin: {healthcheck: {http: {port: http, path: /health}, interval: 500ms}}\n";
    let services = [
        service("four", "", ""),
        service("six", "DUNLIN_ADDRESS=::1 ", health),
        service("both", "DUNLIN_ADDRESS=:: ", ""),
    ];
    let deployed = cluster.deploy(0, &format!("services:\n{}", services.concat()), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    for (name, wanted) in [("four", &[&*four][..]), ("six", &["::1"]), ("both", &[&*four, "::1"])] {
        wait_for_records(&cluster, 0, &format!("{name}.shop"), &["A", "AAAA"], wanted);
    }
    // NS records imply port 53, and no node serves DNS there. So the only name server is the one that was queried.
    assert_eq!(records(&cluster, 0, "dunlin.internal", &["NS"]), Ok(vec!["ns.dunlin.internal.".to_owned()]));
}

/// How long `client` caches an answer: the TTL of one second, less what a busy machine takes to deliver it.
const CACHE_TIME: Duration = Duration::from_millis(900);

/// Connects to all resolved instances in a loop, caching each answer. Returns the attempts and the failures.
fn client(server: SocketAddr, is_over: &AtomicBool) -> [u64; 2] {
    let mut tried = 0;
    let mut refused = 0;
    while !is_over.load(Ordering::Relaxed) {
        let asked = std::time::Instant::now();
        let instances = query::instances(server, "web").unwrap_or_default();
        while asked.elapsed() < CACHE_TIME && !is_over.load(Ordering::Relaxed) {
            for instance in &instances {
                tried += 1;
                refused += u64::from(std::net::TcpStream::connect_timeout(instance, TIMEOUT).is_err());
            }
            std::thread::park_timeout(Duration::from_millis(10));
        }
    }
    [tried, refused]
}

#[test]
fn client_that_caches_for_ttl_never_hits_closed_port() {
    let cluster = Cluster::start(1);
    let web = |version: u32| {
        stack("n1")
            .replace("{mode: global}", "{replicas: 2}")
            .replace("    ports:", &format!("    environment: {{VERSION: 'v{version}'}}\n    ports:"))
    };
    let deploy = |version: u32| {
        let deployed = cluster.deploy(0, &web(version), &["--wait"]);
        assert!(deployed.status.success(), "{}", text(&deployed.stderr));
        let _rows = cluster.wait_ready(0, 3);
    };
    deploy(1);
    let server = query::server(&cluster, 0);
    let is_over = AtomicBool::new(false);
    let [tried, refused] = std::thread::scope(|scope| {
        let client = scope.spawn(|| client(server, &is_over));
        // The client stops even if the test fails.
        let stop_client = DropGuard::new((), |()| is_over.store(true, Ordering::Relaxed));
        deploy(2);
        let scaled = cluster.nodes[0].run(&["scale", "web=1"]);
        assert!(scaled.status.success(), "{}", text(&scaled.stderr));
        let _rows = cluster.wait_ready(0, 2);
        let left = |wanted: usize| {
            until(&format!("{wanted} of web to be left"), TIMEOUT, || {
                let found = cluster.ps(0)?.iter().filter(|row| row["service"] == "shop/web").count();
                if found == wanted { Ok(()) } else { Err(format!("{found} of web")) }
            });
        };
        left(1);
        // No replica replaces the last one, but the client still has its address cached.
        let removed = cluster.nodes[0].run(&["rm", "shop"]);
        assert!(removed.status.success(), "{}", text(&removed.stderr));
        left(0);
        drop(stop_client);
        client.join().expect("the client")
    });
    assert!(tried > 0 && refused == 0, "{refused} of {tried} connections were refused");
}
