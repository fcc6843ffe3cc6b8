//! Tests shipped files and folders, folders with a home, and volume subpaths from inside a container.

use std::fs;

use dunlin_core::contract::{Exit, StartFailure, StartSpec};
use dunlin_core::data::deploy::{Inquiry, Occasion};
use dunlin_gossip::model::{
    ContainerOption, EntryKind, FileBytes, FileTree, HostPath, Mount, MountSource, Purpose, Shipment, TreeEntry,
    Volume, VolumeName, Workload,
};
use dunlin_test_host::engine::{ContainerCleanup, SecondEngine, docker};
use dunlin_test_host::wait::until_true;

use super::host::{Host, TIMEOUT, image};

fn entry(path: &str, kind: EntryKind) -> TreeEntry {
    TreeEntry { path: path.to_owned(), kind, uid: 0, gid: 0, mode: 0o750 }
}

pub(crate) fn file(path: &str, text: &str) -> TreeEntry {
    entry(path, EntryKind::File(FileBytes(text.into())))
}

/// A start that mounts `source` at `/it`, with this shipment.
pub(crate) fn shipping(
    mut spec: StartSpec,
    source: &str,
    read_only: bool,
    purpose: Purpose,
    tree: Vec<TreeEntry>,
) -> StartSpec {
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    let host = MountSource::Host(HostPath { path: source.to_owned(), ..HostPath::default() });
    container.options = vec![
        ContainerOption::Mounts(vec![Mount { target: "/it".to_owned(), read_only, source: host }]),
        ContainerOption::Shipments(vec![Shipment { source: source.to_owned(), purpose, tree: FileTree(tree) }]),
    ];
    spec
}

/// Runs a container to completion, and returns the last line of its output.
pub(crate) async fn last_line(host: &mut Host, spec: StartSpec) -> String {
    let attempt = spec.attempt;
    host.run(spec).await;
    assert_eq!(host.exit(attempt).await, Exit::Code(0));
    host.log(Some(1)).await.trim().to_owned()
}

#[tokio::test]
async fn read_only_folder_arrives_with_modes_and_links_and_leaves_the_host_alone() {
    let Some(image) = image("read_only_folder_arrives", &[]) else { return };
    let mut host = Host::new().await;
    let tree = vec![
        entry("", EntryKind::Folder),
        entry("bin", EntryKind::Folder),
        file("bin/run", "#!/bin/sh\necho it runs\n"),
        entry("run", EntryKind::Link("bin/run".to_owned())),
    ];
    let spec = shipping(host.spec(1, &image.name, "/it/run"), "/nonexistent/scripts", true, Purpose::Copy, tree);
    assert_eq!(last_line(&mut host, spec).await, "it runs");
    assert!(!fs::exists("/nonexistent").unwrap());
}

#[tokio::test]
async fn files_reach_an_engine_that_cannot_see_the_data_directory() {
    let test = "files_reach_an_engine_that_cannot_see_the_data_directory";
    let Some(image) = image(test, &[]) else { return };
    if !nix::unistd::geteuid().is_root() {
        return dunlin_test_host::skip_test(test, "a second engine needs root");
    }
    let engine = SecondEngine::start(&image);
    let mut host = Host::with_engine(&engine.host).await;
    host.adopted().await;
    engine.hide(host.dir.path());

    let tree = vec![entry("", EntryKind::Folder), file("page", "hello"), entry("link", EntryKind::Link("page".into()))];
    let spec = shipping(host.spec(1, &image.name, "cat /it/link"), "/project/html", true, Purpose::Copy, tree);
    assert_eq!(last_line(&mut host, spec).await, "hello");
    for (attempt, expected) in [(2, "a b"), (3, "a b b")] {
        let spec = host.spec(attempt, &image.name, "echo b >> /it; echo $(cat /it)");
        let spec = shipping(spec, "/project/db.json", false, Purpose::Copy, vec![file("", "a\n")]);
        assert_eq!(last_line(&mut host, spec).await, expected, "a write reaches the agent's copy");
    }

    let root = engine.docker(&["info", "--format", "{{.DockerRootDir}}"]).unwrap();
    let links = format!("{}/dunlin-{}", root.trim(), host.node());
    assert!(fs::exists(&links).unwrap());
    host.forget();
    until_true("the links to go", TIMEOUT, async || {
        host.drivers.sweep_mirror().await;
        !fs::exists(&links).unwrap()
    })
    .await;
}

#[tokio::test]
async fn seed_fills_a_folder_once_and_never_replaces_lost_data() {
    let Some(image) = image("seed_fills_a_folder_once", &[]) else { return };
    let mut host = Host::new().await;
    let folder = host.dir.path().join("project/data").display().to_string();
    let seeded = |host: &Host, attempt, content| {
        let spec = host.spec(attempt, &image.name, "echo $(cat /it/rows); echo more >> /it/rows");
        shipping(spec, &folder, false, Purpose::Seed, vec![entry("", EntryKind::Folder), file("rows", content)])
    };
    for (attempt, content, expect) in [(1, "first\n", "first"), (2, "second\n", "first more")] {
        let spec = seeded(&host, attempt, content);
        assert_eq!(last_line(&mut host, spec).await, expect);
    }
    fs::remove_dir_all(&folder).unwrap();
    host.start(StartSpec { data: [VolumeName(folder.clone())].into(), ..seeded(&host, 3, "third\n") });
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.contains(&format!("`dunlin volume rm {folder} --forget`")), "{why}");
    assert!(!fs::exists(&folder).unwrap());
}

#[tokio::test]
async fn subpath_mounts_a_part_of_a_volume_or_is_refused_by_an_old_engine() {
    let Some(image) = image("subpath_mounts_a_part_of_a_volume", &[]) else { return };
    let mut host = Host::new().await;
    let name = format!("dunlin-test-subpath-{}", std::process::id());
    let script = "/bin/busybox mkdir /v/part; echo inside > /v/part/x";
    docker(&["run", "--rm", "-v", &format!("{name}:/v"), &image.name, "/bin/sh", "-c", script]).unwrap();
    let mut spec = host.spec(1, &image.name, "cat /it/x");
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    let source = MountSource::Volume(Volume { name: Some(name.clone()), ..Volume::default() });
    container.options = vec![
        ContainerOption::Mounts(vec![Mount { target: "/it".to_owned(), read_only: false, source }]),
        ContainerOption::Subpaths([("/it".to_owned(), "part".to_owned())].into()),
    ];
    let api = docker(&["version", "--format", "{{.Server.APIVersion}}"]).unwrap();
    if api.strip_prefix("1.").and_then(|minor| minor.parse().ok()) >= Some(45_u32) {
        assert_eq!(last_line(&mut host, spec).await, "inside");
    } else {
        host.start(spec);
        assert_eq!(host.failure().await, StartFailure::Other("volume.subpath needs Docker Engine 26 or later".into()));
    }
    host.forget();
    host.no_containers().await;
    docker(&["volume", "rm", &name]).unwrap();
}

#[tokio::test]
async fn replica_does_not_start_on_a_restore_that_is_under_way() {
    let Some(image) = image("replica_does_not_start_on_a_restore", &[]) else { return };
    let mut host = Host::new().await;
    let folder = host.dir.path().join("restored").display().to_string();
    let label = format!("dunlin-test-restore={}", std::process::id());
    let restore = ContainerCleanup(label.clone());
    let mount = format!("{folder}:/data");
    let script = "echo half > /data/rows; sleep 1000";
    docker(&["run", "-d", "--label", &label, "-v", &mount, &image.name, "/bin/sh", "-c", script]).unwrap();
    let names = [VolumeName(folder.clone())].into();
    let inquiry = Inquiry {
        occasion: Occasion::NewHome { is_complete: false, had_data: true },
        names,
        images: [].into(),
        written: [].into(),
        folders: [].into(),
    };
    assert_eq!(host.drivers.report(&inquiry).await.containers.len(), 1);
    let start = |host: &Host, attempt| {
        let spec = shipping(host.spec(attempt, &image.name, "cat /it/rows"), &folder, false, Purpose::Seed, vec![]);
        StartSpec { data: inquiry.names.clone(), ..spec }
    };
    host.start(start(&host, 1));
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.contains("is still being written to by container"), "{why}");

    drop(restore);
    fs::write(format!("{folder}/rows"), "whole\n").unwrap();
    let spec = start(&host, 2);
    assert_eq!(last_line(&mut host, spec).await, "whole");
}
