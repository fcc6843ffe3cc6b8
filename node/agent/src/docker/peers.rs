//! Asks the host of a container for what only its engine knows. That host may be this one.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_docker::{Details, Output};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_peer::{Endpoint, Incoming, Query};
use dunlin_transport::Net;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::header::CONTENT_TYPE;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::relay;

/// How long a host has to describe its containers. A silent host delays a restarted agent's first listing by this.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the engine has for each container of such a question. A slow one does not cost the others their answer.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long this host's engine has. nginx-proxy fails without its own real id, so a longer wait is the smaller harm.
const OWN_ENGINE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a host has to begin an output. One sample of statistics takes the engine 2 s.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(15);
/// The most outputs that are open from one host. Its connection has 64 streams, and other requests need some.
const MAX_OUTPUTS: usize = 48;
const MAX_HEAD: u64 = 1024;

/// The details of the running containers of these allocations, in their order.
pub(crate) const DETAILS: Query<Vec<u64>, Vec<Option<Details>>> =
    Query::new("docker-details", 4 << 20, INSPECT_TIMEOUT);
/// An output of a container: a [`Head`] in one line, and then the body of the engine's answer.
pub(crate) const OUTPUT: Endpoint<OutputRequest> = Endpoint::new("docker-output").accept_within(OUTPUT_TIMEOUT);

/// The request of [`OUTPUT`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OutputRequest {
    pub(super) alloc: u64,
    pub(super) output: Output,
    /// The query of the client's request.
    pub(super) query: String,
}

/// The status and the content type of an engine's answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) status: u16,
    pub(super) content_type: String,
}

/// The hosts of the cluster, as sources of details and outputs.
pub(super) struct Hosts {
    pub(super) me: NodeId,
    net: Net,
    drivers: Arc<Drivers>,
    open_outputs: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Hosts {
    pub(super) fn new(me: NodeId, net: Net, drivers: Arc<Drivers>) -> Self {
        Self { me, net, drivers, open_outputs: Mutex::default() }
    }

    /// Asks a host for details. The answer is empty if the host is silent, or runs a release without this request.
    pub(super) async fn inspect(&self, node: NodeId, allocs: Vec<AllocId>) -> Vec<Option<Details>> {
        let allocs = allocs.iter().map(|alloc| alloc.0).collect();
        if node == self.me {
            return inspect_within(&self.drivers, allocs, OWN_ENGINE_TIMEOUT).await;
        }
        let answer = async {
            let answer = DETAILS.ask(&self.net, node, &allocs).await;
            answer.inspect_err(|why| tracing::debug!(%node, %why, "no details of its containers")).unwrap_or_default()
        };
        timeout(INSPECT_TIMEOUT, answer).await.unwrap_or_default()
    }

    /// Opens an output of a container.
    pub(super) async fn open(&self, node: NodeId, request: &OutputRequest) -> io::Result<(Head, relay::Output)> {
        if node == self.me {
            return open(&self.drivers, request).await;
        }
        let room = {
            let mut all = self.open_outputs.lock();
            Arc::clone(all.entry(node).or_insert_with(|| Arc::new(Semaphore::new(MAX_OUTPUTS))))
        };
        let too_many = |_| io::Error::other(format!("{MAX_OUTPUTS} streams from that host are open; close some"));
        let permit = room.try_acquire_owned().map_err(too_many)?;
        let mut stream = OUTPUT.open(&self.net, node, request).await.map_err(io::Error::other)?;
        let head = timeout(OUTPUT_TIMEOUT, stream.read_line(MAX_HEAD)).await??;
        Ok((head, relay::forward(stream.recv, (stream.send, permit))))
    }
}

/// Answers [`DETAILS`].
pub(crate) async fn inspect(drivers: Arc<Drivers>, allocs: Vec<u64>) -> Vec<Option<Details>> {
    inspect_within(&drivers, allocs, ENGINE_TIMEOUT).await
}

async fn inspect_within(drivers: &Drivers, allocs: Vec<u64>, limit: Duration) -> Vec<Option<Details>> {
    let inspections = allocs.into_iter().map(|alloc| timeout(limit, drivers.inspect_container(AllocId(alloc))));
    let inspections = join_all(inspections).await.into_iter().map(|found| found.ok().flatten());
    inspections.map(|found| found.and_then(|(it, image)| Details::from_engine(&it, &image))).collect()
}

async fn open(drivers: &Drivers, request: &OutputRequest) -> io::Result<(Head, relay::Output)> {
    let answer = drivers.read_container(AllocId(request.alloc), &request.output.to_target(&request.query)).await?;
    let content_type = answer.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or("application/vnd.docker.raw-stream").to_owned();
    let head = Head { status: answer.status().as_u16(), content_type };
    Ok((head, answer.into_body().into_data_stream().map_err(io::Error::other).boxed()))
}

/// Answers [`OUTPUT`] until the output ends or the peer disconnects.
pub(crate) async fn serve_output(drivers: Arc<Drivers>, request: OutputRequest, incoming: Incoming) -> io::Result<()> {
    let (head, mut body) = match open(&drivers, &request).await {
        Ok(opened) => opened,
        Err(error) => return incoming.refuse(&error.to_string()).await,
    };
    // Do not hold the drivers while a follower waits: the agent must be able to exit.
    drop(drivers);
    let mut stream = incoming.accept().await?;
    stream.write_line(&head).await?;
    loop {
        tokio::select! {
            piece = body.next() => match piece {
                Some(piece) => stream.send.write_all(&piece?).await?,
                None => return Ok(()),
            },
            // The peer sends nothing, so this read ends only when it disconnects.
            _ = stream.recv.read_u8() => return Ok(()),
        }
    }
}
