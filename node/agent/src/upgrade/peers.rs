//! The requests between a coordinator and the nodes that it upgrades.
//!
//! The two ends are different builds by design, so this format can only grow.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{BinaryStatus, Step};
use dunlin_gossip::id::NodeId;
use dunlin_images::Digest;
use dunlin_peer::{Endpoint, Incoming, PeerError, Stream};
use dunlin_transport::{Net, SendHalf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::files::PIECE;
use super::{Source, UpgradeError, Upgrader};

/// How long a stream stays open after its answer, unless the other agent closes it.
const LINGER: Duration = Duration::from_secs(60);
/// The longest JSON answer.
const MAX_ANSWER: u64 = 64 << 10;

/// The answer is a JSON result, or the bytes of the binary.
pub(crate) const UPGRADE: Endpoint<Request> =
    Endpoint::new("upgrade").transfer_if(|request| *request == Request::Fetch);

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

async fn open(net: &Net, node: NodeId, request: Request) -> io::Result<Stream> {
    UPGRADE.open(net, node, &request).await.map_err(|error| match error {
        PeerError::Silent { source, .. } => source,
        PeerError::Refused(_) | PeerError::Net(_) | PeerError::Io(_) | PeerError::Json(_) => {
            io::Error::other(error.to_string())
        }
    })
}

async fn ask<T: DeserializeOwned>(net: &Net, node: NodeId, request: Request) -> io::Result<T> {
    let answer: Result<T, String> = open(net, node, request).await?.read_json(MAX_ANSWER).await?;
    answer.map_err(io::Error::other)
}

/// Opens the file that was uploaded to the coordinator.
pub(super) async fn fetch(net: &Net, coordinator: NodeId) -> io::Result<Source> {
    let stream = open(net, coordinator, Request::Fetch).await?;
    Ok(Box::new(tokio::io::join(stream.recv, stream.send)))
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

    /// Answers a peer.
    pub(crate) async fn serve(self: Arc<Self>, request: Request, incoming: Incoming) -> io::Result<()> {
        let peer = incoming.peer;
        let mut stream = incoming.accept().await?;
        let answered = self.answer(peer, request, &mut stream.send).await;
        // Wait for the peer: an idle connection is closed, which on a slow link would cut off the answer.
        let _peer_has_finished = tokio::time::timeout(LINGER, stream.recv.read_u8()).await;
        answered
    }

    async fn answer(&self, peer: NodeId, request: Request, send: &mut SendHalf) -> io::Result<()> {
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
    fn result_has_its_released_bytes() {
        assert_eq!(encode(Ok(())).unwrap(), br#"{"Ok":null}"#);
        let busy = br#"{"Err":"its agent is busy with another upgrade; retry when that has ended"}"#;
        assert_eq!(encode(Err::<(), _>(UpgradeError::Busy)).unwrap(), busy);
    }
}
