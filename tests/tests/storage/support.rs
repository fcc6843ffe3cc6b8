//! Helpers for tests of data on hosts with their own disks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

/// The keys of a service that idles, and exits at once on SIGTERM.
pub(crate) const IDLE: &str = "command: [sh, -c, 'trap exit TERM; while :; do sleep 0.1; done']";

/// The words of the command or flag in backticks that a message prints, found by its beginning.
pub(crate) fn remedy<'a>(message: &'a str, beginning: &str) -> Vec<&'a str> {
    let quoted = message.split('`').skip(1).step_by(2).find(|quoted| quoted.starts_with(beginning));
    quoted.unwrap_or_else(|| panic!("no `{beginning}` in: {message}")).split(' ').collect()
}

/// Runs `dunlin` in a folder. Returns all its output, as an error if it failed.
pub(crate) fn run(machine: &Machine, folder: &str, args: &[&str]) -> Result<String, String> {
    let output = machine.dunlin(folder, args);
    let printed = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

/// Waits until the output of a command contains a text, and returns that output.
pub(crate) fn until_shown(host: &Machine, args: &[&str], wanted: &str) -> String {
    until(&format!("{args:?} to show {wanted}"), 2 * TIMEOUT, || {
        let printed = run(host, "/root", args)?;
        if printed.contains(wanted) { Ok(printed) } else { Err(printed) }
    })
}

/// Runs a script in a service's container, as soon as there is one.
pub(crate) fn inside(host: &Machine, service: &str, script: &str) -> String {
    until(&format!("{service} to run {script}"), 2 * TIMEOUT, || {
        host.run("dunlin", &["exec", service, "--", "sh", "-c", script])
    })
    .trim()
    .to_owned()
}

/// The index of the host that runs a service's first replica.
pub(crate) fn host_of(site: &Site, service: &str) -> usize {
    until(&format!("{service} to run"), TIMEOUT, || {
        let runs = |host: &Machine| host.is_on() && host.container(&format!("{service}.1")).is_ok();
        site.hosts.iter().position(runs).ok_or_else(|| "no container".to_owned())
    })
}

/// Scales a service to 0, and waits until its containers are gone.
pub(crate) fn stop(site: &Site, service: &str) {
    run(&site.hosts[0], "/root", &["scale", &format!("{service}=0")]).unwrap();
    for host in &site.hosts {
        until("its containers to go", TIMEOUT, || {
            let left = host.sh(&format!("docker ps --all --quiet --filter label=dunlin.replica={service}.1"));
            if left.trim().is_empty() { Ok(()) } else { Err(left) }
        });
    }
}

/// Waits until a volume's copy is current, and its lag is as wanted. Returns the standby's name.
pub(crate) fn wait_for_copy(host: &Machine, volume: &str, is_wanted: impl Fn(Duration) -> bool) -> String {
    until(&format!("a current copy of {volume}"), 3 * TIMEOUT, || {
        let rows = host.json(&["volume", "ls"])?;
        let row = rows.as_array().into_iter().flatten().find(|row| row["volume"] == volume);
        let lag = row.filter(|row| row["copy_state"] == "current").and_then(|row| row["copy"]["behind_ms"].as_u64());
        let standby = row.filter(|_| lag.map(Duration::from_millis).is_some_and(&is_wanted));
        standby.and_then(|row| row["standby"].as_str()).map(str::to_owned).ok_or_else(|| rows.to_string())
    })
}

/// Waits until a volume's standby has all writes from before this call.
pub(crate) fn wait_for_writes(host: &Machine, volume: &str) -> String {
    let began = Instant::now();
    let asked = Cell::new(began);
    // The lag counts from a moment after the question was asked.
    wait_for_copy(host, volume, |lag| began + lag < asked.replace(Instant::now()))
}
