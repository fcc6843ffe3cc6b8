//! Starts, signals and stops the daemons of a machine.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;

use super::{Init, Machine};
use crate::cluster::TIMEOUT;
use crate::wait::until;

/// Runs a daemon, with its name as `$0` and its command as the arguments. `/run/NAME.pid` holds its process id. While
/// `/run/NAME.restart` exists, the daemon starts again 100 ms after each exit, as under `dunlin.service`.
const SUPERVISOR: &str = r#"while :; do
  "$@" & echo $! >"/run/$0.pid"
  wait $!; echo "$0 exited with status $?"
  [ -e "/run/$0.restart" ] && sleep 0.1 && [ -e "/run/$0.restart" ] || break
done; rm "/run/$0.pid""#;

impl Machine {
    /// Starts a program in the background, once. Its output goes to the log of this name.
    ///
    /// # Panics
    /// If the daemon is already running.
    pub fn start_daemon(&self, name: &str, command_line: &[&str]) {
        assert!(!self.is_running(name), "{name} is already running on {}", self.name);
        let mut command = self.command("/", "setsid");
        command.args(["--fork", "sh", "-c", SUPERVISOR, name]).args(command_line);
        let status = command.stdout(self.open_log(name)).stderr(self.open_log(name)).status();
        assert!(status.expect("nsenter starts").success(), "{}", self.log(name));
        until(&format!("{name} to start"), TIMEOUT, || match fs::read(self.path(&format!("/run/{name}.pid"))) {
            Ok(pid) if !pid.is_empty() => Ok(()),
            _ => Err(self.log(name)),
        });
    }

    fn is_running(&self, daemon: &str) -> bool {
        self.path(&format!("/run/{daemon}.pid")).exists()
    }

    /// Sends a signal to a daemon such as `agent` or `engine`. An agent that exits starts again.
    pub fn signal(&self, daemon: &str, signal: Signal) {
        self.sh(&format!("kill -{} $(cat /run/{daemon}.pid)", signal as i32));
    }

    /// Sends a signal to a daemon and waits for it to exit. It does not start again.
    pub fn stop(&self, daemon: &str, signal: Signal) {
        if self.has_active_unit(daemon) {
            return self.stop_unit(daemon, signal);
        }

        // The daemon may be between two starts.
        self.sh(&format!("rm -f /run/{daemon}.restart; kill -{} $(cat /run/{daemon}.pid) || true", signal as i32));
        until(&format!("{daemon} to exit"), TIMEOUT, || {
            if self.is_running(daemon) { Err(self.log(daemon)) } else { Ok(()) }
        });
    }

    /// How often a daemon has exited, in all boots.
    #[must_use]
    pub fn count_exits(&self, daemon: &str) -> usize {
        self.log(daemon).matches(&format!("{daemon} exited with status")).count()
    }

    /// Starts the daemon `engine` and waits until it answers. It stays down after an exit.
    pub fn start_engine(&self) {
        if self.init == Init::Systemd {
            return self.start_unit("engine");
        }

        let parent = format!("/{}", self.cgroup);
        let mut line = vec!["dockerd", "--log-level", "warn", "--cgroup-parent", &parent];
        line.extend(["--exec-opt", "native.cgroupdriver=cgroupfs"]);
        self.start_daemon("engine", &line);
        until("the engine", 2 * TIMEOUT, || self.run("docker", &["version"]).map_err(|_| self.log("engine")));
    }

    /// Starts the daemon `agent` and does not wait until it answers. It starts again after each exit.
    pub fn start_agent(&self) {
        match self.init {
            Init::Script => self.start_agent_with(&[]),
            Init::Systemd => self.start_unit("agent"),
        }
    }

    /// Creates a cluster, starts its first agent, and returns the join token.
    pub(super) fn create_cluster(&self) -> String {
        if self.init == Init::Systemd {
            let printed = self.install_agent(&[]);
            return printed.split_whitespace().find(|word| word.starts_with("dunlin1.")).expect("a token").to_owned();
        }

        let created = self.json(&["init", "--advertise", &format!("{}:7400", self.address)]).expect("init");
        self.start_agent();
        created["token"].as_str().expect("a token").to_owned()
    }

    /// Starts an agent that joins the cluster of another host.
    pub fn join_cluster(&self, seed: &Self, token: &str) {
        let args = ["--join", &format!("{}:7400", seed.address), "--token", token];
        if self.init == Init::Systemd {
            self.install_agent(&args);
        } else {
            self.start_agent_with(&args);
        }
    }

    fn start_agent_with(&self, args: &[&str]) {
        let advertise = format!("{}:7400", self.address);
        let mut line = vec!["dunlin", "agent", "--advertise", &advertise];
        line.extend(self.agent_args.iter().map(String::as_str));
        line.extend(args);
        self.write("/run/agent.restart", "");
        self.start_daemon("agent", &line);
    }

    /// Replaces this machine's `dunlin`. A running agent keeps the old binary until it restarts.
    ///
    /// # Panics
    /// If the binary cannot be copied.
    pub fn install(&self, binary: &Path) {
        fs::copy(binary, self.path("/usr/local/bin/dunlin.new")).expect("a copy of the binary");
        self.sh("mv /usr/local/bin/dunlin.new /usr/local/bin/dunlin; sync -f /");
    }
}
