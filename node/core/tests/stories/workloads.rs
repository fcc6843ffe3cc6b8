//! What runs and ends, or falls ill, and how it is brought back.

use dunlin_core::contract::DriverEvent;
use dunlin_gossip::model::{DriverKind, Image, Job, Prefer, Service, Workload};

use super::*;

fn checked(mut service: Service) -> Service {
    service.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 2,
        start_period: Duration::ZERO,
    });
    service
}

#[test]
fn a_killed_process_is_started_again_at_once_and_a_loop_is_slowed_down() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", service(1))]);
    flock.until("it is up", 2, |f| f.is_up("web", 1));
    let alloc = *flock.hosts[0].running.keys().next().expect("it runs");
    let before = flock.now;
    flock.exit(0, alloc, Exit::Signal(9));
    flock.until("it is up again", 1, |f| f.is_up("web", 1) && f.ps(0)[0].restarts == 1);
    assert!(flock.now.since(before) < Duration::from_millis(50));
    assert_eq!(flock.ps(0)[0].detail, "", "how the run before ended is history");
    let before = flock.now;
    flock.exit(0, alloc, Exit::Signal(9));
    flock.until("it is up again", 3, |f| f.is_up("web", 1) && f.ps(0)[0].restarts == 2);
    assert!(flock.now.since(before) >= Duration::from_secs(1));
}

#[test]
fn what_ends_for_good_stays_ended() {
    let mut flock = Flock::new(2);
    let mut once = service(1);
    once.spec.restart.condition = RestartCondition::OnFailure;
    flock.deploy(0, &[("web", once)]);
    flock.until("it is up", 2, |f| f.is_up("web", 1));
    let (_, n) = flock.placed("web")[0];
    let alloc = *flock.hosts[n].running.keys().next().expect("it runs");
    flock.exit(n, alloc, Exit::Code(0));
    flock.run(Duration::from_secs(20));
    assert!(flock.placed("web").is_empty());
    assert_eq!(flock.ps(0)[0].phase, "exited");
    assert_eq!(flock.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 1);
}

#[test]
fn a_driver_is_told_where_exit_code_0_is_the_end() {
    let mut flock = Flock::new(1);
    let so = |condition| {
        let mut service = service(1);
        service.spec.restart.condition = condition;
        service
    };
    let mut job = so(RestartCondition::OnFailure);
    job.mode = Mode::Job(Job::default());
    let (any, once) = (so(RestartCondition::Any), so(RestartCondition::None));
    let retried = so(RestartCondition::OnFailure);
    written(&flock.deploy(0, &[("any", any), ("job", job), ("once", once), ("retried", retried)]));
    flock.until("all are started", 5, |f| f.hosts[0].starts.len() == 4);
    for spec in &flock.hosts[0].starts {
        assert_eq!(spec.may_be_done, spec.replica.service != key("any"), "{}", spec.replica);
    }
}

#[test]
fn what_has_ended_for_good_is_forgotten_with_its_service() {
    let mut flock = Flock::new(1);
    let mut once = service(1);
    once.spec.restart.condition = RestartCondition::OnFailure;
    flock.deploy(0, &[("web", once)]);
    flock.until("it is up", 2, |f| f.is_up("web", 1));
    let alloc = *flock.hosts[0].running.keys().next().expect("it runs");
    flock.kill_agent(0);
    flock.exit(0, alloc, Exit::Code(0));
    // The first agent learns of its end, the second finds that written down.
    flock.boot(0);
    flock.run(Duration::from_secs(15));
    flock.kill_agent(0);
    flock.boot(0);
    flock.run(Duration::from_secs(15));
    assert_eq!(flock.ps(0)[0].phase, "exited");
    assert!(flock.hosts[0].ended.contains_key(&alloc), "its output can still be read");
    let timeout = Duration::from_secs(5);
    let request = flock.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout });
    written(&flock.reply(request));
    flock.until("nothing is left of it", 5, |f| f.hosts[0].ended.is_empty());
}

#[test]
fn what_was_told_to_end_is_not_named_after_a_late_health_check() {
    let mut flock = Flock::new(1);
    let mut short = service(1);
    short.mode = Mode::Job(Job { timeout: Some(Duration::from_secs(5)), ..Job::default() });
    short.spec.restart.condition = RestartCondition::OnFailure;
    short.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(60),
        retries: 2,
        start_period: Duration::ZERO,
    });
    (flock.hosts[0].mute, flock.hosts[0].stubborn) = (true, true);
    written(&flock.deploy(0, &[("web", short)]));
    flock.run(Duration::from_secs(10));
    // Its time is over by now, and it was told so. Only then the check comes back.
    let passed = flock.hosts[0].untold.remove(0);
    flock.later(0, Duration::ZERO, Input::Driver(passed));
    flock.run(Duration::from_secs(1));
    let row = flock.ps(0).remove(0);
    assert_eq!((row.phase, row.ready), ("running", false));
    flock.hosts[0].stubborn = false;
    flock.until("it is told again, and ends", 40, |f| f.ps(0)[0].phase == "failed");
}

#[test]
fn health_decides_who_is_named_and_long_illness_ends_in_a_restart() {
    let mut flock = Flock::new(2);
    let mut checked = service(2);
    checked.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 2,
        start_period: Duration::ZERO,
    });
    flock.deploy(0, &[("web", checked)]);
    flock.until("both are healthy", 3, |f| f.is_up("web", 2));
    assert!(flock.ps(0).iter().all(|r| r.phase == "healthy"));
    let starts: usize = flock.hosts.iter().map(|h| h.starts.len()).sum();
    flock.hosts[0].unhealthy = true;
    let sick = flock.hosts[0].id;
    flock.until("no name points there", 5, |f| {
        f.hosts.iter().all(|h| h.names[&key("web")].iter().all(|(n, _)| *n != sick))
    });
    assert_eq!(flock.placed("web").len(), 2, "it still runs");
    let exist = ["1.web.shop", "2.web.shop", "3.web.shop"].map(|name| flock.has_name(name));
    assert_eq!(exist, [true, true, false], "a replica has its name whether it is well or not");
    flock.until("it is started again", 20, |f| f.hosts.iter().map(|h| h.starts.len()).sum::<usize>() > starts);
    flock.hosts[0].unhealthy = false;
    flock.until("both are healthy again", 10, |f| f.is_up("web", 2));
}

#[test]
fn what_ends_in_good_order_since_it_was_unhealthy_is_started_again() {
    let mut flock = Flock::new(1);
    let mut checked = service(1);
    checked.spec.restart.condition = RestartCondition::OnFailure;
    checked.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 2,
        start_period: Duration::ZERO,
    });
    flock.deploy(0, &[("web", checked)]);
    flock.until("it is healthy", 3, |f| f.is_up("web", 1));
    (flock.hosts[0].unhealthy, flock.hosts[0].stubborn) = (true, true);
    // By then it was told to end.
    flock.run(Duration::from_secs(20));
    (flock.hosts[0].unhealthy, flock.hosts[0].stubborn) = (false, false);
    let alloc = *flock.hosts[0].running.keys().next().expect("it runs");
    flock.exit(0, alloc, Exit::Code(0));
    flock.until("it is up again", 5, |f| f.is_up("web", 1));
}

#[test]
fn nobody_waits_for_what_does_not_end_though_it_was_killed() {
    // It falls ill, or is to make way for its new version.
    for is_ill in [true, false] {
        let mut flock = Flock::new(2);
        flock.deploy(0, &[("web", checked(service(1)))]);
        flock.until("it is healthy", 5, |f| f.is_up("web", 1));
        let (_, n) = flock.placed("web")[0];
        (flock.hosts[n].unhealthy, flock.hosts[n].stubborn) = (is_ill, true);
        if !is_ill {
            let mut newer = checked(service(1));
            newer.spec.environment.insert("VERSION".into(), "2".into());
            flock.deploy(0, &[("web", newer)]);
        }
        let other = flock.hosts[1 - n].id;
        let is_other = |f: &Flock| f.hosts[n].names[&key("web")].iter().map(|(node, _)| *node).eq([other]);
        flock.until("it is up at the other", 200, is_other);
        assert_eq!(flock.placed("web").len(), 2, "the old one is still there: {}", flock.describe());
        flock.hosts[n].stubborn = false;
        flock.until("that has ended", 60, |f| f.is_up("web", 1));
    }
}

#[test]
fn what_may_not_run_twice_stays_where_it_does_not_end() {
    let (mut job, mut db) = (service(1), service(1));
    job.mode = Mode::Job(Job::default());
    job.spec.restart.condition = RestartCondition::OnFailure;
    db.spec.constraints.push(Constraint::on_data("_data"));
    for lone in [job, db] {
        let mut flock = Flock::new(2);
        flock.deploy(0, &[("lone", checked(lone))]);
        flock.until("it runs", 5, |f| f.placed("lone").len() == 1);
        flock.hosts.iter_mut().for_each(|host| (host.unhealthy, host.stubborn) = (true, true));
        flock.run(Duration::from_secs(200));
        assert_eq!(flock.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 1, "{}", flock.describe());
    }
}

#[test]
fn a_container_of_which_one_may_run_starts_under_a_lease() {
    let mut flock = Flock::new(1);
    let drivers = DriverEvent::Drivers(vec![DriverKind::Exec, DriverKind::Docker]);
    flock.later(0, Duration::ZERO, Input::Driver(drivers));
    let mut db = service(1);
    db.spec.prefer = Prefer::Majority;
    db.spec.ports[0].target = Some(5432);
    let image =
        Image { image: "db".to_string(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    db.spec.workload = Workload::Docker(image);
    flock.deploy(0, &[("db", db)]);
    flock.until("it is up", 60, |f| f.is_up("db", 1));
    assert!(flock.hosts[0].starts[0].lease.is_some());
}
