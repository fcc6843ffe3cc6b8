//! Tests with a real engine that guards kill leased containers, whatever happens to the agent. Without an engine or
//! `busybox-static`, each test reports a skip.

use std::fs::File;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dunlin_core::contract::{DriverCommand, DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_gossip::model::{ContainerOption, GroupId, HostPath, Mount, MountSource, Workload};
use dunlin_host::clock;
use dunlin_test_host::engine::docker;
use dunlin_test_host::wait::until_true;

use crate::host::{ENGINE, Host, TIMEOUT, image};
use crate::proxy::EngineProxy;
use crate::{block_on, has_locked_memory};

const HOUR: Duration = Duration::from_secs(3_600);
/// A workload that ignores SIGTERM, with a child that does too.
const IGNORES_SIGTERM: &str = "trap '' TERM; (while :; do sleep 0.05; done) & while :; do sleep 0.05; done";

pub(crate) const TESTS: &[(&str, fn())] = &[
    ("expired_lease_kills_container_without_agent", || block_on(expired_lease_kills_container_without_agent())),
    ("container_is_killed_when_guard_dies", || block_on(container_is_killed_when_guard_dies())),
    ("running_container_gets_and_loses_a_guard", || block_on(running_container_gets_and_loses_a_guard())),
    ("restart_keeps_the_guard_and_ends_no_pause", || block_on(restart_keeps_the_guard_and_ends_no_pause())),
    ("exit_behind_the_fence_counts_after_a_resume", || block_on(exit_behind_the_fence_counts_after_a_resume())),
    ("exit_behind_the_fence_is_a_kill_after_a_stop", || block_on(exit_behind_the_fence_is_a_kill_after_a_stop())),
    ("container_with_a_socket_in_a_mount_is_frozen", || block_on(container_with_a_socket_in_a_mount_is_frozen())),
    ("ended_container_is_killed_if_a_user_starts_it", || block_on(ended_container_is_killed_if_a_user_starts_it())),
    ("guard_exits_with_its_container", || block_on(guard_exits_with_its_container())),
    ("unguardable_container_does_not_run", || block_on(unguardable_container_does_not_run())),
    ("leased_container_is_killed_if_adoption_finds_no_engine", || {
        block_on(leased_container_is_killed_if_adoption_finds_no_engine());
    }),
    ("lease_is_extended_while_engine_hangs", || {
        block_on(lease_is_extended_while_engine_hangs());
    }),
    ("lease_label_of_image_is_ignored", || block_on(lease_label_of_image_is_ignored())),
];

/// A host whose containers can have guards.
async fn host(engine: &str) -> Host {
    let mut host = Host::with_engine(engine).await;
    assert_eq!(host.adopted().await, []);
    symlink(std::env::current_exe().unwrap(), host.dir.path().join("keeper")).unwrap();
    host
}

fn leased(host: &Host, attempt: u32, image: &str, script: &str, lease: Duration) -> StartSpec {
    StartSpec { lease: Some(clock::now() + lease), keeps_lease: true, ..host.spec(attempt, image, script) }
}

/// The process ids of the guards of a data directory.
fn guards(dir: &Path) -> Vec<String> {
    let is_guard = |pid: &String| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        line.contains("--guard") && line.contains(&*dir.to_string_lossy())
    };
    let processes =
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    processes.filter(is_guard).collect()
}

async fn no_guards(dir: &Path) {
    until_true("no guard to be left", TIMEOUT, async || guards(dir).is_empty()).await;
}

async fn kill_guards(dir: &Path) {
    let found = guards(dir);
    assert_eq!(found.len(), 1);
    assert!(Command::new("/bin/kill").arg("-KILL").args(found).status().unwrap().success());
    no_guards(dir).await;
}

async fn expired_lease_kills_container_without_agent() {
    let Some(image) = image("expired_lease_kills_container_without_agent", &[]) else { return };
    let mut host = host(ENGINE).await;
    let start = leased(&host, 1, &image.name, IGNORES_SIGTERM, Duration::from_secs(10));
    let until = start.lease.unwrap() + Duration::from_secs(2);
    host.run(start).await;
    let id = host.containers().remove(0);
    let restarts = docker(&["inspect", "--format", "{{.HostConfig.RestartPolicy.Name}}", &id]).unwrap();
    assert!(["", "no"].contains(&restarts.as_str()), "the engine must not restart it: {restarts}");
    let alloc = host.alloc();
    host.drivers.command(DriverCommand::Extend { alloc, until, group: None });
    host.drivers.command(DriverCommand::Extend { alloc, until: until - Duration::from_secs(5), group: None });
    host = host.restart(async || assert_eq!(docker(&["wait", &id]).unwrap(), "137")).await;
    assert!(clock::now() >= until, "the later expiry wins");
    assert_eq!(host.adopted().await[0].exit, Some(Exit::Code(137)));
    no_guards(host.dir.path()).await;
}

async fn running_container_gets_and_loses_a_guard() {
    let Some(image) = image("running_container_gets_and_loses_a_guard", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(StartSpec { keeps_lease: false, ..leased(&host, 1, &image.name, IGNORES_SIGTERM, HOUR) }).await;
    until_true("a guard in locked memory", TIMEOUT, async || guards(host.dir.path()).iter().any(has_locked_memory))
        .await;
    let alloc = host.alloc();
    host.drivers.command(DriverCommand::Guard { alloc, attempt: 1, until: None });
    no_guards(host.dir.path()).await;
    host = host.restart(async || {}).await;
    assert_eq!(host.adopted().await[0].exit, None, "the next agent leaves it running without a guard");

    host.drivers.command(DriverCommand::Guard {
        alloc,
        attempt: 1,
        until: Some(clock::now() + Duration::from_secs(10)),
    });
    assert_eq!(host.event().await, DriverEvent::Guarded { alloc, attempt: 1, outcome: Ok(true) });
    let paused = DriverEvent::Paused { alloc, attempt: 1, is_paused: true };
    assert_eq!(host.event().await, paused);
    host.drivers.command(DriverCommand::Extend { alloc, until: clock::now() + HOUR, group: None });
    assert_eq!(host.event().await, paused, "an extension ends no pause");

    host.drivers.command(DriverCommand::Guard { alloc, attempt: 1, until: None });
    while host.event().await == paused {}
    assert_eq!(host.exit(1).await, Exit::Code(137), "a guard that is dismissed in a pause kills");
}

async fn wait_until_stopped(id: &str) {
    let is_stopped = async || docker(&["inspect", "--format", "{{.State.Running}}", id]).unwrap() == "false";
    until_true("the container to be killed", TIMEOUT, is_stopped).await;
}

async fn restart_keeps_the_guard_and_ends_no_pause() {
    let Some(image) = image("restart_keeps_the_guard_and_ends_no_pause", &[]) else { return };
    let mut host = host(ENGINE).await;
    let spec = leased(&host, 1, &image.name, IGNORES_SIGTERM, Duration::from_secs(15));
    host.run(StartSpec { keeps_lease: false, ..spec }).await;
    let id = host.containers().remove(0);

    let restarted = id.clone();
    tokio::task::spawn_blocking(move || docker(&["restart", "--time", "0", &restarted])).await.unwrap().unwrap();
    assert_eq!(host.event().await, DriverEvent::Paused { alloc: host.alloc(), attempt: 1, is_paused: true });

    let without_agent = async || {
        let _may_be_killed_in_its_start = docker(&["restart", "--time", "0", &id]);
        wait_until_stopped(&id).await;
    };
    host = host.restart(without_agent).await;
    no_guards(host.dir.path()).await;
}

/// Exits with 0 once its file `/end` exists.
const WAITS_FOR_FILE: &str = "until [ -e /end ]; do sleep 0.05; done";

/// Starts a container that may be fenced, and returns its id once the lease has expired.
async fn run_until_paused(host: &mut Host, spec: StartSpec) -> String {
    host.run(StartSpec { may_be_done: true, ..spec }).await;
    let alloc = host.alloc();
    let until = clock::now() + Duration::from_secs(8);
    host.drivers.command(DriverCommand::Guard { alloc, attempt: 1, until: Some(until) });
    host.drivers.command(DriverCommand::Extend { alloc, until, group: Some(GroupId(7)) });
    assert_eq!(host.event().await, DriverEvent::Guarded { alloc, attempt: 1, outcome: Ok(true) });
    assert_eq!(host.event().await, DriverEvent::Paused { alloc, attempt: 1, is_paused: true });
    host.containers().remove(0)
}

/// Lets a fenced container exit while no agent runs. Returns once the next agent has reported its pause.
async fn exit_behind_the_fence(image: &str) -> Host {
    let mut host = host(ENGINE).await;
    let spec = host.spec(1, image, WAITS_FOR_FILE);
    let id = run_until_paused(&mut host, spec).await;
    let without_agent = async || {
        // The command dies with the container.
        let _may_be_killed = docker(&["exec", &id, "sh", "-c", ": >/end"]);
        wait_until_stopped(&id).await;
    };
    host = host.restart(without_agent).await;
    assert_eq!(host.adopted().await[0].exit, None);
    // The second report comes after the driver has seen the exit.
    for _ in 0..2 {
        assert_eq!(host.event().await, DriverEvent::Paused { alloc: host.alloc(), attempt: 1, is_paused: true });
    }
    host
}

async fn exit_behind_the_fence_counts_after_a_resume() {
    let Some(image) = image("exit_behind_the_fence_counts_after_a_resume", &[]) else { return };
    let mut host = exit_behind_the_fence(&image.name).await;
    let alloc = host.alloc();
    // The core answers each report of a pause.
    loop {
        host.drivers.command(DriverCommand::Resume { alloc, attempt: 1, until: clock::now() + HOUR });
        if host.event().await == (DriverEvent::Paused { alloc, attempt: 1, is_paused: false }) {
            break;
        }
    }
    assert_eq!(host.exit(1).await, Exit::Code(0));
    no_guards(host.dir.path()).await;
}

async fn exit_behind_the_fence_is_a_kill_after_a_stop() {
    let Some(image) = image("exit_behind_the_fence_is_a_kill_after_a_stop", &[]) else { return };
    let mut host = exit_behind_the_fence(&image.name).await;
    host.stop("SIGTERM", TIMEOUT);
    let exit = loop {
        if let DriverEvent::Exited { exit, .. } = host.event().await {
            break exit;
        }
    };
    assert!(exit.is_kill(), "{exit:?}");
    no_guards(host.dir.path()).await;
}

async fn container_with_a_socket_in_a_mount_is_frozen() {
    let Some(image) = image("container_with_a_socket_in_a_mount_is_frozen", &[]) else { return };
    let mut host = host(ENGINE).await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("run")).unwrap();
    let _server = UnixListener::bind(folder.path().join("run/app.sock")).unwrap();
    let mut spec = host.spec(1, &image.name, WAITS_FOR_FILE);
    let source = MountSource::Host(HostPath { path: folder.path().display().to_string(), ..HostPath::default() });
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options =
        vec![ContainerOption::Mounts(vec![Mount { target: "/my data".into(), read_only: true, source }])];
    let id = run_until_paused(&mut host, spec).await;

    let pid = docker(&["inspect", "--format", "{{.State.Pid}}", &id]).unwrap().parse().unwrap();
    assert!(dunlin_data::ControlGroup::find(pid, &id).unwrap().is_freeze_requested().unwrap());
    host.stop("SIGKILL", TIMEOUT);
    no_guards(host.dir.path()).await;
}

async fn ended_container_is_killed_if_a_user_starts_it() {
    let Some(image) = image("ended_container_is_killed_if_a_user_starts_it", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(StartSpec { keeps_lease: false, ..leased(&host, 1, &image.name, IGNORES_SIGTERM, HOUR) }).await;
    let id = host.containers().remove(0);
    host.stop("SIGKILL", TIMEOUT);
    host.exit(1).await;
    no_guards(host.dir.path()).await;

    docker(&["start", &id]).unwrap();
    wait_until_stopped(&id).await;

    host = host.restart(async || {}).await;
    host.adopted().await;
    docker(&["start", &id]).unwrap();
    wait_until_stopped(&id).await;

    host = host.restart(async || drop(docker(&["start", &id]).unwrap())).await;
    if host.adopted().await[0].exit.is_none() {
        assert_eq!(host.exit(1).await, Exit::Code(137), "it was started while no agent ran");
    }

    let script = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    // Another command needs another container. The first is set aside, because it has a file.
    docker(&["cp", "/etc/hostname", &format!("{id}:/file")]).unwrap();
    host.run(leased(&host, 2, &image.name, script, HOUR)).await;
    host.wait_for_log("ready").await;
    docker(&["start", &id]).unwrap();
    wait_until_stopped(&id).await;
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(2).await, Exit::Code(7), "the next run is left alone");
    no_guards(host.dir.path()).await;
}

async fn container_is_killed_when_guard_dies() {
    let Some(image) = image("container_is_killed_when_guard_dies", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(leased(&host, 1, &image.name, IGNORES_SIGTERM, HOUR)).await;
    kill_guards(host.dir.path()).await;
    assert_eq!(host.exit(1).await, Exit::Code(137), "killed by the running agent");

    host.run(leased(&host, 2, &image.name, IGNORES_SIGTERM, HOUR)).await;
    let dir = host.dir.path().to_owned();
    let before = host.containers();
    host = host.restart(async || {}).await;
    assert_eq!(host.adopted().await[0].exit, None);
    assert_eq!((host.containers(), guards(&dir).len()), (before, 1), "a guarded container keeps running");
    host = host.restart(async || kill_guards(&dir).await).await;
    // The previous agent may already have killed the container.
    let exit = match host.adopted().await[0].exit {
        Some(exit) => exit,
        None => host.exit(2).await,
    };
    assert_eq!(exit, Exit::Code(137), "killed by the next agent");
}

async fn guard_exits_with_its_container() {
    let Some(image) = image("guard_exits_with_its_container", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(leased(&host, 1, &image.name, "exit 3", HOUR)).await;
    assert_eq!(host.exit(1).await, Exit::Code(3));
    no_guards(host.dir.path()).await;
    host.run(leased(&host, 2, &image.name, IGNORES_SIGTERM, HOUR)).await;
    host.stop("SIGKILL", TIMEOUT);
    assert_eq!(host.exit(2).await, Exit::Code(137));
    no_guards(host.dir.path()).await;
    assert_eq!(std::fs::read_dir(host.dir.path().join("guards")).unwrap().count(), 0, "no guard directory is left");
}

async fn unguardable_container_does_not_run() {
    let Some(image) = image("unguardable_container_does_not_run", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.start(leased(&host, 1, &image.name, IGNORES_SIGTERM, Duration::ZERO));
    refused(&mut host, "its lease was over before it could start").await;

    // A mock guard that reports a status but never sees the container, as if the engine were on another machine.
    let keeper = host.dir.path().join("keeper");
    std::fs::remove_file(&keeper).unwrap();
    let nothing = "\\000".repeat(21);
    let script =
        format!("#!/bin/sh\nprintf '\\001\\000\\000\\000\\026\\001{nothing}'\nexec head -c 1 <&1 >/dev/null\n");
    std::fs::write(&keeper, script).unwrap();
    std::fs::set_permissions(&keeper, PermissionsExt::from_mode(0o700)).unwrap();
    host.start(leased(&host, 2, &image.name, IGNORES_SIGTERM, HOUR));
    refused(&mut host, "partition: majority needs an agent that can kill").await;
}

async fn refused(host: &mut Host, why: &str) {
    match host.failure().await {
        StartFailure::Other(text) => assert!(text.contains(why), "{text}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(host.containers(), [""; 0]);
}

async fn leased_container_is_killed_if_adoption_finds_no_engine() {
    let Some(image) = image("leased_container_is_killed_if_adoption_finds_no_engine", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = host(&proxy.address()).await;
    host.run(leased(&host, 1, &image.name, IGNORES_SIGTERM, HOUR)).await;
    let main = docker(&["inspect", "--format", "{{.State.Pid}}", &host.containers()[0]]).unwrap();
    let runs = || {
        let stat = std::fs::read_to_string(format!("/proc/{main}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z ") && !stat.contains(") X "))
    };
    assert!(runs());
    host = host.restart(async || proxy.close()).await;
    assert_eq!(host.adopted().await, [], "the engine is down");
    assert!(!runs(), "another node may start it now");
    no_guards(host.dir.path()).await;
}

async fn lease_is_extended_while_engine_hangs() {
    let Some(image) = image("lease_is_extended_while_engine_hangs", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = host(&proxy.address()).await;
    let alloc = host.alloc();
    let until = clock::now() + HOUR;
    proxy.hang(true);
    host.start(leased(&host, 1, &image.name, IGNORES_SIGTERM, Duration::ZERO));
    host.drivers.command(DriverCommand::Extend { alloc, until, group: None });
    proxy.hang(false);
    assert_eq!(host.event().await, DriverEvent::Started { alloc, attempt: 1, instance: None }, "its lease is not over");

    let guard = host.dir.path().join("guards").join(&host.containers()[0]);
    let later = until + HOUR;
    proxy.hang(true);
    host.stop("SIGTERM", TIMEOUT);
    host.drivers.command(DriverCommand::Extend { alloc, until: later, group: None });
    // Shorter than the 30 s timeout of an engine call.
    let patience = Duration::from_secs(20);
    until_true("its guard to hear of it", patience, async || lease(&guard) == later.as_nanos()).await;
    proxy.hang(false);
    host.stop("SIGKILL", Duration::ZERO);
    assert_eq!(host.exit(1).await, Exit::Code(137));
}

/// Reads a guard's lease expiry, which is the last field of its first status frame.
fn lease(guard: &Path) -> u64 {
    // The full path may not fit into a socket address.
    let dir = File::open(guard).unwrap();
    let mut guard = UnixStream::connect(format!("/proc/self/fd/{}/ctl", dir.as_raw_fd())).unwrap();
    let mut word = [0; 27];
    guard.read_exact(&mut word).unwrap();
    u64::from_be_bytes(*word.last_chunk().unwrap())
}

async fn lease_label_of_image_is_ignored() {
    let Some(image) = image("lease_label_of_image_is_ignored", &["LABEL dunlin.lease=majority"]) else { return };
    let mut host = host(ENGINE).await;
    let script = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    host.run(host.spec(1, &image.name, script)).await;
    host.wait_for_log("ready").await;
    host = host.restart(async || {}).await;
    assert_eq!(host.adopted().await[0].exit, None);
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(7), "it was not killed for lack of a guard");
}
