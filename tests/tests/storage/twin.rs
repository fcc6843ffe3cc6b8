//! The twin: one Compose project runs under Docker Compose on a plain host and under dunlin, through the same events.
//! Its services report what they see and keep. A difference fails the test, unless [`allowed`] lists it.
//!
//! A new service is a constant in [`project`] and a file in `tests/apps/twin`. A new event goes into [`events`].

mod allowed;
mod events;
mod figures;
mod project;
mod reports;
mod side;
mod starts;

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, can_run_systemd};
use dunlin_tests::wait::until;

use self::events::Event;
use self::project::{MARIADB, POSTGRES, Project, SQLITE, SQLITE_FILE, WITNESS};
use self::side::{Runner, Side};

const SHORT: Project =
    Project { services: &[WITNESS, SQLITE, SQLITE_FILE], stop_seconds: 1, load_time: Duration::from_secs(4) };
/// The witness needs longer to stop than a lease lasts, and than Docker waits by default.
const WHOLE: Project = Project {
    services: &[WITNESS, SQLITE, SQLITE_FILE, POSTGRES, MARIADB],
    stop_seconds: 15,
    load_time: Duration::from_secs(20),
};

/// One aspect of a service that was not the same on both sides during an event.
struct Difference {
    runner: Runner,
    event: Event,
    service: String,
    aspect: String,
    only_compose: Vec<String>,
    only_dunlin: Vec<String>,
    /// All that `dunlin deploy` has printed, for a difference that is allowed only after a warning.
    deploy_output: String,
    /// True if the home cannot throttle containers, and `volume ls` says that it has frozen them for that reason.
    has_announced_freeze: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runner, event, service, aspect, only_compose, only_dunlin, .. } = self;
        write!(out, "{event:?}, {service}, {aspect}: {only_compose:?} under Compose, {only_dunlin:?} with {runner:?}")
    }
}

/// Compares what both sides have reported since the last call.
fn take_differences(event: Event, compose: &Side, dunlin: &Side) -> Vec<Difference> {
    let under_compose = compose.reports.take_observations();
    let under_dunlin = dunlin.reports.take_observations();
    let has_announced_freeze = dunlin.has_announced_freeze();

    let nothing = BTreeSet::new();
    let mut differences = Vec::new();
    for key in under_compose.keys().chain(under_dunlin.keys()).collect::<BTreeSet<_>>() {
        let expected = under_compose.get(key).unwrap_or(&nothing);
        let seen = under_dunlin.get(key).unwrap_or(&nothing);
        if expected != seen {
            let (service, aspect) = key.clone();
            differences.push(Difference {
                runner: dunlin.runner,
                event,
                service,
                aspect,
                only_compose: expected.difference(seen).cloned().collect(),
                only_dunlin: seen.difference(expected).cloned().collect(),
                deploy_output: dunlin.deploy_output.clone(),
                has_announced_freeze,
            });
        }
    }
    differences
}

fn run_both<T: Send>(first: impl FnOnce() -> T + Send, second: impl FnOnce() -> T) -> (T, T) {
    std::thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        (first.join().unwrap(), second)
    })
}

/// Takes both sides through each event at the same time, so that the test machine's own hiccups hit both.
fn compare_with_compose(project: Project, runner: Runner, init: Init, events: &[Event]) {
    let began = Instant::now();
    let (mut compose, mut dunlin) =
        run_both(|| Side::start(project, Runner::Compose, init), || Side::start(project, runner, init));

    let mut faults = Vec::new();
    for &event in events {
        println!("{:.0?}: {event:?}", began.elapsed());
        run_both(|| event.apply(&mut compose), || event.apply(&mut dunlin));
        for difference in take_differences(event, &compose, &dunlin) {
            if let Some(reason) = allowed::find_reason(&difference) {
                println!("  allowed: {difference}: {reason}");
            } else {
                println!("  FAULT: {difference}");
                faults.push(difference.to_string());
            }
        }
    }
    assert!(faults.is_empty(), "the application fares differently:\n{}", faults.join("\n"));
}

#[test]
fn small_project_with_a_standby_fares_as_under_compose() {
    if SHORT.can_run("small_project_with_a_standby_fares_as_under_compose") {
        let events = [
            Event::FirstStart,
            Event::Calm,
            Event::Load,
            Event::Crash,
            Event::DockerRestart,
            Event::Update,
            Event::PowerCut,
        ];
        compare_with_compose(SHORT, Runner::Standby, Init::from_env(), &events);
    }
}

#[test]
#[ignore = "takes minutes, and needs the images of `.ci/debian-apps`"]
fn whole_project_with_a_standby_fares_as_under_compose() {
    let test = "whole_project_with_a_standby_fares_as_under_compose";
    if can_run_systemd(test) && WHOLE.can_run(test) {
        compare_with_compose(WHOLE, Runner::Standby, Init::Systemd, Event::ALL);
    }
}

#[test]
#[ignore = "takes minutes, and needs the images of `.ci/debian-apps`"]
fn whole_project_with_failover_fares_as_under_compose() {
    let test = "whole_project_with_failover_fares_as_under_compose";
    if can_run_systemd(test) && WHOLE.can_run(test) {
        compare_with_compose(WHOLE, Runner::Failover, Init::Systemd, Event::ALL);
    }
}

/// The control: a witness that notices nothing would make both sides equal.
#[test]
#[ignore = "nightly: tests the twin, not dunlin"]
fn witness_reports_each_harm_that_is_done_to_it() {
    let project = Project { services: &[WITNESS], ..SHORT };
    if !project.can_run("witness_reports_each_harm_that_is_done_to_it") {
        return;
    }
    let mut side = Side::start(project, Runner::Compose, Init::from_env());
    Event::FirstStart.apply(&mut side);

    let pause = "docker pause $id; docker unpause $id";
    for (harm, aspect, value) in [
        (pause, "interrupted call", "write is short"),
        (pause, "interrupted call", "recv is short"),
        (pause, "interrupted call", "epoll_wait fails with EINTR"),
        (pause, "interrupted call", "recv with a timeout fails with EINTR"),
        ("docker pause $id; sleep 3; docker unpause $id", "stall", "over 2 s"),
        ("docker kill --signal HUP $id", "signal", "Hangup"),
        ("chmod 755 twin/idle", "foreign change of /idle/", "attributes"),
        ("echo >>twin/busy/table", "foreign change of /busy/table", "content"),
        ("docker restart $id", "/busy/state", "stopped"),
        ("docker restart -t 0 $id", "/busy/state", "running"),
        ("docker stop $id; rm twin/busy/rows; docker start $id", "rows", reports::LOST_OLDER),
    ] {
        side.reports.take_observations();
        until(&format!("{aspect}: {value}"), TIMEOUT, || {
            side.site.hosts[0].sh(&format!("id=$(docker ps --quiet); {harm}"));
            side.wait_for_rows(0);
            let seen = side.reports.take_observations();
            let values = seen.get(&(WITNESS.name.to_owned(), aspect.to_owned()));
            if values.is_some_and(|values| values.contains(value)) { Ok(()) } else { Err(format!("{seen:?}")) }
        });
    }
}
