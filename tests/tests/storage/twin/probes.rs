//! Projects of probes: small services that show what a Compose file means. `tests/apps/twin/probe.sh` has their
//! commands.
//!
//! Each event comes with the lines that the probes report under Compose, so that two silent sides do not pass for
//! equal. All else that they report is compared too. A start that should not happen thus shows as a difference, in its
//! own event or in a later one.

use dunlin_tests::site::Init;

use super::events::Event;
use super::project::{HOST_PATHS, KEYS, MIGRATION, Part, Project, SETTINGS, VPN};
use super::side::Runner;
use super::{SHORT, Twin};

/// The last line of a start's report, which says whether the files outside of volumes are still there.
const NEW: &str = "container: new";
const USED: &str = "container: used";

const fn project_of(parts: &'static [Part]) -> Project {
    Project { parts, ..SHORT }
}

impl Twin {
    /// Compares an event, once both sides have reported each aspect of the outcome. An entry of the outcome has the
    /// names of some services, and a line that each of them reports under Compose.
    fn expect(&mut self, event: Event, outcome: &[(&str, &str)]) {
        self.compare(event, |side| {
            event.cause(side);
            for (services, line) in outcome {
                let (aspect, value) = line.split_once(": ").unwrap();
                for service in services.split(' ') {
                    let values = side.wait_for(service, aspect);
                    if side.is_compose() {
                        assert_eq!(values, [value], "{event:?}, {service}, {aspect} under Compose");
                    }
                }
            }
        });
    }
}

fn compare_keys(init: Init) {
    let all = "app cache importer player seed broken worker installer";
    let with_restart = "app cache importer player";
    let mut twin = Twin::start(project_of(&[KEYS]), Runner::Alone, init);
    twin.expect(Event::Release(1), &[]);
    twin.expect(Event::FirstStart, &[(all, NEW), ("app", "variable FORMAT: {{.Name}} {{.Status}}")]);

    twin.expect(Event::Release(2), &[]);
    twin.expect(Event::TypoFix, &[("app", NEW)]);
    twin.expect(Event::DockerRestart, &[(all, USED), ("cache", "version: 1")]);
    twin.expect(Event::Pull, &[("cache", NEW), ("cache", "version: 2")]);
    twin.expect(Event::ComposeRestart, &[(all, USED)]);
    twin.expect(Event::StopAndStart, &[(all, USED), ("player", "/transcode: b")]);

    // From here on, these three stay ended. So does `worker` after the crash.
    twin.expect(Event::Exit, &[("seed installer", "exit: 0"), ("broken", "exit: 3")]);
    twin.expect(Event::LongImport, &[("app", "importer: answers"), ("importer", "import: finished")]);
    twin.expect(Event::Crash, &[(with_restart, USED)]);
    let after_boot = [(with_restart, USED), ("player", "/config: a"), ("player", "/transcode: empty")];
    twin.expect(Event::PowerCut, &after_boot);
    if init == Init::Systemd {
        twin.expect(Event::Reboot, &after_boot);
    }

    let edits = ["/users: hired", "/certs/site: renewed", "/motd: old", "app.conf on the host: saved"];
    twin.expect(Event::EditOfFiles, &edits.map(|line| ("app", line)));
    twin.expect(Event::Crash, &[(with_restart, USED), ("app", "/motd: new")]);
    twin.expect(Event::Update, &[("app importer player seed broken worker installer", NEW)]);
    twin.assert_no_faults();
}

#[test]
fn keys_mean_the_same_as_under_compose() {
    if project_of(&[KEYS]).can_run("keys_mean_the_same_as_under_compose") {
        compare_keys(Init::from_env());
    }
}

#[test]
#[ignore = "nightly: needs Docker Compose 2"]
fn keys_mean_the_same_as_under_compose_on_hosts_with_systemd() {
    if project_of(&[KEYS]).can_run_with_systemd("keys_mean_the_same_as_under_compose_on_hosts_with_systemd") {
        compare_keys(Init::Systemd);
    }
}

fn compare_move_in(init: Init) {
    let started = [NEW, "variable PASSWORD: secret", "realm: closed", "port: private"].map(|line| ("vault", line));
    let mut twin = Twin::start(project_of(&[SETTINGS]), Runner::Alone, init);
    twin.expect(Event::StartUnderCompose, &started);
    twin.expect(Event::MoveInWithoutVariables, &[]);
    twin.expect(Event::MoveIn, &started);
    twin.assert_no_faults();
}

#[test]
fn move_in_leaves_the_settings_equal() {
    if project_of(&[SETTINGS]).can_run("move_in_leaves_the_settings_equal") {
        compare_move_in(Init::from_env());
    }
}

#[test]
#[ignore = "nightly: needs Docker Compose 2"]
fn move_in_leaves_the_settings_equal_on_hosts_with_systemd() {
    if project_of(&[SETTINGS]).can_run_with_systemd("move_in_leaves_the_settings_equal_on_hosts_with_systemd") {
        compare_move_in(Init::Systemd);
    }
}

/// Compose 1 lets the old version run beside the migration.
#[test]
#[ignore = "nightly: needs Docker Compose 2"]
fn migration_runs_alone_and_once_for_each_deploy_as_under_compose() {
    let project = project_of(&[MIGRATION]);
    if !project.can_run_with_systemd("migration_runs_alone_and_once_for_each_deploy_as_under_compose") {
        return;
    }
    let migrated = [("migrate", "exit: 0"), ("migrate", "/data/lock: free"), ("db", NEW)];
    let failed = [("migrate", "exit: 1"), ("migrate", "/data/lock: free")];
    let mut twin = Twin::start(project, Runner::Alone, Init::Systemd);
    twin.expect(Event::FirstStart, &[("migrate", "exit: 0"), ("db bystander", NEW)]);
    twin.expect(Event::Reboot, &[("db bystander", USED)]);
    twin.expect(Event::Update, &migrated);
    twin.expect(Event::FailedMigration, &failed);
    twin.expect(Event::PowerCut, &[("bystander", USED)]);
    twin.expect(Event::FailedMigration, &failed);
    twin.expect(Event::RepairedMigration, &migrated);
    twin.assert_no_faults();
}

#[test]
#[ignore = "nightly: needs Docker Compose 2"]
fn service_joins_the_new_network_of_its_peer_once_that_is_healthy_as_under_compose() {
    let project = project_of(&[VPN]);
    if !project.can_run_with_systemd("service_joins_the_new_network_of_its_peer_once_that_is_healthy_as_under_compose")
    {
        return;
    }
    let has_tunnel = ("loader", "127.0.0.1: answers");
    let mut twin = Twin::start(project, Runner::Alone, Init::Systemd);
    twin.expect(Event::FirstStart, &[("vpn loader", NEW), has_tunnel]);
    twin.expect(Event::CrashOfPeer, &[("vpn loader", USED), has_tunnel]);
    twin.expect(Event::Update, &[("vpn loader", NEW), has_tunnel]);
    twin.assert_no_faults();
}

#[test]
#[ignore = "nightly: needs Docker Compose 2"]
fn services_see_the_paths_of_their_host_as_under_compose_although_there_is_a_second() {
    let project = project_of(&[HOST_PATHS]);
    if !project.can_run_with_systemd("services_see_the_paths_of_their_host_as_under_compose_although_there_is_a_second")
    {
        return;
    }
    let all = "app backup diary";
    let own_home = ("backup", "/source: anna");
    let mut twin = Twin::start(project, Runner::Standby, Init::Systemd);
    twin.expect(Event::FirstStartOnFirstHost, &[(all, NEW), own_home, ("diary", "/drafts: tuesday")]);
    twin.expect(Event::Outage, &[(all, USED), own_home, ("diary", "/drafts: empty")]);
    twin.expect(Event::EditOnFirstHost, &[("app", "/users: hired"), ("app", "/certs/site: renewed")]);
    twin.expect(Event::MoveOfData, &[("diary", "/pages/monday: rain"), ("diary", "parents: 700 12:34 2750 12:56")]);
    twin.assert_no_faults();
}
