//! The roster: admissions, removals and join tokens.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::NodeName;
use crate::id::NodeId;
use crate::time::Wall;

/// A join token's public id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TokenId(pub u64);

/// The payload of a roster record: a node was admitted. Grow-only; removal always wins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The admitted node.
    pub node: NodeId,
    /// Its name at admission.
    pub name: NodeName,
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// Its static X25519 key for sealed packets.
    pub seal_key: [u8; 32],
    /// Its addresses at admission.
    pub addresses: Vec<SocketAddr>,
    /// The node that admitted it; `None` for the first node.
    pub admitted_by: Option<NodeId>,
    /// The join token that it used; `None` for the first node.
    pub token: Option<TokenId>,
    /// When it was admitted.
    pub at: Wall,
}

/// How a node left the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RemovalKind {
    /// It left voluntarily.
    Left,
    /// It was down too long; its key may be admitted again.
    Forgotten,
    /// It was removed permanently.
    Revoked,
}

/// The payload of a removal record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Removal {
    /// The removed node.
    pub node: NodeId,
    /// How it left.
    pub kind: RemovalKind,
    /// The node that wrote the removal.
    pub by: NodeId,
    /// When it was removed.
    pub at: Wall,
    /// The join token that admitted it. The removal voids the admission, but the use still counts against the token.
    pub token: Option<TokenId>,
}

/// The value of a token's register. The secret itself is never replicated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// Its id.
    pub id: TokenId,
    /// SHA-256 of the secret.
    pub secret_hash: [u8; 32],
    /// The node that issued it.
    pub issuer: NodeId,
    /// A description from the token's creator.
    pub label: String,
    /// When it was created.
    pub created: Wall,
    /// When it expires.
    pub expires: Wall,
    /// How many nodes it may admit. `None` means unlimited.
    pub uses: Option<u32>,
}
