//! Tests that the journal of a single mounted file reaches the next container, and no other database.

use std::fs;
use std::path::PathBuf;

use bollard::query_parameters::RemoveVolumeOptions;
use dunlin_core::contract::{Exit, NodeEvent, PathRole, StartSpec, WrittenPath};
use dunlin_gossip::model::{ContainerOption, HostPath, Mount, MountSource, Workload};
use dunlin_test_host::wait::until_true;

use super::host::{Host, TIMEOUT, image};

const WRITE: &str = "echo rows >$db-wal; echo undo >$db-journal; chown 7:8 $db-wal; chmod 640 $db-wal";
const HAS_JOURNAL: &str = "[ \"$(echo $(cat $db-*; stat -c %u:%g:%a $db-wal))\" = 'undo rows 7:8:640' ]";
const HAS_NONE: &str = "[ \"$(ls ${db%/*})\" = db ]";

fn make_database(host: &Host) -> PathBuf {
    let path = host.dir.path().join("db");
    fs::write(&path, "SQLite format 3\0").unwrap();
    path
}

/// The script finds the database's real path in `$db`, as SQLite does.
fn spec(host: &Host, attempt: u32, image: &str, script: &str) -> StartSpec {
    let path = host.dir.path().join("db").display().to_string();
    let mut spec = host.spec(attempt, image, &format!("db=$(readlink -f /app/db); {script}"));
    let written = WrittenPath { source: path.clone(), role: PathRole::Data };
    spec.implicit.written_paths.insert("/app/db".into(), written);
    let source = MountSource::Host(HostPath { path, create: true, ..HostPath::default() });
    let Workload::Docker(container) = &mut spec.workload else { panic!("no container") };
    container.options =
        vec![ContainerOption::Mounts(vec![Mount { target: "/app/db".into(), read_only: false, source }])];
    spec
}

/// Runs a script that has to succeed.
async fn run(host: &mut Host, attempt: u32, image: &str, script: &str) {
    host.run(spec(host, attempt, image, script)).await;
    assert_eq!(host.exit(attempt).await, Exit::Code(0), "attempt {attempt}: {}", host.log(None).await);
}

async fn remove_containers(host: &Host) {
    let aside = host.drivers.shared.engine.dirs.list_runs().into_iter().filter(|run| run.expires.is_some());
    for run in aside {
        host.drivers.shared.engine.remove(&run.container).await;
    }
    host.forget();
    host.no_containers().await;
}

/// Removes the containers, and the volume with the journal.
async fn clean_up(host: &Host) {
    remove_containers(host).await;
    let engine = &host.drivers.shared.engine;
    for record in fs::read_dir(host.dir.path().join("journals")).unwrap() {
        if let Some(volume) = record.unwrap().file_name().to_str().unwrap().strip_suffix(".folder") {
            engine.client().unwrap().remove_volume(volume, None::<RemoveVolumeOptions>).await.unwrap();
        }
    }
}

#[tokio::test]
async fn container_starts_again_with_its_journal_unless_the_database_has_changed() {
    let test = "container_starts_again_with_its_journal_unless_the_database_has_changed";
    let Some(image) = image(test, &[]) else { return };
    let mut host = Host::new().await;
    let database = make_database(&host);
    let script = format!("{HAS_JOURNAL} && exit 7; {WRITE}");
    run(&mut host, 1, &image.name, &script).await;
    let first = host.containers();
    host.run(spec(&host, 2, &image.name, &script)).await;
    assert_eq!((host.exit(2).await, host.containers()), (Exit::Code(7), first));

    fs::write(&database, "SQLite format 3\0from a backup").unwrap();
    run(&mut host, 3, &image.name, &script).await;
    clean_up(&host).await;
}

#[tokio::test]
async fn journal_outlives_its_containers_until_the_database_deletes_it() {
    let Some(image) = image("journal_outlives_its_containers_until_the_database_deletes_it", &[]) else { return };
    let mut host = Host::new().await;
    let database = make_database(&host);
    run(&mut host, 1, &image.name, WRITE).await;
    run(&mut host, 2, &image.name, HAS_JOURNAL).await;

    remove_containers(&host).await;
    host = host.restart(async || {}).await;
    host.adopted().await;
    run(&mut host, 3, &image.name, &format!("{HAS_JOURNAL} && echo more >>/app/db")).await;
    run(&mut host, 4, &image.name, &format!("{HAS_JOURNAL} && rm $db-*")).await;
    run(&mut host, 5, &image.name, HAS_NONE).await;
    assert!(fs::read_to_string(database).unwrap().ends_with("more\n"));
    clean_up(&host).await;
}

#[tokio::test]
async fn container_cannot_replace_the_link_to_its_database() {
    let Some(image) = image("container_cannot_replace_the_link_to_its_database", &[]) else { return };
    let mut host = Host::new().await;
    make_database(&host);
    let script = "until grep -q ' /app/db ' /proc/mounts; do sleep 0.1; done
        echo new >/app/new; ! rm /app/db && ! mv /app/new /app/db && grep -q SQLite /app/db";
    run(&mut host, 1, &image.name, script).await;
    clean_up(&host).await;
}

#[tokio::test]
async fn journal_of_a_replaced_or_changed_file_is_set_aside() {
    let Some(image) = image("journal_of_a_replaced_or_changed_file_is_set_aside", &[]) else { return };
    let mut host = Host::new().await;
    let database = make_database(&host);
    run(&mut host, 1, &image.name, WRITE).await;

    fs::rename(&database, database.with_extension("old")).unwrap();
    make_database(&host);
    run(&mut host, 2, &image.name, &format!("{HAS_NONE} && ({WRITE})")).await;

    fs::write(&database, "SQLite format 3\0from a backup").unwrap();
    run(&mut host, 3, &image.name, HAS_NONE).await;

    let mut archives = 0;
    while archives < 2 {
        let event = tokio::time::timeout(TIMEOUT, host.drivers.next_engine_warning()).await.unwrap();
        if let NodeEvent::JournalSetAside { archive, .. } = event {
            assert!(fs::read_to_string(archive).unwrap().contains("rows"));
            archives += 1;
        }
    }
    clean_up(&host).await;
}

#[tokio::test]
async fn journal_of_an_earlier_version_is_saved_while_its_file_is_away() {
    let Some(image) = image("journal_of_an_earlier_version_is_saved_while_its_file_is_away", &[]) else { return };
    let mut host = Host::new().await;
    let database = make_database(&host);
    let mut earlier = spec(&host, 1, &image.name, &format!("{WRITE}; echo ready; sleep 1000"));
    earlier.implicit.written_paths.clear();
    host.run(earlier).await;
    host.wait_for_log("ready").await;

    let records = host.dir.path().join("journals");
    host = host.restart(async || fs::remove_dir_all(&records).unwrap()).await;
    host.adopted().await;
    until_true("the file to be recorded", TIMEOUT, async || records.exists()).await;

    let away = database.with_extension("away");
    fs::rename(&database, &away).unwrap();
    remove_containers(&host).await;
    host.exit(1).await;
    assert!(!database.exists(), "the engine has made a folder in its place");

    fs::rename(&away, &database).unwrap();
    run(&mut host, 2, &image.name, &format!("[ -L /app/db ] && {HAS_JOURNAL}")).await;
    clean_up(&host).await;
}
