//! Tests container workloads on a cluster: deploy, DNS, adoption after an agent is killed, and removal.

mod port_variable;
mod pre_start;
mod proxy;
mod tags;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use dunlin_test_host::engine::{ContainerCleanup, Image, containers, docker};
use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde_json::Value;

/// Two HTTP servers: one on a node-assigned port, and one on a fixed port.
const STACK: &str = r#"
services:
  web:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo serving $$DUNLIN_REPLICA; echo $$GREETING > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
    environment:
      GREETING: hello from a container
    ports:
      - target: 8080
        name: http
    stop_grace_period: 1s
    deploy:
      replicas: 3
    x-dunlin:
      healthcheck:
        http:
          port: http
          path: /index.html
        interval: 500ms
  one:
    image: ${IMAGE}
    entrypoint: /bin/sh -c
    command: ["cat /page > /tmp/index.html; echo $$PORT >> /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
    configs: [page]
    environment:
      PORT: my own
    ports:
      - "19180:8080"
    stop_grace_period: 1s
configs:
  page:
    content: hunter2
"#;

/// The lock for port 53 on the engine's network. Only one test's agent can bind it.
static BRIDGE_DNS: Mutex<()> = Mutex::new(());

/// A cluster with a test image. Its agents are dropped first, or they would restart the removed containers.
struct Fixture {
    cluster: Cluster,
    label: String,
    _clean: ContainerCleanup,
    image: Image,
}

impl Fixture {
    fn start(test: &str) -> Option<Self> {
        Self::start_with(test, 3, &[])
    }

    fn start_with(test: &str, nodes: u8, options: &[&str]) -> Option<Self> {
        if !has_program("dig") {
            skip_test(test, "no dig here");
            return None;
        }
        let image = Image::make(&[]).map_err(|why| skip_test(test, &why)).ok()?;
        let cluster = Cluster::with_options(nodes, options);
        let status = cluster.nodes[0].json(&["status"]).expect("status");
        let label = format!("dunlin.cluster={}", status["cluster"].as_str().expect("the cluster's id"));
        Some(Self { cluster, _clean: ContainerCleanup(label.clone()), label, image })
    }

    /// The running containers, each with its start time.
    fn running(&self) -> BTreeSet<String> {
        let ids = containers(&self.label);
        let started = |id: &String| {
            let line = docker(&["inspect", "--format", "{{.Id}} {{.State.Running}} {{.State.StartedAt}}", id]);
            // A container may be removed after it was listed.
            let is_gone = line.as_ref().is_err_and(|why| why.contains("No such object"));
            (!is_gone).then(|| line.expect("docker inspect"))
        };
        ids.iter().filter_map(started).filter(|line| line.contains(" true ")).collect()
    }

    /// Fetches the page of every instance that node `n` returns in SRV records.
    fn pages(&self, n: usize, service: &str) -> Result<Vec<String>, String> {
        let lines = self.cluster.dig(n, &format!("{service}.shop.dunlin.internal"), "SRV");
        let page = |line: &String| {
            let words: Vec<&str> = line.split(' ').collect();
            let [_, _, port, target] = words.as_slice() else { return Err(format!("no SRV record: {line}")) };
            let address = self.cluster.dig(n, target, "A").pop().ok_or_else(|| format!("{target} has no address"))?;
            get(&format!("{address}:{port}")).map_err(|error| format!("{address}:{port}: {error}"))
        };
        lines.iter().map(page).collect()
    }

    fn wait_served(&self, n: usize) {
        until("three instances to serve", TIMEOUT, || {
            let pages = self.pages(n, "web")?;
            let good = pages.iter().filter(|page| page.contains("hello from a container")).count();
            if good == 3 { Ok(()) } else { Err(format!("{pages:?}")) }
        });
    }
}

fn get(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /index.html HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Ok(page)
}

/// Checks `dunlin exec` from the node that has the container and from the other nodes.
fn commands_run_inside(cluster: &Cluster) {
    let script = "echo $PORT $WHAT; pwd; echo oops >&2; exit 3";
    for node in &cluster.nodes {
        let ran = node.run(&["exec", "-e", "WHAT=it", "-w", "/tmp", "shop/one", "--", "/bin/sh", "-c", script]);
        let result = (ran.status.code(), text(&ran.stdout), text(&ran.stderr));
        assert_eq!(result, (Some(3), "my own it\n/tmp\n".to_owned(), "oops\n".to_owned()), "{}", node.name);
    }
}

#[test]
fn containers_are_served_adopted_and_removed() {
    let Some(mut fixture) = Fixture::start("containers_are_served_adopted_and_removed") else { return };
    until("every node to offer both drivers", TIMEOUT, || {
        let rows = fixture.cluster.nodes[2].json(&["nodes"])?;
        let both = |row: &&Value| row["drivers"] == serde_json::json!(["exec", "docker"]);
        let count = rows.as_array().into_iter().flatten().filter(both).count();
        if count == 3 { Ok(()) } else { Err(rows.to_string()) }
    });
    let compose = STACK.replace("${IMAGE}", &fixture.image.name);
    let deployed = fixture.cluster.deploy(1, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let rows = fixture.cluster.wait_ready(2, 4);
    (0..3).for_each(|n| fixture.wait_served(n));
    let page = fixture.pages(0, "one").expect("its page").remove(0);
    assert!(page.contains("my own"), "a container names its own ports: {page}");
    assert!(page.contains("hunter2"), "it has its config: {page}");
    let listings =
        ["ps", "services"].map(|listing| fixture.cluster.nodes[0].json(&[listing]).expect(listing).to_string());
    for output in fixture.cluster.nodes.iter().map(|node| node.log()).chain(listings) {
        assert!(!output.contains("hunter2"), "logs and listings do not show the config: {output}");
    }
    let logs = fixture.cluster.nodes[0].run(&["logs", "shop/web"]);
    assert_eq!(text(&logs.stdout).matches("serving ").count(), 3, "from every node: {}", text(&logs.stdout));
    commands_run_inside(&fixture.cluster);

    let before = fixture.running();
    assert_eq!(before.len(), 4);
    let busy = fixture.cluster.nodes.iter().position(|node| rows.iter().any(|row| row["node"] == node.name.as_str()));
    let busy = busy.expect("a node with a container");
    fixture.cluster.kill_agent(busy);
    assert_eq!(fixture.running(), before, "containers outlive their agent");
    fixture.cluster.start_agent(busy);
    fixture.cluster.wait_for_all_alive();
    until("all to be adopted", TIMEOUT, || {
        let after = fixture.cluster.wait_ready(busy, 4);
        let running = fixture.running();
        if running == before { Ok(()) } else { Err(format!("{running:?} {}", Value::from(after))) }
    });
    fixture.wait_served(busy);
    let logs = fixture.cluster.nodes[busy].run(&["logs", "shop/web"]);
    assert_eq!(text(&logs.stdout).matches("serving ").count(), 3, "across the agent's restart");

    let (id, _) = before.first().and_then(|line| line.split_once(' ')).expect("a container");
    docker(&["kill", id]).expect("docker kill");
    until("the killed container to run again", TIMEOUT, || {
        let rows = fixture.cluster.ps(0)?;
        let again = rows.iter().any(|r| r["restarts"].as_u64().unwrap_or(0) > 0 && r["ready"] == true);
        if again { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });

    assert!(fixture.cluster.nodes[0].run(&["rm", "shop"]).status.success());
    until("no container to be left", TIMEOUT, || {
        let left = containers(&fixture.label);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

/// One service serves its `resolv.conf`, and the result of resolving the other service by its bare name.
const BARE_NAME_LOOKUP: &str = r#"
services:
  asker:
    image: ${IMAGE}
    command:
      - /bin/sh
      - -c
      - |
        cat /etc/resolv.conf > /tmp/index.html
        until nslookup db 2>&1 | grep . > /tmp/answer && grep -q Name: /tmp/answer; do sleep 0.2; done
        cat /tmp/answer >> /tmp/index.html
        exec httpd -f -p 8080 -h /tmp
    ports:
      - target: 8080
        name: http
    stop_grace_period: 1s
    x-dunlin:
      healthcheck:
        http:
          port: http
          path: /index.html
        interval: 500ms
  db:
    image: ${IMAGE}
    command: [/bin/httpd, -f, -p, "8080"]
    ports:
      - target: 8080
        name: http
    stop_grace_period: 1s
"#;

#[test]
fn container_resolves_bare_names_through_its_node() {
    // Use one agent only, because the engine's network has only one port 53.
    let _dns = BRIDGE_DNS.lock();
    let options = ["--workload-dns", "auto"];
    let Some(fixture) = Fixture::start_with("container_resolves_bare_names_through_its_node", 1, &options) else {
        return;
    };
    let compose = BARE_NAME_LOOKUP.replace("${IMAGE}", &fixture.image.name);
    let deployed = fixture.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let page = fixture.pages(0, "asker").expect("its page").concat();
    let bridge = page.lines().find_map(|line| line.strip_prefix("nameserver ")).expect("a name server");
    assert!(page.contains("search shop.dunlin.internal"), "{page}");
    assert!(page.contains("ndots:1") && page.contains("timeout:3"), "{page}");
    assert!(page.contains(&format!("Address:\t{bridge}:53")), "this node's server answered: {page}");
    assert!(page.contains("db.shop.dunlin.internal"), "{page}");
}

#[test]
fn missing_image_is_reported_with_reason() {
    let Some(fixture) = Fixture::start("missing_image_is_reported_with_reason") else { return };
    // No registry listens on port 9 of loopback.
    let compose = "services: {lost: {image: '127.0.0.1:9/dunlin-test/none:1'}}";
    assert!(fixture.cluster.deploy(0, compose, &[]).status.success());
    until("the reason", TIMEOUT, || {
        let rows = Value::from(fixture.cluster.ps(1)?).to_string();
        if rows.contains("is not on this node and could not be pulled") { Ok(()) } else { Err(rows) }
    });
    assert_eq!(containers(&fixture.label), [""; 0]);
}

const UPDATED: &str = r#"
services:
  web:
    image: ${IMAGE}
    command: [/bin/sh, -c, "while :; do sleep 0.1; done"]
    stop_grace_period: 1s
"#;

#[test]
fn update_to_missing_image_keeps_old_container() {
    let test = "update_to_missing_image_keeps_old_container";
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let deployed = fixture.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &fixture.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let before = fixture.running();
    assert_eq!(before.len(), 1);
    let mistyped = UPDATED.replace("${IMAGE}", "127.0.0.1:9/dunlin-test/none:1");
    assert!(fixture.cluster.deploy(0, &mistyped, &[]).status.success());
    until("the reason", TIMEOUT, || {
        let rollouts = fixture.cluster.nodes[0].json(&["rollout", "status", "shop/web"])?.to_string();
        let outputs = [rollouts, Value::from(fixture.cluster.ps(0)?).to_string()];
        let is_reported = outputs.iter().all(|output| output.contains("is not on this node and could not be pulled"));
        if is_reported { Ok(()) } else { Err(outputs.concat()) }
    });
    assert_eq!(fixture.running(), before, "the old container keeps running");
}

#[test]
fn exec_in_container_is_killed_when_agent_stops() {
    let test = "exec_in_container_is_killed_when_agent_stops";
    let Some(mut fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let deployed = fixture.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &fixture.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let id = containers(&fixture.label).pop().expect("a container");
    let wait_until = |runs: bool| {
        until("the command to start or exit", TIMEOUT, || match docker(&["exec", &id, "/bin/busybox", "ps"]) {
            Ok(printed) if printed.contains("sleep 4242") == runs => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let mut client = fixture.cluster.nodes[0].dunlin(&["exec", "shop/web", "/bin/sleep", "4242"]);
    let mut client = client.stdin(std::process::Stdio::null()).spawn().expect("it starts");
    wait_until(true);
    let agent = fixture.cluster.nodes[0].pid().and_then(|pid| i32::try_from(pid).ok()).expect("its process id");
    kill(Pid::from_raw(agent), Signal::SIGTERM).expect("a signal");
    assert_eq!(fixture.cluster.wait_for_exit(0), Some(0));
    wait_until(false);
    client.wait().expect("its exit status");
}

#[test]
fn terminal_in_a_container_gets_ctrl_p_and_ctrl_q() {
    let test = "terminal_in_a_container_gets_ctrl_p_and_ctrl_q";
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let deployed = fixture.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &fixture.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let pty = nix::pty::openpty(None, None).expect("a terminal");
    let end = || pty.slave.try_clone().expect("a duplicate descriptor");
    let script = "/bin/busybox stty raw -echo; echo ready; for key in 1 2; do /bin/busybox od -An -tx1 -N1; done";
    let mut command = fixture.cluster.nodes[0].dunlin(&["exec", "shop/web", "/bin/sh", "-c", script]);
    let mut client = command.stdin(end()).stdout(end()).stderr(end()).spawn().expect("it starts");
    nix::fcntl::fcntl(&pty.master, nix::fcntl::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK)).expect("non-blocking mode");
    let mut terminal = std::fs::File::from(pty.master);
    let mut screen = Vec::new();
    for (key, expected) in [(&b""[..], "ready"), (b"\x10", " 10"), (b"\x11", " 11")] {
        terminal.write_all(key).expect("a key");
        until(expected, TIMEOUT, || {
            let _would_block = terminal.read_to_end(&mut screen);
            if text(&screen).contains(expected) { Ok(()) } else { Err(text(&screen)) }
        });
    }
    assert!(client.wait().expect("its exit status").success());
}

const JOB: &str = r#"
services:
  sum:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo the sum"]
    deploy: {mode: replicated-job}
"#;

#[test]
fn finished_job_keeps_its_logs_until_removed() {
    let test = "finished_job_keeps_its_logs_until_removed";
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let deployed = fixture.cluster.deploy(0, &JOB.replace("${IMAGE}", &fixture.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    for args in [&["logs", "shop/sum"][..], &["logs", "--follow", "shop/sum"]] {
        let logs = fixture.cluster.nodes[0].run(args);
        assert_eq!(text(&logs.stdout), "the sum\n", "{args:?}: {}", text(&logs.stderr));
    }
    assert!(fixture.cluster.nodes[0].run(&["rm", "shop"]).status.success());
    until("no container to be left", TIMEOUT, || {
        let left = containers(&fixture.label);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

const LEASED: &str = r#"
services:
  db:
    image: ${IMAGE}
    command: [/bin/sh, -c, "while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    x-dunlin: {partition: majority}
"#;

#[test]
fn guard_stops_container_when_lease_expires_without_agent() {
    let test = "guard_stops_container_when_lease_expires_without_agent";
    let Some(mut fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let compose = LEASED.replace("${IMAGE}", &fixture.image.name);
    let deployed = fixture.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    assert_eq!(fixture.running().len(), 1);
    fixture.cluster.kill_agent(0);
    until("the guard to stop the container", TIMEOUT, || {
        let running = fixture.running();
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    });
    fixture.cluster.start_agent(0);
    until("the next one to run", TIMEOUT, || match fixture.running().len() {
        1 => Ok(()),
        _ => Err(format!("{:?}", fixture.cluster.ps(0))),
    });
}

const WITH_VOLUME: &str = r#"
services:
  db:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo kept > /data/x; while :; do sleep 0.1; done"]
    volumes: ["data:/data"]
    stop_grace_period: 1s
    deploy: {replicas: 2}
volumes:
  data: {name: ${VOLUME}}
"#;

#[test]
fn volume_has_one_home_and_is_deleted_by_rm_volumes() {
    let Some(fixture) = Fixture::start("volume_has_one_home_and_is_deleted_by_rm_volumes") else { return };
    let volume = format!("dunlin-test-{}", std::process::id());
    let compose = WITH_VOLUME.replace("${IMAGE}", &fixture.image.name).replace("${VOLUME}", &volume);
    let deployed = fixture.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let rows = fixture.cluster.wait_ready(0, 2);
    let home = &rows[0]["node"];
    assert_eq!(*home, rows[1]["node"], "both are with their data");
    // Use a node that is not the volume's home.
    let other = fixture.cluster.nodes.iter().find(|node| *home != node.name.as_str()).expect("three nodes");
    let listed = other.json(&["volume", "ls"]).expect("volumes");
    assert_eq!((&listed[0]["volume"], &listed[0]["node"]), (&Value::from(volume.clone()), home), "{listed}");
    let refused = other.run(&["volume", "rm", &volume]);
    assert!(!refused.status.success() && text(&refused.stderr).contains("in use by service shop/db"));
    assert!(docker(&["volume", "inspect", &volume]).is_ok());

    let run_ok = |args: &[&str]| {
        let output = other.run(args);
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    };
    run_ok(&["scale", "shop/db=0"]);
    until("the volume to be deleted from the engine", TIMEOUT, || {
        let holder = docker(&["ps", "--all", "--quiet", "--filter", &format!("label=dunlin.holds={volume}")])?;
        let _none_yet = docker(&["rm", &holder]);
        docker(&["volume", "rm", &volume])
    });
    run_ok(&["scale", "shop/db=2"]);
    until("both to wait for their data", TIMEOUT, || {
        let rows = fixture.cluster.ps(0)?;
        let waits = |row: &&Value| row["detail"].as_str().is_some_and(|why| why.contains("restore it, or give it up"));
        if rows.iter().filter(waits).count() == 2 { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });
    assert!(docker(&["volume", "inspect", &volume]).is_err(), "the volume was not recreated");
    run_ok(&["volume", "rm", &volume, "--forget"]);
    let _rows = fixture.cluster.wait_ready(0, 2);

    let removed = other.run(&["rm", "shop", "--volumes"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert!(docker(&["volume", "inspect", &volume]).is_err(), "its data is gone");
    assert_eq!(other.json(&["volume", "ls"]), Ok(serde_json::json!([])));
}

#[test]
fn restart_is_refused_after_an_edit_that_no_node_follows() {
    let Some(fixture) = Fixture::start_with("restart_is_refused_after_an_edit_that_no_node_follows", 2, &[]) else {
        return;
    };
    let project = tempfile::tempdir().expect("a folder");
    let write = |name: &str, content: &str| std::fs::write(project.path().join(name), content).expect("a file");
    let volumes = "['./small:/small:ro', './large:/large:ro']";
    let service = format!("image: '{}', command: [sleep, '600'], stop_signal: SIGKILL", fixture.image.name);
    let service = format!("{service}, volumes: {volumes}, configs: [conf], secrets: [key]");
    let declared = "configs: {conf: {file: ./conf}}\nsecrets: {key: {file: ./key}}";
    write("compose.yaml", &format!("name: shop\nservices: {{web: {{{service}}}}}\n{declared}"));
    let large = "one".repeat(100_000);
    for (name, content) in [("small", "one"), ("large", &large), ("conf", "a"), ("key", "b")] {
        write(name, content);
    }
    // The first node follows the files. The second stands for another machine with a checkout at the same path.
    let run_at = |n: usize, args: &[&str]| {
        fixture.cluster.nodes[n].dunlin(args).current_dir(project.path()).output().expect("dunlin starts")
    };
    let run = |args: &[&str]| run_at(usize::from(args[0] != "deploy"), args);
    for (name, content) in [("small", "two"), ("large", "two"), ("small", &large), ("conf", "c"), ("key", "d")] {
        for args in [["deploy", "--ack=all"], ["restart", "web"]] {
            let output = run(&args);
            assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
        }
        write(name, content);
        let refused = run(&["restart", "shop"]);
        assert_eq!(refused.status.code(), Some(1), "{name}");
        assert!(text(&refused.stderr).contains(&format!("{name} changed since the deploy")), "{refused:?}");
        assert!(run(&["restart", "web", "--keep-files"]).status.success());
        assert!(run_at(0, &["restart", "web", "--ack=all"]).status.success(), "{name}");
    }

    // A deploy of other content makes this checkout stale.
    write("newer.yaml", "configs: {conf: {file: ./key}}");
    assert!(run(&["deploy", "-f", "compose.yaml", "-f", "newer.yaml", "--ack=all"]).status.success());
    let restarted = run(&["restart", "shop"]);
    assert!(restarted.status.success(), "{restarted:?}");
    assert!(text(&restarted.stderr).contains("the cluster keeps its other version of"), "{restarted:?}");
    assert!(text(&run(&["ps"]).stdout).contains(&fixture.image.name), "ps shows the image");
}
