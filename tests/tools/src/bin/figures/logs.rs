//! Figures of `dunlin logs -f`, beside `docker logs -f` on the same container.

use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::process::Stdio;
use std::time::Instant;

use dunlin_tests::env::dunlin;
use dunlin_tests::hosts::{Host, Hosts};

use crate::idle::{TICKS, ticks};
use crate::images::agent_pid;
use crate::report::Figure;

/// The size of the output. With the engine's JSON around each line, it just fits into a container's two log files.
const MIB: usize = 8;

pub(crate) fn figures(runs: usize) -> Vec<Figure> {
    let mut hosts = Hosts::new(2);
    hosts.import_busybox();
    hosts.form_cluster(&[], &["--network", "off"]);
    let script = format!("busybox yes {} | busybox head -c {}", "x".repeat(127), MIB << 20);
    let deploy = "{restart_policy: {condition: none}, placement: {constraints: [node.hostname==h1]}}";
    hosts.deploy(
        "s",
        &format!("services: {{talk: {{image: busybox, command: [sh, -c, '{script}'], deploy: {deploy}}}}}"),
    );
    let own = &hosts.all[0];
    own.docker(&["wait", "s-talk-1"]).expect("the container");

    let mut local = Vec::new();
    let mut remote = Vec::new();
    let mut speeds = Vec::new();
    for _ in 0..runs {
        let docker = follow(own, "docker", "s-talk-1");
        let before = ticks(agent_pid(own));
        local.push(follow(own, dunlin(), "s/talk") / docker);
        speeds.push(MIB as f64 * TICKS / (ticks(agent_pid(own)) - before).max(1.0));
        remote.push(follow(&hosts.all[1], dunlin(), "s/talk") / docker);
    }
    vec![
        Figure::new("logs -f of 8 MiB on the container's host: time", "x docker logs -f", [Some(1.0), None], local),
        Figure::new("logs -f of 8 MiB on another host: time", "x docker logs -f", [None, None], remote),
        Figure::new("output per processor second of the agent", "MiB", [None, None], speeds),
    ]
}

/// The seconds until a follower has printed the whole output.
fn follow(host: &Host, program: impl AsRef<OsStr>, name: &str) -> f64 {
    let start = Instant::now();
    let mut child =
        host.command(program).args(["logs", "-f", name]).stdout(Stdio::piped()).spawn().expect("a follower");
    let output = child.stdout.take().expect("its output");
    let bytes = io::copy(&mut output.take((MIB << 20) as u64), &mut io::sink()).expect("its output");
    let seconds = start.elapsed().as_secs_f64();
    assert_eq!(bytes, (MIB << 20) as u64, "{name}");
    let _has_ended = child.kill();
    child.wait().expect("its end");
    seconds
}
