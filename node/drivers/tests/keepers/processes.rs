//! Tests the exec driver with real processes.

mod descendants;
mod mounts;
mod user;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{
    Adopted, DriverCommand, DriverEvent, Exit, ProbeOutcome, ProbeRequest, StartFailure, StartSpec,
};
use dunlin_drivers::resolvers::Resolvers;
use dunlin_drivers::{Drivers, DriversConfig, LogQuery};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{
    AllocId, Exec, Probe, Protocol, PublishedPort, Reach, ReplicaKey, Resources, ServiceKey, ServiceName, Slot,
    StackName, StopPolicy, Workload,
};
use dunlin_test_host::wait::{until_async, until_true};
use tokio::sync::mpsc;

use crate::host::collect;
use crate::{block_on, has_locked_memory};

/// A timeout far above what any working step needs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The allocation of all tests here. It is unique per process, as its variable and control group are host-wide.
fn alloc() -> AllocId {
    AllocId(0xa110c << 32 | u64::from(std::process::id()))
}

/// The most resident memory that a keeper may use. Every process workload has a keeper.
const KEEPER_KIB: u64 = 2048;

pub(crate) const TESTS: &[(&str, fn())] = &[
    ("exit_codes_and_signals_are_reported", || block_on(exit_codes_and_signals_are_reported())),
    ("stop_sends_signal_then_kills", || block_on(stop_sends_signal_then_kills())),
    ("children_get_the_signal_and_the_grace_period", || {
        block_on(descendants::children_get_the_signal_and_the_grace_period())
    }),
    ("child_that_ignores_the_signal_is_killed_after_the_grace_period", || {
        block_on(descendants::child_that_ignores_the_signal_is_killed_after_the_grace_period())
    }),
    ("directory_of_an_older_release_passes_to_the_replica", || {
        block_on(directory_of_an_older_release_passes_to_the_replica())
    }),
    ("exit_leaves_no_process_or_cgroup", || block_on(exit_leaves_no_process_or_cgroup())),
    ("next_agent_adopts_running_process", || block_on(next_agent_adopts_running_process())),
    ("exit_without_agent_is_reported_at_adoption", || block_on(exit_without_agent_is_reported_at_adoption())),
    ("exit_at_host_shutdown_is_not_success", || block_on(exit_at_host_shutdown_is_not_success())),
    ("workload_is_killed_when_keeper_dies", || block_on(workload_is_killed_when_keeper_dies())),
    ("failed_start_reports_reason", || block_on(failed_start_reports_reason())),
    ("taken_port_fails_before_start", || block_on(taken_port_fails_before_start())),
    ("process_gets_only_its_own_environment", || block_on(process_gets_only_its_own_environment())),
    ("process_behind_nat_gets_local_listen_address", || {
        block_on(process_behind_nat_gets_local_listen_address());
    }),
    ("command_probe_runs_in_process_environment", || block_on(command_probe_runs_in_process_environment())),
    ("process_has_own_resolv_conf", mounts::process_has_own_resolv_conf),
    ("process_runs_as_its_user", || block_on(user::process_runs_as_its_user())),
    ("hanging_probes_do_not_block_others", || block_on(hanging_probes_do_not_block_others())),
    ("probe_without_turn_is_unknown_only_once", || block_on(probe_without_turn_is_unknown_only_once())),
    ("other_node_does_not_adopt_process", || block_on(other_node_does_not_adopt_process())),
    ("adoption_works_with_long_data_path", || block_on(adoption_works_with_long_data_path())),
    ("command_before_adoption_is_queued", || block_on(command_before_adoption_is_queued())),
    ("repeated_and_late_commands_are_safe", || block_on(repeated_and_late_commands_are_safe())),
    ("agent_kills_workload_of_frozen_keeper", || block_on(agent_kills_workload_of_frozen_keeper())),
    ("limits_are_enforced", || block_on(limits_are_enforced())),
    ("keeper_stays_within_memory_budget", || block_on(keeper_stays_within_memory_budget())),
    ("keeper_with_a_lease_locks_its_program", || block_on(keeper_with_a_lease_locks_its_program())),
    ("expired_lease_kills_workload", || block_on(expired_lease_kills_workload())),
    ("expired_lease_kills_without_agent", || block_on(expired_lease_kills_without_agent())),
];

/// One node's drivers, in their own directory.
struct Host {
    drivers: Drivers,
    events: mpsc::Receiver<DriverEvent>,
    dir: PathBuf,
    keeper_dir: Arc<KeeperDir>,
}

/// A temporary directory that stops all of its keepers when dropped, even after a failed test.
struct KeeperDir(tempfile::TempDir);

impl Drop for KeeperDir {
    fn drop(&mut self) {
        let mut open = vec![self.0.path().to_owned()];
        while let Some(dir) = open.pop() {
            for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
                if path.ends_with("started") {
                    let started: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
                    let keeper = &started["keeper"];
                    let pid = keeper["pid"].as_i64().unwrap();
                    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
                    let start = keeper["start"].to_string();
                    if stat.split(' ').any(|field| field == start) {
                        kill(pid, "CONT");
                        kill(pid, "TERM");
                    }
                } else if path.is_dir() {
                    open.push(path);
                }
            }
        }
    }
}

impl Host {
    async fn new() -> Self {
        let keeper_dir = Arc::new(KeeperDir(tempfile::tempdir().unwrap()));
        let mut host = Self::at(keeper_dir.0.path().to_owned(), 2, keeper_dir).await;
        assert_eq!(host.adopted().await, []);
        host
    }

    async fn at(dir: PathBuf, node: u8, keeper_dir: Arc<KeeperDir>) -> Self {
        Self::with_resolvers(Arc::new(Resolvers::new("dunlin.internal")), dir, node, keeper_dir).await
    }

    async fn with_resolvers(resolvers: Arc<Resolvers>, dir: PathBuf, node: u8, keeper_dir: Arc<KeeperDir>) -> Self {
        let (sender, events) = mpsc::channel(64);
        let config = DriversConfig {
            data_dir: dir.clone(),
            cluster: ClusterId([1; 16]),
            node: NodeId([node; 16]),
            keeper: std::env::current_exe().unwrap(),
            gpus: Vec::new(),
            resolvers,
            bind: Ipv4Addr::new(127, 0, 0, 3).into(),
            publish_on: Default::default(),
        };
        Self { drivers: Drivers::start(config, sender).await.unwrap(), events, dir, keeper_dir }
    }

    /// Simulates an agent restart, and runs `meanwhile` while no agent is there.
    async fn restart(self, meanwhile: impl AsyncFnOnce()) -> Self {
        let Self { drivers, events, dir, keeper_dir } = self;
        drop((drivers, events));
        meanwhile().await;
        Self::at(dir, 2, keeper_dir).await
    }

    async fn event(&mut self) -> DriverEvent {
        loop {
            let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await;
            match event.expect("no event in time").expect("drivers ended") {
                DriverEvent::Used { .. } => {}
                event => return event,
            }
        }
    }

    async fn adopted(&mut self) -> Vec<Adopted> {
        match self.event().await {
            DriverEvent::Adopted(list) => list,
            other => panic!("expected Adopted as the first event, got {other:?}"),
        }
    }

    async fn run(&mut self, attempt: u32, script: &str) {
        self.drivers.command(DriverCommand::Start(Box::new(spec(attempt, script))));
        assert_eq!(self.event().await, DriverEvent::Started { alloc: alloc(), attempt, instance: None });
    }

    async fn exit(&mut self, attempt: u32) -> Exit {
        match self.event().await {
            DriverEvent::Exited { alloc: by, attempt: of, exit } if (by, of) == (alloc(), attempt) => exit,
            other => panic!("expected Exited, got {other:?}"),
        }
    }

    fn stop(&self, signal: &str, grace: Duration) {
        let stop = StopPolicy { signal: signal.into(), grace };
        self.drivers.command(DriverCommand::Stop { alloc: alloc(), stop });
    }

    async fn probe(&mut self, token: u64, script: &str, timeout: Duration) -> ProbeOutcome {
        let probe = Probe::Command(["/bin/sh", "-c", script].map(String::from).to_vec());
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let trial = Box::new(ProbeRequest { probe, ports: Vec::new(), address, is_at_container: false, timeout });
        self.drivers.command(DriverCommand::Probe { alloc: alloc(), token, trial });
        match self.event().await {
            DriverEvent::Probed { alloc: by, token: of, outcome } if (by, of) == (alloc(), token) => outcome,
            other => panic!("{other:?}"),
        }
    }

    async fn log(&self, tail: Option<usize>) -> String {
        collect(self.drivers.logs(alloc(), LogQuery { tail, ..LogQuery::default() })).await
    }

    async fn wait_for_log(&self, text: &str) {
        until_true(&format!("{text:?} in the log"), TIMEOUT, async || self.log(None).await.contains(text)).await;
    }

    fn record(&self, attempt: u32, name: &str) -> serde_json::Value {
        let path = self.dir.join(format!("allocs/{}/{attempt}/{name}", alloc()));
        serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
    }

    fn keeper(&self, attempt: u32) -> i32 {
        i32::try_from(self.record(attempt, "started")["keeper"]["pid"].as_i64().unwrap()).unwrap()
    }
}

fn spec(attempt: u32, script: &str) -> StartSpec {
    StartSpec {
        alloc: alloc(),
        attempt,
        second_address: None,
        routed: Vec::new(),
        network_address: None,
        host_ips: Default::default(),
        reuse: Default::default(),
        names: Default::default(),
        labels: BTreeMap::new(),
        check_overrides: None,
        replica: ReplicaKey {
            service: ServiceKey { stack: StackName::new("test").unwrap(), service: ServiceName::new("web").unwrap() },
            slot: Slot::Number(1),
        },
        node: NodeId([2; 16]),
        workload: Workload::Exec(Exec {
            argv: ["/bin/sh", "-c", script].map(String::from).to_vec(),
            working_dir: None,
            user: None,
        }),
        environment: BTreeMap::from([("GREETING".to_owned(), "hello".to_owned())]),
        ports: Vec::new(),
        address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        limits: Resources::default(),
        pids_limit: 0,
        devices: Vec::new(),
        data: BTreeSet::new(),
        mount_points: [].into(),
        memory: [].into(),
        implicit: Default::default(),
        peers: BTreeMap::new(),
        default_variables: BTreeSet::new(),
        stop: StopPolicy { signal: "SIGTERM".into(), grace: Duration::from_secs(5) },
        has_cluster_socket: false,
        may_be_done: false,
        lease: None,
        keeps_lease: false,
        creates_only: false,
    }
}

fn kill(pid: i64, signal: &str) {
    let signal: nix::sys::signal::Signal = format!("SIG{signal}").parse().unwrap();
    let _gone = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.try_into().unwrap()), signal);
}

fn runs(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

/// Parses the process id from a log line of the form `<name> <pid>`.
fn pid_in(log: &str, name: &str) -> String {
    let line = log.lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit(' ').next().unwrap().to_owned()
}

async fn exit_codes_and_signals_are_reported() {
    let mut host = Host::new().await;
    host.run(1, "echo out; echo err >&2; exit 3").await;
    assert_eq!(host.exit(1).await, Exit::Code(3));
    assert_eq!(host.log(None).await, "out\nerr\n");
    host.run(2, "kill -9 $$").await;
    assert_eq!(host.exit(2).await, Exit::Signal(9));
    host.run(3, "echo third").await;
    assert_eq!(host.exit(3).await, Exit::Code(0));
    assert_eq!(host.log(None).await, "out\nerr\nthird\n", "one log over all runs");
    assert_eq!(host.log(Some(1)).await, "third\n");
}

async fn stop_sends_signal_then_kills() {
    let mut host = Host::new().await;
    host.run(1, "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.01; done").await;
    host.wait_for_log("ready").await;
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(15), "a stopped process has not completed");
    assert!(host.log(None).await.contains("bye"));
    host.run(2, "trap '' TERM; echo deaf; while :; do sleep 0.01; done").await;
    host.wait_for_log("deaf").await;
    host.stop("SIGTERM", Duration::from_millis(50));
    assert_eq!(host.exit(2).await, Exit::Signal(9));
    host.run(3, "trap 'exit 7' USR1; echo third; while :; do sleep 0.01; done").await;
    host.wait_for_log("third").await;
    host.stop("USR1", TIMEOUT);
    assert_eq!(host.exit(3).await, Exit::Code(7));
}

async fn exit_leaves_no_process_or_cgroup() {
    let mut host = Host::new().await;
    // A grandchild in its own session that ignores signals and outlives its parents.
    let script = "setsid sh -c 'trap \"\" TERM HUP; echo stray $$; touch deaf; while :; do sleep 0.01; done' & \
                  while [ ! -e deaf ]; do sleep 0.01; done; exit 4";
    host.run(1, script).await;
    assert_eq!(host.exit(1).await, Exit::Code(4));
    let stray = pid_in(&host.log(None).await, "stray");
    assert!(!runs(&stray), "{stray} is still running after the exit was reported");
    let cgroups = host.record(1, "spec")["cgroups"].clone();
    for group in cgroups.as_array().unwrap() {
        assert!(!Path::new(group.as_str().unwrap()).exists(), "{group} is still there");
    }
}

async fn next_agent_adopts_running_process() {
    let mut host = Host::new().await;
    // The script writes one line per file that the test creates, so the test controls when output appears.
    let script = "echo me $$; n=0; while :; do n=$((n+1)); while [ ! -e go$n ]; do sleep 0.01; done; echo line $n; \
                  [ $n = 3 ] && exit 5; done";
    host.run(1, script).await;
    host.wait_for_log("me ").await;
    let work = host.dir.join(format!("allocs/{}/work", alloc()));
    let go = |n: u32| std::fs::write(work.join(format!("go{n}")), "").unwrap();
    go(1);
    host.wait_for_log("line 1").await;
    let pid = pid_in(&host.log(None).await, "me");
    let log = host.dir.join(format!("allocs/{}/log", alloc()));
    let meanwhile = async || {
        go(2);
        until_true("output while no agent is there", TIMEOUT, async || {
            std::fs::read_to_string(&log).unwrap().contains("line 2")
        })
        .await;
    };
    host = host.restart(meanwhile).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit: None }]
    );
    assert!(runs(&pid), "it was not disturbed");
    let mut follower = host.drivers.logs(alloc(), LogQuery { follow: true, ..LogQuery::default() });
    go(3);
    assert_eq!(host.exit(1).await, Exit::Code(5));
    host.drivers.command(DriverCommand::Forget { alloc: alloc() });
    let mut text = String::new();
    while let Some(piece) = tokio::time::timeout(TIMEOUT, follower.recv()).await.expect("following ends with it") {
        text.push_str(std::str::from_utf8(&piece).unwrap());
    }
    assert_eq!(text, format!("me {pid}\nline 1\nline 2\nline 3\n"));
    assert_eq!(host.log(None).await, text, "logs outlive their allocation");
    assert!(!host.dir.join(format!("allocs/{}/1", alloc())).exists() && !work.exists());
}

async fn directory_of_an_older_release_passes_to_the_replica() {
    let mut host = Host::new().await;
    let work = host.dir.join(format!("allocs/{}/work", alloc()));
    std::fs::create_dir_all(&work).unwrap();
    host.run(1, "echo up; until [ -e go ]; do sleep 0.01; done; echo kept > $HOME/file").await;
    host.wait_for_log("up").await;
    assert!(!work.is_symlink());
    host = host.restart(async || {}).await;
    assert_eq!(host.adopted().await.len(), 1);
    std::fs::write(work.join("go"), "").unwrap();
    assert_eq!(host.exit(1).await, Exit::Code(0));
    host.drivers.command(DriverCommand::Forget { alloc: alloc() });
    until_true("the allocation to be forgotten", TIMEOUT, async || !work.exists()).await;
    host.run(2, "cat file").await;
    assert_eq!(host.exit(2).await, Exit::Code(0));
    host.wait_for_log("kept").await;
}

async fn exit_without_agent_is_reported_at_adoption() {
    let mut host = Host::new().await;
    host.run(1, "echo me $$; while [ ! -e go ]; do sleep 0.01; done; exit 6").await;
    host.wait_for_log("me ").await;
    let dir = host.dir.join(format!("allocs/{}", alloc()));
    let meanwhile = async || {
        std::fs::write(dir.join("work/go"), "").unwrap();
        until_true("the exit record", TIMEOUT, async || dir.join("1/exit").exists()).await;
    };
    host = host.restart(meanwhile).await;
    let exit = Some(Exit::Code(6));
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit }]
    );
    host = host.restart(async || {}).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit }],
        "until forgotten"
    );
}

/// At host shutdown, the init system sends SIGTERM to all processes.
async fn exit_at_host_shutdown_is_not_success() {
    let mut host = Host::new().await;
    host.run(1, "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done").await;
    host.wait_for_log("ready").await;
    let keeper = host.keeper(1);
    let record = host.dir.join(format!("allocs/{}/1/exit", alloc()));
    let meanwhile = async || {
        kill(keeper.into(), "TERM");
        until_true("the exit record", TIMEOUT, async || record.exists()).await;
    };
    host = host.restart(meanwhile).await;
    let exit = Some(Exit::Signal(15));
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit }]
    );
}

async fn workload_is_killed_when_keeper_dies() {
    let mut host = Host::new().await;
    let script =
        "setsid sh -c 'echo stray $$; while :; do sleep 0.01; done' & echo me $$; while :; do sleep 0.01; done";
    host.run(1, script).await;
    host.wait_for_log("me ").await;
    host.wait_for_log("stray ").await;
    let log = host.log(None).await;
    kill(host.keeper(1).into(), "KILL");
    assert_eq!(host.exit(1).await, Exit::Lost);
    assert!(!runs(&pid_in(&log, "me")) && !runs(&pid_in(&log, "stray")));
    // Kill the keeper again, this time while no agent is running.
    host.run(2, "echo second $$; while :; do sleep 0.01; done").await;
    host.wait_for_log("second ").await;
    let second = pid_in(&host.log(None).await, "second");
    let keeper = host.keeper(2);
    host = host.restart(async || kill(keeper.into(), "KILL")).await;
    let adopted = host.adopted().await;
    match adopted.as_slice() {
        // Adopted just as the keeper was dying, so the exit is reported later.
        [Adopted { attempt: 2, exit: None, .. }] => assert_eq!(host.exit(2).await, Exit::Lost),
        [Adopted { attempt: 2, exit: Some(Exit::Lost), .. }] => {}
        other => panic!("{other:?}"),
    }
    assert!(!runs(&second));
}

async fn failed_start_reports_reason() {
    let mut host = Host::new().await;
    let mut missing = spec(1, "");
    missing.workload = Workload::Exec(Exec { argv: vec!["no-such-program".into()], working_dir: None, user: None });
    let mut nowhere = spec(2, "true");
    nowhere.workload =
        Workload::Exec(Exec { argv: vec!["/bin/true".into()], working_dir: Some("/no/such/dir".into()), user: None });
    let mut unlawful = spec(3, "true");
    unlawful.workload = Workload::Exec(Exec { argv: vec!["/etc/passwd".into()], working_dir: None, user: None });
    let cases =
        [(missing, "no program \"no-such-program\""), (nowhere, "no working directory"), (unlawful, "chmod +x")];
    for (spec, text) in cases {
        host.drivers.command(DriverCommand::Start(Box::new(spec)));
        match host.event().await {
            DriverEvent::StartFailed { failure: StartFailure::Other(output), .. } => {
                assert!(output.contains(text), "{output}")
            }
            other => panic!("{other:?}"),
        }
    }
    host.run(4, "exit 0").await;
    assert_eq!(host.exit(4).await, Exit::Code(0));
}

fn port(outer: u16) -> PublishedPort {
    PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: outer, outer, reach: Reach::Cluster }
}

async fn taken_port_fails_before_start() {
    let mut host = Host::new().await;
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let number = taken.local_addr().unwrap().port();
    let mut with_port = spec(1, "echo started");
    with_port.ports = vec![port(number)];
    host.drivers.command(DriverCommand::Start(Box::new(with_port)));
    let name = std::fs::read_to_string("/proc/self/comm").unwrap().trim().to_owned();
    let holder = dunlin_gossip::model::PortHolder::Process { name, pid: std::process::id() };
    let failure = StartFailure::PortTaken(number, Some(holder));
    assert_eq!(host.event().await, DriverEvent::StartFailed { alloc: alloc(), attempt: 1, failure });
    assert_eq!(host.log(None).await, "");
}

async fn process_gets_only_its_own_environment() {
    let mut host = Host::new().await;
    host.run(1, "env; pwd; ls -l /proc/self/fd").await;
    assert_eq!(host.exit(1).await, Exit::Code(0));
    let log = host.log(None).await;
    let work = host.dir.join("allocs/replicas/test+web.1").display().to_string();
    for expected in ["GREETING=hello", &format!("HOME={work}"), &format!("DUNLIN_ALLOC={}", alloc()), &work] {
        assert!(log.lines().any(|line| line == expected), "{expected} in {log}");
    }
    assert!(!log.contains("CARGO"), "the agent's environment is not inherited: {log}");
    let open: Vec<&str> = log.lines().filter(|line| line.contains(" -> ")).collect();
    assert_eq!(open.len(), 4, "input, output, errors and ls' own directory: {open:?}");
}

async fn process_behind_nat_gets_local_listen_address() {
    let mut host = Host::new().await;
    // The first is a documentation address (RFC 5737), so no interface has it.
    for (attempt, (reached, expected)) in (1..).zip([("192.0.2.1", "127.0.0.3"), ("127.0.0.1", "127.0.0.1")]) {
        let mut spec = spec(attempt, "echo to $DUNLIN_ADDRESS.");
        spec.address = reached.parse().unwrap();
        spec.environment.insert("DUNLIN_ADDRESS".into(), reached.into());
        host.drivers.command(DriverCommand::Start(Box::new(spec)));
        assert_eq!(host.event().await, DriverEvent::Started { alloc: alloc(), attempt, instance: None });
        assert_eq!(host.exit(attempt).await, Exit::Code(0));
        host.wait_for_log(&format!("to {expected}.")).await;
    }
}

async fn hanging_probes_do_not_block_others() {
    let mut host = Host::new().await;
    // This listener accepts connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let outer = silent.local_addr().unwrap().port();
    let port =
        PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: outer, outer, reach: Reach::Cluster };
    let ask = |token, probe, timeout| {
        let ports = vec![port.clone()];
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let trial = Box::new(ProbeRequest { probe, ports, address, is_at_container: false, timeout });
        host.drivers.command(DriverCommand::Probe { alloc: alloc(), token, trial });
    };
    for token in 1..=64 {
        ask(token, Probe::Http { port: "http".into(), path: "/".into() }, TIMEOUT);
    }
    let _open: Vec<_> = (1..=64).map(|_| silent.accept().unwrap()).collect();
    ask(99, Probe::Tcp { port: "http".into() }, TIMEOUT / 2);
    let passed = DriverEvent::Probed { alloc: alloc(), token: 99, outcome: ProbeOutcome::Passed };
    assert_eq!(host.event().await, passed);
}

async fn probe_without_turn_is_unknown_only_once() {
    let mut host = Host::new().await;
    host.run(1, "exec sleep 600").await;
    for token in 1..=64 {
        let probe = Probe::Command(["/bin/sh", "-c", "echo >> turns; exec sleep 60"].map(String::from).to_vec());
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let timeout = 2 * TIMEOUT;
        let trial = Box::new(ProbeRequest { probe, ports: Vec::new(), address, is_at_container: false, timeout });
        host.drivers.command(DriverCommand::Probe { alloc: alloc(), token, trial });
    }
    let turns = host.dir.join(format!("allocs/{}/work/turns", alloc()));
    until_true("all turns to be taken", TIMEOUT, async || std::fs::read(&turns).is_ok_and(|all| all.len() == 64)).await;

    assert_eq!(host.probe(99, "true", Duration::from_millis(50)).await, ProbeOutcome::Unknown);
    assert_eq!(host.probe(100, "true", TIMEOUT / 2).await, ProbeOutcome::Passed, "the next probe needs no turn");
    host.stop("KILL", TIMEOUT);
    host.exit(1).await;
}

async fn command_probe_runs_in_process_environment() {
    let mut host = Host::new().await;
    host.run(1, "touch here; echo ready; while :; do sleep 0.01; done").await;
    host.wait_for_log("ready").await;
    assert_eq!(host.probe(1, "test -e here && test $GREETING = hello", TIMEOUT).await, ProbeOutcome::Passed);
    let sad = ProbeOutcome::Failed("the command exited with code 2: not well".into());
    assert_eq!(host.probe(2, "echo fine; echo not well >&2; exit 2", TIMEOUT).await, sad);
    let mut slow = ProbeOutcome::Unknown;
    // On a busy machine, the probe may begin too late to count.
    for _ in 0..20 {
        slow = host.probe(3, "echo $$ > pid; sleep 60", Duration::from_millis(200)).await;
        if slow != ProbeOutcome::Unknown {
            break;
        }
    }
    assert_matches!(&slow, ProbeOutcome::Failed(text) if text.contains("no answer within"));
    let pid = std::fs::read_to_string(host.dir.join(format!("allocs/{}/work/pid", alloc()))).unwrap();
    until_true("the end of the probe", TIMEOUT, async || !runs(pid.trim())).await;
}

async fn other_node_does_not_adopt_process() {
    let mut host = Host::new().await;
    host.run(1, "echo me $$; while :; do sleep 0.01; done").await;
    host.wait_for_log("me ").await;
    let pid = pid_in(&host.log(None).await, "me");
    let mut stranger = Host::at(host.dir.clone(), 3, Arc::clone(&host.keeper_dir)).await;
    assert_eq!(stranger.adopted().await, []);
    assert!(runs(&pid));
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}

async fn adoption_works_with_long_data_path() {
    let keeper_dir = Arc::new(KeeperDir(tempfile::tempdir().unwrap()));
    let dir = keeper_dir.0.path().join("d".repeat(100)).join("e".repeat(100));
    let mut host = Host::at(dir, 2, keeper_dir).await;
    assert_eq!(host.adopted().await, []);
    host.run(1, "while :; do sleep 0.01; done").await;
    host = host.restart(async || {}).await;
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit: None }]
    );
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}

async fn command_before_adoption_is_queued() {
    let mut host = Host::new().await;
    host.run(1, "while :; do sleep 0.01; done").await;
    host = host.restart(async || {}).await;
    // Adoption has only just started, so this stop has to be queued.
    host.stop("KILL", TIMEOUT);
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit: None }]
    );
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}

async fn repeated_and_late_commands_are_safe() {
    let mut host = Host::new().await;
    host.stop("TERM", TIMEOUT);
    let exit = Exit::Lost;
    assert_eq!(host.event().await, DriverEvent::Exited { alloc: alloc(), attempt: 0, exit }, "nothing is running");
    host.run(1, "while :; do sleep 0.01; done").await;
    host.run(1, "is not started again").await;
    host.drivers.command(DriverCommand::Start(Box::new(spec(2, "true"))));
    assert_matches!(host.event().await, DriverEvent::StartFailed { attempt: 2, .. });
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9), "the exit is reported again");
    host.run(2, "while :; do sleep 0.01; done").await;
    host.drivers.command(DriverCommand::Forget { alloc: alloc() });
    assert_eq!(host.exit(2).await, Exit::Signal(9), "forgetting kills the process");
    let dir = host.dir.join(format!("allocs/{}/2", alloc()));
    until_true("its files gone", TIMEOUT, async || !dir.exists()).await;
}

async fn agent_kills_workload_of_frozen_keeper() {
    let mut host = Host::new().await;
    host.run(1, "echo me $$; while :; do sleep 0.01; done").await;
    host.wait_for_log("me ").await;
    let pid = pid_in(&host.log(None).await, "me");
    kill(host.keeper(1).into(), "STOP");
    host.stop("TERM", Duration::from_millis(10));
    assert_eq!(host.exit(1).await, Exit::Lost);
    assert!(!runs(&pid));
}

async fn limits_are_enforced() {
    let mut host = Host::new().await;
    // A shell that doubles a string until it is killed.
    let mut greedy = spec(1, "x=0123456789abcdef; while [ ${#x} -lt 300000000 ]; do x=$x$x; done; echo had it all");
    greedy.limits = Resources { cpu_milli: 500, memory_bytes: 32 << 20 };
    host.drivers.command(DriverCommand::Start(Box::new(greedy)));
    assert_matches!(host.event().await, DriverEvent::Started { .. });
    if host.record(1, "spec")["cgroups"] == serde_json::json!([]) {
        dunlin_test_host::skip_test("limits_are_enforced", "no control group can be made here (not root?)");
        host.stop("KILL", TIMEOUT);
        host.exit(1).await;
        return;
    }
    assert_eq!(host.exit(1).await, Exit::OutOfMemory, "{}", host.log(None).await);
}

async fn keeper_stays_within_memory_budget() {
    let mut host = Host::new().await;
    host.run(1, "while :; do sleep 0.1; done").await;
    let path = format!("/proc/{}/status", host.keeper(1));
    let resident = || {
        let status = std::fs::read_to_string(&path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
    };
    // The keeper reports the start first and releases memory afterwards.
    until_true("a small keeper", TIMEOUT, async || resident() <= KEEPER_KIB).await;
    println!("a keeper has {} KiB resident", resident());
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}

/// A workload that ignores SIGTERM, with a child that does too. Neither exits by itself.
const IGNORES_SIGTERM: &str = "trap '' TERM; setsid sh -c 'trap \"\" TERM; echo stray $$; while :; do sleep 0.01; done' & \
                        echo me $$; while :; do sleep 0.01; done";

fn leased(attempt: u32, lease: Duration) -> (StartSpec, dunlin_gossip::time::Instant) {
    let until = dunlin_host::clock::now() + lease;
    (StartSpec { lease: Some(until), ..spec(attempt, IGNORES_SIGTERM) }, until)
}

async fn keeper_with_a_lease_locks_its_program() {
    let mut host = Host::new().await;
    let (start, _) = leased(1, Duration::from_hours(1));
    host.drivers.command(DriverCommand::Start(Box::new(start)));
    assert_matches!(host.event().await, DriverEvent::Started { .. });
    let keeper = host.keeper(1);
    until_true("locked memory", TIMEOUT, async || has_locked_memory(keeper)).await;
    host.stop("KILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Signal(9));
}

async fn expired_lease_kills_workload() {
    let mut host = Host::new().await;
    let (start, _) = leased(1, Duration::from_secs(2));
    let until = dunlin_host::clock::now() + Duration::from_secs(4);
    host.drivers.command(DriverCommand::Start(Box::new(start)));
    assert_matches!(host.event().await, DriverEvent::Started { .. });
    host.wait_for_log("stray ").await;
    let log = host.log(None).await;
    host.drivers.command(DriverCommand::Extend { alloc: alloc(), until, group: None });
    host.drivers.command(DriverCommand::Extend { alloc: alloc(), until: until - Duration::from_secs(3), group: None });
    assert_eq!(host.exit(1).await, Exit::Signal(9));
    assert!(dunlin_host::clock::now() >= until, "the later expiry wins");
    assert!(!runs(&pid_in(&log, "me")) && !runs(&pid_in(&log, "stray")));
    assert!(host.log(None).await.contains("its lease is over"));
    // A workload whose lease has already expired is not started.
    let (late, _) = leased(2, Duration::ZERO);
    host.drivers.command(DriverCommand::Start(Box::new(late)));
    match host.event().await {
        DriverEvent::StartFailed { failure: StartFailure::Other(text), .. } => {
            assert!(text.contains("lease was over"), "{text}");
        }
        other => panic!("not a failure: {other:?}"),
    }
}

async fn expired_lease_kills_without_agent() {
    let mut host = Host::new().await;
    let (start, until) = leased(1, Duration::from_secs(2));
    host.drivers.command(DriverCommand::Start(Box::new(start)));
    assert_matches!(host.event().await, DriverEvent::Started { .. });
    host.wait_for_log("me ").await;
    let pid = pid_in(&host.log(None).await, "me");
    let record = host.dir.join(format!("allocs/{}/1/exit", alloc()));
    host = host.restart(async || until_true("the exit record", TIMEOUT, async || record.exists()).await).await;
    assert!(dunlin_host::clock::now() >= until && !runs(&pid));
    let exit = Some(Exit::Signal(9));
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc: alloc(), attempt: 1, instance: None, network_address: None, exit }]
    );
}
