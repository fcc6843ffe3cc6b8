//! The rule for plain ports, beside plain Docker: a client gets in only if Docker on the first host would let it in.
//!
//! Each test is one shape of site. It tries each way to publish, from each place, before and after a move.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{HOME_ROUTER, Machine, Site, Uplink, can_run_systemd, public_address};
use dunlin_tests::wait::until;

use super::join_by_printed_line;

/// Docker's container has each port this much higher.
const DOCKER_OFFSET: u16 = 100;
const SERVER: &str = "echo open >index.html; exec httpd -f";

/// A way to publish a port: the service's name, its port, its keys, and the host address in Docker's `-p`.
const WAYS: [(&str, u16, &str, &str); 6] = [
    ("plain", 8001, "ports: ['8001:80']", ""),
    ("wildcard", 8002, "ports: ['0.0.0.0:8002:80']", "0.0.0.0:"),
    ("local", 8003, "ports: ['127.0.0.1:8003:80']", "127.0.0.1:"),
    ("host", 8004, "ports: [{target: 80, published: 8004, mode: host}]", ""),
    ("private", 8005, "ports: ['8005:80'], x-dunlin: {publish: private}", ""),
    ("public", 8006, "ports: ['8006:80'], x-dunlin: {publish: public}", ""),
];

/// A machine, and the addresses that it can try.
struct Client<'a> {
    place: &'a str,
    machine: &'a Machine,
    addresses: Vec<Ipv4Addr>,
}

impl Client<'_> {
    /// The ways whose port, raised by `offset`, answers at some address.
    fn list_open(&self, offset: u16) -> BTreeSet<&'static str> {
        let mut script = String::new();
        for (way, port, ..) in WAYS {
            for address in &self.addresses {
                script += &format!("curl -fs -m 3 -o /dev/null {address}:{} && echo {way} &\n", port + offset);
            }
        }
        let answered = self.machine.sh(&(script + "wait"));
        WAYS.iter().map(|(way, ..)| *way).filter(|way| answered.lines().any(|line| line == *way)).collect()
    }
}

/// A visitor on the internet, and the switch as a machine in each host's private network.
fn list_clients(site: &Site) -> [Client<'_>; 2] {
    let numbers = 1..=u8::try_from(site.hosts.len()).unwrap();
    let outside = numbers.clone().map(public_address).chain([HOME_ROUTER]).collect();
    let inside =
        site.hosts.iter().map(|host| host.address).chain(numbers.map(|n| Ipv4Addr::new(10, 0, 0, n))).collect();
    [
        Client { place: "the internet", machine: &site.laptop, addresses: outside },
        Client { place: "the private network", machine: &site.switch, addresses: inside },
    ]
}

/// Lets only the host at this index take new replicas.
fn allow_only(site: &Site, n: usize) {
    for (index, host) in site.hosts.iter().enumerate() {
        site.hosts[0].sh(&format!("dunlin node {} {}", if index == n { "uncordon" } else { "cordon" }, host.name));
    }
}

/// Waits until a client gets in at `required`, and checks at each try that it does so at no way outside `allowed`.
fn check(client: &Client<'_>, when: &str, required: &BTreeSet<&str>, allowed: &BTreeSet<&str>) {
    let open = until(&format!("{required:?} from {} {when}", client.place), TIMEOUT, || {
        let open = client.list_open(0);
        assert!(open.is_subset(allowed), "{when}, {} reaches {open:?}, and may reach {allowed:?}", client.place);
        if open.is_superset(required) { Ok(open) } else { Err(format!("{open:?}")) }
    });
    eprintln!("{when}, {} reaches {open:?}, and may reach {allowed:?}", client.place);
}

/// Deploys on the host at index `first`, and then moves all replicas to `next`. The home's router forwards the ports to
/// `forwarded`.
fn compare_with_docker(test: &str, uplinks: &[Uplink], first: usize, next: usize, forwarded: Option<usize>) {
    if !can_run_systemd(test) {
        return;
    }
    let site = Site::across(uplinks);
    if let Some(n) = forwarded {
        site.forward_ports("8000-8199", n);
    }
    join_by_printed_line(&site);
    allow_only(&site, first);

    let mut compose = "services:\n".to_owned();
    let mut options = String::new();
    for (way, port, keys, host_ip) in WAYS {
        compose += &format!("  {way}: {{image: busybox, init: true, command: [sh, -c, '{SERVER}'], {keys}}}\n");
        options += &format!(" -p {host_ip}{}:80", port + DOCKER_OFFSET);
    }
    site.hosts[first].sh(&format!("docker run -d {options} busybox sh -c '{SERVER}'"));
    site.hosts[0].deploy("shop", &compose);

    let clients = list_clients(&site);
    let of_docker = clients.each_ref().map(|client| client.list_open(DOCKER_OFFSET));
    assert!(of_docker[1].contains("plain"), "Docker's container does not answer");
    let allowed = of_docker.clone().map(|open| &open | &["public"].into());
    for (client, (of_docker, allowed)) in clients.iter().zip(of_docker.iter().zip(&allowed)) {
        // `--publish-on auto` opens no public card beside the advertised network, unless the file names a wildcard.
        let is_spared = |way: &&str| {
            uplinks[first] == Uplink::PublicAndPrivate
                && client.place == "the internet"
                && !["wildcard", "public"].contains(way)
        };
        check(client, "before the move", &of_docker.iter().copied().filter(|way| !is_spared(way)).collect(), allowed);
    }

    allow_only(&site, next);
    site.hosts[0].sh(&format!("dunlin node drain {}", site.hosts[first].name));
    for (way, ..) in WAYS {
        until("the replica to move", 2 * TIMEOUT, || site.hosts[next].container(&format!("shop/{way}.1")));
    }
    // A plain port opens only in the subnet of its replica.
    let required = if uplinks[first] == uplinks[next] { &allowed[1] } else { &["private", "public"].into() };
    check(&clients[1], "after the move", required, &allowed[1]);
    check(&clients[0], "after the move", &["public"].into(), &allowed[0]);
}

const SERVER_AND_HOME: [Uplink; 3] = [Uplink::Public, Uplink::Home, Uplink::Home];

#[test]
#[ignore = "takes two minutes"]
fn move_from_a_home_to_a_server_opens_nothing() {
    compare_with_docker("move_from_a_home_to_a_server_opens_nothing", &SERVER_AND_HOME, 1, 0, None);
}

#[test]
#[ignore = "takes two minutes"]
fn move_from_a_home_to_a_cloud_opens_nothing() {
    compare_with_docker("move_from_a_home_to_a_cloud_opens_nothing", &[Uplink::Cloud, Uplink::Home], 1, 0, None);
}

#[test]
#[ignore = "takes two minutes"]
fn router_that_forwards_to_a_neighbour_opens_nothing() {
    compare_with_docker("router_that_forwards_to_a_neighbour_opens_nothing", &SERVER_AND_HOME, 1, 2, Some(2));
}

#[test]
#[ignore = "takes two minutes"]
fn router_that_forwards_to_the_first_host_works_as_with_docker() {
    compare_with_docker("router_that_forwards_to_the_first_host_works_as_with_docker", &SERVER_AND_HOME, 1, 2, Some(1));
}

#[test]
#[ignore = "takes two minutes"]
fn ports_on_public_cards_work_as_with_docker() {
    compare_with_docker("ports_on_public_cards_work_as_with_docker", &[Uplink::Public; 2], 0, 1, None);
}

#[test]
#[ignore = "takes two minutes"]
fn ports_in_one_cloud_network_work_as_with_docker() {
    compare_with_docker("ports_in_one_cloud_network_work_as_with_docker", &[Uplink::CloudNetwork; 2], 0, 1, None);
}

#[test]
#[ignore = "takes two minutes"]
fn public_cards_beside_a_private_network_open_no_more_than_docker() {
    let test = "public_cards_beside_a_private_network_open_no_more_than_docker";
    compare_with_docker(test, &[Uplink::PublicAndPrivate; 2], 0, 1, None);
}
