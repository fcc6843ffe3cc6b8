//! Finds out what runs and who answers, from process tables and real connections. It asks no agent and no engine.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use dunlin_tests::cluster::text;
use dunlin_tests::hosts::Container;
use dunlin_tests::site::Site;

/// The timeout of each step of a request.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A container of the workload whose first process runs.
pub(crate) struct Replica {
    /// The index of its host.
    pub(crate) host: usize,
    /// Such as `shop/web`.
    pub(crate) service: String,
    pub(crate) slot: String,
    pub(crate) allocation: String,
    /// Its `DUNLIN_ALLOC`.
    pub(crate) created_for: String,
    /// The deploy that it comes from. Clients have none.
    pub(crate) version: Option<u64>,
    pub(crate) address: Ipv4Addr,
    pub(crate) container: Container,
}

/// Lists the replicas on all hosts that have power.
pub(crate) fn list_replicas(site: &Site) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for (n, host) in site.hosts.iter().enumerate().filter(|(_, host)| host.is_on()) {
        replicas.extend(host.list_containers().into_iter().filter_map(|container| Replica::read(n, container)));
    }
    for replica in &mut replicas {
        replica.allocation = find_allocation(site, &replica.created_for);
    }
    replicas
}

/// The allocation that runs the container with this `DUNLIN_ALLOC`. That variable names the one that has created it.
pub(crate) fn find_allocation(site: &Site, created_for: &str) -> String {
    let folder = format!("/var/lib/dunlin/allocs/{created_for}/work");
    let hosts = site.hosts.iter().filter(|host| host.is_on());
    let files = hosts.flat_map(|host| fs::read_dir(host.path(&folder)).into_iter().flatten().flatten());
    let records = files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|ending| ending == "run"));
    let mut runs = records.filter_map(|path| serde_json::from_slice::<serde_json::Value>(&fs::read(path).ok()?).ok());
    let later = runs.find(|run| run["expires"].is_null()).and_then(|run| run["alloc"].as_u64());
    later.map_or_else(|| created_for.to_owned(), |alloc| format!("{alloc:016x}"))
}

impl Replica {
    /// Returns `None` for a container that has ended, or whose program has not started yet.
    fn read(host: usize, container: Container) -> Option<Self> {
        let environment = text(&fs::read(container.process_file("environ")).ok()?);
        let variable =
            |name: &str| environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        let address = container.within(|| {
            let addresses =
                nix::ifaddrs::getifaddrs()?.filter_map(|device| Some(device.address?.as_sockaddr_in()?.ip()));
            Ok(addresses.into_iter().find(|address| !address.is_loopback()))
        });
        Some(Self {
            host,
            service: format!("{}/{}", variable("DUNLIN_STACK")?, variable("DUNLIN_SERVICE")?),
            slot: variable("DUNLIN_REPLICA")?.to_owned(),
            allocation: String::new(),
            created_for: variable("DUNLIN_ALLOC")?.to_owned(),
            version: variable("VERSION").and_then(|version| version.parse().ok()),
            address: address.ok()?.unwrap_or(Ipv4Addr::UNSPECIFIED),
            container,
        })
    }

    pub(crate) fn stack(&self) -> &str {
        self.service.split_once('/').map_or("", |(stack, _)| stack)
    }

    pub(crate) fn is_client(&self) -> bool {
        self.service.ends_with("/client")
    }

    pub(crate) fn is_server(&self) -> bool {
        !self.is_client() && self.service != crate::workload::LEADER
    }

    /// The data of a store as its container sees it, or `None` if the container has ended.
    pub(crate) fn read_rows(&self) -> Option<String> {
        let rows = fs::read(self.container.process_file("root/data/rows")).unwrap_or_default();
        self.container.process_file("root/app").exists().then(|| text(&rows))
    }
}

impl std::fmt::Display for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slot = if self.is_client() { String::new() } else { format!(".{}", self.slot) };
        write!(f, "{}{slot} on h{}", self.service, self.host + 1)
    }
}

/// The identity that a server gives.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) service: String,
    pub(crate) allocation: String,
}

/// Asks the server at an address who it is, from the network of the calling thread.
pub(crate) fn ask_who(address: SocketAddr) -> io::Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /cgi-bin/who HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    match body.split_whitespace().collect::<Vec<_>>()[..] {
        [service, allocation] => Ok(Answer { service: service.to_owned(), allocation: allocation.to_owned() }),
        _ => Err(io::Error::other(format!("the response is {response:?}"))),
    }
}
