//! Saves what the next agent needs to know about a running container, in the allocation's private directory.
//!
//! The options that matter after the start are not labels, because labels would show the variables of a hook in every
//! listing. The record of a running container lets an agent adopt it while the engine is silent.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::contract::{StartFailure, StartSpec, StoppedContainer};
use dunlin_gossip::model::{AllocId, ContainerOption, StackName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::engine::{ContainerInfo, Engine, State};
use super::main_process::MainProcess;
use super::network::Interfaces;
use crate::blocking::blocking;
use crate::files::runs::Origin;
use crate::files::{AllocDirs, make_private};
use crate::keeper::record;

const OPTIONS: &str = "options.json";
const ADDRESS: &str = "address.json";
const GUARDED: &str = "guarded.json";
const PROCESS: &str = "process.json";
const RUNNING: &str = "running.json";
const STOPPED: &str = "stopped.json";

/// A container that was running when an agent last saw it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) attempt: u32,
    pub(crate) id: String,
    pub(crate) stack: Option<StackName>,
    pub(crate) may_be_done: bool,
}

/// The options of a container that matter after its start.
pub(crate) fn needed_later(spec: &StartSpec) -> Vec<ContainerOption> {
    use ContainerOption::{DnsOptions, DnsSearch, DnsServers, HostNetwork, PreStop};
    let is_needed = |option: &&ContainerOption| {
        matches!(option, DnsServers(_) | DnsSearch(_) | DnsOptions(_) | HostNetwork | PreStop(_))
    };
    spec.workload.options().iter().filter(is_needed).cloned().collect()
}

impl Engine {
    /// Saves [`needed_later`]. Most containers have no such option, and get no file.
    pub(crate) async fn save_options(&self, spec: &StartSpec) -> Result<(), StartFailure> {
        let options = needed_later(spec);
        let dir = self.dirs.work(spec.alloc);
        if options.is_empty() {
            return Ok(());
        }
        let saved = blocking(move || write(&dir, OPTIONS, &options)).await;
        saved.map_err(|error| StartFailure::Other(format!("cannot save the container's options: {error}")))
    }

    /// Loads the options that an earlier agent saved.
    pub(crate) async fn load_options(&self, alloc: AllocId) -> Vec<ContainerOption> {
        let dir = self.dirs.work(alloc);
        blocking(move || read(&dir, OPTIONS)).await.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%alloc, %error, "cannot read the saved options: 'dns' and 'pre_stop' do not apply");
            }
            Vec::new()
        })
    }

    /// Records the container that runs for an allocation, or that none does. The record is valid for this boot of the
    /// host and this data directory only, so it need not survive a power cut.
    pub(crate) async fn save_running(&self, alloc: AllocId, running: Option<Running>) {
        let dir = self.dirs.work(alloc);
        let data = self.dirs.data().to_owned();
        let save = move || match running {
            Some(running) => write(&dir, RUNNING, &(record::boot_id()?, data, running)),
            None => fs::remove_file(dir.join(RUNNING)),
        };
        if let Some(error) = blocking(save).await.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            tracing::warn!(%alloc, %error, "cannot record whether its container runs");
        }
    }

    /// Records whether an allocation's containers may run only with a guard. Their labels cannot say so, because a
    /// running container gets and loses its guard.
    pub(super) async fn save_guarded(&self, alloc: AllocId, is_guarded: bool) {
        let dir = self.dirs.work(alloc);
        let save = move || match is_guarded {
            true => write(&dir, GUARDED, &true),
            false => ignore_missing(fs::remove_file(dir.join(GUARDED))),
        };
        if let Err(error) = blocking(save).await {
            tracing::warn!(%alloc, %error, "cannot record whether its container has a guard");
        }
    }

    /// True if an allocation's last container had a guard, also in an earlier boot.
    pub(super) async fn was_guarded(&self, alloc: AllocId) -> bool {
        tokio::fs::try_exists(self.dirs.work(alloc).join(GUARDED)).await.unwrap_or(false)
    }

    /// Records the main process of an allocation's container, for an agent that finds the engine down.
    pub(super) async fn save_main_process(&self, alloc: AllocId, process: MainProcess) {
        let dir = self.dirs.work(alloc);
        if let Err(error) = blocking(move || write(&dir, PROCESS, &process)).await {
            tracing::warn!(%alloc, %error, "cannot record the process of its container");
        }
    }

    pub(super) async fn load_main_process(&self, alloc: AllocId) -> Option<MainProcess> {
        let dir = self.dirs.work(alloc);
        blocking(move || read(&dir, PROCESS)).await.ok()
    }

    /// Records the address of an attempt's container in the service network, for an agent that finds the engine silent.
    pub(crate) async fn save_address(&self, alloc: AllocId, attempt: u32, address: Ipv4Addr) {
        let dir = self.dirs.work(alloc);
        if let Err(error) = blocking(move || write(&dir, ADDRESS, &(attempt, address))).await {
            tracing::warn!(%alloc, %error, "cannot record its container's address");
        }
    }

    /// Records that an allocation's container waits for a later claim, or that it no longer does.
    pub(super) async fn save_stopped(&self, alloc: AllocId, stopped: Option<StoppedContainer>) {
        let dir = self.dirs.work(alloc);
        let save = move || match stopped {
            Some(stopped) => make_private(&dir).and_then(|()| {
                AtomicFile::new(&dir.join(STOPPED)).write(&serde_json::to_vec(&stopped)?, Durability::New)
            }),
            None => ignore_missing(fs::remove_file(dir.join(STOPPED))),
        };
        if let Err(error) = blocking(save).await {
            tracing::warn!(%alloc, %error, "cannot record whether its container waits for the next start");
        }
    }

    /// Loads the containers that wait for a later claim.
    pub(crate) async fn load_stopped(&self) -> Vec<StoppedContainer> {
        let dirs = self.dirs.clone();
        let load = move || {
            let allocs = dirs.allocs().filter(|alloc| dirs.has_container_files(*alloc));
            Ok(allocs.filter_map(|alloc| read(&dirs.work(alloc), STOPPED).ok()).collect())
        };
        blocking(load).await.unwrap_or_default()
    }

    /// Loads the containers that were running when the previous agent exited.
    pub(crate) async fn load_running(&self) -> Vec<ContainerInfo> {
        let dirs = self.dirs.clone();
        let load = move || {
            let this_boot = record::boot_id()?;
            Ok(dirs.allocs().filter_map(|alloc| read_running(&dirs, alloc, &this_boot)).collect())
        };
        blocking(load).await.unwrap_or_default()
    }
}

/// Reads the saved container of an allocation. None if it is from another boot or another data directory.
fn read_running(dirs: &AllocDirs, alloc: AllocId, this_boot: &str) -> Option<ContainerInfo> {
    let (boot, data, running): (String, String, Running) = read(&dirs.work(alloc), RUNNING).ok()?;
    if boot != this_boot || data != dirs.data() {
        return None;
    }
    let Running { attempt, id, stack, may_be_done } = running;
    let address: Option<(u32, Ipv4Addr)> = read(&dirs.work(alloc), ADDRESS).ok();
    let interfaces = Interfaces::at(address.filter(|(of, _)| *of == attempt).map(|(_, address)| address));
    let state = State::Running;
    let origin = dirs.find_run(&id).map_or(Origin { alloc, attempt }, |run| run.origin);
    let is_leased = false;
    let expires = None;
    Some(ContainerInfo {
        alloc,
        attempt,
        origin,
        id,
        stack,
        state,
        is_leased,
        may_be_done,
        data,
        boot,
        interfaces,
        expires,
    })
}

/// Deletes the records that would make the next agent report a forgotten allocation. Its folder may stay. Blocks.
pub(super) fn forget(dirs: &AllocDirs, alloc: AllocId) -> io::Result<()> {
    // The folder of a process holds the user's files.
    if !dirs.has_container_files(alloc) {
        return Ok(());
    }
    [STOPPED, RUNNING].iter().try_for_each(|name| ignore_missing(fs::remove_file(dirs.work(alloc).join(name))))
}

fn write(dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    make_private(dir)?;
    AtomicFile::new(&dir.join(name)).write(&serde_json::to_vec(value)?, Durability::Unsynced)
}

fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(dir.join(name))?)?)
}
