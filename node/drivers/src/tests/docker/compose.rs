//! Tests the names and labels of containers, and that Docker Compose leaves the containers alone.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use dunlin_core::contract::{Exit, StartSpec};
use dunlin_gossip::model::{AllocId, ContainerOption, Mount, MountSource, Slot, StackName, Volume, Workload};
use dunlin_test_host::engine::{ContainerCleanup, containers, docker};

use super::host::{Host, image};
use super::volumes::VolumeCleanup;

const LOOP_SCRIPT: &str = "while :; do sleep 0.05; done";

fn inspect(container: &str, format: &str) -> String {
    docker(&["inspect", "--type", "container", "--format", format, container]).unwrap()
}

/// The name of a container.
pub(super) fn name_of(container: &str) -> String {
    inspect(container, "{{.Name}}").trim_start_matches('/').to_owned()
}

/// A stack that no other test on this engine has.
fn stack(host: &Host) -> String {
    format!("s{}", host.alloc())
}

/// The first run of the host's `number`th allocation. All are of one replica.
fn web(host: &Host, image: &str, number: u64) -> StartSpec {
    let mut spec = StartSpec { alloc: AllocId(host.alloc().0 ^ (number << 16)), ..host.spec(1, image, LOOP_SCRIPT) };
    spec.replica.service.stack = StackName::new(&stack(host)).unwrap();
    spec
}

/// Starts a container and returns its id.
async fn run(host: &mut Host, spec: StartSpec) -> String {
    let before = host.containers();
    host.run(spec).await;
    host.containers().into_iter().find(|id| !before.contains(id)).unwrap()
}

#[tokio::test]
async fn newest_container_of_a_replica_has_its_name() {
    let Some(image) = image("newest_container_of_a_replica_has_its_name", &[]) else { return };
    let mut host = Host::new().await;
    let name = format!("{}-web-1", stack(&host));
    let spec = web(&host, &image.name, 0);
    let first = run(&mut host, spec.clone()).await;
    assert_eq!(name_of(&first), name);
    let label = |name: &str| inspect(&first, &format!(r#"{{{{index .Config.Labels "com.docker.compose.{name}"}}}}"#));
    assert_eq!(label("project"), format!("{}.dunlin", stack(&host)));
    assert_eq!(label("service"), "web");

    host.stop("SIGKILL", Duration::ZERO);
    host.exit(1).await;
    host.run(StartSpec { attempt: 2, ..spec }).await;
    assert_eq!(name_of(&first), name);

    let successor = web(&host, &image.name, 1);
    let successor = run(&mut host, successor).await;
    assert_eq!(name_of(&successor), name, "a start-first update");
    assert_eq!(name_of(&first), format!("{name}-{}", &first[..12]));
    assert_eq!(inspect(&first, "{{.State.Running}}"), "true");
}

#[tokio::test]
async fn container_of_another_owner_keeps_its_name() {
    let Some(image) = image("container_of_another_owner_keeps_its_name", &[]) else { return };
    let mut host = Host::new().await;
    let mut neighbour = Host::new().await;
    let name = format!("{}-web-1", stack(&host));
    let custom = format!("My-{}", stack(&host));
    let cleanup = ContainerCleanup(format!("dunlin-test={custom}"));
    let foreign = docker(&["run", "--label", &cleanup.0, "--name", &custom, &image.name, "/bin/sh", "-c", ":"]);
    foreign.unwrap();
    let mut spec = web(&host, &image.name, 0);
    spec.names.custom = Some(custom.clone());
    spec.names.revoked.insert(custom.clone());
    let first = run(&mut host, spec.clone()).await;
    assert_eq!(name_of(&first), name);
    assert_eq!(name_of(&containers(&cleanup.0)[0]), custom);

    let alloc = neighbour.alloc();
    let second = run(&mut neighbour, StartSpec { alloc, ..spec }).await;
    assert_eq!(name_of(&second), format!("{name}-{}", &second[..12]), "another node on this engine");
    assert_eq!(name_of(&first), name);
}

#[tokio::test]
async fn running_replica_keeps_its_custom_name_until_it_is_revoked() {
    let Some(image) = image("running_replica_keeps_its_custom_name_until_it_is_revoked", &[]) else { return };
    let mut host = Host::new().await;
    let stack = stack(&host);
    let custom = format!("My-{stack}");
    let [mut first, mut second, mut third] = [1, 2, 3].map(|number| {
        let mut spec = web(&host, &image.name, number.into());
        spec.replica.slot = Slot::Number(number);
        spec
    });
    first.names.custom = Some(custom.clone());
    second.names.custom = Some(custom.clone());
    third.names.custom = Some("not a name".to_owned());
    third.names.revoked.insert(custom.clone());
    let first = run(&mut host, first).await;
    assert_eq!(name_of(&run(&mut host, second).await), format!("{stack}-web-2"));
    assert_eq!(name_of(&first), custom);
    assert_eq!(name_of(&run(&mut host, third).await), format!("{stack}-web-3"));
    assert_eq!(name_of(&first), format!("{custom}-{}", &first[..12]));
}

/// Runs the `docker-compose` on the `PATH`, which may be of version 1 or later.
#[tokio::test]
async fn compose_in_the_same_folder_leaves_containers_and_volumes_alone() {
    let test = "compose_in_the_same_folder_leaves_containers_and_volumes_alone";
    let Some(image) = image(test, &[]) else { return };
    if Command::new("docker-compose").arg("version").output().is_err() {
        return dunlin_test_host::skip_test(test, "docker-compose is not installed");
    }
    // Dropped after the host, whose containers use the volume.
    let _volumes;
    let mut host = Host::new().await;
    let stack = stack(&host);
    _volumes = VolumeCleanup(format!("{stack}_data"));
    let _of_compose = ContainerCleanup(format!("com.docker.compose.project={stack}"));
    let mut spec = web(&host, &image.name, 0);
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    let source = MountSource::Volume(Volume { name: Some("_data".to_owned()), ..Volume::default() });
    container.options = vec![ContainerOption::Mounts(vec![Mount { target: "/data".into(), read_only: false, source }])];
    let id = run(&mut host, spec).await;
    docker(&["exec", &id, "/bin/sh", "-c", "echo kept > /data/file"]).unwrap();
    let describe = || inspect(&id, "{{.Name}} {{.State.Status}} {{.State.StartedAt}}");
    let before = describe();

    let folder = tempfile::tempdir().unwrap();
    let body = format!("image: '{}', command: [/bin/sh, -c, ':'], network_mode: none", image.name);
    let commands = ["stop", "kill", "restart", "pause", "rm -fsv", "down", "up -d", "up -d --remove-orphans"];
    // With the second file, the service `web` would be an orphan.
    for service in ["web", "other"] {
        let file = format!("services: {{{service}: {{{body}, volumes: ['data:/data']}}}}\nvolumes: {{data: }}\n");
        fs::write(folder.path().join("docker-compose.yml"), file).unwrap();
        for command in commands.into_iter().chain(["down -v --remove-orphans"]) {
            let mut compose = Command::new("docker-compose");
            compose.args(["-p", &stack]).args(command.split(' ')).current_dir(folder.path()).stdin(Stdio::null());
            let output = compose.output().unwrap();
            assert_eq!(describe(), before, "{command}: {output:?}");
            if service == "other" && command == "up -d" {
                assert!(output.status.success(), "Compose works with this file and engine: {output:?}");
            }
        }
    }
    assert_eq!(docker(&["exec", &id, "cat", "/data/file"]).unwrap(), "kept");
}

#[tokio::test]
async fn restart_by_hand_that_takes_fifteen_seconds_is_no_exit() {
    let Some(image) = image("restart_by_hand_that_takes_fifteen_seconds_is_no_exit", &[]) else { return };
    let mut host = Host::new().await;
    let spec = web(&host, &image.name, 0);
    let id = run(&mut host, spec).await;

    let stopped_at = tokio::time::Instant::now() - Duration::from_secs(15);
    let mut unconfirmed = Some((Exit::Code(143), stopped_at));
    while unconfirmed.is_some() {
        let exit = host.drivers.shared.engine.wait_for_final_exit(host.alloc(), &id, true, &mut unconfirmed);
        let outcome = tokio::time::timeout(Duration::from_secs(1), exit).await;
        assert!(outcome.is_err(), "{outcome:?}");
    }
}
