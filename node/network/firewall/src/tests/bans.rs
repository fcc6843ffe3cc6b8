//! The host's bans hold at routes and published ports, and its default policies close none of them.

use std::assert_matches;
use std::net::{IpAddr, TcpListener};

use dunlin_gossip::model::{Port, Protocol};
use dunlin_network::OpenPort;

use super::cluster_ports::{FAR, FLOATING, HOST, NEAR, publish, service, with_containers};
use super::lab::Lab;
use super::namespace::{Namespace, PATIENCE, SILENCE};
use crate::{Finding, LocalFacts};

const ROUTE: &str = "192.0.2.1:443";
const FLOATING_ROUTE: &str = "192.0.2.50:443";
const NEAR_PORT: &str = "192.0.2.1:81";
const FAR_PORT: &str = "192.0.2.1:82";
const FLOATING_PORT: &str = "192.0.2.50:82";
/// A port that the engine translates to port 80 of a container.
const BINDING: &str = "192.0.2.1:83";
const ROUTE_6: &str = "[fd00::1]:443";
const FAR_PORT_6: &str = "[fd00::1]:82";
/// The engine's proxy listens here.
const BINDING_6: &str = "[fd00::1]:83";
const IPV4: [&str; 6] = [ROUTE, FLOATING_ROUTE, NEAR_PORT, FAR_PORT, FLOATING_PORT, BINDING];
const IPV6: [&str; 3] = [ROUTE_6, FAR_PORT_6, BINDING_6];

/// Host 1 with a server behind each path into the cluster. The client is `192.0.2.9` and `fd00::9`.
struct Entrances {
    lab: Lab,
    _containers: [Namespace; 2],
    servers: Vec<TcpListener>,
}

impl Entrances {
    fn new() -> Result<Self, String> {
        let (mut lab, near, far) = with_containers()?;
        lab.one.net.run("ip address add fd00::1/64 dev eth0 nodad; ip address add 192.0.2.50/32 dev eth0");
        lab.lan.run("ip address add fd00::9/64 dev eth0 nodad");
        let mut servers = vec![near.listen(8000), near.listen(80), far.listen(8000)];
        for number in [83, 40_000, 40_001] {
            servers.push(lab.one.net.enter(|| TcpListener::bind(("::", number))).expect("a free port"));
        }

        let tcp = |number| Port { protocol: Protocol::Tcp, number };
        let proxy_ports = [((tcp(443), service()), 40_000), ((tcp(82), service()), 40_001)].into();
        lab.one.firewall.set_local_facts(LocalFacts { proxy_ports, ..LocalFacts::default() });
        let parse = |address: &str| address.parse::<IpAddr>().expect("an address");
        let ingress = &mut lab.one.plan.ingress;
        ingress.floating.insert(parse(FLOATING));
        ingress.bindings.insert(tcp(83), 80);
        ingress.ports.push(OpenPort {
            port: tcp(443),
            service: service(),
            addresses: [HOST, FLOATING, "fd00::1"].map(parse).into(),
            is_open_to_containers: true,
            backends: Vec::new(),
            is_http_proxy: true,
        });
        lab.one.publish(83, NEAR);
        publish(&mut lab, Protocol::Tcp, 81, &[HOST], &[NEAR]);
        publish(&mut lab, Protocol::Tcp, 82, &[HOST, FLOATING, "fd00::1"], &[FAR]);
        Ok(Self { lab, _containers: [near, far], servers })
    }

    /// Changes the host's firewall, and lets dunlin's notice that.
    fn change(&mut self, script: &str) {
        self.lab.one.net.run(script);
        self.lab.one.repair();
    }

    /// Checks that the client reaches all paths but these.
    #[track_caller]
    fn expect_closed(&self, closed: &[&str]) {
        let lan = &self.lab.lan;
        let is_wrong = |path: &str| {
            if closed.contains(&path) { !lan.is_dropped(path) } else { lan.connect(path, PATIENCE).is_err() }
        };
        let wrong: Vec<&str> = std::thread::scope(|scope| {
            let paths = IPV4.into_iter().chain(IPV6);
            let probes: Vec<_> = paths.map(|path| scope.spawn(move || is_wrong(path).then_some(path))).collect();
            probes.into_iter().filter_map(|probe| probe.join().expect("no panic")).collect()
        });
        assert!(wrong.is_empty(), "{wrong:?}\n{}", self.lab.one.net.run("nft list table inet dunlin-1a2b-bans || :"));
    }

    /// Applies the plan and repairs. Returns the arguments and the input of the programs that this has run.
    fn record_programs(&mut self) -> String {
        let host = &mut self.lab.one;
        host.net.enter(|| {
            host.firewall.apply(&host.plan).expect("the plan applies");
            host.firewall.repair().expect("the repair works");
            crate::program::RUNS.take().join("\n")
        })
    }

    fn has_table(&self) -> bool {
        self.lab.one.net.run("nft list tables").contains("-bans")
    }
}

#[test]
fn ban_in_the_input_chain_closes_every_path_until_it_is_lifted() {
    for backend in ["nft", "legacy"] {
        let mut host = lab!(Entrances::new());
        assert!(!host.has_table());
        host.change(&format!("iptables-{backend} -A INPUT -s 192.0.2.8/30 -j REJECT"));
        host.expect_closed(&IPV4);
        host.change(&format!("ip6tables-{backend} -A INPUT -s fd00::9 -p tcp --syn -j DROP"));
        host.expect_closed(&[&IPV4[..], &IPV6].concat());
        assert_eq!(host.lab.one.diagnose(), []);

        host.change(&format!("iptables-{backend} -F INPUT; ip6tables-{backend} -F INPUT"));
        host.expect_closed(&[]);
        assert!(!host.has_table());
    }
}

#[test]
fn ports_are_filtered_by_the_rules_of_docker_user_that_another_host_would_bypass() {
    let mut host = lab!(Entrances::new());
    let cases: [(&str, &[u16]); 9] = [
        ("-i eth0 ! -s 192.0.2.50 -p tcp -m conntrack --ctorigdstport 81 --ctdir ORIGINAL", &[81]),
        ("! -s 192.0.2.50 -p tcp --dport 8000", &[81, 82]),
        ("-i eth0 -s 192.0.2.9", &[81, 82, 443]),
        ("-i eth0 -p udp", &[]),
        ("-s 192.0.2.9 -p tcp --dport 8000", &[]),
        ("-m conntrack --ctstate INVALID", &[]),
        ("-d 203.0.113.7", &[]),
        ("-i docker0", &[]),
        ("-o eth0", &[]),
    ];
    for (conditions, expected) in cases {
        host.change(&format!("iptables -F DOCKER-USER; iptables -I DOCKER-USER {conditions} -j DROP"));
        let filtered: Vec<u16> = host.lab.one.firewall.filtered_ports().iter().map(|port| port.number).collect();
        assert_eq!(filtered, expected, "{conditions}");
    }
}

#[test]
fn jail_of_fail2ban_closes_its_ports_and_open_connections_with_one_rule_for_all_addresses() {
    let mut host = lab!(Entrances::new());
    let earlier = host.lab.lan.open_any(ROUTE, &host.servers);
    host.change(
        "iptables -N f2b; iptables -A f2b -j RETURN; iptables -I INPUT -p tcp -m multiport --dports 81,443 -j f2b
         for n in 1 2 3 9; do iptables -I f2b -s 192.0.2.$n -j REJECT; done",
    );
    host.expect_closed(&[ROUTE, FLOATING_ROUTE, NEAR_PORT]);
    let table = host.lab.one.net.run("nft list table inet dunlin-1a2b-bans");
    assert_eq!(table.matches(" drop").count(), 1, "{table}");
    earlier.server.set_read_timeout(Some(SILENCE)).expect("a stream");
    assert!(earlier.exchange().is_err());

    host.change("iptables -D f2b -s 192.0.2.9 -j REJECT");
    host.expect_closed(&[]);
}

#[test]
fn ban_in_docker_user_closes_the_proxies_and_means_the_containers_port() {
    let mut host = lab!(Entrances::new());
    host.change("ip6tables -N DOCKER-USER");
    let cases: [(&str, &[&str]); 5] = [
        ("", &[&IPV4[..], &IPV6].concat()),
        ("-p tcp --dport 82", &[]),
        ("-p tcp --dport 8000", &[NEAR_PORT, FAR_PORT, FLOATING_PORT, FAR_PORT_6]),
        ("-p tcp -m multiport --dports 80,443", &[ROUTE, FLOATING_ROUTE, ROUTE_6, BINDING, BINDING_6]),
        ("-p tcp -m conntrack --ctorigdstport 82 --ctdir ORIGINAL", &[FAR_PORT, FLOATING_PORT, FAR_PORT_6]),
    ];
    for (condition, closed) in cases {
        let edit = |verb: &str| {
            format!(
                "iptables {verb} DOCKER-USER -s 192.0.2.9 {condition} -j DROP
                 ip6tables {verb} DOCKER-USER -s fd00::9 {condition} -j DROP"
            )
        };
        host.change(&edit("-I"));
        host.expect_closed(closed);
        host.change(&edit("-D"));
    }
}

#[test]
fn policies_exceptions_and_other_devices_close_nothing() {
    let mut host = lab!(Entrances::new());
    host.change(
        "iptables -P INPUT DROP; iptables -N last; iptables -A last -j DROP
         iptables -A INPUT -s 198.51.100.0/24 -j last
         iptables -A INPUT -s 192.0.2.0/24 ! -i eth0 -j DROP
         iptables -A INPUT -s 192.0.2.0/24 -p tcp --dport 22 -j DROP
         iptables -A INPUT -s 192.0.2.0/24 -p udp -j DROP
         iptables -N lan; iptables -A lan -s 192.0.2.9 -j RETURN; iptables -A lan -s 192.0.2.0/24 -j DROP
         iptables -A INPUT -j lan
         iptables -A INPUT -j last",
    );
    assert!(host.has_table());
    host.expect_closed(&[]);

    host.change("iptables -D lan 1");
    host.expect_closed(&IPV4);
    host.change("iptables -I INPUT -s 192.0.2.9 -p tcp --dport 443 -j ACCEPT");
    host.expect_closed(&[NEAR_PORT, FAR_PORT, FLOATING_PORT, BINDING]);
    host.change("iptables -F INPUT; iptables -A INPUT -s 192.0.2.9 -j last");
    host.expect_closed(&IPV4);
    host.change("iptables -F INPUT; iptables -A INPUT -i eth0 ! -s 198.51.100.0/24 -j DROP");
    host.expect_closed(&[]);
    host.change("iptables -A INPUT -p tcp --dport 443 -m limit -j ACCEPT; iptables -A INPUT -s 192.0.2.9 -j DROP");
    host.expect_closed(&[NEAR_PORT, FAR_PORT, FLOATING_PORT, BINDING]);
}

#[test]
fn ban_in_a_native_chain_of_the_table_of_iptables_holds() {
    let mut host = lab!(Entrances::new());
    host.change(
        "nft 'add chain ip filter input { type filter hook input priority 0; }'
         nft add rule ip filter input ip saddr 192.0.2.9 drop",
    );
    host.expect_closed(&IPV4);
}

#[test]
fn zone_of_firewalld_bans_its_sources_only_if_it_accepts_nothing() {
    let mut host = lab!(Entrances::new());
    host.change(
        "nft -f - <<END
table inet zones {
    set banned { type ipv6_addr; flags interval; }
    chain internal { tcp dport 22 accept; }
    chain internal_1 { jump internal; reject; }
    chain block { meta l4proto icmp accept; drop; }
    chain dispatch { }
    chain input {
        type filter hook input priority 10
        ct status dnat accept; ip6 saddr @banned tcp dport { 82, 443 } reject; jump dispatch
    }
}
END",
    );
    let cases: [(&str, &[&str]); 3] = [
        ("ip saddr 192.0.2.0/24 goto internal_1", &[]),
        ("ip saddr 192.0.2.0/24 jump internal; add rule inet zones dispatch ip saddr 192.0.2.0/24 reject", &[]),
        ("ip saddr 192.0.2.0/24 goto block", &IPV4),
    ];
    for (rules, closed) in cases {
        host.change(&format!("nft 'flush chain inet zones dispatch; add rule inet zones dispatch {rules}'"));
        host.expect_closed(closed);
    }
    host.change("nft 'flush chain inet zones dispatch; add element inet zones banned { fd00::8-fd00::a }'");
    host.expect_closed(&[ROUTE_6, FAR_PORT_6]);
}

/// A table of CrowdSec's shape, with an empty list.
const BLOCKLIST: &str = "nft 'add table ip crowdsec; add set ip crowdsec banned { type ipv4_addr; flags timeout; }
    add chain ip crowdsec input { type filter hook input priority -10; }
    add rule ip crowdsec input ip saddr @banned drop'";

#[test]
fn blocklist_is_neither_read_nor_written_for_a_change_elsewhere() {
    let mut host = lab!(Entrances::new());
    host.change(&format!("{BLOCKLIST}; nft 'add element ip crowdsec banned {{ 192.0.2.9 timeout 1h }}'"));
    let table = host.lab.one.net.run("nft list table inet dunlin-1a2b-bans");
    assert!(!table.contains("interval"), "{table}");

    host.lab.one.plan.ingress.bindings.insert(Port { protocol: Protocol::Tcp, number: 84 }, 80);
    let programs = host.record_programs();
    assert!(programs.contains("tcp . 84"), "{programs}");
    assert!(!programs.contains("add element inet dunlin-1a2b-bans"), "{programs}");
    assert!(!programs.contains("192.0.2.9"), "{programs}");

    host.lab.one.net.run("iptables -A DOCKER -p tcp --dport 84 -j ACCEPT");
    let programs = host.record_programs();
    assert!(!programs.contains("list table"), "{programs}");
    host.expect_closed(&IPV4);

    host.change("nft 'delete element ip crowdsec banned { 192.0.2.9 }'");
    host.expect_closed(&[]);
}

#[test]
fn long_blocklist_is_not_read_again_after_its_first_copy() {
    let mut host = lab!(Entrances::new());
    let addresses: Vec<String> = (0..6_000).map(|number| format!("11.0.{}.{}", number / 256, number % 256)).collect();
    host.change(&format!("{BLOCKLIST}; nft 'add element ip crowdsec banned {{ {} }}'", addresses.join(",")));
    assert!(host.has_table());

    host.lab.one.plan.ingress.bindings.insert(Port { protocol: Protocol::Tcp, number: 84 }, 80);
    let programs = host.record_programs();
    assert!(!programs.contains("list table"), "{programs}");
}

#[test]
fn ban_holds_if_its_notification_is_lost() {
    let mut host = lab!(Entrances::new());
    host.change(BLOCKLIST);
    // The kernel drops the notifications that exceed the socket's buffer.
    host.change(
        "nft 'add table ip flood; add set ip flood marks { type mark; }'
         echo \"add element ip flood marks { $(seq -s , 20000) }\" | nft -f -
         nft 'add element ip crowdsec banned { 192.0.2.9 }'",
    );
    host.expect_closed(&IPV4);
}

#[test]
fn list_of_addresses_and_networks_matches_both_kinds() {
    let mut host = lab!(Entrances::new());
    host.change(BLOCKLIST);
    let cases: [(&str, &[&str]); 4] = [
        ("ip saddr { 192.0.2.9, 198.51.100.0/24 }", &IPV4),
        ("ip saddr { 192.0.2.8/30, 198.51.100.1 }", &IPV4),
        ("ip saddr 192.0.2.0/24 ip saddr != { 192.0.2.9, 198.51.100.0/24 }", &[]),
        ("ip saddr 192.0.2.0/24 ip saddr != { 192.0.2.8/30, 198.51.100.1 }", &[]),
    ];
    for (conditions, closed) in cases {
        host.change(&format!("nft 'flush chain ip crowdsec input; add rule ip crowdsec input {conditions} drop'"));
        host.expect_closed(closed);
    }
}

#[test]
fn ban_of_a_containers_port_follows_a_new_published_port() {
    let mut host = lab!(Entrances::new());
    host.change("iptables -I DOCKER-USER -s 192.0.2.9 -p tcp --dport 9000 -j DROP");
    assert!(!host.has_table());
    host.lab.one.plan.ingress.bindings.insert(Port { protocol: Protocol::Tcp, number: 84 }, 9000);
    host.lab.one.apply();
    assert!(host.has_table());
}

#[test]
fn ipset_is_followed_and_its_owner_can_destroy_it() {
    let mut host = lab!(
        crate::program::Program::find("ipset")
            .ok_or_else(|| "it needs ipset".to_owned())
            .and_then(|_| Entrances::new())
    );
    let rule = "INPUT -m set --match-set all src -j DROP";
    host.change(&format!(
        "ipset create nets hash:net; ipset create all list:set; ipset add all nets; iptables -A {rule}"
    ));
    host.expect_closed(&[]);
    host.change("ipset add nets 192.0.2.8/30; ipset add nets 192.0.2.9");
    host.expect_closed(&IPV4);
    host.change("ipset flush nets");
    host.expect_closed(&[]);

    host.change("ipset add nets 192.0.2.8/30; ipset add nets 192.0.2.9 nomatch");
    host.expect_closed(&[]);
    assert_matches!(host.lab.one.diagnose()[..], [Finding::BanSkipped(_)]);
    host.change("ipset del nets 192.0.2.9");
    host.expect_closed(&IPV4);
    host.change(&format!("iptables -D {rule}; ipset destroy all; ipset destroy nets"));
    host.expect_closed(&[]);
}

#[test]
fn ban_with_an_unknown_condition_is_reported_and_closes_nothing() {
    let mut host = lab!(Entrances::new());
    host.change("iptables -A INPUT -s 192.0.2.9 -m ttl --ttl-eq 3 -j DROP");
    host.expect_closed(&[]);
    assert_matches!(host.lab.one.diagnose()[..], [Finding::BanSkipped(_)]);
}

#[test]
fn copy_is_restored_after_a_flush_kept_through_a_restart_and_removed_with_the_network() {
    let mut host = lab!(Entrances::new());
    host.change("iptables -A INPUT -s 192.0.2.9 -j DROP");
    host.change("nft flush table inet dunlin-1a2b-bans");
    host.expect_closed(&IPV4);

    host.lab.one.restart();
    host.lab.one.apply();
    assert!(host.lab.lan.is_dropped(NEAR_PORT));

    host.lab.one.net.enter(|| crate::remove(&host.lab.one.config)).expect("a removal");
    assert!(!host.has_table());
}
