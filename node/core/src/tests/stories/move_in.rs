//! A project moves in from Docker Compose, or is deployed on the data that Compose has left.

use dunlin_gossip::model::{Constraint, DataOwner, DriverKind, Image, ReplicaKey, Service, Slot, VolumeName, Workload};

use super::*;
use crate::contract::{DeployOptions, MoveIn, StartSpec};
use crate::data::deploy::{Decided, FoundHome};
use crate::requests::move_in::check_deploy;
use crate::view::View;

const TIMEOUT: Duration = Duration::from_secs(5);

fn with_engines() -> Cluster {
    Cluster::prepared(4, |_, host| host.header.drivers.push(DriverKind::Docker))
}

fn container() -> Service {
    let mut service = service(1);
    let image = Image { image: "app".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    service.spec.workload = Workload::Docker(image);
    service
}

/// A container with the volume `data`.
fn database() -> Service {
    let mut service = container();
    service.spec.constraints.push(Constraint::on_volume("data"));
    service
}

/// A project whose service `db` has this anonymous volume.
fn project(volume: &str) -> MoveIn {
    let replica = ReplicaKey { service: key("db"), slot: Slot::Number(1) };
    let owner = DataOwner::Volume { replica, target: "/data".into() };
    MoveIn { stack: stack(), folder: "/shop".into(), unnamed: [(VolumeName(volume.into()), owner)].into() }
}

fn ask(cluster: &mut Cluster, n: usize, request: Request) -> Reply {
    let request = cluster.request(n, request);
    cluster.reply(request)
}

fn from(folder: &str) -> DeployOptions {
    DeployOptions { folder: Some(folder.into()), ..DeployOptions::default() }
}

fn deploy_from(cluster: &mut Cluster, folder: &str, services: &[(&str, Service)]) {
    let request = Request::Deploy {
        stack: stack(),
        services: services.iter().map(|(name, service)| (key(name).service, service.clone())).collect(),
        policies: BTreeMap::new(),
        waves: None,
        options: from(folder),
        ack: Ack::All,
        timeout: TIMEOUT,
    };
    written(&ask(cluster, 0, request));
    cluster.until("all run", 30, |f| services.iter().all(|(name, _)| f.is_up(name, 1)));
}

fn remove(cluster: &mut Cluster) {
    written(&ask(cluster, 0, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT }));
    cluster.run(Duration::from_secs(5));
}

fn set_home(cluster: &mut Cluster, n: usize) {
    let volume = VolumeName("data".into());
    let request = Request::SetVolumeHome { volume, node: Some(id(n)), stack: None, ack: Ack::All, timeout: TIMEOUT };
    written(&ask(cluster, 0, request));
}

fn view(cluster: &Cluster) -> &View {
    cluster.hosts[0].node.as_ref().expect("it runs").view()
}

fn starts_on(cluster: &Cluster, n: usize) -> Vec<&StartSpec> {
    cluster.hosts[n].running.values().collect()
}

#[test]
fn services_start_on_composes_host_with_their_anonymous_volumes() {
    let mut cluster = with_engines();
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    deploy_from(&mut cluster, "/shop", &["db", "web", "worker", "cache"].map(|name| (name, container())));

    let starts = starts_on(&cluster, 2);
    assert_eq!(starts.len(), 4, "{}", cluster.describe());
    let db = starts.iter().find(|start| start.replica.service == key("db")).expect("db");
    assert_eq!(Vec::from_iter(db.implicit.recorded.values()), [&VolumeName("3fa9".into())]);
}

#[test]
fn service_without_data_heals_when_composes_host_fails() {
    let mut cluster = with_engines();
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    deploy_from(&mut cluster, "/shop", &[("web", container())]);
    cluster.kill(2);
    cluster.until("it heals", 60, |f| [0, 1, 3].into_iter().any(|n| !starts_on(f, n).is_empty()));
}

#[test]
fn removed_project_counts_as_moved_in_only_from_its_last_folder() {
    let mut cluster = with_engines();
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    deploy_from(&mut cluster, "/shop", &[("web", container())]);
    deploy_from(&mut cluster, "/checkout", &[("web", container())]);
    remove(&mut cluster);

    assert_eq!(view(&cluster).moved_in_on(&stack(), &from("/checkout")), Some(id(2)));
    assert_eq!(view(&cluster).moved_in_on(&stack(), &from("/other")), None);
}

#[test]
fn move_in_can_be_repeated_until_the_stack_exists() {
    let mut cluster = with_engines();
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    deploy_from(&mut cluster, "/shop", &[("db", container())]);

    let (_, text) = refused(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    assert!(text.contains("has a stack shop already"), "{text}");
}

#[test]
fn unnamed_volume_of_an_earlier_deploy_refuses_the_move() {
    let mut cluster = with_engines();
    written(&ask(&mut cluster, 2, Request::MoveIn(project("3fa9"))));
    for (n, volume) in [(2, "77c0"), (1, "3fa9")] {
        let (_, text) = refused(&ask(&mut cluster, n, Request::MoveIn(project(volume))));
        assert!(text.contains("dunlin volume rm 3fa9 --forget"), "{text}");
    }
}

#[test]
fn data_with_a_home_on_another_node_refuses_the_move() {
    let mut cluster = with_engines();
    let services = [(key("db").service, database())].into();
    set_home(&mut cluster, 1);
    let refusal = check_deploy(view(&cluster), &project("3fa9"), &services).expect_err("a refusal").to_string();
    assert!(refusal.contains("from n1, and not from n0"), "{refusal}");

    set_home(&mut cluster, 0);
    assert!(check_deploy(view(&cluster), &project("3fa9"), &services).is_ok());
}

/// The names of the nodes that a deploy of `db` and `web` asks for their images.
fn list_asked(cluster: &Cluster, homes: Vec<FoundHome>) -> Vec<String> {
    let services = [(key("db").service, database()), (key("web").service, container())].into();
    let decided = Decided { services, homes, detached: Vec::new(), notes: Vec::new() };
    let followers = decided.services.keys().map(|name| (name.clone(), "app".to_owned())).collect();
    let node = cluster.hosts[0].node.as_ref().expect("it runs");
    node.list_found_images(&stack(), &decided, &followers).into_iter().map(|inquiry| inquiry.home_name).collect()
}

#[test]
fn new_stack_asks_the_host_of_found_data_for_all_its_images() {
    let cluster = with_engines();
    let found = FoundHome { volume: VolumeName("data".into()), node: id(1), stack: None, may_have_data: true };
    assert_eq!(list_asked(&cluster, vec![found.clone()]), ["n1", "n1"]);
    assert!(list_asked(&cluster, vec![FoundHome { may_have_data: false, ..found }]).is_empty());
}

#[test]
fn chosen_home_is_asked_for_its_images_only_until_the_service_has_run() {
    let mut cluster = with_engines();
    set_home(&mut cluster, 3);
    assert_eq!(list_asked(&cluster, Vec::new()), ["n3", "n3"]);

    deploy_from(&mut cluster, "/shop", &[("db", database())]);
    remove(&mut cluster);
    assert!(list_asked(&cluster, Vec::new()).is_empty());
}
