//! Figures of a host that loses power while it is the home of many applications, beside the engine alone.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, get_over};
use dunlin_tests::wait::watch_until;
use nix::sys::signal::Signal;

use crate::report::Figure;
use crate::sleep;

const APPLICATIONS: u16 = 20;
const ADDRESS: [u8; 4] = [10, 79, 0, 50];
const FIRST_PORT: u16 = 8_000;
const POLL: Duration = Duration::from_millis(200);
const SERVER: &str = "image: busybox, pull_policy: never, init: true, command: [httpd, -f, -h, /etc]";

/// The times of one run, in seconds.
#[derive(Debug)]
struct Run {
    half: f64,
    last: f64,
    engine_start: f64,
    engine_run: f64,
}

pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    let runs: Vec<Run> = (0..runs).map(|_| measure()).inspect(|run| eprintln!("{run:.1?}")).collect();
    let figure =
        |what, goal, value: fn(&Run) -> f64| Figure::new(what, "s", [goal, None], runs.iter().map(value).collect());
    vec![
        figure("the home of 20 applications loses power: half of them answer", Some(15.0), |run| run.half),
        figure("the last one answers", Some(20.0), |run| run.last),
        figure("`docker start` of those containers", None, |run| run.engine_start),
        figure("`docker run` of as many", None, |run| run.engine_run),
    ]
}

fn measure() -> Run {
    let mut site = Site::start(3);
    deploy_all(&site);
    let cut_at = Instant::now();
    site.cut_power(0);
    let mut times = wait_for_all(&site.laptop);
    times.sort_unstable();

    let survivors = &site.hosts[1..];
    for host in survivors {
        host.stop("agent", Signal::SIGTERM);
        host.sh("docker ps --quiet >/tmp/ids; xargs -r docker kill </tmp/ids");
    }
    let engine_start = time_on_all(survivors, "xargs -r -P6 -n4 docker start </tmp/ids");
    time_on_all(survivors, "xargs -r docker kill </tmp/ids");
    let engine_run = time_on_all(survivors, "xargs -r -P6 -I ID docker run -d --init busybox httpd -f </tmp/ids");
    let seconds = |index: usize| (times[index] - cut_at).as_secs_f64();
    Run { half: seconds(times.len() / 2), last: seconds(times.len() - 1), engine_start, engine_run }
}

/// Deploys the applications with their folders on the first host, and waits until all are armed.
fn deploy_all(site: &Site) {
    let home = &site.hosts[0];
    home.sh("dunlin address add 10.79.0.50 && dunlin volume protect failover");
    for port in FIRST_PORT..FIRST_PORT + APPLICATIONS {
        for folder in ["db", "files", "conf"] {
            home.write(&format!("/root/app{port}/{folder}/old"), "old");
        }
        let compose = format!(
            "services:
  db: {{{SERVER}, volumes: ['./db:/db']}}
  web: {{{SERVER}, volumes: ['./files:/files', './conf:/conf'], ports: ['{port}:80'], depends_on: [db]}}"
        );
        home.write(&format!("/root/app{port}/compose.yaml"), compose);
        home.sh(&format!("cd /root/app{port} && dunlin deploy"));
    }
    wait_for_all(&site.laptop);
    watch_until("all data to be armed", 3 * TIMEOUT, || {
        sleep(Duration::from_secs(3));
        let rows = site.hosts[1].query("volumes")?;
        let is_armed = rows.as_array().is_some_and(|rows| rows.iter().all(|row| row["armed"] == true));
        if is_armed { Ok(()) } else { Err(rows.to_string()) }
    });
    sleep(Duration::from_secs(3));
}

/// Returns when each application has first answered.
fn wait_for_all(client: &Machine) -> Vec<Instant> {
    let deadline = Instant::now() + 3 * TIMEOUT;
    let wait_for = |port| loop {
        let stream = TcpStream::connect_timeout(&SocketAddr::from((ADDRESS, port)), POLL);
        match stream.and_then(|stream| get_over(stream, "/hostname")) {
            Ok(_) => return Ok(Instant::now()),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => sleep(POLL),
        }
    };
    std::thread::scope(|scope| {
        let ports = FIRST_PORT..FIRST_PORT + APPLICATIONS;
        let waits: Vec<_> = ports.map(|port| scope.spawn(move || client.within(|| wait_for(port)))).collect();
        waits.into_iter().map(|wait| wait.join().expect("no panic").expect("an answer")).collect()
    })
}

/// The seconds until a script has ended on all of these hosts.
fn time_on_all(hosts: &[Machine], script: &str) -> f64 {
    let began = Instant::now();
    std::thread::scope(|scope| {
        for host in hosts {
            scope.spawn(move || host.sh(script));
        }
    });
    began.elapsed().as_secs_f64()
}
