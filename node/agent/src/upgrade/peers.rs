//! The requests between a coordinator and the nodes that it upgrades.
//!
//! The header of a request stream is `{"upgrade": REQUEST}`. The answer is the status byte of [`relay`], followed by a
//! JSON result or by the bytes of the binary. Only an agent that does not know a request refuses it with that byte.
//! The two ends are different builds by design, so this format can only grow.
//!
//! [`relay`]: crate::api::relay

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{BinaryStatus, Step};
use dunlin_gossip::id::NodeId;
use dunlin_images::Digest;
use dunlin_transport::{Net, RecvHalf, SendHalf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::files::PIECE;
use super::{Source, UpgradeError, Upgrader};
use crate::api::relay::ACCEPTED;

/// Timeout for the other agent's status byte.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stream stays open after its answer, unless the other agent closes it.
const LINGER: Duration = Duration::from_secs(60);
/// The longest JSON answer.
const MAX_ANSWER: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    upgrade: Request,
}

/// A request about upgrades.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Answered with a [`BinaryStatus`].
    Status,
    /// Answered once the step is done. For a switch, that is before the agent restarts.
    Step(Order),
    /// Answered with the coordinator's uploaded file.
    Fetch,
}

/// One step for one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) step: Step,
    pub(crate) digest: Digest,
    pub(crate) timeout_ms: u64,
    /// The user who runs the command, for the log.
    pub(crate) by: String,
}

impl Request {
    /// Reads the header of a request stream. None if the request is about something else.
    pub(crate) fn parse(header: &[u8]) -> Option<Self> {
        serde_json::from_slice(header).ok().map(|Header { upgrade }| upgrade)
    }
}

/// Sends a request. Fails with [`io::ErrorKind::Unsupported`] if the other agent is too old to know it.
async fn open(net: &Net, node: NodeId, request: Request) -> io::Result<(SendHalf, RecvHalf)> {
    let is_transfer = request == Request::Fetch;
    let header = serde_json::to_vec(&Header { upgrade: request })?;
    let opened = if is_transfer { net.transfer(node, header).await } else { net.request(node, header).await };
    let (send, mut recv) = opened.map_err(|error| io::Error::other(error.to_string()))?;
    if tokio::time::timeout(REPLY_TIMEOUT, recv.read_u8()).await?? != ACCEPTED {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "its agent is too old for upgrades from another host"));
    }
    Ok((send, recv))
}

async fn ask<T: DeserializeOwned>(net: &Net, node: NodeId, request: Request) -> io::Result<T> {
    let (_send, recv) = open(net, node, request).await?;
    let mut text = Vec::new();
    recv.take(MAX_ANSWER).read_to_end(&mut text).await?;
    serde_json::from_slice::<Result<T, String>>(&text)?.map_err(io::Error::other)
}

/// Opens the file that was uploaded to the coordinator.
pub(super) async fn fetch(net: &Net, coordinator: NodeId) -> io::Result<Source> {
    let (send, recv) = open(net, coordinator, Request::Fetch).await?;
    Ok(Box::new(tokio::io::join(recv, send)))
}

fn encode(result: Result<impl Serialize, UpgradeError>) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&result.map_err(|error| error.to_string()))?)
}

impl Upgrader {
    /// Asks any node about its binary.
    pub(crate) async fn status_of(&self, node: NodeId) -> io::Result<BinaryStatus> {
        if node == self.me {
            return self.status(self.me).await.map_err(io::Error::other);
        }
        ask(&self.net, node, Request::Status).await
    }

    /// Has any node carry out a step, with this node as the coordinator.
    pub(crate) async fn send_order(&self, node: NodeId, order: Order) -> io::Result<()> {
        if node == self.me {
            return self.carry_out(self.me, order).await.map_err(io::Error::other);
        }
        ask(&self.net, node, Request::Step(order)).await
    }

    /// Answers a peer on a new task.
    pub(crate) fn serve(self: Arc<Self>, peer: NodeId, request: Request, (mut send, mut recv): (SendHalf, RecvHalf)) {
        tokio::spawn(async move {
            if let Err(why) = self.answer(peer, request, &mut send).await {
                tracing::debug!(%peer, %why, "the answer to an upgrade request ended early");
            }
            // Wait for the peer: an idle connection is closed, which on a slow link would cut off the answer.
            let _peer_has_finished = tokio::time::timeout(LINGER, recv.read_u8()).await;
        });
    }

    async fn answer(&self, peer: NodeId, request: Request, send: &mut SendHalf) -> io::Result<()> {
        send.write_u8(ACCEPTED).await?;
        match request {
            Request::Status => send.write_all(&encode(self.status(peer).await)?).await?,
            Request::Step(order) => send.write_all(&encode(self.carry_out(peer, order).await)?).await?,
            Request::Fetch => {
                let file = tokio::fs::File::open(self.files.upload()).await?;
                tokio::io::copy_buf(&mut BufReader::with_capacity(PIECE, file), send).await?;
            }
        }
        send.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_wire_format_is_stable() {
        assert_eq!(Request::parse(br#"{"upgrade":"status"}"#), Some(Request::Status));
        assert_eq!(Request::parse(br#"{"upgrade":"fetch"}"#), Some(Request::Fetch));
        assert_eq!(Request::parse(br#""round-trips""#), None);
        let digest = Digest::of(b"");
        let text =
            format!(r#"{{"upgrade":{{"step":{{"step":"switch","digest":"{digest}","timeout_ms":9,"by":"ann"}}}}}}"#);
        let order = Order { step: Step::Switch, digest, timeout_ms: 9, by: "ann".to_owned() };
        assert_eq!(Request::parse(text.as_bytes()), Some(Request::Step(order)));
        assert_eq!(encode(Ok(())).unwrap(), br#"{"Ok":null}"#);
    }
}
