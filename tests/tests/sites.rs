//! Real hosts at several sites, seen by a visitor on the internet.

mod port_matrix;
mod rented;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::dunlin;
use dunlin_tests::site::{HOME_ROUTER, Machine, Site, Uplink, can_run_systemd, public_address};
use dunlin_tests::wait::until;

use crate::storage::support::{host_of, inside, until_shown, wait_for_writes};

const SHOP: &str = "name: shop
services:
  web:
    image: busybox
    command: [sh, -c, 'trap exit TERM; httpd -h /data; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin: {http: {host: shop.example.com, port: 80}}
volumes: {data: }";

/// Plain ports on a public host and behind a cloud's NAT, data at home, and replicas that spread over zones.
const SPREAD: &str = "name: shop
x-server: &server
  image: busybox
  init: true
  command: [sh, -c, 'hostname >index.html; exec httpd -f']
services:
  api: {<<: *server, ports: ['8081:80'], deploy: {placement: {constraints: [node.hostname == h1]}}}
  web: {<<: *server, ports: ['8082:80'], deploy: {placement: {constraints: [node.hostname == h2]}}}
  db: {<<: *server, volumes: ['data:/data'], deploy: {placement: {constraints: [node.hostname == h3]}}}
  worker: {<<: *server, deploy: {replicas: 4, placement: {preferences: [spread: node.labels.zone]}}}
volumes: {data: }";

/// Installs the first host, and the others with the join line that it prints.
fn join_by_printed_line(site: &Site) {
    site.start_engines(site.hosts.len());
    let first = &site.hosts[0];
    let options = if first.uplink == Uplink::PublicAndPrivate { "--advertise 10.0.0.1:7400" } else { "" };
    let printed = first.sh(&format!("dunlin install {options} 2>&1"));
    let line = printed.lines().find_map(|line| line.split_once("--join ")).expect("a join line").1;
    // A cloud host cannot know its public address yet, and asks for this replacement at other sites.
    let seed = if first.uplink == Uplink::Cloud { public_address(1) } else { first.address };
    let line = line.replace(&first.address.to_string(), &seed.to_string());
    for host in &site.hosts[1..] {
        host.sh(&format!("dunlin install --join {line}"));
    }
    site.wait_for_engines();
}

fn wait_for_sites(site: &Site) {
    until("each node's site", TIMEOUT, || {
        let rows = site.hosts[0].json(&["nodes"])?;
        let has_all = rows
            .as_array()
            .into_iter()
            .flatten()
            .all(|row| row["outside_address"].as_str().is_some_and(|it| !it.is_empty()));
        if has_all { Ok(()) } else { Err(rows.to_string()) }
    });
}

/// Waits until the first `count` hosts are entries, and no other.
fn wait_for_entries(site: &Site, count: usize) {
    let wanted: Vec<&str> = site.hosts[..count].iter().map(|host| host.name.as_str()).collect();
    until("the entries", TIMEOUT, || {
        let entries = site.hosts[0].sh("dunlin nodes --json | jq -r '[.[] | select(.entry).name] | sort[]'");
        if entries.lines().eq(wanted.iter().copied()) { Ok(()) } else { Err(entries) }
    });
}

fn visit(visitor: &Machine, name: &str, address: impl Into<IpAddr>) -> Result<String, String> {
    let route = match address.into() {
        IpAddr::V4(address) => format!("{name}::{address}:"),
        IpAddr::V6(address) => format!("{name}::[{address}]:"),
    };
    let options = ["-fsSL", "--max-time", "1", "--cacert", "/root/ca.pem", "--connect-to", &route];
    visitor.run("curl", &[&options[..], &[&format!("http://{name}/")]].concat())
}

#[test]
#[ignore = "takes three minutes"]
fn site_on_the_only_server_answers_each_request_while_the_home_is_offline() {
    if !can_run_systemd("site_on_the_only_server_answers_each_request_while_the_home_is_offline") {
        return;
    }
    let site = Site::across(&[Uplink::Public, Uplink::Home, Uplink::Home]);
    join_by_printed_line(&site);
    wait_for_sites(&site);
    let server = &site.hosts[0];
    assert_eq!(server.sh("dunlin nodes").lines().filter(|row| row.contains(&HOME_ROUTER.to_string())).count(), 2);
    server.sh("dunlin volume protect failover; dunlin node cordon h2; dunlin node cordon h3");
    server.deploy("shop", &SHOP.replace("port: 80", "port: 80, https: false"));
    server.sh("dunlin node uncordon h2; dunlin node uncordon h3");
    inside(server, "shop/web", "echo open >/data/index.html; sync");
    wait_for_writes(server, "shop_data");
    until_shown(server, &["problems"], "visitors reach only h1");
    until("the page", TIMEOUT, || visit(&site.laptop, "shop.example.com", public_address(1)));

    let keep_visiting = |duration| {
        let began = Instant::now();
        while began.elapsed() < duration {
            assert_eq!(
                visit(&site.laptop, "shop.example.com", public_address(1)).as_deref(),
                Ok("open"),
                "after {:?}",
                began.elapsed()
            );
        }
    };
    site.set_home_uplink(false);
    keep_visiting(Duration::from_secs(60));
    assert_eq!(server.sh("dunlin nodes").matches(" down ").count(), 2);
    site.set_home_uplink(true);
    keep_visiting(Duration::from_secs(30));
    site.wait_for_engines();
    assert_eq!(host_of(&site, "shop/web"), 0);
}

/// Each host's labels and containers, and the pages that the internet gets at the ports of [`SPREAD`].
fn describe_cluster(site: &Site) -> Vec<String> {
    let mut facts = vec![site.hosts[0].sh("dunlin nodes --json | jq -c 'sort_by(.name)[] | [.name, .labels]'")];
    let containers = "docker ps -q --filter label=dunlin.replica | xargs -r docker inspect -f '{{.Id}} {{.State.Pid}}'";
    facts.extend(site.hosts.iter().map(|host| host.sh(&format!("{containers} | sort"))));
    for address in [public_address(1), public_address(2)] {
        for port in [8081, 8082] {
            let page = site.laptop.run("curl", &["-fsS", "--max-time", "5", &format!("{address}:{port}")]);
            facts.push(format!("{address}:{port} {}", page.as_deref().unwrap_or("closed")));
        }
    }
    facts
}

#[test]
#[ignore = "takes three minutes, and needs the binary of `.ci/previous 77098989`"]
fn cluster_of_the_previous_release_keeps_its_zones_ports_and_placements_through_the_upgrade() {
    if !can_run_systemd("cluster_of_the_previous_release_keeps_its_zones_ports_and_placements_through_the_upgrade") {
        return;
    }
    let older =
        PathBuf::from(std::env::var_os("DUNLIN_PREVIOUS_RELEASE").expect("DUNLIN_PREVIOUS_RELEASE names 0.5.0"));
    let site = Site::across(&[Uplink::Public, Uplink::Cloud, Uplink::Home, Uplink::Home]);
    for host in &site.hosts {
        host.install(&older);
    }
    join_by_printed_line(&site);
    let server = &site.hosts[0];
    server.sh("dunlin node label h1 zone=rented; dunlin node label h2 zone=rented");
    server.sh("dunlin node label h3 zone=cellar; dunlin node label h4 zone=cellar");
    server.deploy("shop", SPREAD);
    let before = describe_cluster(&site);
    assert!(before.iter().any(|fact| fact.starts_with("198.51.100.2:8082") && !fact.ends_with("closed")), "{before:?}");

    for host in &site.hosts {
        host.install(dunlin());
        host.sh("/usr/bin/systemctl restart dunlin");
        site.wait_for_engines();
    }
    wait_for_sites(&site);
    wait_for_entries(&site, 2);
    until_shown(server, &["ps"], "198.51.100.2:8082");
    assert_eq!(wait_for_writes(&site.hosts[2], "shop_data"), "h4");
    assert_eq!(describe_cluster(&site), before);
}
