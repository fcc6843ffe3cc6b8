//! Figures of cluster ports and floating addresses, on hosts with their own disks and power switches.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::has_program;
use dunlin_tests::site::{Machine, Site, get_over};
use dunlin_tests::wait::watch_until;
use nix::sys::signal::Signal;

use crate::network::send_stream;
use crate::report::Figure;
use crate::sleep;

const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 50);
/// The address that keepalived moves.
const VIRTUAL: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 60);
/// A connection that takes longer has failed.
const CONNECT: Duration = Duration::from_millis(100);
/// An outage has ended once connections have succeeded for this long.
const STEADY: Duration = Duration::from_secs(3);
/// The number of connections that stay open across a power cut.
const OPEN: usize = 20;
/// The least number of requests around an update, a drain or a restart.
const REQUESTS: usize = 20_000;
/// A container on the first host whose port receives streams.
const SINK: &str = "services:
  sink:
    image: busybox
    command: [sleep, '86400']
    ports: ['5201:5201']
    deploy: {placement: {constraints: [node.hostname == h1]}}
";

/// Two replicas on the hosts that `constraint` allows.
fn stack(constraint: &str, version: usize) -> String {
    format!(
        "services:
  web:
    image: busybox
    command: [sh, -c, 'echo {version} >/index.html; exec httpd -f -h /']
    ports: ['80:80']
    healthcheck: {{test: [CMD, /bin/busybox, wget, -qO-, 'http://127.0.0.1/'], interval: 2s}}
    stop_grace_period: 1s
    deploy:
      replicas: 2
      placement: {{constraints: ['{constraint}']}}
      update_config: {{order: start-first, monitor: 1s}}
"
    )
}

pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    let mut site = Site::start(3);
    eprintln!("the tunnel's device: {}", site.hosts[0].json(&["status"]).expect("status")["service_network"]["kind"]);
    let mut figures = Vec::from(measure_streams(&site, runs));
    site.hosts[0].sh(&format!("dunlin address add {FLOATING} --on node.hostname!=h1"));
    site.hosts[0].deploy("shop", &stack("node.hostname == h1", 0));
    figures.extend(lose_owner(&mut site, runs));
    if has_program("keepalived") {
        figures.push(lose_keepalived_master(&mut site, runs));
    } else {
        eprintln!("skipped: keepalived, which is not installed");
    }
    figures.push(lose_replica(&mut site, runs));
    figures.extend(count_lost_requests(&site, runs));
    figures
}

/// Sends streams to the first host in turn: from the second host to the host itself, and to the container's port on
/// the second, both from that host and from the laptop. Only the laptop's stream is wrapped in VXLAN.
fn measure_streams(site: &Site, runs: usize) -> [Figure; 3] {
    let [first, second, _] = &site.hosts[..] else { unreachable!("there are three hosts") };
    first.deploy("bulk", SINK);
    let sink = first.container("bulk/sink.1").expect("the container");
    let on_host = first.within(|| TcpListener::bind((first.address, 5202))).expect("a listener");
    let inside = sink.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 5201))).expect("a listener");
    // Returns Gbit/s, and a number that is proportional to the CPU time for a byte.
    let send = |from: &Machine, to: (Ipv4Addr, u16), listener: &TcpListener| {
        let connect = || from.within(|| TcpStream::connect(to)).map_err(|error| error.to_string());
        let stream = watch_until("a connection", TIMEOUT, connect);
        let ticks = count_busy_ticks();
        let began = Instant::now();
        let rate = send_stream(stream, listener, || {});
        (rate, (count_busy_ticks() - ticks) / (rate * began.elapsed().as_secs_f64()))
    };
    let mut rates = Vec::new();
    let mut shares = Vec::new();
    let mut costs = Vec::new();
    for _ in 0..runs {
        let (bare_rate, _) = send(second, (first.address, 5202), &on_host);
        let (plain_rate, plain_cost) = send(second, (second.address, 5201), &inside);
        let (rate, cost) = send(&site.laptop, (second.address, 5201), &inside);
        rates.push(rate);
        shares.push(plain_rate / bare_rate);
        costs.push(cost / plain_cost);
    }
    first.sh("dunlin rm bulk");
    [
        Figure::new("one TCP stream through another node", "Gbit/s", [None, None], rates),
        Figure::new("its CPU time for a byte, relative to the plain tunnel", "ratio", [Some(1.3), None], costs),
        Figure::new("one TCP stream in the plain tunnel, relative to bare routes", "ratio", [None, None], shares),
    ]
}

/// The clock ticks that all processors of this machine have spent on work.
fn count_busy_ticks() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").expect("/proc/stat");
    let columns: Vec<f64> = stat.split_whitespace().skip(1).map_while(|column| column.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = columns[..] else { panic!("/proc/stat: {stat}") };
    user + nice + system + irq + softirq
}

/// The index of the host that has an address.
fn find_holder(site: &Site, address: Ipv4Addr) -> usize {
    let holds = |host: &Machine| host.sh("ip -brief address").contains(&format!("{address}/"));
    watch_until("the address's owner", TIMEOUT, || site.hosts.iter().position(holds).ok_or_else(String::new))
}

/// Cuts a host's power, and returns the seconds until the laptop's connections to `target` get an answer again. If
/// `accepts_refusal` is true, a refusal is an answer.
fn measure_outage(site: &mut Site, n: usize, target: SocketAddr, accepts_refusal: bool) -> f64 {
    let namespace = site.laptop.path("/proc/1/ns/net");
    let is_answered = || match TcpStream::connect_timeout(&target, CONNECT) {
        Ok(_) => true,
        Err(error) => accepts_refusal && error.kind() == ErrorKind::ConnectionRefused,
    };
    watch_until("an answer", TIMEOUT, || {
        site.laptop.within(|| Ok(is_answered())).ok().filter(|it| *it).ok_or_else(String::new)
    });
    sleep(STEADY);
    let watch = || {
        let namespace = std::fs::File::open(&namespace).expect("the laptop's namespace");
        nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET).expect("setns");
        let began = Instant::now();
        let mut outage: Option<(Instant, Instant)> = None;
        while outage.is_none_or(|(_, end)| end.elapsed() < STEADY) && began.elapsed() < TIMEOUT {
            let sent = Instant::now();
            if !is_answered() {
                outage = Some((outage.map_or(sent, |(start, _)| start), Instant::now()));
            }
            sleep(Duration::from_millis(10));
        }
        outage.map_or(0.0, |(start, end)| (end - start).as_secs_f64())
    };
    std::thread::scope(|scope| {
        let watcher = scope.spawn(watch);
        site.cut_power(n);
        watcher.join().expect("the watcher")
    })
}

fn boot(site: &mut Site, n: usize) {
    site.boot(n);
    site.wait_for_engines();
}

fn lose_owner(site: &mut Site, runs: usize) -> [Figure; 2] {
    let target = SocketAddr::from((FLOATING, 80));
    let mut outages = Vec::new();
    let mut broken = Vec::new();
    for _ in 0..runs {
        watch_until("the page", TIMEOUT, || site.laptop.get(target, "/"));
        let owner = find_holder(site, FLOATING);
        let open: Vec<_> = site.laptop.within(|| (0..OPEN).map(|_| TcpStream::connect(target)).collect()).expect("TCP");
        outages.push(measure_outage(site, owner, target, false));
        broken.push(open.into_iter().filter_map(|stream| get_over(stream, "/").err()).count() as f64);
        boot(site, owner);
    }
    [
        Figure::new("the address's owner loses power: outage", "s", [Some(1.0), Some(1.0)], outages),
        Figure::new("of 20 open connections, those that break", "count", [Some(0.0), Some(0.0)], broken),
    ]
}

/// Runs keepalived with its default timing on the same two hosts.
fn lose_keepalived_master(site: &mut Site, runs: usize) -> Figure {
    let config = format!(
        "vrrp_instance a {{\nstate BACKUP\nnopreempt\ninterface eth0\nvirtual_router_id 1\n\
         virtual_ipaddress {{\n{VIRTUAL}\n}}\n}}\n"
    );
    let start = |host: &Machine| {
        host.write("/etc/keepalived.conf", &config);
        // keepalived writes /run/keepalived.pid and /run/vrrp.pid itself, so the daemon needs another name.
        host.start_daemon("peer", &["keepalived", "--dont-fork", "--vrrp", "--use-file", "/etc/keepalived.conf"]);
    };
    for host in &site.hosts[1..] {
        start(host);
    }
    let mut outages = Vec::new();
    for _ in 0..runs {
        sleep(2 * STEADY);
        let master = find_holder(site, VIRTUAL);
        outages.push(measure_outage(site, master, (VIRTUAL, 9).into(), true));
        boot(site, master);
        start(&site.hosts[master]);
    }
    for host in &site.hosts[1..] {
        host.stop("peer", Signal::SIGTERM);
    }
    Figure::new("keepalived's master loses power: outage", "s", [None, None], outages)
}

/// The client enters at the first host, and each of the other two has a replica.
fn lose_replica(site: &mut Site, runs: usize) -> Figure {
    let global = stack("node.hostname != h1", 0).replace("replicas: 2", "mode: global");
    site.hosts[0].sh("dunlin rm shop");
    site.hosts[0].deploy("blog", &global);
    let target = SocketAddr::from((site.hosts[0].address, 80));
    let mut outages = Vec::new();
    for _ in 0..runs {
        site.hosts[0].deploy("blog", &global);
        outages.push(measure_outage(site, 2, target, false));
        boot(site, 2);
    }
    site.hosts[0].sh("dunlin rm blog");
    Figure::new(
        "a host with one of two replicas loses power: connections fail for",
        "s",
        [Some(2.0), Some(2.0)],
        outages,
    )
}

fn count_lost_requests(site: &Site, runs: usize) -> [Figure; 3] {
    let target = SocketAddr::from((FLOATING, 80));
    let first = &site.hosts[0];
    first.deploy("shop", &stack("node.hostname != h1", 1));
    watch_until("the page", TIMEOUT, || site.laptop.get(target, "/"));
    let count = |what: &str, work: &dyn Fn(usize)| {
        let what = format!("lost of {REQUESTS} requests or more: {what}");
        let run = |run: usize| {
            let tally = site.laptop.request_during(target, REQUESTS, || work(run));
            if let Some(error) = tally.errors.first() {
                eprintln!("{what}: {error}");
            }
            tally.errors.len() as f64
        };
        Figure::new(&what, "count", [Some(0.0), Some(0.0)], (0..runs).map(run).collect())
    };
    let update = count("a rolling update", &|run| {
        first.deploy("shop", &stack("node.hostname != h1", 2 + run));
    });
    let restart = count("a restart of each agent", &|_| {
        for host in &site.hosts {
            host.stop("agent", Signal::SIGTERM);
            host.start_agent();
            site.wait_for_engines();
        }
    });
    let drain = count("a drain of the address's owner", &|_| {
        let owner = &site.hosts[find_holder(site, FLOATING)].name;
        first.sh(&format!("dunlin node drain {owner} --wait; dunlin node undrain {owner}"));
    });
    [update, restart, drain]
}
