//! Figures of the service network, on hosts with a container engine each.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::{Container, Host, Hosts};
use dunlin_tests::wait::watch_until;

use crate::idle::{TICKS, status_line, ticks};
use crate::report::Figure;
use crate::sleep;

const STACK: &str = "services:
  client: {image: busybox, command: [sleep, '86400'], deploy: {placement: {constraints: [node.hostname == h1]}}}
  web:
    image: busybox
    command: [httpd, -f]
    deploy: {mode: global, placement: {constraints: [node.hostname != h1]}}
";
const CROWD: &str = "services:
  crowd:
    image: busybox
    command: [sleep, '86400']
    deploy:
      replicas: 200
      resources: {reservations: {cpus: '0.01', memory: 6M}}
      placement: {constraints: [node.hostname == h1]}
";
/// The length of one TCP stream.
const STREAM: Duration = Duration::from_secs(4);
/// A connection that takes longer went to the dead host.
const CONNECT: Duration = Duration::from_millis(50);
/// How long the client keeps connecting after the host is cut off.
const AFTER_CUT: Duration = Duration::from_secs(8);
/// The time over which an idle agent is measured.
const IDLE: Duration = Duration::from_secs(40);

pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    let mut hosts = Hosts::new(3);
    hosts.import_busybox();
    hosts.form_cluster(&[], &["--network", "user-space"]);
    hosts.deploy("figures", STACK);
    let client = hosts.all[0].container("figures/client.1").expect("the client");
    let mut figures = measure_streams(&hosts, &client);
    figures.push(measure_failover(&hosts, &client, runs));
    figures.extend(measure_idle_agent(&hosts));
    figures
}

/// Sends streams between two containers and between their hosts in turn, and watches gossip meanwhile.
fn measure_streams(hosts: &Hosts, client: &Container) -> Vec<Figure> {
    let [first, second, _] = &hosts.all[..] else { unreachable!("there are three hosts") };
    let server = second.container(&find_web(second)).expect("the server");
    let listen = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 5201));
    let bare = second.within(listen).expect("a listener");
    let tunnelled = server.within(listen).expect("a listener");
    let mut ratios = Vec::new();
    let mut rates = Vec::new();
    let mut round_trips = Vec::new();
    let count_suspicions =
        || hosts.all.iter().flat_map(|host| read_metric(host, "dunlin_member_suspicions_total")).sum::<f64>();
    let suspicions = count_suspicions();
    for _ in 0..5 {
        let direct = first.within(|| TcpStream::connect((second.address, 5201))).expect("a connection");
        let direct = send_stream(direct, &bare, || {});
        let inner = client.within(|| TcpStream::connect((server.address().expect("its address"), 5201)));
        let watch = || round_trips.extend(read_metric(first, "dunlin_member_rtt_seconds").iter().map(|s| s * 1e3));
        let inner = send_stream(inner.expect("a connection"), &tunnelled, watch);
        ratios.push(inner / direct);
        rates.push(inner);
    }
    vec![
        Figure::new("one TCP stream between containers, user-space device", "Gbit/s", [None, None], rates),
        Figure::new("that stream, as a share of one between the hosts", "ratio", [None, None], ratios),
        Figure::new("during the streams: smoothed round trip of gossip", "ms", [None, Some(50.0)], round_trips),
        Figure::new(
            "during the streams: suspicions",
            "count",
            [Some(0.0), None],
            vec![count_suspicions() - suspicions],
        ),
    ]
}

/// The name of the replica of `web` on a host.
fn find_web(host: &Host) -> String {
    let names = host.docker(&["ps", "--format", "{{.Label \"dunlin.replica\"}}"]).expect("docker ps");
    names.lines().find(|name| name.starts_with("figures/web")).expect("a replica of web").to_owned()
}

/// Sends as much as possible for [`STREAM`], calls `watch` ten times a second, and returns Gbit/s.
pub(crate) fn send_stream(mut sender: TcpStream, listener: &TcpListener, mut watch: impl FnMut()) -> f64 {
    let (mut receiver, _) = listener.accept().expect("the connection");
    let began = Instant::now();
    let block = vec![0; 1 << 17];
    let bytes = std::thread::scope(|scope| {
        let mut buffer = block.clone();
        scope.spawn(move || while began.elapsed() < STREAM && sender.write_all(&block).is_ok() {});
        let receive = move || std::iter::from_fn(|| receiver.read(&mut buffer).ok().filter(|n| *n > 0)).sum::<usize>();
        let received = scope.spawn(receive);
        while began.elapsed() < STREAM {
            sleep(Duration::from_millis(100));
            watch();
        }
        received.join().expect("the receiver")
    });
    bytes as f64 * 8e-9 / began.elapsed().as_secs_f64()
}

/// The values of all series of a metric.
pub(crate) fn read_metric(host: &Host, name: &str) -> Vec<f64> {
    let page = host.metrics().expect("the metrics");
    let series = page.lines().filter(|line| line.starts_with(name));
    series.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
}

/// Cuts off the host of one of two replicas, while a client connects to the service's one address without pause.
fn measure_failover(hosts: &Hosts, client: &Container, runs: usize) -> Figure {
    let mut samples = Vec::new();
    for _ in 0..runs {
        let two = || Some(client.resolve("tasks.web")).filter(|found| found.len() == 2).ok_or_else(String::new);
        watch_until("both replicas", TIMEOUT, two);
        sleep(Duration::from_secs(5));
        let stable = SocketAddr::from((client.resolve("web")[0], 80));
        hosts.set_link(2, false);
        let began = Instant::now();
        let last_failure = client.within(|| {
            let mut last = Duration::ZERO;
            while began.elapsed() < AFTER_CUT {
                if TcpStream::connect_timeout(&stable, CONNECT).is_err() {
                    last = began.elapsed();
                }
                sleep(Duration::from_millis(10));
            }
            Ok(last)
        });
        samples.push(last_failure.expect("the client's namespace").as_secs_f64());
        hosts.set_link(2, true);
    }
    Figure::new("a host dies: the last connection that goes to its replica", "s", [Some(2.0), Some(2.0)], samples)
}

fn measure_idle_agent(hosts: &Hosts) -> [Figure; 2] {
    hosts.deploy("crowd", CROWD);
    sleep(Duration::from_secs(20));
    let agent = hosts.all[0].processes().into_iter().find(|(_, line)| line.contains(" agent "));
    let pid = agent.expect("the agent").0.as_raw().cast_unsigned();
    let before = ticks(pid);
    sleep(IDLE);
    let processor = (ticks(pid) - before) / TICKS / IDLE.as_secs_f64() * 100.0;
    let resident = status_line(pid, "RssAnon") / 1_024.0;
    [
        Figure::new("idle agent with 200 containers: own memory", "MiB", [Some(40.0), None], vec![resident]),
        Figure::new("idle agent with 200 containers: processor", "% of a core", [Some(0.5), None], vec![processor]),
    ]
}
