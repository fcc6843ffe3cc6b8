//! Published ports on every node and at a floating address, on hosts with their own disks and power switches.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::support::{expect, server_with_deploy};

const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 50);
/// A documentation address (RFC 5737), which counts as public.
const PUBLIC: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 2);

fn at_80(address: impl Into<IpAddr>) -> SocketAddr {
    SocketAddr::new(address.into(), 80)
}

/// A file with one service that publishes port 80 and serves its own name.
fn file(name: &str, deploy: &str, keys: &str) -> String {
    let check = "healthcheck: {test: [CMD, /bin/busybox, wget, -qO-, 'http://127.0.0.1/'], interval: 500ms}";
    let service = server_with_deploy(name, deploy, &format!("ports: ['80:80'], {check}, {keys}"));
    format!("services:\n{}", service.replace("{monitor: 100ms}", "{monitor: 100ms, order: start-first}"))
}

fn expect_page(client: &Machine, target: SocketAddr, page: &str) {
    expect(&format!("{target} from {}", client.name), &Ok(page.to_owned()), || client.get(target, "/"));
}

#[test]
fn port_answers_at_every_node_and_loses_no_request_in_an_update_or_a_restart() {
    if !can_run("port_answers_at_every_node_and_loses_no_request_in_an_update_or_a_restart") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    second.sh(&format!("ip address add {PUBLIC}/24 dev eth0; ip address add fd79::2/64 dev eth0 nodad"));
    first.sh("ip address add fd79::1/64 dev eth0 nodad");
    site.laptop.sh("ip address add 203.0.113.100/24 dev eth0; ip address add fd79::100/64 dev eth0 nodad");
    let two_on_first = "replicas: 2, placement: {constraints: [node.hostname == h1]}";
    first.deploy("shop", &file("web", two_on_first, ""));

    for host in &site.hosts {
        expect_page(&site.laptop, at_80(host.address), "web");
        assert_eq!(site.laptop.get(at_80(host.address), "/cgi-bin/client"), Ok(site.laptop.address.to_string()));
        expect_page(host, at_80(Ipv4Addr::LOCALHOST), "web");
        expect_page(host, at_80(second.address), "web");
    }
    expect_page(&site.laptop, "[fd79::2]:80".parse().expect("an address"), "web");
    assert!(site.laptop.get(at_80(PUBLIC), "/").is_err(), "the port is open on a public address");

    for (client, target) in [(&site.laptop, at_80(second.address)), (second, at_80(Ipv4Addr::LOCALHOST))] {
        let tally = client.request_during(target, 100, || {
            first.deploy("shop", &file("web", two_on_first, &format!("labels: {{client: {}}}", client.name)));
            for host in &site.hosts {
                host.stop("agent", Signal::SIGTERM);
                host.start_agent();
                site.wait_for_engines();
            }
        });
        assert_eq!(tally.errors, [""; 0], "of {} requests to {target}", tally.sent);
    }

    first.deploy("shop", &file("web", two_on_first, "x-dunlin: {publish: public}"));
    expect_page(&site.laptop, at_80(PUBLIC), "web");
    other_program_wins_on_its_node(&site);
    newer_service_has_the_port_on_its_own_host_until_the_older_is_removed(&site);
}

fn other_program_wins_on_its_node(site: &Site) {
    let host = &site.hosts[1];
    let listener = host.within(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 80))).expect("the port is free to bind");
    listener.set_nonblocking(true).expect("a mode");
    until("the program's own client", TIMEOUT, || {
        let _client = host.within(|| std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, 80)));
        listener.accept().map_err(|error| error.to_string())
    });
    expect_page(&site.laptop, at_80(host.address), "web");
}

fn newer_service_has_the_port_on_its_own_host_until_the_older_is_removed(site: &Site) {
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    first.deploy("blog", &file("posts", "replicas: 1", ""));
    expect_page(&site.laptop, at_80(second.address), "posts");
    expect_page(&site.laptop, at_80(first.address), "web");
    first.sh("dunlin rm shop");
    expect_page(&site.laptop, at_80(first.address), "posts");
}

#[test]
fn floating_address_answers_while_each_host_in_turn_has_no_power() {
    if !can_run("floating_address_answers_while_each_host_in_turn_has_no_power") {
        return;
    }
    let mut site = Site::start(2);
    site.hosts[0].sh(&format!("dunlin address add {FLOATING}"));
    site.hosts[0].deploy("shop", &file("web", "replicas: 1", ""));
    for n in 0..site.hosts.len() {
        expect_page(&site.laptop, at_80(FLOATING), "web");
        site.cut_power(n);
        expect_page(&site.laptop, at_80(FLOATING), "web");
        assert_eq!(site.laptop.get(at_80(FLOATING), "/cgi-bin/client"), Ok(site.laptop.address.to_string()));
        site.boot(n);
        site.wait_for_engines();
    }
}
