//! Containers on a flock: deployed, found by name and reached, left alone by a killed agent, and removed with their stack.

#[path = "docker/proxy.rs"]
mod proxy;
#[path = "docker/tags.rs"]
mod tags;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Mutex;

use dunlin_test_host::engine::{Clean, Image, containers, docker};
use dunlin_tests::cluster::{Cluster, PATIENCE, text};
use dunlin_tests::env::{has_program, left_out};
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// A real HTTP server with a port that each node chooses, and one with a fixed port.
const STACK: &str = r#"
services:
  web:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo serving $$DUNLIN_REPLICA; echo $$GREETING > /tmp/index.html; exec httpd -f -p $$PORT -h /tmp"]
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

/// Held by the test whose agent has port 53 on the engine's network.
static BRIDGE_DNS: Mutex<()> = Mutex::new(());

/// Dropped in this order: agents first, or they would start again what is removed.
struct Flock {
    cluster: Cluster,
    label: String,
    _clean: Clean,
    image: Image,
}

impl Flock {
    fn start(test: &str) -> Option<Self> {
        Self::start_with(test, 3, &["--workload-dns", "off"])
    }

    fn start_with(test: &str, nodes: u8, options: &[&str]) -> Option<Self> {
        if !has_program("dig") {
            left_out(test, "no dig here");
            return None;
        }
        let image = Image::make(&[]).map_err(|why| left_out(test, &why)).ok()?;
        let cluster = Cluster::with_options(nodes, options);
        let status = cluster.nodes[0].json(&["status"]).expect("status");
        let label = format!("dunlin.cluster={}", status["cluster"].as_str().expect("the cluster's id"));
        Some(Self { cluster, _clean: Clean(label.clone()), label, image })
    }

    /// Containers that run, with the time of their start.
    fn running(&self) -> BTreeSet<String> {
        let ids = containers(&self.label);
        let started = |id: &String| {
            let line = docker(&["inspect", "--format", "{{.Id}} {{.State.Running}} {{.State.StartedAt}}", id]);
            // One may be removed after it was listed.
            let is_gone = line.as_ref().is_err_and(|why| why.contains("No such object"));
            (!is_gone).then(|| line.expect("docker inspect"))
        };
        ids.iter().filter_map(started).filter(|line| line.contains(" true ")).collect()
    }

    /// Asks every instance that a node's names tell of.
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
        until("three instances to serve", PATIENCE, || {
            let pages = self.pages(n, "web")?;
            let good = pages.iter().filter(|page| page.contains("hello from a container")).count();
            if good == 3 { Ok(()) } else { Err(format!("{pages:?}")) }
        });
    }
}

fn get(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"GET /index.html HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Ok(page)
}

/// From the node that has the container and from the others.
fn commands_run_inside(cluster: &Cluster) {
    let script = "echo $PORT $WHAT; pwd; echo oops >&2; exit 3";
    for node in &cluster.nodes {
        let ran = node.run(&["exec", "-e", "WHAT=it", "-w", "/tmp", "shop/one", "--", "/bin/sh", "-c", script]);
        let said = (ran.status.code(), text(&ran.stdout), text(&ran.stderr));
        assert_eq!(said, (Some(3), "my own it\n/tmp\n".to_owned(), "oops\n".to_owned()), "{}", node.name);
    }
}

#[test]
fn containers_are_served_adopted_and_removed() {
    let Some(mut flock) = Flock::start("containers_are_served_adopted_and_removed") else { return };
    until("every node to offer both drivers", PATIENCE, || {
        let rows = flock.cluster.nodes[2].json(&["nodes"])?;
        let both = |row: &&Value| row["drivers"] == serde_json::json!(["exec", "docker"]);
        let count = rows.as_array().into_iter().flatten().filter(both).count();
        if count == 3 { Ok(()) } else { Err(rows.to_string()) }
    });
    let compose = STACK.replace("${IMAGE}", &flock.image.name);
    let deployed = flock.cluster.deploy(1, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let rows = flock.cluster.wait_ready(2, 4);
    (0..3).for_each(|n| flock.wait_served(n));
    let page = flock.pages(0, "one").expect("its page").remove(0);
    assert!(page.contains("my own"), "a container names its own ports: {page}");
    assert!(page.contains("hunter2"), "it has its config: {page}");
    let told = ["ps", "services"].map(|listing| flock.cluster.nodes[0].json(&[listing]).expect(listing).to_string());
    for said in flock.cluster.nodes.iter().map(|node| node.log()).chain(told) {
        assert!(!said.contains("hunter2"), "nobody else is told: {said}");
    }
    let logs = flock.cluster.nodes[0].run(&["logs", "shop/web"]);
    assert_eq!(text(&logs.stdout).matches("serving ").count(), 3, "from every node: {}", text(&logs.stdout));
    commands_run_inside(&flock.cluster);

    let before = flock.running();
    assert_eq!(before.len(), 4);
    let busy = flock.cluster.nodes.iter().position(|node| rows.iter().any(|row| row["node"] == node.name.as_str()));
    let busy = busy.expect("a node with a container");
    flock.cluster.kill_agent(busy);
    assert_eq!(flock.running(), before, "containers outlive their agent");
    flock.cluster.start_agent(busy);
    flock.cluster.wait_for_all_alive();
    until("all to be adopted", PATIENCE, || {
        let after = flock.cluster.wait_ready(busy, 4);
        let running = flock.running();
        if running == before { Ok(()) } else { Err(format!("{running:?} {}", Value::from(after))) }
    });
    flock.wait_served(busy);
    let logs = flock.cluster.nodes[busy].run(&["logs", "shop/web"]);
    assert_eq!(text(&logs.stdout).matches("serving ").count(), 3, "across the agent's restart");

    let (id, _) = before.first().and_then(|line| line.split_once(' ')).expect("a container");
    docker(&["kill", id]).expect("docker kill");
    until("the killed container to run again", PATIENCE, || {
        let rows = flock.cluster.ps(0)?;
        let again = rows.iter().any(|r| r["restarts"].as_u64().unwrap_or(0) > 0 && r["ready"] == true);
        if again { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });

    assert!(flock.cluster.nodes[0].run(&["rm", "shop"]).status.success());
    until("no container to be left", PATIENCE, || {
        let left = containers(&flock.label);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

/// What a container is told of names, and what it hears when it asks for another service of its stack by its bare name.
const ASKING: &str = r#"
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
fn a_container_asks_its_node_for_bare_names() {
    // One agent only: there is one port 53 on the engine's network.
    let _dns = BRIDGE_DNS.lock();
    let options = ["--workload-dns", "auto"];
    let Some(flock) = Flock::start_with("a_container_asks_its_node_for_bare_names", 1, &options) else { return };
    let compose = ASKING.replace("${IMAGE}", &flock.image.name);
    let deployed = flock.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let page = flock.pages(0, "asker").expect("its page").concat();
    let bridge = page.lines().find_map(|line| line.strip_prefix("nameserver ")).expect("a name server");
    assert!(page.contains("search shop.dunlin.internal"), "{page}");
    assert!(page.contains("ndots:1") && page.contains("timeout:3"), "{page}");
    assert!(page.contains(&format!("Address:\t{bridge}:53")), "this node's server answered: {page}");
    assert!(page.contains("db.shop.dunlin.internal"), "{page}");
}

#[test]
fn an_image_that_is_nowhere_is_told_with_the_reason() {
    let Some(flock) = Flock::start("an_image_that_is_nowhere_is_told_with_the_reason") else { return };
    // Port 9 of a loopback address: nobody serves images there.
    let compose = "services: {lost: {image: '127.0.0.1:9/dunlin-test/none:1'}}";
    assert!(flock.cluster.deploy(0, compose, &[]).status.success());
    until("the reason", PATIENCE, || {
        let said = Value::from(flock.cluster.ps(1)?).to_string();
        if said.contains("is not on this node and could not be pulled") { Ok(()) } else { Err(said) }
    });
    assert_eq!(containers(&flock.label), [""; 0]);
}

const UPDATED: &str = r#"
services:
  web:
    image: ${IMAGE}
    command: [/bin/sh, -c, "while :; do sleep 0.1; done"]
    stop_grace_period: 1s
"#;

#[test]
fn an_update_to_an_image_that_is_nowhere_leaves_the_old_container_alone() {
    let test = "an_update_to_an_image_that_is_nowhere_leaves_the_old_container_alone";
    let Some(flock) = Flock::start_with(test, 1, &["--workload-dns", "off"]) else { return };
    let deployed = flock.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &flock.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let before = flock.running();
    assert_eq!(before.len(), 1);
    let slip = UPDATED.replace("${IMAGE}", "127.0.0.1:9/dunlin-test/none:1");
    assert!(flock.cluster.deploy(0, &slip, &[]).status.success());
    until("the reason", PATIENCE, || {
        let rollouts = flock.cluster.nodes[0].json(&["rollout", "status", "shop/web"])?.to_string();
        let said = [rollouts, Value::from(flock.cluster.ps(0)?).to_string()];
        let is_told = said.iter().all(|said| said.contains("is not on this node and could not be pulled"));
        if is_told { Ok(()) } else { Err(said.concat()) }
    });
    assert_eq!(flock.running(), before, "it runs on");
}

#[test]
fn a_command_in_a_container_ends_with_its_agent() {
    let test = "a_command_in_a_container_ends_with_its_agent";
    let Some(mut flock) = Flock::start_with(test, 1, &["--workload-dns", "off"]) else { return };
    let deployed = flock.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &flock.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let id = containers(&flock.label).pop().expect("a container");
    let wait_until = |runs: bool| {
        until("the command to begin or end", PATIENCE, || match docker(&["exec", &id, "/bin/busybox", "ps"]) {
            Ok(said) if said.contains("sleep 4242") == runs => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let mut client = flock.cluster.nodes[0].dunlin(&["exec", "shop/web", "/bin/sleep", "4242"]);
    let mut client = client.stdin(std::process::Stdio::null()).spawn().expect("it starts");
    wait_until(true);
    let agent = flock.cluster.nodes[0].pid().and_then(|pid| i32::try_from(pid).ok()).expect("its number");
    kill(Pid::from_raw(agent), Signal::SIGTERM).expect("a signal");
    assert_eq!(flock.cluster.wait_for_end(0), Some(0));
    wait_until(false);
    client.wait().expect("its end");
}

#[test]
fn terminal_in_a_container_gets_ctrl_p_and_ctrl_q() {
    let test = "terminal_in_a_container_gets_ctrl_p_and_ctrl_q";
    let Some(flock) = Flock::start_with(test, 1, &["--workload-dns", "off"]) else { return };
    let deployed = flock.cluster.deploy(0, &UPDATED.replace("${IMAGE}", &flock.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let pty = nix::pty::openpty(None, None).expect("a terminal");
    let end = || pty.slave.try_clone().expect("one more end");
    let script = "/bin/busybox stty raw -echo; echo ready; for key in 1 2; do /bin/busybox od -An -tx1 -N1; done";
    let mut command = flock.cluster.nodes[0].dunlin(&["exec", "shop/web", "/bin/sh", "-c", script]);
    let mut client = command.stdin(end()).stdout(end()).stderr(end()).spawn().expect("it starts");
    nix::fcntl::fcntl(&pty.master, nix::fcntl::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK)).expect("no waiting");
    let (mut terminal, mut screen) = (std::fs::File::from(pty.master), Vec::new());
    for (key, expected) in [(&b""[..], "ready"), (b"\x10", " 10"), (b"\x11", " 11")] {
        terminal.write_all(key).expect("a key");
        until(expected, PATIENCE, || {
            let _would_block = terminal.read_to_end(&mut screen);
            if text(&screen).contains(expected) { Ok(()) } else { Err(text(&screen)) }
        });
    }
    assert!(client.wait().expect("its end").success());
}

const JOB: &str = r#"
services:
  sum:
    image: ${IMAGE}
    command: [/bin/sh, -c, "echo the sum"]
    deploy: {mode: replicated-job}
"#;

#[test]
fn the_output_of_a_finished_job_stays_until_it_is_removed() {
    let test = "the_output_of_a_finished_job_stays_until_it_is_removed";
    let Some(flock) = Flock::start_with(test, 1, &["--workload-dns", "off"]) else { return };
    let deployed = flock.cluster.deploy(0, &JOB.replace("${IMAGE}", &flock.image.name), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    for args in [&["logs", "shop/sum"][..], &["logs", "--follow", "shop/sum"]] {
        let logs = flock.cluster.nodes[0].run(args);
        assert_eq!(text(&logs.stdout), "the sum\n", "{args:?}: {}", text(&logs.stderr));
    }
    assert!(flock.cluster.nodes[0].run(&["rm", "shop"]).status.success());
    until("no container to be left", PATIENCE, || {
        let left = containers(&flock.label);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

const LONE: &str = r#"
services:
  db:
    image: ${IMAGE}
    command: [/bin/sh, -c, "while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    x-dunlin: {partition: majority}
"#;

#[test]
fn what_one_at_most_may_run_ends_with_its_lease_though_its_agent_is_dead() {
    let test = "what_one_at_most_may_run_ends_with_its_lease_though_its_agent_is_dead";
    let Some(mut flock) = Flock::start_with(test, 1, &["--workload-dns", "off"]) else { return };
    let compose = LONE.replace("${IMAGE}", &flock.image.name);
    let deployed = flock.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    assert_eq!(flock.running().len(), 1);
    flock.cluster.kill_agent(0);
    until("its guard to end it", PATIENCE, || {
        let running = flock.running();
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    });
    flock.cluster.start_agent(0);
    until("the next one to run", PATIENCE, || match flock.running().len() {
        1 => Ok(()),
        _ => Err(format!("{:?}", flock.cluster.ps(0))),
    });
}

const KEEPING: &str = r#"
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
fn data_has_one_home_and_ends_with_its_stack_if_told() {
    let Some(flock) = Flock::start("data_has_one_home_and_ends_with_its_stack_if_told") else { return };
    let volume = format!("dunlin-test-{}", std::process::id());
    let compose = KEEPING.replace("${IMAGE}", &flock.image.name).replace("${VOLUME}", &volume);
    let deployed = flock.cluster.deploy(0, &compose, &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let rows = flock.cluster.wait_ready(0, 2);
    let home = &rows[0]["node"];
    assert_eq!(*home, rows[1]["node"], "both are with their data");
    // One that has nothing of it.
    let other = flock.cluster.nodes.iter().find(|node| *home != node.name.as_str()).expect("three nodes");
    let listed = other.json(&["volume", "ls"]).expect("volumes");
    assert_eq!((&listed[0]["volume"], &listed[0]["node"]), (&Value::from(volume.clone()), home), "{listed}");
    let refused = other.run(&["volume", "rm", &volume]);
    assert!(!refused.status.success() && text(&refused.stderr).contains("in use by service shop/db"));
    assert!(docker(&["volume", "inspect", &volume]).is_ok());

    let done = |args: &[&str]| {
        let output = other.run(args);
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    };
    done(&["scale", "shop/db=0"]);
    until("somebody to clear its engine away", PATIENCE, || docker(&["volume", "rm", &volume]));
    done(&["scale", "shop/db=2"]);
    until("both to wait for their data", PATIENCE, || {
        let rows = flock.cluster.ps(0)?;
        let waits =
            |row: &&Value| row["detail"].as_str().is_some_and(|why| why.contains("whose data is said to be there"));
        if rows.iter().filter(waits).count() == 2 { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });
    assert!(docker(&["volume", "inspect", &volume]).is_err(), "nobody has made it anew");
    done(&["volume", "rm", &volume, "--forget"]);
    let _anew = flock.cluster.wait_ready(0, 2);

    let removed = other.run(&["rm", "shop", "--volumes"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert!(docker(&["volume", "inspect", &volume]).is_err(), "its data is gone");
    assert_eq!(other.json(&["volume", "ls"]), Ok(serde_json::json!([])));
}
