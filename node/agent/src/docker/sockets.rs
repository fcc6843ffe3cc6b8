//! Opens and closes the sockets of this node's clients.
//!
//! A mounted socket file dies with its server. So a container mounts `NAME.sock` of a proxy process that outlives the
//! agent, and that process connects to the agent's `NAME.api`. Only the agent's user can enter their folder.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::docker::Client;
use dunlin_docker::Catalog;
use dunlin_drivers::Drivers;
use dunlin_gossip::hash::hash64_with;
use dunlin_gossip::model::{AllocId, FaultKind};
use dunlin_ingress::proxy::{self, Proxy, SocketRoute};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::peers::Hosts;
use super::server::Server;
use crate::settings::Settings;

/// The folder of the sockets, in the data directory.
const FOLDER: &str = "docker";
/// The file in that folder with the details of the listed containers. They hold no variables but the public ones.
const DETAILS_FILE: &str = "details.json";
/// A container may run as any user.
const MODE: u32 = 0o666;

/// The agent's end of one client's socket.
struct Served {
    catalog: watch::Sender<Option<Arc<Catalog>>>,
    /// Dropping it closes the listener and its connections.
    _task: JoinSet<()>,
}

/// The sockets of all clients.
pub(super) struct Sockets {
    folder: PathBuf,
    proxy: Arc<Mutex<Proxy>>,
    served: BTreeMap<Client, Served>,
    /// True if the proxy may have sockets, also those of an earlier agent.
    has_proxy: bool,
    /// The check for containers with an outdated socket file. It may restart some, which takes seconds.
    remounting: JoinSet<()>,
    hosts: Arc<Hosts>,
    drivers: Arc<Drivers>,
}

impl Sockets {
    pub(super) fn new(settings: &Settings, hosts: Arc<Hosts>, drivers: Arc<Drivers>) -> Self {
        let folder = settings.data_dir.join(FOLDER);
        let folder = std::path::absolute(&folder).unwrap_or(folder);
        let proxy = Proxy::new(folder.clone(), vec![settings.keeper.clone().into(), "proxy".into()], 0);
        let proxy = Arc::new(Mutex::new(proxy));
        let has_proxy = folder.exists();
        Self { folder, proxy, served: BTreeMap::new(), has_proxy, remounting: JoinSet::new(), hosts, drivers }
    }

    /// Opens the sockets of these allocations, closes all others, and tells the driver. Repairs a dead proxy.
    pub(super) async fn update(&mut self, clients: &BTreeMap<AllocId, Client>) {
        if clients.is_empty() && !self.has_proxy {
            return;
        }
        let opened = self.open(clients).await;
        self.has_proxy = !clients.is_empty() || opened.is_err();
        let paths: Vec<_> =
            clients.iter().map(|(alloc, client)| (*alloc, path(&self.folder, client, "sock"))).collect();
        let offer = |path: &PathBuf| opened.as_ref().map(|()| path.clone()).map_err(ToString::to_string);
        self.drivers.offer_sockets(paths.iter().map(|(alloc, path)| (*alloc, offer(path))).collect());
        self.drivers.faults().record(FaultKind::SOCKETS_CLOSED, "", opened.as_ref().err());
        self.remounting.try_join_next();
        match opened {
            Err(error) => tracing::warn!(%error, "cannot open the cluster's Docker sockets"),
            Ok(()) if self.remounting.is_empty() => {
                let drivers = Arc::clone(&self.drivers);
                self.remounting.spawn(async move {
                    join_all(paths.into_iter().map(|(alloc, path)| drivers.remount_socket(alloc, path))).await;
                });
            }
            Ok(()) => {}
        }
    }

    async fn open(&mut self, clients: &BTreeMap<AllocId, Client>) -> io::Result<()> {
        let unused = self.served.extract_if(.., |served, _| !clients.values().any(|client| client == served));
        let unused: Vec<PathBuf> = unused.map(|(client, _)| path(&self.folder, &client, "api")).collect();
        for client in clients.values() {
            if !self.served.contains_key(client) {
                self.served.insert(client.clone(), self.listen(client).await?);
            }
        }
        let route = |client| SocketRoute {
            listen: path(&self.folder, client, "sock"),
            target: path(&self.folder, client, "api"),
            mode: MODE,
        };
        let routes: Vec<SocketRoute> = self.served.keys().map(route).collect();
        let proxy = Arc::clone(&self.proxy);
        let set = move || {
            proxy.lock().set_sockets(&routes).map_err(io::Error::other)?;
            unused.iter().try_for_each(|path| ignore_missing(fs::remove_file(path)))
        };
        tokio::task::spawn_blocking(set).await?
    }

    async fn listen(&self, client: &Client) -> io::Result<Served> {
        let folder = self.folder.clone();
        let owned = client.clone();
        let listener = tokio::task::spawn_blocking(move || bind(&folder, &owned)).await??;
        let (catalog, receiver) = watch::channel(None);
        let mut task = JoinSet::new();
        task.spawn(Server::new(receiver, Arc::clone(&self.hosts)).accept(UnixListener::from_std(listener)?));
        Ok(Served { catalog, _task: task })
    }

    /// The details that the last agent saved, or an empty text.
    pub(super) async fn load_details(&self) -> String {
        tokio::fs::read_to_string(self.folder.join(DETAILS_FILE)).await.unwrap_or_default()
    }

    /// Saves details for the next agent. Without them it would list a silent host's containers without their ports.
    pub(super) async fn save_details(&self, details: String) {
        let path = self.folder.join(DETAILS_FILE);
        let write = move || AtomicFile::new(&path).private().write(details.as_bytes(), Durability::Unsynced);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot save the details of the cluster's containers");
        }
    }

    /// Gives each socket its new catalog.
    pub(super) fn publish(&self, catalogs: BTreeMap<Client, Catalog>) {
        for (client, catalog) in catalogs {
            if let Some(served) = self.served.get(&client)
                && served.catalog.borrow().as_deref() != Some(&catalog)
            {
                served.catalog.send_replace(Some(Arc::new(catalog)));
            }
        }
    }
}

/// The path of a client's socket. Running containers have mounted it, so it never changes between releases.
fn path(folder: &Path, client: &Client, extension: &str) -> PathBuf {
    let name = hash64_with(client.service.to_string().as_bytes(), client.sees_all.into());
    folder.join(format!("{name:016x}.{extension}"))
}

fn bind(folder: &Path, client: &Client) -> io::Result<std::os::unix::net::UnixListener> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    // A socket's path has at most 107 bytes, and this one is short for any folder.
    let open_folder = File::open(folder)?;
    let path = path(Path::new(&format!("/proc/self/fd/{}", open_folder.as_raw_fd())), client, "api");
    ignore_missing(fs::remove_file(&path))?;
    let listener = std::os::unix::net::UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Stops the proxy process of a data directory, if it has one.
pub(crate) fn remove(data: &Path) -> io::Result<()> {
    let folder = data.join(FOLDER);
    ignore_missing(fs::remove_file(folder.join(DETAILS_FILE)))?;
    if folder.exists() { proxy::remove(&folder).map_err(io::Error::other) } else { Ok(()) }
}
