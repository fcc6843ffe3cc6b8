//! The engine's part in the cluster's Docker socket: mounts that socket, and reads containers for its clients.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bollard::query_parameters::RestartContainerOptions;
use dunlin_atomic_file::ignore_missing;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_core::view::mounts::is_engine_socket;
use dunlin_gossip::model::{AllocId, ContainerOption, HostPath, Mount, MountSource, Workload};
use hyper::body::Incoming;
use hyper::{Method, Request, Response};
use serde_json::Value;
use tokio::time::timeout;

use super::{Engine, State};
use crate::Drivers;
use crate::blocking::blocking;
use crate::container::calls::{CALL_TIMEOUT, call};
use crate::files::make_private;

/// How long a start waits for its socket. The agent opens it within a second, unless that fails.
const OFFER_TIMEOUT: Duration = Duration::from_secs(15);
/// The file in an allocation's directory that identifies the socket file which its container has mounted.
const MOUNTED: &str = "mounted-socket";
/// The container mounts this hard link to the socket, whose own path changes with each allocation.
const LINK: &str = "docker.sock";

/// The socket of each allocation that needs one, or the reason why the agent cannot open it.
pub type SocketOffers = BTreeMap<AllocId, Result<PathBuf, String>>;

impl Drivers {
    /// Lets the containers of these allocations start.
    pub fn offer_sockets(&self, offers: SocketOffers) {
        self.shared.engine.sockets.send_replace(offers);
    }

    /// Restarts an allocation's container if it has mounted an earlier file than the one at `socket` now.
    pub async fn remount_socket(&self, alloc: AllocId, socket: PathBuf) {
        let engine = &self.shared.engine;
        let folder = engine.dirs.container_files(alloc);
        let record = folder.join(MOUNTED);
        if find_newer(record.clone(), socket.clone()).await.is_none() {
            return;
        }
        let (Ok(docker), Some(id)) = (engine.client(), engine.find_running(alloc).await) else { return };
        // The container may have started a moment ago, with the new file.
        let Some(current) = find_newer(record.clone(), socket.clone()).await else { return };
        if let Err(error) = blocking(move || link(&socket, &folder)).await {
            return tracing::warn!(%alloc, %error, "cannot give its container the new Docker socket");
        }
        tracing::warn!(%alloc, "its Docker socket was created again, so its container restarts");
        let restart =
            async |docker: bollard::Docker| docker.restart_container(&id, None::<RestartContainerOptions>).await;
        let restarted = engine.long_call(&docker, restart).await.map_err(io::Error::other);
        if let Err(error) = blocking(move || restarted.and_then(|()| fs::write(record, current))).await {
            tracing::warn!(%alloc, %error, "cannot give its container the new Docker socket");
        }
    }

    /// The engine's inspections of an allocation's running container, and of its image.
    pub async fn inspect_container(&self, alloc: AllocId) -> Option<(Value, Value)> {
        let engine = &self.shared.engine;
        let docker = engine.client().ok()?;
        let get = async |path: String| call(engine.request(&docker, Method::GET, &path, String::new())).await.ok();
        let container = get(format!("containers/{}/json", engine.find_running(alloc).await?)).await?;
        let image = get(format!("images/{}/json", container["Image"].as_str()?)).await.unwrap_or_default();
        Some((container, image))
    }

    /// Sends `GET /containers/ID/TARGET` for an allocation's running container. The answer's body may never end.
    ///
    /// # Errors
    /// The allocation has no running container, or the engine does not answer.
    pub async fn read_container(&self, alloc: AllocId, target: &str) -> io::Result<Response<Incoming>> {
        let engine = &self.shared.engine;
        let docker = engine.client().map_err(|_| io::Error::other("its container engine does not answer"))?;
        let id = engine.find_running(alloc).await.ok_or_else(|| io::Error::other("the container has ended"))?;
        let request = Request::get(format!("/v{}/containers/{id}/{target}", docker.client_version()));
        timeout(CALL_TIMEOUT, engine.open_stream(request)).await?
    }
}

impl Engine {
    async fn find_running(&self, alloc: AllocId) -> Option<String> {
        let found = self.list(Some(alloc)).await.ok()?;
        found.into_iter().rfind(|found| found.state == State::Running).map(|found| found.id)
    }

    /// Waits for the cluster's socket if a start needs it, and mounts it in place of the engine's.
    pub(crate) async fn mount_cluster_socket(&self, spec: &mut StartSpec) -> Result<(), StartFailure> {
        if !spec.has_cluster_socket {
            return Ok(());
        }
        let fail = |why: String| StartFailure::Other(format!("cannot open its Docker socket: {why}"));
        let mut offers = self.sockets.subscribe();
        let offered = timeout(OFFER_TIMEOUT, offers.wait_for(|offers| offers.contains_key(&spec.alloc))).await;
        let offer = offered.ok().and_then(|offers| offers.ok()?.get(&spec.alloc).cloned());
        let socket = offer.unwrap_or_else(|| Err("the agent took too long".to_owned())).map_err(fail)?;
        let folder = self.dirs.container_files(spec.alloc);
        replace_socket(&mut spec.workload, &folder.join(LINK));
        let record = move || link(&socket, &folder).and_then(|()| fs::write(folder.join(MOUNTED), identify(&socket)?));
        blocking(record).await.map_err(|error| fail(error.to_string()))
    }
}

fn link(socket: &Path, folder: &Path) -> io::Result<()> {
    make_private(folder)?;
    ignore_missing(fs::remove_file(folder.join(LINK)))?;
    fs::hard_link(socket, folder.join(LINK))
}

/// Identifies the file at `socket`, if it is not the one that `record` names.
async fn find_newer(record: PathBuf, socket: PathBuf) -> Option<String> {
    let (mounted, current) = blocking(move || Ok((fs::read_to_string(record)?, identify(&socket)?))).await.ok()?;
    (mounted != current).then_some(current)
}

/// Tells the files at one path apart. The inode alone does not, because file systems reuse it.
fn identify(socket: &Path) -> io::Result<String> {
    let file = fs::metadata(socket)?;
    Ok(format!("{} {}.{}", file.ino(), file.mtime(), file.mtime_nsec()))
}

fn replace_socket(workload: &mut Workload, socket: &Path) {
    let source = MountSource::Host(HostPath { path: socket.display().to_string(), ..HostPath::default() });
    for mount in workload.mounts_mut().iter_mut().filter(|mount| is_engine_socket(mount)) {
        mount.source = source.clone();
    }
    if let Workload::Docker(image) = workload
        && let Some(position) = image.options.iter().position(|option| *option == ContainerOption::EngineSocket)
    {
        image.options.remove(position);
        let mount = Mount { target: "/var/run/docker.sock".to_owned(), read_only: false, source };
        image.options.push(ContainerOption::Mounts(vec![mount]));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::Image;

    use super::*;

    fn bind(path: &str, target: &str) -> Mount {
        let source = MountSource::Host(HostPath { path: path.to_owned(), ..HostPath::default() });
        Mount { target: target.to_owned(), read_only: false, source }
    }

    #[test]
    fn cluster_socket_replaces_every_mount_of_the_engines() {
        let mounts = |socket| ContainerOption::Mounts(vec![bind("/srv", "/srv"), bind(socket, "/tmp/docker.sock")]);
        let options = vec![ContainerOption::EngineSocket, mounts("/run/docker.sock")];
        let image = Image { image: "i".to_owned(), entrypoint: None, command: None, working_dir: None, options };
        let mut workload = Workload::Docker(image);
        replace_socket(&mut workload, Path::new("/data/a.sock"));
        let added = ContainerOption::Mounts(vec![bind("/data/a.sock", "/var/run/docker.sock")]);
        assert_eq!(workload.options(), [mounts("/data/a.sock"), added]);
    }
}
