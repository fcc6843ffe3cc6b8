//! Real hosts at several sites, seen by a visitor on the internet.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{HOME_ROUTER, Machine, Site, Uplink, can_run_systemd, public_address};
use dunlin_tests::wait::until;

use crate::storage::support::{host_of, inside, until_shown, wait_for_writes};

const SHOP: &str = "name: shop
services:
  web:
    image: busybox
    command: [sh, -c, 'trap exit TERM; httpd -h /data; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin: {http: {host: shop.example.com, port: 80, https: false}}
volumes: {data: }";

/// A resolver that asks the provider of example.com, and follows its delegations.
const UNBOUND: &str = "server:
  username: ''
  chroot: ''
  directory: /etc
  pidfile: ''
  use-syslog: no
  do-ip6: no
  module-config: iterator
auth-zone:
  name: example.com
  zonefile: /etc/example.com.zone
  for-downstream: no
";

/// Installs the first host, and the others with the join line that it prints. Waits until all know their sites.
fn join_by_printed_line(site: &Site) {
    site.start_engines(site.hosts.len());
    let printed = site.hosts[0].sh("dunlin install 2>&1");
    let line = printed.lines().find_map(|line| line.split_once("--join ")).expect("a join line").1;
    // A cloud host cannot know its public address yet, and asks for this replacement.
    let line = line.replace(&site.hosts[0].address.to_string(), &public_address(1).to_string());
    for host in &site.hosts[1..] {
        host.sh(&format!("dunlin install --join {line}"));
    }
    site.wait_for_engines();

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

/// Creates the records that dunlin has printed, and gives the visitor a resolver.
fn delegate(visitor: &Machine, printed: &str) {
    let is_record = |line: &&str| matches!(line.split_whitespace().nth(1), Some("NS" | "A" | "CNAME"));
    let records: Vec<&str> = printed.lines().map(str::trim).filter(is_record).collect();
    let apex = "$TTL 3600\nexample.com. SOA ns.example.net. admin.example.net. 1 60 60 60 60";
    visitor.write("/etc/example.com.zone", format!("{apex}\n{}\n", records.join("\n")));
    visitor.write("/etc/unbound.conf", UNBOUND);
    visitor.write("/etc/resolv.conf", "nameserver 127.0.0.1\n");
    visitor.start_daemon("unbound", &["unbound", "-d", "-c", "/etc/unbound.conf"]);
}

/// Waits until a new visitor gets this page from each address that the name has. Returns those addresses.
fn wait_for_page(visitor: &Machine, wanted: &str) -> Vec<Ipv4Addr> {
    until(&format!("the page {wanted:?}"), 2 * TIMEOUT, || {
        let answer = visitor.run("dig", &["+short", "+time=2", "+tries=1", "shop.example.com"])?;
        let addresses: Vec<Ipv4Addr> = answer.lines().filter_map(|line| line.parse().ok()).collect();
        for address in &addresses {
            let page = visit(visitor, *address)?;
            if page != wanted {
                return Err(format!("{address}: {page}"));
            }
        }
        if addresses.is_empty() { Err(answer + &visitor.log("unbound")) } else { Ok(addresses) }
    })
}

fn visit(visitor: &Machine, address: Ipv4Addr) -> Result<String, String> {
    let route = format!("shop.example.com:80:{address}");
    visitor.run("curl", &["-fsS", "--max-time", "1", "--resolve", &route, "http://shop.example.com/"])
}

#[test]
#[ignore = "takes five minutes"]
fn visitor_gets_the_page_with_its_data_after_each_power_cut_of_three_rented_servers() {
    if !can_run_systemd("visitor_gets_the_page_with_its_data_after_each_power_cut_of_three_rented_servers") {
        return;
    }
    let mut site = Site::across(&[Uplink::Cloud; 3]);
    join_by_printed_line(&site);
    site.hosts[0].sh("dunlin volume protect failover");
    until("three entries", TIMEOUT, || {
        let rows = site.hosts[0].json(&["nodes"])?;
        if (0..3).all(|n| rows[n]["entry"] == true) { Ok(()) } else { Err(rows.to_string()) }
    });
    site.hosts[0].deploy("shop", SHOP);
    delegate(&site.laptop, &site.hosts[0].sh("dunlin address add in.example.com"));

    for cut in ["home", "other", "home"] {
        let page = format!("written before a cut of the {cut}");
        inside(&site.hosts[0], "shop/web", &format!("echo {page} >/data/index.html; sync"));
        let home = host_of(&site, "shop/web");
        wait_for_writes(&site.hosts[home], "shop_data");
        until_shown(&site.hosts[home], &["whatif", "--lose-any"], "each application would survive");
        until("all entries", TIMEOUT, || match wait_for_page(&site.laptop, &page) {
            all if all.len() == 3 => Ok(()),
            some => Err(format!("{some:?}")),
        });

        let lost = if cut == "home" { home } else { (home + 1) % 3 };
        let began = Instant::now();
        site.cut_power(lost);
        let addresses = wait_for_page(&site.laptop, &page);
        eprintln!("the page is back {:.1?} after a power cut of the {cut}", began.elapsed());
        assert_eq!(addresses.len(), 2, "{addresses:?}");
        site.boot(lost);
        site.wait_for_engines();
    }

    for number in 1..=3 {
        let server = format!("@{}", public_address(number));
        for name in ["web.shop.dunlin.internal", "example.org"] {
            let reply = site.laptop.run("dig", &[&server, name]).unwrap();
            assert!(reply.contains("status: REFUSED"), "{reply}");
        }
    }
}

#[test]
#[ignore = "takes three minutes"]
fn site_on_the_only_server_answers_each_request_while_the_home_is_offline() {
    if !can_run_systemd("site_on_the_only_server_answers_each_request_while_the_home_is_offline") {
        return;
    }
    let site = Site::across(&[Uplink::Public, Uplink::Home, Uplink::Home]);
    join_by_printed_line(&site);
    let server = &site.hosts[0];
    assert_eq!(server.sh("dunlin nodes").lines().filter(|row| row.contains(&HOME_ROUTER.to_string())).count(), 2);
    server.sh("dunlin volume protect failover; dunlin node cordon h2; dunlin node cordon h3");
    server.deploy("shop", SHOP);
    server.sh("dunlin node uncordon h2; dunlin node uncordon h3");
    inside(server, "shop/web", "echo open >/data/index.html; sync");
    wait_for_writes(server, "shop_data");
    until_shown(server, &["problems"], "visitors reach only h1");
    until("the page", TIMEOUT, || visit(&site.laptop, public_address(1)));

    let keep_visiting = |duration| {
        let began = Instant::now();
        while began.elapsed() < duration {
            assert_eq!(visit(&site.laptop, public_address(1)).as_deref(), Ok("open"), "after {:?}", began.elapsed());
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
