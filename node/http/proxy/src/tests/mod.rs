//! Runs the proxy as a process between real sockets.

mod forward_auth;
mod lifecycle;
mod middlewares;
mod protocols;
mod traefik;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use dunlin_routes::{Backend, Entry, HostName, Table, native};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Identity, Keys, Supervisor};

/// The timeout of every wait.
const PATIENCE: Duration = Duration::from_secs(60);

/// A proxy with a certificate for `a.io`. Dropping it ends its processes.
struct Fixture {
    folder: TempDir,
    supervisor: Supervisor,
    keys: Arc<Keys>,
    table: Table,
}

impl Fixture {
    fn start(entries: Vec<Entry>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let made = rcgen::generate_simple_self_signed(["a.io".to_owned()]).unwrap();
        let names = vec![HostName::parse("a.io").unwrap()];
        let identity = Identity { names, chain: made.cert.pem(), key: made.signing_key.serialize_pem() };
        let keys = Arc::new(Keys {
            identities: vec![Arc::new(identity)],
            thumbprint: Some("thumb".to_owned()),
            cluster: "c1".to_owned(),
            private_ca: None,
            token: Some("token-1".to_owned()),
        });
        let mut fixture =
            Self { supervisor: supervise(&folder), folder, keys, table: Table { entries, trusted: Vec::new() } };
        fixture.apply();
        fixture
    }

    /// A proxy with one route to an [`echo`] server.
    fn with_options(options: Value) -> Self {
        Self::start(vec![entry(options, &[echo()])])
    }

    fn apply(&mut self) {
        self.supervisor.apply(self.table.clone(), &self.keys, BTreeSet::new()).unwrap();
    }

    fn connect(&self) -> Peer {
        Peer::new(TcpStream::connect(("127.0.0.1", self.supervisor.ports().unwrap().http)).unwrap())
    }

    /// Sends a request, and returns the response in lower case. Line ends are `\n` in both.
    fn ask(&self, request: &str) -> String {
        let mut client = self.connect();
        client.write(request);
        client.read().unwrap_or_default()
    }

    fn get(&self, path: &str, headers: &str) -> String {
        self.ask(&format!("GET {path} HTTP/1.1\nHost: a.io\n{headers}\n"))
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = super::remove(self.folder.path());
    }
}

/// A supervisor as each new agent makes it. Its command starts this test program as the proxy's process.
fn supervise(folder: &TempDir) -> Supervisor {
    let script = r#"DUNLIN_PROXY_DIRECTORY=$1 exec "$0" --ignored --nocapture act_as_http_proxy"#;
    let command = vec!["sh".into(), "-c".into(), script.into(), std::env::current_exe().unwrap().into()];
    Supervisor::new(folder.path().to_owned(), command, None)
}

#[test]
#[ignore = "not a test: `supervise` starts it"]
fn act_as_http_proxy() {
    if let Some(directory) = std::env::var_os("DUNLIN_PROXY_DIRECTORY") {
        super::run(directory.as_ref()).unwrap();
    }
}

/// A route of `a.io` over both schemes, unless the options say otherwise.
fn entry(mut options: Value, backends: &[SocketAddr]) -> Entry {
    let mut item = json!({"host": "a.io", "https": "optional"});
    item.as_object_mut().unwrap().append(options.as_object_mut().unwrap());
    let declared = native::read(&item).unwrap().remove(0);
    Entry {
        route: Arc::new(declared.route),
        service: "shop/web".to_owned(),
        is_refused: declared.refusal.is_some(),
        backends: backends.iter().map(|address| Backend { address: *address, is_serving: true }).collect(),
        auth_servers: Vec::new(),
    }
}

/// One end of an HTTP/1.1 connection.
struct Peer(BufReader<TcpStream>);

impl Peer {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(stream))
    }

    fn write(&mut self, text: &str) {
        let _may_be_closed = self.0.get_mut().write_all(text.replace('\n', "\r\n").as_bytes());
    }

    fn read_until(&mut self, end: &str) -> Option<String> {
        let mut text = String::new();
        while !text.ends_with(end) {
            self.0.read_line(&mut text).ok().filter(|count| *count > 0)?;
            text = text.replace('\r', "").to_lowercase();
        }
        Some(text)
    }

    fn read(&mut self) -> Option<String> {
        let mut text = self.read_until("\n\n")?;
        if text.contains("transfer-encoding") {
            return Some(text + &self.read_until("0\n\n")?);
        }
        let length = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        self.0.by_ref().take(length.unwrap_or(0)).read_to_string(&mut text).ok()?;
        Some(text.replace('\r', "").to_lowercase())
    }
}

/// A server whose connections the test takes one by one.
fn listen() -> (SocketAddr, impl FnMut() -> Peer) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&listener).set_read_timeout(Some(PATIENCE)).unwrap();
    (listener.local_addr().unwrap(), move || Peer::new(listener.accept().unwrap().0))
}

/// A server that answers each request with its own port and the request.
fn echo() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut peer in listener.incoming().flatten().map(Peer::new) {
            std::thread::spawn(move || {
                while let Some(request) = peer.read() {
                    let length = request.replace('\n', "\r\n").len();
                    peer.write(&format!("HTTP/1.1 200 OK\nServer: {address}\nContent-Length: {length}\n\n{request}"));
                }
            });
        }
    });
    address
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn both_ports_give_the_token_without_tls_and_the_tls_port_serves_no_route_so() {
    let proxy = Fixture::with_options(json!({}));
    let ports = proxy.supervisor.ports().unwrap();
    let ask = |port: u16, path: &str| {
        let mut client = Peer::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
        client.write(&format!("GET {path} HTTP/1.1\nHost: a.io\n\n"));
        client.read().unwrap()
    };
    for port in [ports.http, ports.https] {
        assert!(ask(port, dunlin_routes::TOKEN_PATH).ends_with("\n\ntoken-1"));
    }
    assert!(ask(ports.https, "/").starts_with("http/1.1 400"));
}
