//! The process driver, which starts a keeper for each exec allocation. Each allocation's task is in
//! [`runner`].

pub(super) mod link;
pub(super) mod runner;
pub(super) mod terminal;

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use dunlin_core::contract::{DriverEvent, StartFailure, StartSpec};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{StackName, Workload};
use dunlin_gossip::time::{Instant, millis};
use dunlin_host::open_files;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::{Notify, Semaphore, mpsc};

use super::cgroup::{self, Bounds, Cgroups};
use super::container::engine::Engine;
use super::files::{AllocDirs, ProcessAttempt};
use super::process::link::{Link, try_lock};
use super::{Drivers, ports, signal};
use crate::blocking::blocking;
use crate::keeper::reap::ALLOC_VARIABLE;
use crate::keeper::record::{self, Identity, KeepSpec, SPEC, VERSION_WITH_LEASE, VERSION_WITH_USER};
use crate::keeper::{RunAs, mounts};
use crate::resolv_conf::{RESOLV_CONF, ResolvConf};
use crate::resolvers::Resolvers;

/// Size at which a log is rotated. Up to twice that is kept.
const LOG_MAX_BYTES: u64 = 10 << 20;
/// The PATH of a workload that does not set one.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The maximum number of keepers that start concurrently. More would only compete for the CPU.
const MAX_STARTING: usize = 16;

/// The state that all process allocations share.
#[derive(Debug)]
pub(super) struct ProcessDriver {
    pub(super) dirs: AllocDirs,
    cluster: ClusterId,
    node: NodeId,
    /// The program that has the `keep` subcommand.
    pub(super) keeper: PathBuf,
    cgroups: Cgroups,
    /// Limits the number of concurrent starts.
    pub(super) starting: Semaphore,
    pub(super) resolvers: Arc<Resolvers>,
    /// Notified when an allocation has released its replica's directory.
    pub(super) released: Notify,
    /// Used to find the container that holds a port.
    pub(super) engine: Arc<Engine>,
    events: mpsc::Sender<DriverEvent>,
}

impl ProcessDriver {
    pub(super) fn new(
        dirs: AllocDirs,
        cluster: ClusterId,
        node: NodeId,
        keeper: PathBuf,
        engine: Arc<Engine>,
        events: mpsc::Sender<DriverEvent>,
    ) -> Self {
        let cgroups = Cgroups::detect();
        if let Cgroups::None(reason) = &cgroups {
            tracing::warn!(
                reason,
                "processes run without control groups, so limits are not enforced: run the agent as root, or, where control \
                 groups are of version 2, as a service of its user's own systemd (systemctl --user)"
            );
        }
        let resolvers = Arc::clone(&engine.resolvers);
        let starting = Semaphore::new(MAX_STARTING);
        let released = Notify::new();
        Self { dirs, cluster, node, keeper, cgroups, starting, resolvers, released, engine, events }
    }

    /// Finds the processes that earlier agents left. Blocks on disk I/O.
    pub(super) fn scan(&self) -> Vec<ProcessAttempt> {
        let all = self.dirs.scan();
        for found in &all {
            if let Err(error) = self.dirs.adopt_directory(found) {
                tracing::warn!(replica = found.spec.replica, %error, "its directory may not outlast the next update");
            }
        }
        all
    }

    pub(super) async fn emit(&self, event: DriverEvent) {
        // Sending fails only while the agent is shutting down. The next agent finds everything on disk.
        let _ending = self.events.send(event).await;
    }

    /// The `resolv.conf` for a process. None if it uses the host's file, or the host has no file to mount over.
    fn resolv_conf(&self, stack: &StackName) -> Option<ResolvConf> {
        self.resolvers.conf_for_process(stack).filter(|_| Path::new(RESOLV_CONF).exists())
    }

    /// Adds another node's name server to the `resolv.conf` of the running attempt in this directory. If no other
    /// server is known now, the file keeps the last one, as there is no better choice.
    pub(super) fn update_resolv_conf(&self, dir: &Path) -> std::io::Result<()> {
        let spec: Option<KeepSpec> = record::read(dir, SPEC)?;
        let stack = spec.and_then(|spec| StackName::new(spec.replica.split_once('/')?.0).ok());
        match stack.and_then(|stack| self.resolv_conf(&stack)).filter(|names| names.servers.len() > 1) {
            Some(names) => mounts::rewrite(dir, &names.to_string()),
            None => Ok(()),
        }
    }

    /// Prepares a keeper's start: ports, directories, control group, `resolv.conf` and spec. Blocks on disk I/O.
    pub(super) fn prepare(&self, spec: &StartSpec) -> Result<(PathBuf, std::fs::File), StartFailure> {
        ports::check_free(spec)?;
        let keep = self.keep_spec(spec)?;
        let written = self.dirs.make_linked(spec.alloc, spec.attempt, &keep.replica).and_then(|dir| {
            let lock = try_lock(&dir)?.ok_or_else(|| std::io::Error::other("another keeper has it"))?;
            if let Some(user) = &keep.user {
                chown(self.dirs.work(spec.alloc), Some(user.uid), Some(user.gid))?;
            }
            if let Some(names) = self.resolv_conf(&spec.replica.service.stack) {
                mounts::write(&dir, &names.to_string())?;
            }
            record::write(&dir, SPEC, &keep)?;
            Ok((dir, lock))
        });
        written.map_err(|error| {
            cgroup::remove(&keep.cgroups);
            StartFailure::Other(format!("{}: {error}", self.dirs.alloc(spec.alloc).display()))
        })
    }

    fn keep_spec(&self, spec: &StartSpec) -> Result<KeepSpec, StartFailure> {
        let Workload::Exec(exec) = &spec.workload else { return Err(StartFailure::NoDriver) };
        let work = self.dirs.directory(spec.alloc, &spec.replica.to_string());
        let run_as = exec.user.as_deref().map(RunAs::find).transpose().map_err(StartFailure::Other)?;
        let (user, home) = run_as.unwrap_or_else(|| (None, work.clone()));
        let bounds = Bounds { limits: spec.limits, pids: spec.pids_limit };
        let limited = bounds != Bounds::default();
        let cgroups = match self.cgroups.make(self.cluster, self.node, spec.alloc, &bounds) {
            Ok(groups) => groups,
            // A warning was logged once at startup.
            Err(_) if matches!(self.cgroups, Cgroups::None(_)) => Vec::new(),
            Err(text) if limited => return Err(StartFailure::Other(format!("its limits cannot be enforced: {text}"))),
            Err(text) => {
                tracing::warn!(alloc = %spec.alloc, text, "runs without a control group");
                Vec::new()
            }
        };
        let mut environment = spec.environment.clone();
        environment.entry("PATH".into()).or_insert_with(|| DEFAULT_PATH.into());
        environment.entry("HOME".into()).or_insert_with(|| home.display().to_string());
        environment.insert(ALLOC_VARIABLE.into(), spec.alloc.to_string());
        let stop_signal = signal::number(&spec.stop.signal).ok_or_else(|| {
            StartFailure::Other(format!("stop_signal {:?} is no signal: write for example SIGTERM", spec.stop.signal))
        })?;
        let (cluster, node) = self.dirs.owner();
        Ok(KeepSpec {
            version: match (&user, spec.lease) {
                (Some(_), _) => VERSION_WITH_USER,
                (None, Some(_)) => VERSION_WITH_LEASE,
                (None, None) => 1,
            },
            cluster,
            node,
            alloc: spec.alloc.to_string(),
            attempt: spec.attempt,
            replica: spec.replica.to_string(),
            argv: exec.argv.clone(),
            working_dir: exec.working_dir.as_ref().map_or_else(|| work.clone(), |dir| work.join(dir)),
            environment,
            log: self.dirs.log(spec.alloc),
            log_max_bytes: LOG_MAX_BYTES,
            cgroups_required: limited && !cgroups.is_empty(),
            cgroups,
            stop_signal,
            stop_grace_ms: millis(spec.stop.grace),
            lease: spec.lease.map(Instant::as_nanos),
            user,
            open_files: open_files::original(),
        })
    }

    /// Starts the keeper of an attempt.
    pub(super) fn spawn_keeper(&self, dir: &Path, lock: std::fs::File) -> std::io::Result<Link> {
        spawn(&self.keeper, "--dir", dir, lock)
    }
}

impl Drivers {
    /// Returns when an allocation has released its replica's directory since the last call.
    pub async fn wait_for_released_directory(&self) {
        self.shared.exec.released.notified().await;
    }

    /// The replicas, as `stack/service.slot`, that have a directory here which no allocation uses.
    pub async fn idle_directories(&self) -> Vec<String> {
        let dirs = self.shared.exec.dirs.clone();
        blocking(move || Ok(dirs.idle_directories())).await.unwrap_or_default()
    }

    /// Deletes the directories of these replicas, unless an allocation uses them by now.
    pub async fn remove_directories(&self, replicas: Vec<String>) -> std::io::Result<()> {
        let dirs = self.shared.exec.dirs.clone();
        blocking(move || dirs.remove_directories(&replicas)).await
    }
}

/// Starts a keeper or a guard that outlives this agent. It creates its own session and holds the lock as its standard
/// input. Its standard output is its first control connection.
pub(super) fn spawn(keeper: &Path, what: &str, dir: &Path, lock: std::fs::File) -> std::io::Result<Link> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let errors = record::create_private(&dir.join("keeper.err"))?;
    let mut child = Command::new(keeper)
        .args([std::ffi::OsStr::new("keep"), what.as_ref(), dir.as_os_str()])
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::from(lock))
        .stdout(Stdio::from(std::os::fd::OwnedFd::from(theirs)))
        .stderr(Stdio::from(errors))
        .spawn()?;
    // Until the child is reaped, no other process can have its id.
    let identity = child.id().and_then(|pid| Identity::of(pid).ok());
    // This task reaps the child. If the agent exits first, the child's new parent does.
    tokio::spawn(async move { child.wait().await });
    Ok(Link::new(UnixStream::from_std(ours)?, identity))
}
