//! Users, the audit log, and the requests by which the role `deploy` could leave its stack.

use dunlin_gossip::model::{
    AuditEntry, Channel, ContainerOption, EntryKind, FileTree, Grant, HostPath, Mount, MountSource, Purpose, Role,
    Service, Shipment, TokenId, TreeEntry, User, Volume, Workload,
};
use dunlin_gossip::time::Wall;

use super::backups::{node, send, with_engines};
use super::failures::container;
use super::*;
use crate::access::confinement::list_violations;
use crate::access::{audit, folders, users};
use crate::contract::edits::AccessEdit;
use crate::contract::{AccessRejection, SealedEdit};
use crate::requests::access::check_deploy;

fn edit(cluster: &mut Cluster, n: usize, edit: AccessEdit) {
    written(&send(cluster, n, Request::Sealed(SealedEdit::Access(Box::new(edit)))));
}

fn is_confined(options: Vec<ContainerOption>) -> bool {
    let mut service: Service = container();
    let Workload::Docker(image) = &mut service.spec.workload else { unreachable!("it is a container") };
    image.options = options;
    list_violations(&key("web"), &service.spec, &Grant { role: Role::Deploy, ..Grant::ADMIN }).is_empty()
}

#[test]
fn token_works_on_another_node_until_it_expires_or_is_replaced() {
    let mut cluster = with_engines(3);
    let since = cluster.wall();
    let expires = since.plus(Duration::from_hours(1));
    let add = |id| {
        let name = "ann".to_owned();
        let added_by = String::new();
        let user = User { id: TokenId(id), name, grant: Grant::ADMIN, token_hash: [1; 32], added_by, since, expires };
        AccessEdit::AddUser { user, may_replace: true, is_own: false }
    };
    let log_in =
        |cluster: &Cluster, hash, at| users::authenticate(node(cluster, 2).gossip(), TokenId(1), &[hash; 32], at).err();
    edit(&mut cluster, 0, add(1));
    assert_eq!(log_in(&cluster, 1, since), None);
    assert_eq!(log_in(&cluster, 2, since), Some(AccessRejection::UnknownToken));
    let later = expires.plus(Duration::from_secs(1));
    assert_eq!(log_in(&cluster, 1, later), Some(AccessRejection::Expired { name: "ann".into() }));
    edit(&mut cluster, 1, add(2));
    assert_eq!(log_in(&cluster, 1, since), Some(AccessRejection::UnknownToken));
}

#[test]
fn full_audit_log_drops_only_the_oldest_entries_of_its_busiest_author() {
    let mut cluster = with_engines(2);
    let entry = |user: &str, at| AuditEntry {
        at: Wall(at),
        user: user.into(),
        channel: Channel::Socket,
        node: String::new(),
        action: String::new(),
        subject: String::new(),
        error: None,
    };
    edit(&mut cluster, 0, AccessEdit::Audit(vec![entry("ann", 0)]));
    for round in 0..12 {
        edit(&mut cluster, 1, AccessEdit::Audit((1..=500).map(|n| entry("ci", round * 500 + n)).collect()));
    }
    let kept = audit::list(node(&cluster, 0).gossip().state());
    assert_eq!(kept.len(), audit::MAX_ENTRIES);
    assert_eq!(kept[..2], [entry("ann", 0), entry("ci", 1_002)]);
}

#[test]
fn only_paths_that_lie_in_no_other_folder_of_the_stack_may_be_mounted() {
    let own = format!("{}/{}", folders::ROOT, key("web").stack);
    let mounts = |rest: &str| {
        let source = MountSource::Host(HostPath { path: format!("{own}{rest}"), ..HostPath::default() });
        ContainerOption::Mounts(vec![Mount { target: "/t".into(), read_only: false, source }])
    };
    for rest in ["/0", "/1/db", "/2/db/data"] {
        assert!(is_confined(vec![mounts(rest)]), "{rest}");
    }
    for rest in ["", "/", "/1", "/1/db/link", "/1/..", "/2/db/", "/01/db", "_x/1/db", "/1/.db.dunlin-seed", "/1/a:b"] {
        assert!(!is_confined(vec![mounts(rest)]), "{rest}");
    }
    assert!(!is_confined(vec![mounts("/0"), mounts("")]));
}

#[test]
fn shipped_tree_may_have_links_but_nothing_below_one() {
    let ships = |entries: &[(&str, &EntryKind)]| {
        let entries = entries.iter().map(|&(path, kind)| TreeEntry {
            path: path.into(),
            kind: kind.clone(),
            uid: 0,
            gid: 0,
            mode: 0,
        });
        let shipment = Shipment { source: "/a".into(), purpose: Purpose::Copy, tree: FileTree(entries.collect()) };
        is_confined(vec![ContainerOption::Shipments(vec![shipment])])
    };
    let link = &EntryKind::Link("/".into());
    let folder = &EntryKind::Folder;
    assert!(ships(&[("", folder), ("a", folder), ("a/b", link)]));
    assert!(!ships(&[("", link)]));
    assert!(!ships(&[("", folder), ("a", link), ("a/b", folder)]));
    assert!(!ships(&[("", folder), ("a", link), ("a", folder)]));
    assert!(!ships(&[("", folder), ("/a", folder)]));
    assert!(!ships(&[("", folder), ("..", folder)]));
}

#[test]
fn made_up_volume_name_and_new_content_for_a_folder_of_the_host_need_an_admin() {
    let cluster = with_engines(1);
    let grant = Grant { role: Role::Deploy, paths: ["/srv".into()].into(), stacks: [].into() };
    let is_allowed = |volume: &str, options| {
        let mut service = container();
        service.spec.constraints.push(Constraint::on_volume(volume));
        let Workload::Docker(image) = &mut service.spec.workload else { unreachable!("it is a container") };
        image.options = options;
        let services = [(key("web").service, service)].into();
        check_deploy(node(&cluster, 0).view(), &grant, &key("web").stack, &services, &Default::default()).is_ok()
    };
    assert!(is_allowed("_data", vec![]));
    assert!(!is_allowed("_x/../blog_db", vec![]));
    assert!(is_allowed("/srv", vec![]));
    let tree = FileTree(vec![TreeEntry { path: String::new(), kind: EntryKind::Folder, uid: 0, gid: 0, mode: 0 }]);
    let seed = Shipment { source: "/srv".into(), purpose: Purpose::Seed, tree };
    assert!(!is_allowed("/srv", vec![ContainerOption::Shipments(vec![seed])]));
}

#[test]
fn subpath_of_a_shared_volume_cannot_be_widened_or_swapped() {
    let mounting = |subpath: Option<&str>, read_only| {
        let mut service = container();
        let Workload::Docker(image) = &mut service.spec.workload else { unreachable!("it is a container") };
        let source = MountSource::Volume(Volume { name: Some("uploads".into()), external: true, ..Volume::default() });
        image.options = vec![ContainerOption::Mounts(vec![Mount { target: "/t".into(), read_only, source }])];
        image.options.extend(subpath.map(|path| ContainerOption::Subpaths([("/t".into(), path.into())].into())));
        service
    };
    let mut cluster = with_engines(1);
    let grant = Grant { role: Role::Deploy, ..Grant::ADMIN };
    let is_allowed = |cluster: &Cluster, service| {
        let services = [(key("web").service, service)].into();
        check_deploy(node(cluster, 0).view(), &grant, &key("web").stack, &services, &Default::default()).is_ok()
    };
    written(&cluster.deploy(0, &[("web", mounting(Some("shop"), false))]));
    assert!(is_allowed(&cluster, mounting(Some("shop"), true)));
    assert!(!is_allowed(&cluster, mounting(Some("blog"), true)));
    assert!(!is_allowed(&cluster, mounting(None, true)));
    let mut reversed = mounting(Some("shop"), true);
    let Workload::Docker(image) = &mut reversed.spec.workload else { unreachable!("it is a container") };
    image.options.reverse();
    assert!(!is_allowed(&cluster, reversed));
    written(&cluster.deploy(0, &[("web", mounting(None, true))]));
    assert!(is_allowed(&cluster, mounting(Some("blog"), true)));
    assert!(!is_allowed(&cluster, mounting(Some("blog"), false)));
}
