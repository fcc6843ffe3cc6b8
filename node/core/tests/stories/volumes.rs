//! Volumes: data stays where it was made, what mounts it goes there, and whoever waits for it is told.

use super::*;

use dunlin_core::query::{self, ask};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Job, RolloutPolicy, Service, UpdateOrder, UpdatePolicy, VolumeName};
use dunlin_gossip::wire::RecordId;

const TIMEOUT: Duration = Duration::from_secs(5);

fn with_data(replicas: u32) -> Service {
    let mut service = service(replicas);
    service.spec.constraints.push(Constraint::on_data("_data"));
    service
}

fn data() -> VolumeName {
    VolumeName("shop_data".to_string())
}

/// The node that has the data, as one of them knows it.
fn home(flock: &Flock, n: usize) -> Option<NodeId> {
    let node = flock.hosts[n].node.as_ref().expect("it runs");
    node.view().volumes().get(&data()).map(|home| home.node)
}

/// Where the only replica of `db` runs.
fn place(flock: &Flock) -> usize {
    let placed = flock.placed("db");
    assert_eq!(placed.len(), 1, "{}", flock.describe());
    placed[0].1
}

fn ask_for(flock: &mut Flock, n: usize, request: Request) -> Reply {
    let request = flock.request(n, request);
    flock.reply(request)
}

/// Somebody says where the data is by now, if anywhere.
fn house(flock: &mut Flock, n: usize, node: Option<NodeId>) -> Reply {
    ask_for(flock, n, Request::HouseVolume { volume: data(), node, stack: None, ack: Ack::Default, timeout: TIMEOUT })
}

fn forget(flock: &mut Flock, n: usize) -> Reply {
    house(flock, n, None)
}

#[test]
fn what_has_its_data_on_a_node_that_shrinks_stays_there_before_others() {
    let mut flock = Flock::new(1);
    let sized = |mut service: Service| {
        service.spec.reservation.cpu_milli = 400;
        service
    };
    flock.deploy(0, &[("web", sized(service(1)))]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.deploy(0, &[("web", sized(service(1))), ("db", sized(with_data(1)))]);
    flock.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("db", 1));
    flock.kill_agent(0);
    flock.hosts[0].header.allocatable.cpu_milli = 500;
    flock.boot(0);
    flock.run(Duration::from_secs(10));
    assert_eq!((flock.placed("web").len(), flock.placed("db").len()), (0, 1), "{}", flock.describe());
}

#[test]
fn all_that_mounts_a_volume_is_with_its_data_and_waits_for_it() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("db", with_data(2)), ("backup", with_data(1))]);
    flock.until("all are up", 10, |f| f.is_up("db", 2) && f.is_up("backup", 1));
    let on = flock.placed("backup")[0].1;
    assert_eq!(flock.placed("db"), [("1".to_string(), on), ("2".to_string(), on)]);
    assert!((0..3).all(|n| home(&flock, n) == Some(id(on))));
    let other = (on + 1) % 3;
    let explained = ask::explain(flock.hosts[other].node.as_ref().expect("it runs").view(), "db.1").expect("it runs");
    let refused = |row: &&ask::CandidateRow| row.refused == Some(format!("its data is on n{on} (volume shop_data)"));
    assert_eq!(explained.nodes.iter().filter(refused).count(), 2, "{explained:?}");

    let told = query::flock(flock.hosts[other].node.as_ref().expect("it runs")).services;
    assert!(told.iter().all(|service| service.data.iter().eq([&format!("n{on}")])), "{told:?}");

    flock.kill(on);
    let why = format!("2 nodes: its data is on n{on}, which is down (volume shop_data)");
    flock.until("all wait, and say for what", 30, |f| {
        f.ps(other).iter().filter(|row| row.phase == "waiting" && row.detail == why).count() == 3
    });
    flock.run(Duration::from_secs(60));
    assert!(flock.hosts.iter().all(|host| host.running.is_empty()), "{}", flock.describe());
    flock.boot(on);
    flock.until("it returns, and with it all", 60, |f| f.is_up("db", 2) && f.is_up("backup", 1));
    assert_eq!(flock.placed("db"), [("1".to_string(), on), ("2".to_string(), on)]);
}

/// One `db` is wanted from now on, by the word of a node that others may not hear.
fn want_one(flock: &mut Flock, n: usize) {
    let scale = Request::Scale { service: key("db"), replicas: 1, ack: Ack::Nodes(1), timeout: TIMEOUT };
    assert!(matches!(ask_for(flock, n, scale), Reply::Written(_)));
}

/// The first two hosts do not hear each other, and each begins with data of its own, until they do. Where it goes on.
fn begun_twice(flock: &mut Flock) -> usize {
    flock.deploy(0, &[("db", with_data(0))]);
    flock.run(Duration::from_secs(1));
    flock.cut.extend((0..flock.hosts.len()).filter(|n| *n != 1).map(|n| (n, 1)));
    [0, 1].into_iter().for_each(|n| want_one(flock, n));
    flock.until("each has data of its own", 120, |f| f.placed("db").len() == 2);
    assert_eq!([home(flock, 0), home(flock, 1)], [Some(id(0)), Some(id(1))]);
    flock.cut.clear();
    flock.until("one of them is left", 60, |f| f.is_up("db", 1) && home(f, 0) == home(f, 1));
    place(flock)
}

#[test]
fn of_two_first_claims_one_has_the_data_until_somebody_says_otherwise() {
    let mut flock = Flock::new(2);
    let on = begun_twice(&mut flock);
    assert_eq!(home(&flock, 0), Some(id(on)));
    let rows = query::conflicts(flock.hosts[0].node.as_ref().expect("it runs"));
    let row = rows.iter().find(|row| row.what == "volume:shop_data").expect("the other's data is not forgotten");
    let versions: Vec<_> = row.versions.iter().map(|version| (version.in_force, version.node.clone())).collect();
    assert_eq!(versions, [(true, format!("n{on}")), (false, format!("n{}", 1 - on))]);

    let keep = u64::from_str_radix(&row.versions[1].version, 16).expect("a version");
    let resolve = Request::Resolve { register: RecordId::volume(&data()), keep, ack: Ack::Default, timeout: TIMEOUT };
    assert!(matches!(ask_for(&mut flock, 0, resolve), Reply::Written(_)));
    flock.until("it is with the other's data", 60, |f| f.is_up("db", 1) && f.placed("db")[0].1 == 1 - on);
}

#[test]
fn what_a_cut_left_elsewhere_takes_the_place_of_no_data_unless_somebody_says_so() {
    let mut flock = Flock::new(3);
    order(&mut flock, 2, OrderEdit::Cordon);
    let on = begun_twice(&mut flock);
    let other = 1 - on;
    order(&mut flock, 2, OrderEdit::Uncordon);
    flock.kill(on);
    flock.run(Duration::from_secs(20));
    let removal = Request::RemoveNode { node: id(on), ack: Ack::Default, timeout: TIMEOUT };
    let reply = ask_for(&mut flock, 2, removal);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("waits: shop_data;")), "{reply:?}");
    flock.run(Duration::from_secs(60));
    assert_eq!(home(&flock, 2), Some(id(on)));
    assert!(flock.placed("db").is_empty(), "{}", flock.describe());
    assert!(matches!(house(&mut flock, 2, Some(id(other))), Reply::Written(_)));
    flock.until("it goes on with that", 60, |f| f.is_up("db", 1));
    assert_eq!(place(&flock), other);
}

#[test]
fn no_two_processes_of_a_replica_have_its_data() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    flock.deploy(0, &[("db", with_data(0))]);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.run(Duration::from_millis(500));
    assert_eq!(flock.placed("db").len(), 1, "{}", flock.describe());
    flock.until("the next one is up", 20, |f| f.hosts[0].starts.len() == 2 && f.is_up("db", 1));
}

#[test]
fn a_home_where_nothing_starts_is_given_up_and_one_in_use_is_not_forgotten() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    let on = place(&flock);
    let (kind, text) = refused(&forget(&mut flock, 0));
    assert!(kind == ProblemKind::BadRequest && text.contains("in use by service shop/db"), "{text}");
    let removal = Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT };
    assert!(matches!(ask_for(&mut flock, 0, removal), Reply::Written(_)));
    flock.until("it has ended", 10, |f| f.placed("db").is_empty());
    assert_eq!(home(&flock, 0), Some(id(on)), "its data is still there");
    assert!(matches!(forget(&mut flock, 0), Reply::Written(_)));
    assert_eq!(refused(&forget(&mut flock, 0)).0, ProblemKind::NotFound);

    flock.hosts[on].broken = true;
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up elsewhere", 20, |f| f.is_up("db", 1));
    assert_eq!(flock.hosts[on].starts.len(), 2, "it was tried there");
    assert_eq!(home(&flock, on), Some(id(place(&flock))));
}

#[test]
fn a_home_where_nothing_ever_ran_is_given_up_with_its_claim() {
    let mut flock = Flock::new(3);
    let begun = |f: &Flock| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    flock.hosts.iter_mut().for_each(|host| host.pulling = true);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("its image is on its way", 10, |f| begun(f) == 1 && home(f, 0).is_some());
    flock.deploy(0, &[("db", with_data(0))]);
    flock.until("it is not wanted, and has no data", 10, |f| (0..3).all(|n| home(f, n).is_none()));

    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("its image is on its way again", 10, |f| begun(f) == 2 && home(f, 0).is_some());
    let on = (0..3).find(|n| home(&flock, 0) == Some(id(*n))).expect("one of them");
    // The next agent does not get the image.
    flock.kill_agent(on);
    flock.hosts.iter_mut().for_each(|host| host.pulling = false);
    flock.hosts[on].broken = true;
    flock.boot(on);
    flock.until("it is up elsewhere", 60, |f| f.is_up("db", 1));
    assert_ne!(place(&flock), on);
}

/// A flock in which the image of `db` is on its way to the host that is the home of its volume by now, and that host.
fn pulling() -> (Flock, usize) {
    let mut flock = Flock::new(3);
    flock.hosts.iter_mut().for_each(|host| host.pulling = true);
    flock.deploy(0, &[("db", with_data(1))]);
    let on = |f: &Flock| f.hosts.iter().position(|host| !host.starts.is_empty());
    flock.until("its image is on its way", 10, |f| on(f).is_some_and(|on| (0..3).all(|n| home(f, n) == Some(id(on)))));
    let on = on(&flock).expect("one of them");
    flock.hosts.iter_mut().enumerate().for_each(|(n, host)| host.pulling = n == on);
    (flock, on)
}

#[test]
fn a_home_where_nothing_ever_ran_is_given_up_with_its_node() {
    let (mut flock, on) = pulling();
    flock.kill(on);
    flock.until("it is up elsewhere", 60, |f| f.is_up("db", 1));
    assert_ne!(place(&flock), on);
}

#[test]
fn who_was_only_cut_off_and_began_as_well_keeps_what_it_has() {
    let (mut flock, on) = pulling();
    flock.cut.extend((0..3).filter(|n| *n != on).map(|n| (n, on)));
    flock.until("the others begin without it", 90, |f| f.placed("db").len() == 1);
    let first = place(&flock);
    assert_ne!(first, on);
    flock.hosts[on].pulling = false;
    flock.until("its image is there as well", 60, |f| f.placed("db").len() == 2);
    flock.cut.clear();
    flock.until("who had data first goes on", 60, |f| f.is_up("db", 1) && home(f, on) == Some(id(first)));
    assert_eq!(place(&flock), first);
    let rows = query::conflicts(flock.hosts[on].node.as_ref().expect("it runs"));
    let row = rows.iter().find(|row| row.what == "volume:shop_data").expect("the other's data is not forgotten");
    let versions: Vec<_> = row.versions.iter().map(|version| (version.in_force, version.node.clone())).collect();
    assert_eq!(versions, [(true, format!("n{first}")), (false, format!("n{on}"))]);
}

#[test]
fn of_two_first_claims_the_one_with_data_stays_though_the_other_came_first() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("db", with_data(0))]);
    flock.run(Duration::from_secs(1));
    flock.cut.insert((0, 1));
    flock.hosts[0].pulling = true;
    want_one(&mut flock, 0);
    flock.until("an image is on its way to one of them", 120, |f| home(f, 0) == Some(id(0)));
    want_one(&mut flock, 1);
    flock.until("the other has data", 120, |f| f.placed("db").len() == 1);
    flock.cut.clear();
    flock.until("all know where", 60, |f| f.is_up("db", 1) && (0..2).all(|n| home(f, n) == Some(id(1))));
    flock.run(Duration::from_secs(20));
    assert_eq!((place(&flock), flock.hosts[1].starts.len()), (1, 1), "{}", flock.describe());
    let rows = query::conflicts(flock.hosts[0].node.as_ref().expect("it runs"));
    assert!(rows.iter().all(|row| row.what != "volume:shop_data"), "there is nothing to choose from: {rows:?}");
}

#[test]
fn a_home_where_nothing_ever_ran_is_given_up_whatever_the_clock_of_who_does_it() {
    let (mut flock, on) = pulling();
    let first = (0..3).find(|n| *n != on).expect("two others");
    flock.hosts[first].ahead = Duration::from_secs(600);
    flock.run(Duration::from_secs(5));
    flock.kill(on);
    flock.until("it is up elsewhere", 120, |f| f.is_up("db", 1));
}

#[test]
fn a_home_where_nothing_ever_ran_is_given_up_though_who_was_to_do_it_left() {
    let (mut flock, on) = pulling();
    let first = (0..3).find(|n| *n != on).expect("two others");
    let mut web = service(1);
    let (attribute, value) = ("node.labels.zone".to_string(), format!("z{first}"));
    web.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    flock.deploy(first, &[("db", with_data(1)), ("web", web)]);
    flock.until("who comes first has something to end", 10, |f| f.placed("web").len() == 1);
    flock.hosts[first].stubborn = true;
    flock.kill(on);
    let leaving = flock.request(first, Request::Leave);
    flock.run(Duration::from_secs(30));
    let last = *flock.hosts[first].running.keys().next().expect("it does not end");
    flock.exit(first, last, Exit::Signal(9));
    assert_eq!(flock.reply(leaving), Reply::Held);
    flock.run(Duration::from_millis(100));
    flock.kill(first);
    flock.until("it is up on the third", 120, |f| f.is_up("db", 1));
}

#[test]
fn what_has_data_stops_before_its_next_revision_starts_whatever_its_file_says() {
    let mut flock = Flock::new(1);
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("db", with_data(1))], policy);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    let mut next = with_data(1);
    next.spec.environment.insert("VERSION".into(), "2".into());
    let reply = flock.deploy_so(0, &[("db", next)], policy);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("has its data in a volume")), "{reply:?}");
    for _ in 0..2_000 {
        flock.run(Duration::from_millis(5));
        assert!(flock.placed("db").len() <= 1, "{}", flock.describe());
    }
    flock.until("the next one is up", 20, |f| f.hosts[0].starts.len() == 2 && f.is_up("db", 1));
}

#[test]
fn data_is_waited_for_though_its_node_is_forgotten() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    let on = place(&flock);
    let others = [(on + 1) % 3, (on + 2) % 3];
    (flock.timing.forget, flock.timing.hours_period) = (Duration::from_secs(60), Duration::from_secs(10));
    flock.kill(on);
    others.into_iter().for_each(|n| flock.kill_agent(n));
    others.into_iter().for_each(|n| flock.boot(n));
    let forgets = |f: &Flock, n: usize| {
        let node = f.hosts[n].node.as_ref().expect("it runs");
        node.gossip().member_state(id(on)).is_none()
    };
    flock.until("it is forgotten", 600, |f| others.iter().all(|n| forgets(f, *n)));
    flock.run(Duration::from_secs(60));
    assert_eq!(others.map(|n| home(&flock, n)), [Some(id(on)); 2]);
    assert!(flock.placed("db").is_empty(), "{}", flock.describe());
}

#[test]
fn a_stack_has_its_volumes_until_they_are_removed() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    let service = Request::Drop { service: key("db"), ack: Ack::All, timeout: TIMEOUT };
    assert!(matches!(ask_for(&mut flock, 0, service), Reply::Written(_)));
    flock.until("it has ended", 10, |f| f.placed("db").is_empty());
    for host in &flock.hosts {
        let rows = query::volumes(host.node.as_ref().expect("it runs"));
        let rows: Vec<_> = rows.iter().map(|row| (row.volume.as_str(), row.stack.as_deref())).collect();
        assert_eq!(rows, [("shop_data", Some("shop"))]);
    }
    let removal = || Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT };
    assert!(matches!(ask_for(&mut flock, 0, removal()), Reply::Written(_)), "there is something of it");
    assert!(matches!(forget(&mut flock, 0), Reply::Written(_)));
    assert_eq!(refused(&ask_for(&mut flock, 0, removal())).0, ProblemKind::NotFound);
}

#[test]
fn data_of_a_node_that_is_removed_is_waited_for_until_somebody_says_where_it_is() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it is up", 10, |f| f.is_up("db", 1));
    let on = place(&flock);
    let others = [(on + 1) % 3, (on + 2) % 3];
    flock.kill(on);
    flock.run(Duration::from_secs(20));
    let request = Request::RemoveNode { node: id(on), ack: Ack::All, timeout: TIMEOUT };
    let reply = ask_for(&mut flock, others[0], request);
    assert!(written(&reply).warnings.iter().any(|warning| warning.contains("waits: shop_data;")), "{reply:?}");
    // It has never heard of that node by then.
    flock.kill_agent(others[1]);
    flock.boot(others[1]);
    let why = format!("2 nodes: its data is on n{on}, which is no member any more: say where it is now by `dunlin");
    flock.until("it waits, and all say for what", 60, |f| {
        others.iter().all(|n| f.ps(*n).iter().any(|row| row.phase == "waiting" && row.detail.starts_with(&why)))
    });
    flock.run(Duration::from_secs(60));
    assert!(flock.placed("db").is_empty(), "{}", flock.describe());

    assert_eq!(refused(&house(&mut flock, others[0], Some(id(on)))).0, ProblemKind::NotFound);
    assert!(matches!(house(&mut flock, others[0], Some(id(others[1]))), Reply::Written(_)));
    flock.until("it runs where its data is by now", 60, |f| f.is_up("db", 1));
    assert_eq!(place(&flock), others[1]);
    let started = flock.hosts[others[1]].starts.last().expect("it was started");
    assert!(started.data.iter().eq([&data()]), "and only with that: {:?}", started.data);
    let (kind, text) = refused(&house(&mut flock, others[0], Some(id(others[0]))));
    assert!(kind == ProblemKind::BadRequest && text.contains("in use by service shop/db"), "{text}");
}

#[test]
fn what_had_data_does_not_begin_without_it_unless_somebody_says_so() {
    let mut flock = Flock::new(3);
    flock.hosts.iter_mut().for_each(|host| host.emptied = true);
    flock.deploy(0, &[("db", with_data(1))]);
    flock.until("it begins, and there was none", 10, |f| f.is_up("db", 1));
    let on = place(&flock);
    let waits = |f: &Flock, n: usize| {
        let mut rows = f.ps(n).into_iter().filter(|row| row.phase == "waiting");
        rows.any(|row| row.detail.starts_with("1 node: did not start: its volume is gone; 2 nodes: its data is on"))
    };
    flock.kill(on);
    flock.boot(on);
    flock.until("it waits, and all say for what", 60, |f| (0..3).all(|n| waits(f, n)));
    let other = (on + 1) % 3;
    let explained = ask::explain(flock.hosts[other].node.as_ref().expect("it runs").view(), "db.1").expect("it waits");
    let told = explained.nodes.iter().find(|row| row.node == format!("n{on}")).and_then(|row| row.refused.clone());
    assert!(told.as_ref().is_some_and(|why| why.contains("its volume is gone")), "{told:?}");
    flock.hosts[on].emptied = false;
    flock.until("its data is back, and so is it", 120, |f| f.is_up("db", 1));
    assert_eq!(place(&flock), on);

    flock.hosts[on].emptied = true;
    flock.kill(on);
    flock.boot(on);
    flock.until("it waits again", 60, |f| (0..3).all(|n| waits(f, n)));
    assert!(matches!(forget(&mut flock, other), Reply::Written(_)), "it mounts the volume, and does not run");
    flock.until("it begins anew", 120, |f| f.is_up("db", 1));
}

/// A backup of the data, to its end.
fn backup() -> Service {
    let mut service = Service { mode: Mode::Job(Job::default()), ..with_data(1) };
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

/// The backup on the only host is done.
fn end_backup(flock: &mut Flock) {
    let mut running = flock.hosts[0].running.iter();
    let found = running.find(|(_, spec)| spec.replica.service == key("backup")).map(|(alloc, _)| *alloc);
    flock.exit(0, found.expect("it runs"), Exit::Code(0));
    flock.until("it is done", 5, |f| f.ps(0).iter().any(|row| row.phase == "exited"));
    flock.run(Duration::from_secs(1));
}

#[test]
fn what_waits_for_lost_data_begins_as_soon_as_somebody_says_what_became_of_it() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("db", with_data(1)), ("backup", backup())]);
    flock.until("both run", 10, |f| f.is_up("db", 1) && f.placed("backup").len() == 1);
    end_backup(&mut flock);
    // It is given up; it was brought back.
    for (emptied, node) in [(true, None), (false, Some(id(0)))] {
        flock.hosts[0].emptied = true;
        flock.kill(0);
        flock.boot(0);
        let tries = flock.hosts[0].starts.len() + 3;
        flock.until("it was tried three times", 120, |f| f.hosts[0].starts.len() == tries);
        flock.run(Duration::from_secs(1));
        flock.hosts[0].emptied = emptied;
        assert!(matches!(house(&mut flock, 0, node), Reply::Written(_)));
        flock.until("it does not wait for its next try", 10, |f| f.is_up("db", 1));
        flock.run(Duration::from_secs(1));
    }
}

#[test]
fn what_else_ran_on_a_host_is_no_data_of_a_volume_that_was_to_begin_there() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", service(1)), ("backup", backup())]);
    flock.until("both run", 10, |f| f.is_up("web", 1) && f.placed("backup").len() == 1);
    end_backup(&mut flock);
    assert!(matches!(forget(&mut flock, 0), Reply::Written(_)));
    (flock.hosts[0].stubborn, flock.hosts[0].pulling) = (true, true);
    let web = Request::Drop { service: key("web"), ack: Ack::Default, timeout: TIMEOUT };
    assert!(matches!(ask_for(&mut flock, 0, web), Reply::Written(_)));
    flock.deploy(0, &[("db", with_data(1)), ("backup", backup())]);
    flock.until("its image is on its way", 10, |f| f.hosts[0].starts.len() == 3 && home(f, 0).is_some());
    flock.run(Duration::from_secs(1));
    flock.kill(0);
    (flock.hosts[0].stubborn, flock.hosts[0].pulling, flock.hosts[0].emptied) = (false, false, true);
    flock.boot(0);
    flock.until("it begins", 30, |f| f.is_up("db", 1));
}

#[test]
fn what_runs_on_each_node_has_data_of_its_own() {
    let mut flock = Flock::new(3);
    let agent = Service { mode: Mode::Global, ..with_data(1) };
    flock.deploy(0, &[("agent", agent)]);
    flock.until("it is everywhere", 10, |f| f.is_up("agent", 3));
    assert_eq!(home(&flock, 0), None);
}
