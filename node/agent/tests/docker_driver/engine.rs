//! An engine that comes, hangs, and comes back, seen through a socket of the test's own.

use std::sync::Arc;

use dunlin_core::contract::{Adopted, DriverEvent, Exit, StartFailure};
use dunlin_gossip::model::{AllocId, ContainerOption, DriverKind, HostPath, Mount, MountSource, Workload};

use crate::host::{Host, PATIENCE, image};
use crate::way::Way;

#[tokio::test]
async fn an_engine_may_come_hang_and_go() {
    let Some(image) = image("an_engine_may_come_hang_and_go", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    let mut host = Host::with_engine(&way.address()).await;
    assert_eq!(host.adopted().await, []);
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec]);
    host.start(host.spec(1, &image.name, ""));
    assert_eq!(host.failure().await, StartFailure::NoDriver);

    way.open();
    let both = DriverEvent::Drivers(vec![DriverKind::Exec, DriverKind::Docker]);
    assert_eq!(host.event().await, both, "an engine that comes is noticed");
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec, DriverKind::Docker]);
    let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    host.run(host.spec(2, &image.name, script)).await;
    host.log_has("ready").await;

    way.hang(true);
    let mut other = host.spec(1, &image.name, "");
    other.alloc = AllocId(host.alloc().0 ^ 1);
    assert_eq!(host.event().await, DriverEvent::Drivers(vec![DriverKind::Exec]), "nor one that hangs");
    host.start(other);
    assert_eq!(host.failure().await, StartFailure::NoDriver, "other allocations are answered at once");
    host.stop("SIGTERM", PATIENCE);
    way.hang(false);
    // The signal is sent as soon as it can be.
    let events = [both.clone(), exited(&host, 2, Exit::Code(0))];
    in_any_order(&mut host, events).await;

    host.run(host.spec(3, &image.name, script)).await;
    way.close();
    assert_eq!(host.event().await, DriverEvent::Drivers(vec![DriverKind::Exec]));
    assert_eq!(host.containers().len(), 2, "nothing was touched");
    // Forgotten while nobody can remove it: not for ever.
    host.forget();
    way.open();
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
async fn what_an_absent_engine_had_is_removed_when_it_comes() {
    let test = "what_an_absent_engine_had_is_removed_when_it_comes";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let way = Arc::new(std::sync::Mutex::new(Way::new(dir.path())));
    way.lock().unwrap().open();
    let address = way.lock().unwrap().address();
    let mut host = Host::with_engine(&address).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "while :; do sleep 0.05; done")).await;
    host = host.again(async || way.lock().unwrap().close()).await;
    assert_eq!(host.adopted().await, [], "nobody can say");
    assert_eq!(host.containers().len(), 1);
    way.lock().unwrap().open();
    assert!(matches!(host.event().await, DriverEvent::Drivers(_)));
    host.no_containers().await;
}

#[tokio::test]
async fn what_an_engine_runs_that_is_silent_at_first_is_adopted() {
    let test = "what_an_engine_runs_that_is_silent_at_first_is_adopted";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    way.open();
    let mut host = Host::with_engine(&way.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "while :; do sleep 0.05; done")).await;
    host = host.again(async || way.hang(true)).await;
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec], "the agent's start does not wait for it");
    way.hang(false);
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    host.stop("SIGKILL", PATIENCE);
    assert_eq!(host.exit(1).await, Exit::Code(137));
    assert_eq!(host.drivers.kinds(), [DriverKind::Exec, DriverKind::Docker]);
}

#[tokio::test]
async fn container_stays_when_the_engine_is_silent_throughout_the_agent_s_start() {
    let test = "container_stays_when_the_engine_is_silent_throughout_the_agent_s_start";
    let Some(image) = image(test, &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    way.open();
    let mut host = Host::with_engine(&way.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done")).await;
    host.log_has("ready").await;
    host = host.again(async || way.hang(true)).await;
    let alloc = host.alloc();
    assert_eq!(
        host.adopted().await,
        [Adopted { alloc, attempt: 1, instance: None, network_address: None, exit: None }]
    );
    way.hang(false);
    host.stop("SIGTERM", PATIENCE);
    assert_eq!(host.exit(1).await, Exit::Code(7));
}

#[tokio::test]
async fn unclaimed_container_gets_its_stop_signal_before_it_is_removed() {
    let Some(image) = image("unclaimed_container_gets_its_stop_signal_before_it_is_removed", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut way = Way::new(dir.path());
    way.open();
    let mut host = Host::with_engine(&way.address()).await;
    assert_eq!(host.adopted().await, []);
    let script = "trap 'touch /data/saved; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    let mut spec = host.spec(1, &image.name, script);
    let data = tempfile::tempdir().unwrap();
    let source = MountSource::Host(HostPath { path: data.path().display().to_string(), ..HostPath::default() });
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Mounts(vec![Mount { target: "/data".into(), read_only: false, source }])];
    spec.stop.grace = PATIENCE;
    host.run(spec).await;
    host.log_has("ready").await;
    host = host.again(async || way.close()).await;
    assert_eq!(host.adopted().await, []);
    way.open();
    host.no_containers().await;
    assert!(data.path().join("saved").exists());
}
