//! Tests unnamed volumes, shipped files that containers write to, and the protection of volumes.

use std::fs;

use dunlin_core::contract::{DataOrigin, DriverCommand, StartFailure, StartSpec};
use dunlin_core::data::deploy::{Inquiry, Occasion, copy_name};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{AllocId, DataOwner, FaultKind, Purpose, ServiceName, StackName, VolumeName};
use dunlin_test_host::engine::{containers, docker};
use dunlin_test_host::wait::until_true;

use super::host::{Host, TIMEOUT, collect, image};
use super::shipments::{file, last_line, shipping};
use crate::LogQuery;

const IDLE: &str = "trap exit TERM; while :; do sleep 0.1; done";

fn volumes(host: &Host) -> Vec<String> {
    let listed = docker(&["volume", "ls", "--quiet", "--filter", &format!("label=dunlin.node={}", host.node())]);
    listed.unwrap().lines().map(str::to_owned).collect()
}

/// Runs a start to its end as another allocation, and returns its output.
async fn run_as(host: &mut Host, number: u64, spec: StartSpec) -> String {
    let alloc = AllocId(host.alloc().0 ^ number);
    host.run(StartSpec { alloc, ..spec }).await;
    host.exit(1).await;
    let output = collect(host.drivers.logs(alloc, LogQuery::default())).await;
    host.drivers.command(DriverCommand::Forget { alloc });
    output.trim().to_owned()
}

fn owner(spec: &StartSpec, target: &str) -> DataOwner {
    DataOwner::Volume { replica: spec.replica.clone(), target: target.to_owned() }
}

#[tokio::test]
async fn image_volume_keeps_its_data_before_and_after_it_has_a_home() {
    let Some(image) = image("image_volume_keeps_its_data", &["VOLUME /db/data"]) else { return };
    let mut host = Host::new().await;
    let spec = host.spec(1, &image.name, "echo -n x >> /db/data/rows; cat /db/data/rows");
    assert_eq!(run_as(&mut host, 1, spec.clone()).await, "x");
    let written = host.written.first().expect("the write is reported before the exit").clone();
    assert_eq!(written.origin, DataOrigin::Owner(owner(&spec, "/db/data")));
    assert!(written.volume.0.starts_with("t_web.1_data_"), "{written:?}");
    host.no_containers().await;

    let mut host = host.restart(async || {}).await;
    host.adopted().await;
    assert_eq!(run_as(&mut host, 2, spec.clone()).await, "xx");

    host.drivers.command(DriverCommand::Recorded(written.volume.clone()));
    let mut recorded = StartSpec { data: [written.volume.clone()].into(), ..spec.clone() };
    recorded.implicit.recorded.insert(owner(&spec, "/db/data"), written.volume.clone());
    assert_eq!(run_as(&mut host, 3, recorded.clone()).await, "xxx");
    host.no_containers().await;

    docker(&["volume", "rm", &written.volume.0]).unwrap();
    host.start(recorded);
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.starts_with("its host has no volume t_web.1_data_"), "{why}");
}

#[tokio::test]
async fn unwritten_volume_and_cache_go_with_their_allocation() {
    let Some(image) = image("unwritten_volume_and_cache_go", &["VOLUME /bin", "VOLUME /cache"]) else { return };
    let mut host = Host::new().await;
    for (attempt, expected) in [(1, "x"), (2, "xx")] {
        let mut spec = host.spec(attempt, &image.name, "echo -n x >> /cache/pages; cat /cache/pages");
        spec.implicit.caches = vec!["/cache".to_owned()];
        assert_eq!(last_line(&mut host, spec).await, expected);
    }
    assert_eq!(volumes(&host).len(), 2);
    host.forget();
    until_true("the volumes to go", TIMEOUT, async || volumes(&host).is_empty()).await;
    assert_eq!(host.written, [], "the image's own files are no writes");
}

#[tokio::test]
async fn second_allocation_does_not_share_a_volume_with_its_running_writer() {
    let Some(image) = image("second_allocation_does_not_share", &["VOLUME /data"]) else { return };
    let mut host = Host::new().await;
    let spec = host.spec(1, &image.name, &format!("touch /data/rows; {IDLE}"));
    host.run(spec.clone()).await;
    host.first_write().await;
    host.start(StartSpec { alloc: AllocId(host.alloc().0 ^ 1), ..spec });
    let StartFailure::Other(why) = host.failure().await else { panic!("expected StartFailure::Other") };
    assert!(why.starts_with("its previous container still writes to volume"), "{why}");
}

#[tokio::test]
async fn anonymous_volume_of_an_earlier_version_passes_to_the_next_container() {
    let Some(image) = image("anonymous_volume_of_an_earlier_version", &["VOLUME /data"]) else { return };
    let host = Host::new().await;
    let labels =
        [format!("--label=dunlin.cluster={}", "07".repeat(16)), format!("--label=dunlin.node={}", host.node())];
    let run = |replica: &str, alloc: u64, more: &[&str]| {
        let own = [format!("--label=dunlin.replica={replica}"), format!("--label=dunlin.alloc={}", AllocId(alloc))];
        let mut args = vec!["run", "--detach", "--label=dunlin.attempt=1"];
        args.extend(labels.iter().chain(&own).map(String::as_str));
        let id =
            docker(&[&args[..], more, &[&image.name, "/bin/sh", "-c", "echo rows > /data/rows"]].concat()).unwrap();
        docker(&["wait", &id]).unwrap();
        id
    };
    let alloc = host.alloc().0;
    let create = async || {
        let db = run("t/web.1", alloc, &[]);
        run("t/backup.1", alloc ^ 2, &["--volumes-from", &db]);
    };
    let mut host = host.restart(create).await;
    host.adopted().await;
    host.forget();
    host.drivers.command(DriverCommand::Forget { alloc: AllocId(alloc ^ 2) });
    host.no_containers().await;
    let spec = host.spec(1, &image.name, "cat /data/rows");
    assert_eq!(run_as(&mut host, 1, spec).await, "rows", "the volume must not pass to the sidecar");
    let volume = host.first_write().await.volume;
    host.no_containers().await;
    docker(&["volume", "rm", &volume.0]).unwrap();
}

#[tokio::test]
async fn report_names_the_volumes_of_an_image_that_the_engine_has() {
    let Some(image) = image("report_names_the_volumes", &["VOLUME /data"]) else { return };
    let host = Host::new().await;
    let images = [image.name.clone(), "dunlin-test/missing".to_owned()].into();
    let inquiry = Inquiry {
        occasion: Occasion::Deploy(StackName::new("t").unwrap()),
        names: [].into(),
        images,
        written: [].into(),
        folders: [].into(),
    };
    let expected = [(image.name.clone(), ["/data".to_owned()].into())].into();
    assert_eq!(host.drivers.report(&inquiry).await.image_volumes, expected);
}

fn with_file(host: &Host, image: &str, script: &str, content: &str, read_only: bool) -> StartSpec {
    let spec = host.spec(1, image, &format!("{script} cat /it"));
    shipping(spec, "/nonexistent/app.yml", read_only, Purpose::Copy, vec![file("", content)])
}

#[tokio::test]
async fn writable_file_is_replaced_until_a_container_changes_it() {
    let Some(image) = image("writable_file_is_replaced", &[]) else { return };
    let mut host = Host::new().await;
    let steps = [("one", "", "one"), ("two", "", "two"), ("two", "echo mine > /it;", "mine"), ("three", "", "mine")];
    for (number, (content, script, expected)) in (1..).zip(steps) {
        let spec = with_file(&host, &image.name, script, content, false);
        assert_eq!(run_as(&mut host, number, spec).await, expected);
        assert_eq!(host.written.len(), usize::from(expected == "mine"));
    }
    let copies = host.dir.path().join("files/t");
    until_true("the unchanged copies to go", TIMEOUT, async || fs::read_dir(&copies).unwrap().count() == 1).await;
    assert_eq!(fs::read_to_string(&host.written[0].volume.0).unwrap(), "mine\n");
}

#[tokio::test]
async fn running_reader_sees_what_another_service_writes_to_their_file() {
    let Some(image) = image("running_reader_sees", &[]) else { return };
    let mut host = Host::new().await;
    let mut reader = with_file(&host, &image.name, "until grep -q certificates /it; do sleep 0.1; done;", "{}", true);
    reader.replica.service.service = ServiceName::new("exporter").unwrap();
    reader.implicit.written_files.insert("/nonexistent/app.yml".to_owned());
    host.run(reader).await;
    let writer = with_file(&host, &image.name, "echo certificates > /it;", "{}", false);
    host.run(StartSpec { alloc: AllocId(host.alloc().0 ^ 1), ..writer }).await;
    host.wait_for_log("certificates").await;
}

#[tokio::test]
async fn changed_copy_of_an_earlier_version_is_reported_and_mounted() {
    let Some(image) = image("changed_copy_of_an_earlier_version", &[]) else { return };
    let host = Host::new().await;
    let folder = host.dir.path().join("files/t/web");
    let copy = folder.join(copy_name("/it"));
    let create = async || {
        fs::create_dir_all(&folder).unwrap();
        fs::write(&copy, "certificates").unwrap();
        fs::write(format!("{},delivered", copy.display()), format!("{}\n", hash64(b"{}"))).unwrap();
    };
    let mut host = host.restart(create).await;
    host.adopted().await;
    assert_eq!(host.first_write().await.volume.0, copy.display().to_string());
    let spec = with_file(&host, &image.name, "", "{}", false);
    assert_eq!(last_line(&mut host, spec).await, "certificates");
}

#[tokio::test]
async fn volume_is_unprotected_until_the_container_with_its_holders_name_is_removed() {
    let Some(image) = image("volume_is_unprotected_until_the_container_is_removed", &[]) else { return };
    let host = Host::new().await;
    let label = format!("dunlin.node={}", host.node());
    let volume = format!("unprotected-{}", host.node());
    let holder = format!("dunlin-keeps-{volume}-{:?}", host.drivers.shared.engine.node());
    docker(&["volume", "create", "--label", &label, &volume]).unwrap();
    docker(&["create", "--name", &holder, &image.name, "true"]).unwrap();

    host.drivers.command(DriverCommand::Protect([VolumeName(volume.clone())].into()));
    let list_unprotected = || host.drivers.faults().list_subjects(FaultKind::VOLUME_UNPROTECTED);
    until_true("the fault", TIMEOUT, async || list_unprotected() == [volume.as_str()]).await;

    docker(&["rm", &holder]).unwrap();
    // The next periodic cleanup would come only in half a minute.
    host.drivers.shared.engine.implicit.request_cleanup();
    until_true("the fault to end", TIMEOUT, async || list_unprotected().is_empty()).await;
    assert_eq!(containers(&label).len(), 1);
    assert_eq!(host.drivers.remove_volume(&volume).await, Ok(()));
}

#[tokio::test]
async fn protected_volume_survives_a_prune_until_it_is_released_or_removed() {
    let Some(_image) = image("protected_volume_survives_a_prune", &[]) else { return };
    let host = Host::new().await;
    let label = format!("dunlin.node={}", host.node());
    let [kept, released, missing] = ["kept", "released", "missing"].map(|name| format!("{name}-{}", host.node()));
    for name in [&kept, &released] {
        docker(&["volume", "create", "--label", &label, name]).unwrap();
    }
    let protect =
        |names: &[&String]| DriverCommand::Protect(names.iter().map(|name| VolumeName((*name).clone())).collect());
    host.drivers.command(protect(&[&kept, &released, &missing]));
    until_true("both holders", TIMEOUT, async || containers(&label).len() == 2).await;
    host.drivers.command(protect(&[&kept, &missing]));
    until_true("one holder", TIMEOUT, async || containers(&label).len() == 1).await;

    // A prune deletes the volumes that this filter lists.
    let unused =
        docker(&["volume", "ls", "--quiet", "--filter", "dangling=true", "--filter", &format!("label={label}")]);
    assert_eq!(unused, Ok(released));
    assert!(docker(&["volume", "inspect", &missing]).is_err(), "a holder must not create a lost volume");
    assert_eq!(host.drivers.remove_volume(&kept).await, Ok(()));
    assert_eq!(containers(&label), [""; 0]);
}
