//! The API's requests to other agents: logs, `exec`, round-trip times, and the removal of a volume or of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::session::ExecBody;
use dunlin_core::contract::{AgentRejection, Rejection};
use dunlin_drivers::{Drivers, LogQuery};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Requester, VolumeName};
use dunlin_peer::{Endpoint, Incoming, PeerError, Query};
use dunlin_transport::Net;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, Stream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::exec::Session;

/// How long the other agent has to accept if it first calls its engine, which has a timeout of 30 s.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(35);
/// Size of a chunk of relayed output.
const CHUNK: usize = 16 * 1024;
/// Maximum size of a list of round-trip times.
const MAX_TRIPS: u64 = 4 << 20;
/// Timeout for collecting the round-trip times of all agents. The client waits no longer than for any other response.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How many agents are asked for their round-trip times concurrently.
const CONCURRENCY: usize = 16;

/// The output of an allocation, as raw bytes.
pub(crate) const LOGS: Endpoint<Logs> = Endpoint::new("logs");
/// The output of an allocation, as frames with times.
pub(crate) const TIMED_LOGS: Endpoint<TimedLogs> = Endpoint::new("timed-logs");
/// Runs a command inside an allocation. Both sides then use the frames of a client's `exec`.
pub(crate) const EXEC: Endpoint<Exec> = Endpoint::new("exec").accept_within(ENGINE_TIMEOUT);
/// Removes a volume and its data. Acceptance means that the removal is done.
pub(crate) const REMOVE_VOLUME: Endpoint<VolumeRemoval> = Endpoint::new("remove-volume").accept_within(ENGINE_TIMEOUT);
/// Removes the asking node from the cluster. Acceptance only means that the request was understood.
pub(crate) const LEAVE: Endpoint<()> = Endpoint::new("leave");
/// The agent's [`Trips`], with hexadecimal ids.
pub(crate) const ROUND_TRIPS: Query<(), BTreeMap<String, u64>> = Query::new("round-trips", MAX_TRIPS, COLLECT_TIMEOUT);

/// The request of [`LOGS`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Logs {
    alloc: u64,
    follow: bool,
    tail: Option<usize>,
}

impl From<Logs> for TimedLogs {
    fn from(Logs { alloc, follow, tail }: Logs) -> Self {
        Self { alloc, follow, tail, since_ns: None, until_ns: None }
    }
}

/// The request of [`TIMED_LOGS`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimedLogs {
    alloc: u64,
    follow: bool,
    tail: Option<usize>,
    since_ns: Option<u64>,
    until_ns: Option<u64>,
}

/// The request of [`EXEC`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Exec {
    /// The user who runs the command.
    pub(crate) by: String,
    pub(crate) command: ExecBody,
}

/// The request of [`REMOVE_VOLUME`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VolumeRemoval {
    volume: String,
}

/// Round-trip times from one agent to its linked peers, in microseconds.
pub(crate) type Trips = BTreeMap<NodeId, u64>;

/// The node and the allocation that have a replica's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutputLocation {
    pub(crate) node: NodeId,
    pub(crate) alloc: AllocId,
}

/// How many chunks of output are buffered for a slow reader.
const QUEUE: usize = 16;

/// A stream of output. It yields an error if the source breaks off early.
pub(crate) type Output = BoxStream<'static, io::Result<Bytes>>;

/// The output of an allocation, from whichever node has it.
pub(crate) async fn logs(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    at: OutputLocation,
    query: LogQuery,
) -> Result<Output, Rejection> {
    if at.node == me {
        drivers.check_logs(at.alloc).map_err(unavailable)?;
        return Ok(pieces(drivers.logs(at.alloc, query)).map(Ok).boxed());
    }
    let LogQuery { follow, tail, since_ns, until_ns, is_framed } = query;
    let alloc = at.alloc.0;
    let opened = if is_framed {
        TIMED_LOGS.open(net, at.node, &TimedLogs { alloc, follow, tail, since_ns, until_ns }).await
    } else {
        LOGS.open(net, at.node, &Logs { alloc, follow, tail }).await
    };
    let stream = opened.map_err(unavailable)?;
    Ok(forward(stream.recv, stream.send))
}

/// Sends an allocation's output until it ends or the peer disconnects, which is noticed even while the log is silent.
pub(crate) async fn serve_logs(
    drivers: Arc<Drivers>,
    request: TimedLogs,
    is_framed: bool,
    incoming: Incoming,
) -> io::Result<()> {
    let TimedLogs { alloc, follow, tail, since_ns, until_ns } = request;
    let alloc = AllocId(alloc);
    if let Err(fault) = drivers.check_logs(alloc) {
        return incoming.refuse(&fault.to_string()).await;
    }
    let mut stream = incoming.accept().await?;
    let mut output = drivers.logs(alloc, LogQuery { follow, tail, since_ns, until_ns, is_framed });
    // Do not hold the drivers while a follower waits: the agent must be able to exit.
    drop(drivers);
    loop {
        tokio::select! {
            piece = output.recv() => match piece {
                Some(piece) => stream.send.write_all(&piece).await?,
                None => return Ok(()),
            },
            // The peer sends nothing, so EOF or an error on its side means that it has disconnected.
            _ = stream.recv.read_u8() => return Ok(()),
        }
    }
}

/// Forwards the bytes of `from` as a stream. Drops `send` when `from` ends or the stream is dropped.
pub(crate) fn forward(from: impl AsyncRead + Send + Unpin + 'static, send: impl Send + 'static) -> Output {
    let (to, read) = mpsc::channel(QUEUE);
    tokio::spawn(pump(from, send, to));
    pieces(read).boxed()
}

/// The input of a client. A `None` item means that the client has disconnected.
pub(crate) type ClientInput = BoxStream<'static, Option<Bytes>>;

/// The task that copies a client's input to a command. Dropping it aborts the task.
struct InputPump(JoinHandle<()>);

impl InputPump {
    fn spawn(mut input: ClientInput, mut to: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(tokio::spawn(async move {
            while let Some(Some(chunk)) = input.next().await {
                if to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
        }))
    }
}

impl Drop for InputPump {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs a command in an allocation on `node` and returns its output. The command ends when the client disconnects.
pub(crate) async fn exec(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    node: NodeId,
    by: &Requester,
    command: ExecBody,
    input: ClientInput,
) -> Result<Output, Rejection> {
    if node != me {
        let request = Exec { by: by.as_str().to_owned(), command };
        let stream = EXEC.open(net, node, &request).await.map_err(unavailable)?;
        return Ok(forward(stream.recv, InputPump::spawn(input, stream.send)));
    }
    let running = Session::start(drivers, command).await.map_err(unavailable)?;
    let (to, input_reader) = duplex(CHUNK);
    let (output_writer, from) = duplex(CHUNK);
    tokio::spawn(running.serve(input_reader, output_writer));
    Ok(forward(from, InputPump::spawn(input, to)))
}

/// Runs a command for a peer.
pub(crate) async fn serve_exec(drivers: Arc<Drivers>, command: ExecBody, incoming: Incoming) -> io::Result<()> {
    let running = match Session::start(&drivers, command).await {
        Ok(running) => running,
        Err(why) => return incoming.refuse(&why).await,
    };
    // Do not hold the drivers while the command runs: the agent must be able to exit.
    drop(drivers);
    let mut stream = incoming.accept().await?;
    running.serve(&mut stream.recv, &mut stream.send).await
}

fn pieces<T: Send>(from: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::unfold(from, |mut from| async { from.recv().await.map(|piece| (piece, from)) })
}

fn unavailable(error: impl ToString) -> Rejection {
    AgentRejection::RelayFailed { error: error.to_string() }.into()
}

/// Asks a peer to remove this node from the cluster. An error is normal: the removal ends the connection.
pub(crate) async fn request_removal(net: &Net, peer: NodeId) {
    if let Err(why) = LEAVE.open(net, peer, &()).await {
        tracing::debug!(%peer, %why, "the request to remove this node got no confirmation");
    }
}

/// Removes a volume and its data from the node that has it.
pub(crate) async fn remove_volume(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    home: NodeId,
    volume: &VolumeName,
) -> Result<(), Rejection> {
    if home == me {
        return drivers.remove_volume(&volume.0).await.map_err(unavailable);
    }
    REMOVE_VOLUME.open(net, home, &VolumeRemoval { volume: volume.0.clone() }).await.map_err(unavailable)?;
    Ok(())
}

/// Removes a volume for a peer.
pub(crate) async fn serve_volume_removal(
    drivers: Arc<Drivers>,
    request: VolumeRemoval,
    incoming: Incoming,
) -> io::Result<()> {
    match drivers.remove_volume(&request.volume).await {
        Ok(()) => incoming.accept().await.map(drop),
        Err(why) => incoming.refuse(&why).await,
    }
}

/// Collects each agent's round-trip times, or its error. Finds the agents by following links, so it needs no roster.
pub(crate) async fn round_trips(me: NodeId, net: &Net) -> Vec<(NodeId, Result<Trips, Rejection>)> {
    let until = Instant::now() + COLLECT_TIMEOUT;
    let mut found = vec![(me, Ok(own_trips(net)))];
    let mut known = BTreeSet::from([me]);
    let mut seen = 0;
    while seen < found.len() {
        let reported = found.get(seen..).unwrap_or_default().iter().filter_map(|(_, trips)| trips.as_ref().ok());
        let next: Vec<NodeId> = reported.flat_map(BTreeMap::keys).copied().filter(|node| known.insert(*node)).collect();
        seen = found.len();
        let answer = move |node| async move {
            let trips = timeout_at(until, trips_of(net, node)).await;
            (node, trips.unwrap_or_else(|_| Err(unavailable("it did not answer in time"))))
        };
        found.extend(stream::iter(next).map(answer).buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
    }
    found
}

fn own_trips(net: &Net) -> Trips {
    let micros = |rtt: Duration| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX);
    net.quic_stats().rtt.into_iter().map(|(peer, rtt)| (peer, micros(rtt))).collect()
}

/// The answer to [`ROUND_TRIPS`].
pub(crate) fn encode_own_trips(net: &Net) -> BTreeMap<String, u64> {
    own_trips(net).into_iter().map(|(peer, us)| (peer.to_string(), us)).collect()
}

async fn trips_of(net: &Net, node: NodeId) -> Result<Trips, Rejection> {
    let trips = match ROUND_TRIPS.ask(net, node, &()).await {
        Ok(trips) => trips.into_iter().map(|(peer, us)| Some((NodeId::parse(&peer)?, us))).collect(),
        Err(PeerError::Json(_)) => None,
        Err(error) => return Err(unavailable(error)),
    };
    trips.ok_or_else(|| unavailable("its answer cannot be read"))
}

/// Copies another node's output to the local reader. Dropping `send` tells the other node that the reader is gone.
async fn pump(mut from: impl AsyncRead + Unpin, send: impl Send, to: mpsc::Sender<io::Result<Bytes>>) {
    loop {
        let mut piece = vec![0; CHUNK];
        let read = tokio::select! {
            read = from.read(&mut piece) => read,
            () = to.closed() => break,
        };
        match read {
            Ok(n @ 1..) => {
                piece.truncate(n);
                if to.send(Ok(piece.into())).await.is_err() {
                    break;
                }
            }
            Ok(0) => break,
            Err(why) => {
                tracing::debug!(%why, "a relayed output ended early");
                // A response that fails drops its buffered data, so let it flush first.
                tokio::task::yield_now().await;
                let _unread = to.send(Err(why)).await;
                break;
            }
        }
    }
    drop(send);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn interrupted_output_ends_with_an_error() {
        // Reading a folder fails.
        let broken = tokio::fs::File::open("/").await.unwrap();
        let (to, mut from) = mpsc::channel(QUEUE);
        pump((&b"one\n"[..]).chain(broken), (), to).await;
        assert_eq!(from.recv().await.unwrap().unwrap(), "one\n");
        assert!(from.recv().await.unwrap().is_err());
        assert!(from.recv().await.is_none());
    }
}
