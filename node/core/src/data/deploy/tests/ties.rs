//! Tests the rule that a single replica stays on the host whose own folder it mounts.

use dunlin_gossip::model::{Affinity, ConstraintOp, Job, NodeHeader, NodeName};

use super::*;

/// The service `backup` mounts a path of which each node has its own version.
fn mounting(mount: &str) -> World {
    let path = mount.trim_suffix(":ro");
    (1..=3).fold(World::new().mount("backup", mount, ABSOLUTE), |world, n| world.on(n, path, Kind::Folder, &[n]))
}

fn backup() -> World {
    mounting("/home:ro")
}

impl World {
    fn typed_on(mut self, n: u8) -> Self {
        self.cluster.me = node(n);
        self
    }
}

impl Decided {
    fn host(&self, service: &str) -> Option<&str> {
        self.spec(service).host_tie().map(|(tie, _)| tie.value.as_str())
    }
}

#[test]
fn folders_that_differ_between_hosts_tie_and_those_of_the_system_do_not() {
    for path in ["/", "/home", "/home/ann", "/etc", "/etc/letsencrypt", "/var/log", "/var/lib/docker/volumes", "/srv/a"]
    {
        assert_eq!(mounting(&format!("{path}:ro")).decide().host("backup"), Some("n1"), "{path}");
    }
    for path in ["/usr/share/zoneinfo", "/etc/ssl/certs", "/run/dbus", "/proc", "/dev/dri", "/tmp", "/lib/modules"] {
        assert_eq!(mounting(&format!("{path}:ro")).decide().host("backup"), None, "{path}");
    }
}

#[test]
fn socket_setting_and_equal_folder_tie_nothing() {
    for (path, kind, is_equal) in [
        ("/root/.ssh/agent", Kind::Special, false),
        ("/etc/app.conf", Kind::File, false),
        ("/srv/a", Kind::Folder, true),
    ] {
        let world = World::new().mount("backup", &format!("{path}:ro"), ABSOLUTE);
        let world = (1..=3).fold(world, |world, n| world.on(n, path, kind, &[if is_equal { 0 } else { n }]));
        assert_eq!(world.decide().host("backup"), None, "{path}");
    }
}

#[test]
fn folder_of_one_host_ties_unless_the_others_are_known_to_lack_it() {
    let large = [1; MAX_SPEC + 1];
    let mut world = World::new().mount("backup", "/data:ro", ABSOLUTE).on(1, "/data", Kind::Folder, &large);
    assert_eq!(world.decide().host("backup"), None);
    world.survey.retain(|at, _| *at == node(1));
    assert_eq!(world.decide().host("backup"), Some("n1"), "they are silent");
    world.cluster.nodes.retain(|at, _| *at == node(1));
    assert_eq!(world.decide().host("backup"), Some("n1"), "they have not joined yet");
}

#[test]
fn shared_mount_cache_and_several_replicas_tie_nothing() {
    let mut shared = backup();
    shared.deploy.paths.get_mut("/home").unwrap().usage.is_shared = true;
    assert_eq!(shared.after(&backup().decide().services).decide().host("backup"), None);
    assert_eq!(backup().with("backup", |it| it.spec.caches = vec!["/home".into()]).decide().host("backup"), None);
    for mode in [Mode::Global, Mode::Replicated(2)] {
        assert_eq!(backup().with("backup", |it| it.mode = mode).decide().host("backup"), None, "{mode:?}");
    }
}

#[test]
fn tie_is_named_once_and_outlasts_a_deploy_elsewhere_and_its_host() {
    let first = backup().typed_on(2).decide();
    assert!(first.remarks().any(|it| it.starts_with("shop/backup mounts the /home of n2 and stays there;")));

    let mut later = backup().after(&first.services).typed_on(3);
    later.cluster.runs_on.clear();
    later.cluster.nodes.remove(&node(2));
    later.survey.remove(&node(2));
    let decided = later.decide();
    assert_eq!(decided.services, first.services);
    assert_eq!(decided.notes, []);
}

#[test]
fn running_service_is_tied_where_it_runs_and_a_job_where_it_is_deployed() {
    let running = backup().deploy.services;
    let decided = backup().after(&running).typed_on(3).decide();
    assert_eq!(decided.host("backup"), Some("n1"));
    assert_eq!(decided.warnings().count(), 1, "the user may have meant n3");

    let job = backup().with("backup", |it| it.mode = Mode::Job(Job::default()));
    assert_eq!(job.after(&running).typed_on(3).decide().host("backup"), Some("n3"));
}

#[test]
fn pin_other_constraint_or_switch_moves_the_service() {
    let first = backup().decide().services;
    let pinned = backup().pin("backup", 2).after(&first).decide();
    assert_eq!(pinned.spec("backup").constraints.len(), 1);
    assert_eq!(pinned.host("backup"), None);

    let zone = Constraint { attribute: "node.labels.zone".into(), op: ConstraintOp::Equal, value: "z3".into() };
    let mut constrained = backup().with("backup", |it| it.spec.constraints.push(zone)).after(&first);
    for n in 1..=3 {
        let labels = BTreeMap::from([("zone".to_string(), format!("z{n}"))]).into();
        let header = NodeHeader { labels, ..NodeHeader::of_agent(NodeName::new(&format!("n{n}")).unwrap()) };
        constrained.cluster.headers.insert(node(n), Arc::new(header));
    }
    assert_eq!(constrained.decide().host("backup"), Some("n3"));

    let mut switched = backup().after(&first).typed_on(2);
    switched.deploy.switch_data.insert(volume("/home"));
    assert_eq!(switched.decide().host("backup"), Some("n2"));
}

#[test]
fn service_is_tied_to_the_home_of_its_data_with_a_warning() {
    let decided = backup().mount("backup", "/p/data", BESIDE).home("/p/data", 3).decide();
    assert_eq!(decided.host("backup"), Some("n3"));
    assert!(decided.warnings().any(|it| it.contains("so its data cannot move or fail over")));
}

#[test]
fn deploy_from_a_laptop_prefers_the_host_with_the_stacks_data() {
    let mut world = backup().mount("db", "/p/data", BESIDE).home("/p/data", 3);
    assert_eq!(world.decide().host("backup"), Some("n1"));
    world.deploy.is_remote = true;
    assert_eq!(world.decide().host("backup"), Some("n3"));
    assert_eq!(world.decide().host("db"), None);
}

#[test]
fn peer_stays_with_the_tied_service_that_follows_it() {
    let near = Affinity { stack: None, service: name("vpn"), label: None, anti: false, weight: None };
    let world = backup().mount("vpn", "/dev/net/tun", PathUse::default());
    let decided = world.with("backup", |it| it.spec.placing.affinities.push(near)).typed_on(2).decide();
    assert_eq!(decided.host("vpn"), Some("n2"));
}
