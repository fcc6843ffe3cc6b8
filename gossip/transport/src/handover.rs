//! CA handover: a member fetches the current CA from another member over a dedicated connection.
//!
//! Each side identifies the other by the key that the roster admits, and does not verify the certificate. A node needs
//! a handover exactly when its certificate has expired or is from a retired CA, or when it does not know the peer's CA.
//! Until the handover is done, its peer accepts no other request from it. The reply includes the removal records, so
//! that the receiver does not pass the CA on to a removed node.

use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::codec;
use quinn::Connection;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use zeroize::{Zeroize as _, Zeroizing};

use crate::authority::{Authority, Credentials};
use crate::keys::KeyError;
use crate::message::{
    StreamError, accept_stream, finish, open_stream, prefer_close_reason, read_message, read_records, write_message,
    write_records,
};

/// Timeout of the whole exchange.
const TIMEOUT: Duration = Duration::from_secs(10);
const VERSION: u16 = 1;

#[derive(Serialize, Deserialize)]
struct Head {
    version: u16,
    authority: Vec<u8>,
    authority_key: Vec<u8>,
    previous: Vec<Arc<[u8]>>,
    facts: u32,
}

/// A member's request for the current CA. Dropping it refuses the request.
#[derive(Debug)]
pub struct HandoverRequest {
    /// The requesting member.
    pub peer: NodeId,
    reply: oneshot::Sender<Vec<Vec<u8>>>,
}

impl HandoverRequest {
    /// Sends the CA together with `facts`, the encoded removal records.
    pub fn answer(self, facts: Vec<Vec<u8>>) {
        // The requester may have disconnected.
        let _gone = self.reply.send(facts);
    }
}

/// A member's reply to a request for the current CA.
#[derive(Clone, Debug)]
pub struct HandoverReply {
    /// The member that replied.
    pub by: NodeId,
    /// That member's current CA.
    pub authority: Authority,
    /// The previous CAs that the member still trusts.
    pub previous: Vec<Arc<[u8]>>,
    /// The encoded removal records. Apply them before using the CA.
    pub facts: Vec<Vec<u8>>,
}

/// Why a handover failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("a malformed request")]
    MalformedRequest,
    #[error("its answer is malformed; it may be of a newer version")]
    MalformedAnswer,
    #[error("unsupported handover format {0}; expected {VERSION}")]
    Version(u16),
    #[error("the agent is busy")]
    Busy,
    #[error("the node was removed during the handover")]
    Removed,
    #[error("a handover took too long")]
    TimedOut,
}

/// The server side of a handover.
pub(crate) async fn serve(
    connection: &Connection,
    peer: NodeId,
    credentials: impl FnOnce() -> Option<Credentials>,
    decide: impl AsyncFnOnce(HandoverRequest),
) -> Result<(), HandoverError> {
    let exchange = async {
        let (mut send, mut recv) = accept_stream(connection).await?;
        let request = read_message(&mut recv).await?;
        // A newer version may append fields to the request and to the reply.
        let (version, _): (u16, _) = codec::decode_known(&request).map_err(|_| HandoverError::MalformedRequest)?;
        if version < VERSION {
            return Err(HandoverError::Version(version));
        }
        let (reply, decision) = oneshot::channel();
        decide(HandoverRequest { peer, reply }).await;
        let facts = decision.await.map_err(|_| HandoverError::Busy)?;
        let credentials = credentials().ok_or(HandoverError::Removed)?;
        let mut head = Head {
            version: VERSION,
            authority: credentials.authority.certificate().to_vec(),
            authority_key: credentials.authority.key_der().to_vec(),
            previous: credentials.previous,
            facts: u32::try_from(facts.len()).unwrap_or(u32::MAX),
        };
        let bytes = Zeroizing::new(codec::encode(&head));
        head.authority_key.zeroize();
        write_message(&mut send, &bytes).await?;
        write_records(&mut send, &facts).await?;
        finish(&mut send, connection).await?;
        Ok(())
    };
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or(Err(HandoverError::TimedOut))
}

/// The client side of a handover.
pub(crate) async fn fetch(connection: &Connection, by: NodeId) -> Result<HandoverReply, HandoverError> {
    let exchange = async {
        let (mut send, mut recv) = open_stream(connection).await?;
        write_message(&mut send, &codec::encode(&VERSION)).await?;
        let answer = read_message(&mut recv).await?;
        let (head, _): (Head, _) = codec::decode_known(&answer).map_err(|_| HandoverError::MalformedAnswer)?;
        let key = Zeroizing::new(head.authority_key);
        let facts = read_records(&mut recv, head.facts).await?;
        let authority = Authority::from_parts(&head.authority, &key)?;
        Ok(HandoverReply { by, authority, previous: head.previous, facts })
    };
    let result = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or(Err(HandoverError::TimedOut));
    result.map_err(|why| prefer_close_reason(connection, why))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::hex;

    use super::*;

    #[test]
    fn handover_wire_format_is_stable() {
        assert_eq!(codec::encode(&VERSION), [1]);
        let previous = vec![Arc::from([4, 5])];
        let head = Head { version: VERSION, authority: vec![1, 2], authority_key: vec![3], previous, facts: 300 };
        assert_eq!(hex(&codec::encode(&head)), "01020102010301020405fb2c01");
    }
}
