//! Moves of data between nodes, against a model of the hosts' disks.

use dunlin_gossip::model::{Dependency, Fate, Home, MoveId, OldData, OldDataId, Service, StartCondition, VolumeName};
use dunlin_gossip::rng::Seed;

use super::copy_reports::{GROUP, run_with_films};
use super::failures::{container, with_engines};
use super::host_folders::with_sockets;
use super::*;
use crate::contract::{CopyCommand, MoveCommand, MoveFailure, MoveOutcome, MoveReport, MoveStep, OrderEdit};
use crate::query;

const TICK: Duration = Duration::from_millis(20);

fn volume(name: &str) -> VolumeName {
    VolumeName(name.to_string())
}

fn mounting(volumes: &[&str]) -> Service {
    let mut service = container();
    service.spec.constraints.extend(volumes.iter().map(|volume| Constraint::on_volume(volume)));
    service
}

/// One host's copies of the data, each as the number of writes that it has.
#[derive(Clone, Default)]
struct Disk {
    in_place: Option<u64>,
    sealed: Option<u64>,
    is_installed: bool,
    /// The targets of its transfers.
    sending: BTreeMap<MoveId, usize>,
}

/// A cluster whose service `db` writes in every tick. It panics if a replica does not have all earlier writes.
struct World {
    cluster: Cluster,
    disks: Vec<Disk>,
    writes: u64,
    /// The time that the shell takes for a report.
    delay: Duration,
    /// Every last pass ends with this failure, after the target has sealed its copy.
    failure: Option<MoveFailure>,
    /// The steps that the shells were asked for.
    steps: Vec<MoveStep>,
}

impl World {
    /// Deploys services on three hosts, and returns the home of `data`.
    fn new(services: &[(&str, Service)]) -> (Self, usize) {
        let mut cluster = with_engines(3);
        cluster.deploy(0, services);
        cluster.until("all are up", 20, |f| services.iter().all(|(name, _)| f.is_up(name, 1)));
        cluster.run(Duration::from_secs(1));
        Self::around(cluster, services[0].0)
    }

    /// Models the disks of a cluster that runs a service, and returns the host of that service.
    fn around(cluster: Cluster, service: &str) -> (Self, usize) {
        let (_, home) = cluster.placed(service)[0];
        let mut disks = vec![Disk::default(); 3];
        disks[home].in_place = Some(0);
        (Self { cluster, disks, writes: 0, delay: TICK, failure: None, steps: Vec::new() }, home)
    }

    fn with_database() -> (Self, usize) {
        Self::new(&[("db", mounting(&["data"]))])
    }

    fn writers(&self) -> Vec<usize> {
        let db = key("db");
        (0..3).filter(|n| self.cluster.hosts[*n].running.values().any(|run| run.replica.service == db)).collect()
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * 50).for_each(|_| self.tick());
    }

    fn tick(&mut self) {
        self.cluster.run(TICK);
        for n in self.writers() {
            assert_eq!(self.disks[n].in_place, Some(self.writes), "n{n} runs without the last writes");
            self.writes += 1;
            self.disks[n].in_place = Some(self.writes);
        }
        for n in 0..3 {
            while let Some(MoveCommand { id, attempt, step }) = self.cluster.hosts[n].move_commands.pop_front() {
                self.steps.push(step.clone());
                if let Some(outcome) = self.carry_out(n, id, step) {
                    self.cluster.enqueue(n, self.delay, Input::Move(Box::new(MoveReport { id, attempt, outcome })));
                }
            }
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let cut = &self.cluster.cut;
        self.cluster.hosts[to].node.is_some() && !cut.contains(&(from, to)) && !cut.contains(&(to, from))
    }

    fn carry_out(&mut self, n: usize, move_id: MoveId, step: MoveStep) -> Option<MoveOutcome> {
        let lost = Some(MoveOutcome::Failed(MoveFailure::Transient("the connection was lost".into())));
        match step {
            MoveStep::Send { to, .. } => {
                let to = (0..3).find(|other| id(*other) == to).expect("a host");
                if !self.reaches(n, to) {
                    return lost;
                }
                self.disks[n].sending.insert(move_id, to);
                self.disks[to].sealed = None;
                self.disks[to].is_installed = false;
                Some(MoveOutcome::CaughtUp)
            }
            MoveStep::Finish => {
                let Some(to) = self.disks[n].sending.remove(&move_id).filter(|to| self.reaches(n, *to)) else {
                    return lost;
                };
                self.disks[to].sealed = self.disks[n].in_place;
                Some(self.failure.clone().map_or(MoveOutcome::Sealed(None), MoveOutcome::Failed))
            }
            MoveStep::Promote { .. } | MoveStep::Restore { .. } => unreachable!("these stories have no standby"),
            MoveStep::Discard(_) => Some(MoveOutcome::Done(Vec::new())),
            MoveStep::Abort => {
                self.disks[n].sending.remove(&move_id);
                None
            }
            MoveStep::Install(..) => {
                let disk = &mut self.disks[n];
                if !disk.is_installed {
                    disk.in_place = Some(disk.sealed.take().expect("a node installs only what it has sealed"));
                    disk.is_installed = true;
                }
                Some(MoveOutcome::Done(Vec::new()))
            }
        }
    }

    fn ask(&mut self, request: Request) -> Reply {
        let request = self.cluster.request(0, request);
        self.cluster.reply(request)
    }

    fn order(&mut self, to: usize) -> Reply {
        self.ask(Request::MoveData { volume: volume("data"), to: Some(id(to)), may_replace: false })
    }

    fn node(&self, n: usize) -> &crate::Node {
        self.cluster.hosts[n].node.as_ref().expect("it runs")
    }

    fn homes(&self) -> Vec<(String, String)> {
        query::volumes(self.node(0)).into_iter().map(|row| (row.volume, row.node)).collect()
    }

    fn has_no_orders(&self) -> bool {
        (0..3).all(|n| self.node(n).view().moves().is_empty() && self.node(n).mover.is_idle())
    }

    fn count(&self, step: &MoveStep) -> usize {
        self.steps.iter().filter(|other| *other == step).count()
    }
}

#[test]
fn service_follows_its_data_and_comes_back() {
    let (mut world, home) = World::with_database();
    for to in [(home + 1) % 3, home] {
        written(&world.order(to));
        world.run(2);
        assert_eq!(world.writers(), [to]);
        assert!(world.has_no_orders());
    }
}

#[test]
fn services_that_share_memory_follow_the_data_and_the_memory_stays() {
    let services = [("db", with_sockets(mounting(&["data"]))), ("web", with_sockets(mounting(&[])))];
    let (mut world, home) = World::new(&services);
    let set = world.node(0).view().data_set(id(home), [volume("data")].iter());
    assert!(set.members.keys().eq(&[volume("data")]), "{set:?}");

    for to in [(home + 1) % 3, home] {
        written(&world.order(to));
        world.run(5);
        assert_eq!(world.writers(), [to]);
        assert_eq!(world.cluster.placed("web"), [("1".to_string(), to)]);
    }
}

#[test]
fn move_back_uses_the_cache_that_stayed_on_the_former_home() {
    let (mut world, home) = World::around(run_with_films("/films"), "db");
    let former = (home + 1) % 3;
    let films = volume("/films");
    for host in &mut world.cluster.hosts {
        let view = &mut host.node.as_mut().expect("it runs").view;
        let data = view.volumes()[&volume("data")].clone();
        let left = OldData::new(id(former), GROUP, [(films.clone(), data.since)].into(), Fate::Left);
        view.copies.protections.clear();
        view.copies.old_data.set(OldDataId(1), Some(OldData { is_overruled: true, ..left }.into()));
        view.set_home(&volume("data"), Some(Home { taken_from: Some(id(former)), ..data }));
    }

    written(&world.order(former));
    world.run(2);
    assert_eq!(world.writers(), [former]);
    assert!(!world.steps.iter().any(|step| matches!(step, MoveStep::Install(_, roots) if roots.contains_key(&films))));
    assert!(world.node(home).view().old_data_at(id(home), &films).expect("a record").is_overruled);
}

#[test]
fn folder_is_not_offered_for_deletion_while_a_folder_in_it_is_still_at_home() {
    let (mut world, home) = World::new(&[("db", mounting(&["data", "/srv/app", "/srv/app/db"]))]);
    let target = (home + 1) % 3;
    written(&world.order(target));
    world.run(2);
    let timeout = Duration::from_secs(5);
    written(&world.ask(Request::Scale { service: key("db"), replicas: 0, ack: Ack::All, timeout }));
    world.run(20);

    for (name, is_old) in [("/srv/app", false), ("/srv/app/db", true)] {
        let node = Some(id(home));
        written(&world.ask(Request::SetVolumeHome { volume: volume(name), node, stack: None, ack: Ack::All, timeout }));
        world.run(5);
        let mut commands = world.cluster.hosts[target].copy_commands.iter();
        assert!(!commands.any(|command| matches!(command, CopyCommand::RetireFolders { .. })), "{name}");
        let view = world.node(target).view();
        let outer = view.old_data_at(id(target), &volume("/srv/app")).expect("a record");
        assert_eq!(view.find_live_overlap(outer).is_none(), is_old, "{name}");
    }
}

#[test]
fn tied_and_nested_data_moves_along_and_other_data_stays() {
    let services = [
        ("db", mounting(&["data", "/srv/app"])),
        ("web", mounting(&["/srv/app/uploads", "data"])),
        ("cache", mounting(&["/srv/application"])),
    ];
    let mut cluster = with_engines(1);
    cluster.deploy(0, &services);
    cluster.until("all are up", 20, |f| services.iter().all(|(name, _)| f.is_up(name, 1)));
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let set = view.data_set(id(0), [volume("/srv/app")].iter());
    assert!(set.members.keys().eq(&["/srv/app", "/srv/app/uploads", "data"].map(volume)), "{set:?}");
    assert_eq!(set.services, [key("db"), key("web")].into());
    assert!(crate::view::moves::roots_of(&set.members).keys().eq(&["/srv/app", "data"].map(volume)));
}

#[test]
fn dependents_stop_first() {
    let mut app = mounting(&["data"]);
    app.spec.depends_on.push(Dependency { service: key("db").service, until: StartCondition::Started, revision: None });
    let (mut world, home) = World::new(&[("db", mounting(&["data"])), ("app", app)]);
    world.cluster.hosts[home].ignores_stops = true;
    written(&world.order((home + 1) % 3));
    world.run(2);
    let phases: Vec<_> = world.cluster.ps(home).into_iter().filter(|row| row.phase == "stopping").collect();
    assert!(phases.len() == 1 && phases[0].replica == "shop/app.1", "{phases:?}");
    assert_eq!(world.count(&MoveStep::Finish), 0);
}

#[test]
fn dependents_start_after_a_move_once_their_dependency_is_ready_or_a_minute_has_passed() {
    for (gets_ready, wait) in [(true, 5), (false, 45)] {
        let mut db = mounting(&["data"]);
        db.spec.health = dependencies::db().spec.health;
        let mut app = mounting(&["data"]);
        app.spec.depends_on.push(Dependency {
            service: key("db").service,
            until: StartCondition::Healthy,
            revision: None,
        });
        let (mut world, home) = World::new(&[("db", db), ("app", app)]);
        let to = (home + 1) % 3;
        world.cluster.hosts[to].unhealthy = true;
        written(&world.order(to));
        world.run(20);
        assert_eq!(world.writers(), [to]);
        assert_eq!(world.cluster.hosts[to].running.len(), 1);
        world.cluster.hosts[to].unhealthy = !gets_ready;
        world.run(wait);
        assert_eq!(world.cluster.hosts[to].running.len(), 2, "gets ready: {gets_ready}");
    }
}

#[test]
fn move_to_a_node_that_cannot_run_the_service_is_refused() {
    let (mut world, home) = World::with_database();
    let to = (home + 1) % 3;
    let timeout = Duration::from_secs(5);
    written(&world.ask(Request::Order { node: id(to), edit: OrderEdit::Cordon, ack: Ack::All, timeout }));
    let refusal = format!("{:?}", world.order(to));
    assert!(refusal.contains("shop/db cannot run there: the node is cordoned"), "{refusal}");
    written(&world.ask(Request::MoveData { volume: volume("data"), to: None, may_replace: false }));
    world.run(2);
    assert_eq!(world.writers(), [(home + 2) % 3], "without a name, a node that can run it is chosen");
}

#[test]
fn permanent_failure_restarts_the_service_and_is_a_problem_until_the_retry() {
    let (mut world, home) = World::with_database();
    let to = (home + 1) % 3;
    world.failure = Some(MoveFailure::Permanent("no room".into()));
    written(&world.order(to));
    world.run(120);
    assert_eq!((world.writers(), world.count(&MoveStep::Finish)), (vec![home], 1));
    let problems = query::problems(world.node(to), world.cluster.wall());
    assert_eq!(problems[0].text, format!("cannot move data to n{to}: no room"));
    world.failure = None;
    written(&world.order(to));
    world.run(2);
    assert_eq!(world.writers(), [to]);
}

#[test]
fn service_runs_again_on_a_drained_source_after_a_failure_a_reboot_or_a_cancellation() {
    for fault in ["failure", "reboot", "cancellation"] {
        let (mut world, home) = World::with_database();
        let edit = OrderEdit::Drain { deadline: None };
        written(&world.ask(Request::Order { node: id(home), edit, ack: Ack::All, timeout: Duration::from_secs(5) }));
        world.delay = Duration::from_secs(5);
        world.failure = Some(MoveFailure::Permanent("no room".into()));
        written(&world.order((home + 1) % 3));
        world.run(7);
        assert_eq!(world.writers(), [0; 0]);
        if fault == "reboot" {
            world.cluster.kill(home);
            world.cluster.boot(home);
        } else if fault == "cancellation" {
            written(&world.ask(Request::CancelMove { volume: volume("data") }));
        }
        world.run(60);
        assert_eq!(world.writers(), [home], "{fault}");
    }
}

#[test]
fn target_does_not_install_while_an_operator_has_chosen_another_home() {
    let (mut world, home) = World::with_database();
    let [to, third] = [1, 2].map(|step| (home + step) % 3);
    world.cluster.deploy(0, &[("db", Service { mode: Mode::Replicated(0), ..mounting(&["data"]) })]);
    world.run(20);
    world.delay = Duration::from_secs(1);
    written(&world.order(to));
    while world.count(&MoveStep::Finish) == 0 {
        world.tick();
    }
    // The handover reaches the source's disk, and no other node.
    world.cluster.hosts[home].disk_latency = Duration::from_secs(5);
    world.run(2);
    world.cluster.kill(home);
    world.cluster.hosts[home].disk_latency = TICK;
    world.run(10);
    let timeout = Duration::from_secs(5);
    let restore =
        Request::SetVolumeHome { volume: volume("data"), node: Some(id(third)), stack: None, ack: Ack::All, timeout };
    let restore = world.cluster.request(third, restore);
    written(&world.cluster.reply(restore));
    world.cluster.boot(home);
    world.run(60);
    assert!(!world.disks[to].is_installed);
    assert!(query::moves(world.node(to))[0].0.progress.detail.contains("dunlin conflicts"));
}

#[test]
fn folder_does_not_move_over_data_that_is_in_use_at_the_target() {
    let on = |name: &str, mut service: Service| {
        let op = ConstraintOp::NotEqual;
        service.spec.constraints.push(Constraint { attribute: "node.hostname".into(), op, value: name.into() });
        service
    };
    let mut cluster = with_engines(2);
    cluster.deploy(0, &[("app", on("n1", mounting(&["/srv/app"]))), ("db", on("n0", mounting(&["/srv/app/db"])))]);
    cluster.until("both are up", 20, |f| f.is_up("app", 1) && f.is_up("db", 1));
    cluster.run(Duration::from_secs(1));
    let order =
        cluster.request(0, Request::MoveData { volume: volume("/srv/app"), to: Some(id(1)), may_replace: true });
    assert!(format!("{:?}", cluster.reply(order)).contains("/srv/app/db is in use there"));
}

#[test]
fn move_gives_up_after_three_stops_in_vain() {
    let (mut world, home) = World::with_database();
    world.failure = Some(MoveFailure::Transient("lost".into()));
    written(&world.order((home + 1) % 3));
    world.run(300);
    assert_eq!((world.writers(), world.count(&MoveStep::Finish)), (vec![home], 3));
}

#[test]
fn cancelled_move_leaves_the_data_and_has_the_copy_deleted() {
    let (mut world, home) = World::with_database();
    let to = (home + 1) % 3;
    world.delay = Duration::from_secs(5);
    written(&world.order(to));
    world.run(7);
    assert_eq!(world.writers(), [0; 0], "the last changes are on their way");
    written(&world.ask(Request::CancelMove { volume: volume("data") }));
    world.run(20);
    let discards = world.steps.iter().filter(|step| matches!(step, MoveStep::Discard(_)));
    assert_eq!((world.writers(), discards.count()), (vec![home], 1));
    assert!(world.has_no_orders());
}

#[test]
fn removal_of_the_target_ends_the_move() {
    let (mut world, home) = World::with_database();
    let to = if home == 1 { 2 } else { 1 };
    world.delay = Duration::from_secs(5);
    written(&world.order(to));
    world.run(2);
    world.cluster.kill(to);
    world.run(20);
    written(&world.ask(Request::RemoveNode { node: id(to), ack: Ack::Default, timeout: Duration::from_secs(5) }));
    world.run(10);
    assert_eq!(world.writers(), [home]);
    assert!(world.node(0).view().moves().is_empty());
}

#[test]
fn home_that_an_operator_sets_ends_the_move() {
    let (mut world, home) = World::with_database();
    let [to, third] = [1, 2].map(|step| (home + step) % 3);
    world.cluster.deploy(0, &[("db", Service { mode: Mode::Replicated(0), ..mounting(&["data"]) })]);
    world.run(20);
    world.delay = Duration::from_secs(5);
    written(&world.order(to));
    world.run(7);
    let timeout = Duration::from_secs(5);
    let node = Some(id(third));
    written(&world.ask(Request::SetVolumeHome { volume: volume("data"), node, stack: None, ack: Ack::All, timeout }));
    world.run(10);
    assert_eq!(world.homes(), [("data".to_string(), format!("n{third}"))]);
    assert!(world.has_no_orders());
}

fn run_with_faults(seed: u64) {
    let mut rng = Seed(seed).rng();
    let (mut world, _) = World::with_database();
    for _ in 0..60 {
        let n = rng.below(3) as usize;
        let other = (n + rng.range(1..3) as usize) % 3;
        let is_up = world.cluster.hosts[n].node.is_some();
        match rng.below(12) {
            _ if !is_up => world.cluster.boot(n),
            0 => world.cluster.kill_agent(n),
            1 => world.cluster.kill(n),
            2 => world.cluster.cut.extend([(n, other)]),
            3 | 4 => world.cluster.cut.clear(),
            5 => world.cluster.hosts[n].disk_latency = TICK * rng.below(20) as u32,
            6 => world.delay = TICK * rng.below(20) as u32,
            7 => _ = world.cluster.request(n, Request::CancelMove { volume: volume("data") }),
            _ => {
                let order = Request::MoveData { volume: volume("data"), to: Some(id(other)), may_replace: true };
                world.cluster.request(n, order);
            }
        }
        let longest = if rng.below(8) == 0 { 700 } else { 30 };
        (0..rng.range(1..longest)).for_each(|_| world.tick());
    }
    world.cluster.cut.clear();
    for n in 0..3 {
        if world.cluster.hosts[n].node.is_none() {
            world.cluster.boot(n);
        }
    }
    world.run(150);
    assert_eq!(world.writers().len(), 1, "{}", world.cluster.describe());
    let open = query::moves(world.node(0));
    assert!(open.iter().all(|(row, _)| row.progress.state == "failed"), "{open:?}");
}

#[test]
fn no_write_is_lost_under_crashes_partitions_and_competing_orders() {
    for seed in 0..std::env::var("DUNLIN_MOVE_SEEDS").map_or(20, |count| count.parse().expect("a number")) {
        let result = std::panic::catch_unwind(|| run_with_faults(seed));
        assert!(result.is_ok(), "seed {seed}");
    }
}

#[test]
fn services_that_arrive_together_start_a_few_at_a_time_and_slow_starts_give_way() {
    let services = ["db", "a", "b", "c", "d", "e", "f", "g"].map(|name| (name, mounting(&["data"])));
    let (mut world, home) = World::new(&services);
    let to = (home + 1) % 3;
    world.cluster.hosts[to].pulling = true;
    written(&world.order(to));

    world.run(2);
    assert_eq!(world.cluster.hosts[to].starts.len(), 6);
    world.run(3);
    assert_eq!(world.cluster.hosts[to].starts.len(), 8);
}
