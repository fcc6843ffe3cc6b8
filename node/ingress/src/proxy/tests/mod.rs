//! Tests with a real proxy process, and the fixture that starts it.

mod lifecycle;
mod routes;
mod sockets;

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use dunlin_gossip::model::Protocol;
use dunlin_test_host::skip_test;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::{Proxy, Route};

/// The timeout of every wait.
const PATIENCE: Duration = Duration::from_secs(60);
const MARK: u32 = 0x4000;
/// The firewall of [`in_namespace`] redirects TCP connections to these addresses, at every port.
const REDIRECTED: [&str; 2] = ["127.0.0.2", "fd00::2"];

/// A proxy's directory. Dropping it ends the process.
struct Fixture {
    root: TempDir,
    /// The arguments of `ulimit` for the process.
    limit: &'static str,
}

impl Fixture {
    fn new() -> Self {
        Self::with_limit("-Sn 1024")
    }

    fn with_limit(limit: &'static str) -> Self {
        Self { root: tempfile::tempdir().unwrap(), limit }
    }

    fn directory(&self) -> PathBuf {
        self.root.path().join("proxy")
    }

    /// Creates a client, as each new agent does. Its command starts this test program as the proxy's process.
    fn client(&self, mark: u32) -> Proxy {
        let start = r#"DUNLIN_PROXY_DIRECTORY=$1 exec "$0" --ignored --nocapture act_as_proxy_process"#;
        let script = format!("ulimit {} && {start}", self.limit);
        let command: Vec<OsString> =
            vec!["sh".into(), "-c".into(), script.into(), std::env::current_exe().unwrap().into()];
        Proxy::new(self.directory(), command, mark)
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(fs::read_to_string(self.directory().join("lock")).unwrap().trim().parse().unwrap())
    }

    fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = super::remove(&self.directory());
    }
}

/// The only other thread of this process waits for the test's result, so it holds no lock when `run` forks.
#[test]
#[ignore = "not a test: `Fixture::client` starts it"]
fn act_as_proxy_process() {
    if let Some(directory) = std::env::var_os("DUNLIN_PROXY_DIRECTORY") {
        super::run(directory.as_ref()).unwrap();
    }
}

/// Runs `test` in a network namespace of its own, or skips it without the right to make one.
fn in_namespace(test: impl FnOnce() + Send) {
    if dunlin_test_host::skips_root_test() {
        return;
    }
    let name = thread::current().name().unwrap_or_default().to_owned();
    thread::scope(|scope| {
        scope.spawn(|| {
            if unshare(CloneFlags::CLONE_NEWNET).is_err() {
                return skip_test(&name, "no right to make network namespaces");
            }
            let [ipv4, ipv6] = REDIRECTED;
            shell(&format!("ip link set lo up && ip address add {ipv6} dev lo nodad"));
            shell(&format!(
                "nft 'table inet test {{
                    chain translate {{ type nat hook output priority -100;
                        meta l4proto tcp ip daddr {ipv4} redirect; meta l4proto tcp ip6 daddr {ipv6} redirect; }}
                    chain filter {{ type filter hook output priority 0; }}
                }}'"
            ));
            test();
        });
    });
}

fn shell(script: &str) {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

fn route(name: &str, protocol: Protocol, backends: &[SocketAddrV4]) -> Route {
    Route { name: name.to_owned(), protocol, backends: backends.to_vec() }
}

/// Sets the proxy's only route, and returns its port.
fn set_route(proxy: &mut Proxy, protocol: Protocol, backends: &[SocketAddrV4]) -> u16 {
    proxy.set_routes(&[route("only", protocol, backends)]).unwrap()["only"]
}

fn loopback(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)
}

fn listen() -> (TcpListener, SocketAddrV4) {
    let listener = TcpListener::bind(loopback(0)).unwrap();
    let address = loopback(listener.local_addr().unwrap().port());
    (listener, address)
}

/// Starts a TCP server that answers every byte with `name`.
fn tcp_backend(name: u8) -> SocketAddrV4 {
    let (listener, address) = listen();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || answer(stream, name));
        }
    });
    address
}

fn answer(mut stream: impl Read + Write, name: u8) {
    while stream.read_exact(&mut [0]).and_then(|()| stream.write_all(&[name])).is_ok() {}
}

fn ask(stream: &mut (impl Read + Write)) -> std::io::Result<u8> {
    let mut name = [0];
    stream.write_all(b"?")?;
    stream.read_exact(&mut name)?;
    Ok(name[0])
}

fn dial(address: &str, port: u16) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect((address, port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

fn connect(port: u16) -> TcpStream {
    dial(REDIRECTED[0], port).unwrap()
}
