//! The events that both sides of the twin go through.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::hosts::Container;
use dunlin_tests::wait::watch_until;

use super::reports::LAST_MOMENT;
use super::side::{Runner, Side};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    FirstStart,
    /// The services write ten rows a second.
    Calm,
    /// The services write without a rest, and dunlin has to make a copy meanwhile.
    Load,
    /// The first process of each container is killed.
    Crash,
    DockerRestart,
    /// Each service gets a new image.
    Update,
    /// The host of the services shuts down and boots. Needs systemd.
    Reboot,
    /// All hosts shut down at once, as a UPS orders it, and boot. Needs systemd.
    ShutdownOfAll,
    /// The host of the services loses its power.
    PowerCut,
}

impl Event {
    pub(super) const ALL: &[Self] = &[
        Self::FirstStart,
        Self::Calm,
        Self::Load,
        Self::Crash,
        Self::DockerRestart,
        Self::Update,
        Self::Reboot,
        Self::ShutdownOfAll,
        Self::PowerCut,
    ];

    pub(super) fn starts_services(self) -> bool {
        !matches!(self, Self::Calm | Self::Load)
    }

    /// Makes the event happen, and waits until all services work and their data is protected again.
    pub(super) fn apply(self, side: &mut Side) {
        let old_starts = if self.starts_services() { side.reports.count_starts() } else { 0 };
        match self {
            Self::FirstStart => {
                side.project.write_folder(&side.site.hosts[0]);
                side.deploy(1);
            }
            Self::Calm => std::thread::sleep(side.project.load_time),
            Self::Load => {
                side.reports.set_busy(true);
                std::thread::sleep(side.project.load_time);
                side.wait_for_protection();
                side.reports.set_busy(false);
            }
            Self::Crash => {
                let pids: Vec<String> = side.home().list_containers().iter().map(Container::pid).collect();
                side.home().sh(&format!("kill -KILL {}", pids.join(" ")));
            }
            Self::DockerRestart => {
                side.home().sh("docker ps --quiet | xargs -n 1 -P 0 docker restart");
            }
            Self::Update => side.deploy(2),
            Self::Reboot => {
                let home = side.find_home();
                side.site.hosts[home].shut_down();
                side.boot(home);
            }
            Self::ShutdownOfAll => {
                std::thread::scope(|scope| {
                    for host in &side.site.hosts {
                        scope.spawn(|| host.shut_down());
                    }
                });
                for host in 0..side.site.hosts.len() {
                    side.boot(host);
                }
            }
            Self::PowerCut => {
                if side.runner == Runner::Failover {
                    wait_for_old_copy(side);
                }
                cut_power_and_boot(side);
            }
        }
        side.wait_for_rows(old_starts);
        side.wait_for_protection();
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
