//! Checks that the network survives restarts, and that its removal leaves nothing.

use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::hosts::{Container, Hosts, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, kill};

use super::doctor::expect_check;
use super::support::*;

const NOTHING: [String; 0] = [];
/// This is longer than peers wait before they take over a silent host's replicas.
const LONG_ABSENCE: Duration = Duration::from_secs(4);
/// With the user-space device a process of ours carries the connections, which is the harder case.
const USER_SPACE: [&str; 2] = ["--network", "user-space"];

#[test]
fn network_survives_restarts_and_leaves_nothing_when_removed() {
    if !can_run("network_survives_restarts_and_leaves_nothing_when_removed") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &USER_SPACE);
    let compose = [
        server("client", "h1", "ports: ['8080:80'], x-dunlin: {publish: host}"),
        server("db", "h2", ""),
        server("alone", "h2", "networks: [own]"),
    ];
    hosts.deploy("shop", &format!("networks: {{own: {{}}}}\nservices:\n{}", compose.concat()));
    let client = container(&hosts.all[0], "shop/client.1");
    expect_page(&client, "http://db/", "db");

    connections_survive_the_agents(&mut hosts, &client);
    rules_return_after_a_flush(&hosts, &client);
    tunnel_returns_after_its_process_is_killed(&hosts, &client);
    published_port_starts_without_the_engines_rules_which_are_reported(&hosts);
    network_returns_after_an_engine_restart_and_a_prune(&mut hosts, &client);
    second_agent_on_a_host_stays_off(&hosts);
    agent_does_not_lose_the_network_silently(&mut hosts);
    wiped_host_joins_again(&mut hosts);
    removed_node_leaves_nothing(&mut hosts);
    removal_leaves_nothing_and_containers_run_on(&mut hosts);
}

/// A power cut can leave Docker with a bridge that belongs to no network. Another network's bridge stands in for that.
#[test]
fn host_takes_another_subnet_if_its_engine_has_the_bridge_without_the_network() {
    if !can_run("host_takes_another_subnet_if_its_engine_has_the_bridge_without_the_network") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &USER_SPACE);
    let compose = [server("client", "h1", "pull_policy: never"), server("db", "h2", "pull_policy: never")];
    hosts.deploy("shop", &format!("services:\n{}", compose.concat()));
    let client = container(&hosts.all[0], "shop/client.1");
    let db = container(&hosts.all[1], "shop/db.1");
    let subnet = format!("{}/24", address(&db) & Ipv4Addr::new(255, 255, 255, 0));

    hosts.all[1].stop_agent(Signal::SIGTERM);
    let docker = |args: &[&str]| hosts.all[1].docker(args).unwrap().trim().to_owned();
    let network = docker(&["network", "ls", "--quiet", "--filter", "name=dunlin-"]);
    let option = "com.docker.network.bridge.name";
    let bridge = docker(&["network", "inspect", "--format", &format!("{{{{index .Options {option:?}}}}}"), &network]);
    docker(&["rm", "--force", &db.id]);
    docker(&["network", "rm", &network]);
    docker(&["network", "create", "--subnet", &subnet, "--opt", &format!("{option}={bridge}"), "stale"]);
    hosts.start_agent(1, &USER_SPACE);

    expect_page(&client, "http://db/", "db");
    expect_page(&container(&hosts.all[1], "shop/db.1"), "http://client/", "client");
}

/// A burst overflows the tunnel's queue, which then drops probes too.
#[test]
fn connection_survives_a_stopped_agent_while_most_packets_of_probes_are_lost() {
    if !can_run("connection_survives_a_stopped_agent_while_most_packets_of_probes_are_lost") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &USER_SPACE);
    let compose = [server("client", "h1", "pull_policy: never"), server("db", "h2", "pull_policy: never")];
    hosts.deploy("shop", &format!("services:\n{}", compose.concat()));
    let client = container(&hosts.all[0], "shop/client.1");
    expect_page(&client, "http://db/", "db");
    let listener = listen(&container(&hosts.all[1], "shop/db.1"), 9000);
    let connections = Connections::open(&client, (resolve_one(&client, "db"), 9000).into(), &listener, 1);

    let rules = "add table ip loss; add chain ip loss probes { type filter hook prerouting priority raw; }; \
                 add rule ip loss probes tcp dport 9 numgen inc mod 5 != 4 drop";
    hosts.all[1].run("nft", &[rules]).expect("nft");
    hosts.all[1].stop_agent(Signal::SIGTERM);
    stay_without_agent(&hosts, 1, &client, &connections);
}

fn connections_survive_the_agents(hosts: &mut Hosts, client: &Container) {
    let own = std::process::id().to_string();
    hosts.all[0].run("prlimit", &["--pid", &own, "--nofile=4096:"]).expect("room for the sockets");
    let listener = listen(&container(&hosts.all[1], "shop/db.1"), 9000);
    let connections = Connections::open(client, (resolve_one(client, "db"), 9000).into(), &listener, 1_000);
    let mut processes = hosts.all[1].processes().into_iter();
    let (agent, _) = processes.find(|(_, line)| line.contains(" agent ")).expect("the agent's process");
    kill(agent, Signal::SIGSTOP).expect("the agent stalls");
    stay_without_agent(hosts, 1, client, &connections);
    kill(agent, Signal::SIGCONT).expect("the agent continues");
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        for n in 0..2 {
            let what = format!("{signal} at host {n}");
            hosts.all[n].stop_agent(signal);
            connections.exchange().unwrap_or_else(|error| panic!("without an agent, after {what}: {error}"));
            if signal == Signal::SIGTERM {
                stay_without_agent(hosts, n, client, &connections);
            }
            hosts.start_agent(n, &USER_SPACE);
            until("the first map", TIMEOUT, || {
                connections.exchange().unwrap_or_else(|error| panic!("during the start, after {what}: {error}"));
                let status = hosts.all[n].json(&["status"])?["service_network"].clone();
                if status["address"].is_string() { Ok(()) } else { Err(status.to_string()) }
            });
            connections.exchange().unwrap_or_else(|error| panic!("with the new agent, after {what}: {error}"));
        }
    }
}

/// Keeps using the network until the other node has long counted host `n` as down.
fn stay_without_agent(hosts: &Hosts, n: usize, client: &Container, connections: &Connections) {
    let mut down_since = None;
    until("a long absence", TIMEOUT, || {
        connections.exchange().expect("the connections while a node is down");
        let members = hosts.all[1 - n].json(&["status"])?["members"].clone();
        let is_long = members["down"] == 1 && down_since.get_or_insert_with(Instant::now).elapsed() > LONG_ABSENCE;
        if is_long { Ok(()) } else { Err(members.to_string()) }
    });
    expect_page(client, "http://db/", "db");
}

fn rules_return_after_a_flush(hosts: &Hosts, client: &Container) {
    for host in &hosts.all {
        host.run("nft", &["flush", "ruleset"]).expect("nft");
        expect_event(host, "service network repaired");
    }
    expect_page(client, "http://db/", "db");
    assert!(!can_connect(client, (address(&container(&hosts.all[1], "shop/alone.1")), 80)), "isolation is back");
}

fn tunnel_returns_after_its_process_is_killed(hosts: &Hosts, client: &Container) {
    let mut processes = hosts.all[1].processes().into_iter();
    let (pid, _) = processes.find(|(_, line)| line.contains(" tunnel ")).expect("the tunnel's process");
    kill(pid, Signal::SIGKILL).expect("it is killed");
    expect_page(client, "http://db/", "db");
}

fn published_port_starts_without_the_engines_rules_which_are_reported(hosts: &Hosts) {
    let [first, second] = &hosts.all[..] else { unreachable!("there are two hosts") };
    expect_check(first, "firewall", "fail", "Docker's firewall rules are gone");
    expect_check(second, "paths", "warn", "h1 has lost Docker's firewall rules");
    assert!(second.json(&["ps"]).expect("ps").to_string().contains("its ports may not work"));
    let web = server("web", "h1", "ports: ['8081:80'], x-dunlin: {publish: host}");
    hosts.deploy("blog", &format!("services:\n{web}"));
    expect_page(&container(second, "shop/db.1"), &format!("http://{}:8081/", first.address), "web");
    assert!(first.dunlin(&["rm", "blog"]).status.success());
}

fn network_returns_after_an_engine_restart_and_a_prune(hosts: &mut Hosts, client: &Container) {
    let host = &mut hosts.all[1];
    let before = container(host, "shop/db.1");
    host.stop_agent(Signal::SIGTERM);
    host.restart_engine();
    let pruned = until("the engine", TIMEOUT, || host.docker(&["network", "prune", "--force"]));
    assert!(pruned.contains("dunlin-"), "{pruned}");
    hosts.start_agent(1, &USER_SPACE);
    expect_page(client, "http://db/", "db");
    assert_eq!(container(&hosts.all[1], "shop/db.1").id, before.id);

    // The flush has taken the engine's own rules too. It puts them back now, under a running agent.
    hosts.all[0].restart_engine();
    until("a client that reaches the other host", TIMEOUT, || {
        hosts.all[0].container("shop/client.1")?.fetch("http://db/")
    });
    expect_check(&hosts.all[0], "paths", "ok", "");
}

fn second_agent_on_a_host_stays_off(hosts: &Hosts) {
    let host = &hosts.all[1];
    let data = tempfile::tempdir().expect("a directory");
    let data = data.path().to_str().expect("a readable path");
    assert!(host.dunlin(&["--data-dir", data, "init"]).status.success());
    let bind = format!("{}:7500", host.address);
    let dns = "127.0.0.1:7553";
    let refused = host.dunlin(&["--data-dir", data, "agent", "--bind", &bind, "--dns", dns, "--network", "on"]);
    assert!(text(&refused.stderr).contains("another agent on this host"), "{}", text(&refused.stderr));
}

fn agent_does_not_lose_the_network_silently(hosts: &mut Hosts) {
    hosts.all[1].stop_agent(Signal::SIGTERM);
    hosts.start_agent(1, &["--workload-dns", "off"]);
    assert_eq!(hosts.all[1].wait_for_agent(), Some(1));
    assert!(hosts.all[1].log().contains("this node had the service network"), "{}", hosts.all[1].log());
}

fn wiped_host_joins_again(hosts: &mut Hosts) {
    let old = container(&hosts.all[1], "shop/db.1");
    assert!(hosts.all[0].dunlin(&["node", "rm", "h2", "--ack", "1"]).status.success());
    std::fs::remove_dir_all(&hosts.all[1].data).expect("the wipe");
    hosts.start_agent(1, &USER_SPACE);
    expect_page(&container(&hosts.all[0], "shop/client.1"), "http://db/", "db");
    let network = old.networks.keys().next().expect("its network");
    let has_old =
        || hosts.all[1].docker(&["network", "inspect", network]).is_ok_and(|printed| printed.contains(&old.id));
    expect("the former node's network", &false, has_old);
}

fn removed_node_leaves_nothing(hosts: &mut Hosts) {
    let key = hosts.all[1].data.join("keys/tunnel");
    assert!(key.exists());
    assert!(hosts.all[0].dunlin(&["node", "rm", "h2", "--ack", "1"]).status.success());
    assert_eq!(hosts.all[1].wait_for_agent(), Some(4));
    assert_eq!(traces_of_network(&hosts.all[1]), NOTHING);
    assert!(!key.exists());
}

fn removal_leaves_nothing_and_containers_run_on(hosts: &mut Hosts) {
    let host = &mut hosts.all[0];
    let before = container(host, "shop/client.1");
    assert!(text(&host.dunlin(&["node", "remove-network"]).stderr).contains("the agent is running"));
    host.stop_agent(Signal::SIGTERM);
    assert_ne!(traces_of_network(host), NOTHING);
    let removed = host.dunlin(&["node", "remove-network"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert_eq!(traces_of_network(host), NOTHING);
    assert_eq!(container(host, "shop/client.1").id, before.id);
    let published = (host.address, 8080).into();
    hosts.at_gateway(|| TcpStream::connect_timeout(&published, ARRIVES)).expect("its published port");
}
