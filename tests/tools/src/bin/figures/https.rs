//! Figures of the HTTP proxy on real hosts, beside HAProxy, Caddy and Traefik.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dunlin_tests::https::{
    curl, import_nginx, nginx, post_during_disturbances, read_report, trust_private_ca, wait_for,
};
use dunlin_tests::site::{Machine, Site};
use nix::sys::signal::Signal;

use crate::report::Figure;
use crate::sleep;

/// The other proxies, each with the most processor time that dunlin should take for one second of theirs.
pub(crate) const PEERS: [(&str, f64); 3] = [("haproxy", 1.0 / 0.9), ("caddy", 1.0 / 3.0), ("traefik", 1.0 / 3.0)];
const PROXY_PID: &str = "/var/lib/dunlin/network/http/build-*/lock";
/// Opens 5,000 connections to 1,000 names with the protocol of its argument, makes a request on each, and waits.
const IDLE_CLIENTS: &str = r#"
import resource, signal, socket, ssl, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (6000, 6000))
context = ssl.create_default_context(cafile="/root/ca.pem")
context.set_alpn_protocols([sys.argv[1]])
clients = []
for n in range(5000):
    name = b"site%d.internal" % (n % 1000)
    client = context.wrap_socket(socket.create_connection(("10.79.0.1", 443)), server_hostname=name)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    head = b"\x82\x87\x84\x01%c%s" % (len(name), name)
    second = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0\0\0%c\1\5\0\0\0\1%s" % (len(head), head)
    client.send(second if sys.argv[1] == "h2" else b"GET / HTTP/1.1\r\nHost: %s\r\n\r\n" % name)
    while b"10.79.0.100 /" not in (client.recv(9000) or sys.exit("closed")): pass
    clients.append(client)
open("/root/connected", "w")
signal.pause()
"#;

fn start(hosts: u8) -> Site {
    let site = Site::start(hosts);
    import_nginx(&site);
    site
}

/// The processor time and the memory of the proxy.
pub(crate) fn measure_cost(runs: usize) -> Vec<Figure> {
    let site = start(1);
    let host = &site.hosts[0];
    host.deploy("shop", &nginx("x-dunlin: {http: {host: shop.internal, https: optional}}"));
    trust_private_ca(&site);
    wait_for(&site.laptop, &curl(host.address, "-f https://shop.internal"), "");
    let mut figures = vec![measure_memory(host, "an idle HTTP proxy", 10.0)];
    figures.extend(compare_with_peers(&site, runs));
    for stack in 0..5 {
        let names: Vec<String> = (200 * stack..200 * (stack + 1)).map(|n| format!("site{n}.internal")).collect();
        host.deploy(&format!("sites{stack}"), &nginx(&format!("x-dunlin: {{http: [{}]}}", names.join(", "))));
        wait_for(host, "! dunlin cert ls | grep ordering", "");
    }
    for protocol in ["http/1.1", "h2"] {
        host.sh(&format!("kill -9 $(cat {PROXY_PID})"));
        wait_for(&site.laptop, &curl(host.address, "-f https://site999.internal"), "");
        site.laptop.start_daemon("clients", &["python3", "-c", IDLE_CLIENTS, protocol]);
        wait_for(&site.laptop, "rm connected", "");
        figures.push(measure_memory(host, &format!("1,000 routes and 5,000 idle TLS connections, {protocol}"), 120.0));
        site.laptop.stop("clients", Signal::SIGTERM);
    }
    figures
}

fn measure_memory(host: &Machine, what: &str, goal: f64) -> Figure {
    // The proxy shares the pages of its program with the agent.
    let size = host.sh(&format!("awk '/^RssAnon/ {{ print $2 }}' /proc/$(cat {PROXY_PID})/status"));
    let kibibytes: f64 = size.trim().parse().expect("a size");
    Figure::new(&format!("own memory of {what}"), "MB", [Some(goal), None], vec![kibibytes * 1_024.0 / 1e6])
}

/// Starts the peers with one thread, without an access log, and on the ports 800N and 840N.
fn start_peers(host: &Machine) {
    let replica = format!("{}:8081", host.container("shop/web.1").expect("a container").address().expect("an address"));
    host.sh("openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=peer \
           -addext subjectAltName=DNS:shop.internal -keyout /peer.pem.key -out /peer.pem");
    let haproxy = format!(
        "global\n nbthread 1\n maxconn 1000\nlisten web\n mode http\n timeout connect 5s\n timeout client 2m\n\
         timeout server 1h\n timeout http-request 15s\n bind :8001\n bind :8401 ssl crt /peer.pem\n\
         option forwardfor\n http-reuse always\n server web {replica}\n"
    );
    let forward = format!("reverse_proxy {replica} {{\n transport http {{\n keepalive_idle_conns_per_host 128\n}}\n}}");
    let caddy = format!(
        "{{\n admin off\n auto_https off\n}}\nhttp://shop.internal:8002 {{\n {forward}\n}}\n\
         https://shop.internal:8402 {{\n tls /peer.pem /peer.pem.key\n {forward}\n}}\n"
    );
    let traefik = serde_json::json!({
        "entryPoints": {"plain": {"address": ":8003"}, "secure": {"address": ":8403", "http": {"tls": {}}}},
        "global": {"checkNewVersion": false},
        "providers": {"file": {"filename": "/traefik.yml"}},
        "http": {
            "routers": {"web": {"rule": "Host(`shop.internal`)", "service": "web"}},
            "services": {"web": {"loadBalancer": {"servers": [{"url": format!("http://{replica}")}]}}},
        },
        "tls": {"certificates": [{"certFile": "/peer.pem", "keyFile": "/peer.pem.key"}]},
    });
    host.write("/haproxy.cfg", haproxy);
    host.write("/Caddyfile", caddy);
    host.write("/traefik.yml", traefik.to_string());
    host.start_daemon("haproxy", &["haproxy", "-f", "/haproxy.cfg"]);
    host.start_daemon("caddy", &["env", "GOMAXPROCS=1", "caddy", "run", "--config", "/Caddyfile"]);
    host.start_daemon("traefik", &["env", "GOMAXPROCS=1", "traefik", "--configfile", "/traefik.yml"]);
}

fn compare_with_peers(site: &Site, runs: usize) -> Vec<Figure> {
    let host = &site.hosts[0];
    let mut copy = std::process::Command::new("sh");
    copy.args(["-c", "cp $(command -v traefik) $0"]).arg(host.path("/usr/local/bin")).status().expect("sh");
    start_peers(host);
    site.laptop.sh(&format!("echo {} shop.internal >>/etc/hosts", host.address));
    let count_per_second = |pid_file: &str, url: String| {
        let read_nanoseconds = || -> f64 {
            let threads = host.sh(&format!("cut -d' ' -f1 /proc/$(cat {pid_file})/task/*/schedstat"));
            threads.lines().map(|line| line.parse::<f64>().expect("a time")).sum()
        };
        wait_for(&site.laptop, &format!("curl -fsSk {url}"), "");
        let before = read_nanoseconds();
        let (requests, failed) = read_report(&site.laptop.sh(&format!("wrk -t1 -c16 -d3s {url}")));
        assert_eq!(failed, 0, "{url}");
        requests as f64 * 1e9 / (read_nanoseconds() - before)
    };
    let mut figures = Vec::new();
    for (scheme, first_port) in [("http", 8001), ("https", 8401)] {
        let mut rates = Vec::new();
        let mut costs = PEERS.map(|_| Vec::new());
        for _ in 0..runs {
            let own = count_per_second(PROXY_PID, format!("{scheme}://shop.internal"));
            rates.push(own);
            for ((port, (peer, _)), costs) in (first_port..).zip(PEERS).zip(&mut costs) {
                costs.push(
                    count_per_second(&format!("/run/{peer}.pid"), format!("{scheme}://shop.internal:{port}")) / own,
                );
            }
        }
        figures.push(Figure::new(&format!("{scheme}: requests per processor second"), "1/s", [None, None], rates));
        for ((peer, goal), costs) in PEERS.into_iter().zip(costs) {
            let what = format!("{scheme}: processor time of a request, relative to {peer}");
            figures.push(Figure::new(&what, "ratio", [Some(goal), None], costs));
        }
    }
    figures
}

/// The requests that planned changes lose, and the time until a new route works.
pub(crate) fn measure_changes(runs: usize) -> Vec<Figure> {
    let site = start(3);
    let mut figures = Vec::new();
    for (disturbance, report) in post_during_disturbances(&site, 25, 0) {
        let (requests, failed) = read_report(&report);
        let what = format!("requests lost of {requests} in {disturbance}");
        figures.push(Figure::new(&what, "requests", [None, Some(0.0)], vec![failed as f64]));
    }
    site.hosts[0].deploy("blog", &nginx("environment: {VIRTUAL_HOST: blog.internal}"));
    let switch = |state: &str, status: &[u8; 3]| {
        let began = Instant::now();
        site.hosts[0].sh(&format!("dunlin route labels {state}"));
        for host in &site.hosts {
            while site.laptop.within(|| read_status(host)).expect("an answer") != *status {
                assert!(began.elapsed() < Duration::from_secs(60), "the route is not {state} on {}", host.name);
            }
        }
        began.elapsed().as_secs_f64()
    };
    let times = (0..runs).map(|_| {
        switch("off", b"404");
        sleep(Duration::from_secs(1));
        switch("on", b"200")
    });
    figures.push(Figure::new(
        "a new route of a running service, until all nodes serve it",
        "s",
        [Some(0.5); 2],
        times.collect(),
    ));
    figures
}

fn read_status(host: &Machine) -> std::io::Result<[u8; 3]> {
    let mut stream = TcpStream::connect((host.address, 80))?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: blog.internal\r\n\r\n")?;
    let mut line = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut line)?;
    let [.., hundreds, tens, ones] = line;
    Ok([hundreds, tens, ones])
}
