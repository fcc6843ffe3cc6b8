//! Tests that a deploy keeps services on their data, and that each remedy in its messages works.

use dunlin_gossip::model::{DataOwner, ImplicitData, Peer, ReplicaKey, ServiceKey, Slot, Volume, VolumesFrom};

use super::*;

const COPY: &str = "/var/lib/dunlin/files/shop/0f-acme.json";

impl World {
    /// Adds each `--switch-data` that a message names.
    fn follow(mut self, message: &str) -> Self {
        let names: Vec<&str> =
            message.split("`--switch-data ").skip(1).filter_map(|rest| rest.split('`').next()).collect();
        assert!(!names.is_empty(), "no flag in: {message}");
        self.deploy.switch_data.extend(names.into_iter().map(volume));
        self
    }

    /// Replaces the source of a service's first mount.
    fn source(self, service: &str, source: MountSource) -> Self {
        self.with(service, |service| service.spec.workload.mounts_mut()[0].source = source)
    }

    fn named(self, service: &str, name: &str) -> Self {
        let source = MountSource::Volume(Volume { name: Some(name.into()), ..Volume::default() });
        self.source(service, source).with(service, |db| db.spec.constraints.push(Constraint::on_volume(name)))
    }

    fn implicit(mut self, name: &str, owner: DataOwner) -> Self {
        self = self.home(name, 2);
        let home = self.cluster.homes.get_mut(&volume(name)).unwrap();
        home.implicit = Some(ImplicitData { owner: owner.clone(), is_superseded: false, writer: None });
        self.cluster.implicit.insert(owner, volume(name));
        self
    }

    /// Records that `db` has written to an unnamed volume at `/data`.
    fn with_unnamed_data(self) -> Self {
        let replica = ReplicaKey { service: ServiceKey { stack: shop(), service: name("db") }, slot: Slot::Number(1) };
        self.implicit("shop_db.1_data_0f", DataOwner::Volume { replica, target: "/data".into() })
    }

    fn with_changed_file(self) -> Self {
        self.on(2, COPY, Kind::File, b"certificates")
            .implicit(COPY, DataOwner::File { stack: shop(), source: "/p/acme.json".into() })
    }

    /// Records that the home of `/p/html` was seeded with `v1`, and now has this content.
    fn with_seeded_html(mut self, content: &[u8]) -> Self {
        self = self.home("/p/html", 2).on(2, "/p/html", Kind::Folder, content);
        self.cluster.homes.get_mut(&volume("/p/html")).unwrap().seed = Some(tree(Kind::Folder, b"v1").digest());
        self
    }
}

impl Decided {
    fn said(&self) -> String {
        self.notes.iter().map(|note| format!("{note}\n")).collect()
    }
}

/// A deploy of `db` with `path`, while it runs with rows in `/p/data` on the second node.
fn redeploy(path: &str) -> World {
    let running = data().decide().services;
    World::new().mount("db", path, BESIDE).home("/p/data", 2).on(2, "/p/data", Kind::Folder, b"rows").after(&running)
}

#[test]
fn deploy_from_another_checkout_keeps_the_data_whatever_that_checkout_holds() {
    let running = data().decide().services;
    let checkouts = [
        redeploy("/q/data"),
        redeploy("/q/data").local(0, "/q/data", Kind::Folder, b"README"),
        redeploy("/q/data").local(1, "/q/data", Kind::Folder, b"test rows"),
        redeploy("/q/data").home("/q/data", 3),
    ];
    for world in checkouts {
        let decided = world.decide();
        assert_eq!(decided.services, running);
        assert!(decided.said().contains("the stack keeps its data in /p/data on n2, not in /q/data"));
    }
}

#[test]
fn flag_in_the_note_switches_to_the_folder_of_another_checkout() {
    let world = redeploy("/q/data").local(1, "/q/data", Kind::Folder, b"restored");
    let said = world.decide().said();
    let decided = world.follow(&said).decide();
    assert_eq!((decided.folders("db"), decided.found()), (vec!["/q/data"], vec![("/q/data", node(1))]));
    assert!(decided.said().contains("/p/data is no longer used, and stays on n2"));
}

#[test]
fn home_that_an_operator_gives_to_the_new_folder_switches_to_it() {
    let mut world = redeploy("/q/data");
    world.cluster.homes.insert(volume("/q/data"), Home::new(Hlc(2), node(3), None));
    assert_eq!(world.decide().folders("db"), ["/q/data"]);
}

#[test]
fn global_service_keeps_its_folders_when_deployed_from_another_checkout() {
    let global = |path| World::new().mount("db", path, BESIDE).with("db", |db| db.mode = Mode::Global);
    let running = global("/p/data").decide().services;
    assert_eq!(global("/q/data").after(&running).decide().services, running);
}

#[test]
fn other_source_for_data_is_refused_until_the_flag_allows_it() {
    let changes = [
        redeploy("/p/data").source("db", MountSource::Host(HostPath { path: "/p/db".into(), ..HostPath::default() })),
        redeploy("/p/data").named("db", "_data"),
        redeploy("/p/data").source("db", MountSource::Volume(Volume::default())),
    ];
    for world in changes {
        let refusal = world.refusal();
        assert!(refusal.starts_with("shop/db would no longer find its data in /data: /p/data on n2"), "{refusal}");
        assert!(world.follow(&refusal).try_decide().is_ok());
    }
}

#[test]
fn data_at_another_target_needs_the_flag_and_is_not_called_unused() {
    let running = data().named("db", "_data").decide().services;
    let volume = || data().named("db", "_data").home("shop_data", 2).after(&running);
    for target in ["/db", "/data/18"] {
        for (world, name) in [(volume(), "volume shop_data"), (redeploy("/p/data"), "/p/data")] {
            let world = world.with("db", |db| db.spec.workload.mounts_mut()[0].target = target.into());
            let refusal = world.refusal();
            let expected = format!("shop/db would find {name} in {target}, and no longer in /data");
            assert!(refusal.starts_with(&expected), "{refusal}");
            assert_eq!(
                world.follow(&refusal).decide().said(),
                format!("shop/db has {name} in {target}, with its data\n")
            );
        }
    }
}

#[test]
fn renamed_volume_is_refused_only_if_it_was_used() {
    let running = data().named("db", "_data").decide().services;
    let renamed = || data().named("db", "_rows").after(&running);
    assert!(renamed().try_decide().is_ok());
    assert!(renamed().home("shop_data", 2).refusal().contains("volume shop_data on n2"));
}

#[test]
fn empty_folder_may_be_replaced() {
    assert!(redeploy("/p/data").on(2, "/p/data", Kind::EmptyFolder, b"").named("db", "_data").try_decide().is_ok());
}

#[test]
fn parent_mount_that_shows_the_same_data_is_accepted() {
    let running = data().with("db", |db| db.spec.workload.mounts_mut()[0].target = "/p/data".into()).decide().services;
    let parent = World::new().mount("db", "/p", BESIDE).home("/p/data", 2).on(2, "/p/data", Kind::Folder, b"rows");
    assert!(parent.on(2, "/p", Kind::Folder, b"rows").after(&running).try_decide().is_ok());
}

#[test]
fn path_of_the_hosts_may_be_dropped_but_not_replaced() {
    let everywhere = |world| (1..=3).fold(world, |world: World, n| world.on(n, "/srv/data", Kind::Folder, b"rows"));
    let running = everywhere(World::new().mount("db", "/srv/data", ABSOLUTE)).decide().services;
    let mounting = |path| everywhere(World::new().mount("db", path, ABSOLUTE)).after(&running);
    assert!(mounting("/srv/other").try_decide().is_ok());
    assert!(mounting("/data").refusal().contains("/srv/data on the nodes"));
}

#[test]
fn removed_stack_is_refused_from_another_checkout_and_accepted_from_its_own() {
    let from = |path| World::new().mount("db", path, BESIDE).home("/p/data", 2).on(2, "/p/data", Kind::Folder, b"rows");
    let refusal = from("/q/data").refusal();
    assert!(refusal.starts_with("the stack has data from /p/data on n2, but this deploy mounts /q/data"), "{refusal}");
    assert_eq!(from("/p/data").decide().folders("db"), ["/p/data"]);
    assert_eq!(from("/q/data").follow(&refusal).decide().folders("db"), ["/q/data"]);
}

#[test]
fn new_mount_over_an_unnamed_volume_is_refused_and_both_remedies_work() {
    let running = data().source("db", MountSource::Volume(Volume::default())).decide().services;
    for is_removed in [false, true] {
        let named = |name| {
            let world = data().named("db", name).with_unnamed_data();
            if is_removed { world } else { world.after(&running) }
        };
        let refusal = named("_data").refusal();
        assert!(refusal.contains("mount a volume with `name: shop_db.1_data_0f` to keep it"), "{refusal}");
        assert!(named("shop_db.1_data_0f").try_decide().is_ok());
        assert!(named("_data").follow(&refusal).try_decide().is_ok());
    }
}

#[test]
fn renamed_service_is_told_that_its_unnamed_volume_stays() {
    let running = data().source("db", MountSource::Volume(Volume::default())).decide().services;
    let decided = config("/p/x:ro").with_unnamed_data().after(&running).decide();
    assert!(decided.said().contains("volume shop_db.1_data_0f is no longer used, and stays on n2"));
}

fn acme(path: &str, content: &[u8]) -> World {
    World::new().mount("web", path, BESIDE).local(0, path, Kind::File, content)
}

#[test]
fn changed_file_is_kept_from_any_checkout_and_nothing_restarts() {
    let running = acme("/p/acme.json", b"{}").decide().services;
    for (path, content) in [("/p/acme.json", &b"{}"[..]), ("/q/acme.json", b"{}"), ("/q/acme.json", b"edited")] {
        let decided = acme(path, content).with_changed_file().after(&running).decide();
        assert_eq!(decided.services, running);
        assert_eq!(decided.notes.len(), usize::from(content == b"edited"), "{}", decided.said());
    }
}

#[test]
fn flag_in_the_note_replaces_a_changed_file() {
    let running = acme("/p/acme.json", b"{}").decide().services;
    let world = acme("/p/acme.json", b"edited").with_changed_file().after(&running);
    let said = world.decide().said();
    let decided = world.follow(&said).decide();
    assert_eq!(decided.shipped("web"), [(Purpose::Copy, &tree(Kind::File, b"edited"))]);
    assert_eq!(decided.detached, [volume(COPY)]);
}

#[test]
fn changed_file_is_not_replaced_by_another_mount_or_a_missing_file() {
    let running = acme("/p/acme.json", b"{}").decide().services;
    let replaced = acme("/p/acme.json", b"{}").named("web", "_certs").with_changed_file().after(&running);
    assert!(replaced.refusal().contains(COPY));
    assert!(config("/p/acme.json").with_changed_file().refusal().contains(COPY));
    assert!(acme("/q/acme.json", b"{}").with_changed_file().refusal().contains("has data from /p/acme.json"));
}

#[test]
fn hosts_own_file_that_a_container_has_written_to_keeps_its_revision_at_any_size() {
    let path = "/p/acme.json";
    let on_node = |content: &[u8]| config(path).local(1, path, Kind::File, content);
    let running = on_node(b"default").decide().services;
    for content in [b"saved".to_vec(), vec![1; MAX_SPEC + 1]] {
        let owner = DataOwner::File { stack: shop(), source: path.into() };
        let decided = on_node(&content).implicit(path, owner).home(path, 1).after(&running).decide();
        assert_eq!(decided.services, running);
        assert_eq!(decided.notes, []);
    }
}

#[test]
fn writable_file_gets_a_note_at_its_first_deploy_unless_it_is_read_only() {
    let first = acme("/p/acme.json", b"{}").decide();
    assert!(first.said().starts_with("if shop/web changes /acme.json, it keeps the change"));
    assert_eq!(acme("/p/acme.json", b"{}").after(&first.services).decide().notes, []);
    assert_eq!(config("/p/acme.json:ro").local(0, "/p/acme.json", Kind::File, b"{}").decide().notes, []);
}

fn html(text: &str, content: &[u8]) -> World {
    config(text).local(0, "/p/html", Kind::Folder, content)
}

#[test]
fn seeded_folder_is_shipped_once_it_is_read_only_also_after_a_removal() {
    let running = html("/p/html", b"v1").decide().services;
    let edited = html("/p/html", b"v2").with_seeded_html(b"v1").after(&running).decide();
    assert!(edited.said().contains("mount it :ro to have deploys replace it"));
    let read_only = || html("/p/html:ro", b"v2").with_seeded_html(b"v1");
    for decided in [read_only().after(&running).decide(), read_only().decide()] {
        assert_eq!(decided.shipped("web"), [(Purpose::Copy, &tree(Kind::Folder, b"v2"))]);
        assert_eq!((decided.folders("web"), decided.said().as_str()), (vec![], ""));
    }
}

#[test]
fn folder_that_a_container_has_changed_is_shipped_only_with_the_flag() {
    let running = html("/p/html", b"v1").decide().services;
    let world = html("/p/html:ro", b"v2").with_seeded_html(b"uploads").after(&running);
    let kept = world.decide();
    assert_eq!(kept.folders("web"), ["/p/html"]);
    let switched = world.follow(&kept.said()).decide();
    assert_eq!(switched.shipped("web"), [(Purpose::Copy, &tree(Kind::Folder, b"v2"))]);
    let later = html("/p/html:ro", b"v3").with_seeded_html(b"uploads").after(&switched.services).decide();
    assert_eq!(later.shipped("web"), [(Purpose::Copy, &tree(Kind::Folder, b"v3"))]);
}

#[test]
fn cache_key_on_a_folder_with_a_home_gets_a_warning_whose_remedy_works() {
    let cache = |world: World| world.with("db", |db| db.spec.caches = vec!["/data".into()]).decide();
    assert!(cache(data()).said().contains("although it is a cache; mount it as '- /data'"));
    assert_eq!(cache(data().source("db", MountSource::Volume(Volume::default()))).notes, []);
}

#[test]
fn note_on_unnamed_volumes_names_the_case_that_applies() {
    let key = ServiceKey { stack: shop(), service: name("db") };
    let declared = ["/data/".to_string(), "/db".to_string()].into();
    let said = |change: fn(&mut Service)| {
        let db = &data().with("db", change).deploy.services[&name("db")];
        describe_unnamed(&key, db, &declared).iter().map(ToString::to_string).collect::<String>()
    };
    assert!(said(|_| {}).starts_with("shop/db keeps what it writes to /db, and then runs only on that host"));
    assert!(said(|db| db.mode = Mode::Replicated(2)).starts_with("each replica of shop/db keeps its own /db;"));
    assert!(said(|db| db.spec.caches = vec!["/".into()]).starts_with("shop/db has a cache in /db"));
}

#[test]
fn folder_that_each_node_has_stays_on_one_after_volume_home_and_a_deploy() {
    let world =
        (1..=3).fold(World::new().mount("db", "/srv", ABSOLUTE), |world, n| world.on(n, "/srv", Kind::Folder, &[n]));
    let first = world.decide();
    assert!(first.said().contains("mounts the /srv of n1 and stays there"));

    let second = world.after(&first.services).home("/srv", 2).decide();
    assert_eq!(second.folders("db"), ["/srv"]);
    assert_eq!(second.spec("db").host_tie(), None);
}

#[test]
fn large_folder_stays_on_the_deploying_node_after_volume_home() {
    let mut world = config("/p/media:ro").local(1, "/p/media", Kind::Folder, &[1; MAX_SPEC + 1]);
    assert!(world.refusal().contains("stay here with `dunlin volume home /p/media n1`"));
    world.cluster.homes.insert(volume("/p/media"), Home::new(Hlc(1), node(1), None));
    assert_eq!(world.decide().folders("web"), ["/p/media"]);
}

#[test]
fn missing_path_is_created_once_the_file_allows_it() {
    let first = World::new().mount("db", "/p/data", PathUse { may_create: false, ..BESIDE }).decide();
    assert!(first.said().contains("or set bind.create_host_path"));
    let mut allowed = data().after(&first.services);
    allowed.cluster.runs_on.clear();
    assert!(allowed.decide().creates("db"));
}

#[test]
fn home_that_an_operator_gives_to_a_shipped_folder_ends_the_shipping() {
    let running = html("/p/html:ro", b"v1").decide().services;
    let mut world = html("/p/html:ro", b"v1").after(&running);
    world.cluster.homes.insert(volume("/p/html"), Home::new(Hlc(1), node(2), None));
    assert_eq!(world.decide().folders("web"), ["/p/html"]);
}

#[test]
fn change_to_global_mode_is_refused_for_a_service_with_unnamed_data() {
    let unnamed = || data().source("db", MountSource::Volume(Volume::default()));
    let world =
        unnamed().with("db", |db| db.mode = Mode::Global).with_unnamed_data().after(&unnamed().decide().services);
    let refusal = world.refusal();
    assert_eq!(world.follow(&refusal).decide().detached, [volume("shop_db.1_data_0f")]);
}

#[test]
fn one_flag_switches_the_unnamed_volumes_of_all_replicas() {
    let two = |world: World| world.with("db", |db| db.mode = Mode::Replicated(2));
    let running = two(data().source("db", MountSource::Volume(Volume::default()))).decide().services;
    let replica = ReplicaKey { service: ServiceKey { stack: shop(), service: name("db") }, slot: Slot::Number(2) };
    let second = DataOwner::Volume { replica, target: "/data".into() };
    let world = two(data().named("db", "_data")).with_unnamed_data().implicit("second", second).after(&running);
    assert_eq!(world.try_decide().unwrap_err().len(), 1);
    let refusal = world.refusal();
    assert!(world.follow(&refusal).try_decide().is_ok());
}

#[test]
fn external_volume_with_a_newer_home_does_not_replace_data_without_the_flag() {
    let mut world = redeploy("/p/data").named("db", "external");
    world.cluster.homes.insert(volume("external"), Home::new(Hlc(2), node(2), None));
    assert!(world.refusal().contains("--switch-data /p/data"));
}

fn adding(world: World, service: &str, option: ContainerOption) -> World {
    world.with(service, |service| {
        let Workload::Docker(image) = &mut service.spec.workload else { unreachable!() };
        image.options.push(option);
    })
}

#[test]
fn new_mount_below_existing_data_is_refused_only_if_it_hides_something() {
    let below =
        || adding(redeploy("/p/data"), "db", ContainerOption::Tmpfs([("/data/sub".into(), String::new())].into()));
    assert!(below().try_decide().is_ok());
    let hiding = below().on(2, "/p/data/sub", Kind::Folder, b"uploads");
    let refusal = hiding.refusal();
    assert!(refusal.starts_with("shop/db would no longer find its data in /data/sub"), "{refusal}");
    assert!(hiding.follow(&refusal).try_decide().is_ok());
}

#[test]
fn other_peer_in_volumes_from_is_refused() {
    let from = |peer: &str| {
        let world = data().mount("other", "/q/data", ABSOLUTE).mount("app", "/x:ro", ABSOLUTE);
        let option =
            ContainerOption::VolumesFrom(vec![VolumesFrom { peer: Peer::Service(name(peer)), read_only: false }]);
        adding(world, "app", option).home("/p/data", 2).on(2, "/p/data", Kind::Folder, b"rows")
    };
    let running = from("db").decide().services;
    assert!(from("db").after(&running).try_decide().is_ok());
    assert!(from("other").after(&running).refusal().starts_with("shop/app would no longer find its data in /data"));
}

#[test]
fn volume_with_a_home_cannot_become_shared_or_change_its_driver_unnoticed() {
    let running = data().named("db", "_data").decide().services;
    let same = || data().named("db", "_data").home("shop_data", 2).after(&running);
    let shared = same().with("db", |db| db.spec.constraints.clear());
    let refusal = shared.refusal();
    assert!(shared.follow(&refusal).try_decide().is_ok());
    let plugin = Volume { name: Some("_data".into()), driver: Some("sshfs".into()), ..Volume::default() };
    assert!(same().source("db", MountSource::Volume(plugin)).refusal().contains("exists with another driver"));
}

#[test]
fn edited_relative_path_is_not_taken_for_another_checkout() {
    let running = World::new().mount("db", "/p/pg14/data", BESIDE).decide().services;
    let from = |folder: &str, path: &str| {
        let mut world = World::new().mount("db", path, BESIDE).home("/p/pg14/data", 2).after(&running);
        world.deploy.folder = Some(folder.into());
        world.on(2, "/p/pg14/data", Kind::Folder, b"rows").try_decide()
    };
    assert_eq!(from("/q", "/q/pg14/data").unwrap().services, running);
    assert!(from("/p", "/p/pg15/data").is_err());
    assert!(from("/q", "/q/pg15/data").is_err());
}

#[test]
fn flag_for_data_that_stays_mounted_gets_a_warning() {
    let decided = redeploy("/p/data").follow("`--switch-data /p/data`").decide();
    assert_eq!(decided.notes, [Note::NotSwitched { volume: volume("/p/data") }]);
}
