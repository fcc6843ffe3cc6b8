//! Stamps: the data that orders a record among the others of its register. The `state` module compares them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{Actor, Generation};
use crate::model::Requester;

/// Orders the records of one register. Each class has its own variant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Stamp {
    /// Many writers. Boxed, because these records are few and their size would otherwise enlarge all others.
    Context(Box<Context>),
    /// One writer: the generation and the sequence number.
    Sequence {
        /// The writer's generation.
        generation: Generation,
        /// Increases by one with each record of that generation.
        sequence: u64,
    },
    /// Grow-only: the author of the fact.
    Fact {
        /// The node and boot that wrote the fact.
        author: Actor,
    },
}

/// The causal context of a many-writer record: the author, and all dots of the register that it had seen.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Context {
    /// The node and boot that wrote the record.
    pub author: Actor,
    /// The user or token that requested the write. It does not affect the order.
    pub asker: Requester,
    /// The dots seen, including the record's own, sorted by actor. Each counter is an HLC.
    pub seen: Vec<(Actor, u64)>,
    /// The author had also seen all records of hours below this one, because these hours had settled.
    pub below: u64,
}

impl From<Context> for Stamp {
    fn from(context: Context) -> Self {
        Self::Context(Box::new(context))
    }
}
