//! Requests to other agents over a request stream: logs, `exec`, round-trip times, volumes and images.
//!
//! The header of a request is JSON ([`Request`]). The response starts with one status byte: [`ACCEPTED`], followed by
//! the raw output, or [`REFUSED`], followed by the reason as text. For `exec`, both sides then use the same frames as a
//! client ([`session`](crate::api::session)).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::UsageRow;
use dunlin_api::session::ExecBody;
use dunlin_core::contract::{AgentProblem, Problem};
use dunlin_core::engines;
use dunlin_core::images::{Lookup, Resolved};
use dunlin_drivers::{Drivers, LOOKUP_TIMEOUT};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Requester, VolumeName};
use dunlin_host::clock;
use dunlin_transport::{Net, RecvHalf, SendHalf};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, Stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::api::usage::Samples;
use crate::exec::Session;
use crate::images;
use crate::run::call::OutputLocation;
use crate::run::exec_events::ExecRequest;
use crate::storage::survey;

pub(crate) const ACCEPTED: u8 = 0;
const REFUSED: u8 = 1;
/// Maximum length of a refusal's reason.
const MAX_REASON: u64 = 4 * 1024;
/// The longest answer about an image or an engine.
const MAX_ENGINE_ANSWER: u64 = 64 << 10;
/// Timeout for the other agent's status byte.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the status byte if the other agent calls its engine, which has a timeout of 30 s.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(35);
/// Size of a chunk of relayed output.
const CHUNK: usize = 16 * 1024;
/// Maximum size of a list of round-trip times.
const MAX_TRIPS: u64 = 4 << 20;
/// Timeout for collecting the round-trip times of all agents. The client waits no longer than for any other response.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How many agents are asked for their round-trip times concurrently.
const CONCURRENCY: usize = 16;

/// A request to another agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    /// Output of an allocation.
    Logs { alloc: u64, follow: bool, tail: Option<usize> },
    /// The agent's round-trip times, as [`Trips`] with hexadecimal ids.
    RoundTrips,
    /// Removes a volume and its data. [`ACCEPTED`] means that the removal is done.
    RemoveVolume { volume: String },
    /// Removes the asking node from the cluster. [`ACCEPTED`] only means that the request was understood.
    Leave,
    /// Which volumes and folders the node has ([`survey`]).
    Survey,
    /// Runs a command inside an allocation on behalf of the user `by`.
    Exec { by: String, command: ExecBody },
    /// The digest of an image, as JSON of an optional [`Resolved`].
    ResolveImage(Lookup),
    /// What the node's engine cannot do for a deploy, as JSON of an [`engines::Report`].
    Engine(engines::Inquiry),
    /// A request of one image store to another.
    Images(images::Request),
    /// The usage of the node's allocations, as JSON of [`UsageRow`]s.
    Usage,
}

/// Round-trip times from one agent to its linked peers, in microseconds.
pub(crate) type Trips = BTreeMap<NodeId, u64>;

/// The part of an output that a client wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutputRange {
    pub(crate) follow: bool,
    pub(crate) tail: Option<usize>,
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
    part: OutputRange,
) -> Result<Output, Problem> {
    if at.node == me {
        drivers.check_logs(at.alloc).map_err(|fault| unavailable(fault.to_string()))?;
        return Ok(pieces(drivers.logs(at.alloc, part.follow, part.tail)).map(Ok).boxed());
    }
    let request = Request::Logs { alloc: at.alloc.0, follow: part.follow, tail: part.tail };
    let (send, recv) = send_request(net, at.node, &request).await?;
    Ok(forward(recv, send))
}

/// Forwards the bytes of `from` as a stream. Drops `send` when `from` ends or the stream is dropped.
fn forward(from: impl AsyncRead + Send + Unpin + 'static, send: impl Send + 'static) -> Output {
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
    (node, by): (NodeId, &Requester),
    command: ExecBody,
    input: ClientInput,
) -> Result<Output, Problem> {
    if node != me {
        let (send, recv) = send_request(net, node, &Request::Exec { by: by.as_str().to_owned(), command }).await?;
        return Ok(forward(recv, InputPump::spawn(input, send)));
    }
    let running = Session::start(drivers, command).await.map_err(unavailable)?;
    let (to, input_reader) = duplex(CHUNK);
    let (output_writer, from) = duplex(CHUNK);
    tokio::spawn(running.serve(input_reader, output_writer));
    Ok(forward(from, InputPump::spawn(input, to)))
}

fn pieces<T: Send>(from: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::unfold(from, |mut from| async { from.recv().await.map(|piece| (piece, from)) })
}

fn unavailable(error: String) -> Problem {
    AgentProblem::RelayFailed { error }.into()
}

/// Sends a request to another agent. If the agent accepts, returns the stream that carries the response.
async fn send_request(net: &Net, node: NodeId, request: &Request) -> Result<(SendHalf, RecvHalf), Problem> {
    let header = serde_json::to_vec(request).map_err(|e| unavailable(e.to_string()))?;
    let is_transfer = matches!(request, Request::Images(images::Request::Blob { .. }));
    let opened = if is_transfer { net.transfer(node, header).await } else { net.request(node, header).await };
    let (send, mut recv) = opened.map_err(|e| unavailable(e.to_string()))?;
    let limit = match request {
        Request::RemoveVolume { .. } | Request::Exec { .. } => ENGINE_TIMEOUT,
        Request::Logs { .. }
        | Request::RoundTrips
        | Request::Leave
        | Request::Survey
        | Request::Usage
        | Request::ResolveImage(_)
        | Request::Engine(_)
        | Request::Images(_) => REPLY_TIMEOUT,
    };
    let status = tokio::time::timeout(limit, recv.read_u8()).await;
    let status = status.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let status = status.map_err(|e| unavailable(format!("node {node} did not answer: {e}")))?;
    if status == ACCEPTED {
        return Ok((send, recv));
    }
    let mut reason = String::new();
    let read = recv.take(MAX_REASON).read_to_string(&mut reason).await;
    Err(unavailable(read.map_or_else(|e| e.to_string(), |_| reason)))
}

/// Asks a peer to remove this node from the cluster. An error is normal: the removal ends the connection.
pub(crate) async fn request_removal(net: &Net, peer: NodeId) {
    if let Err(why) = send_request(net, peer, &Request::Leave).await {
        tracing::debug!(%peer, %why, "the request to remove this node got no confirmation");
    }
}

/// True if this request asks for the removal of its sender. Only the loop can write that.
pub(crate) fn is_leave_request(header: &[u8]) -> bool {
    matches!(serde_json::from_slice(header), Ok(Request::Leave))
}

/// Opens a stream on which another agent answers one inquiry.
pub(crate) async fn open_survey(net: &Net, node: NodeId) -> Result<(SendHalf, RecvHalf), Problem> {
    send_request(net, node, &Request::Survey).await
}

/// Opens a stream on which another agent sends the usage of its allocations.
pub(crate) async fn open_usage(net: &Net, node: NodeId) -> Result<(SendHalf, RecvHalf), Problem> {
    send_request(net, node, &Request::Usage).await
}

/// Opens a stream on which another agent's image store answers one request.
pub(crate) async fn open_images(
    net: &Net,
    node: NodeId,
    request: images::Request,
) -> Result<(SendHalf, RecvHalf), Problem> {
    send_request(net, node, &Request::Images(request)).await
}

/// Removes a volume and its data from the node that has it.
pub(crate) async fn remove_volume(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    home: NodeId,
    volume: &VolumeName,
) -> Result<(), Problem> {
    if home == me {
        return drivers.remove_volume(&volume.0).await.map_err(unavailable);
    }
    send_request(net, home, &Request::RemoveVolume { volume: volume.0.clone() }).await.map(drop)
}

/// Has the engine of another node look up an image.
pub(crate) async fn resolve_image(net: &Net, node: NodeId, lookup: &Lookup) -> Result<Option<Resolved>, Problem> {
    ask_for_json(net, node, &Request::ResolveImage(lookup.clone())).await
}

/// Asks another node about its engine.
pub(crate) async fn ask_engine(
    net: &Net,
    node: NodeId,
    inquiry: &engines::Inquiry,
) -> Result<engines::Report, Problem> {
    ask_for_json(net, node, &Request::Engine(inquiry.clone())).await
}

async fn ask_for_json<T: DeserializeOwned>(net: &Net, node: NodeId, request: &Request) -> Result<T, Problem> {
    let (_send, recv) = send_request(net, node, request).await?;
    let mut recv = recv.take(MAX_ENGINE_ANSWER);
    let mut text = Vec::new();
    let read = tokio::time::timeout(LOOKUP_TIMEOUT + REPLY_TIMEOUT, recv.read_to_end(&mut text)).await;
    read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|e| unavailable(e.to_string()))?;
    serde_json::from_slice(&text).map_err(|e| unavailable(e.to_string()))
}

/// Collects each agent's round-trip times, or its error. Finds the agents by following links, so it needs no roster.
pub(crate) async fn round_trips(me: NodeId, net: &Net) -> Vec<(NodeId, Result<Trips, Problem>)> {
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
            (node, trips.unwrap_or_else(|_| Err(unavailable("it did not answer in time".to_owned()))))
        };
        found.extend(stream::iter(next).map(answer).buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
    }
    found
}

fn own_trips(net: &Net) -> Trips {
    let micros = |rtt: Duration| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX);
    net.quic_stats().rtt.into_iter().map(|(peer, rtt)| (peer, micros(rtt))).collect()
}

async fn trips_of(net: &Net, node: NodeId) -> Result<Trips, Problem> {
    let (_send, recv) = send_request(net, node, &Request::RoundTrips).await?;
    let mut text = Vec::new();
    recv.take(MAX_TRIPS).read_to_end(&mut text).await.map_err(|e| unavailable(e.to_string()))?;
    read_trips(&text).ok_or_else(|| unavailable("its answer cannot be read".to_owned()))
}

fn write_trips(trips: &Trips) -> Vec<u8> {
    let named: BTreeMap<String, u64> = trips.iter().map(|(peer, us)| (peer.to_string(), *us)).collect();
    // A map of strings to numbers always serializes.
    serde_json::to_vec(&named).unwrap_or_default()
}

fn read_trips(text: &[u8]) -> Option<Trips> {
    let named: BTreeMap<String, u64> = serde_json::from_slice(text).ok()?;
    named.into_iter().map(|(peer, us)| Some((NodeId::parse(&peer)?, us))).collect()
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

/// Serves another agent's request on a new task. For an `exec`, returns the request so that the caller can log it.
pub(crate) fn serve(
    peer: NodeId,
    header: &[u8],
    (mut send, mut recv): (SendHalf, RecvHalf),
    drivers: Arc<Drivers>,
    images: Arc<images::ImageStore>,
    (net, samples): (&Net, &Samples),
) -> Option<ExecRequest> {
    let request: Result<Request, _> = serde_json::from_slice(header);
    let wanted = match &request {
        Ok(Request::Exec { by, command }) => ExecRequest::new(command, Requester::new(by), peer),
        Ok(_) | Err(_) => None,
    };
    let document = request.as_ref().map(|request| answer_at_once(request, net, samples)).unwrap_or_default();
    tokio::spawn(async move {
        let sent = async {
            match request {
                Ok(Request::Logs { alloc, follow, tail }) => match drivers.check_logs(AllocId(alloc)) {
                    Ok(()) => {
                        send.write_u8(ACCEPTED).await?;
                        let output = drivers.logs(AllocId(alloc), follow, tail);
                        // Do not hold the drivers while a follower waits: the agent must be able to exit.
                        drop(drivers);
                        copy(output, &mut send, &mut recv).await?;
                    }
                    Err(fault) => refuse(&mut send, &fault.to_string()).await?,
                },
                Ok(Request::RoundTrips | Request::Usage) => {
                    send.write_u8(ACCEPTED).await?;
                    send.write_all(&document).await?;
                }
                Ok(Request::Leave) => send.write_u8(ACCEPTED).await?,
                Ok(Request::Survey) => {
                    send.write_u8(ACCEPTED).await?;
                    survey::answer(&drivers, &mut recv, &mut send).await?;
                }
                Ok(Request::RemoveVolume { volume }) => match drivers.remove_volume(&volume).await {
                    Ok(()) => send.write_u8(ACCEPTED).await?,
                    Err(why) => refuse(&mut send, &why).await?,
                },
                Ok(Request::ResolveImage(lookup)) => send_json(&mut send, drivers.resolve_image(&lookup)).await?,
                Ok(Request::Engine(inquiry)) => send_json(&mut send, drivers.report_on_engine(&inquiry)).await?,
                Ok(Request::Images(request)) => {
                    send.write_u8(ACCEPTED).await?;
                    images.answer(&drivers, request, &mut send, &mut recv).await?;
                }
                Ok(Request::Exec { command, .. }) => match Session::start(&drivers, command).await {
                    Ok(running) => {
                        // Do not hold the drivers while the command runs: the agent must be able to exit.
                        drop(drivers);
                        send.write_u8(ACCEPTED).await?;
                        running.serve(&mut recv, &mut send).await?;
                    }
                    Err(why) => refuse(&mut send, &why).await?,
                },
                Err(_) => {
                    let why = "that node does not understand the request; it may run an older version";
                    refuse(&mut send, why).await?;
                }
            }
            send.shutdown().await
        };
        if let Err(why) = sent.await {
            tracing::debug!(%peer, %why, "a relayed output ended early");
        }
    });
    wanted
}

/// The response to `RoundTrips` or `Usage`, which need the loop's state. Empty for other requests.
fn answer_at_once(request: &Request, net: &Net, samples: &Samples) -> Vec<u8> {
    match request {
        Request::RoundTrips => write_trips(&own_trips(net)),
        Request::Usage => crate::run::read::json::<Vec<UsageRow>>(&samples.rows(clock::wall())),
        _ => Vec::new(),
    }
}

/// Accepts a request at once, and sends its answer when that is ready.
async fn send_json(send: &mut SendHalf, answer: impl Future<Output = impl Serialize>) -> io::Result<()> {
    send.write_u8(ACCEPTED).await?;
    let document = serde_json::to_vec(&answer.await)?;
    send.write_all(&document).await
}

async fn refuse(send: &mut SendHalf, why: &str) -> io::Result<()> {
    send.write_u8(REFUSED).await?;
    send.write_all(why.as_bytes()).await
}

/// Copies output until it ends or the requester disconnects. A disconnect is noticed even while the log is silent.
async fn copy(mut from: mpsc::Receiver<Bytes>, to: &mut SendHalf, requester: &mut RecvHalf) -> io::Result<()> {
    let mut nothing = [0; 1];
    loop {
        tokio::select! {
            piece = from.recv() => match piece {
                Some(piece) => to.write_all(&piece).await?,
                None => return Ok(()),
            },
            // The requester sends nothing, so EOF or an error on its side means that it has disconnected.
            _ = requester.read(&mut nothing) => return Ok(()),
        }
    }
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

    #[test]
    fn relay_wire_format_is_stable() {
        let request = Request::Logs { alloc: 7, follow: true, tail: Some(3) };
        let text = r#"{"logs":{"alloc":7,"follow":true,"tail":3}}"#;
        assert_eq!(serde_json::to_string(&request).unwrap(), text);
        assert_eq!(serde_json::from_str::<Request>(text).unwrap(), request);
        assert_eq!(serde_json::to_string(&Request::RoundTrips).unwrap(), r#""round-trips""#);
        let remove = Request::RemoveVolume { volume: "a".to_owned() };
        assert_eq!(serde_json::to_string(&remove).unwrap(), r#"{"remove-volume":{"volume":"a"}}"#);
        let text = [
            r#"{"exec":{"by":"ann","command":{"allocation":"0f","command":["ls"],"environment":{},"#,
            r#""user":null,"working_dir":null,"terminal":{"columns":80,"rows":24}}}}"#,
        ]
        .concat();
        let exec: Request = serde_json::from_str(&text).unwrap();
        assert!(matches!(&exec, Request::Exec { by, command } if by == "ann" && command.terminal.is_some()));
        assert_eq!(serde_json::to_string(&exec).unwrap(), text);
        let trips = Trips::from([(NodeId([0x1f; 16]), 250)]);
        let text = r#"{"1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f":250}"#;
        assert_eq!((write_trips(&trips), read_trips(text.as_bytes())), (text.as_bytes().to_vec(), Some(trips)));
    }
}
