//! Ages three hosts with updates, job runs and reboots, and checks that nothing on them keeps growing.
//!
//! `DUNLIN_ROUNDS` sets the number of rounds, from 2.

mod figures;

use std::process::{Child, Stdio};
use std::time::Instant;

use dunlin_test_host::engine::busybox_tree;
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Init, Machine, Site, can_run};
use dunlin_tests::wait::until;
use figures::Figures;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const ROUNDS: u64 = 30;
/// An agent's bounded tables are full after this round. The slowest holds 64 ended containers, and gets 11 a round.
const WARM_ROUND: u64 = 10;
/// The stacks that get updates. Each has one service, which runs on every host.
const STACKS: [&str; 2] = ["blog", "shop"];
/// The updates of each stack in a round.
const UPDATES: u64 = 5;
/// The job runs of a round.
const RUNS: u64 = 67;
/// The registry on the laptop.
const REGISTRY: &str = "10.79.0.100:5000";

/// Defines `retry` for a script. A reboot may fail a command.
const RETRY: &str = r#"retry() { "$@" || "$@" || "$@"; }"#;

const CRON: &str = "
services:
  tick:
    image: busybox
    pull_policy: never
    command: echo tick
    x-dunlin: {schedule: {cron: '* * * * *', history: 2}}
";

#[test]
#[ignore = "nightly: has 30 rounds of more than a minute"]
fn aging_hosts_level_off() {
    let test = "aging_hosts_level_off";
    if !has_program("docker-registry") || !has_program("skopeo") {
        return skip_test(test, "it needs docker-registry and skopeo");
    }
    if !can_run(test) {
        return;
    }
    let rounds = std::env::var("DUNLIN_ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().expect("a number of rounds"));
    assert!(rounds >= 2, "DUNLIN_ROUNDS must be 2 or more");
    let tenth = rounds.div_ceil(10);
    let mut site = start_site();

    let began = Instant::now();
    let mut early = Vec::new();
    let mut warm = Vec::new();
    let mut failures = Vec::new();
    for round in 1..=rounds {
        for failure in run_round(&mut site, round) {
            println!("round {round}: {failure}");
            failures.push(format!("a command failed three times in round {round}"));
        }
        let usage = figures::describe_usage(&site.hosts[0]);
        println!("round {round} ended after {} s; KiB on h1: {usage}", began.elapsed().as_secs());
        if round == tenth {
            early = figures::measure_settled(&site, None);
        }
        if round == WARM_ROUND && round < rounds {
            warm = figures::measure_settled(&site, None);
        }
    }

    let operations = rounds.saturating_sub(WARM_ROUND) * (UPDATES * STACKS.len() as u64 + RUNS);
    let limits: Vec<Figures> =
        early.iter().enumerate().map(|(host, early)| early.limit_growth(warm.get(host), operations)).collect();
    let late = figures::measure_settled(&site, Some(&limits));
    println!("after round {tenth}, after round {rounds}, and the limit:");
    println!("{}", figures::format_table(&early, &late, &limits));
    failures.extend(figures::list_excesses(&late, &limits));
    if !failures.is_empty() {
        for host in &site.hosts {
            println!(
                "{}",
                describe(host, "docker ps --all; docker images --all --digests; cat /var/lib/dunlin/pulled")
            );
        }
    }
    assert_eq!(failures, [""; 0]);
    assert_eq!(site.hosts[0].count_exits("agent"), 0, "a new agent on h1 would hide a leak of memory");
}

/// The output of a script for a report, also if the script fails.
fn describe(host: &Machine, script: &str) -> String {
    format!("{}: {script}\n{}", host.name, host.run("sh", &["-c", script]).unwrap_or_else(|output| output))
}

fn start_site() -> Site {
    let mut site = Site::new(3);
    for host in &mut site.hosts {
        // The cache keeps each image for a day, so no run is long enough to see it level off.
        host.agent_args.extend(["--image-cache", "off"].map(str::to_owned));
    }
    let laptop = &site.laptop;
    let settings = "version: 0.1\nstorage: {filesystem: {rootdirectory: /srv}}\nhttp: {addr: ':5000'}\n";
    laptop.write("/root/registry.yml", settings);
    laptop.start_daemon("registry", &["docker-registry", "serve", "/root/registry.yml"]);
    laptop.write("/root/busybox.tar", busybox_tree().expect("busybox"));
    laptop.sh("gzip busybox.tar");

    std::thread::scope(|scope| {
        for host in &site.hosts {
            scope.spawn(|| allow_registry(host));
        }
    });
    site.form_cluster();
    site.hosts[0].write("/root/cron/compose.yaml", CRON);
    site.hosts[0].sh("cd cron; dunlin deploy");
    site
}

fn allow_registry(host: &Machine) {
    let path = "/etc/docker/daemon.json";
    let mut settings = json!({});
    if Init::from_env() == Init::Systemd {
        host.start_engine();
        host.stop("engine", Signal::SIGTERM);
        settings = serde_json::from_str::<Value>(&host.sh(&format!("cat {path}"))).expect("JSON");
    }
    settings["insecure-registries"] = json!([REGISTRY]);
    host.write(path, settings.to_string());
}

/// Runs updates and jobs side by side, and reboots a host meanwhile. The first host never reboots.
/// Returns the output of each script that has failed, so that a long run still gives its figures.
fn run_round(site: &mut Site, round: u64) -> Vec<String> {
    let versions = format!("$(seq {} {})", (round - 1) * UPDATES + 1, round * UPDATES);
    let rebooted = if round.is_multiple_of(2) { 1 } else { 2 };
    let before = site.hosts[rebooted].log("agent").len();
    let mut scripts = Vec::new();
    for stack in STACKS {
        push_images(&site.laptop, stack, &versions);
        scripts.push(start_updates(&site.hosts[0], stack, &versions));
    }
    // Half of the runs are removed by their commands, and the others once they are too many.
    for lane in 0..6 {
        let options = format!("--node h{} --stack {}", lane % 3 + 1, if lane < 3 { "kept" } else { "once --rm" });
        scripts.push(start_runs(&site.hosts[0], &options, (lane..RUNS).step_by(6).count()));
    }

    // A reboot at once would always hit a host at rest.
    let began = Instant::now();
    until("work on the host", 2 * TIMEOUT, || {
        let is_busy = site.hosts[rebooted].log("agent")[before..].matches("once/").count() >= 10;
        if is_busy || began.elapsed() > TIMEOUT { Ok(()) } else { Err("too few job runs".to_owned()) }
    });
    if round % 4 < 2 || Init::from_env() == Init::Script {
        site.cut_power(rebooted);
    } else {
        site.hosts[rebooted].shut_down();
    }
    site.boot(rebooted);
    site.wait_for_engines();

    let mut failures = Vec::new();
    for script in scripts {
        let output = script.wait_with_output().expect("its end");
        if !output.status.success() {
            failures.push(format!("{}\n{}", text(&output.stderr), describe(&site.hosts[0], "dunlin ps")));
        }
    }
    failures
}

/// Pushes images that each have a layer of their own, of 1 MiB.
fn push_images(laptop: &Machine, stack: &str, versions: &str) {
    laptop.sh(&format!(
        "for version in {versions}; do
           head -c 1M /dev/urandom >data; tar -cf top.tar data
           skopeo --insecure-policy copy --quiet --dest-tls-verify=false \
             tarball:busybox.tar.gz:top.tar docker://{REGISTRY}/{stack}:$version
         done"
    ));
}

fn start_updates(host: &Machine, stack: &str, versions: &str) -> Child {
    let port = 8_000 + STACKS.iter().position(|other| *other == stack).expect("a stack");
    let compose = format!(
        "services:
  web:
    image: {REGISTRY}/{stack}:${{VERSION}}
    command: httpd -f
    stop_signal: KILL
    ports: ['{port}:80']
    volumes: [/cache]
    configs: [version]
    deploy: {{mode: global, update_config: {{parallelism: 0, monitor: 0s}}}}
    x-dunlin: {{http: {{host: {stack}.internal, port: 80}}}}
configs: {{version: {{content: '${{VERSION}}'}}}}"
    );
    host.write(&format!("/root/{stack}/compose.yaml"), compose);
    let deploy = "retry env VERSION=$version dunlin deploy --wait --timeout 240";
    start_script(host, &format!("cd {stack}; for version in {versions}; do {deploy}; done"))
}

fn start_runs(host: &Machine, options: &str, runs: usize) -> Child {
    let run = format!("retry dunlin run {options} --max-time 4m --image busybox -- echo $run");
    start_script(host, &format!("for run in $(seq {runs}); do {run}; done"))
}

fn start_script(host: &Machine, script: &str) -> Child {
    let mut command = host.command("/root", "sh");
    command.args(["-ec", &format!("{RETRY}\n{script}")]).stdout(Stdio::null()).stderr(Stdio::piped());
    command.spawn().expect("nsenter starts")
}
