//! Compares the findings of `diagnose` with real packets.

use crate::tests::namespace::{SILENCE, exchange_udp, receive};
use crate::{Culprit, Finding, Sysctl, Traffic, diagnose_port};

fn blocked(traffic: Traffic, table: &str, chain: &str, rule: Option<&str>) -> Finding {
    Finding::Blocked { traffic, by: Culprit { table: table.into(), chain: chain.into(), rule: rule.map(Into::into) } }
}

#[test]
fn healthy_host_with_an_engine_and_a_closed_input_chain_has_no_findings() {
    for iptables in ["iptables-nft", "iptables-legacy"] {
        let mut lab = lab!();
        lab.one.add_engine_rules(iptables);
        lab.one.net.run(&format!("{iptables} -P INPUT DROP"));
        lab.apply();
        assert_eq!(lab.one.diagnose(), [], "{iptables}");
    }
}

#[test]
fn dropping_iptables_rule_is_reported() {
    for (iptables, name) in [("iptables-nft", "iptables"), ("iptables-legacy", "iptables-legacy")] {
        let mut lab = lab!();
        let server = lab.container("10.200.1.2", &["a"]);
        let client = lab.container("10.200.2.2", &["a"]);
        lab.one.add_engine_rules(iptables);
        lab.apply();
        // Docker 28 writes a rule like the first one for each network without the `nat-unprotected` mode.
        lab.one.net.run(&format!(
            "{iptables} -t raw -A PREROUTING -d 10.200.1.2 ! -i dlb0 -j DROP
             {iptables} -I INPUT -p udp -m multiport --dports 7000:8000,9 -m comment --comment 'no -j ACCEPT' -j DROP
             {iptables} -I INPUT -p udp --sport 99 -j DROP"
        ));
        let _listener = server.listen(80);
        assert!(client.is_dropped("10.200.1.2:80"));
        let port_rule = "-p udp -m multiport --dports 7000:8000,9 -m comment --comment \"no -j ACCEPT\" -j DROP";
        let expected = [
            blocked(Traffic::TunnelPort(7401), &format!("{name} filter"), "INPUT", Some(port_rule)),
            blocked(
                Traffic::FromTunnel,
                &format!("{name} raw"),
                "PREROUTING",
                Some("-d 10.200.1.2/32 ! -i dlb0 -j DROP"),
            ),
        ];
        assert_eq!(lab.one.diagnose(), expected);
    }
}

#[test]
fn nftables_policy_and_rule_are_reported_until_they_accept_the_traffic() {
    let mut lab = lab!();
    let container = lab.container("10.200.1.2", &["a"]);
    lab.apply();
    let host = &lab.one.net;
    host.run(
        r#"nft --file - <<END
table inet filter {
    set ports { type inet_service; elements = { 123 }; }
    chain lan { tcp dport { 22, 7401 } accept; ip saddr 192.0.2.0/24 udp dport @ports accept; }
    chain input {
        type filter hook input priority 0; policy drop;
        ct state vmap { established : accept, related : accept, invalid : drop }
        iifname vmap { "lo" : accept, "eth0" : jump lan }
        ip6 saddr fe80::/10 accept
        icmp type echo-request limit rate 5/second accept
    }
    chain forward { type filter hook forward priority 0; iifname "dlb*" accept; reject with icmpx admin-prohibited; }
}
END"#,
    );
    let table = "nft inet filter";
    let expected = [
        blocked(Traffic::TunnelPort(7401), table, "input", None),
        blocked(Traffic::DnsFromContainers, table, "input", None),
        blocked(Traffic::DnsFromTunnel, table, "input", None),
        blocked(Traffic::FromTunnel, table, "forward", Some("reject with icmpx admin-prohibited")),
    ];
    assert_eq!(lab.one.diagnose(), expected);
    let client = container.connect_udp("10.200.1.1:53");
    let server = host.bind_udp("10.200.1.1:53");
    client.send(b"x").unwrap();
    assert!(receive(&server, SILENCE).is_err());

    host.run(
        r#"nft 'add element inet filter ports { 7401 }; add rule inet filter input iifname "dl*" accept'
           nft 'insert rule inet filter forward iifname "dlt" accept'"#,
    );
    assert_eq!(lab.one.diagnose(), []);
    exchange_udp(&client, &server);
}

#[test]
fn missing_table_and_wrong_kernel_settings_are_reported() {
    let mut lab = lab!();
    lab.apply();
    lab.one.net.run(
        "nft flush ruleset; ip link set dlb0 type bridge nf_call_iptables 0
         echo 900 > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established",
    );
    let expected = [
        Finding::TableMissing,
        Finding::WrongSysctl(Sysctl::BridgeNetfilter),
        Finding::ShortIdleTimeout { seconds: 900 },
    ];
    assert_eq!(lab.one.diagnose(), expected);
}

#[test]
fn guests_that_the_setting_for_all_bridges_cuts_off_are_reported() {
    let mut lab = lab!();
    let [first, second] = lab.one.add_guests();
    lab.one.add_engine_rules("iptables-nft");
    lab.apply();
    lab.one.net.run("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables");
    let _listener = second.listen(22);
    assert!(first.is_dropped("10.9.0.3:22"));
    assert_eq!(lab.one.diagnose(), [Finding::GuestsCutOff { bridge: "guests".into() }]);
}

#[test]
fn policy_that_drops_the_agents_port_is_reported_with_and_without_peers() {
    let lab = lab!();
    let host = &lab.one.net;
    let culprit = |peers: &[_]| host.enter(|| diagnose_port(7400, peers, Some("eth0"), None)).unwrap();
    let policy = Some(Culprit { table: "iptables filter".into(), chain: "INPUT".into(), rule: None });
    let near = [192, 0, 2, 9].into();
    let far = [198, 51, 100, 9].into();
    host.run("iptables-nft -P INPUT DROP");
    assert_eq!(culprit(&[]), policy);
    assert_eq!(culprit(&[near]), policy);
    host.run("iptables-nft -A INPUT -s 192.0.2.0/24 -p udp --dport 7400 -j ACCEPT");
    assert_eq!(culprit(&[]), None);
    assert_eq!(culprit(&[near]), None);
    assert_eq!(culprit(&[near, far]), policy);
}
