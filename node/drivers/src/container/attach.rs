//! Connects the client of `dunlin compose run` to the main process of its container.
//!
//! The container starts only once the client is connected, so the client gets every byte of the output. If no client
//! comes, the container never starts. So a command does not run a second time, unseen, after its node has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::container::AttachContainerResults;
use bollard::query_parameters::{AttachContainerOptions, ResizeContainerTTYOptions};
use dunlin_core::contract::{ATTACHED_LABEL, StartFailure, StartSpec};
use dunlin_gossip::model::AllocId;
use futures_util::StreamExt as _;
use futures_util::future::join;
use tokio::io::{AsyncWriteExt as _, DuplexStream, copy};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::calls::{call, describe_error};
use super::engine::{DEFAULT_SIGNAL, Engine};
use super::exec::{DETACH_KEYS, ENGINE_UNAVAILABLE, frame};
use crate::TerminalSize;
use crate::session::Client;

/// How long a created container waits for its client. A guess: a client needs a second.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a container has to exit after its client has disconnected. It is Docker's default for a stop.
const HANGUP_GRACE: Duration = Duration::from_secs(10);
/// The pause before the terminal's size is set again. The engine accepts it only from the container's start on.
const RESIZE_PAUSE: Duration = Duration::from_millis(50);
/// How often a size is tried.
const RESIZE_ATTEMPTS: u32 = 100;

/// A container's id and its streams.
type Attached = (String, AttachContainerResults);

/// The clients that wait for their containers.
#[derive(Debug, Default)]
pub(super) struct WaitingClients(watch::Sender<BTreeMap<AllocId, oneshot::Sender<Attached>>>);

impl WaitingClients {
    fn add(&self, alloc: AllocId) -> oneshot::Receiver<Attached> {
        let (sender, receiver) = oneshot::channel();
        self.0.send_modify(|clients| {
            clients.retain(|_, client| !client.is_closed());
            clients.insert(alloc, sender);
        });
        receiver
    }

    async fn take(&self, alloc: AllocId) -> Option<oneshot::Sender<Attached>> {
        self.0.subscribe().wait_for(|clients| clients.contains_key(&alloc)).await.ok()?;
        let mut client = None;
        self.0.send_modify(|clients| client = clients.remove(&alloc));
        client
    }
}

/// True if a container must not start without a client.
pub(super) fn is_awaited(spec: &StartSpec) -> bool {
    spec.labels.contains_key(ATTACHED_LABEL)
}

impl Engine {
    /// Connects a created container to its client, if it needs one. Returns false if the client does not come.
    pub(super) async fn connect_client(&self, id: &str, spec: &StartSpec) -> Result<bool, StartFailure> {
        if !is_awaited(spec) {
            return Ok(true);
        }
        let Ok(Some(client)) = timeout(CLIENT_TIMEOUT, self.clients.take(spec.alloc)).await else { return Ok(false) };
        let detach_keys = Some(DETACH_KEYS.to_owned());
        let options =
            AttachContainerOptions { detach_keys, logs: false, stream: true, stdin: true, stdout: true, stderr: true };
        let streams = call(self.client()?.attach_container(id, Some(options))).await;
        let streams = streams.map_err(|error| StartFailure::Other(describe_error(&error)))?;
        Ok(client.send((id.to_owned(), streams)).is_ok())
    }

    /// Relays between a client and its container until the output ends. Stops the container if the client is gone.
    pub(super) async fn relay_attached(
        &self,
        alloc: AllocId,
        mut from: DuplexStream,
        client: &Client,
    ) -> Result<(), String> {
        let (id, AttachContainerResults { mut output, mut input }) = tokio::select! {
            attached = self.clients.add(alloc) => attached.map_err(|_| ENGINE_UNAVAILABLE)?,
            () = client.frames.closed() => return Ok(()),
        };
        let forward_input = async {
            // The process may exit without reading all of it.
            if copy(&mut from, &mut input).await.is_ok() && !client.frames.is_closed() {
                let _gone = input.shutdown().await;
            }
        };
        let forward_output = async {
            while let Some(piece) = output.next().await {
                let piece = piece.map_err(|error| describe_error(&error))?;
                if client.frames.send(frame(piece)).await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            () = client.frames.closed() => {}
            result = forward_output => return result,
            ((), ()) = join(forward_input, self.follow_size(&id, client.size.clone())) => {}
        }
        // The input stays open meanwhile: the process must not take a part of it for all of it.
        self.signal(&id, DEFAULT_SIGNAL).await;
        let exit = async { while let Some(Ok(_unread)) = output.next().await {} };
        if timeout(HANGUP_GRACE, exit).await.is_err() {
            self.signal(&id, "SIGKILL").await;
        }
        Ok(())
    }

    /// Gives a container's terminal each size of the client's. It never returns.
    async fn follow_size(&self, id: &str, mut size: watch::Receiver<TerminalSize>) {
        loop {
            let TerminalSize { columns, rows } = *size.borrow_and_update();
            for _ in (0..RESIZE_ATTEMPTS).filter(|_| columns > 0) {
                let Ok(docker) = self.client() else { break };
                let options = ResizeContainerTTYOptions { w: columns.into(), h: rows.into() };
                if call(docker.resize_container_tty(id, options)).await.is_ok() {
                    break;
                }
                sleep(RESIZE_PAUSE).await;
            }
            if size.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}
