//! Watches what the pings of the engine do not show: full disks, and an engine whose runtime hangs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_core::contract::{DriverEvent, HostReport};
use dunlin_host::space::Space;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::Shared;

/// The interval between two measurements of the disks.
const DISK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between two questions for the engine's folders. A restart behind systemd's socket fails no ping.
const FOLDERS_INTERVAL: Duration = Duration::from_secs(300);
/// The interval between two checks of the runtime. Each makes Docker run two programs.
const RUNTIME_INTERVAL: Duration = Duration::from_secs(30);

/// Reports each change of the host's state, until the drivers are dropped.
pub(crate) async fn watch_host(drivers: Weak<Shared>, data_dir: PathBuf) {
    let (found, engine_dirs) = watch::channel(Vec::new());
    tokio::select! {
        () = watch_disks(&drivers, &data_dir, engine_dirs) => {}
        () = find_engine_dirs(&drivers, found) => {}
        () = watch_runtime(&drivers) => {}
    }
}

async fn watch_disks(drivers: &Weak<Shared>, data_dir: &Path, engine_dirs: watch::Receiver<Vec<PathBuf>>) {
    let mut last = HostReport::default();
    loop {
        let engine_dirs = engine_dirs.borrow().clone();
        let is_disk_full = is_full(data_dir, last.is_disk_full).await;
        let mut is_engine_disk_full = false;
        for dir in &engine_dirs {
            is_engine_disk_full |= is_full(dir, last.is_engine_disk_full).await;
        }
        let Some(shared) = drivers.upgrade() else { return };
        let report =
            HostReport { is_disk_full, is_engine_disk_full, is_engine_disabled: !shared.engine.has_unix_socket() };
        if std::mem::replace(&mut last, report) != report {
            shared.emit(DriverEvent::Host(report)).await;
        }
        drop(shared);
        sleep(DISK_INTERVAL).await;
    }
}

async fn is_full(dir: &Path, was_full: bool) -> bool {
    Space::measure(dir).await.is_some_and(|space| space.is_full(was_full))
}

/// Asks the engine for the folders of its data, after each of its starts and from time to time.
async fn find_engine_dirs(drivers: &Weak<Shared>, found: watch::Sender<Vec<PathBuf>>) {
    let mut due = Instant::now();
    while let Some(engine) = drivers.upgrade().map(|shared| Arc::clone(&shared.engine)) {
        if engine.client().is_err() {
            due = Instant::now();
        } else if Instant::now() >= due
            && let Ok(description) = engine.describe().await
        {
            found.send_replace(description.list_folders());
            due = Instant::now() + FOLDERS_INTERVAL;
        }
        sleep(DISK_INTERVAL).await;
    }
}

async fn watch_runtime(drivers: &Weak<Shared>) {
    let mut is_hung = false;
    loop {
        if !is_hung {
            sleep(RUNTIME_INTERVAL).await;
        }
        let Some(engine) = drivers.upgrade().map(|shared| Arc::clone(&shared.engine)) else { return };
        is_hung = engine.check_runtime().await;
    }
}
