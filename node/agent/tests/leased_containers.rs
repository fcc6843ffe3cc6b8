//! Containers under a lease, with a real engine: their guards end them, whatever becomes of the agent. As with the exec driver the
//! test program is its own keeper, hence its own `main`. Without an engine or `busybox-static` each test names what it left out.

#[allow(dead_code, reason = "the other tests of containers need the rest")]
#[path = "docker_driver/host.rs"]
mod host;
#[path = "docker_driver/way.rs"]
mod way;

use std::fs::File;
use std::future::Future;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use dunlin_agent::host::clock;
use dunlin_core::contract::{DriverCommand, DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_test_host::engine::docker;
use dunlin_test_host::wait::until_true;

use host::{ENGINE, Host, PATIENCE, image};
use way::Way;

const HOUR: Duration = Duration::from_secs(3_600);
/// What runs on, whatever it is told, and so does what it started.
const STUBBORN: &str = "trap '' TERM; (while :; do sleep 0.05; done) & while :; do sleep 0.05; done";

const TESTS: &[(&str, fn())] = &[
    ("a_lease_ends_a_container_without_an_agent", || block_on(a_lease_ends_a_container_without_an_agent())),
    ("a_container_without_its_guard_is_ended", || block_on(a_container_without_its_guard_is_ended())),
    ("a_guard_ends_with_its_container", || block_on(a_guard_ends_with_its_container())),
    ("what_no_guard_could_end_does_not_run", || block_on(what_no_guard_could_end_does_not_run())),
    ("what_an_absent_engine_runs_has_ended_before_the_list", || {
        block_on(what_an_absent_engine_runs_has_ended_before_the_list());
    }),
    ("a_longer_lease_is_heard_while_the_engine_is_slow", || {
        block_on(a_longer_lease_is_heard_while_the_engine_is_slow());
    }),
    ("a_label_of_the_image_is_no_lease", || block_on(a_label_of_the_image_is_no_lease())),
];

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let first = args.next().unwrap_or_default();
    if first == "keep" {
        let code = dunlin_agent::keeper::main(args);
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    // The first that fails ends them all, and says where.
    for (name, test) in TESTS.iter().filter(|(name, _)| first.starts_with('-') || name.contains(&first)) {
        println!("test {name}");
        test();
    }
    ExitCode::SUCCESS
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(test);
}

/// A host whose containers can have guards.
async fn host(engine: &str) -> Host {
    let mut host = Host::with_engine(engine).await;
    assert_eq!(host.adopted().await, []);
    symlink(std::env::current_exe().unwrap(), host.dir.path().join("keeper")).unwrap();
    host
}

fn leased(host: &Host, attempt: u32, image: &str, script: &str, lease: Duration) -> StartSpec {
    StartSpec { lease: Some(clock::now() + lease), ..host.spec(attempt, image, script) }
}

/// The guards below a data directory.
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
    until_true("no guard to be left", PATIENCE, async || guards(dir).is_empty()).await;
}

async fn kill_guards(dir: &Path) {
    let found = guards(dir);
    assert_eq!(found.len(), 1);
    assert!(Command::new("/bin/kill").arg("-KILL").args(found).status().unwrap().success());
    no_guards(dir).await;
}

async fn a_lease_ends_a_container_without_an_agent() {
    let Some(image) = image("a_lease_ends_a_container_without_an_agent", &[]) else { return };
    let mut host = host(ENGINE).await;
    let start = leased(&host, 1, &image.name, STUBBORN, Duration::from_secs(10));
    let until = start.lease.unwrap() + Duration::from_secs(2);
    host.run(start).await;
    let id = host.containers().remove(0);
    let restarts = docker(&["inspect", "--format", "{{.HostConfig.RestartPolicy.Name}}", &id]).unwrap();
    assert!(["", "no"].contains(&restarts.as_str()), "the engine begins nothing again by itself: {restarts}");
    let alloc = host.alloc();
    host.drivers.command(DriverCommand::Extend { alloc, until });
    host.drivers.command(DriverCommand::Extend { alloc, until: until - Duration::from_secs(5) });
    host = host.again(async || assert_eq!(docker(&["wait", &id]).unwrap(), "137")).await;
    assert!(clock::now() >= until, "the later word counts");
    assert_eq!(host.adopted().await[0].exit, Some(Exit::Code(137)));
    no_guards(host.dir.path()).await;
}

async fn a_container_without_its_guard_is_ended() {
    let Some(image) = image("a_container_without_its_guard_is_ended", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(leased(&host, 1, &image.name, STUBBORN, HOUR)).await;
    kill_guards(host.dir.path()).await;
    assert_eq!(host.exit(1).await, Exit::Code(137), "by the agent that is there");

    host.run(leased(&host, 2, &image.name, STUBBORN, HOUR)).await;
    let (dir, before) = (host.dir.path().to_owned(), host.containers());
    host = host.again(async || {}).await;
    assert_eq!(host.adopted().await[0].exit, None);
    assert_eq!((host.containers(), guards(&dir).len()), (before, 1), "with its guard it goes on");
    host = host.again(async || kill_guards(&dir).await).await;
    // The agent before may have seen it, too.
    let exit = match host.adopted().await[0].exit {
        Some(exit) => exit,
        None => host.exit(2).await,
    };
    assert_eq!(exit, Exit::Code(137), "by the agent that comes");
}

async fn a_guard_ends_with_its_container() {
    let Some(image) = image("a_guard_ends_with_its_container", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.run(leased(&host, 1, &image.name, "exit 3", HOUR)).await;
    assert_eq!(host.exit(1).await, Exit::Code(3));
    no_guards(host.dir.path()).await;
    host.run(leased(&host, 2, &image.name, STUBBORN, HOUR)).await;
    host.stop("SIGKILL", PATIENCE);
    assert_eq!(host.exit(2).await, Exit::Code(137));
    no_guards(host.dir.path()).await;
    assert_eq!(std::fs::read_dir(host.dir.path().join("guards")).unwrap().count(), 0, "nor anything of theirs");
}

async fn what_no_guard_could_end_does_not_run() {
    let Some(image) = image("what_no_guard_could_end_does_not_run", &[]) else { return };
    let mut host = host(ENGINE).await;
    host.start(leased(&host, 1, &image.name, STUBBORN, Duration::ZERO));
    refused(&mut host, "its lease was over before it could start").await;

    // A guard that says that it watches, and never sees the container: as if the engine were on another machine.
    let keeper = host.dir.path().join("keeper");
    std::fs::remove_file(&keeper).unwrap();
    let nothing = "\\000".repeat(21);
    let script =
        format!("#!/bin/sh\nprintf '\\001\\000\\000\\000\\026\\001{nothing}'\nexec head -c 1 <&1 >/dev/null\n");
    std::fs::write(&keeper, script).unwrap();
    std::fs::set_permissions(&keeper, PermissionsExt::from_mode(0o700)).unwrap();
    host.start(leased(&host, 2, &image.name, STUBBORN, HOUR));
    refused(&mut host, "partition: majority needs an agent that can kill").await;
}

async fn refused(host: &mut Host, why: &str) {
    match host.failure().await {
        StartFailure::Other(text) => assert!(text.contains(why), "{text}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(host.containers(), [""; 0]);
}

async fn what_an_absent_engine_runs_has_ended_before_the_list() {
    let Some(image) = image("what_an_absent_engine_runs_has_ended_before_the_list", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    way.open();
    let mut host = host(&way.address()).await;
    host.run(leased(&host, 1, &image.name, STUBBORN, HOUR)).await;
    let main = docker(&["inspect", "--format", "{{.State.Pid}}", &host.containers()[0]]).unwrap();
    let runs = || {
        let stat = std::fs::read_to_string(format!("/proc/{main}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z ") && !stat.contains(") X "))
    };
    assert!(runs());
    host = host.again(async || way.close()).await;
    assert_eq!(host.adopted().await, [], "nobody can say");
    assert!(!runs(), "another node may start it now");
    no_guards(host.dir.path()).await;
}

async fn a_longer_lease_is_heard_while_the_engine_is_slow() {
    let Some(image) = image("a_longer_lease_is_heard_while_the_engine_is_slow", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    way.open();
    let mut host = host(&way.address()).await;
    let (alloc, until) = (host.alloc(), clock::now() + HOUR);
    way.hang(true);
    host.start(leased(&host, 1, &image.name, STUBBORN, Duration::ZERO));
    host.drivers.command(DriverCommand::Extend { alloc, until });
    way.hang(false);
    assert_eq!(host.event().await, DriverEvent::Started { alloc, attempt: 1, instance: None }, "its lease is not over");

    let (guard, later) = (host.dir.path().join("guards").join(&host.containers()[0]), until + HOUR);
    way.hang(true);
    host.stop("SIGTERM", PATIENCE);
    host.drivers.command(DriverCommand::Extend { alloc, until: later });
    // Less than the 30 s after which a call to the engine is given up.
    let patience = Duration::from_secs(20);
    until_true("its guard to hear of it", patience, async || lease(&guard) == later.as_nanos()).await;
    way.hang(false);
    host.stop("SIGKILL", Duration::ZERO);
    assert_eq!(host.exit(1).await, Exit::Code(137));
}

/// When a guard ends its container: the last field of the word by which it greets.
fn lease(guard: &Path) -> u64 {
    // The path may be longer than a socket's address can hold.
    let dir = File::open(guard).unwrap();
    let mut guard = UnixStream::connect(format!("/proc/self/fd/{}/ctl", dir.as_raw_fd())).unwrap();
    let mut word = [0; 27];
    guard.read_exact(&mut word).unwrap();
    u64::from_be_bytes(*word.last_chunk().unwrap())
}

async fn a_label_of_the_image_is_no_lease() {
    let Some(image) = image("a_label_of_the_image_is_no_lease", &["LABEL dunlin.lease=majority"]) else { return };
    let mut host = host(ENGINE).await;
    let script = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    host.run(host.spec(1, &image.name, script)).await;
    host.log_has("ready").await;
    host = host.again(async || {}).await;
    assert_eq!(host.adopted().await[0].exit, None);
    host.stop("SIGTERM", PATIENCE);
    assert_eq!(host.exit(1).await, Exit::Code(7), "nobody missed its guard");
}
