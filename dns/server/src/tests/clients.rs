//! Tests with real clients, configured as their how-to pages show. A test whose client is missing reports a skip.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use dunlin_names::{NameChange, ServiceInfo};
use dunlin_test_host::skip_test;
use dunlin_test_host::wait::until_async;

use crate::tests::wire::*;

/// Finds an installed program. The path of an ordinary user lacks the folders with the servers.
fn find_program(program: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    let places = path.split(':').chain(["/usr/sbin", "/sbin"]);
    places.map(|place| Path::new(place).join(program)).find(|file| file.is_file())
}

/// True if the program is installed. Otherwise reports the test as left out.
pub(crate) fn has(test: &str, program: &str) -> bool {
    let there = find_program(program).is_some();
    if !there {
        skip_test(test, &format!("no {program} here"));
    }
    there
}

/// Runs a command on a blocking thread and returns its standard output.
pub(crate) async fn run(program: &str, args: &[&str]) -> String {
    let mut command = Command::new(find_program(program).expect("it is installed"));
    command.args(args).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().expect("it starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{program} {args:?}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// A third-party server process. It is killed when dropped.
pub(crate) struct Daemon(Child);

impl Daemon {
    pub(crate) fn start(program: &str, args: &[&str]) -> Self {
        let program = find_program(program).expect("it is installed");
        let child =
            Command::new(program).args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        Self(child.expect("it starts"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _waited = self.0.wait();
    }
}

/// A temporary directory for one test. It is removed when dropped.
pub(crate) struct Folder(pub(crate) PathBuf);

impl Folder {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("dunlin-dns-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a folder");
        Self(path)
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        let file = self.0.join(name);
        std::fs::write(&file, text).expect("a file");
        file.display().to_string()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _gone = std::fs::remove_dir_all(&self.0);
    }
}

/// A port that is free for UDP and TCP. It is below the ephemeral range (32768 and up), so port 0 never takes it.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = u16::try_from(std::process::id() % 100).unwrap() * 200;
    loop {
        let port = 10_000 + (first + NEXT.fetch_add(1, Ordering::Relaxed) % 200);
        let at = ("127.0.0.1", port);
        if std::net::TcpListener::bind(at).is_ok() && std::net::UdpSocket::bind(at).is_ok() {
            return port;
        }
    }
}

fn port(at: SocketAddr) -> String {
    at.port().to_string()
}

fn lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).filter(|line| !line.is_empty()).collect();
    lines.sort();
    lines
}

/// Polls `look` until `fits` accepts its result.
pub(crate) async fn until(what: &str, mut look: impl AsyncFnMut() -> String, fits: impl Fn(&str) -> bool) {
    let probe = async || {
        let seen = look().await;
        if fits(&seen) { Ok(()) } else { Err(seen) }
    };
    until_async(what, Duration::from_secs(30), probe).await;
}

/// The first code block of language `kind` in a how-to page, with the replacements `instead`. Reading the page keeps
/// the docs and the test in sync.
pub(crate) fn block(page: &str, kind: &str, instead: &[(&str, &str)]) -> String {
    let rest = page.split_once(&format!("```{kind}\n")).expect("a block of that kind").1;
    let mut text = rest.split_once("```").expect("its end").0.to_owned();
    for (there, here) in instead {
        assert!(text.contains(there), "{there} is not in the page: {text}");
        text = text.replace(there, here);
    }
    text
}

/// The how-to page on DNS, from this heading on.
fn recipe(heading: &str) -> &'static str {
    let page = include_str!("../../../../docs/src/howto/dns.md");
    page.split_once(&format!("# {heading}\n")).expect("that heading").1
}

/// Resolves two names that have records, one that does not exist, and one without records of the type.
const DNSPYTHON: &str = r#"
import dns.resolver

r = dns.resolver.Resolver(configure=False)
r.nameservers, r.port = ["127.0.0.1"], 7453
print(sorted(a.to_text() for a in r.resolve("web.shop.dunlin.internal", "A")))
print(sorted(a.port for a in r.resolve("_http._tcp.web.shop.dunlin.internal", "SRV", tcp=True)))
for name, kind in [("no.shop.dunlin.internal", "A"), ("web.shop.dunlin.internal", "AAAA")]:
    try:
        r.resolve(name, kind)
    except Exception as e:
        print(type(e).__name__)
"#;

/// The server port that all how-to pages use.
pub(crate) const PORT: &str = "7453";

#[tokio::test]
async fn dig_kdig_drill_and_delv_read_the_answers() {
    let (server, at) = server().await;
    let p = port(at);
    let both = ["10.0.0.1", "10.0.0.2"];
    let lines_of_page = block(recipe("Look up a name"), "sh", &[(PORT, &p)]);
    assert_eq!(lines_of_page.lines().count(), 6, "{lines_of_page}");
    for line in lines_of_page.lines() {
        let program = line.split(' ').next().unwrap_or_default();
        if has("dig_kdig_drill_and_delv_read_the_answers", program) {
            let output = run("sh", &["-ec", line]).await;
            assert!(both.iter().all(|ip| output.contains(ip)), "{line}: {output}");
        }
    }
    if has("dig reads the answers", "dig") {
        let dig = async |more: &[&str]| run("dig", &[&["@127.0.0.1", "-p", &p, "+tries=1"][..], more].concat()).await;
        let full = dig(&[WEB, "A"]).await;
        assert!(full.contains("status: NOERROR") && full.contains("(good)"), "with a cookie: {full}");
        assert!(!full.to_lowercase().contains("malformed") && !full.contains("extra bytes"), "{full}");
        for how in
            ["+notcp", "+tcp", "+noedns", "+nocookie", "+bufsize=512", "+cdflag", "+dnssec", "+nsid", "+subnet=0/0"]
        {
            assert_eq!(lines(&dig(&[WEB, "A", "+short", how]).await), both, "{how}");
        }
        let https = dig(&[&format!("_http._tcp.{WEB}"), "TYPE64", "+short"]).await;
        assert_eq!(lines(&https).len(), 2, "{https}");
        assert_eq!(lines(&dig(&["-x", "10.0.0.1", "+short"]).await), ["n1.node.dunlin.internal."]);
    }
    if has("kdig reads the answers", "kdig") {
        for how in ["+notcp", "+tcp", "+cookie", "+noedns", "+keepopen"] {
            let output = run("kdig", &["@127.0.0.1", "-p", &p, "+short", how, WEB, "A", WEB, "A"]).await;
            assert_eq!(lines(&output), ["10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2"], "{how}");
        }
    }
    if has("drill reads the answers", "drill") {
        let output = run("drill", &["-p", &p, "@127.0.0.1", WEB, "SRV"]).await;
        assert!(output.contains("rcode: NOERROR") && output.contains("8002 2.web.shop.dunlin.internal."), "{output}");
    }
    if has("delv reads the answers", "delv") {
        let output = run("delv", &["-i", "@127.0.0.1", "-p", &p, WEB, "A", "+short"]).await;
        assert_eq!(lines(&output), both);
    }
    assert!(server.answers().with_code("formerr") == 0, "{:?}", server.answers());
}

#[tokio::test]
async fn dnspython_resolves_and_distinguishes_nxdomain_from_nodata() {
    if !has("dnspython resolves", "python3") {
        return;
    }
    let (_server, at) = server().await;
    let program = DNSPYTHON.replace(PORT, &port(at));
    let probe = "try:\n    import dns.resolver\nexcept ImportError:\n    print('absent'); raise SystemExit\n";
    let script = format!("{probe}{program}");
    // The distribution's package works only with the distribution's Python, which may not be first in `PATH`.
    let mut output = run("python3", &["-c", &script]).await;
    if output.trim() == "absent" && has("dnspython resolves", "/usr/bin/python3") {
        output = run("/usr/bin/python3", &["-c", &script]).await;
    }
    if output.trim() == "absent" {
        return skip_test("dnspython resolves", "no python3-dnspython here");
    }
    assert_eq!(output.trim(), "['10.0.0.1', '10.0.0.2']\n[8001, 8002]\nNXDOMAIN\nNoAnswer");
}

#[tokio::test]
async fn getaddrinfo_resolves_short_names_through_resolv_conf() {
    let test = "getaddrinfo_resolves_short_names_through_resolv_conf";
    if !has(test, "unshare") || !has(test, "getent") {
        return;
    }
    // resolv.conf cannot specify a port, so use port 53 of an unused loopback address.
    let address = format!("127.{}.53.1", std::process::id() % 200 + 10);
    let mut config = config();
    config.listen = vec![format!("{address}:53").parse().unwrap()];
    let Ok(server) = crate::DnsServer::start(config) else {
        return skip_test(test, "port 53 cannot be opened: not root?");
    };
    let mut both = instances(2);
    both[0].second = Some("fd00::1".parse().unwrap());
    server.apply(&[NameChange::Service { about: ServiceInfo::default(), service: service(), instances: both }]);
    let folder = Folder::new("resolv");
    let page = recipe("resolv.conf");
    let resolv = folder.write("resolv.conf", &block(page, "text", &[("127.0.0.53", &address)]));
    // Query both families, as most programs do. `-A` includes a family that this host has no address of.
    let ask = |name: &str| {
        format!("mount --bind {resolv} /etc/resolv.conf && getent -A ahosts {name} | cut -d' ' -f1 | sort -u")
    };
    if run(
        "sh",
        &["-c", &format!("unshare --mount sh -c 'mount --bind {resolv} /etc/resolv.conf' && echo yes || true")],
    )
    .await
    .trim()
        != "yes"
    {
        return skip_test(test, "no mount namespace can be made");
    }
    for name in ["web", "WEB", "web.shop.dunlin.internal", "1.web", "2.web", "nearest.web"] {
        let output = run("unshare", &["--mount", "sh", "-c", &ask(name)]).await;
        let expected: &[&str] = match name {
            "1.web" => &["10.0.0.1", "fd00::1"],
            "2.web" => &["10.0.0.2"],
            _ => &["10.0.0.1", "10.0.0.2", "fd00::1"],
        };
        assert_eq!(lines(&output), expected, "{name}");
    }
    assert_eq!(run("unshare", &["--mount", "sh", "-c", &ask("none")]).await.trim(), "");
}

/// The addresses that a local resolver returns for a single query without retries.
async fn addresses(port: u16, name: &str) -> Vec<String> {
    let asked = format!("@127.0.0.1 -p {port} {name} A +short +tries=1 +time=5");
    let output = tokio::task::spawn_blocking(move || Command::new("dig").args(asked.split(' ')).output()).await;
    lines(&String::from_utf8_lossy(&output.unwrap().unwrap().stdout))
}

/// Waits until the resolver on `port` returns the service's addresses.
async fn until_forwarded(program: &str, port: u16) {
    let both = |seen: &str| seen == "10.0.0.1 10.0.0.2";
    until(program, async || addresses(port, WEB).await.join(" "), both).await;
}

/// Starts a dnsmasq with the extra configuration `text`, and returns it with its port.
fn dnsmasq(folder: &Folder, text: &str) -> (Daemon, u16) {
    let port = free_port();
    let own = format!(
        "port={port}\nno-resolv\nno-hosts\nlisten-address=127.0.0.1\nbind-interfaces\npid-file=\nstop-dns-rebind\n{text}"
    );
    let file = format!("--conf-file={}", folder.write("dnsmasq.conf", &own));
    (Daemon::start("dnsmasq", &["--keep-in-foreground", &file]), port)
}

#[tokio::test]
async fn dnsmasq_answers_every_query_with_one_of_two_nodes_down() {
    let test = "dnsmasq_answers_every_query_with_one_of_two_nodes_down";
    if !has(test, "dig") || !has(test, "dnsmasq") {
        return;
    }
    let (first, at) = server().await;
    let second = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let more = recipe("dnsmasq").split_once("```text\n").expect("a block").1;
    let more = block(more, "text", &[("192.0.2.8#7453", &format!("127.0.0.1#{}", second.port()))]);
    let folder = Folder::new("dnsmasq-two");
    let (_dnsmasq, listen) = dnsmasq(&folder, &(block(recipe("dnsmasq"), "text", &[(PORT, &port(at))]) + &more));
    // Only the first server runs yet, so dnsmasq would prefer it.
    until_forwarded("dnsmasq", listen).await;
    let mut config = config();
    config.listen = vec![second];
    let _second = started(config).await;
    first.stop(Duration::from_secs(5)).await;
    // Query another name, because the first may still be cached.
    assert_eq!(addresses(listen, &format!("1.{WEB}")).await, ["10.0.0.1"]);
}

#[tokio::test]
async fn dnsmasq_and_unbound_forward_the_zone() {
    let test = "dnsmasq_and_unbound_forward_the_zone";
    if !has(test, "dig") {
        return;
    }
    let (_server, at) = server().await;
    let p = port(at);
    let folder = Folder::new("forward");
    if has(test, "dnsmasq") {
        let (_dnsmasq, listen) = dnsmasq(&folder, &block(recipe("dnsmasq"), "text", &[(PORT, &p)]));
        until_forwarded("dnsmasq", listen).await;
    }
    if has(test, "unbound") {
        let listen = free_port();
        let page = recipe("unbound");
        // The trust anchor enables validation, and `private-address` drops these addresses. The page must handle both.
        let own = format!(
            "server:\n  interface: 127.0.0.1@{listen}\n  do-daemonize: no\n  username: \"\"\n  chroot: \"\"\n  use-syslog: no\n  \
             pidfile: \"\"\n  module-config: \"validator iterator\"\n  trust-anchor: \"{ROOT}\"\n  private-address: 10.0.0.0/8\n\
             remote-control:\n  control-enable: no\n{}",
            block(page, "text", &[(PORT, &p)])
        );
        let _unbound = Daemon::start("unbound", &["-d", "-c", &folder.write("unbound.conf", &own)]);
        until_forwarded("unbound", listen).await;
    }
}

/// The DS record of the 2017 root key.
const ROOT: &str = ". IN DS 20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D";
