//! Tests the settings of images, and missing images.

use std::net::TcpListener;
use std::time::Duration;

use dunlin_core::contract::{DriverCommand, DriverEvent, Exit, FetchOutcome, StartFailure};
use dunlin_gossip::model::{Image, Workload};
use dunlin_test_host::engine::docker;

use super::host::{Host, TIMEOUT, image};
use super::registry::Registry;

fn words(list: &[&str]) -> Option<Vec<String>> {
    Some(list.iter().map(|word| (*word).to_owned()).collect())
}

#[tokio::test]
async fn entrypoint_and_command_follow_docker_semantics() {
    let changes = ["ENTRYPOINT [\"/bin/echo\", \"entry\"]", "CMD [\"cmd\"]", "WORKDIR /bin", "ENV GREETING=image"];
    let Some(image) = image("entrypoint_and_command_follow_docker_semantics", &changes) else { return };
    let cases = [
        (None, None, "entry cmd\n"),
        (None, words(&["mine"]), "entry mine\n"),
        // An explicit entrypoint drops the image's command.
        (words(&["/bin/echo", "own"]), None, "own\n"),
        (words(&["/bin/echo", "own"]), words(&["mine"]), "own mine\n"),
        // An empty entrypoint clears the image's.
        (words(&[]), words(&["/bin/echo", "bare"]), "bare\n"),
        (words(&[]), words(&["/bin/sh", "-c", "pwd; echo $GREETING"]), "/bin\nhello\n"),
    ];
    for (entrypoint, command, output) in cases {
        // All runs of one allocation share their revision, and so their container.
        let mut host = Host::new().await;
        let mut spec = host.spec(1, &image.name, "");
        let name = image.name.clone();
        spec.workload =
            Workload::Docker(Image { image: name, entrypoint, command, working_dir: None, options: Vec::new() });
        host.run(spec).await;
        assert_eq!(host.exit(1).await, Exit::Code(0));
        assert_eq!(host.log(None).await, output);
    }
}

#[tokio::test]
async fn failed_start_reports_reason_and_leaves_no_container() {
    let Some(image) = image("failed_start_reports_reason_and_leaves_no_container", &[]) else { return };
    let mut host = Host::new().await;
    let mut no_program = host.spec(1, &image.name, "");
    no_program.workload = Workload::Docker(Image {
        image: image.name.clone(),
        entrypoint: None,
        command: words(&["/no-such-program"]),
        working_dir: None,
        options: Vec::new(),
    });
    // No registry listens on port 9 of a loopback address.
    let no_image = host.spec(2, "127.0.0.1:9/dunlin-test/none:1", "");
    let bad_name = host.spec(3, "Not A Name", "");
    let cases = [
        (no_program, "no-such-program"),
        (no_image, "image 127.0.0.1:9/dunlin-test/none:1 is not on this node and could not be pulled (check its name"),
        (bad_name, "invalid reference format"),
    ];
    for (spec, text) in cases {
        host.start(spec);
        match host.failure().await {
            StartFailure::Other(output) => assert!(output.contains(text), "{output}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(host.containers(), [""; 0]);
    }
    host.run(host.spec(4, &image.name, "exit 0")).await;
    assert_eq!(host.exit(4).await, Exit::Code(0));
}

#[tokio::test]
async fn missing_image_is_pulled() {
    let test = "missing_image_is_pulled";
    let Some(_engine) = image(test, &[]) else { return };
    let registry = Registry::serve();
    let mut host = Host::new().await;
    let name = format!("{}/dunlin-test/pulled:1", registry.address);
    assert!(docker(&["image", "inspect", &name]).is_err());
    host.run(host.spec(1, &name, "trap 'exit 7' USR1; echo pulled; while :; do sleep 0.05; done")).await;
    host.wait_for_log("pulled\n").await;
    // Without an explicit stop signal, the image's is used.
    host.stop("SIGTERM", TIMEOUT);
    assert_eq!(host.exit(1).await, Exit::Code(7));
    host.forget();
    host.no_containers().await;
    docker(&["rmi", &name]).unwrap();
}

/// Prefetches an image and returns the outcome.
async fn fetch(host: &mut Host, name: &str) -> FetchOutcome {
    host.drivers.command(DriverCommand::Fetch { alloc: host.alloc(), image: name.to_owned(), may_pull: true });
    match host.event().await {
        DriverEvent::Fetched { alloc, image, outcome } if (alloc, image.as_str()) == (host.alloc(), name) => outcome,
        other => panic!("not about this image: {other:?}"),
    }
}

#[tokio::test]
async fn image_is_prefetched_before_start() {
    let Some(image) = image("image_is_prefetched_before_start", &[]) else { return };
    let registry = Registry::serve();
    let mut host = Host::new().await;
    let name = format!("{}/dunlin-test/fetched:1", registry.address);
    for here in [&image.name, &name] {
        assert_eq!(fetch(&mut host, here).await, FetchOutcome::Here);
        docker(&["image", "inspect", here]).unwrap();
    }
    docker(&["rmi", &name]).unwrap();
    match fetch(&mut host, "127.0.0.1:9/dunlin-test/none:1").await {
        FetchOutcome::Failed(StartFailure::Other(output)) => {
            assert!(output.contains("could not be pulled"), "{output}")
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn stop_does_not_wait_for_pull() {
    let Some(_engine) = image("stop_does_not_wait_for_pull", &[]) else { return };
    // A registry that accepts every connection and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/dunlin-test/silent:1", silent.local_addr().unwrap());
    let mut host = Host::new().await;
    host.start(host.spec(1, &name, ""));
    let connected = tokio::task::spawn_blocking(move || silent.accept().map(|(stream, _)| (stream, silent)));
    let _open = tokio::time::timeout(TIMEOUT, connected).await.expect("the pull did not start").unwrap().unwrap();
    host.start(host.spec(1, &name, ""));
    host.stop("SIGTERM", Duration::from_secs(3600));
    assert_eq!(host.exit(1).await, Exit::Lost);
    host.forget();
    host.no_containers().await;
}
