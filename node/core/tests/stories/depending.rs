//! Services that go after others: in their order at first, and never held up by what has come once.

use dunlin_core::contract::{Ack, Exit, OrderEdit, ProblemKind, Request, RolloutOrder, StartSpec};
use dunlin_core::query::{self, ask};
use dunlin_gossip::model::{
    Dependency, HealthCheck, Job, Mode, Probe, Resources, RestartCondition, RolloutPolicy, Service, ServiceName,
    ServiceSpec, Until, UpdatePolicy,
};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, Host, key, service};
use crate::{order, refused, written};

const FAILED: &str = "waits for migrate to finish, which has failed: the same deploy again tries it again";

/// A service at a version, which goes after these.
fn going(mut service: Service, version: &str, after: &[(&str, Until)]) -> Service {
    let first = |(name, until): &(&str, Until)| {
        let service = ServiceName::new(name).expect("a name");
        Dependency { service, until: *until, revision: None }
    };
    service.spec.depends_on = after.iter().map(first).collect();
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

/// It may take long to be healthy.
fn db() -> Service {
    let mut db = service(1);
    db.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 3,
        start_period: Duration::from_secs(200),
    });
    db
}

/// A database, its migration to a version, and two web servers that need both.
fn shop(version: &str) -> [(&'static str, Service); 3] {
    let mut migrate = service(1);
    migrate.mode = Mode::Job(Job { backoff_limit: 0, ..Job::default() });
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    let migrate = going(migrate, version, &[("db", Until::Healthy)]);
    let web = going(service(2), version, &[("db", Until::Healthy), ("migrate", Until::Finished)]);
    [("db", db()), ("migrate", migrate), ("web", web)]
}

/// How many web servers run this version.
fn web(flock: &Flock, version: &str) -> usize {
    let all = flock.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.replica.service == key("web") && spec.environment["VERSION"] == version).count()
}

fn migrates(flock: &Flock) -> bool {
    flock.placed("migrate").len() == 1
}

fn end_migration(flock: &mut Flock, exit: Exit) {
    let is_it = |spec: &StartSpec| spec.replica.service == key("migrate");
    let on =
        |(n, host): (usize, &Host)| host.running.iter().find(|(_, spec)| is_it(spec)).map(|(alloc, _)| (n, *alloc));
    let (n, alloc) = flock.hosts.iter().enumerate().find_map(on).expect("it runs");
    flock.exit(n, alloc, exit);
}

/// So many nodes that run version 1.
fn up(nodes: usize) -> Flock {
    let mut flock = Flock::new(nodes);
    written(&flock.deploy(0, &shop("1")));
    flock.until("the migration runs", 10, migrates);
    end_migration(&mut flock, Exit::Code(0));
    flock.until("the web servers are up", 10, |f| f.is_up("web", 2));
    flock
}

/// From now on no database is healthy, or each is.
fn ail(flock: &mut Flock, ails: bool) {
    flock.hosts.iter_mut().for_each(|host| host.unhealthy = ails);
}

/// True if a node holds the database to be ready.
fn is_well(flock: &Flock, n: usize) -> bool {
    flock.ps(n).iter().any(|row| row.service == "shop/db" && row.ready)
}

/// Where a web server runs, and not the migration.
fn apart(flock: &Flock) -> usize {
    let busy = flock.placed("migrate")[0].1;
    let mut on = flock.placed("web").into_iter().map(|(_, n)| n);
    on.find(|n| *n != busy).expect("each has a node of its own")
}

/// What a node says of the first web server.
fn told(flock: &Flock, n: usize) -> String {
    let row = flock.ps(n).into_iter().find(|row| row.replica == "shop/web.1");
    row.map(|row| row.detail).unwrap_or_default()
}

#[test]
fn each_begins_once_what_it_waits_for_has_come() {
    let mut flock = Flock::new(3);
    ail(&mut flock, true);
    written(&flock.deploy(0, &shop("1")));
    flock.until("the database runs", 5, |f| f.placed("db").len() == 1);
    flock.run(Duration::from_secs(10));
    assert!(!migrates(&flock) && flock.placed("web").is_empty(), "{}", flock.describe());
    assert_eq!(told(&flock, 1), "waits for db to be ready");
    ail(&mut flock, false);
    flock.until("the migration runs", 10, migrates);
    flock.run(Duration::from_secs(10));
    assert!(flock.placed("web").is_empty(), "{}", flock.describe());
    assert_eq!(told(&flock, 2), "waits for migrate to finish");
    end_migration(&mut flock, Exit::Code(0));
    flock.until("the web servers are up", 10, |f| f.is_up("web", 2));
}

#[test]
fn the_old_version_serves_until_the_migration_to_the_new_one_is_complete() {
    let mut flock = up(3);
    written(&flock.deploy(1, &shop("2")));
    flock.until("the next migration runs", 10, migrates);
    flock.run(Duration::from_secs(10));
    assert!(web(&flock, "1") == 2 && flock.is_up("web", 2), "{}", flock.describe());
    assert_eq!(told(&flock, 2), "the new revision waits for migrate to finish");
    let rows = query::rollouts(flock.hosts[0].node.as_ref().expect("it is up"));
    let row = rows.iter().find(|row| row.service == "shop/web").expect("it is there");
    assert_eq!((row.state, row.detail.as_str()), ("updating", "waits for migrate to finish"));
    end_migration(&mut flock, Exit::Code(0));
    flock.until("all are new", 30, |f| web(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn who_loses_its_node_while_it_waits_runs_on_as_it_was() {
    let mut flock = up(4);
    written(&flock.deploy(0, &shop("2")));
    flock.until("the next migration runs", 10, migrates);
    flock.run(Duration::from_secs(2));
    let lost = apart(&flock);
    flock.kill(lost);
    flock.until("what was lost runs again", 30, |f| web(f, "1") == 2);
    flock.run(Duration::from_secs(10));
    assert_eq!((web(&flock, "1"), web(&flock, "2")), (2, 0), "{}", flock.describe());
    end_migration(&mut flock, Exit::Code(0));
    flock.until("all are new", 30, |f| (web(f, "1"), web(f, "2")) == (0, 2));
}

#[test]
fn who_waits_leaves_a_drained_node_as_it_is() {
    let mut flock = up(4);
    written(&flock.deploy(0, &shop("2")));
    flock.until("the next migration runs", 10, migrates);
    flock.run(Duration::from_secs(2));
    let drained = apart(&flock);
    order(&mut flock, drained, OrderEdit::Drain { deadline: None });
    let has_left = |f: &Flock| f.placed("web").iter().all(|(_, n)| *n != drained);
    flock.until("it has gone elsewhere", 30, |f| has_left(f) && web(f, "1") == 2);
    assert_eq!(web(&flock, "2"), 0, "{}", flock.describe());
}

#[test]
fn nobody_waits_again_for_what_has_come_once() {
    let mut flock = Flock::new(5);
    let next = going(service(1), "1", &[("db", Until::Healthy)]);
    written(&flock.deploy(0, &[("db", db()), ("web", next)]));
    flock.until("both are up", 10, |f| f.is_up("db", 1) && f.is_up("web", 1));
    ail(&mut flock, true);
    flock.until("the database is ill", 30, |f| !is_well(f, 0));
    let first = flock.placed("web")[0].1;
    flock.kill(first);
    flock.until("it runs elsewhere", 30, |f| web(f, "1") == 1);
    flock.run(Duration::from_secs(5));
    // After a power cut those two nodes stay away.
    let gone = [first, flock.placed("web")[0].1];
    (0..5).for_each(|n| flock.kill(n));
    (0..5).filter(|n| !gone.contains(n)).for_each(|n| flock.boot(n));
    flock.until("it runs once more", 60, |f| web(f, "1") == 1);
    assert!((0..5).all(|n| !is_well(&flock, n)), "{}", flock.describe());
}

#[test]
fn what_one_node_begins_at_once_the_others_begin_as_well() {
    let mut flock = Flock::new(3);
    let small = |service: Service| {
        let reservation = Resources { cpu_milli: 10, memory_bytes: 1 << 20 };
        Service { spec: ServiceSpec { reservation, ..service.spec }, ..service }
    };
    // Who sees the first one run claims what follows in the same batch. Of so many some come before what they wait for.
    let firsts = ["a", "b", "c", "d"];
    let followers = firsts.iter().flat_map(|first| (0..5).map(move |n| (format!("{first}{n}"), *first)));
    let followers: Vec<(String, &str)> = followers.collect();
    let mut services: Vec<(&str, Service)> = firsts.iter().map(|first| (*first, small(service(1)))).collect();
    for (name, first) in &followers {
        let next = going(service(1), "1", &[(*first, Until::Started)]);
        services.push((name.as_str(), small(Service { mode: Mode::Global, ..next })));
    }
    written(&flock.deploy(0, &services));
    let are_there = |f: &Flock| followers.iter().all(|(name, _)| f.placed(name).len() == 3);
    flock.until("each node runs all that follow", 20, are_there);
}

#[test]
fn what_nobody_could_begin_is_nothing_to_go_back_to() {
    let update = UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let of = |version: &str| {
        [("db", going(db(), version, &[])), ("web", going(service(2), version, &[("db", Until::Healthy)]))]
    };
    let mut flock = Flock::new(4);
    ail(&mut flock, true);
    for version in ["1", "2"] {
        written(&flock.deploy_so(0, &of(version), policy));
        flock.run(Duration::from_secs(5));
        assert!(flock.placed("web").is_empty(), "{}", flock.describe());
    }
    ail(&mut flock, false);
    flock.until("the second version is up", 20, |f| web(f, "2") == 2 && f.is_up("web", 2));
    ail(&mut flock, true);
    for version in ["3", "4"] {
        written(&flock.deploy_so(0, &of(version), policy));
        flock.run(Duration::from_secs(5));
    }
    let first = flock.placed("db")[0].1;
    let lost = flock.placed("web").into_iter().map(|(_, n)| n).find(|n| *n != first).expect("each has its own node");
    flock.kill(lost);
    flock.until("what was lost runs again as it was", 30, |f| web(f, "2") == 2);
    ail(&mut flock, false);
    flock.until("all are new", 40, |f| web(f, "4") == 2 && f.is_up("web", 2));
}

#[test]
fn the_way_back_waits_for_nobody() {
    let mut flock = Flock::new(3);
    for version in ["1", "2"] {
        let next = going(service(1), version, &[("db", Until::Healthy)]);
        written(&flock.deploy(0, &[("db", db()), ("web", next)]));
        flock.until("it is up", 20, |f| web(f, version) == 1 && f.is_up("web", 1));
    }
    ail(&mut flock, true);
    flock.until("the database is ill", 30, |f| !is_well(f, 0));
    let (order, timeout) = (RolloutOrder::Undo { to: None }, Duration::from_secs(5));
    let undo = flock.request(1, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    written(&flock.reply(undo));
    flock.until("it is back", 30, |f| (web(f, "1"), web(f, "2")) == (1, 0));
}

#[test]
fn a_migration_that_failed_holds_the_new_version_back_and_all_say_so() {
    let mut flock = up(3);
    written(&flock.deploy(0, &shop("2")));
    flock.until("the next migration runs", 10, migrates);
    end_migration(&mut flock, Exit::Code(1));
    let all_say = |f: &Flock| (0..3).all(|n| told(f, n) == format!("the new revision {FAILED}"));
    flock.until("all know why", 10, all_say);
    flock.run(Duration::from_secs(10));
    assert_eq!((web(&flock, "1"), web(&flock, "2")), (2, 0), "{}", flock.describe());
    let node = flock.hosts[1].node.as_ref().expect("it is up");
    let explained = ask::explain(node.view(), "web.1").expect("it runs");
    assert_eq!(explained.waits.as_deref(), Some(FAILED));
    written(&flock.deploy(1, &shop("2")));
    flock.until("it is tried again", 10, migrates);
    end_migration(&mut flock, Exit::Code(0));
    flock.until("all are new", 30, |f| web(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn who_waits_takes_no_room_from_what_goes_first() {
    let mut flock = Flock::new(1);
    // The larger one would choose first, and a host has no room for both.
    let of = |cpu_milli| {
        let (mut db, mut web) = (db(), going(service(1), "1", &[("db", Until::Healthy)]));
        (db.spec.reservation.cpu_milli, web.spec.reservation.cpu_milli) = (400, cpu_milli);
        [("db", db), ("web", web)]
    };
    written(&flock.deploy(0, &of(700)));
    flock.until("the database is up", 10, |f| f.is_up("db", 1));
    flock.until("the other one says what it lacks now", 5, |f| told(f, 0).contains("not enough cpu"));
    written(&flock.deploy(0, &of(500)));
    flock.until("both are up", 10, |f| f.is_up("db", 1) && f.is_up("web", 1));
}

#[test]
fn what_could_never_begin_is_refused() {
    let mut flock = Flock::new(1);
    let of = |after: &[(&str, Until)]| going(service(1), "1", after);
    let (on_web, on_db, on_its_end) =
        (of(&[("web", Until::Started)]), of(&[("db", Until::Started)]), of(&[("db", Until::Finished)]));
    for (services, words) in [
        (vec![("web", on_web.clone())], "shop/web waits for itself"),
        (vec![("web", on_db.clone())], "shop/web waits for db, which the stack does not have"),
        (vec![("web", on_db), ("db", on_web)], "shop/web waits for db, which cannot begin before it"),
        (vec![("web", on_its_end), ("db", db())], "shop/web waits for the end of db, which is no job"),
    ] {
        let (kind, text) = refused(&flock.deploy(0, &services));
        assert!(kind == ProblemKind::BadRequest && text.contains(words), "{text}");
    }
}
