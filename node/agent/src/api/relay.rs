//! What only another agent has: output of an allocation, wherever it runs, a way to run commands in it, the round trips
//! that each has measured, and the data of volumes. Asked for over a request stream.
//!
//! Between agents: the header is JSON ([`Ask`]); the answer begins with one byte, [`FINE`] and then the output as it
//! is, or [`REFUSED`] and then the reason in words. With a command both sides go on as it does with its client
//! ([`session`](crate::api::session)).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::contract::{AgentProblem, Problem};
use dunlin_core::images::{Lookup, Resolved};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Asker, VolumeName};
use dunlin_net::{Net, RecvHalf, SendHalf};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, Stream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::api::call::Located;
use crate::api::exec_events::Wanted;
use crate::api::session::ExecBody;
use crate::driver::{Drivers, LOOKUP};
use crate::images;
use crate::storage::survey;

const FINE: u8 = 0;
const REFUSED: u8 = 1;
/// The longest reason that is read.
const MAX_REASON: u64 = 4 * 1024;
/// For another agent's verdict.
const PATIENCE: Duration = Duration::from_secs(5);
/// For another agent that asks its engine, which gets half a minute.
const WITH_ENGINE: Duration = Duration::from_secs(35);
/// A piece of output on its way.
const PIECE: usize = 16 * 1024;
/// The longest list of round trips that is read.
const MAX_TRIPS: u64 = 4 << 20;
/// For the round trips of all agents together: whoever asked for them waits no longer than for any answer.
const ROUND: Duration = Duration::from_secs(10);
/// Agents that are asked for theirs at a time.
const AT_A_TIME: usize = 16;

/// What is asked of another agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Ask {
    /// Output of an allocation.
    Logs { alloc: u64, follow: bool, tail: Option<usize> },
    /// Its round trips, as [`Trips`] with ids in hexadecimal digits.
    RoundTrips,
    /// The end of a volume and its data. Consent means that it is done.
    RemoveVolume { volume: String },
    /// Which volumes and folders it has ([`survey`]).
    Survey,
    /// A command inside an allocation, for a client of this user.
    Exec { by: String, command: ExecBody },
    /// The digest of an image, as JSON of an optional [`Resolved`].
    ResolveImage(Lookup),
    /// A request of one image store to another.
    Images(images::Request),
}

/// Round trips of one agent to the peers with which it has links, in microseconds.
pub(crate) type Trips = BTreeMap<NodeId, u64>;

/// Which part of an output is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    pub(crate) follow: bool,
    pub(crate) tail: Option<usize>,
}

/// Pieces of output on their way to a reader that is slow.
const QUEUE: usize = 16;

/// Output as it comes; an error where it breaks off before its end.
pub(crate) type Output = BoxStream<'static, io::Result<Bytes>>;

/// The output of an allocation, from whichever node has it.
pub(crate) async fn logs(me: NodeId, net: &Net, drivers: &Drivers, at: Located, part: Part) -> Result<Output, Problem> {
    if at.node == me {
        return Ok(pieces(drivers.logs(at.alloc, part.follow, part.tail)).map(Ok).boxed());
    }
    let ask = Ask::Logs { alloc: at.alloc.0, follow: part.follow, tail: part.tail };
    let (send, recv) = asked(net, at.node, &ask).await?;
    Ok(passed_on(recv, send))
}

/// What comes from somewhere. `send` is dropped at its end, or once nobody reads it any more.
fn passed_on(from: impl AsyncRead + Send + Unpin + 'static, send: impl Send + 'static) -> Output {
    let (to, read) = mpsc::channel(QUEUE);
    tokio::spawn(pump(from, send, to));
    pieces(read).boxed()
}

/// The words of a client as they come; none among them: it has gone.
pub(crate) type Words = BoxStream<'static, Option<Bytes>>;

/// A client that speaks with a command, for as long as this lives.
struct Speaker(JoinHandle<()>);

impl Speaker {
    fn begin(mut words: Words, mut to: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(tokio::spawn(async move {
            while let Some(Some(word)) = words.next().await {
                if to.write_all(&word).await.is_err() {
                    return;
                }
            }
        }))
    }
}

impl Drop for Speaker {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs a command inside an allocation on the node that has it: what it says. It ends with its client.
pub(crate) async fn exec(
    me: NodeId,
    net: &Net,
    drivers: &Drivers,
    (node, by): (NodeId, &Asker),
    command: ExecBody,
    words: Words,
) -> Result<Output, Problem> {
    if node != me {
        let (send, recv) = asked(net, node, &Ask::Exec { by: by.as_str().to_owned(), command }).await?;
        return Ok(passed_on(recv, Speaker::begin(words, send)));
    }
    let running = drivers.exec(command).await.map_err(unavailable)?;
    let ((to, hears), (says, from)) = (duplex(PIECE), duplex(PIECE));
    tokio::spawn(running.serve(hears, says));
    Ok(passed_on(from, Speaker::begin(words, to)))
}

fn pieces<T: Send>(from: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::unfold(from, |mut from| async { from.recv().await.map(|piece| (piece, from)) })
}

fn unavailable(error: String) -> Problem {
    AgentProblem::RelayFailed { error }.into()
}

/// Asks another agent; what follows its consent is the answer.
async fn asked(net: &Net, node: NodeId, ask: &Ask) -> Result<(SendHalf, RecvHalf), Problem> {
    let header = serde_json::to_vec(ask).map_err(|e| unavailable(e.to_string()))?;
    let (send, mut recv) = net.request(node, header).await.map_err(|e| unavailable(e.to_string()))?;
    let patience = match ask {
        Ask::RemoveVolume { .. } | Ask::Exec { .. } => WITH_ENGINE,
        Ask::Logs { .. } | Ask::RoundTrips | Ask::Survey | Ask::ResolveImage(_) | Ask::Images(_) => PATIENCE,
    };
    let verdict = tokio::time::timeout(patience, recv.read_u8()).await;
    let verdict = verdict.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let verdict = verdict.map_err(|e| unavailable(format!("node {node} did not answer: {e}")))?;
    if verdict == FINE {
        return Ok((send, recv));
    }
    let mut reason = String::new();
    let read = recv.take(MAX_REASON).read_to_string(&mut reason).await;
    Err(unavailable(read.map_or_else(|e| e.to_string(), |_| reason)))
}

/// Opens a stream on which another agent answers one inquiry.
pub(crate) async fn open_survey(net: &Net, node: NodeId) -> Result<(SendHalf, RecvHalf), Problem> {
    asked(net, node, &Ask::Survey).await
}

/// Opens a stream on which another agent's image store answers one request.
pub(crate) async fn open_images(
    net: &Net,
    node: NodeId,
    request: images::Request,
) -> Result<(SendHalf, RecvHalf), Problem> {
    asked(net, node, &Ask::Images(request)).await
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
    asked(net, home, &Ask::RemoveVolume { volume: volume.0.clone() }).await.map(drop)
}

/// Has the engine of another node look up an image.
pub(crate) async fn resolve_image(net: &Net, node: NodeId, lookup: &Lookup) -> Result<Option<Resolved>, Problem> {
    let (_send, recv) = asked(net, node, &Ask::ResolveImage(lookup.clone())).await?;
    let (mut recv, mut text) = (recv.take(MAX_REASON), Vec::new());
    let read = tokio::time::timeout(LOOKUP + PATIENCE, recv.read_to_end(&mut text)).await;
    read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|e| unavailable(e.to_string()))?;
    serde_json::from_slice(&text).map_err(|e| unavailable(e.to_string()))
}

/// What every agent has measured, or why it did not say. They are found from link to link, so that nobody has to know them all.
pub(crate) async fn round_trips(me: NodeId, net: &Net) -> Vec<(NodeId, Result<Trips, Problem>)> {
    let until = Instant::now() + ROUND;
    let (mut found, mut known) = (vec![(me, Ok(own_trips(net)))], BTreeSet::from([me]));
    let mut seen = 0;
    while seen < found.len() {
        let told = found.get(seen..).unwrap_or_default().iter().filter_map(|(_, trips)| trips.as_ref().ok());
        let next: Vec<NodeId> = told.flat_map(BTreeMap::keys).copied().filter(|node| known.insert(*node)).collect();
        seen = found.len();
        let answer = move |node| async move {
            let trips = timeout_at(until, trips_of(net, node)).await;
            (node, trips.unwrap_or_else(|_| Err(unavailable("it was not asked in time".to_owned()))))
        };
        found.extend(stream::iter(next).map(answer).buffer_unordered(AT_A_TIME).collect::<Vec<_>>().await);
    }
    found
}

fn own_trips(net: &Net) -> Trips {
    let micros = |rtt: Duration| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX);
    net.ways().rtt.into_iter().map(|(peer, rtt)| (peer, micros(rtt))).collect()
}

async fn trips_of(net: &Net, node: NodeId) -> Result<Trips, Problem> {
    let (_send, recv) = asked(net, node, &Ask::RoundTrips).await?;
    let mut text = Vec::new();
    recv.take(MAX_TRIPS).read_to_end(&mut text).await.map_err(|e| unavailable(e.to_string()))?;
    read_trips(&text).ok_or_else(|| unavailable("its answer cannot be read".to_owned()))
}

fn write_trips(trips: &Trips) -> Vec<u8> {
    let named: BTreeMap<String, u64> = trips.iter().map(|(peer, us)| (peer.to_string(), *us)).collect();
    // Texts and numbers are always JSON.
    serde_json::to_vec(&named).unwrap_or_default()
}

fn read_trips(text: &[u8]) -> Option<Trips> {
    let named: BTreeMap<String, u64> = serde_json::from_slice(text).ok()?;
    named.into_iter().map(|(peer, us)| Some((NodeId::parse(&peer)?, us))).collect()
}

/// Moves what another node sends to whoever reads it here. Dropping `send` tells the other node that nobody reads.
async fn pump(mut from: impl AsyncRead + Unpin, send: impl Send, to: mpsc::Sender<io::Result<Bytes>>) {
    loop {
        let mut piece = vec![0; PIECE];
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
                // An answer that fails drops what it has not passed on yet.
                tokio::task::yield_now().await;
                let _unread = to.send(Err(why)).await;
                break;
            }
        }
    }
    drop(send);
}

/// Answers another agent, on a task of its own. If that wants to run a command: which.
pub(crate) fn serve(
    peer: NodeId,
    header: &[u8],
    (mut send, mut recv): (SendHalf, RecvHalf),
    drivers: Arc<Drivers>,
    net: &Net,
) -> Option<Wanted> {
    let ask: Result<Ask, _> = serde_json::from_slice(header);
    let wanted = match &ask {
        Ok(Ask::Exec { by, command }) => Wanted::new(command, Asker::new(by), peer),
        Ok(_) | Err(_) => None,
    };
    let trips = matches!(ask, Ok(Ask::RoundTrips)).then(|| write_trips(&own_trips(net))).unwrap_or_default();
    tokio::spawn(async move {
        let sent = async {
            match ask {
                Ok(Ask::Logs { alloc, follow, tail }) => {
                    send.write_u8(FINE).await?;
                    let output = drivers.logs(AllocId(alloc), follow, tail);
                    // Not held while a follower waits: the agent must be able to end.
                    drop(drivers);
                    copy(output, &mut send, &mut recv).await?;
                }
                Ok(Ask::RoundTrips) => {
                    send.write_u8(FINE).await?;
                    send.write_all(&trips).await?;
                }
                Ok(Ask::Survey) => {
                    send.write_u8(FINE).await?;
                    survey::answer(&drivers, &mut recv, &mut send).await?;
                }
                Ok(Ask::RemoveVolume { volume }) => match drivers.remove_volume(&volume).await {
                    Ok(()) => send.write_u8(FINE).await?,
                    Err(why) => refuse(&mut send, &why).await?,
                },
                Ok(Ask::ResolveImage(lookup)) => {
                    send.write_u8(FINE).await?;
                    send.write_all(&serde_json::to_vec(&drivers.resolve_image(&lookup).await)?).await?;
                }
                Ok(Ask::Images(request)) => {
                    send.write_u8(FINE).await?;
                    drivers.image_store().map_err(io::Error::other)?.answer(&drivers, request, &mut send).await?;
                }
                Ok(Ask::Exec { command, .. }) => match drivers.exec(command).await {
                    Ok(running) => {
                        // As above.
                        drop(drivers);
                        send.write_u8(FINE).await?;
                        running.serve(&mut recv, &mut send).await?;
                    }
                    Err(why) => refuse(&mut send, &why).await?,
                },
                Err(_) => {
                    let why = "the request is not understood there; that node may be of an older version";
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

async fn refuse(send: &mut SendHalf, why: &str) -> io::Result<()> {
    send.write_u8(REFUSED).await?;
    send.write_all(why.as_bytes()).await
}

/// Copies until the output ends or the asker goes: a followed output that is silent must not outlive who follows it.
async fn copy(mut from: mpsc::Receiver<Bytes>, to: &mut SendHalf, asker: &mut RecvHalf) -> io::Result<()> {
    let mut nothing = [0; 1];
    loop {
        tokio::select! {
            piece = from.recv() => match piece {
                Some(piece) => to.write_all(&piece).await?,
                None => return Ok(()),
            },
            // The asker sends nothing: an end or an error of its side means that it went.
            _ = asker.read(&mut nothing) => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_output_that_breaks_off_does_not_look_complete() {
        // Reading a folder fails.
        let broken = tokio::fs::File::open("/").await.unwrap();
        let (to, mut from) = mpsc::channel(QUEUE);
        pump((&b"one\n"[..]).chain(broken), (), to).await;
        assert_eq!(from.recv().await.unwrap().unwrap(), "one\n");
        assert!(from.recv().await.unwrap().is_err());
        assert!(from.recv().await.is_none());
    }

    #[test]
    fn the_format_between_agents_stands() {
        let ask = Ask::Logs { alloc: 7, follow: true, tail: Some(3) };
        let text = r#"{"logs":{"alloc":7,"follow":true,"tail":3}}"#;
        assert_eq!(serde_json::to_string(&ask).unwrap(), text);
        assert_eq!(serde_json::from_str::<Ask>(text).unwrap(), ask);
        assert_eq!(serde_json::to_string(&Ask::RoundTrips).unwrap(), r#""round-trips""#);
        let remove = Ask::RemoveVolume { volume: "a".to_owned() };
        assert_eq!(serde_json::to_string(&remove).unwrap(), r#"{"remove-volume":{"volume":"a"}}"#);
        let text = [
            r#"{"exec":{"by":"ann","command":{"allocation":"0f","command":["ls"],"environment":{},"#,
            r#""user":null,"working_dir":null,"terminal":{"columns":80,"rows":24}}}}"#,
        ]
        .concat();
        let exec: Ask = serde_json::from_str(&text).unwrap();
        assert!(matches!(&exec, Ask::Exec { by, command } if by == "ann" && command.terminal.is_some()));
        assert_eq!(serde_json::to_string(&exec).unwrap(), text);
        let trips = Trips::from([(NodeId([0x1f; 16]), 250)]);
        let text = r#"{"1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f":250}"#;
        assert_eq!((write_trips(&trips), read_trips(text.as_bytes())), (text.as_bytes().to_vec(), Some(trips)));
    }
}
