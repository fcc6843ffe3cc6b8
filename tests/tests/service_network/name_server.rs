//! Checks that a service can publish port 53, at the addresses where dunlin's own DNS listens too.

use std::net::Ipv4Addr;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{expect, server};

/// The address that the published server gives to every name under `home.example`.
const ANSWER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);

const NAME_SERVER: &str = "
services:
  dns:
    image: dnsmasq
    command: [/usr/sbin/dnsmasq, --no-daemon, --no-resolv, --address=/home.example/192.0.2.53]
    ports: ['53:53/udp', '53:53']
    deploy: {placement: {constraints: [node.hostname == h2]}, update_config: {monitor: 100ms}}
";

#[test]
fn published_port_53_serves_the_lan_and_the_hosts_while_nodes_still_reach_dunlin() {
    if !can_run("published_port_53_serves_the_lan_and_the_hosts_while_nodes_still_reach_dunlin") {
        return;
    }
    let site = Site::new(2);
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    // The first host's resolver is its own address. The second host's does not answer.
    first.write("/etc/resolv.conf", format!("nameserver {}\n", first.address));
    second.write("/etc/resolv.conf", format!("nameserver {}\n", site.switch.address));
    // This server stands for the stub of systemd-resolved.
    let stub = ["--no-daemon", "--no-resolv", "--bind-interfaces", "-a127.0.0.53", "-A/home.example/192.0.2.1"];
    second.start_daemon("stub", &[&["dnsmasq"], &stub[..]].concat());
    site.form_cluster();
    let files = "/etc/passwd /etc/group /usr/sbin/dnsmasq $(ldd /usr/sbin/dnsmasq | grep -o '/[^ ]*')";
    second.sh(&format!("tar -ch {files} | docker import - dnsmasq"));
    let own_resolver = format!("dns: {}", second.address);
    first.deploy("shop", &format!("services:\n{}{}", server("plain", "h1", ""), server("own", "h1", &own_resolver)));
    second.deploy("home", NAME_SERVER);

    for host in &site.hosts {
        for transport in ["+notcp", "+tcp"] {
            expect_answer(&site.laptop, &format!("{transport} @{} nas.home.example", host.address), ANSWER);
            expect_answer(host, &format!("{transport} @127.0.0.1 nas.home.example"), ANSWER);
        }
        for node in &site.hosts {
            expect_answer(host, &format!("@{} h2.node.dunlin.internal", node.address), second.address);
        }
    }
    expect_answer(second, "@127.0.0.53 nas.home.example", Ipv4Addr::new(192, 0, 2, 1));
    expect_answer(first, "nas.home.example", ANSWER);
    let outside_the_network =
        "docker run --rm busybox /bin/busybox nslookup -type=a h2.node.dunlin.internal 172.17.0.1";
    assert!(first.sh(outside_the_network).contains(&second.address.to_string()));
    for replica in ["shop/plain.1", "shop/own.1"] {
        let client = until(replica, TIMEOUT, || first.container(replica));
        expect(replica, &vec![ANSWER], || client.resolve("printer.home.example"));
        expect("a service's name", &1, || client.resolve("plain").len());
    }
}

fn expect_answer(client: &Machine, query: &str, address: Ipv4Addr) {
    let command = format!("dig +short +time=1 +tries=1 {query} || true");
    expect(&format!("{query} from {}", client.name), &address.to_string(), || client.sh(&command));
}
