//! The errors of a request.

use std::io;

use dunlin_gossip::id::NodeId;
use dunlin_transport::NetError;

/// Why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The transport cannot open a stream.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The peer neither accepted nor refused the request.
    #[error("node {node} did not answer: {source}")]
    Silent {
        /// The peer.
        node: NodeId,
        /// The timeout, or the stream's error.
        source: io::Error,
    },
    /// The peer refused the request for this reason.
    #[error("{0}")]
    Refused(String),
    /// The answer broke off or took too long.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The request or the answer is not the JSON of its type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}
