//! The events that both sides of the twin go through.

use std::time::Duration;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::Container;
use dunlin_tests::site::Machine;
use dunlin_tests::wait::{until, watch_until};

use super::reports::LAST_MOMENT;
use super::side::{Runner, Side};

/// The image of `cache` in `keys.yaml`. Engines use no TLS on a loopback address.
const CACHE_IMAGE: &str = "127.0.0.1:5000/cache";
const SWITCH_REBOOT: Duration = Duration::from_secs(15);
/// The variables that `settings.yaml` takes from the shell.
const VARIABLES: &str = "PASSWORD=secret BIND=127.0.0.1 REALM=closed";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    FirstStart,
    /// The services write ten rows a second.
    Calm,
    /// The services write without a rest, and dunlin has to make a copy meanwhile.
    Load,
    /// No host has a link for longer than a lease lasts.
    SwitchReboot,
    /// The first process of each container is killed.
    Crash,
    DockerRestart,
    ComposeRestart,
    StopAndStart,
    /// Each service gets a new image.
    Update,
    /// The host of the services shuts down and boots. Needs systemd.
    Reboot,
    /// All hosts shut down at once, as a UPS orders it, and boot. Needs systemd.
    ShutdownOfAll,
    /// The host of the services loses its power.
    PowerCut,

    // The events of `keys.yaml`.
    /// The tag of `cache` moves to this version, in the registry only.
    Release(u32),
    /// A deploy corrects a variable of `app`.
    TypoFix,
    /// A pull, and then a deploy.
    Pull,
    /// Three services without `restart` exit, one of them with an error.
    Exit,
    /// The check of `importer` fails for longer than its retries allow, and `app` calls it meanwhile.
    LongImport,
    /// The host and `app` change the files that `app` mounts.
    EditOfFiles,

    // The events of `migration.yaml`.
    /// A deploy goes back to version 1, and its migration fails.
    FailedMigration,
    /// The cause of that failure is removed, and the deploy is repeated.
    RepairedMigration,

    // The event of `vpn.yaml`.
    /// `vpn` crashes, and `loader` joins its new network. Under Compose, a person has to see to that.
    CrashOfPeer,

    // The events of `host-paths.yaml`.
    /// All services start for the first time, and `app` has no other choice than the first host.
    FirstStartOnFirstHost,
    /// The first host has no power until dunlin has moved `app`.
    Outage,
    /// The first host changes the files that `app` mounts, wherever that runs.
    EditOnFirstHost,
    /// The folder of `diary` moves to the second host. Compose has none, so it only restarts the service.
    MoveOfData,

    // The events of `settings.yaml`.
    /// Docker Compose starts the project on both sides, with variables from the shell.
    StartUnderCompose,
    /// `move-in` runs in a shell without these variables. Under Compose, nothing happens.
    MoveInWithoutVariables,
    /// Under Compose, the containers are recreated instead.
    MoveIn,
}

impl Event {
    /// The events for services that write rows.
    pub(super) const OF_WRITERS: &[Self] = &[
        Self::FirstStart,
        Self::Calm,
        Self::Load,
        Self::SwitchReboot,
        Self::Crash,
        Self::DockerRestart,
        Self::ComposeRestart,
        Self::StopAndStart,
        Self::Update,
        Self::Reboot,
        Self::ShutdownOfAll,
        Self::PowerCut,
    ];

    /// True if this one of [`Self::OF_WRITERS`] starts each service.
    pub(super) fn starts_services(self) -> bool {
        !matches!(self, Self::Calm | Self::Load | Self::SwitchReboot)
    }

    /// Makes the event happen, and waits until all services write rows and their data is protected again.
    pub(super) fn apply(self, side: &mut Side) {
        let old_starts = if self.starts_services() { side.reports.count_starts() } else { 0 };
        self.cause(side);
        side.wait_for_rows(old_starts);
        side.wait_for_protection();
    }

    /// Makes the event happen. The services may not have noticed it yet when this returns.
    pub(super) fn cause(self, side: &mut Side) {
        match self {
            Self::FirstStart => {
                side.write_folder();
                side.deploy(1);
            }
            Self::Calm => std::thread::sleep(side.project.load_time),
            Self::Load => {
                side.reports.set_busy(true);
                std::thread::sleep(side.project.load_time);
                side.wait_for_protection();
                side.reports.set_busy(false);
            }
            Self::SwitchReboot => {
                let hosts = 0..side.site.hosts.len();
                hosts.clone().for_each(|host| side.site.set_link(host, false));
                std::thread::sleep(SWITCH_REBOOT);
                hosts.for_each(|host| side.site.set_link(host, true));
            }
            Self::Crash => {
                let pids: Vec<String> = side.home().list_containers().iter().map(Container::pid).collect();
                side.home().sh(&format!("kill -KILL {}", pids.join(" ")));
            }
            Self::DockerRestart => {
                side.home().sh("docker ps --quiet | xargs -n 1 -P 0 docker restart");
            }
            Self::ComposeRestart => side.compose("restart"),
            Self::StopAndStart => {
                side.compose("stop");
                side.compose("start");
            }
            Self::Update => side.deploy(2),
            Self::Reboot => {
                let home = side.find_home();
                side.site.hosts[home].shut_down();
                side.boot(home);
            }
            Self::ShutdownOfAll => reboot_all(side),
            Self::PowerCut => {
                if side.runner == Runner::Failover {
                    wait_for_old_copy(side);
                }
                cut_power_and_boot(side);
            }

            Self::Release(version) => release(&side.site.hosts[0], version),
            Self::TypoFix => {
                side.sh("sed -i s/Teh/The/ keys.yaml");
                side.deploy(1);
            }
            Self::Pull => {
                side.compose("pull cache");
                side.deploy(1);
            }
            Self::Exit => {
                for (service, code) in [("seed", 0), ("installer", 0), ("broken", 3)] {
                    side.reports.order(service, &format!("end {code}"));
                }
            }
            Self::LongImport => run_long_import(side),
            Self::EditOfFiles => edit_files(side),

            Self::FailedMigration => {
                side.sh("touch data/broken");
                side.try_deploy(1).expect_err("the migration fails");
            }
            Self::RepairedMigration => {
                side.sh("rm data/broken");
                side.deploy(1);
            }

            Self::CrashOfPeer => crash_peer(side),

            Self::FirstStartOnFirstHost => start_on_first_host(side),
            Self::Outage => {
                side.site.cut_power(0);
                if !side.is_compose() {
                    side.wait_for("app", "container");
                }
                side.boot(0);
            }
            Self::EditOnFirstHost => {
                side.sh("echo hired >users; echo renewed >certs/site");
                side.reports.order("app", "await /users hired; await /certs/site renewed");
            }
            Self::MoveOfData => move_diary(side),

            Self::StartUnderCompose => {
                side.write_folder();
                run_and_try_port(side, "docker-compose up --detach");
            }
            Self::MoveInWithoutVariables if side.is_compose() => {}
            Self::MoveInWithoutVariables => {
                side.sh("if dunlin move-in --yes 2>&1; then echo it has not refused; exit 1; fi");
            }
            Self::MoveIn if side.is_compose() => run_and_try_port(side, "docker-compose up --detach --force-recreate"),
            Self::MoveIn => run_and_try_port(side, "dunlin move-in --yes --timeout 240"),
        }
    }
}

fn reboot_all(side: &mut Side) {
    std::thread::scope(|scope| {
        for host in &side.site.hosts {
            scope.spawn(|| host.shut_down());
        }
    });
    for host in 0..side.site.hosts.len() {
        side.boot(host);
    }
}

/// Just after a copy, a takeover loses little even if the home does not send each write at once.
fn wait_for_old_copy(side: &Side) {
    watch_until("the last copy to age", TIMEOUT, || {
        let lag = side.measure_lag()?;
        if lag > 2 * LAST_MOMENT { Ok(()) } else { Err(format!("{lag:?}")) }
    });
}

/// Cuts the home's power now. With failover, it boots only once the services work on another host.
pub(super) fn cut_power_and_boot(side: &mut Side) {
    let old_starts = side.reports.count_starts();
    let home = side.find_home();
    side.site.cut_power(home);
    if side.runner == Runner::Failover {
        side.wait_for_rows(old_starts);
    }
    side.boot(home);
}

/// Pushes a version to a registry that starts with the first one. The engine's own tag stays at version 1.
///
/// That gives the other services' image a further tag, which is no reason to replace them either.
fn release(host: &Machine, version: u32) {
    if version == 1 {
        let storage = "storage: {filesystem: {rootdirectory: /srv/registry}}";
        host.write("/etc/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '127.0.0.1:5000'}}\n"));
        host.start_daemon("registry", &["docker-registry", "serve", "/etc/registry.yml"]);
    }
    host.sh(&format!("docker tag twin-small:{version} {CACHE_IMAGE}"));
    until("the registry", TIMEOUT, || host.run("docker", &["push", CACHE_IMAGE]));
    host.sh(&format!("docker tag twin-small:1 {CACHE_IMAGE}"));
}

fn run_long_import(side: &Side) {
    // A check that has never passed would be spared as part of the start.
    side.reports.order("importer", "wait_for_checks 2; touch /files/busy; wait_for_checks 6; report check failing");
    side.wait_for("importer", "check");
    side.reports.order("app", "fetch importer");
    side.wait_for("app", "importer");
    side.reports.order("importer", "rm /files/busy; sync /files; report import finished");
}

fn edit_files(side: &Side) {
    // A mount follows a new file in a folder, but not a new file in its own place.
    side.sh("echo hired >users; echo renewed >certs/new; mv certs/new certs/site; echo new >new; mv new motd");
    side.reports.order("app", "echo saved >/app.conf; show /users /certs/site /motd");
    side.wait_for("app", "/motd");
    side.reports.add("app", "app.conf on the host", &side.sh("cat app.conf"));
}

fn crash_peer(side: &Side) {
    side.reports.order("vpn", "exit 3");
    if side.is_compose() {
        side.wait_for("vpn", "container");
        side.compose("stop loader");
        side.compose("up --detach loader");
    }
}

fn start_on_first_host(side: &mut Side) {
    side.write_folder();
    if !side.is_compose() {
        side.sh("dunlin node cordon h2");
        side.compose("up --detach app");
        side.sh("dunlin node uncordon h2");
    }
    side.deploy(1);
}

fn move_diary(side: &Side) {
    if side.is_compose() {
        side.compose("restart diary");
    } else {
        side.site.wait_for_engines();
        side.sh("dunlin volume move /srv/private/diary/pages h2 2>&1");
    }
    side.wait_for("diary", "container");
    let parents = side.home().sh("stat --printf '%a %u:%g ' /srv/private /srv/private/diary");
    side.reports.add("diary", "parents", &parents);
}

/// Runs a command that starts `vault`, with the shell's variables. Records whether the LAN reaches its port.
fn run_and_try_port(side: &Side, command: &str) {
    side.sh(&format!("{VARIABLES} {command} 2>&1"));
    side.wait_for("vault", "container");

    let host = &side.site.hosts[0];
    let fetch = |client: &Machine, address: &str| {
        client.run("timeout", &["5", "busybox", "wget", "-qO-", &format!("http://{address}:8081/hostname")])
    };
    until("the port on its own host", TIMEOUT, || fetch(host, "127.0.0.1"));
    let is_open = fetch(&side.site.laptop, &host.address.to_string()).is_ok();
    side.reports.add("vault", "port", if is_open { "open to the LAN" } else { "private" });
}
