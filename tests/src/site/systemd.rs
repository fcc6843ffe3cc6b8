//! Hosts as users have them: systemd, control groups of version 2, a new Docker Engine with the containerd store, and
//! an agent from `dunlin install`.

use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;

use super::Machine;
use crate::cluster::TIMEOUT;
use crate::env::skip_test;
use crate::wait::until;

/// The program that starts a machine's daemons.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Init {
    /// A script, with the engine and the control groups of the test machine.
    Script,
    /// systemd, with the engine from `.ci/new-engine`.
    Systemd,
}

impl Init {
    /// The choice for tests that work with both: systemd if `DUNLIN_SYSTEMD` is 1.
    #[must_use]
    pub fn from_env() -> Self {
        if std::env::var_os("DUNLIN_SYSTEMD").is_some_and(|value| value == "1") { Self::Systemd } else { Self::Script }
    }
}

pub(crate) fn find_engine() -> Option<PathBuf> {
    std::env::var_os("DUNLIN_NEW_ENGINE").map(PathBuf::from)
}

/// True if this machine can run a site with systemd. If not, it records the test as skipped.
#[must_use]
pub fn can_run_systemd(test: &str) -> bool {
    if find_engine().is_none() || !Path::new("/usr/lib/systemd/systemd").exists() {
        skip_test(test, "it needs systemd, and the folder of `.ci/new-engine` in DUNLIN_NEW_ENGINE");
        return false;
    }
    super::can_run(test)
}

fn name_unit(daemon: &str) -> &str {
    match daemon {
        "agent" => "dunlin",
        "engine" => "docker",
        other => other,
    }
}

impl Machine {
    /// Runs the real `systemctl`, even if a test has put another one into the agent's path.
    fn systemctl(&self, args: &[&str]) -> Result<String, String> {
        self.run("/usr/bin/systemctl", args)
    }

    /// Starts the unit of a daemon, unless the boot has done so.
    pub(super) fn start_unit(&self, daemon: &str) {
        until("systemd", TIMEOUT, || self.systemctl(&["is-active", "basic.target"]).map_err(|_| self.log("systemd")));
        self.sh(&format!("rm -f /run/{daemon}.stopped"));
        self.systemctl(&["start", name_unit(daemon)]).unwrap_or_else(|why| panic!("{why}\n{}", self.log(daemon)));
    }

    /// True if systemd runs this daemon, or is about to start it again.
    pub(super) fn has_active_unit(&self, daemon: &str) -> bool {
        let show = ["show", "--value", "--property", "ActiveState", name_unit(daemon)];
        self.init == Init::Systemd && !matches!(&*self.systemctl(&show).expect("a state"), "inactive" | "failed")
    }

    /// Stops the unit of a daemon. With `SIGKILL`, the daemon does not get to act on systemd's `SIGTERM`.
    pub(super) fn stop_unit(&self, daemon: &str, signal: Signal) {
        let unit = name_unit(daemon);
        self.write(&format!("/run/{daemon}.stopped"), "");
        if signal == Signal::SIGKILL {
            // systemd would continue a process that is stopped, so it has to send this signal itself.
            self.configure_unit(unit, "signal", "KillSignal=SIGKILL");
        }
        self.systemctl(&["stop", unit]).expect("the unit stops");
        if signal == Signal::SIGKILL {
            self.configure_unit(unit, "signal", "");
        }
    }

    fn configure_unit(&self, unit: &str, file: &str, settings: &str) {
        let folder = format!("/etc/units/{unit}.service.d");
        self.write(&format!("{folder}/{file}.conf"), format!("[Service]\n{settings}\n"));
        self.sh(&format!("sync {folder}/{file}.conf {folder}"));
        self.systemctl(&["daemon-reload"]).expect("a reload");
    }

    /// Runs `dunlin install`, and returns what it prints.
    pub(super) fn install_agent(&self, args: &[&str]) -> String {
        let start = format!("/usr/local/bin/dunlin agent --config /etc/dunlin.toml {}", self.agent_args.join(" "));
        self.configure_unit("dunlin", "arguments", &format!("ExecStart=\nExecStart={start}"));
        self.sh(&format!("dunlin install --advertise {}:7400 {} 2>&1", self.address, args.join(" ")))
    }

    /// Shuts the host down in order, and waits until systemd has exited. [`super::Site::boot`] starts it again.
    ///
    /// # Panics
    /// If the host has no systemd.
    pub fn shut_down(&self) {
        self.systemctl(&["start", "--no-block", "--job-mode=replace-irreversibly", "exit.target"]).expect("systemd");
        until("the shutdown", 4 * TIMEOUT, || if self.is_on() { Err(self.log("systemd")) } else { Ok(()) });
    }
}
