//! The registers of a deploy in its first wave.

use alloc::vec::Vec;

use super::{Class, Kind, RecordId};
use crate::id::NodeId;
use crate::model::{ServiceKey, StackName};

impl RecordId {
    /// A stack's deploy in its first wave.
    #[must_use]
    pub fn wave(name: &StackName) -> Self {
        Self::new(Class::ManyWriters, Kind::WAVE, name.as_str().as_bytes())
    }

    /// A service of a deploy in its first wave; the key is `stack/service`.
    #[must_use]
    pub fn staged(key: &ServiceKey) -> Self {
        Self::new(Class::ManyWriters, Kind::STAGED, alloc::format!("{key}").as_bytes())
    }

    /// A node's verdict on a stack's first wave; the key is the node id, then the stack's name.
    #[must_use]
    pub fn verdict(node: NodeId, stack: &StackName) -> Self {
        let mut key = Vec::from(node.0);
        key.extend_from_slice(stack.as_str().as_bytes());
        Self::new(Class::OneWriter, Kind::VERDICT, &key)
    }
}
