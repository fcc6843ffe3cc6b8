//! Checks, during faults that last, who reaches whom and whether `ps`, the problems and `doctor` say so.

use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::Container;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::support::*;

/// Longer than a WireGuard session lasts.
const LONG_FAULT: Duration = Duration::from_secs(200);

/// Three hosts with a replica of `web` each. `client` runs on h1 and `db` on h2.
fn start_shop() -> (Site, Container) {
    let mut site = Site::new(3);
    for host in &mut site.hosts {
        host.agent_args.extend(["--network", "user-space"].map(str::to_owned));
    }
    site.form_cluster();
    let services = [server("client", "h1", ""), server("db", "h2", ""), server_with_deploy("web", "mode: global", "")];
    site.hosts[0].deploy("shop", &format!("services:\n{}", services.concat()));
    let client = until("the client", TIMEOUT, || site.hosts[0].container("shop/client.1"));
    expect_page(&client, "http://db/", "db");
    (site, client)
}

/// The reasons and subjects of a host's problems, as `REASON SUBJECT`.
pub(super) fn problems(host: &Machine) -> Vec<String> {
    let url = "http://dunlin/v1/problems";
    let body = host.sh(&format!("curl --silent --unix-socket /var/lib/dunlin/dunlin.sock {url}"));
    let rows: Vec<Value> = serde_json::from_str(&body).expect("rows");
    rows.iter().map(|row| format!("{} {}", row["reason"], row["subject"]).replace('"', "")).collect()
}

fn has_problem(host: &Machine, start: &str) -> bool {
    problems(host).iter().any(|problem| problem.starts_with(start))
}

fn prints(host: &Machine, command: &str, words: &str) -> bool {
    host.json(&[command]).is_ok_and(|rows| rows.to_string().contains(words))
}

/// Repeats a check for [`LONG_FAULT`].
fn hold(check: impl Fn()) {
    let began = Instant::now();
    until("the end of the fault", 2 * LONG_FAULT, || {
        check();
        if began.elapsed() > LONG_FAULT { Ok(()) } else { Err(String::new()) }
    });
}

fn fetch_web_from_every_backend(client: &Container) -> Result<(), String> {
    (0..3).try_for_each(|_| client.fetch("http://web/").map(drop))
}

fn expect_no_problems(site: &Site) {
    for host in &site.hosts {
        expect("no problem", &Vec::new(), || problems(host));
    }
}

#[test]
#[ignore = "takes four minutes"]
fn database_stays_reachable_while_its_agent_stalls() {
    if !can_run("database_stays_reachable_while_its_agent_stalls") {
        return;
    }
    let (site, client) = start_shop();
    let db = site.hosts[1].container("shop/db.1").expect("the database");
    let service = resolve_one(&client, "db");
    let connections = Connections::open(&client, (service, 9000).into(), &listen(&db, 9000), 1);
    site.hosts[1].signal("agent", Signal::SIGSTOP);
    expect("the report", &true, || prints(&site.hosts[2], "ps", "its agent does not"));
    hold(|| {
        connections.exchange().expect("the open connection");
        assert_eq!(client.fetch("http://db/").as_deref(), Ok("db"));
        assert!(has_problem(&site.hosts[2], "node-down h2"));
        assert!(prints(&site.hosts[2], "ps", "its agent does not"));
    });
    assert!(prints(&site.hosts[2], "doctor", "its host answers, but its agent does not"));

    site.hosts[0].signal("agent", Signal::SIGTERM);
    expect("the report of a new agent", &true, || prints(&site.hosts[0], "ps", "its agent does not"));
    expect_page(&client, "http://db/", "db");
    connections.exchange().expect("the open connection, after a restart of the client's agent");
    site.hosts[1].signal("agent", Signal::SIGCONT);
    expect_no_problems(&site);
}

#[test]
#[ignore = "takes eight minutes"]
fn hosts_that_are_cut_apart_avoid_each_other_and_then_relay() {
    if !can_run("hosts_that_are_cut_apart_avoid_each_other_and_then_relay") {
        return;
    }
    let (site, client) = start_shop();
    let third = &site.hosts[2];
    third.sh("nft 'add table ip own; add chain ip own input { type filter hook input priority 0; }'
              nft add rule ip own input udp dport 7402 drop");
    site.drop_packets(0, 1);
    site.drop_packets(1, 0);
    expect("the report", &true, || prints(third, "ps", "cut off from the containers on h1"));
    until("the other replicas", TIMEOUT, || fetch_web_from_every_backend(&client));
    hold(|| {
        fetch_web_from_every_backend(&client).expect("the other replicas");
        assert!(has_problem(third, "hosts-unreachable"));
        assert!(prints(third, "ps", "cut off from the containers on h1"));
    });
    assert!(prints(third, "doctor", "is cut off from the containers on"));

    third.sh("nft delete table ip own");
    expect_page(&client, "http://db/", "db");
    expect("the report of the relay", &true, || has_problem(third, "hosts-relayed"));
    hold(|| {
        assert_eq!(client.fetch("http://db/").as_deref(), Ok("db"));
        assert!(has_problem(third, "hosts-relayed"));
    });
}

#[test]
#[ignore = "takes a minute"]
fn host_whose_tunnel_cannot_start_is_avoided_and_reported() {
    if !can_run("host_whose_tunnel_cannot_start_is_avoided_and_reported") {
        return;
    }
    let (site, client) = start_shop();
    let broken = &site.hosts[1];
    broken.sh("mv /dev/net/tun /dev/net/gone; kill -STOP $(cat /var/lib/dunlin/network/tunnel/lock)");
    expect("the reports", &["network-failed h2", "hosts-unreachable h2"].map(String::from).to_vec(), || {
        problems(&site.hosts[2])
    });
    fetch_web_from_every_backend(&client).expect("the other replicas");
    assert!(prints(&site.hosts[2], "ps", "cut off from the containers on h1, h3"));
    assert!(prints(broken, "doctor", "no usable /dev/net/tun"));

    broken.sh("mv /dev/net/gone /dev/net/tun");
    expect_page(&client, "http://db/", "db");
    expect_no_problems(&site);
}
