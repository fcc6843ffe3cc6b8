//! Upgrades a local agent that is too old to upgrade itself. The command replaces the file, restarts the systemd unit,
//! watches the new agent, and restores the old binary if that is not well.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use std::{io, thread};

use dunlin_agent::upgrade::UpgradeError;
use dunlin_agent::upgrade::files::{self, UpgradeFiles};
use dunlin_agent::upgrade::health::{Adoption, Baseline, POLL, Probation, Status};
use dunlin_api::{Endpoint as _, GetStatus, ListAllocations};
use dunlin_images::Digest;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use super::Job;
use super::report::{Outcome, Report, describe, short};
use crate::failure::{Failure, Kind};

/// The systemd unit whose main process is the agent.
struct Unit<'a> {
    name: &'a str,
    /// `--system` or `--user`.
    manager: &'static str,
}

impl<'a> Unit<'a> {
    /// Finds the unit, and checks that its restart leaves the workloads running.
    fn find(name: &'a str, agent: i32) -> Result<Self, Failure> {
        let units = ["--system", "--user"].map(|manager| Self { name, manager });
        let Some(unit) = units.into_iter().find(|unit| unit.property("MainPID") == Some(agent.to_string())) else {
            let message =
                format!("the agent (process {agent}) is too old to upgrade itself, and {name} does not run it");
            let remedy = "name its systemd unit with --unit, or replace the binary and restart the agent by hand";
            return Err(Failure::new(Kind::Failed, message, remedy));
        };
        if unit.property("KillMode").as_deref() != Some("process") {
            let message = format!("a restart of {name} would kill the node's workloads");
            return Err(Failure::new(Kind::Failed, message, "set KillMode=process, and run `systemctl daemon-reload`"));
        }
        Ok(unit)
    }

    fn systemctl(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("systemctl");
        command.arg(self.manager).args(arguments).args(["--", self.name]).stdin(Stdio::null());
        let output = command.output().map_err(|error| format!("cannot run systemctl: {error}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn property(&self, name: &str) -> Option<String> {
        self.systemctl(&["show", "--value", "--property", name]).ok()
    }

    fn restart(&self) -> Result<(), String> {
        // After a crash loop, the unit's start limit may refuse the restart.
        let _has_not_failed = self.systemctl(&["reset-failed"]);
        self.systemctl(&["restart"]).map(drop)
    }

    /// Kills the unit's agent. One that hangs may ignore SIGTERM, and a restart would wait 90 s for it.
    fn kill_agent(&self) {
        let _has_exited = self.systemctl(&["kill", "--kill-who=main", "--signal=SIGKILL"]);
    }
}

/// The id of the process that serves the socket in this data directory.
fn agent_process(data_dir: &Path) -> io::Result<i32> {
    Ok(getsockopt(&UnixStream::connect(data_dir.join("dunlin.sock"))?, PeerCredentials)?.pid())
}

fn binary_of(process: i32) -> PathBuf {
    format!("/proc/{process}/exe").into()
}

/// The path from which a process was started, even if the file has been replaced since.
fn installed_path(running: &Path) -> io::Result<PathBuf> {
    let path = fs::read_link(running)?;
    Ok(path.to_str().and_then(|text| text.strip_suffix(" (deleted)")).map_or_else(|| path.clone(), PathBuf::from))
}

fn to_failure(error: UpgradeError) -> Failure {
    let is_denied =
        matches!(&error, UpgradeError::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied);
    Failure::new(Kind::Failed, error.to_string(), if is_denied { "run the command as root" } else { "" })
}

pub(super) fn run(job: &Job<'_>, data_dir: &Path, report: &mut Report) -> Result<(), Failure> {
    if job.client.transport().remote_address().is_some() {
        let remedy = "copy the file to that host, and run `sudo ./FILE upgrade ./FILE` there";
        return Err(Failure::new(Kind::Failed, "the agent is too old for upgrades from another host", remedy));
    }
    if job.args.all || !job.args.node.is_empty() {
        let remedy = "on its host, run `dunlin upgrade FILE` without --all and --node first";
        return Err(Failure::new(Kind::Failed, "this agent is too old to upgrade other nodes", remedy));
    }
    let status: Status = job.client.get(GetStatus.read_as())?;
    let found = agent_process(data_dir).and_then(|agent| Ok((agent, installed_path(&binary_of(agent))?)));
    let (agent, installed) = found.map_err(UpgradeError::during("find the agent's binary")).map_err(to_failure)?;
    let files = UpgradeFiles::new(data_dir, installed, &status.node);
    let running = binary_of(agent);
    let _lock = lock(&files)?;
    let from = files::digest(&running).map_err(to_failure)?;
    report.add(&status.name, &status.node, Some(from.to_string()));
    if from == job.digest {
        report.record(&status.node, Outcome::Current, format!("it runs {} already", short(from.as_str())));
        return Ok(());
    }
    let unit = Unit::find(&job.args.unit, agent)?;
    report.progress(&status.name, &format!("checking {}", short(job.digest.as_str())));
    stage(job, &files, &running).map_err(to_failure)?;
    let baseline =
        Baseline::new(&status.node, status.has_peers(), job.client.get(ListAllocations::default().read_as())?);

    // Only this command can go back, so neither Ctrl-C nor a lost terminal may end it from here on.
    let _best_effort = SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM]).thread_block();
    let installed = files.install(&running);
    let _absent = fs::remove_file(&files.staged);
    installed.map_err(to_failure)?;
    report.progress(&status.name, &format!("replaced {}; restarting {}", files.installed.display(), unit.name));
    let why = match unit.restart().and_then(|()| watch(job, &baseline, data_dir, &job.digest)) {
        Ok(adoption) => {
            report.record(&status.node, Outcome::Upgraded, describe(job.digest.as_str(), adoption));
            return Ok(());
        }
        Err(why) => format!("with the new binary, {why}"),
    };
    report.progress(&status.name, &format!("{why}; going back to {}", short(from.as_str())));
    let restored = files.restore().map_err(|error| error.to_string()).and_then(|()| {
        unit.kill_agent();
        unit.restart()?;
        // The failed agent may have disturbed replicas, which the old one cannot undo.
        watch(job, &Baseline::new(&status.node, status.has_peers(), Vec::new()), data_dir, &from)
    });
    match restored {
        Ok(_) => report.record(&status.node, Outcome::Failed, why),
        Err(again) => report.record(&status.node, Outcome::Stuck, format!("{why}; with the old one, {again}")),
    }
    Ok(())
}

/// Keeps a second command on this host out, until the returned file is closed.
fn lock(files: &UpgradeFiles) -> Result<File, Failure> {
    files.create_directory().map_err(to_failure)?;
    let directory = File::open(files.directory()).map_err(UpgradeError::during("open the lock")).map_err(to_failure)?;
    let is_running =
        |_| Failure::new(Kind::Failed, "another upgrade is running on this host", "wait until it has ended");
    directory.try_lock().map_err(is_running)?;
    Ok(directory)
}

fn stage(job: &Job<'_>, files: &UpgradeFiles, running: &Path) -> Result<(), UpgradeError> {
    let _absent = fs::remove_file(&files.staged);
    let copied = fs::copy(&job.args.file, &files.staged).inspect_err(|_| drop(fs::remove_file(&files.staged)));
    copied.map_err(UpgradeError::during(format!("write {}", files.staged.display())))?;
    files.check_staged(&job.digest, running)
}

/// Waits until one process has served the API, has been well for a while, and runs the binary with this digest.
fn watch(job: &Job<'_>, baseline: &Baseline, data_dir: &Path, digest: &Digest) -> Result<Adoption, String> {
    let started = Instant::now();
    let mut probation = Probation::new(job.timeout());
    let mut first = None;
    loop {
        thread::sleep(POLL);
        if let Ok(agent) = agent_process(data_dir)
            && *first.get_or_insert(agent) != agent
        {
            return Err("the agent crashed".to_owned());
        }
        let seen = baseline.observe(data_dir);
        let Some(verdict) = probation.record(started.elapsed(), seen) else { continue };
        let adoption = verdict.map_err(|symptom| symptom.to_string())?;
        let running = first.and_then(|agent| files::digest(&binary_of(agent)).ok());
        return if running.as_ref() == Some(digest) {
            Ok(adoption)
        } else {
            Err("the unit runs another file".to_owned())
        };
    }
}
