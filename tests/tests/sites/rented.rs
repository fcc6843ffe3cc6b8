//! The README's steps for rented servers, on each shape of network, with a real DNS provider, resolver and CA.

use std::net::IpAddr;
use std::time::Instant;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::https::{can_run, start_pebble, wait_for};
use dunlin_tests::site::{Machine, Site, Uplink, can_run_systemd, public_address};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::{SHOP, join_by_printed_line, visit, wait_for_entries};
use crate::storage::support::{host_of, inside, until_shown, wait_for_writes};

const SAFE: &str = "each application would survive";
/// The second address of the laptop, at which Knot serves example.com.
const PROVIDER: &str = "198.51.100.101";

/// A resolver that asks the provider of example.com, and follows its delegations.
const UNBOUND: &str = "server:
  username: ''
  chroot: ''
  directory: /etc
  pidfile: ''
  use-syslog: no
  do-ip6: no
  interface: 127.0.0.1
  interface: 198.51.100.100
  access-control: 0.0.0.0/0 allow
  module-config: iterator
  cache-max-ttl: 5
stub-zone:
  name: example.com
  stub-addr: 198.51.100.101
";

/// Makes the records in dunlin's output the only ones at the provider.
fn set_records(site: &Site, printed: &str) {
    let is_record = |line: &&str| matches!(line.split_whitespace().nth(1), Some("NS" | "A" | "AAAA" | "CNAME"));
    let records: Vec<&str> = printed.lines().map(str::trim).filter(is_record).collect();
    let apex = format!("$TTL 3600\n@ SOA ns root 1 5 5 5 5\n@ NS ns\nns A {PROVIDER}");
    site.laptop.write("/root/example.com.zone", format!("{apex}\n{}\n", records.join("\n")));
}

fn replace_records(site: &Site, printed: &str) {
    set_records(site, printed);
    site.laptop.signal("knot", Signal::SIGHUP);
}

/// Starts the provider without records of the cluster, and gives all machines a resolver on the laptop.
fn start_dns(site: &Site) {
    let laptop = &site.laptop;
    laptop.sh(&format!("ip address add {PROVIDER}/32 dev eth0"));
    site.switch.sh(&format!("ip route add {PROVIDER} dev laptop"));
    set_records(site, "");
    let knot = format!(
        "server:\n  listen: {PROVIDER}@53\n  rundir: /run\ndatabase:\n  storage: /root\n\
         zone:\n  - domain: example.com\n    storage: /root\n    journal-content: none\n"
    );
    laptop.write("/root/knot.conf", knot);
    laptop.start_daemon("knot", &["knotd", "-c", "/root/knot.conf"]);

    laptop.write("/etc/unbound.conf", UNBOUND);
    laptop.write("/etc/resolv.conf", "nameserver 127.0.0.1\n");
    laptop.start_daemon("unbound", &["unbound", "-d", "-c", "/etc/unbound.conf"]);
    let to_switch = format!("ip daddr {} meta l4proto {{ tcp, udp }} th dport 53", site.switch.address);
    site.switch.sh(&format!("nft 'add rule ip internet inward {to_switch} dnat to {}'", laptop.address));
    wait_for(laptop, "dig +short ns.example.com", PROVIDER);
}

/// Waits until a new visitor gets this page from each address that a name has. Returns those addresses.
fn wait_for_page(visitor: &Machine, name: &str, wanted: &str) -> Vec<IpAddr> {
    until(&format!("the page {wanted:?}"), 2 * TIMEOUT, || {
        let answer = visitor.run("dig", &["+short", "+time=2", "+tries=1", name, "A", name, "AAAA"])?;
        let addresses: Vec<IpAddr> = answer.lines().filter_map(|line| line.parse().ok()).collect();
        for address in &addresses {
            let page = visit(visitor, name, *address)?;
            if page != wanted {
                return Err(format!("{address}: {page}"));
            }
        }
        if addresses.iter().any(IpAddr::is_ipv4) { Ok(addresses) } else { Err(answer + &visitor.log("unbound")) }
    })
}

fn wait_for_addresses(site: &Site, name: &str, page: &str, count: usize) {
    until("the addresses of the name", TIMEOUT, || match wait_for_page(&site.laptop, name, page) {
        all if all.len() == count => Ok(()),
        some => Err(format!("{some:?}")),
    });
}

/// Returns three servers that have joined, and a DNS provider and a CA for them.
fn rent_servers(test: &str, uplink: Uplink) -> Option<Site> {
    if !can_run_systemd(test) || !can_run(test, &["unbound", "dig"]) {
        return None;
    }
    let site = Site::across(&[uplink; 3]);
    start_dns(&site);
    join_by_printed_line(&site);
    if uplink == Uplink::CloudNetwork {
        let refusal = site.hosts[0].run("dunlin", &["address", "add", "in.example.com"]).unwrap_err();
        assert!(refusal.contains("dunlin node label NODE dunlin.public-ipv4=ADDRESS"), "{refusal}");
        for number in 1..=3 {
            site.hosts[0].sh(&format!("dunlin node label h{number} dunlin.public-ipv4={}", public_address(number)));
        }
    }
    wait_for_entries(&site, 3);
    start_pebble(&site, &site.laptop, 90 * 86_400);
    Some(site)
}

fn write_page(site: &Site, page: &str) {
    inside(&site.hosts[0], "shop/web", &format!("echo {page} >/data/index.html; sync"));
}

/// Runs the README's commands, and cuts the power of the data's home or of another server for each of `cuts`.
fn survive_power_cuts(test: &str, uplink: Uplink, cuts: &[&str]) {
    let Some(mut site) = rent_servers(test, uplink) else { return };
    let name = "shop.in.example.com";
    let families = if uplink == Uplink::DualStack { 2 } else { 1 };
    replace_records(&site, &site.hosts[0].sh("dunlin address add in.example.com"));
    site.hosts[0].sh("dunlin volume protect failover");
    site.hosts[0].deploy("shop", &SHOP.replace("shop.example.com", name));

    for cut in cuts {
        let page = format!("written before a cut of the {cut}");
        write_page(&site, &page);
        let home = host_of(&site, "shop/web");
        wait_for_writes(&site.hosts[home], "shop_data");
        until_shown(&site.hosts[home], &["whatif", "--lose-any"], SAFE);
        wait_for_addresses(&site, name, &page, 3 * families);
        let problems = site.hosts[home].sh("dunlin problems 2>&1 || true");
        assert!(
            !["dns-record", "entry-unreachable", "name-server"].iter().any(|it| problems.contains(it)),
            "{problems}"
        );

        let lost = if *cut == "home" { home } else { (home + 1) % 3 };
        let began = Instant::now();
        site.cut_power(lost);
        wait_for_addresses(&site, name, &page, 2 * families);
        eprintln!("{uplink:?}: the page is back {:.1?} after a power cut of the {cut}", began.elapsed());
        site.boot(lost);
        site.wait_for_engines();
    }

    assert!(site.laptop.log("pebble").contains("Issued certificate"));
    for number in 1..=3 {
        let server = format!("@{}", public_address(number));
        for name in ["web.shop.dunlin.internal", "example.org"] {
            let reply = wait_for(&site.laptop, &format!("dig {server} {name}"), "status:");
            assert!(reply.contains("status: REFUSED"), "{reply}");
        }
    }
}

#[test]
#[ignore = "takes five minutes"]
fn page_returns_with_its_data_on_servers_in_three_clouds() {
    survive_power_cuts(
        "page_returns_with_its_data_on_servers_in_three_clouds",
        Uplink::Cloud,
        &["home", "other", "home"],
    );
}

#[test]
#[ignore = "takes two minutes"]
fn page_returns_with_its_data_on_public_cards() {
    survive_power_cuts("page_returns_with_its_data_on_public_cards", Uplink::Public, &["home"]);
}

#[test]
#[ignore = "takes two minutes"]
fn page_returns_with_its_data_in_one_cloud_network() {
    survive_power_cuts("page_returns_with_its_data_in_one_cloud_network", Uplink::CloudNetwork, &["home"]);
}

#[test]
#[ignore = "takes two minutes"]
fn page_returns_with_its_data_on_public_cards_beside_a_private_network() {
    let test = "page_returns_with_its_data_on_public_cards_beside_a_private_network";
    survive_power_cuts(test, Uplink::PublicAndPrivate, &["home"]);
}

#[test]
#[ignore = "takes two minutes"]
fn page_returns_with_its_data_in_both_families_on_dual_stack() {
    survive_power_cuts("page_returns_with_its_data_in_both_families_on_dual_stack", Uplink::DualStack, &["home"]);
}

/// Waits until the problems with this reason are about exactly these subjects.
fn wait_for_problems(site: &Site, reason: &str, subjects: &[&str]) {
    let script = format!("dunlin problems --json | jq -r '[.[] | select(.reason == \"{reason}\").subject] | sort[]'");
    until(&format!("{reason} of {subjects:?}"), 2 * TIMEOUT, || {
        let found = site.hosts[0].run("sh", &["-c", &script])?;
        if found.lines().eq(subjects.iter().copied()) { Ok(()) } else { Err(found) }
    });
}

#[test]
#[ignore = "takes four minutes"]
fn each_fault_of_records_and_ports_is_a_problem_until_it_is_mended() {
    let Some(site) = rent_servers("each_fault_of_records_and_ports_is_a_problem_until_it_is_mended", Uplink::Public)
    else {
        return;
    };
    let first = &site.hosts[0];
    let servers = [1, 2, 3].map(|number| format!("ns-198-51-100-{number}.example.com"));
    let delegation = first.sh("dunlin address add in.example.com");
    wait_for_problems(&site, "dns-record-missing", &servers.each_ref().map(String::as_str));

    replace_records(&site, &delegation);
    first.sh("dunlin volume protect failover");
    first.deploy("shop", SHOP);
    write_page(&site, "open");
    wait_for_problems(&site, "dns-record-missing", &["shop.example.com"]);
    wait_for(first, "dunlin whatif --lose-any || true", "shop.example.com lacks its DNS record");
    replace_records(&site, &first.sh("dunlin address ls"));
    wait_for(first, "dunlin whatif --lose-any || true", SAFE);
    wait_for(first, "dunlin doctor || true", "in.example.com is delegated to");

    let third = public_address(3);
    site.switch.sh(&format!(
        "nft 'add table ip provider; add chain ip provider through {{ type filter hook forward priority -1; }}'
         nft add rule ip provider through ip daddr {third} tcp dport 443 drop"
    ));
    wait_for_problems(&site, "entry-unreachable", &["h3"]);
    wait_for_addresses(&site, "shop.example.com", "open", 2);
    site.switch.sh("nft delete table ip provider");
    wait_for_problems(&site, "entry-unreachable", &[]);
    wait_for_addresses(&site, "shop.example.com", "open", 3);

    let removal = first.sh("dunlin node drain h3 --wait; dunlin node rm h3 2>&1");
    assert!(removal.contains(&format!("NS     {}.", servers[2])), "{removal}");
    wait_for_problems(&site, "dns-record-stale", &[&servers[2]]);
    replace_records(&site, &first.sh("dunlin address ls"));
    wait_for_problems(&site, "dns-record-stale", &[]);
}
