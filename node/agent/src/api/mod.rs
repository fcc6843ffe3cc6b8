//! The HTTP API under `/v1`, on the unix socket in the data directory and over [`tls`]. Anyone who can open the socket
//! is an admin.
//!
//! Requests are limited in size, number and time. Every error is a JSON document `{error, kind, remedy}`. This module
//! makes no decisions: it passes writes to the core, serves reads from the core's view, and relays the output of
//! workloads on other nodes.
//!
//! [`dunlin_api`] declares the routes. Each file of handlers adds its own to the [`Router`].

mod access;
mod addresses;
mod answer;
mod audit;
mod backups;
mod caller;
pub mod changes;
mod connection;
mod context;
mod copies;
mod deadline;
mod definitions;
mod deploy;
mod digests;
mod events;
mod exec;
mod filter;
mod forecast;
mod health;
mod http;
mod images;
mod logs;
mod lookup;
mod move_in;
mod moves;
mod network;
mod nodes;
mod notify;
mod originals;
mod registries;
mod router;
mod secrets;
mod service_filter;
mod services;
mod tls;
mod trust;
mod unnamed;
mod updates;
mod upgrade;
mod usage;
mod volumes;

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use audit::AuditLog;
use caller::Caller;
use context::{Context, MAX_READERS};
use deadline::WriteDeadline;
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_transport::Net;
use forecast::Forecaster;
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use parking_lot::Mutex;
use router::Router;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::images::ImageStore;
use crate::run::AgentHandle;
use crate::run::call::LoopHandle;
use crate::settings::Settings;
use crate::upgrade::Upgrader;

/// Maximum number of clients that wait for a response. Further clients wait to be accepted.
const MAX_CLIENTS: usize = 128;
/// Timeout for receiving the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a client to read a whole response. It is shorter than the CLI's timeout, so that the CLI outlasts
/// clients that do not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after `accept` fails, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why the socket cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open {}: {source}; {remedy}", .path.display())]
pub struct ApiError {
    path: PathBuf,
    source: io::Error,
    remedy: &'static str,
}

/// Builds the router, with the handler of every route.
fn router() -> Router {
    let mut router = Router::default();
    access::add_routes(&mut router);
    addresses::add_routes(&mut router);
    changes::add_routes(&mut router);
    deploy::add_routes(&mut router);
    definitions::add_routes(&mut router);
    events::add_routes(&mut router);
    exec::add_routes(&mut router);
    health::add_routes(&mut router);
    images::add_routes(&mut router);
    logs::add_routes(&mut router);
    network::add_routes(&mut router);
    nodes::add_routes(&mut router);
    notify::add_routes(&mut router);
    registries::add_routes(&mut router);
    updates::add_routes(&mut router);
    secrets::add_routes(&mut router);
    http::add_routes(&mut router);
    services::add_routes(&mut router);
    trust::add_routes(&mut router);
    unnamed::add_routes(&mut router);
    upgrade::add_routes(&mut router);
    usage::add_routes(&mut router);
    volumes::add_routes(&mut router);
    move_in::add_routes(&mut router);
    moves::add_routes(&mut router);
    copies::add_routes(&mut router);
    backups::add_routes(&mut router);
    router
}

/// An open API socket that is not served yet.
pub(crate) struct Api {
    listener: UnixListener,
    path: PathBuf,
    net: Net,
    handle: LoopHandle,
    agent: AgentHandle,
    me: NodeId,
    at: SocketAddr,
    settings: Settings,
}

/// An API socket that is being served.
pub(crate) struct Serving {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl Api {
    /// Opens the socket. An existing socket file is stale, because this agent holds the data directory's lock.
    pub(crate) fn open(
        settings: &Settings,
        me: NodeId,
        net: Net,
        handle: LoopHandle,
        agent: AgentHandle,
        at: SocketAddr,
    ) -> Result<Self, ApiError> {
        let path = settings.data_dir.join(dunlin_api::SOCKET_NAME);
        let fail = |source: io::Error| {
            let remedy = match source.kind() {
                io::ErrorKind::InvalidInput => "the path is too long for a socket: choose a shorter --data-dir",
                _ => "check the data directory",
            };
            ApiError { path: path.clone(), source, remedy }
        };
        match std::fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(fail(error)),
        }
        let listener = UnixListener::bind(&path).map_err(fail)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o660)).map_err(fail)?;
        // The group of the data directory may use the API.
        let group = std::fs::metadata(&settings.data_dir).map_err(fail)?.gid();
        if let Err(error) = chown(&path, None, Some(group)) {
            tracing::debug!(%error, "the socket keeps the agent's own group");
        }
        Ok(Self { listener, path, net, handle, agent, me, at, settings: settings.clone() })
    }

    /// Starts serving requests.
    pub(crate) fn serve(self, drivers: Arc<Drivers>, images: Arc<ImageStore>, upgrader: Arc<Upgrader>) -> Serving {
        let Self { listener, path, net, handle, agent, me, at, settings } = self;
        let readers = Arc::new(Semaphore::new(MAX_READERS));
        let audit = AuditLog::start(handle.clone(), me);
        let forecaster = Forecaster::new(handle.clone());
        let deploy_forecaster = Forecaster::new(handle.clone());
        let context = Context {
            handle,
            agent,
            net,
            drivers,
            images,
            upgrader,
            me,
            at,
            settings,
            readers,
            audit,
            forecaster,
            deploy_forecaster,
        };
        let context = Arc::new(context);
        let router = Arc::new(router());
        let task = tokio::spawn(async move {
            let _has_stopped =
                tokio::join!(tls::serve(Arc::clone(&context), Arc::clone(&router)), accept(listener, context, router));
        });
        Serving { path, task }
    }
}

impl Serving {
    /// Removes the socket and closes all connections.
    pub(crate) fn stop(self) {
        self.task.abort();
        let _gone_already = std::fs::remove_file(&self.path);
    }
}

async fn accept(listener: UnixListener, context: Arc<Context>, router: Arc<Router>) {
    let room = Arc::new(Semaphore::new(MAX_CLIENTS));
    let mut clients = tokio::task::JoinSet::new();
    loop {
        while clients.try_join_next().is_some() {}
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "the API cannot accept a client");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let context = Arc::clone(&context);
        let router = Arc::clone(&router);
        clients.spawn(async move {
            let permit = &Mutex::new(Some(permit));
            let by = Caller::of_socket(&stream).await;
            let service = service_fn(|request: hyper::Request<Incoming>| {
                let has_body = !request.body().is_end_stream();
                let answer = router.answer(Arc::clone(&context), by.clone(), request);
                async move {
                    let mut answer = answer.await;
                    answer::close_if_refused(&mut answer, has_body);
                    // A streaming response holds a reader permit, so its client permit is released for the next client.
                    if answer.size_hint().exact().is_none() {
                        permit.lock().take();
                    }
                    Ok::<_, !>(answer)
                }
            });
            let holds_permit = || permit.lock().is_some();
            let stream = WriteDeadline::new(stream, WRITE_TIMEOUT, holds_permit);
            if let Err(error) = connection::serve_http1(stream, service).await {
                tracing::debug!(%error, "an API client disconnected");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_declared_route_has_a_handler() {
        let router = router();
        for route in dunlin_api::all_routes() {
            assert!(router.find(route.method, route.path).is_some(), "{} {}", route.method, route.path);
        }
    }
}
