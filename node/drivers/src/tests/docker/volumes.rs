//! Tests the mounts of containers and the lifetime of their data.

use std::fs;

use dunlin_core::contract::{Exit, StartFailure, StartSpec};
use dunlin_gossip::model::{ContainerOption, HostPath, Mount, MountSource, Volume, VolumeName, Workload};
use dunlin_test_host::engine::docker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::host::{ENGINE, Host, image};

fn mount(target: &str, source: MountSource) -> Mount {
    Mount { target: target.to_owned(), read_only: target == "/host", source }
}

fn path(path: &str, create: bool, relabel: &str) -> MountSource {
    let path = path.to_owned();
    let relabel = relabel.to_owned();
    MountSource::Host(HostPath { path, create, propagation: String::new(), relabel })
}

fn mounting(mut spec: StartSpec, mounts: Vec<Mount>) -> StartSpec {
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options = vec![ContainerOption::Mounts(mounts)];
    spec
}

/// Removes a volume when dropped, so that a failed test leaves none behind.
pub(super) struct VolumeCleanup(pub(super) String);

impl Drop for VolumeCleanup {
    fn drop(&mut self) {
        let _gone = docker(&["volume", "rm", "--force", &self.0]);
    }
}

#[tokio::test]
async fn volume_outlives_container_until_removed() {
    let Some(image) = image("volume_outlives_container_until_removed", &[]) else { return };
    // The stack is called `t`.
    let own = format!("_dunlin-{}", std::process::id());
    let gone = VolumeCleanup(format!("t{own}"));
    let mut host = Host::new().await;
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("greeting"), "of the host\n").unwrap();
    let old = folder.path().display().to_string();
    let new = folder.path().join("new").display().to_string();
    let script = "cat /own/data /host/greeting 2>/dev/null; ls /other; touch /host/x 2>/dev/null || echo refused; \
                  ls -ld /memory; touch /other/left /new/made; echo kept > /own/data";
    for attempt in [1, 2] {
        let mounts = vec![
            mount("/own", MountSource::Volume(Volume { name: Some(own.clone()), ..Volume::default() })),
            mount("/other", MountSource::Volume(Volume::default())),
            mount("/host", path(&old, false, "")),
            mount("/new", path(&new, true, "")),
            mount("/memory", MountSource::Memory { bytes: 1 << 20, mode: 0o700 }),
        ];
        host.run(mounting(host.spec(attempt, &image.name, script), mounts)).await;
        assert_eq!(host.exit(attempt).await, Exit::Code(0));
    }
    let log = host.log(None).await;
    assert!(log.contains("kept\nof the host\n") && log.contains("refused\ndrwx------"), "{log}");
    assert!(log.contains("left"), "an unnamed volume is kept too: {log}");
    assert!(folder.path().join("new/made").exists() && !folder.path().join("x").exists());

    let refused = host.drivers.remove_volume(&gone.0).await.unwrap_err();
    assert!(refused.contains("in use"), "{refused}");
    host.forget();
    host.no_containers().await;
    for _ in 0..2 {
        assert_eq!(host.drivers.remove_volume(&gone.0).await, Ok(()), "removal is idempotent");
    }
    assert!(docker(&["volume", "inspect", &gone.0]).is_err());
}

#[tokio::test]
async fn failed_start_removes_new_volume_and_keeps_existing_one() {
    let test = "failed_start_removes_new_volume_and_keeps_existing_one";
    let Some(image) = image(test, &[]) else { return };
    let own = format!("_dunlin-fresh-{}", std::process::id());
    let gone = VolumeCleanup(format!("t{own}"));
    let mut host = Host::new().await;
    let plain = Volume { name: Some(own), ..Volume::default() };
    let options = [("type", "cifs"), ("device", "//127.0.0.1/none"), ("o", "addr=127.0.0.1,password=hunter2")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let share = Volume { options, ..plain.clone() };
    let spec = |host: &Host, attempt, program: Option<&str>, volume: &Volume| {
        let mount = mount("/own", MountSource::Volume(volume.clone()));
        let mut spec = mounting(host.spec(attempt, &image.name, &format!("echo {attempt} > /own/data")), vec![mount]);
        let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
        container.entrypoint = program.map(|program| vec![program.to_owned()]);
        spec
    };
    for (attempt, program, volume) in [(1, Some("/nonexistent"), &plain), (2, None, &share)] {
        host.start(spec(&host, attempt, program, volume));
        let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
        assert!(!why.contains("hunter2"), "{why}");
        assert!(docker(&["volume", "inspect", &gone.0]).is_err(), "the volume was left behind: {why}");
    }
    host.run(spec(&host, 3, None, &plain)).await;
    assert_eq!(host.exit(3).await, Exit::Code(0));
    for (attempt, volume, text) in [(4, &plain, "/nonexistent"), (5, &share, "`docker volume rm t_dunlin-fresh-")] {
        host.start(spec(&host, attempt, Some("/nonexistent"), volume));
        let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
        assert!(why.contains(text), "{why}");
        assert!(docker(&["volume", "inspect", &gone.0]).is_ok(), "it has data");
    }
}

#[tokio::test]
async fn missing_volume_with_data_is_not_recreated() {
    let Some(image) = image("missing_volume_with_data_is_not_recreated", &[]) else { return };
    let [own, other] = ["had", "device"].map(|word| format!("_dunlin-{word}-{}", std::process::id()));
    let [gone, _other] = [&own, &other].map(|name| VolumeCleanup(format!("t{name}")));
    let mut host = Host::new().await;
    let plain = Volume { name: Some(own), ..Volume::default() };
    let folder = tempfile::tempdir().unwrap();
    let options = [("type", "none"), ("o", "bind"), ("device", folder.path().to_str().unwrap())];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let elsewhere = Volume { name: Some(other), options, ..Volume::default() };
    let spec = |host: &Host, attempt, volume: &Volume| {
        let mount = mount("/own", MountSource::Volume(volume.clone()));
        let mut spec = mounting(host.spec(attempt, &image.name, "touch /own/x"), vec![mount]);
        spec.data.extend(volume.name.as_ref().map(|name| VolumeName::resolve(name, &spec.replica.service.stack)));
        spec
    };
    host.start(spec(&host, 1, &plain));
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.contains(&format!("`dunlin volume rm {} --forget`", gone.0)), "{why}");
    assert!(docker(&["volume", "inspect", &gone.0]).is_err(), "the volume was not created");
    docker(&["volume", "create", &gone.0]).expect("a restore that fails");
    host.start(spec(&host, 2, &plain));
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.contains("is empty: restore it"), "{why}");
    docker(&["run", "--rm", "-v", &format!("{}:/own", gone.0), &image.name, "touch", "/own/rows"]).expect("a restore");
    for (attempt, volume) in [(3, &plain), (4, &elsewhere)] {
        host.run(spec(&host, attempt, volume)).await;
        assert_eq!(host.exit(attempt).await, Exit::Code(0));
    }
    assert!(folder.path().join("x").exists(), "its data was never in the engine's folder");
}

#[tokio::test]
async fn missing_mount_source_fails_start() {
    let Some(image) = image("missing_mount_source_fails_start", &[]) else { return };
    let mut host = Host::new().await;
    let external = Volume { name: Some("dunlin-test-none".to_owned()), external: true, ..Volume::default() };
    let cases = [
        (path("/nonexistent/a", false, ""), "bind source path does not exist: /nonexistent/a"),
        (path("/nonexistent/b", false, "z"), "its host has no /nonexistent/b"),
        (MountSource::Volume(external), "its host has no volume dunlin-test-none"),
    ];
    for (attempt, (source, text)) in (1..).zip(cases) {
        host.start(mounting(host.spec(attempt, &image.name, ""), vec![mount("/a", source)]));
        let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
        assert!(why.contains(text), "{why}");
    }
}

/// Passes a connection on to the engine, and removes a volume just before a container is created.
async fn remove_before_creation(client: UnixStream, volume: String) -> std::io::Result<()> {
    let (mut answers, mut engine) = UnixStream::connect(ENGINE.trim_start_matches("unix://")).await?.into_split();
    let (mut requests, mut client) = client.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut client).await });

    let mut request = Vec::with_capacity(4_096);
    while requests.read_buf(&mut request).await? > 0 {
        if String::from_utf8_lossy(&request).contains("/containers/create") {
            docker(&["volume", "rm", &volume]).unwrap();
        }
        engine.write_all(&request).await?;
        request.clear();
    }
    Ok(())
}

#[tokio::test]
async fn volume_that_is_removed_during_a_start_fails_it() {
    let Some(image) = image("volume_that_is_removed_during_a_start_fails_it", &[]) else { return };
    let volume = VolumeCleanup(format!("dunlin-raced-{}", std::process::id()));
    docker(&["volume", "create", &volume.0]).unwrap();
    let folder = docker(&["volume", "inspect", "--format", "{{.Mountpoint}}", &volume.0]).unwrap();
    fs::write(format!("{}/rows", folder.trim()), "one").unwrap();

    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let name = volume.0.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(remove_before_creation(client, name.clone()));
        }
    });

    let mut host = Host::with_engine(&format!("unix://{}", socket.display())).await;
    host.adopted().await;
    let source = MountSource::Volume(Volume { name: Some(volume.0.clone()), ..Volume::default() });
    let spec = mounting(host.spec(1, &image.name, "true"), vec![mount("/bin", source)]);
    host.start(StartSpec { data: [VolumeName(volume.0.clone())].into(), ..spec });
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.contains("its host has no volume"), "{why}");
    assert_eq!(fs::read_dir(folder.trim()).unwrap().count(), 0, "the image's files would pass for restored data");
}
