//! Figures of the image store: how an image spreads from two hosts to ten others.
//!
//! The ten hosts fetch into their stores. Their engines unpack nothing, which would take far longer than the transfer
//! on one machine. It needs 16 GB of disk.

use std::fs;
use std::path::Path;
use std::time::Instant;

use dunlin_tests::cluster::text;
use dunlin_tests::hosts::{Host, Hosts, write_random};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::idle::{TICKS, status_line, ticks};
use crate::report::Figure;

const MB: u64 = 1_000_000;
const AGENT: [&str; 2] = ["--network", "off"];
/// The uplink at which ten transfers together do not use up the processors of a small machine, in Mbit/s.
const UPLINK: u32 = 50;

pub(crate) fn figures() -> Vec<Figure> {
    // The host that pushes and the one that keeps the second copy come on top of the ten.
    let mut hosts = Hosts::new(12);
    let folder = TempDir::new().expect("a folder");
    hosts.form_cluster(&[], &AGENT);
    import_random(&hosts.all[0], folder.path(), "base:1", 1_000 * MB);
    build_on_base(&hosts.all[0], folder.path());
    let mut figures = measure_spread(&mut hosts, "large:1", "1 GB");
    let own_peak = |pid| (status_line(pid, "VmHWM") - status_line(pid, "RssFile")) * 1_024.0 / MB as f64;
    let peaks = hosts.all.iter().map(agent_pid).map(own_peak).collect();
    figures.push(Figure::new("1 GB: peak memory of an agent, without the executable", "MB", [None, Some(60.0)], peaks));
    figures.extend(measure_change(&hosts, folder.path()));

    import_random(&hosts.all[0], folder.path(), "medium:1", 150 * MB);
    hosts.all.iter().for_each(|host| host.limit_uplink(UPLINK));
    figures.extend(measure_spread(&mut hosts, "medium:1", &format!("150 MB, uplinks of {UPLINK} Mbit/s")));
    figures
}

/// Gives an engine an image with one layer that does not compress.
fn import_random(host: &Host, folder: &Path, name: &str, bytes: u64) {
    write_random(&folder.join("data"), bytes);
    let line = format!("tar -C '{}' -c data | docker import - {name}", folder.display());
    host.run("sh", &["-c", &line]).expect("docker import");
    fs::remove_file(folder.join("data")).expect("the file");
}

/// Builds `large:1` from `base:1` and a new layer of 1 MB.
fn build_on_base(host: &Host, folder: &Path) {
    write_random(&folder.join("small"), MB);
    fs::write(folder.join("Dockerfile"), "FROM base:1\nCOPY small /\nCMD [\"none\"]\n").expect("a file");
    host.docker(&["build", "-t", "large:1", &folder.display().to_string()]).expect("docker build");
}

pub(crate) fn agent_pid(host: &Host) -> u32 {
    let agent = host.processes().into_iter().find(|(_, line)| line.contains(" agent "));
    agent.expect("the agent").0.as_raw().cast_unsigned()
}

/// Pushes an image at the first host. Returns the number of uploaded layers, and the hosts that lack the image.
fn push(hosts: &Hosts, name: &str) -> (f64, Vec<usize>) {
    let output = hosts.all[0].dunlin(&["image", "push", name]);
    let printed = text(&output.stderr);
    assert!(output.status.success(), "{printed}");
    let layers = printed.split_once(&format!("{name}: ")).and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    let is_keeper = |n: &usize| printed.contains(&format!("; {} keeps", hosts.all[*n].name));
    (layers.expect("a number of layers"), (1..hosts.all.len()).filter(|n| !is_keeper(n)).collect())
}

/// Has these hosts fetch an image at once, and returns the seconds until the last one has it. A store fetches an image
/// before it serves its manifest.
fn fetch(hosts: &Hosts, receivers: &[usize], name: &str) -> f64 {
    let receivers: Vec<_> = receivers.iter().map(|n| (&hosts.all[*n], hosts.all[*n].store_endpoint())).collect();
    let began = Instant::now();
    std::thread::scope(|scope| {
        for (host, (address, credentials)) in &receivers {
            let source = format!("docker://{address}/{name}");
            scope.spawn(move || {
                let args = ["inspect", "--raw", "--tls-verify=false", "--creds", credentials, &source];
                host.run("skopeo", &args).expect("the manifest");
            });
        }
    });
    began.elapsed().as_secs_f64()
}

/// Compares the time of one transfer with that of ten at once.
fn measure_spread(hosts: &mut Hosts, name: &str, title: &str) -> Vec<Figure> {
    let (_, receivers) = push(hosts, name);
    let first = receivers[0];
    let one = fetch(hosts, &[first], name);
    hosts.all[first].stop_agent(Signal::SIGTERM);
    fs::remove_dir_all(hosts.all[first].data.join("images")).expect("its store");
    hosts.start_agent(first, &AGENT);
    hosts.wait_for_engines();

    let processor = || hosts.all.iter().map(|host| ticks(agent_pid(host))).sum::<f64>() / TICKS;
    let processor_before = processor();
    let suspicions_before = count_suspicions(hosts);
    let ten = fetch(hosts, &receivers, name);
    let figure =
        |what: &str, unit, goal, value| Figure::new(&format!("{title}: {what}"), unit, [goal, None], vec![value]);
    vec![
        figure("to one host", "s", None, one),
        figure("to ten hosts", "s", None, ten),
        figure("to ten hosts, relative to one", "ratio", Some(1.5), ten / one),
        figure("to ten hosts, processor time of all agents", "s", None, processor() - processor_before),
        figure("to ten hosts, suspicions", "count", Some(0.0), count_suspicions(hosts) - suspicions_before),
    ]
}

fn count_suspicions(hosts: &Hosts) -> f64 {
    hosts.all.iter().flat_map(|host| crate::network::read_metric(host, "dunlin_member_suspicions_total")).sum()
}

/// Replaces the small layer of the large image, which all hosts have.
fn measure_change(hosts: &Hosts, folder: &Path) -> [Figure; 2] {
    build_on_base(&hosts.all[0], folder);
    let (layers, receivers) = push(hosts, "large:1");
    let count = || receivers.iter().map(|n| hosts.all[*n].count_received_bytes()).collect::<Vec<_>>();
    let before = count();
    fetch(hosts, &receivers, "large:1");
    let received = count().into_iter().zip(before).map(|(after, before)| (after - before) as f64 / MB as f64).collect();
    [
        Figure::new("1 MB changed in 1 GB: received by a host", "MB", [None, Some(1.2)], received),
        Figure::new("1 MB changed in 1 GB: layers uploaded by the command", "count", [Some(1.0), None], vec![layers]),
    ]
}
