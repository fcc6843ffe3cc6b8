//! Helpers for the service network tests: a small server, open connections, and inspection of a host.

use std::io::{Read as _, Result, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::{Container, Host};
use dunlin_tests::wait::until;
use serde_json::Value;

/// The longest wait for a packet that must arrive.
pub(crate) const ARRIVES: Duration = Duration::from_secs(20);

/// Serves its first argument at `/`, and the client's address at `/cgi-bin/client`, on port 80.
const SERVER: &str = concat!(
    "mkdir -p /www/cgi-bin; cd /www; echo $$0 >index.html; ",
    r##"printf "#!/bin/sh\necho\necho \$$REMOTE_ADDR" >cgi-bin/client; chmod +x cgi-bin/client; "##,
    "exec httpd -f -p 0.0.0.0:80",
);

/// A service of a Compose file that runs [`SERVER`] on a host. `keys` are further keys, in flow style.
pub(crate) fn server(name: &str, host: &str, keys: &str) -> String {
    server_with_deploy(name, &format!("placement: {{constraints: [node.hostname == {host}]}}"), keys)
}

/// A service that runs [`SERVER`], with these keys under `deploy`.
pub(crate) fn server_with_deploy(name: &str, deploy: &str, keys: &str) -> String {
    let deploy = format!("deploy: {{{deploy}, update_config: {{monitor: 100ms}}}}");
    format!(
        "  {name}: {{image: busybox, command: [sh, -c, '{SERVER}', {name}], stop_grace_period: 1s, {deploy}, {keys}}}\n"
    )
}

pub(crate) fn container(host: &Host, replica: &str) -> Container {
    until(replica, TIMEOUT, || host.container(replica))
}

pub(crate) fn address(container: &Container) -> Ipv4Addr {
    container.address().unwrap_or_else(|| panic!("{container:?} is not in the service network"))
}

/// Waits until `probe` returns the expected value.
pub(crate) fn expect<T: PartialEq + std::fmt::Debug>(what: &str, expected: &T, mut probe: impl FnMut() -> T) {
    until(what, TIMEOUT, || match probe() {
        found if found == *expected => Ok(()),
        found => Err(format!("{found:?}, and not {expected:?}")),
    });
}

/// Waits until a container gets this page from a URL.
pub(crate) fn expect_page(client: &Container, url: &str, page: &str) {
    expect(url, &Ok(page.to_owned()), || client.fetch(url));
}

/// The one address that a name has for a container.
pub(crate) fn resolve_one(client: &Container, name: &str) -> Ipv4Addr {
    until(name, TIMEOUT, || match client.resolve(name)[..] {
        [address] => Ok(address),
        ref found => Err(format!("{found:?}")),
    })
}

/// True if a container can open a connection within a second.
pub(crate) fn can_connect(client: &Container, to: impl Into<SocketAddr>) -> bool {
    let to = to.into();
    client.within(|| TcpStream::connect_timeout(&to, Duration::from_secs(1))).is_ok()
}

/// The `service_network` of a host's `status`.
pub(crate) fn network_status(host: &Host) -> Value {
    until("status", TIMEOUT, || host.json(&["status"]))["service_network"].clone()
}

/// Waits for an event of the agent whose text has these words.
pub(crate) fn expect_event(host: &Host, words: &str) {
    until(words, TIMEOUT, || match host.json(&["events"])?.to_string() {
        events if events.contains(words) => Ok(()),
        events => Err(events),
    });
}

/// Moves the cluster to 10.111.0.0/16, and waits until each host has only the Docker network of its new subnet.
pub(crate) fn change_pool(hosts: &[Host]) {
    assert!(hosts[0].dunlin(&["network", "pool", "10.111.0.0/16"]).status.success());
    for host in hosts {
        // Each container moves by two calls to the engine, one container after the other.
        until("the new Docker network alone", 3 * TIMEOUT, || {
            let names = host.docker(&["network", "ls", "--filter", "name=dunlin-", "--format", "{{.Name}}"])?;
            if names.lines().count() == 1 && names.contains("-10.111.") { Ok(()) } else { Err(names) }
        });
    }
}

/// The lines about dunlin in a host's devices, routes, rules and Docker networks, and its tunnel process.
pub(crate) fn traces_of_network(host: &Host) -> Vec<String> {
    let listings = [
        host.run("ip", &["-brief", "link"]),
        host.run("ip", &["route", "show", "table", "all"]),
        host.run("nft", &["list", "tables"]),
        host.run("iptables-save", &[]),
        host.docker(&["network", "ls"]),
    ];
    let listings = listings.map(|listing| listing.expect("a listing")).join("\n");
    let is_ours = |word: &str| word.contains("dunlin") || word.starts_with("dl");
    let lines = listings.lines().filter(|line| line.split_whitespace().any(is_ours)).map(str::to_owned);
    lines.chain(host.processes().into_iter().map(|(_, line)| line).filter(|line| line.contains(" tunnel "))).collect()
}

/// Both ends of open TCP connections.
pub(crate) struct Connections(Vec<[TcpStream; 2]>);

impl Connections {
    /// Opens connections from a container to an address that leads to `listener`.
    pub(crate) fn open(client: &Container, to: SocketAddr, listener: &TcpListener, count: usize) -> Self {
        let open = |_| Ok([TcpStream::connect_timeout(&to, ARRIVES)?, listener.accept()?.0]);
        Self(client.within(|| (0..count).map(open).collect()).expect("the connections open"))
    }

    /// Sends a byte each way over each connection.
    pub(crate) fn exchange(&self) -> Result<()> {
        for (from, to) in [(0, 1), (1, 0)] {
            self.0.iter().try_for_each(|ends| (&ends[from]).write_all(b"x"))?;
            for ends in &self.0 {
                ends[to].set_read_timeout(Some(ARRIVES))?;
                (&ends[to]).read_exact(&mut [0])?;
            }
        }
        Ok(())
    }
}

/// Listens at a port of a container, beside its own server.
pub(crate) fn listen(server: &Container, port: u16) -> TcpListener {
    server.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).expect("a listener")
}
