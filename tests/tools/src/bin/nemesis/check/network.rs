//! Checks names and connections: from each client container, and from the laptop to the published ports.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use dunlin_tests::query;

use super::{Checker, View, field, name_of};
use crate::truth::{Answer, Replica, ask_who};
use crate::verdict::{Check, Finding};

/// How often a request is tried while the switch loses packets. Otherwise the first try must succeed.
const TRIES_UNDER_LOSS: usize = 4;

/// Runs one check for each item, all at once, because a failing one waits for a timeout.
fn check_each<T: Sync>(items: &[T], check: impl Fn(&T) -> Vec<Finding> + Sync) -> Vec<Finding> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| check(item))).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a check")).collect()
    })
}

impl Checker<'_> {
    fn try_request<T>(&self, request: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let tries = if self.nemesis.damage.has_loss { TRIES_UNDER_LOSS } else { 1 };
        (1..tries).find_map(|_| request().ok()).map_or_else(&request, Ok)
    }

    fn ask_from(&self, client: &Replica, address: Ipv4Addr) -> io::Result<Answer> {
        client.container.within(|| self.try_request(|| ask_who((address, 80).into())))
    }

    /// The zone names exactly the ready replicas of `shop/web`, and the laptop reaches each at its published port.
    pub(super) fn check_published_ports(&self, view: &View) -> Vec<Finding> {
        let site = &self.nemesis.site;
        let name = name_of(view.host);
        let mut findings = Vec::new();
        let mut ready = BTreeSet::new();
        for row in view.ps.iter().filter(|row| row["service"] == "shop/web" && row["ready"] == true) {
            let Some(endpoint) = query::endpoint(row) else { continue };
            ready.insert(endpoint);
            let answer = site.laptop.within(|| self.try_request(|| ask_who(endpoint)));
            if !answer
                .as_ref()
                .is_ok_and(|answer| crate::truth::find_allocation(site, &answer.allocation) == field(row, "id"))
            {
                findings.push(Check::Reach.fail(format!("{} is ready at {endpoint}, but: {answer:?}", row["replica"])));
            }
        }
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, 7453));
        let named = site.hosts[view.host].within(|| query::instances(server, "web")).map(BTreeSet::from_iter);
        if !named.as_ref().is_ok_and(|named| *named == ready) {
            findings.push(Check::Dns.fail(format!("{name} has shop/web at {ready:?}, but its zone says {named:?}")));
        }
        findings
    }

    pub(super) fn check_clients(&self) -> Vec<Finding> {
        let clients: Vec<&Replica> = self.replicas.iter().filter(|replica| replica.is_client()).collect();
        let servers = self.replicas.iter().filter(|replica| replica.is_server());
        let services: Vec<&str> =
            BTreeSet::from_iter(servers.map(|server| server.service.as_str())).into_iter().collect();
        check_each(&clients, |client| {
            check_each(&services, |service| {
                let servers: Vec<&Replica> = self.replicas.iter().filter(|server| server.service == *service).collect();
                if servers[0].stack() != client.stack() {
                    check_each(&servers, |server| self.check_isolation(client, server))
                } else if self.nemesis.damage.has_agent(client.host) {
                    self.check_service(client, &servers)
                } else {
                    // Without its agent, a host sends to the addresses that it knew. The witness checks who answers.
                    Vec::new()
                }
            })
        })
    }

    /// A client gets no answer from a server of the other stack.
    fn check_isolation(&self, client: &Replica, server: &Replica) -> Vec<Finding> {
        match client.container.within(|| ask_who((server.address, 80).into())) {
            Ok(answer) if answer.service.starts_with(server.stack()) => {
                vec![Check::Isolation.fail(format!("{client} reaches {server}"))]
            }
            _ => Vec::new(),
        }
    }

    /// False if the server's agent went away while it started or stopped the server. No node then knows it as ready.
    fn is_announced(&self, server: &Replica) -> bool {
        if self.nemesis.damage.has_agent(server.host) {
            return true;
        }
        let host = &self.nemesis.site.hosts[server.host];
        let subject = format!(r#"kind="allocation" node="{}" about="{}.{}""#, host.name, server.service, server.slot);
        let log = host.log("agent");
        log.lines().rfind(|line| line.ends_with(&subject)).is_none_or(|line| line.contains(": running"))
    }

    /// A client reaches one service of its stack, which runs as `servers`: by its name, and each replica by address.
    fn check_service(&self, client: &Replica, servers: &[&Replica]) -> Vec<Finding> {
        let damage = &self.nemesis.damage;
        let side = damage.side_of(client.host);
        let service = &servers[0].service;
        let name = service.split_once('/').map_or("", |(_, name)| name);
        // A server stays reachable without its agent, as long as packets pass.
        let is_reachable =
            |server: &&Replica| side.contains(&server.host) || damage.is_linked(client.host, server.host);
        let reachable: Vec<&Replica> = servers.iter().copied().filter(is_reachable).collect();
        let mut findings = check_each(&reachable, |server| match self.ask_from(client, server.address) {
            Ok(answer) if answer.allocation == server.created_for => Vec::new(),
            other => vec![Check::Reach.fail(format!("{client} asks {server} at {}: {other:?}", server.address))],
        });

        let listed = client.container.resolve(&format!("tasks.{name}"));
        let lacks_one = servers.iter().any(|server| side.contains(&server.host) && !listed.contains(&server.address));
        let has_extra = listed.iter().any(|address| reachable.iter().all(|server| server.address != *address));
        if lacks_one || has_extra {
            let running: Vec<String> =
                reachable.iter().map(|server| format!("{server} at {}", server.address)).collect();
            findings
                .push(Check::Dns.fail(format!("{client} resolves tasks.{name} to {listed:?}; there are {running:?}")));
        }

        if !reachable.iter().any(|server| self.is_announced(server)) {
            return findings;
        }
        let [address] = client.container.resolve(name)[..] else {
            findings.push(Check::Dns.fail(format!("{client} does not resolve {name} to one address")));
            return findings;
        };
        // Connections go to the backends in turn, and the client's own loop takes some turns.
        for _ in 0..2 * servers.len() {
            let answer = self.ask_from(client, address);
            if !answer.as_ref().is_ok_and(|answer| answer.service == *service) {
                let check = if answer.is_ok() { Check::Isolation } else { Check::Reach };
                findings.push(check.fail(format!("{client} asks {name} at {address}: {answer:?}")));
                break;
            }
        }
        findings
    }
}
