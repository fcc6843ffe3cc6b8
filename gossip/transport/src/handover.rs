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
use crate::conn::{CloseReason, explain, is_unknown_error, proves_removal};
use crate::endpoint::{DIAL_TIMEOUT, Net};
use crate::error::NetError;
use crate::event::NetEvent;
use crate::join::{read_message, read_records, write_message, write_records};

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

/// The server side of a handover.
pub(crate) async fn serve(
    connection: &Connection,
    peer: NodeId,
    credentials: impl FnOnce() -> Option<Credentials>,
    decide: impl AsyncFnOnce(HandoverRequest),
) -> Result<(), String> {
    let exchange = async {
        let (mut send, mut recv) = connection.accept_bi().await.map_err(|e| explain(&e))?;
        let request = read_message(&mut recv).await?;
        // A newer version may append fields to the request and to the reply.
        let (version, _): (u16, _) = codec::decode_known(&request).map_err(|_| "a malformed request")?;
        if version < VERSION {
            return Err(format!("unsupported handover format {version}; expected {VERSION}"));
        }
        let (reply, decision) = oneshot::channel();
        decide(HandoverRequest { peer, reply }).await;
        let facts = decision.await.map_err(|_| "the agent is busy")?;
        let credentials = credentials().ok_or("the node was removed during the handover")?;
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
        send.finish().map_err(|e| e.to_string())?;
        // The other side closes once it has read everything.
        connection.closed().await;
        Ok(())
    };
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| Err("a handover took too long".into()))
}

/// The client side of a handover.
async fn fetch(connection: &Connection, by: NodeId) -> Result<HandoverReply, String> {
    let exchange = async {
        let (mut send, mut recv) = connection.open_bi().await.map_err(|e| explain(&e))?;
        write_message(&mut send, &codec::encode(&VERSION)).await?;
        let malformed = |_| "its answer is malformed; it may be of a newer version".to_owned();
        let answer = read_message(&mut recv).await?;
        let (head, _): (Head, _) = codec::decode_known(&answer).map_err(malformed)?;
        let key = Zeroizing::new(head.authority_key);
        let facts = read_records(&mut recv, head.facts).await?;
        let authority = Authority::from_parts(&head.authority, &key).map_err(|e| e.to_string())?;
        Ok(HandoverReply { by, authority, previous: head.previous, facts })
    };
    let result = tokio::time::timeout(TIMEOUT, exchange).await;
    let result = result.unwrap_or_else(|_| Err("a handover took too long".into()));
    result.map_err(|why| connection.close_reason().as_ref().map_or(why, explain))
}

impl Net {
    /// Requests the current CA from a member.
    ///
    /// # Errors
    /// [`NetError`] if the member is unknown or does not reply.
    pub async fn request_authority(&self, peer: NodeId) -> Result<HandoverReply, NetError> {
        let inner = &self.inner;
        let addresses = inner.book.dial_addresses(peer).ok_or(NetError::UnknownPeer(peer))?;
        let mut reasons = Vec::new();
        for address in addresses {
            let handed = match inner.connect_as(&inner.handover_client, peer, address, DIAL_TIMEOUT).await {
                Ok(connection) => {
                    let handed = fetch(&connection, peer).await;
                    let end = connection.close_reason();
                    if end.as_ref().is_some_and(is_unknown_error) {
                        inner.send_vouchers(peer, address);
                    }
                    // After a CA rotation, only this connection can report that this node was removed. The report is
                    // trusted because the peer has proved that it holds its admitted key.
                    if end.is_some_and(|end| proves_removal(&connection, &end)) {
                        inner.emit(NetEvent::Expelled { by: peer }).await;
                    }
                    CloseReason::Idle.close(&connection, "done");
                    handed
                }
                Err(why) => Err(why),
            };
            match handed {
                Ok(handed) => return Ok(handed),
                Err(why) => reasons.push(format!("{address}: {why}")),
            }
        }
        Err(NetError::Unreachable { node: peer, why: reasons.join(", ") })
    }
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
