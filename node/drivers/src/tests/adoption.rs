//! Tests of adoption at agent startup, when the state of earlier workloads is hard or impossible to find out.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::future::pending;
use std::net::Ipv4Addr;
use std::path::Path;

use dunlin_core::contract::{Exit, StartFailure};
use dunlin_gossip::model::{Image, ReplicaKey, Resources, ServiceKey, ServiceName, Slot, StackName, Workload};
use dunlin_test_host::wait::until_true;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::LogQuery;
use crate::container::calls::CALL_TIMEOUT;
use crate::keeper::record::{self, KeepSpec, SPEC};
use crate::*;

const CLUSTER: ClusterId = ClusterId([1; 16]);
const NODE: NodeId = NodeId([2; 16]);
/// Shorter than the timeout of a single engine call.
const TIMEOUT: Duration = Duration::from_secs(25);
/// A mock engine that ignores this path returns an error instead of hanging.
const NETWORKS: &str = "/networks/";

pub(crate) async fn start(dir: &Path, engine: String) -> (Drivers, mpsc::Receiver<DriverEvent>) {
    let (sender, events) = mpsc::channel(64);
    let config = DriversConfig {
        data_dir: dir.to_owned(),
        cluster: CLUSTER,
        node: NODE,
        keeper: PathBuf::new(),
        gpus: Vec::new(),
        resolvers: Arc::new(Resolvers::new("dunlin.internal")),
        bind: Ipv4Addr::LOCALHOST.into(),
        publish_on: Default::default(),
    };
    (Drivers::start_with_engine(config, engine, sender).await.unwrap(), events)
}

async fn next(events: &mut mpsc::Receiver<DriverEvent>) -> DriverEvent {
    next_within(TIMEOUT, events).await
}

async fn next_within(limit: Duration, events: &mut mpsc::Receiver<DriverEvent>) -> DriverEvent {
    loop {
        let event = tokio::time::timeout(limit, events.recv()).await;
        match event.expect("no event in time").expect("drivers ended") {
            DriverEvent::Used { .. } | DriverEvent::Pulling { .. } | DriverEvent::Inspected { .. } => {}
            event => return event,
        }
    }
}

/// The spec left by a keeper that died before its workload.
fn leftover_spec(dirs: &AllocDirs, alloc: AllocId, group: PathBuf) -> KeepSpec {
    let (cluster, node) = dirs.owner();
    KeepSpec {
        version: 1,
        cluster,
        node,
        alloc: alloc.to_string(),
        attempt: 1,
        replica: "test/web.1".into(),
        argv: Vec::new(),
        working_dir: PathBuf::new(),
        environment: BTreeMap::new(),
        log: PathBuf::new(),
        log_max_bytes: 0,
        cgroups: vec![group],
        cgroups_required: false,
        stop_signal: libc::SIGTERM,
        stop_grace_ms: 0,
        lease: None,
        user: None,
        open_files: None,
    }
}

#[tokio::test]
async fn unkillable_process_does_not_block_adoption() {
    let dir = tempfile::tempdir().unwrap();
    // Unique to this test process, because orphans are searched for on the whole host.
    let alloc = AllocId(u64::from(std::process::id()));
    let dirs = AllocDirs::new(dir.path(), CLUSTER, NODE).unwrap();
    // A plain directory mocks a control group. It lists a process id that does not exist, so killing never empties it.
    let group = dir.path().join("group");
    fs::create_dir(&group).unwrap();
    fs::write(group.join("cgroup.procs"), i32::MAX.to_string()).unwrap();
    record::write(&dirs.make(alloc, 1).unwrap(), SPEC, &leftover_spec(&dirs, alloc, group.clone())).unwrap();

    let (_drivers, mut events) = start(dir.path(), "unix:///nonexistent/docker.sock".to_owned()).await;
    let runs = Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None };
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(vec![runs]));
    fs::remove_file(group.join("cgroup.procs")).unwrap();
    assert_eq!(next(&mut events).await, DriverEvent::Exited { alloc, attempt: 1, exit: Exit::Lost });
}

/// Starts a mock engine with these containers and returns its address. It ignores requests that contain `hangs_on`.
fn engine(dir: &Path, containers: Value, hangs_on: &'static str) -> String {
    let socket = dir.join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let has_failed = Arc::new(AtomicBool::new(false));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, containers.clone(), hangs_on, Arc::clone(&has_failed)));
        }
    });
    format!("unix://{}", socket.display())
}

/// Returns the first event of drivers that use such a mock engine.
async fn adopted(containers: Value, hangs_on: &'static str) -> DriverEvent {
    let dir = tempfile::tempdir().unwrap();
    let (_drivers, mut events) = start(dir.path(), engine(dir.path(), containers, hangs_on)).await;
    next(&mut events).await
}

fn container(id: &str, alloc: AllocId, state: &str) -> Value {
    let labels = json!({"dunlin.alloc": alloc.to_string(), "dunlin.attempt": "1", "dunlin.engine": run_of(id)});
    json!({"Id": id, "State": state, "Labels": labels})
}

/// The run of the engine that created a container.
fn run_of(id: &str) -> &'static str {
    if id.starts_with("old") { "earlier" } else { "this" }
}

/// Answers the one request of a connection.
async fn answer(mut stream: UnixStream, containers: Value, hangs_on: &str, has_failed: Arc<AtomicBool>) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        if !matches!(stream.read_buf(&mut request).await, Ok(1..)) {
            return;
        }
    }
    let request = String::from_utf8(request).unwrap();
    if request.contains(hangs_on) && hangs_on != NETWORKS {
        pending::<()>().await;
    }
    let fails_once = request.contains("/containers/busy1/json") && !has_failed.swap(true, Ordering::Relaxed);
    let (status, body) = if request.contains("/containers/json") {
        ("200 OK", containers.to_string())
    } else if fails_once || request.contains("/containers/bad") || request.contains(hangs_on) {
        ("500 Internal Server Error", json!({"message": "its disk fails"}).to_string())
    } else if request.contains("/logs?") {
        ("200 OK", "a line\n".to_owned())
    } else {
        // One body serves as the engine's version, its network, a container and that container's exit status.
        let status = if containers.to_string().contains("stopped") { "stopped" } else { "exited" };
        let state = json!({"Status": status, "Running": false, "ExitCode": 0, "StartedAt": "2026-03-01T12:00:00Z"});
        let id = request.split("/containers/").nth(1).unwrap_or_default();
        let config = json!({"Labels": {"dunlin.engine": run_of(id)}});
        let all = json!({"ApiVersion": "1.44", "Id": "this", "State": state, "StatusCode": 0, "Config": config});
        ("200 OK", all.to_string())
    };
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
    let _whether_it_waits = stream.write_all((head + &body).as_bytes()).await;
}

#[tokio::test]
async fn engine_that_hangs_on_list_does_not_block_adoption() {
    assert_eq!(adopted(json!([]), "/containers/json").await, DriverEvent::Adopted(Vec::new()));
}

#[tokio::test]
async fn podman_states_map_to_nearest_docker_states() {
    let states = [("c1", "stopped"), ("c2", "running"), ("c3", "initialized"), ("other", "stopped")];
    let listed = (1..).zip(states).map(|(alloc, (id, state))| {
        let mut container = container(id, AllocId(alloc), state);
        container["Labels"]["dunlin.cluster"] = CLUSTER.to_string().into();
        container["Labels"]["dunlin.node"] = if id == "other" { "another".to_owned() } else { NODE.to_string() }.into();
        container
    });
    let DriverEvent::Adopted(all) = adopted(listed.collect(), "/nothing").await else { panic!("no list") };
    let ends: Vec<Option<Exit>> = all.into_iter().map(|adopted| adopted.exit).collect();
    assert_eq!(ends, [Some(Exit::Code(0)), None, Some(Exit::Code(0))]);
}

#[tokio::test]
async fn engine_that_fails_to_report_exits_does_not_block_adoption() {
    // The engine either hangs or returns an error.
    for (ids, hangs_on) in [(["c1", "c2", "c3"], "/containers/c"), (["bad1", "bad2", "bad3"], "/nothing")] {
        // The first container's exit is reported later. For the other two, the engine would wrongly report success.
        assert_eq!(adopted_exits(ids, hangs_on).await, [None, Some(Exit::Lost), Some(Exit::Lost)]);
    }
}

#[tokio::test]
async fn successful_exit_before_host_reboot_is_reported_as_lost() {
    let ends = adopted_exits(["c1", "c2", "c3"], "/nothing").await;
    assert_eq!([ends[0], ends[2]], [Some(Exit::Code(0)), Some(Exit::Lost)]);
}

#[tokio::test]
async fn successful_exit_before_engine_restart_is_reported_as_lost() {
    for (id, exit) in [("c1", Exit::Code(0)), ("old1", Exit::Lost)] {
        assert_eq!(adopted_exits([id, "c2", "c3"], "/nothing").await[0], Some(exit), "it exited before adoption");
        assert_exit_reported(container(id, AllocId(1), "running"), "/nothing", exit).await;
    }
}

#[tokio::test]
async fn successful_exit_is_reported_after_one_failed_inspection() {
    assert_exit_reported(container("busy1", AllocId(1), "running"), "/nothing", Exit::Code(0)).await;
}

#[tokio::test]
async fn exit_of_service_container_is_reported_without_inspection() {
    let mut web = container("c1", AllocId(1), "running");
    web["Labels"]["dunlin.engine"] = "".into();
    assert_exit_reported(web, "/containers/c1/json", Exit::Code(0)).await;
}

/// Asserts that the container of allocation 1 is adopted as running, and then reported with this exit.
async fn assert_exit_reported(container: Value, hangs_on: &'static str, exit: Exit) {
    let dir = tempfile::tempdir().unwrap();
    let alloc = AllocId(1);
    let (_drivers, mut events) = start(dir.path(), engine(dir.path(), json!([container]), hangs_on)).await;
    let runs = Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None };
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(vec![runs]));
    // The check for a restart by hand waits for one call, because the engine answers it only after that start.
    let exited = next_within(CALL_TIMEOUT + TIMEOUT, &mut events).await;
    assert_eq!(exited, DriverEvent::Exited { alloc, attempt: 1, exit });
}

/// Returns the adopted exits of three containers: one exited, one only created, and one exited in an earlier boot.
async fn adopted_exits(ids: [&str; 3], hangs_on: &'static str) -> Vec<Option<Exit>> {
    let states = ["exited", "created", "exited"];
    let made = (1..).zip(ids.into_iter().zip(states)).map(|(alloc, (id, state))| container(id, AllocId(alloc), state));
    let mut containers: Vec<Value> = made.collect();
    let boots = [record::boot_id().unwrap(), record::boot_id().unwrap(), "earlier".to_owned()];
    for (container, boot) in containers.iter_mut().zip(boots) {
        container["Labels"]["dunlin.boot"] = boot.into();
    }
    match adopted(containers.into(), hangs_on).await {
        DriverEvent::Adopted(all) => all.into_iter().map(|adopted| adopted.exit).collect(),
        other => panic!("expected Adopted as the first event, got {other:?}"),
    }
}

/// The first attempt of a container of the service `t/sum`.
pub(crate) fn container_spec(alloc: AllocId) -> StartSpec {
    let service = ServiceKey { stack: StackName::new("t").unwrap(), service: ServiceName::new("sum").unwrap() };
    StartSpec {
        alloc,
        attempt: 1,
        replica: ReplicaKey { service, slot: Slot::Number(1) },
        node: NODE,
        workload: Workload::Docker(Image {
            image: "sum".into(),
            entrypoint: None,
            command: None,
            working_dir: None,
            options: Vec::new(),
        }),
        reuse: Default::default(),
        names: Default::default(),
        labels: BTreeMap::new(),
        check_overrides: None,
        environment: BTreeMap::new(),
        ports: Vec::new(),
        address: Ipv4Addr::LOCALHOST.into(),
        second_address: None,
        routed: Vec::new(),
        network_address: None,
        host_ips: Default::default(),
        limits: Resources::default(),
        pids_limit: 0,
        devices: Vec::new(),
        data: BTreeSet::new(),
        mount_points: [].into(),
        memory: [].into(),
        implicit: Default::default(),
        peers: BTreeMap::new(),
        default_variables: BTreeSet::new(),
        stop: StopPolicy { signal: "SIGTERM".into(), grace: Duration::ZERO },
        has_cluster_socket: false,
        may_be_done: false,
        lease: None,
        keeps_lease: false,
        creates_only: false,
    }
}

#[tokio::test]
async fn job_does_not_start_while_engine_run_id_is_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let (drivers, mut events) = start(dir.path(), engine(dir.path(), json!([]), NETWORKS)).await;
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(Vec::new()));
    let alloc = AllocId(1);
    drivers.command(DriverCommand::Start(Box::new(StartSpec { may_be_done: true, ..container_spec(alloc) })));
    // This failure does not count against the job, which is retried later.
    let failure = StartFailure::NoDriver;
    assert_eq!(next(&mut events).await, DriverEvent::StartFailed { alloc, attempt: 1, failure });
}

#[tokio::test]
async fn secrets_are_removed_even_if_container_removal_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let alloc = AllocId(1);
    let dirs = AllocDirs::new(dir.path(), CLUSTER, NODE).unwrap();
    dirs.make(alloc, 1).unwrap();
    let engine = engine(dir.path(), json!([container("c1", alloc, "exited")]), "DELETE /");
    let (drivers, mut events) = start(dir.path(), engine).await;
    assert_matches!(next(&mut events).await, DriverEvent::Adopted(found) if found.len() == 1);
    drivers.command(DriverCommand::Forget { alloc });
    until_true("its files to be gone", TIMEOUT, async || !dirs.work(alloc).exists()).await;
}

#[tokio::test]
async fn container_logs_are_found_during_adoption() {
    let dir = tempfile::tempdir().unwrap();
    let alloc = AllocId(1);
    let engine = engine(dir.path(), json!([container("c1", alloc, "exited")]), "/nothing");
    let (drivers, _events) = start(dir.path(), engine).await;
    // No other task has run yet, so adoption is not complete.
    let mut output = drivers.logs(alloc, LogQuery::default());
    let text = tokio::time::timeout(TIMEOUT, output.recv()).await.unwrap();
    assert_eq!(text.as_deref(), Some(b"a line\n".as_slice()));
}
