//! Tests the rules for paths and volumes on a cluster of three nodes. The first node handles the deploy.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use core::assert_matches;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    Constraint, ContainerOption, Dependency, EntryKind, FileBytes, FileTree, Home, HostPath, Image, Mode, Mount,
    MountSource, Purpose, RevisionId, ServiceSpec, StartCondition, TreeEntry,
};

use super::*;
use crate::view::mounts::{self, is_within};

mod bound;
mod continuity;
mod existing;
mod memory;
mod portable;
mod ties;

const BESIDE: PathUse = PathUse { is_beside: true, may_create: true, is_shared: false };
const ABSOLUTE: PathUse = PathUse { is_beside: false, ..BESIDE };

fn node(n: u8) -> NodeId {
    NodeId([n; 16])
}

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).unwrap()
}

fn shop() -> StackName {
    StackName::new("shop").unwrap()
}

fn volume(text: &str) -> VolumeName {
    VolumeName(text.to_string())
}

fn tree(kind: Kind, content: &[u8]) -> FileTree {
    let entry = |path: &str, kind| TreeEntry { path: path.to_string(), kind, uid: 0, gid: 0, mode: 0o644 };
    let file = EntryKind::File(FileBytes(content.to_vec()));
    FileTree(match kind {
        Kind::File | Kind::Special => vec![entry("", file)],
        Kind::EmptyFolder => vec![entry("", EntryKind::Folder)],
        Kind::Folder => vec![entry("", EntryKind::Folder), entry("a", file)],
    })
}

/// A finding on machine `n`. Machine 0 is a laptop outside the cluster.
fn finding(n: u8, kind: Kind, content: &[u8]) -> Finding {
    let digest = (content.len() <= MAX_SPEC).then(|| tree(kind, content).digest());
    Finding { digest, is_on_network: Some(false), ..Finding::new(kind, format!("machine {n}")) }
}

struct World {
    deploy: Deploy,
    cluster: Cluster,
    survey: Survey,
    /// The content that a node sends for a path. `None` if it is too large.
    contents: BTreeMap<String, Option<FileTree>>,
}

impl World {
    fn new() -> Self {
        let nodes = (1..=3).map(|n| (node(n), format!("n{n}"))).collect();
        Self {
            deploy: Deploy::new(shop(), BTreeMap::new(), BTreeMap::new(), &DeployOptions::default(), &Cluster::empty()),
            cluster: Cluster { me: node(1), nodes, ..Cluster::empty() },
            survey: (1..=3).map(|n| (node(n), Report::default())).collect(),
            contents: BTreeMap::new(),
        }
    }

    /// Mounts a path in a service. A trailing `:ro` makes it read-only. The target is the path's last component.
    fn mount(mut self, service: &str, text: &str, usage: PathUse) -> Self {
        let (path, read_only) = text.strip_suffix(":ro").map_or((text, false), |path| (path, true));
        let options = vec![ContainerOption::Mounts(Vec::new())];
        let image = Image { image: "i".into(), entrypoint: None, command: None, working_dir: None, options };
        let new = Service { mode: Mode::Replicated(1), spec: ServiceSpec::bare(Workload::Docker(image)) };
        let service = self.deploy.services.entry(name(service)).or_insert(new);
        let Workload::Docker(image) = &mut service.spec.workload else { unreachable!() };
        let Some(ContainerOption::Mounts(mounts)) = image.options.first_mut() else { unreachable!() };
        let source = MountSource::Host(HostPath { path: path.into(), ..HostPath::default() });
        mounts.push(Mount { target: format!("/{}", path.rsplit('/').next().unwrap()), read_only, source });
        self.deploy.paths.entry(path.into()).or_default().usage = usage;
        self
    }

    /// Puts a file or folder on node `n`.
    fn on(mut self, n: u8, path: &str, kind: Kind, content: &[u8]) -> Self {
        self.survey.get_mut(&node(n)).unwrap().findings.insert(volume(path), Some(finding(n, kind, content)));
        self.contents.insert(path.into(), (content.len() <= MAX_SPEC).then(|| tree(kind, content)));
        self
    }

    /// Runs the command on machine `n`, and puts a file or folder there.
    fn local(mut self, n: u8, path: &str, kind: Kind, content: &[u8]) -> Self {
        let local = self.deploy.paths.get_mut(path).unwrap();
        local.found = Some(finding(n, kind, content));
        local.tree = (content.len() <= MAX_SPEC).then(|| tree(kind, content));
        if n == 0 { self } else { self.on(n, path, kind, content) }
    }

    fn with(mut self, service: &str, change: impl FnOnce(&mut Service)) -> Self {
        change(self.deploy.services.get_mut(&name(service)).unwrap());
        self
    }

    fn home(mut self, path: &str, n: u8) -> Self {
        self.cluster.homes.insert(volume(path), Home::new(Hlc(1), node(n), Some(shop())));
        self
    }

    /// Treats these services as already deployed and started.
    fn after(mut self, services: &BTreeMap<ServiceName, Service>) -> Self {
        self.cluster.in_force =
            services.iter().map(|(name, service)| (name.clone(), Arc::new(service.clone()))).collect();
        self.cluster.runs_on = services.keys().map(|name| (name.clone(), node(1))).collect();
        self
    }

    /// Decides as an agent does: the nodes answer only what the inquiry asks.
    fn try_decide(&self) -> Result<Decided, Vec<Obstacle>> {
        let mut deploy = self.deploy.clone();
        deploy.keep_paths(&self.cluster);
        let mut survey = Survey::new();
        if let Some(inquiry) = deploy.inquiry(&self.cluster) {
            for (node, report) in &self.survey {
                let found = |name: &VolumeName| (name.clone(), report.findings.get(name).cloned().flatten());
                let mut answer = Report { findings: inquiry.names.iter().map(found).collect(), ..report.clone() };
                answer.memory.retain(|path, _| inquiry.folders.contains(path));
                survey.insert(*node, answer);
            }
        }
        for path in deploy.list_sources(&self.cluster, &survey).into_keys() {
            deploy.record_content(path.clone(), self.contents[&path].clone());
        }
        deploy.decide(&self.cluster, &survey)
    }

    fn decide(&self) -> Decided {
        self.try_decide().unwrap()
    }

    fn refusal(&self) -> String {
        self.try_decide().unwrap_err().iter().map(ToString::to_string).collect()
    }
}

impl Decided {
    fn spec(&self, service: &str) -> &ServiceSpec {
        &self.services[&name(service)].spec
    }

    fn folders(&self, service: &str) -> Vec<&str> {
        self.spec(service).constraints.iter().filter_map(Constraint::data).collect()
    }

    fn shipped(&self, service: &str) -> Vec<(Purpose, &FileTree)> {
        self.spec(service).workload.shipments().iter().map(|shipment| (shipment.purpose, &shipment.tree)).collect()
    }

    fn creates(&self, service: &str) -> bool {
        binds(self.spec(service)).all(|(_, host, _)| host.create)
    }

    fn found(&self) -> Vec<(&str, NodeId)> {
        self.homes.iter().map(|home| (home.volume.0.as_str(), home.node)).collect()
    }
}

fn data() -> World {
    World::new().mount("db", "/p/data", BESIDE)
}

fn config(text: &str) -> World {
    World::new().mount("web", text, BESIDE)
}

fn with_volume() -> World {
    let world = World::new().mount("db", "/etc/localtime:ro", PathUse::default());
    let world = (1..=3).fold(world, |world, n| world.on(n, "/etc/localtime", Kind::File, b"utc"));
    world.with("db", |db| db.spec.constraints.push(Constraint::on_volume("_data")))
}

#[test]
fn missing_folder_is_created_and_gets_its_home_at_the_first_claim() {
    for usage in [BESIDE, ABSOLUTE] {
        let decided = World::new().mount("db", "/p/data", usage).decide();
        assert!(decided.creates("db"));
        assert_eq!(decided.folders("db"), ["/p/data"]);
        assert_eq!((decided.found(), &decided.notes), (vec![], &vec![]));
    }
}

#[test]
fn folder_with_content_on_the_deploying_node_stays_there_and_is_not_copied() {
    let decided = data().local(1, "/p/data", Kind::Folder, b"rows").decide();
    assert_eq!(decided.found(), [("/p/data", node(1))]);
    assert_eq!(decided.shipped("db"), []);
}

#[test]
fn folder_on_one_other_node_makes_that_node_its_home() {
    for usage in [BESIDE, ABSOLUTE] {
        let world = World::new().mount("db", "/p/data", usage).on(2, "/p/data", Kind::Folder, b"rows");
        assert_eq!(world.decide().found(), [("/p/data", node(2))]);
    }
    let beside_empty = data().local(1, "/p/data", Kind::EmptyFolder, b"").on(2, "/p/data", Kind::Folder, b"rows");
    assert_eq!(beside_empty.decide().found(), [("/p/data", node(2))]);
}

#[test]
fn folder_with_different_content_on_two_nodes_is_refused_until_it_has_a_home() {
    let world = data().local(1, "/p/data", Kind::Folder, b"old").on(3, "/p/data", Kind::Folder, b"new");
    assert!(world.refusal().contains("on n1, n3; choose one with `dunlin volume home /p/data NODE`"));
    let decided = world.home("/p/data", 3).decide();
    assert_eq!(decided.folders("db"), ["/p/data"]);
    assert_eq!(decided.notes, [Note::NotCopied { path: "/p/data".into(), node: Some("n3".into()) }]);
}

#[test]
fn folder_with_equal_content_on_several_nodes_gets_the_deploying_node_as_home() {
    let world = data().on(2, "/p/data", Kind::Folder, b"same").local(1, "/p/data", Kind::Folder, b"same");
    assert_eq!(world.decide().found(), [("/p/data", node(1))]);
}

#[test]
fn mounts_inside_a_folder_follow_its_home() {
    let world = data().mount("backup", "/p/data/dumps:ro", BESIDE).mount("other", "/p/data-2", BESIDE);
    let decided = world.decide();
    assert_eq!(decided.folders("backup"), ["/p/data"]);
    assert_eq!(decided.folders("other"), ["/p/data-2"]);
    let other_stack = World::new().mount("backup", "/p/data/dumps", ABSOLUTE).home("/p/data", 2).decide();
    assert_eq!(other_stack.folders("backup"), ["/p/data"]);
}

#[test]
fn parent_of_a_folder_with_a_home_is_tied_to_that_home() {
    assert_eq!(data().home("/p/data/db", 2).decide().folders("db"), ["/p/data", "/p/data/db"]);
}

#[test]
fn read_only_parent_of_a_written_folder_is_not_shipped() {
    let world = data().mount("backup", "/p:ro", BESIDE).local(1, "/p", Kind::Folder, b"compose.yaml");
    let decided = world.decide();
    assert_eq!((decided.folders("backup"), decided.folders("db")), (vec!["/p"], vec!["/p"]));
    assert_eq!(decided.shipped("backup"), []);
}

#[test]
fn second_deploy_changes_nothing_and_queries_no_node() {
    let world = || data().mount("db", "/p/init.sql:ro", BESIDE).mount("db", "/var/log/db:ro", ABSOLUTE);
    let first = world().local(1, "/p/init.sql", Kind::File, b"sql").decide();
    let created = world().local(1, "/p/init.sql", Kind::File, b"sql").local(1, "/p/data", Kind::Folder, b"rows");
    let second = created.on(1, "/var/log/db", Kind::EmptyFolder, b"").home("/p/data", 1).after(&first.services);
    assert_eq!(second.deploy.inquiry(&second.cluster), None);
    assert_eq!(second.decide().services, first.services);
    assert_eq!(second.decide().notes, []);
}

#[test]
fn files_are_shipped_whether_or_not_they_are_read_only() {
    for text in ["/p/app.yml", "/p/app.yml:ro"] {
        let decided = config(text).local(1, "/p/app.yml", Kind::File, b"a: 1").decide();
        assert_eq!(decided.shipped("web"), [(Purpose::Copy, &tree(Kind::File, b"a: 1"))]);
        assert_eq!(decided.folders("web"), [""; 0]);
    }
}

#[test]
fn written_file_that_holds_state_stays_on_the_deploying_node() {
    for content in [&b""[..], b"{}\n", b"SQLite format 3\0rows", &[1; MAX_SPEC + 1]] {
        let decided = config("/p/state").local(1, "/p/state", Kind::File, content).decide();
        assert_eq!((decided.found(), decided.shipped("web")), (vec![("/p/state", node(1))], vec![]));
    }
}

#[test]
fn read_only_folder_is_shipped_from_a_node() {
    let decided = config("/p/conf.d:ro").local(1, "/p/conf.d", Kind::Folder, b"server").decide();
    assert_eq!(decided.shipped("web"), [(Purpose::Copy, &tree(Kind::Folder, b"server"))]);
}

#[test]
fn written_folder_from_a_laptop_seeds_its_home_once() {
    let first = data().local(0, "/p/data", Kind::Folder, b"one").decide();
    assert_eq!(first.shipped("db"), [(Purpose::Seed, &tree(Kind::Folder, b"one"))]);
    assert_eq!((first.folders("db"), first.found()), (vec!["/p/data"], vec![]));
    let second = data().local(0, "/p/data", Kind::Folder, b"two").home("/p/data", 2).after(&first.services).decide();
    assert_eq!(second.services, first.services);
    assert_eq!(second.notes, [Note::NotCopied { path: "/p/data".into(), node: Some("n2".into()) }]);
}

#[test]
fn large_folder_is_refused_with_the_command_that_copies_it() {
    let large = [1; MAX_SPEC + 1];
    let world = config("/p/my html:ro").local(1, "/p/my html", Kind::Folder, &large);
    let refusal = world.refusal();
    assert!(refusal.contains("`rsync -aR '/p/my html' n2:/`"), "{refusal}");
    assert!(refusal.contains("`dunlin volume home '/p/my html' n1`"), "{refusal}");
    let copied = world.on(2, "/p/my html", Kind::Folder, &large);
    assert_eq!(copied.decide().services, copied.deploy.services);
    assert!(data().local(0, "/p/data", Kind::Folder, &large).refusal().contains("`rsync -aR /p/data n1:/`"));
}

#[test]
fn largest_file_is_refused_when_files_together_exceed_a_record() {
    let world = config("/p/a:ro").mount("web", "/p/b:ro", BESIDE);
    let world =
        world.local(1, "/p/a", Kind::File, &[1; MAX_SPEC / 2]).local(1, "/p/b", Kind::File, &[1; MAX_SPEC / 2 + 9]);
    assert!(world.refusal().starts_with("/p/b is too large to ship (96 KiB per service,"));
}

#[test]
fn paths_present_on_all_nodes_leave_the_service_unchanged() {
    for (text, kind) in [("/run/docker.sock", Kind::Special), ("/etc/localtime:ro", Kind::File), ("/tmp", Kind::Folder)]
    {
        let path = text.trim_end_matches(":ro");
        let world = (1..=3).fold(World::new().mount("web", text, ABSOLUTE), |world, n| world.on(n, path, kind, &[n]));
        let decided = world.decide();
        assert_eq!(decided.services, world.deploy.services, "{text}");
        assert_eq!(decided.notes.len(), usize::from(kind == Kind::Folder), "{:?}", decided.notes);
    }
}

#[test]
fn docker_socket_of_the_cluster_needs_no_path_on_any_node() {
    let world = World::new().mount("web", "/run/docker.sock", ABSOLUTE);
    let world = world.with("web", |web| web.spec.docker_view = dunlin_gossip::model::DockerView::Networks);
    assert_eq!(world.decide().services, world.deploy.services);
}

#[test]
fn file_that_differs_on_every_node_is_not_shipped() {
    let world = config("/p/id:ro").local(1, "/p/id", Kind::File, b"1").on(2, "/p/id", Kind::File, b"2");
    assert_eq!(world.decide().shipped("web").len(), 1, "the file must be shipped while one node lacks it");
    assert_eq!(world.on(3, "/p/id", Kind::File, b"3").decide().shipped("web"), []);
}

#[test]
fn running_stack_with_node_local_paths_keeps_them_on_its_node() {
    let world = data().mount("db", "/p/app.yml", BESIDE).local(1, "/p/app.yml", Kind::File, b"a");
    let services = world.deploy.services.clone();
    let decided = world.local(1, "/p/data", Kind::Folder, b"rows").after(&services).decide();
    assert_eq!(decided.found(), [("/p/app.yml", node(1)), ("/p/data", node(1))]);
    assert_eq!(decided.shipped("db"), []);
}

#[test]
fn missing_folder_is_created_for_a_stack_that_never_started() {
    let services = data().deploy.services;
    let mut world = data().after(&services);
    world.cluster.runs_on.clear();
    assert!(world.decide().creates("db"));
}

#[test]
fn shared_path_gets_no_home() {
    let world = World::new().mount("db", "/p/data", PathUse { is_shared: true, ..BESIDE }).home("/p/data", 1);
    let decided = world.decide();
    assert_eq!(decided.folders("db"), [""; 0]);
    assert!(decided.spec("db").host_paths["/p/data"].is_shared);
}

#[test]
fn global_service_creates_a_folder_on_each_node() {
    let decided = data().with("db", |db| db.mode = Mode::Global).decide();
    assert!(decided.creates("db"));
    assert_eq!(decided.folders("db"), [""; 0]);
}

#[test]
fn missing_path_without_create_host_path_is_not_created() {
    let decided = World::new().mount("db", "/p/data", PathUse { may_create: false, ..BESIDE }).decide();
    assert!(!decided.creates("db"));
    assert_eq!(decided.notes, [Note::Missing { path: "/p/data".into() }]);
}

#[test]
fn missing_file_becomes_a_folder_until_a_deploy_provides_the_file() {
    let first = config("/p/nginx.conf").decide();
    assert_eq!(first.notes, [Note::FolderForFile { path: "/p/nginx.conf".into() }]);
    let world = config("/p/nginx.conf").local(1, "/p/nginx.conf", Kind::File, b"http {}").after(&first.services);
    let second = world.on(2, "/p/nginx.conf", Kind::EmptyFolder, b"").home("/p/nginx.conf", 2).decide();
    assert_eq!((second.shipped("web").len(), second.folders("web")), (1, vec![]));
}

#[test]
fn redeploy_with_a_missing_relative_file_keeps_the_last_content() {
    let first = config("/p/app.yml:ro").local(1, "/p/app.yml", Kind::File, b"a").decide();
    let second = config("/p/app.yml:ro").after(&first.services).decide();
    assert_eq!(second.services, first.services);
    assert_eq!(second.notes, [Note::CopyKept { path: "/p/app.yml".into() }]);
}

#[test]
fn changed_file_restarts_dependents_with_restart_true() {
    let first = Dependency { service: name("web"), until: StartCondition::Started, revision: Some(RevisionId(1)) };
    let of = |content: &[u8]| {
        let world = config("/p/app.yml").local(1, "/p/app.yml", Kind::File, content).mount("app", "/x:ro", ABSOLUTE);
        world.with("app", |app| app.spec.depends_on.push(first.clone())).decide().spec("app").clone()
    };
    assert_eq!(of(b"a"), of(b"a"));
    assert_ne!(of(b"a"), of(b"b"));
}

#[test]
fn volume_on_one_node_makes_that_node_its_home() {
    let decided =
        with_volume().on(2, "shop_data", Kind::Folder, b"rows").on(1, "shop_data", Kind::EmptyFolder, b"").decide();
    assert_eq!(decided.found(), [("shop_data", node(2))]);
    assert_eq!(decided.homes[0].stack, Some(StackName::new("shop").unwrap()));
}

#[test]
fn volume_with_data_on_two_nodes_is_refused() {
    let world = with_volume().on(2, "shop_data", Kind::Folder, b"a").on(3, "shop_data", Kind::Folder, b"b");
    assert!(world.refusal().starts_with("volume shop_data has different data on n2, n3"));
}

#[test]
fn volume_that_is_empty_on_several_nodes_gets_no_home() {
    let world = (1..=3).fold(with_volume(), |world, n| world.on(n, "shop_data", Kind::EmptyFolder, b""));
    assert_eq!(world.decide().found(), []);
}

#[test]
fn unresponsive_node_gets_a_note_when_a_volume_starts_empty() {
    let mut world = with_volume();
    world.survey.remove(&node(3));
    assert_eq!(world.decide().notes, [Note::NotAsked { volume: volume("shop_data"), nodes: vec!["n3".into()] }]);
}

#[test]
fn running_compose_project_gets_a_note_or_blocks_the_deploy_if_it_writes_to_the_data() {
    let running = |writes: &[&str]| {
        let mut world = with_volume().on(2, "shop_data", Kind::Folder, b"rows");
        let writes = writes.iter().map(|name| volume(name)).collect();
        let container =
            Container { name: "shop-db-1".into(), is_of_project: true, writes, writes_around: BTreeSet::new() };
        world.survey.get_mut(&node(2)).unwrap().containers.push(container);
        world
    };
    let expected = "Docker Compose still runs shop-db-1 on n2; `dunlin move-in` there keeps all its volumes; \
                    `docker compose -p shop down` drops anonymous ones";
    assert_eq!(running(&[]).decide().notes.last().unwrap().to_string(), expected);
    assert_eq!(running(&["shop_data"]).refusal(), format!("volume shop_data is in use: {expected}"));
}

#[test]
fn new_home_is_checked_for_presence_and_writers() {
    let check = |found: Option<Finding>| {
        let report = Report { findings: [(volume("v"), found)].into(), ..Report::default() };
        check_home(&volume("v"), "n2".into(), true, Some(&report))
    };
    let quiet = finding(2, Kind::Folder, b"rows");
    assert_eq!(check(Some(quiet.clone())), None);
    assert_matches!(check(Some(finding(2, Kind::EmptyFolder, b""))), Some(Note::IsEmpty { .. }));
    assert_matches!(check(None), Some(Note::NotThere { .. }));
    assert_matches!(check(Some(Finding { is_changing: true, ..quiet })), Some(Note::BeingWritten { .. }));
    assert_matches!(check_home(&volume("v"), "n2".into(), true, None), Some(Note::NotChecked { .. }));
}

#[test]
fn paths_are_normalized_and_compared_by_whole_names() {
    assert_eq!(normalize("/a//b/./c/../d/"), "/a/b/d");
    assert_eq!(normalize("/../"), "/");
    assert!(is_within("/a/b", "/a") && is_within("/a", "/a") && is_within("/a", "/") && !is_within("/ab", "/a"));
}
