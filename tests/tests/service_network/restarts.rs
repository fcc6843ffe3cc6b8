//! Applications do not notice that the agents restart, crash or are upgraded.

use std::process::Command;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site, can_run_systemd};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

const COMPOSE: &str = include_str!("../../apps/restarts/compose.yaml");
const CLIENTS: [&str; 7] = ["glibc", "glibc-dns", "musl", "musl-dns", "nginx", "nginx-dns", "postgres"];

fn import_images(site: &Site) {
    let folder = site.shared_folder();
    std::fs::write(folder.join("lookup.c"), include_str!("../../apps/restarts/lookup.c")).unwrap();
    let script = "cc -static -o glibc lookup.c; musl-gcc -static -o musl lookup.c; tar cf lookup.tar glibc musl";
    let built = Command::new("sh").args(["-ec", script]).current_dir(&folder).output().unwrap();
    assert!(built.status.success(), "{built:?}");
    site.import_image("lookup", folder.join("lookup.tar"));
    let apps = std::env::var_os("DUNLIN_APPS_IMAGE").expect("DUNLIN_APPS_IMAGE names a tree from `.ci/debian-apps`");
    for host in &site.hosts[..2] {
        host.import_image("debian-apps", &apps);
    }
}

/// A client's container, and how many of its lines were read.
struct Client {
    name: &'static str,
    id: String,
    lines: usize,
}

impl Client {
    /// Waits for another success, and returns the lines since the last call.
    fn read(&mut self, host: &Machine) -> Vec<String> {
        let read_log = || host.sh(&format!("docker logs {} 2>&1", self.id));
        let before = read_log().lines().count();
        let log = until(self.name, TIMEOUT, || {
            let log = read_log();
            let has_success = log.lines().skip(before).any(|line| line.starts_with("ok "));
            if has_success { Ok(log) } else { Err(format!("{:?}", log.lines().last())) }
        });
        let new: Vec<String> = log.lines().skip(self.lines).map(str::to_owned).collect();
        self.lines += new.len();
        new
    }
}

/// Runs a script on these hosts at once, and waits until each has a new agent that has come up.
fn restart(site: &Site, hosts: &[Machine], script: &str) {
    std::thread::scope(|scope| {
        for host in hosts {
            scope.spawn(move || {
                let count_starts = || host.log("agent").matches("the node is up").count();
                let before = count_starts();
                host.sh(script);
                until("the next agent", TIMEOUT, || {
                    let is_new = count_starts() > before;
                    let status = host.query("status")?;
                    let is_up = status["adopted"] == true && status["synced"] == true;
                    if is_new && is_up { Ok(()) } else { Err(host.log("agent")) }
                });
            });
        }
    });
    site.wait_for_engines();
}

/// Restarts an agent so that it runs for a while before it has found its containers.
fn restart_with_slow_engine(site: &Site, host: &Machine) {
    host.signal("engine", Signal::SIGSTOP);
    host.sh("systemctl restart dunlin");
    until("the next agent", TIMEOUT, || host.query("status"));
    host.signal("engine", Signal::SIGCONT);
    site.wait_for_engines();
}

fn describe_docker_socket(host: &Machine) -> String {
    until("the Docker socket", TIMEOUT, || host.run("sh", &["-c", "stat -c '%i %y' /var/lib/dunlin/docker/*.sock"]))
}

/// An open port that nobody reads would delay each lookup of glibc by its timeout.
fn port_closes_if_the_agent_stays_away(host: &Machine) {
    let wait_until_closed = || {
        until("port 53 to close", TIMEOUT, || {
            let sockets = host.sh("ss -Hlntu sport = :53");
            if sockets.is_empty() { Ok(()) } else { Err(sockets) }
        });
    };
    host.stop("agent", Signal::SIGTERM);
    wait_until_closed();

    host.start_agent();
    until("systemd to have the sockets", TIMEOUT, || {
        let count = host.sh("systemctl show --value --property NFileDescriptorStore dunlin");
        if count == "0" { Err(count) } else { Ok(()) }
    });
    host.sh("rm /usr/local/bin/dunlin");
    host.signal("agent", Signal::SIGKILL);
    wait_until_closed();
}

#[test]
#[ignore = "takes two minutes, and needs `musl-gcc` and the image of `.ci/debian-apps`"]
fn no_lookup_or_connection_fails_while_agents_restart() {
    if !can_run_systemd("no_lookup_or_connection_fails_while_agents_restart") {
        return;
    }
    let site = Site::with_init(3, Init::Systemd);
    site.form_cluster();
    import_images(&site);
    let host = &site.hosts[0];
    host.deploy("shop", COMPOSE);
    let mut clients =
        CLIENTS.map(|name| Client { name, id: host.container(&format!("shop/{name}.1")).unwrap().id, lines: 0 });
    for client in &mut clients {
        client.read(host);
    }
    let describe_containers = || {
        let started = host.sh("docker inspect -f '{{.Name}} {{.State.StartedAt}}' $(docker ps -q)");
        started + &host.sh("find /var/lib/dunlin/allocs -name resolv.conf | sort | xargs grep -c nameserver")
    };
    let containers = describe_containers();

    let mut failures = Vec::new();
    let mut check = |step: &str| {
        for client in &mut clients {
            let (successes, failed): (Vec<_>, Vec<_>) =
                client.read(host).into_iter().partition(|line| line.starts_with("ok "));
            let longest = successes.iter().map(|line| line[3..].parse().unwrap()).fold(0.0, f64::max);
            println!("{step}: {} waited up to {longest:.2} s in {} requests", client.name, successes.len());
            if let Some(first) = failed.first() {
                failures.push(format!("{step}: {} failed {} times: {first}", client.name, failed.len()));
            }
        }
    };
    for (step, script) in [("restart", "systemctl restart dunlin"), ("crash", "kill -9 $(cat /run/agent.pid)")] {
        for one in site.hosts.chunks(1) {
            restart(&site, one, script);
        }
        check(step);
    }
    host.sh("cd /root; cp /usr/local/bin/dunlin next; echo another build >>next; dunlin upgrade ./next --all");
    check("upgrade");
    restart(&site, &site.hosts, "systemctl restart dunlin");
    check("all at once");
    let socket = describe_docker_socket(host);
    restart_with_slow_engine(&site, host);
    if describe_docker_socket(host) != socket {
        failures.push("the Docker socket was replaced".to_owned());
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(describe_containers(), containers);

    port_closes_if_the_agent_stays_away(host);
}
