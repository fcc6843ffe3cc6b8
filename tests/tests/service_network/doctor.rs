//! Checks that `dunlin doctor` names what blocks the service network.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::{Host, Hosts, can_run};
use dunlin_tests::wait::until;

#[test]
#[ignore = "takes more than a minute"]
fn doctor_names_blocking_rules_ports_routes_and_paths() {
    if !can_run("doctor_names_blocking_rules_ports_routes_and_paths") {
        return;
    }
    let mut hosts = Hosts::new(2);
    hosts.form_cluster(&["--network-pool", "10.200.0.0/16"], &[]);
    let [first, second] = &hosts.all[..] else { unreachable!("there are two hosts") };
    healthy_network_passes_every_check(first);
    path_that_loses_large_packets_is_named(first, second);
    closed_tunnel_port_is_named_at_both_ends(first, second);
    default_route_of_a_vpn_is_named_and_the_remedy_works(first);
    closed_port_of_the_agent_is_named(first);
    route_that_overlaps_a_pool_is_named(first);
}

/// Waits until a check has this verdict, and these words in what it has seen. Returns its remedy.
pub(super) fn expect_check(host: &Host, check: &str, verdict: &str, words: &str) -> String {
    until(words, TIMEOUT, || {
        let rows = host.json(&["doctor"])?;
        let mut candidates = rows.as_array().into_iter().flatten().filter(|row| row["check"] == check);
        let found = candidates.find(|row| row["verdict"] == verdict && row["seen"].to_string().contains(words));
        found.and_then(|row| row["remedy"].as_str()).map(str::to_owned).ok_or_else(|| rows.to_string())
    })
}

/// Gives a host a firewall of the operator's with this one rule for incoming packets.
fn set_input_rule(host: &Host, rule: &str) {
    let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
    let script = format!("add table inet office; delete table inet office; table inet office {{ {chain}; }}");
    host.run("nft", &[&script]).expect("nft takes the rule");
}

fn healthy_network_passes_every_check(host: &Host) {
    expect_check(host, "tunnel", "ok", "1 of 1");
    for check in ["network", "firewall", "routes", "mtu"] {
        expect_check(host, check, "ok", "");
    }
}

fn path_that_loses_large_packets_is_named(first: &Host, second: &Host) {
    set_input_rule(second, "udp dport 7401 meta length > 1300 drop");
    expect_check(first, "mtu", "fail", "small packets reach h2");
}

fn closed_tunnel_port_is_named_at_both_ends(first: &Host, second: &Host) {
    set_input_rule(second, "udp dport 7401 drop");
    expect_check(second, "firewall", "fail", "`udp dport 7401 drop` of chain input (nft inet office)");
    expect_check(first, "tunnel", "fail", "h2 (7401/udp)");
    assert_eq!(first.dunlin(&["doctor"]).status.code(), Some(1));
    set_input_rule(first, "udp dport 7401 drop");
    expect_check(first, "tunnel", "fail", "no handshake with h2 (7401/udp)");
    for host in [first, second] {
        set_input_rule(host, "accept");
    }
    expect_check(first, "tunnel", "ok", "1 of 1");
}

fn default_route_of_a_vpn_is_named_and_the_remedy_works(host: &Host) {
    let vpn = "ip link add vpn0 up type veth peer name vpn1; ip route add default dev vpn0 table 52
               ip route add throw 10.79.0.0/24 table 52; ip rule add pref 5270 lookup 52";
    host.run("sh", &["-ec", vpn]).expect("a VPN");
    let remedy = expect_check(host, "routes", "fail", "leave through vpn0, by routing table 52");
    let (_, command) = remedy.split_once(": ").expect("a command");
    host.run("sh", &["-ec", command]).expect("the remedy");
    expect_check(host, "tunnel", "ok", "1 of 1");
}

fn closed_port_of_the_agent_is_named(host: &Host) {
    set_input_rule(host, "ct state established accept; udp dport 7400 drop");
    expect_check(host, "port", "fail", "`udp dport 7400 drop` of chain input (nft inet office) drops packets");
    set_input_rule(host, "accept");
}

fn route_that_overlaps_a_pool_is_named(host: &Host) {
    host.run("ip", &["route", "add", "10.200.129.0/24", "dev", "eth0"]).expect("a route");
    expect_check(host, "routes", "warn", "the route 10.200.129.0/24 on eth0 overlaps the pool 10.200.128.0/17");
}
