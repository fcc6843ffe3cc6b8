//! Tests that a replica's next run starts its container again, and what becomes of a container that is replaced.

use std::assert_matches;

use dunlin_core::contract::{ContainerReuse, DriverCommand, DriverEvent, Exit, NodeEvent, StartSpec, StoppedContainer};
use dunlin_gossip::model::{AllocId, ContainerFile, ContainerOption, Epoch, FileContent, Workload};
use dunlin_test_host::engine::docker;
use dunlin_test_host::wait::until_true;

use super::compose::name_of;
use super::host::{Host, TIMEOUT, collect, free_port, http, image};
use super::proxy::EngineProxy;
use crate::LogQuery;

/// Prints the number of this container's starts, and exits with it.
const COUNT: &str = "echo >>/runs; n=$(wc -l </runs); echo run $n; exit $n";

async fn run_to_end(host: &mut Host, spec: StartSpec) -> Exit {
    let attempt = spec.attempt;
    host.run(spec).await;
    host.exit(attempt).await
}

/// The first run of the claim after that of `spec`.
fn succeed(spec: &StartSpec) -> StartSpec {
    let mut next = StartSpec { alloc: AllocId(spec.alloc.0 + (1 << 20)), attempt: 1, ..spec.clone() };
    next.reuse = ContainerReuse { allocs: vec![spec.alloc], ..spec.reuse.clone() };
    next.environment.insert("DUNLIN_EPOCH".to_owned(), next.alloc.0.to_string());
    next
}

fn keep(host: &Host, spec: &StartSpec) -> StoppedContainer {
    let StartSpec { alloc, replica, .. } = spec.clone();
    let stopped =
        StoppedContainer { alloc, replica, epoch: Epoch(1), spec_hash: 2, host_name: alloc, is_stopped_by_user: true };
    host.drivers.command(DriverCommand::Keep(Box::new(stopped.clone())));
    stopped
}

async fn wait_until_set_aside(host: &Host) -> String {
    let event = tokio::time::timeout(TIMEOUT, host.drivers.next_engine_warning()).await.unwrap();
    let NodeEvent::ContainerSetAside { container, .. } = event else { panic!("{event:?}") };
    container
}

#[tokio::test]
async fn crash_keeps_the_container_and_the_next_agent_knows_its_run() {
    let Some(image) = image("crash_keeps_the_container_and_the_next_agent_knows_its_run", &[]) else { return };
    let mut host = Host::new().await;
    for attempt in 1..=3 {
        let spec = host.spec(attempt, &image.name, COUNT);
        assert_eq!(run_to_end(&mut host, spec).await, Exit::Code(attempt.cast_signed()));
    }
    assert_eq!(host.containers().len(), 1);
    assert_eq!(host.log(None).await, "run 1\nrun 2\nrun 3\n");

    host = host.restart(async || {}).await;
    let adopted = host.adopted().await.remove(0);
    assert_eq!((adopted.attempt, adopted.exit), (3, Some(Exit::Code(3))));
}

#[tokio::test]
async fn later_claims_start_a_kept_container_with_its_secret_and_their_own_output() {
    let test = "later_claims_start_a_kept_container_with_its_secret_and_their_own_output";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, &format!("grep -q key /secret && {COUNT}"));
    let secret =
        ContainerFile { target: "/secret".into(), content: FileContent("key".into()), uid: 0, gid: 0, mode: 0o444 };
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Secrets(vec![secret])];
    let first = spec.alloc;
    run_to_end(&mut host, spec.clone()).await;

    for count in 2..=3 {
        let stopped = keep(&host, &spec);
        let record = host.dir.path().join(format!("allocs/{}/work/stopped.json", spec.alloc));
        until_true("the record", TIMEOUT, async || record.exists()).await;
        host = host.restart(async || {}).await;
        assert_eq!(host.event().await, DriverEvent::FoundStopped(vec![stopped.clone()]));
        assert_eq!(host.adopted().await.remove(0).alloc, spec.alloc);

        spec = succeed(&spec);
        assert_eq!(run_to_end(&mut host, spec.clone()).await, Exit::Code(count));
        host.drivers.command(DriverCommand::SetAside { alloc: stopped.alloc });
        until_true("the record to go", TIMEOUT, async || !record.exists()).await;
        assert_eq!(collect(host.drivers.logs(spec.alloc, LogQuery::default())).await, format!("run {count}\n"));
    }
    assert_eq!(collect(host.drivers.logs(first, LogQuery { follow: true, ..LogQuery::default() })).await, "run 1\n");

    host.drivers.command(DriverCommand::Forget { alloc: spec.alloc });
    host.no_containers().await;
    assert!(!host.dir.path().join(format!("allocs/{first}/work")).exists());
}

#[tokio::test]
async fn new_fencing_token_needs_a_new_container_and_the_old_one_stays_stopped_for_a_week() {
    let test = "new_fencing_token_needs_a_new_container_and_the_old_one_stays_stopped_for_a_week";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &image.name, "[ -e /file ] && exec sleep 1000; echo $DUNLIN_EPOCH >/file");
    spec.reuse.needs_epoch = true;
    run_to_end(&mut host, spec.clone()).await;
    let old = host.containers().remove(0);
    keep(&host, &spec);
    assert_eq!(run_to_end(&mut host, succeed(&spec)).await, Exit::Code(0));

    host.drivers.command(DriverCommand::SetAside { alloc: spec.alloc });
    assert_eq!(wait_until_set_aside(&host).await, name_of(&old));
    assert!(docker(&["cp", &format!("{old}:/file"), "-"]).unwrap().contains("77\n"));
    docker(&["start", &old]).unwrap();
    let is_stopped = async || docker(&["inspect", "--format", "{{.State.Running}}", &old]).unwrap() == "false";
    until_true("it to be killed", TIMEOUT, is_stopped).await;

    let engine = &host.drivers.shared.engine;
    host.drivers.shared.sweep_containers().await;
    assert_eq!(host.containers().len(), 2);
    let mut run = engine.dirs.find_run(&old).unwrap();
    run.expires = Some(dunlin_host::clock::wall());
    engine.set_run(&old, Some(run)).await;
    host.drivers.shared.sweep_containers().await;
    assert_eq!(host.containers().len(), 1);
}

#[tokio::test]
async fn other_port_replaces_the_container_and_only_one_with_files_stays() {
    let Some(image) = image("other_port_replaces_the_container_and_only_one_with_files_stays", &[]) else { return };
    let mut host = Host::new().await;
    let script = "touch /tmp/pid; [ -z $KEEP ] || touch /upload";
    for (attempt, keeps) in [(1, ""), (2, "yes"), (3, "yes")] {
        let mut spec = StartSpec { ports: vec![http(80, free_port())], ..host.spec(attempt, &image.name, script) };
        spec.environment.insert("KEEP".to_owned(), keeps.to_owned());
        run_to_end(&mut host, spec).await;
    }
    let kept = wait_until_set_aside(&host).await;
    until_true("the first to go", TIMEOUT, async || host.containers().len() == 2).await;
    assert_eq!(docker(&["inspect", "--format", "{{index .Config.Labels \"dunlin.attempt\"}}", &kept]).unwrap(), "2");
}

#[tokio::test]
async fn container_outlasts_a_start_that_no_container_could_make() {
    let Some(image) = image("container_outlasts_a_start_that_no_container_could_make", &[]) else { return };
    let mut host = Host::new().await;
    let device = host.dir.path().join("device");
    let plug_in = || std::os::unix::fs::symlink("/dev/null", &device).unwrap();
    let mut spec = host.spec(1, &image.name, COUNT);
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    let [source, target, permissions] = [&device.display().to_string(), "/dev/stick", "rw"].map(str::to_owned);
    container.options =
        vec![ContainerOption::Devices(vec![dunlin_gossip::model::HostDevice { source, target, permissions }])];
    plug_in();
    run_to_end(&mut host, spec.clone()).await;

    std::fs::remove_file(&device).unwrap();
    host.start(StartSpec { attempt: 2, ..spec.clone() });
    host.failure().await;
    keep(&host, &spec);
    host.start(succeed(&spec));
    host.failure().await;
    host.drivers.command(DriverCommand::SetAside { alloc: succeed(&spec).alloc });

    plug_in();
    assert_eq!(run_to_end(&mut host, StartSpec { alloc: AllocId(7), ..succeed(&spec) }).await, Exit::Code(2));
}

#[tokio::test]
async fn container_outlasts_an_engine_that_starts_after_the_agent() {
    let Some(image) = image("container_outlasts_an_engine_that_starts_after_the_agent", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    let spec = host.spec(1, &image.name, COUNT);
    run_to_end(&mut host, spec.clone()).await;

    host = host.restart(async || proxy.close()).await;
    assert_eq!(host.adopted().await, []);
    proxy.open();
    assert_eq!(host.event().await, DriverEvent::FoundUnknown(spec.alloc));
    assert_matches!(host.event().await, DriverEvent::Drivers(_));
    assert_eq!(run_to_end(&mut host, StartSpec { attempt: 2, ..spec }).await, Exit::Code(2));
}

#[tokio::test]
async fn follower_gets_each_line_once_and_no_line_before_its_tail() {
    let Some(image) = image("follower_gets_each_line_once_and_no_line_before_its_tail", &[]) else { return };
    let mut host = Host::new().await;
    let spec = host.spec(1, &image.name, COUNT);
    run_to_end(&mut host, spec.clone()).await;
    let follow =
        |tail| host.drivers.logs(spec.alloc, LogQuery { follow: true, tail, is_framed: true, ..LogQuery::default() });
    let mut followers = [follow(None), follow(Some(0))];
    let mut outputs = [Vec::new(), Vec::new()];
    for (follower, output) in followers.iter_mut().zip(&mut outputs) {
        output.extend(follower.recv().await.unwrap());
    }

    for attempt in 2..=3 {
        run_to_end(&mut host, StartSpec { attempt, ..spec.clone() }).await;
    }
    host.drivers.command(DriverCommand::Clear { alloc: spec.alloc, is_job: false });
    for ((mut follower, mut output), expected) in followers.into_iter().zip(outputs).zip([[1, 1, 1], [0, 1, 1]]) {
        while let Some(piece) = tokio::time::timeout(TIMEOUT, follower.recv()).await.unwrap() {
            output.extend(piece);
        }
        let text = String::from_utf8_lossy(&output);
        assert_eq!(["run 1", "run 2", "run 3"].map(|line| text.matches(line).count()), expected, "{text:?}");
    }
}
