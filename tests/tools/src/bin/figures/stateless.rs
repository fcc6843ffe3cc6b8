//! Measures how long a container without data is gone after its host loses power, under dunlin and under Docker Swarm.

use std::net::{IpAddr, TcpListener};
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::Site;
use dunlin_tests::wait::watch_until;

use crate::report::Figure;
use crate::sleep;

/// The container serves, and then tells the laptop.
const SCRIPT: &str = "httpd; nc 10.79.0.100 9000 </dev/null; exec sleep 86400";

/// Waits until a container reports from a host, and returns that host's index.
fn wait_for_container(site: &Site, listener: &TcpListener) -> usize {
    let began = Instant::now();
    loop {
        if let Ok((_, from)) = listener.accept() {
            return site.hosts.iter().position(|host| IpAddr::from(host.address) == from.ip()).expect("a host");
        }
        assert!(began.elapsed() < 2 * TIMEOUT, "no container has started");
        sleep(Duration::from_millis(5));
    }
}

/// Cuts the power of the container's host `runs` times. `wait_until_whole` returns once the cluster has that host back.
fn measure(site: &mut Site, listener: &TcpListener, runs: usize, wait_until_whole: fn(&Site)) -> Vec<f64> {
    let mut host = wait_for_container(site, listener);
    let mut samples = Vec::new();
    for round in 0..runs as u64 {
        sleep(Duration::from_millis(5_000 + 370 * round % 1_000));
        let cut_at = Instant::now();
        site.cut_power(host);
        let next = wait_for_container(site, listener);
        samples.push(cut_at.elapsed().as_secs_f64());
        site.boot(std::mem::replace(&mut host, next));
        wait_until_whole(site);
    }
    samples
}

fn form_swarm(site: &Site) {
    let first = &site.hosts[0];
    first.sh(&format!("docker swarm init --advertise-addr {}", first.address));
    let token = first.sh("docker swarm join-token --quiet manager");
    for host in &site.hosts[1..] {
        host.sh(&format!("docker swarm join --token {} {}", token.trim(), first.address));
    }
    for host in &site.hosts {
        host.sh("sync -f /");
    }
}

fn wait_for_swarm(site: &Site) {
    for host in &site.hosts {
        watch_until("three managers", 2 * TIMEOUT, || {
            let nodes = host.run("docker", &["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"])?;
            let is_whole = nodes.lines().all(|line| ["Ready Reachable", "Ready Leader"].contains(&line));
            if is_whole { Ok(()) } else { Err(nodes) }
        });
    }
}

pub(crate) fn figures(runs: usize, swarm_runs: usize) -> Vec<Figure> {
    let mut site = Site::start(3);
    let listener = site.laptop.within(|| TcpListener::bind("0.0.0.0:9000")).expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let compose = format!("services: {{web: {{image: busybox, command: [sh, -c, '{SCRIPT}'], stop_signal: KILL}}}}");
    site.hosts[0].deploy("web", &compose);
    let own = measure(&mut site, &listener, runs, Site::wait_for_engines);
    eprintln!("dunlin: {own:.2?} s");
    site.hosts[0].sh("dunlin rm web");
    form_swarm(&site);
    site.hosts[0].sh(&format!("docker service create --detach --no-resolve-image busybox sh -c '{SCRIPT}'"));
    let swarm = measure(&mut site, &listener, swarm_runs, wait_for_swarm);
    vec![
        Figure::new("a host loses power: its container without data serves elsewhere", "s", [Some(3.0), None], own),
        Figure::new("that time under Docker Swarm with three managers", "s", [None, None], swarm),
    ]
}
