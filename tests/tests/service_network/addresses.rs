//! Checks that hosts on one LAN find each other after all have new addresses, and what `doctor` says until then.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::support::expect;

#[test]
fn hosts_find_each_other_after_all_have_new_addresses() {
    if !can_run("hosts_find_each_other_after_all_have_new_addresses") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!("there are two hosts") };
    stop_agents(&site);
    pretend_that_0_2_0_ran(first);
    set_address(first, "10.79.0.51/24");
    set_address(second, "10.79.0.52/24");
    first.start_daemon("agent", &["dunlin", "agent"]);
    expect_port_check(first, "no other host on this LAN has the address of h2 (10.79.0.2)");
    first.sh("ip link add vpn0 up type veth peer name vpn1; ip route add default dev vpn0 table 52");
    first.sh("ip rule add lookup 52");
    expect_port_check(first, "packets for h2 (10.79.0.2) leave through vpn0, by routing table 52");
    first.sh("ip link delete vpn0");
    second.start_daemon("agent", &["dunlin", "agent"]);
    site.wait_for_engines();
    expect("the host's own setting", &"0".to_owned(), || first.sh("cat /proc/sys/net/bridge/bridge-nf-call-iptables"));

    stop_agents(&site);
    for (host, address) in [(first, "fd79::1"), (second, "fd79::2")] {
        host.sh(&format!("ip address add {address}/64 dev eth0 nodad"));
        host.sh("ip address flush dev eth0 to 10.79.0.0/24; ip address add 192.0.2.1/24 dev eth0");
        host.start_daemon("agent", &["dunlin", "agent", "--advertise", &format!("[{address}]:7400")]);
    }
    site.wait_for_engines();
}

fn stop_agents(site: &Site) {
    for host in &site.hosts {
        host.stop("agent", Signal::SIGTERM);
    }
}

fn set_address(host: &Machine, address: &str) {
    host.sh(&format!("ip -4 address flush dev eth0; ip address add {address} dev eth0"));
    host.sh("ip route add default via 10.79.0.254");
}

/// Leaves what an agent of release 0.2.0 left on a host whose configuration turns off the filter for all bridges.
fn pretend_that_0_2_0_ran(host: &Machine) {
    host.write("/etc/sysctl.d/kvm.conf", "net.bridge.bridge-nf-call-iptables = 0\n");
    host.sh("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables");
    host.sh(r#"sed -i 's/,"agent_port":7400//' /var/lib/dunlin/network/footprint.json"#);
}

fn expect_port_check(host: &Machine, seen: &str) {
    until(seen, TIMEOUT, || {
        let rows = host.json(&["doctor"])?;
        let is_there = rows.as_array().into_iter().flatten().any(|row| row["check"] == "port" && row["seen"] == seen);
        if is_there { Ok(()) } else { Err(rows.to_string()) }
    });
}
