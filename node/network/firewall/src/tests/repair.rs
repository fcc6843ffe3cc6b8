//! Tests new plans, restarts, changes by other programs, and removal of the rules.

use std::net::Ipv4Addr;
use std::time::Instant;

use dunlin_gossip::model::NetworkName;
use dunlin_network::Backends;

use crate::tests::lab::ip;
use crate::tests::namespace::exchange_udp;
use crate::{EngineRules, Repair, Sysctl};

const IPTABLES: [&str; 2] = ["iptables-nft", "iptables-legacy"];

#[test]
fn connections_and_isolation_hold_through_new_plans_and_restarts() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    let stranger = lab.container("10.200.1.3", &["b"]);
    lab.serve("10.201.0.1", &["10.200.2.2"]);
    lab.apply();
    let listener = server.listen(80);
    let connections = [client.open("10.201.0.1:80", &listener), client.open("192.0.2.9:80", &lab.lan.listen(80))];
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for round in 0..10 {
                lab.join(&format!("10.200.2.{}", 100 + round), &["a", &format!("network{round}")]);
                lab.serve(&format!("10.201.1.{round}"), &["10.200.2.2"]);
                if round % 2 == 0 {
                    lab.one.restart();
                    lab.two.restart();
                }
                lab.apply();
            }
        });
        while !changes.is_finished() {
            client.open("10.201.0.1:80", &listener);
            assert!(stranger.is_refused("10.200.2.2:80"));
        }
    });
    for connection in connections {
        connection.exchange().expect("the connection must stay open");
    }
}

#[test]
fn rules_are_restored_after_each_kind_of_flush() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.apply();
    let outdated = lab.one.net.run("nft list ruleset");
    lab.serve("10.201.0.1", &["10.200.2.2"]);
    lab.apply();
    let listener = server.listen(80);
    let reload = format!("nft --file - <<'END'\nflush ruleset\n{outdated}\nEND");
    let flushes = ["nft flush ruleset", "nft flush table inet dunlin-1a2b", "nft delete table bridge dunlin-1a2b"];
    for damage in flushes.into_iter().chain([reload.as_str()]) {
        lab.one.net.run(damage);
        assert_eq!(lab.one.repair(), [Repair::Table], "{damage}");
        assert_eq!(lab.one.repair(), [], "{damage}");
        client.open("10.201.0.1:80", &listener);
    }
    lab.one.net.run("nft add table inet other");
    assert_eq!(lab.one.repair(), [], "a change to another table must not cause a repair");
}

#[test]
fn plan_applies_after_another_program_edited_a_set() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    lab.join("10.200.2.3", &["a"]);
    lab.apply();
    lab.one.net.run("nft flush set inet dunlin-1a2b members_1");
    lab.forget("10.200.2.3");
    lab.apply();
    client.open("10.200.2.2:80", &server.listen(80));
}

#[test]
fn accept_rules_are_restored_after_engine_start_and_after_iptables_flush() {
    for iptables in IPTABLES {
        let mut lab = lab!();
        let server = lab.container("10.200.1.2", &["a"]);
        let client = lab.container("10.200.2.2", &["a"]);
        lab.apply();
        let listener = server.listen(80);
        lab.one.add_engine_rules(iptables);
        // The three cases: no damage, a flush of the engine's chain, and a full flush that leaves only the DROP policy.
        for damage in ["-S", "-F DOCKER-USER", "-F"] {
            lab.one.net.run(&format!("{iptables} {damage}"));
            assert!(client.is_dropped("10.200.1.2:80"), "{iptables} {damage}");
            assert_eq!(lab.one.repair(), [Repair::AcceptRules], "{iptables} {damage}");
            assert_eq!(lab.one.repair(), [], "{iptables} {damage}");
            client.open("10.200.1.2:80", &listener);
        }
    }
}

#[test]
fn closed_input_chain_opens_for_the_agent_the_tunnel_dns_and_members_only() {
    for iptables in IPTABLES {
        let mut lab = lab!();
        let member = lab.container("10.200.1.2", &["a"]);
        let other = lab.container("10.200.1.3", &["b"]);
        let remote = lab.container("10.200.2.2", &["a"]);
        lab.join("10.200.1.1", &["a"]);
        lab.one
            .net
            .run(&format!("{iptables} -P INPUT DROP; {iptables} -A INPUT -m state --state ESTABLISHED -j ACCEPT"));
        lab.apply();
        let host = &lab.one.net;
        for target in ["192.0.2.1:7400", "192.0.2.1:7401", "192.0.2.1:7402"] {
            exchange_udp(&lab.lan.connect_udp(target), &host.bind_udp(target));
        }
        let dns = host.bind_udp("10.200.1.1:53");
        for client in [&other, &remote] {
            exchange_udp(&client.connect_udp("10.200.1.1:53"), &dns);
        }
        let process = host.listen(8000);
        member.open("10.200.1.1:8000", &process);
        remote.open("10.200.1.1:8000", &process);
        assert!(other.is_dropped("10.200.1.1:8000"), "{iptables}");
    }
}

#[test]
fn restart_with_another_port_replaces_the_accept_rules() {
    let mut lab = lab!();
    lab.one.net.run("iptables-nft -P INPUT DROP; ip6tables-nft -P INPUT DROP");
    lab.one.apply();
    lab.one.config.tunnel_port = 7500;
    lab.one.restart();
    lab.one.apply();
    let rules = lab.one.net.run("iptables-nft -S; ip6tables-nft -S");
    assert_eq!((rules.matches("--dport 7401").count(), rules.matches("--dport 7500").count()), (0, 2), "{rules}");
}

#[test]
fn changed_kernel_settings_are_restored() {
    let mut lab = lab!();
    let stranger = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.1.3", &["b"]);
    lab.apply();
    lab.one.net.run("ip link set dlb0 type bridge nf_call_iptables 0; echo 0 > /proc/sys/net/ipv4/ip_forward");
    let listener = server.listen(80);
    stranger.open("10.200.1.3:80", &listener);
    assert_eq!(lab.one.repair(), [Sysctl::BridgeNetfilter, Sysctl::Forwarding].map(Repair::Sysctl));
    assert!(stranger.is_refused("10.200.1.3:80"));
}

#[test]
fn missing_rules_of_the_engine_are_noticed_and_empty_chains_do_not_hide_that() {
    for (iptables, damage) in [("iptables-nft", "nft flush ruleset"), ("iptables-legacy", "iptables-legacy -F")] {
        let lab = lab!();
        let host = &lab.one.net;
        let mut rules = host.enter(EngineRules::new).unwrap();
        let mut are_missing = || host.enter(|| rules.are_missing()).unwrap();
        lab.one.add_engine_rules(iptables);
        assert!(!are_missing(), "{iptables}");
        host.run(damage);
        assert!(are_missing(), "{iptables}");
        for _ in 0..2 {
            host.enter(EngineRules::add_port_chains).unwrap();
        }
        host.run("iptables -A DOCKER -j ACCEPT; iptables -t nat -A DOCKER -j RETURN");
        assert!(are_missing(), "{iptables}");
        host.run("nft add table ip docker-bridges");
        assert!(!are_missing(), "an engine that uses nftables has no rules in iptables");
    }
}

#[test]
fn removal_leaves_only_the_rules_of_other_programs() {
    let mut lab = lab!();
    let _container = lab.container("10.200.1.2", &["a"]);
    for iptables in IPTABLES {
        lab.one.add_engine_rules(iptables);
        // An operator's rule may refer to a device that has the same name as dunlin's table.
        lab.one.net.run(&format!("{iptables} -A INPUT -i dunlin-1a2b -j ACCEPT"));
    }
    let list = "nft --stateless list ruleset; iptables-legacy -S";
    let before = lab.one.net.run(list);
    lab.apply();
    assert_ne!(lab.one.net.run(list), before);
    for _ in 0..2 {
        lab.one.net.enter(|| crate::remove(&lab.one.config)).unwrap();
        assert_eq!(lab.one.net.run(list), before);
    }
    lab.two.net.enter(|| crate::remove(&lab.two.config)).unwrap();
    assert_eq!(lab.two.net.run("nft list ruleset; cat /proc/net/ip_tables_names"), "");
}

#[test]
fn host_without_a_subnet_gets_its_rules_when_it_wins_one() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["a"]);
    let server = lab.container("10.200.2.2", &["a"]);
    let full = lab.one.plan.clone();
    lab.one.plan.address = None;
    lab.one.plan.subnets = Vec::new();
    lab.one.plan.networks.clear();
    lab.apply();
    assert!(client.is_dropped("10.200.2.2:80"));
    lab.one.plan = full;
    lab.apply();
    client.open("10.200.2.2:80", &server.listen(80));
}

#[test]
fn containers_outside_the_hosts_networks_are_loaded_every_tenth_second() {
    let mut lab = lab!();
    let _own = lab.container("10.200.1.2", &["a"]);
    lab.apply();
    let list = "nft list set inet dunlin-1a2b remote_containers";
    for last in 10..20 {
        lab.one.plan.live.insert(Ipv4Addr::new(10, 200, 2, last));
        lab.one.apply();
        assert!(!lab.one.net.run(list).contains("10.200.2.10"), "{last}");
        assert_eq!(lab.one.repair(), []);
    }
    assert!(lab.one.net.run(list).contains("10.200.2.19"));

    lab.one.plan.live.insert(ip("10.200.2.20"));
    lab.one.apply();
    let _member = lab.container("10.200.2.21", &["a"]);
    lab.one.apply();
    assert!(lab.one.net.run(list).contains("10.200.2.20"), "a change that cannot wait brings the others along");
    for _ in 0..10 {
        lab.one.repair();
    }
    assert!(lab.one.net.run(list).contains("10.200.2.21"), "an older plan must not follow a newer one");
}

/// The plan has 50 networks. Each has 200 containers, four of them local, in services of ten replicas. Run with
/// `--nocapture` to see the timings.
#[test]
fn large_plan_is_updated_incrementally() {
    let mut lab = lab!();
    let client = lab.container("10.200.1.2", &["stack0"]);
    let server = lab.container("10.200.2.2", &["stack0"]);
    let plan = &mut lab.one.plan;
    for stack in 0..50_u8 {
        let network = plan.networks.entry(NetworkName::new(&format!("stack{stack}"))).or_default();
        let local = (0..4).map(|n| Ipv4Addr::new(10, 200, 1, 10 + stack * 4 + n));
        let all: Vec<_> = local.clone().chain((2..198).map(|n| Ipv4Addr::new(10, 200, 10 + stack, n))).collect();
        network.senders.extend(local);
        network.members.extend(&all);
        plan.live.extend(&all);
        for (n, replicas) in (1..).zip(all.chunks(10)) {
            let backends = Backends { addresses: replicas.to_vec(), port_aliases: Vec::new() };
            plan.virtual_addresses.insert(Ipv4Addr::new(10, 201, 1 + stack, n), backends);
        }
    }
    let timed = |what: &str, work: &mut dyn FnMut()| {
        let start = Instant::now();
        work();
        println!("{what}: {:?}", start.elapsed());
    };
    timed("first plan", &mut || lab.one.apply());
    let handle = "nft --handle --terse list chain inet dunlin-1a2b service_10_201_9_9";
    let untouched = lab.one.net.run(handle);
    lab.forget("10.200.10.5");
    lab.one.plan.networks.remove(&NetworkName::new("stack1"));
    lab.one.plan.virtual_addresses.remove(&ip("10.201.2.1"));
    timed("a network leaves", &mut || lab.one.apply());
    lab.serve("10.201.1.1", &["10.200.2.2"]);
    timed("a service changes", &mut || lab.one.apply());
    timed("100 idle repairs", &mut || (0..100).for_each(|_| assert_eq!(lab.one.repair(), [])));
    assert_eq!(lab.one.net.run(handle), untouched);
    lab.two.apply();
    client.open("10.201.1.1:80", &server.listen(80));
}
