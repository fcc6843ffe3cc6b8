//! Shipped files follow the files on a node's host from which a deploy took them.

use dunlin_gossip::model::{
    ContainerFile, ContainerOption, DataOwner, EntryKind, FileBytes, FileContent, FileTree, Grant, HostPath, Image,
    Mount, MountAccess, MountSource, Original, OriginalUse, Purpose, Role, Service, Shipment, TreeEntry, VolumeName,
    Workload,
};

use super::backups::{node, send, with_engines};
use super::*;
use crate::contract::{DataOrigin, DeployOptions, DriverEvent, RolloutOrder, StartSpec, WrittenData};
use crate::data::backup::state::ClusterState;
use crate::data::originals::{OriginalsPlan, Planner, list_own, list_unused};
use crate::images::stored::StoredImage;
use crate::requests::access::{check_deploy, check_kept_uploads, check_stack};

const PATH: &str = "/shop/users";
const TARGET: &str = "/run/secrets/users";
const TIMEOUT: Duration = Duration::from_secs(5);

fn file(text: &str) -> FileTree {
    let kind = EntryKind::File(FileBytes(text.into()));
    FileTree(vec![TreeEntry { path: String::new(), kind, uid: 0, gid: 0, mode: 0o644 }])
}

fn container(options: Vec<ContainerOption>) -> Service {
    let mut service = service(3);
    let image = Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options };
    service.spec.workload = Workload::Docker(image);
    service
}

/// Three replicas that mount [`PATH`], which is shipped with this text.
fn mounting(text: &str, read_only: bool) -> Service {
    let source = MountSource::Host(HostPath { path: PATH.into(), ..HostPath::default() });
    container(vec![
        ContainerOption::Mounts(vec![Mount { target: "/users".into(), read_only, source }]),
        ContainerOption::Shipments(vec![Shipment { source: PATH.into(), purpose: Purpose::Copy, tree: file(text) }]),
    ])
}

/// Three replicas with a secret at [`TARGET`].
fn with_secret(text: &str) -> Service {
    let secret =
        ContainerFile { target: TARGET.into(), content: FileContent(text.into()), uid: 0, gid: 0, mode: 0o444 };
    container(vec![ContainerOption::Secrets(vec![secret])])
}

fn mount_on(n: usize, access: MountAccess) -> Original {
    Original { node: id(n), path: PATH.into(), usage: OriginalUse::Mount { source: PATH.into(), access } }
}

fn secret_from(path: &str) -> Original {
    let usage = OriginalUse::Declared { service: key("web").service, target: TARGET.into(), deployed: Vec::new() };
    Original { node: id(0), path: path.into(), usage }
}

/// Deploys `web` as an agent does that has found this original.
fn submit(cluster: &mut Cluster, web: Service, found: Option<Original>) -> OriginalsPlan {
    let services = BTreeMap::from([(key("web").service, web)]);
    let view = node(cluster, 1).view();
    let plan =
        Planner { view, stack: &stack(), services: &services, switch_data: &[].into() }.plan(Vec::from_iter(found));
    let options = DeployOptions { originals: Some(plan.originals.clone()), ..DeployOptions::default() };
    let policies = BTreeMap::new();
    let request =
        Request::Deploy { stack: stack(), services, policies, waves: None, options, ack: Ack::All, timeout: TIMEOUT };
    written(&send(cluster, 1, request));
    plan
}

/// Deploys three replicas of `web`, and waits for the end of the rollout.
fn deploy(cluster: &mut Cluster, web: Service, found: Option<Original>) -> OriginalsPlan {
    let plan = submit(cluster, web, found);
    settle(cluster);
    plan
}

fn settle(cluster: &mut Cluster) {
    cluster.run(Duration::from_secs(60));
    cluster.until("all replicas run", 60, |f| f.is_up("web", 3));
}

fn edit(cluster: &mut Cluster, path: &str, text: &str) {
    let request = Request::SetOriginalContent { node: id(0), path: path.into(), tree: Some(file(text)), ack: Ack::All };
    written(&send(cluster, 0, request));
}

fn read(workload: &Workload) -> String {
    let mounted = workload.shipments().first().and_then(|shipment| shipment.tree.as_file());
    let bytes = mounted.or_else(|| Some(&workload.files().next()?.content.0)).expect("a file");
    String::from_utf8_lossy(bytes).into_owned()
}

fn list_starts(cluster: &Cluster) -> Vec<StartSpec> {
    cluster.hosts.iter().flat_map(|host| host.running.values().cloned()).collect()
}

/// The content with which each replica has started.
fn list_started(cluster: &Cluster) -> Vec<String> {
    list_starts(cluster).iter().map(|start| read(&start.workload)).collect()
}

/// The content that the running replicas are to get.
fn list_wanted(cluster: &Cluster) -> Vec<String> {
    let wanted = (0..3).flat_map(|n| node(cluster, n).list_wanted_files(|_| false).into_values());
    wanted.map(|files| read(&files.workload)).collect()
}

fn roll_back(cluster: &mut Cluster) {
    let order = RolloutOrder::Undo { to: None };
    written(&send(cluster, 1, Request::Rollout { service: key("web"), order, ack: Ack::All, timeout: TIMEOUT }));
    settle(cluster);
}

/// A cluster in which `web` follows [`PATH`] on the first node, which was deployed as `ann bob` and is now `ann`.
fn edited(access: MountAccess) -> Cluster {
    let mut cluster = with_engines(3);
    deploy(&mut cluster, mounting("ann bob", access != MountAccess::Writable), Some(mount_on(0, access)));
    edit(&mut cluster, PATH, "ann");
    cluster
}

#[test]
fn edit_reaches_all_running_replicas_and_restarts_none() {
    let mut cluster = edited(MountAccess::ReadOnly);
    cluster.run(Duration::from_secs(60));
    assert_eq!(list_wanted(&cluster), ["ann"; 3]);
    assert_eq!(list_started(&cluster), ["ann bob"; 3]);
}

#[test]
fn only_the_originals_host_mounts_and_publishes_it() {
    let cluster = edited(MountAccess::ReadOnly);
    for start in list_starts(&cluster) {
        assert_eq!(start.implicit.originals[PATH].is_some(), start.node == id(0));
    }
    assert_eq!([0, 1].map(|n| list_own(node(&cluster, n).view()).len()), [1, 0]);
}

#[test]
fn only_replica_that_may_write_to_an_original_starts_on_its_host() {
    for n in 0..3 {
        let mut cluster = with_engines(3);
        let web = Service { mode: Mode::Replicated(1), ..mounting("ann", false) };
        submit(&mut cluster, web, Some(mount_on(n, MountAccess::Writable)));
        cluster.until("it runs", 30, |f| f.is_up("web", 1));
        assert_eq!(list_starts(&cluster)[0].node, id(n));
    }
}

#[test]
fn replica_starts_with_an_edit_that_its_node_missed_although_the_originals_host_is_down() {
    let mut cluster = edited(MountAccess::ReadOnly);
    cluster.kill(2);
    settle(&mut cluster);
    edit(&mut cluster, PATH, "cat");
    cluster.kill(0);
    cluster.boot(2);
    settle(&mut cluster);
    cluster.kill(1);
    settle(&mut cluster);
    assert_eq!(list_started(&cluster), ["cat"; 3]);
}

#[test]
fn deploy_from_a_laptop_ends_the_following_only_with_other_content() {
    let mut cluster = edited(MountAccess::ReadOnly);
    let unchanged = deploy(&mut cluster, mounting("ann bob", true), None);
    assert_eq!(unchanged, OriginalsPlan { originals: vec![mount_on(0, MountAccess::ReadOnly)], ..Default::default() });
    assert_eq!(list_unused(node(&cluster, 0).view()), [].into());

    let changed = deploy(&mut cluster, mounting("dan", true), None);
    assert_eq!(changed.notes, ["edits of /shop/users on n0 no longer reach the running containers"]);
    assert_eq!(list_started(&cluster), ["dan"; 3]);
    assert_eq!(list_unused(node(&cluster, 0).view()), [(id(0), PATH.to_owned())].into());
}

#[test]
fn deploy_of_the_same_content_from_another_host_restarts_the_service_that_mounts_the_former_original() {
    let mut cluster = edited(MountAccess::ReadOnly);
    let mut deploy_on = |n| deploy(&mut cluster, mounting("ann bob", true), Some(mount_on(n, MountAccess::ReadOnly)));
    assert_eq!(deploy_on(0).restarts, [].into());
    assert_eq!(deploy_on(1).restarts, [key("web")].into());
}

#[test]
fn stack_of_an_earlier_release_follows_from_its_next_deploy_and_restarts_only_for_a_writable_file() {
    for (access, restarts) in [(MountAccess::ReadOnly, 0), (MountAccess::Writable, 1)] {
        let mut cluster = with_engines(3);
        let web = mounting("ann bob", access == MountAccess::ReadOnly);
        deploy(&mut cluster, web.clone(), None);
        assert_eq!(list_wanted(&cluster), [""; 0]);
        let plan = deploy(&mut cluster, web, Some(mount_on(0, access)));
        assert_eq!(plan.notes[0], "edits of /shop/users on n0 now reach the running containers");
        assert_eq!(plan.restarts.len(), restarts);
    }
}

#[test]
fn rollback_keeps_the_present_content_of_a_mount() {
    let mut cluster = edited(MountAccess::ReadOnly);
    deploy(&mut cluster, mounting("ann", true), Some(mount_on(0, MountAccess::ReadOnly)));
    roll_back(&mut cluster);
    assert_eq!(list_started(&cluster), ["ann"; 3]);
}

#[test]
fn rollback_keeps_the_present_content_of_a_secret_unless_that_came_from_another_file() {
    for (first_path, expected) in [(PATH, "new"), ("/shop/other", "old")] {
        let mut cluster = with_engines(3);
        deploy(&mut cluster, with_secret("old"), Some(secret_from(first_path)));
        edit(&mut cluster, PATH, "new");
        deploy(&mut cluster, with_secret("new"), Some(secret_from(PATH)));
        roll_back(&mut cluster);
        assert_eq!(list_started(&cluster), [expected; 3]);
    }
}

#[test]
fn rollback_gives_no_writer_an_original_that_was_deployed_read_only() {
    let mut cluster = edited(MountAccess::Writable);
    deploy(&mut cluster, mounting("ann", true), Some(mount_on(0, MountAccess::ReadOnly)));
    roll_back(&mut cluster);
    assert!(list_starts(&cluster).iter().all(|start| start.implicit.originals.is_empty()));
}

#[test]
fn writable_original_closes_its_stack_to_the_role_deploy() {
    let is_open = |access| {
        let grant = Grant { role: Role::Deploy, ..Grant::ADMIN };
        check_stack(node(&edited(access), 1).view(), &grant, &stack()).is_ok()
    };
    assert!(is_open(MountAccess::ReadOnly));
    assert!(!is_open(MountAccess::Writable));
}

#[test]
fn kept_upload_of_a_user_gets_no_writable_original() {
    let cluster = with_engines(1);
    let services = BTreeMap::from([(key("web").service, mounting("ann", false))]);
    let kept = [(key("web").service, StoredImage { name: "users/ann/web:1".into(), digest: "sha256:0".into() })].into();
    let check =
        |originals: &[Original]| check_kept_uploads(node(&cluster, 0).view(), &stack(), &services, &kept, originals);
    assert_eq!(check(&[]), Ok(()));
    assert!(check(&[mount_on(0, MountAccess::Writable)]).is_err());
}

#[test]
fn role_deploy_cannot_relabel_an_original() {
    let cluster = edited(MountAccess::ReadOnly);
    let is_allowed = |relabel: &str| {
        let mut web = mounting("ann bob", true);
        let path = HostPath { path: PATH.into(), relabel: relabel.into(), ..HostPath::default() };
        web.spec.workload.mounts_mut()[0].source = MountSource::Host(path);
        let grant = Grant { role: Role::Deploy, ..Grant::ADMIN };
        let services = [(key("web").service, web)].into();
        check_deploy(node(&cluster, 1).view(), &grant, &stack(), &services, &DeployOptions::default()).is_ok()
    };
    assert!(is_allowed(""));
    assert!(!is_allowed("Z"));
}

#[test]
fn removed_stack_leaves_no_original_to_a_new_one_of_its_name() {
    let mut cluster = edited(MountAccess::ReadOnly);
    written(&send(&mut cluster, 1, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT }));
    assert_eq!(list_unused(node(&cluster, 0).view()).len(), 1);
    assert_eq!(deploy(&mut cluster, mounting("ann bob", true), None).originals, []);
    assert_eq!(list_started(&cluster), ["ann bob"; 3]);
}

#[test]
fn edit_after_a_container_has_changed_its_copy_is_reported() {
    let mut cluster = edited(MountAccess::Writable);
    let alloc = cluster.hosts[1].running.keys().next().copied();
    let origin = DataOrigin::Owner(DataOwner::File { stack: stack(), source: PATH.into() });
    let write = WrittenData { volume: VolumeName("/files/users".into()), origin, alloc, since: None };
    cluster.enqueue(1, Duration::ZERO, Input::Driver(DriverEvent::Written(Box::new(write))));
    cluster.run(Duration::from_secs(5));
    let find_copy = |cluster: &Cluster| list_own(node(cluster, 0).view())[PATH].ignored_for.clone();
    assert_eq!(find_copy(&cluster), None);

    edit(&mut cluster, PATH, "cat");
    assert_eq!(find_copy(&cluster).map(|copy| copy.node).as_deref(), Some("n1"));
}

#[test]
fn backup_has_the_newest_content() {
    let state = ClusterState::capture(node(&edited(MountAccess::ReadOnly), 1));
    assert_eq!(read(&state.stacks[&stack()][&key("web").service].service.0.spec.workload), "ann");
}
