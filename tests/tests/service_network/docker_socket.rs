//! The cluster as a Docker socket, as Docker's own client and Traefik see it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::skip_test;
use dunlin_tests::hosts::{Container, Host, Hosts, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, kill};

use super::support::*;

const MOUNT: &str = "volumes: ['/var/run/docker.sock:/tmp/docker.sock:ro']";

fn start_hosts() -> Hosts {
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &[]);
    hosts
}

/// The address of the socket that a container has mounted.
fn socket(client: &Container) -> String {
    format!("unix://{}", client.process_file("root/tmp/docker.sock").display())
}

/// Runs `docker` at the socket of a replica.
fn docker(host: &Host, replica: &str, args: &[&str]) -> Result<String, String> {
    host.docker(&[&["--host", &socket(&host.container(replica)?)], args].concat())
}

fn expect_names(host: &Host, replica: &str, names: &[&str]) {
    expect(replica, &Ok(names.join("\n")), || docker(host, replica, &["ps", "--format", "{{.Names}}"]));
}

fn assert_refused(answer: Result<String, String>, words: &str) {
    assert!(answer.as_ref().is_err_and(|error| error.contains(words)), "{answer:?}");
}

#[test]
fn docker_client_sees_the_cluster_through_a_mounted_socket() {
    if !can_run("docker_client_sees_the_cluster_through_a_mounted_socket") {
        return;
    }
    let mut hosts = start_hosts();
    let services = [
        server("edge", "h1", &format!("{MOUNT}, x-dunlin: {{docker: networks}}")),
        server("viewer", "h1", &format!("{MOUNT}, x-dunlin: {{docker: cluster}}")),
        server("web", "h2", "environment: [VIRTUAL_HOST=web.test, PASSWORD=hunter2]"),
        server("db", "h2", "networks: [back]").replace("mkdir", "echo begun; mkdir"),
    ];
    hosts.deploy("s", &format!("services:\n{}networks: {{back: {{}}}}\n", services.concat()));
    let neighbours = ["s-edge-1", "s-viewer-1", "s-web-1"];
    expect_names(&hosts.all[0], "s/edge.1", &neighbours);
    expect_names(&hosts.all[0], "s/viewer.1", &["s-db-1", "s-edge-1", "s-viewer-1", "s-web-1"]);
    inspection_has_the_real_id_and_the_stable_address(&hosts);
    only_the_cluster_view_has_output_and_no_view_writes(&hosts.all[0]);

    let edge = container(&hosts.all[0], "s/edge.1");
    hosts.all[0].stop_agent(Signal::SIGKILL);
    hosts.start_agent(0, &[]);
    expect_names(&hosts.all[0], "s/edge.1", &neighbours);
    assert_eq!(container(&hosts.all[0], "s/edge.1"), edge, "the socket has outlived the agent");

    let processes = hosts.all[0].processes();
    let (proxy, _) =
        processes.iter().find(|(_, line)| line.contains(" proxy ") && line.ends_with("/docker ")).expect("the proxy");
    kill(*proxy, Signal::SIGKILL).expect("a signal");
    expect_names(&hosts.all[0], "s/edge.1", &neighbours);

    containers_of_a_lost_host_die(&mut hosts);
}

fn inspection_has_the_real_id_and_the_stable_address(hosts: &Hosts) {
    let inspect = |format| docker(&hosts.all[0], "s/edge.1", &["inspect", "--format", format, "s-web-1"]);
    assert_eq!(inspect("{{.Id}}"), Ok(container(&hosts.all[1], "s/web.1").id));
    assert_eq!(inspect("{{.Config.Env}}").as_deref(), Ok("[VIRTUAL_HOST=web.test]"));
    let stable = resolve_one(&container(&hosts.all[0], "s/edge.1"), "web");
    assert_eq!(inspect("{{.NetworkSettings.Networks.s_default.IPAddress}}"), Ok(stable.to_string()));
    let folder = fs::metadata(hosts.all[0].data.join("docker")).expect("the folder of the sockets");
    assert_eq!(folder.permissions().mode() & 0o077, 0, "other users of the host cannot reach a socket");
}

fn only_the_cluster_view_has_output_and_no_view_writes(host: &Host) {
    let viewer = |args: &[&str]| docker(host, "s/viewer.1", args);
    assert_eq!(viewer(&["logs", "s-db-1"]).as_deref(), Ok("begun"));
    assert_eq!(viewer(&["stats", "--no-stream", "--format", "{{.Name}}", "s-db-1"]).as_deref(), Ok("s-db-1"));
    let processes = viewer(&["top", "s-edge-1", "aux"]).expect("docker top");
    assert!(processes.contains("httpd") && !processes.contains("0.0.0.0:80"), "{processes}");
    assert_refused(viewer(&["stop", "s-web-1"]), "is read-only");
    assert_refused(docker(host, "s/edge.1", &["logs", "s-web-1"]), "x-dunlin.docker: cluster");
}

fn containers_of_a_lost_host_die(hosts: &mut Hosts) {
    let log = hosts.write_file("events", "");
    let mut events = Command::new("docker");
    events.args(["--host", &socket(&container(&hosts.all[0], "s/edge.1")), "events"]);
    events.args(["--format", "{{.Action}} {{.Actor.Attributes.name}}"]).stdin(Stdio::null());
    let mut events = events.stdout(fs::File::create(&log).expect("a file")).spawn().expect("docker events");
    let expect_line = |words: &str| {
        until(words, TIMEOUT, || match fs::read_to_string(&log).unwrap_or_default() {
            lines if lines.contains(words) => Ok(()),
            lines => Err(lines),
        });
    };
    expect_line("health_status");
    hosts.cut_power(1);
    expect_line("die s-web-1");
    expect_names(&hosts.all[0], "s/edge.1", &["s-edge-1", "s-viewer-1"]);
    events.kill().and_then(|()| events.wait()).expect("docker events ends");
}

#[test]
#[ignore = "needs Traefik, which Debian does not have"]
fn traefik_routes_by_labels_to_all_hosts() {
    let name = "traefik_routes_by_labels_to_all_hosts";
    let path = std::env::var_os("PATH").unwrap_or_default();
    let Some(program) = std::env::split_paths(&path).map(|dir| dir.join("traefik")).find(|file| file.is_file()) else {
        return skip_test(name, "it needs traefik in PATH");
    };
    if !can_run(name) {
        return;
    }
    let mut hosts = start_hosts();
    hosts.all[0].docker(&["tag", "busybox", "traefik"]).expect("docker tag");
    let traefik = format!(
        "  traefik:
    image: traefik
    user: '1000'
    command: [/traefik, --global.checknewversion=false, --providers.docker, --providers.docker.exposedbydefault=false,
              '--entrypoints.web.address=:8000']
    volumes: ['{}:/traefik:ro', '/lib64:/lib64:ro', '/usr/lib:/lib:ro', '/var/run/docker.sock:/var/run/docker.sock:ro']
    deploy: {{placement: {{constraints: [node.hostname == h1]}}}}\n",
        program.display()
    );
    let site = |name: &str, host: &str, rule: &str| {
        let labels = format!("[traefik.enable=true, 'traefik.http.routers.{name}.rule=Host(`{rule}`)']");
        server(name, host, &format!("expose: [80], labels: {labels}"))
    };
    let compose = |rule: &str| format!("services:\n{traefik}{}{}", site("near", "h1", "near"), site("far", "h2", rule));
    hosts.deploy("s", &compose("far"));
    let client = container(&hosts.all[0], "s/near.1");
    let expect_site = |name: &str, page: &str| {
        let get = [
            "timeout",
            "5",
            "/bin/busybox",
            "wget",
            "-qO-",
            "--header",
            &format!("Host: {name}"),
            "http://traefik:8000",
        ];
        expect(name, &Ok(page.to_owned()), || client.run(&get));
    };
    expect_site("near", "near");
    expect_site("far", "far");

    hosts.all[0].stop_agent(Signal::SIGKILL);
    hosts.start_agent(0, &[]);
    hosts.wait_for_engines();
    hosts.deploy("s", &compose("renamed"));
    expect_site("renamed", "far");
}
