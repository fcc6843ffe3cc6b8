//! Checks which name servers answer: a service that publishes port 53 beside dunlin's own DNS, the engine's, and the
//! host's.

use std::net::Ipv4Addr;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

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

#[test]
fn containers_resolve_names_by_the_engine_s_settings_at_both_of_their_servers() {
    if !can_run("containers_resolve_names_by_the_engine_s_settings_at_both_of_their_servers") {
        return;
    }
    let site = Site::new(2);
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    // The engine's server and the hosts' give different addresses to every name.
    let of_hosts = Ipv4Addr::new(192, 0, 2, 1);
    for (machine, answer) in [(&site.laptop, ANSWER), (&site.switch, of_hosts)] {
        machine.start_daemon("dns", &["dnsmasq", "--no-daemon", "--no-resolv", &format!("--address=/#/{answer}")]);
    }
    for host in &site.hosts {
        host.write("/etc/resolv.conf", format!("nameserver {}\n", site.switch.address));
    }
    site.form_cluster();
    first.stop("engine", Signal::SIGTERM);
    let settings = first.sh("mkdir -p /etc/docker; cat /etc/docker/daemon.json || echo {}");
    let mut settings: serde_json::Value = settings.parse().unwrap();
    settings["dns"] = vec![site.laptop.address.to_string()].into();
    settings["dns-search"] = vec!["corp.example"].into();
    first.write("/etc/docker/daemon.json", settings.to_string());
    first.start_engine();
    site.wait_for_engines();
    let services = [server("web", "h1", ""), server("beside", "h1", "network_mode: host").replace(":80", ":8080")];
    first.deploy("shop", &format!("services:\n{}", services.concat()));

    let [web, beside] =
        ["shop/web.1", "shop/beside.1"].map(|replica| until(replica, TIMEOUT, || first.container(replica)));
    for client in [&web, &beside] {
        expect("an outside name", &vec![ANSWER], || client.resolve("nas.corp.example"));
        let conf = client.run(&["cat", "/etc/resolv.conf"]).unwrap();
        assert!(conf.contains("search shop.dunlin.internal corp.example\n"), "{conf}");
    }
    let services = beside.resolve("web.shop.dunlin.internal");
    assert_eq!(services.len(), 1, "a container on the host's network finds services without published ports");
    expect_answer(first, &format!("@{} web.shop.dunlin.internal", second.address), services[0]);

    let other = until("a second name server", TIMEOUT, || {
        let conf = web.run(&["cat", "/etc/resolv.conf"])?;
        let other = conf.lines().filter_map(|line| line.strip_prefix("nameserver ")).nth(1).map(str::to_owned);
        other.ok_or(conf)
    });
    let expect_from_other = |address: Ipv4Addr| {
        until(&format!("{address} from the second server"), TIMEOUT, || {
            let output = web.run(&["nslookup", "-type=a", "nas.corp.example", &other])?;
            if output.contains(&format!("Address: {address}")) { Ok(()) } else { Err(output) }
        });
    };
    expect_from_other(ANSWER);
    expect_answer(first, &format!("@{} nas.corp.example", second.address), of_hosts);
    first.signal("agent", Signal::SIGSTOP);
    expect_from_other(of_hosts);
    first.signal("agent", Signal::SIGCONT);
    expect_from_other(ANSWER);
}

fn expect_answer(client: &Machine, query: &str, address: Ipv4Addr) {
    let command = format!("dig +short +time=1 +tries=1 {query} || true");
    expect(&format!("{query} from {}", client.name), &address.to_string(), || client.sh(&command));
}
