//! The twin: one Compose project runs under Docker Compose on a plain host and under dunlin, through the same events.
//! Its services report what they see and keep. A difference fails the test, unless [`allowed`] lists it.
//!
//! The services of this file's tests write rows, and those of [`probes`] do what the test orders. A new part of a
//! project is a constant in [`project`] and a file in `tests/apps/twin`. A new event goes into [`events`].

mod allowed;
mod events;
mod figures;
mod probes;
mod project;
mod reports;
mod side;
mod starts;

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::Init;
use dunlin_tests::wait::until;

use self::events::Event;
use self::project::{MARIADB, POSTGRES, Project, SQLITE, SQLITE_FILE, WITNESS};
use self::side::{Runner, Side};

const SHORT: Project =
    Project { parts: &[WITNESS, SQLITE, SQLITE_FILE], stop_seconds: 1, load_time: Duration::from_secs(4) };
/// The witness needs longer to stop than a lease lasts, and than Docker waits by default.
const WHOLE: Project = Project {
    parts: &[WITNESS, SQLITE, SQLITE_FILE, POSTGRES, MARIADB],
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
    /// True if dunlin has started the service on another host than before.
    has_moved: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runner, event, service, aspect, only_compose, only_dunlin, .. } = self;
        write!(out, "{event:?}, {service}, {aspect}: {only_compose:?} under Compose, {only_dunlin:?} with {runner:?}")
    }
}

/// Compares what both sides have reported since the last call.
fn take_differences(event: Event, compose: &Side, dunlin: &Side) -> Vec<Difference> {
    let moved = dunlin.reports.list_moved_services();
    let under_compose = compose.reports.take_observations();
    let under_dunlin = dunlin.reports.take_observations();

    let nothing = BTreeSet::new();
    let mut differences = Vec::new();
    for key in under_compose.keys().chain(under_dunlin.keys()).collect::<BTreeSet<_>>() {
        let expected = under_compose.get(key).unwrap_or(&nothing);
        let seen = under_dunlin.get(key).unwrap_or(&nothing);
        if expected != seen {
            let (service, aspect) = key.clone();
            let has_moved = moved.contains(&service);
            differences.push(Difference {
                runner: dunlin.runner,
                event,
                service,
                aspect,
                only_compose: expected.difference(seen).cloned().collect(),
                only_dunlin: seen.difference(expected).cloned().collect(),
                has_moved,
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

/// Both sides, and the differences between them that are not allowed.
struct Twin {
    compose: Side,
    dunlin: Side,
    began: Instant,
    faults: Vec<String>,
}

impl Twin {
    fn start(project: Project, runner: Runner, init: Init) -> Self {
        let began = Instant::now();
        let (compose, dunlin) =
            run_both(|| Side::start(project, Runner::Compose, init), || Side::start(project, runner, init));
        Self { compose, dunlin, began, faults: Vec::new() }
    }

    /// Takes both sides through an event at the same time, so that the test machine's own hiccups hit both.
    fn compare(&mut self, event: Event, go_through: impl Fn(&mut Side) + Sync) {
        println!("{:.0?}: {event:?}", self.began.elapsed());
        let Self { compose, dunlin, .. } = self;
        run_both(|| go_through(compose), || go_through(dunlin));
        for difference in take_differences(event, compose, dunlin) {
            if let Some(reason) = allowed::find_reason(&difference) {
                println!("  allowed: {difference}: {reason}");
            } else {
                println!("  FAULT: {difference}");
                self.faults.push(difference.to_string());
            }
        }
    }

    fn assert_no_faults(self) {
        println!("{:.0?}: done", self.began.elapsed());
        assert!(self.faults.is_empty(), "the application fares differently:\n{}", self.faults.join("\n"));
    }
}

/// Compares a project whose services write rows.
fn compare_with_compose(project: Project, runner: Runner, init: Init, events: &[Event]) {
    let mut twin = Twin::start(project, runner, init);
    for &event in events {
        twin.compare(event, |side| event.apply(side));
    }
    twin.assert_no_faults();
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
    if WHOLE.can_run_with_systemd(test) {
        compare_with_compose(WHOLE, Runner::Standby, Init::Systemd, Event::OF_WRITERS);
    }
}

#[test]
#[ignore = "takes minutes, and needs the images of `.ci/debian-apps`"]
fn whole_project_with_failover_fares_as_under_compose() {
    let test = "whole_project_with_failover_fares_as_under_compose";
    if WHOLE.can_run_with_systemd(test) {
        compare_with_compose(WHOLE, Runner::Failover, Init::Systemd, Event::OF_WRITERS);
    }
}

#[test]
#[ignore = "takes two minutes"]
fn small_project_with_failover_fares_as_under_compose_while_a_switch_reboots() {
    if SHORT.can_run("small_project_with_failover_fares_as_under_compose_while_a_switch_reboots") {
        let events = [Event::FirstStart, Event::SwitchReboot, Event::Calm];
        compare_with_compose(SHORT, Runner::Failover, Init::from_env(), &events);
    }
}

/// The control: a witness that notices nothing would make both sides equal.
#[test]
#[ignore = "nightly: tests the twin, not dunlin"]
fn witness_reports_each_harm_that_is_done_to_it() {
    let project = Project { parts: &[WITNESS], ..SHORT };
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
        ("docker restart $id", "container", "used"),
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
