//! The agent's side of the proxy. All calls block.
//!
//! The proxy's folder has the access log, and a directory for each process that is named after its build. A new build
//! starts its own process beside the old one. Once the firewall sends new clients there, the old one retires.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use dunlin_daemon::Client;
use dunlin_gossip::model::FailingRoutes;
use dunlin_routes::Table;
use serde::de::DeserializeOwned;

use crate::control::{Keys, Ports, Request, Statistics};
use crate::reach::Doubts;

/// The beginning of a directory's name once its process has been told to retire.
const RETIRED: &str = "retired-";

/// Identifies the file of the running program.
static BUILD: LazyLock<String> = LazyLock::new(|| {
    let file = fs::metadata("/proc/self/exe").map(|file| format!("{}-{}", file.len(), file.mtime()));
    format!("build-{}", file.unwrap_or_default())
});

/// The configuration that a process has confirmed.
#[derive(Debug)]
struct Applied {
    ports: Ports,
    table: Arc<Table>,
    keys: Arc<Keys>,
}

/// Controls the processes of one folder. Dropping it leaves them running.
#[derive(Debug)]
pub struct Supervisor {
    folder: PathBuf,
    pub(crate) directory: PathBuf,
    command: Vec<OsString>,
    mark: Option<u32>,
    applied: Option<Applied>,
    /// The ports of a process that goes on with an earlier table, while the current one cannot be applied.
    fallback: Option<Ports>,
}

impl Supervisor {
    /// Starts nothing. `command` gets a directory as its last argument, and must call [`run`](crate::run). With a
    /// `mark`, sockets to replicas carry it, and the process serves only clients that the firewall has redirected.
    #[must_use]
    pub fn new(folder: PathBuf, command: Vec<OsString>, mark: Option<u32>) -> Self {
        Self { directory: folder.join(&*BUILD), folder, command, mark, applied: None, fallback: None }
    }

    /// The ports of the process, once it has its table and its keys.
    #[must_use]
    pub fn ports(&self) -> Option<Ports> {
        self.applied.as_ref().map(|applied| applied.ports).or(self.fallback)
    }

    /// Adopts or starts the process of this build, and sends it what has changed. An empty table needs no process.
    ///
    /// # Errors
    /// If the process does not start or answer. Calling again retries.
    pub fn apply(&mut self, table: Table, keys: &Arc<Keys>, avoided: BTreeSet<u16>) -> io::Result<()> {
        self.fallback = None;
        let Err(error) = self.configure(table, keys, avoided) else { return Ok(()) };
        self.fallback = list_directories(&self.folder).find_map(|directory| ask_for_ports(&directory));
        Err(match self.fallback {
            Some(_) => io::Error::other(format!("its earlier routes and guards stay in use: {error}")),
            None => error,
        })
    }

    fn configure(&mut self, table: Table, keys: &Arc<Keys>, avoided: BTreeSet<u16>) -> io::Result<()> {
        let mut before = self.applied.take();
        if table.entries.is_empty() {
            return Ok(());
        }
        let listen = Request::Listen { mark: self.mark, avoided };
        let ports = ask(&self.directory, &listen).or_else(|_| {
            before = None;
            dunlin_daemon::stop(&self.directory)?;
            dunlin_daemon::start(&self.command, &self.directory)?;
            ask(&self.directory, &listen)
        })?;
        if before.as_ref().is_none_or(|before| before.keys != *keys) {
            ask::<()>(&self.directory, &Request::SetKeys(Arc::clone(keys)))?;
        }
        let table = Arc::new(table);
        if before.is_none_or(|before| before.table != table) {
            ask::<()>(&self.directory, &Request::SetTable(Arc::clone(&table)))?;
        }
        self.applied = Some(Applied { ports, table, keys: Arc::clone(keys) });
        Ok(())
    }

    /// True if the process has died or hangs. [`Self::apply`] then replaces it.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.applied.is_some() && ask_for_ports(&self.directory).is_none()
    }

    /// The routes whose requests keep failing.
    #[must_use]
    pub fn list_failing_routes(&self) -> FailingRoutes {
        self.applied.as_ref().and_then(|_| ask(&self.directory, &Request::ListFailing).ok()).unwrap_or_default()
    }

    /// Has the process try a connection to some replicas. Returns those that are not known to accept one, each with its
    /// error once it was tried. Call it every few seconds.
    ///
    /// # Errors
    /// If the process does not answer.
    pub fn check_replicas(&self) -> io::Result<Doubts> {
        if self.applied.is_some() { ask(&self.directory, &Request::CheckReplicas) } else { Ok(Doubts::new()) }
    }

    /// Retires all processes but the one of [`Self::ports`], and deletes the directories of those that have ended. Call
    /// it only after [`Self::apply`] has succeeded and the firewall leads to no other.
    ///
    /// # Errors
    /// If a process does not end, or a directory stays.
    pub fn retire_others(&self) -> io::Result<()> {
        for directory in list_directories(&self.folder).filter(|it| self.applied.is_none() || *it != self.directory) {
            let is_retired = directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(RETIRED));
            if !is_retired && ask::<()>(&directory, &Request::Retire).is_ok() {
                fs::rename(&directory, self.folder.join(format!("{RETIRED}{}", fs::metadata(&directory)?.ino())))?;
            } else if !is_retired || Client::connect(&directory).is_err() {
                dunlin_daemon::stop(&directory)?;
                dunlin_daemon::delete_files(&directory)?;
            }
        }
        Ok(())
    }
}

fn list_directories(folder: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| path.is_dir())
}

fn ask_for_ports(directory: &Path) -> Option<Ports> {
    ask(directory, &Request::Ports).ok()?
}

fn ask<T: DeserializeOwned>(directory: &Path, request: &Request) -> io::Result<T> {
    Client::connect(directory)?.ask(request)
}

/// The counts of this build's process. They are empty if this host has none, and missing if it does not answer.
#[must_use]
pub fn read_statistics(folder: &Path) -> Option<Statistics> {
    let directory = folder.join(&*BUILD);
    if directory.exists() { ask(&directory, &Request::Count).ok() } else { Some(Statistics::default()) }
}

/// Lets the requests to these addresses finish, for three seconds at most, and holds new clients back for a moment
/// longer. Another host can then take the addresses without breaking a request.
pub fn quiesce(folder: &Path, addresses: Vec<IpAddr>) {
    let _none_runs = ask::<()>(&folder.join(&*BUILD), &Request::Quiesce(addresses));
}

/// Kills all processes of a folder, and deletes it.
///
/// # Errors
/// If a process does not exit, or a file stays.
pub fn remove(folder: &Path) -> io::Result<()> {
    list_directories(folder).try_for_each(|directory| dunlin_daemon::stop(&directory))?;
    if folder.exists() { fs::remove_dir_all(folder) } else { Ok(()) }
}
