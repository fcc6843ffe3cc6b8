//! Tests the causes of container failures, and engine problems that must not count as such.

use std::time::Duration;

use dunlin_core::contract::{DriverEvent, Exit, ProbeOutcome, StartFailure};

use super::host::{Host, TIMEOUT, image};
use super::proxy::EngineProxy;

#[tokio::test]
async fn container_over_its_memory_limit_ends_out_of_memory() {
    let Some(image) = image("container_over_its_memory_limit_ends_out_of_memory", &[]) else { return };
    let mut host = Host::new().await;
    // The shell exits shortly after its child: an engine may miss the out-of-memory event if both exit at once.
    let mut spec = host.spec(1, &image.name, "(x=0123456789abcdef; while :; do x=$x$x; done); c=$?; sleep 1; exit $c");
    spec.limits.memory_bytes = 16 << 20;
    host.run(spec).await;
    assert_eq!(host.exit(1).await, Exit::OutOfMemory);
}

#[tokio::test]
async fn health_check_passes_when_the_engine_takes_longer_than_its_timeout() {
    let Some(image) = image("health_check_passes_when_the_engine_takes_longer_than_its_timeout", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    host.run(host.spec(1, &image.name, "exec sleep 1000")).await;
    let timeout = Duration::from_secs(2);
    proxy.hang(true);
    let slow_engine = async {
        // This sleep is the injected fault. It does not wait for a condition.
        tokio::time::sleep(timeout + Duration::from_secs(1)).await;
        proxy.hang(false);
    };
    let (outcome, ()) = tokio::join!(host.probe("true", timeout), slow_engine);
    assert_eq!(outcome, ProbeOutcome::Passed);
}

#[tokio::test]
async fn start_right_after_the_engine_went_fails_for_lack_of_a_driver() {
    let Some(image) = image("start_right_after_the_engine_went_fails_for_lack_of_a_driver", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = EngineProxy::new(dir.path());
    proxy.open();
    let mut host = Host::with_engine(&proxy.address()).await;
    assert_eq!(host.adopted().await, []);
    proxy.close();
    host.start(host.spec(1, &image.name, ""));
    let failure = loop {
        if let DriverEvent::StartFailed { failure, .. } = host.event().await {
            break failure;
        }
    };
    assert_eq!(failure, StartFailure::NoDriver);
}

#[tokio::test]
async fn container_stopped_while_it_is_created_never_starts() {
    let Some(image) = image("container_stopped_while_it_is_created_never_starts", &[]) else { return };
    let mut host = Host::new().await;
    host.start(host.spec(1, &image.name, "exec sleep 1000"));
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Lost);
    host.no_containers().await;
}

#[tokio::test]
async fn output_of_a_container_outlives_its_removal() {
    let Some(image) = image("output_of_a_container_outlives_its_removal", &[]) else { return };
    let mut host = Host::new().await;
    host.run(host.spec(1, &image.name, "echo no database; exit 3")).await;
    assert_eq!(host.exit(1).await, Exit::Code(3));
    host.forget();
    host.no_containers().await;
    host.wait_for_log("no database\n").await;
}
