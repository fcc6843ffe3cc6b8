//! Tests an engine that starts, hangs and returns, simulated by a proxy.

use std::assert_matches;
use std::path::PathBuf;

use dunlin_core::contract::{Adopted, DriverCommand, DriverEvent, Exit, ProbeOutcome, StartFailure};
use dunlin_gossip::model::{AllocId, ContainerOption, DriverKind, HostPath, Mount, MountSource, Workload};
use dunlin_test_host::wait::{until_async, until_true};

use super::host::{Host, TIMEOUT, image};
use super::proxy::EngineProxy;
use crate::Meter;

#[tokio::test]
async fn driver_follows_engine_start_hang_and_stop() {
    let Some(image) = image("driver_follows_engine_start_hang_and_stop", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec]);
    host.start(host.spec(1, &image.name, ""));
    assert_eq!(host.failure().await, StartFailure::NoDriver);

    proxy.open();
    let both = DriverEvent::Drivers(vec![DriverKind::Exec, DriverKind::Docker]);
    assert_eq!(host.event().await, both, "a started engine is detected");
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec, DriverKind::Docker]);
    let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    host.run(host.spec(2, &image.name, script)).await;
    host.wait_for_log("ready").await;

    proxy.hang(true);
    let mut other = host.spec(1, &image.name, "");
    other.alloc = AllocId(host.alloc().0 ^ 1);
    assert_eq!(host.event().await, DriverEvent::Drivers(vec![DriverKind::Exec]), "a hanging engine is detected");
    host.start(other);
    assert_eq!(host.failure().await, StartFailure::NoDriver, "other allocations are answered at once");
    host.stop("SIGTERM", TIMEOUT);
    proxy.hang(false);
    // The signal is sent as soon as it can be.
    let events = [both.clone(), exited(&host, 2, Exit::Code(0))];
    in_any_order(&mut host, events).await;

    host.run(host.spec(3, &image.name, script)).await;
    proxy.close();
    assert_eq!(host.event().await, DriverEvent::Drivers(vec![DriverKind::Exec]));
    assert_eq!(host.containers().len(), 1, "nothing was touched");
    // A container that is forgotten while the engine is down is removed once it is back.
    host.forget();
    proxy.open();
    let events = [both, exited(&host, 3, Exit::Code(137))];
    in_any_order(&mut host, events).await;
    host.no_containers().await;
}

fn exited(host: &Host, attempt: u32, exit: Exit) -> DriverEvent {
    DriverEvent::Exited { alloc: host.alloc(), attempt, exit }
}

async fn in_any_order(host: &mut Host, expected: [DriverEvent; 2]) {
    let found = [host.event().await, host.event().await];
    assert!(expected.iter().all(|event| found.contains(event)), "{found:?}");
}

#[tokio::test]
async fn container_is_adopted_if_engine_answers_late() {
    let test = "container_is_adopted_if_engine_answers_late";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "while :; do sleep 0.05; done")).await;
    host = host.restart(async || proxy.hang(true)).await;
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec], "the agent's start does not wait for it");
    proxy.hang(false);
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    host.stop("SIGKILL", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(137));
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec, DriverKind::Docker]);
}

#[tokio::test]
async fn container_stays_when_the_engine_is_silent_throughout_the_agent_s_start() {
    let test = "container_stays_when_the_engine_is_silent_throughout_the_agent_s_start";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done")).await;
    host.wait_for_log("ready").await;
    host = host.restart(async || proxy.hang(true)).await;
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    proxy.hang(false);
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(7));
}

#[tokio::test]
async fn unclaimed_container_gets_its_stop_signal_and_is_removed_with_its_files() {
    let test = "unclaimed_container_gets_its_stop_signal_and_is_removed_with_its_files";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    let script = "trap 'touch /data/saved; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    let mut spec = host.spec(1, &image.name, script);
    let data = tempfile::tempdir().unwrap();
    let source = MountSource::Host(HostPath { path: data.path().display().to_string(), ..HostPath::default() });
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Mounts(vec![Mount { target: "/data".into(), read_only: false, source }])];
    spec.stop.grace = TIMEOUT;
    host.run(spec).await;
    host.wait_for_log("ready").await;
    // Without this record, the next agent cannot know that the container still runs.
    std::fs::remove_file(wait_for_process_record(&host).await).unwrap();
    host = host.restart(async || proxy.close()).await;
    assert_eq!(host.adopted().await, []);
    assert_eq!(host.containers().len(), 1);
    proxy.open();
    assert_eq!(host.event().await, DriverEvent::FoundUnknown(host.alloc()));
    host.drivers.command(DriverCommand::SetAside { alloc: host.alloc() });
    host.no_containers().await;
    assert!(data.path().join("saved").exists());
    let work = host.dir.path().join(format!("allocs/{}/work", host.alloc()));
    until_true("its configs and secrets to be gone", TIMEOUT, async || !work.exists()).await;
}

#[tokio::test]
async fn usage_of_a_container_is_measured_without_the_engine() {
    let Some(image) = image("usage_of_a_container_is_measured_without_the_engine", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "while :; do sleep 0.01; done")).await;
    wait_for_process_record(&host).await;
    let host = host.restart(async || proxy.close()).await;

    let mut meter = Meter::default();
    until_async("its usage", TIMEOUT, async || {
        match host.drivers.measure(&mut meter, &[host.alloc()].into(), TIMEOUT).await.as_slice() {
            [(_, used)] if used.cpu_milli > 0 && used.memory_bytes > 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

async fn wait_for_process_record(host: &Host) -> PathBuf {
    let record = host.dir.path().join(format!("allocs/{}/work/process.json", host.alloc()));
    until_true("the record of the process", TIMEOUT, async || record.exists()).await;
    record
}

#[tokio::test]
async fn container_is_adopted_and_stopped_with_its_own_signal_without_the_engine() {
    let test = "container_is_adopted_and_stopped_with_its_own_signal_without_the_engine";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    let mut spec = host.spec(1, &image.name, "trap 'exit 0' USR1; echo ready; while :; do sleep 0.05; done");
    spec.stop.signal = "SIGUSR1".to_owned();
    spec.may_be_done = false;
    host.run(spec).await;
    host.wait_for_log("ready").await;
    wait_for_process_record(&host).await;

    host = host.restart(async || proxy.close()).await;
    assert_matches!(host.adopted().await.as_slice(), [Adopted { attempt: 1, exit: None, .. }]);
    assert_eq!(host.probe("true", TIMEOUT).await, ProbeOutcome::Unknown);
    host.stop("SIGTERM", 10 * TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Lost);
}
