//! What an agent is told at its start while something of what earlier agents left cannot be found out.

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

use super::*;
use crate::keeper::record::{self, KeepSpec, SPEC};

const CLUSTER: ClusterId = ClusterId([1; 16]);
const NODE: NodeId = NodeId([2; 16]);
/// Less than an engine gets for a single call.
const PATIENCE: Duration = Duration::from_secs(25);
/// An engine that is deaf to this fails at once.
const NETWORKS: &str = "/networks/";

async fn start(dir: &Path, engine: String) -> (Drivers, mpsc::Receiver<DriverEvent>) {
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
    loop {
        let event = tokio::time::timeout(PATIENCE, events.recv()).await;
        match event.expect("no event in time").expect("drivers ended") {
            DriverEvent::Used { .. } => {}
            event => return event,
        }
    }
}

/// What a keeper has left that died before its workload.
fn left(place: &Place, alloc: AllocId, group: PathBuf) -> KeepSpec {
    let (cluster, node) = place.owner();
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
async fn what_does_not_end_though_it_was_killed_holds_up_nobody() {
    let dir = tempfile::tempdir().unwrap();
    // Its own: processes are looked for on the whole host.
    let alloc = AllocId(u64::from(std::process::id()));
    let place = Place::new(dir.path(), CLUSTER, NODE).unwrap();
    // A directory in place of a control group, with a number that no process has: none ends by being killed.
    let group = dir.path().join("group");
    fs::create_dir(&group).unwrap();
    fs::write(group.join("cgroup.procs"), i32::MAX.to_string()).unwrap();
    record::write(&place.make(alloc, 1).unwrap(), SPEC, &left(&place, alloc, group.clone())).unwrap();

    let (_drivers, mut events) = start(dir.path(), "unix:///nonexistent/docker.sock".to_owned()).await;
    let runs = Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None };
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(vec![runs]));
    fs::remove_file(group.join("cgroup.procs")).unwrap();
    assert_eq!(next(&mut events).await, DriverEvent::Exited { alloc, attempt: 1, exit: Exit::Lost });
}

/// The address of an engine that has these containers, and answers all but requests for what begins so.
fn engine(dir: &Path, containers: Value, deaf_to: &'static str) -> String {
    let socket = dir.join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let has_failed = Arc::new(AtomicBool::new(false));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, containers.clone(), deaf_to, Arc::clone(&has_failed)));
        }
    });
    format!("unix://{}", socket.display())
}

/// What is told first by a node with such an engine.
async fn adopted(containers: Value, deaf_to: &'static str) -> DriverEvent {
    let dir = tempfile::tempdir().unwrap();
    let (_drivers, mut events) = start(dir.path(), engine(dir.path(), containers, deaf_to)).await;
    next(&mut events).await
}

fn container(id: &str, alloc: AllocId, state: &str) -> Value {
    let labels = json!({"dunlin.alloc": alloc.to_string(), "dunlin.attempt": "1", "dunlin.engine": run_of(id)});
    json!({"Id": id, "State": state, "Labels": labels})
}

/// Which run of the engine made a container.
fn run_of(id: &str) -> &'static str {
    if id.starts_with("old") { "earlier" } else { "this" }
}

/// Answers the one request of a connection.
async fn answer(mut stream: UnixStream, containers: Value, deaf_to: &str, has_failed: Arc<AtomicBool>) {
    let mut asked = Vec::new();
    while !asked.ends_with(b"\r\n\r\n") {
        if !matches!(stream.read_buf(&mut asked).await, Ok(1..)) {
            return;
        }
    }
    let asked = String::from_utf8(asked).unwrap();
    if asked.contains(deaf_to) && deaf_to != NETWORKS {
        pending::<()>().await;
    }
    let fails_once = asked.contains("/containers/busy1/json") && !has_failed.swap(true, Ordering::Relaxed);
    let (status, body) = if asked.contains("/containers/json") {
        ("200 OK", containers.to_string())
    } else if fails_once || asked.contains("/containers/bad") || asked.contains(deaf_to) {
        ("500 Internal Server Error", json!({"message": "its disk fails"}).to_string())
    } else if asked.contains("/logs?") {
        ("200 OK", "a line\n".to_owned())
    } else {
        // All in one: its version, its network, a container, and the end of that.
        let status = if containers.to_string().contains("stopped") { "stopped" } else { "exited" };
        let state = json!({"Status": status, "Running": false, "ExitCode": 0, "StartedAt": "2026-03-01T12:00:00Z"});
        let id = asked.split("/containers/").nth(1).unwrap_or_default();
        let config = json!({"Labels": {"dunlin.engine": run_of(id)}});
        let all = json!({"ApiVersion": "1.44", "Id": "this", "State": state, "StatusCode": 0, "Config": config});
        ("200 OK", all.to_string())
    };
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
    let _whether_it_waits = stream.write_all((head + &body).as_bytes()).await;
}

#[tokio::test]
async fn an_engine_that_does_not_say_what_runs_holds_up_nobody() {
    assert_eq!(adopted(json!([]), "/containers/json").await, DriverEvent::Adopted(Vec::new()));
}

#[tokio::test]
async fn states_of_podman_are_read_as_docker_s_nearest() {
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
async fn an_engine_that_does_not_say_how_containers_ended_holds_up_nobody() {
    // It does not answer, or fails at once.
    for (ids, deaf_to) in [(["c1", "c2", "c3"], "/containers/c"), (["bad1", "bad2", "bad3"], "/nothing")] {
        // The end of the first one follows. Of the others an engine would say that they ended well.
        assert_eq!(ends(ids, deaf_to).await, [None, Some(Exit::Lost), Some(Exit::Lost)]);
    }
}

#[tokio::test]
async fn a_container_that_ended_well_with_its_host_was_not_done() {
    let ends = ends(["c1", "c2", "c3"], "/nothing").await;
    assert_eq!([ends[0], ends[2]], [Some(Exit::Code(0)), Some(Exit::Lost)]);
}

#[tokio::test]
async fn a_container_that_ended_well_with_its_engine_was_not_done() {
    for (id, exit) in [("c1", Exit::Code(0)), ("old1", Exit::Lost)] {
        assert_eq!(ends([id, "c2", "c3"], "/nothing").await[0], Some(exit), "it had ended before");
        ends_so(container(id, AllocId(1), "running"), "/nothing", exit).await;
    }
}

#[tokio::test]
async fn a_container_is_done_though_its_engine_fails_once_to_say_so() {
    ends_so(container("busy1", AllocId(1), "running"), "/nothing", Exit::Code(0)).await;
}

#[tokio::test]
async fn an_end_that_decides_nothing_is_told_without_asking_again() {
    let mut web = container("c1", AllocId(1), "running");
    web["Labels"]["dunlin.engine"] = "".into();
    ends_so(web, "/containers/c1/json", Exit::Code(0)).await;
}

/// The container of the first allocation runs as the agent starts, and is told to have ended like this.
async fn ends_so(container: Value, deaf_to: &'static str, exit: Exit) {
    let (dir, alloc) = (tempfile::tempdir().unwrap(), AllocId(1));
    let (_drivers, mut events) = start(dir.path(), engine(dir.path(), json!([container]), deaf_to)).await;
    let runs = Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None };
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(vec![runs]));
    assert_eq!(next(&mut events).await, DriverEvent::Exited { alloc, attempt: 1, exit });
}

/// What is told of three containers: one that has ended, one that was only made, and one that was made in an earlier
/// boot and has ended.
async fn ends(ids: [&str; 3], deaf_to: &'static str) -> Vec<Option<Exit>> {
    let states = ["exited", "created", "exited"];
    let made = (1..).zip(ids.into_iter().zip(states)).map(|(alloc, (id, state))| container(id, AllocId(alloc), state));
    let mut containers: Vec<Value> = made.collect();
    let boots = [record::boot_id().unwrap(), record::boot_id().unwrap(), "earlier".to_owned()];
    for (container, boot) in containers.iter_mut().zip(boots) {
        container["Labels"]["dunlin.boot"] = boot.into();
    }
    match adopted(containers.into(), deaf_to).await {
        DriverEvent::Adopted(all) => all.into_iter().map(|adopted| adopted.exit).collect(),
        other => panic!("first of all comes the list, not {other:?}"),
    }
}

#[tokio::test]
async fn no_job_starts_while_the_engine_does_not_say_which_run_of_it_this_is() {
    let dir = tempfile::tempdir().unwrap();
    let (drivers, mut events) = start(dir.path(), engine(dir.path(), json!([]), NETWORKS)).await;
    assert_eq!(next(&mut events).await, DriverEvent::Adopted(Vec::new()));
    let alloc = AllocId(1);
    let service = ServiceKey { stack: StackName::new("t").unwrap(), service: ServiceName::new("sum").unwrap() };
    drivers.command(DriverCommand::Start(Box::new(StartSpec {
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
        labels: BTreeMap::new(),
        environment: BTreeMap::new(),
        ports: Vec::new(),
        address: Ipv4Addr::LOCALHOST.into(),
        second_address: None,
        network_address: None,
        host_ips: Default::default(),
        limits: Resources::default(),
        pids_limit: 0,
        devices: Vec::new(),
        data: BTreeSet::new(),
        peers: BTreeMap::new(),
        default_variables: BTreeSet::new(),
        stop: StopPolicy { signal: "SIGTERM".into(), grace: Duration::ZERO },
        may_be_done: true,
        lease: None,
    })));
    // Not held against the job: it is tried again after a while.
    let failure = StartFailure::NoDriver;
    assert_eq!(next(&mut events).await, DriverEvent::StartFailed { alloc, attempt: 1, failure });
}

#[tokio::test]
async fn an_agent_that_ends_while_containers_are_removed_leaves_no_secrets_behind() {
    let (dir, alloc) = (tempfile::tempdir().unwrap(), AllocId(1));
    let place = Place::new(dir.path(), CLUSTER, NODE).unwrap();
    place.make(alloc, 1).unwrap();
    let engine = engine(dir.path(), json!([container("c1", alloc, "exited")]), "DELETE /");
    let (drivers, mut events) = start(dir.path(), engine).await;
    assert!(matches!(next(&mut events).await, DriverEvent::Adopted(found) if found.len() == 1));
    drivers.command(DriverCommand::Forget { alloc });
    until_true("its files to be gone", PATIENCE, async || !place.work(alloc).exists()).await;
}

#[tokio::test]
async fn the_output_of_a_container_is_found_while_the_agent_starts() {
    let dir = tempfile::tempdir().unwrap();
    let alloc = AllocId(1);
    let engine = engine(dir.path(), json!([container("c1", alloc, "exited")]), "/nothing");
    let (drivers, _events) = start(dir.path(), engine).await;
    // No task has run since, so that nothing is adopted yet.
    let mut output = drivers.logs(alloc, false, None);
    let said = tokio::time::timeout(PATIENCE, output.recv()).await.unwrap();
    assert_eq!(said.as_deref(), Some(b"a line\n".as_slice()));
}
