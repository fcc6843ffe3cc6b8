//! The anti-entropy walk. Two nodes find the records in which their states differ, at a cost proportional to the
//! difference.
//!
//! Both sides are stateless between messages. One sends the hashes of its 16 top subtrees. For each subtree that
//! differs, the other replies with the 16 hashes one level below, until so few leaves remain that listing them is
//! cheaper. The receiver of a list pushes the records that the sender lacks and requests those that it lacks itself. If
//! the two have different records in one register, both push, and the merge resolves it.
//!
//! The walk does not trust a peer's numbers. It skips invalid prefixes, and bounds a reply by its budget and by
//! [`MAX_SUBTREES`]. A truncated walk always omits the same subtrees, so the initiator continues with smaller
//! [parts](Part).

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::State;
use super::trie::{FAN_OUT, MAX_DEPTH, Trie, child_prefix};
use crate::wire::Record;

/// Subtrees with at most this many leaves are listed. A guess: a list costs 16 bytes per leaf, a level 128 bytes.
pub const LIST_AT_MOST: usize = 16;
/// Most subtrees that one reply descends into.
pub const MAX_SUBTREES: usize = 256;
/// Most leaves that one message lists or requests.
pub const MAX_LISTED: usize = 4_096;
/// The depth of the smallest [parts](Part). There are 256 of them.
const SMALLEST: u8 = 2;

/// The hashes of the 16 children of a prefix. They have a fixed width, because a varint of a hash would be longer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subtree {
    prefix: u64,
    depth: u8,
    hashes: [[u8; 8]; FAN_OUT],
}

/// One leaf: its position and its hash.
type Leaf = ([u8; 8], [u8; 8]);

/// One message of a walk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Walk {
    /// The sender's hashes of these subtrees, for the receiver to compare.
    Hashes(Vec<Subtree>),
    /// All of the sender's leaves under a prefix.
    Leaves {
        /// The prefix.
        prefix: u64,
        /// The length of the prefix in nibbles.
        depth: u8,
        /// The position and hash of each leaf.
        leaves: Vec<Leaf>,
    },
    /// The sender requests the records at these positions.
    Want(Vec<[u8; 8]>),
}

/// A range of positions that a walk can cover: all positions with a common prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    prefix: u64,
    depth: u8,
}

impl Part {
    /// All positions.
    pub const ALL: Self = Self { prefix: 0, depth: 0 };

    /// Splits this part into the smaller parts to walk after its walk was truncated. A smallest part yields none.
    pub fn split(self) -> impl Iterator<Item = Self> {
        let depth = self.depth + 1;
        let below = (0..16).filter_map(move |child| child_prefix(self.prefix, self.depth, child));
        below.map(move |prefix| Self { prefix, depth }).filter(|part| part.depth <= SMALLEST)
    }
}

/// The reply to a walk message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalkReply {
    /// The messages to send back.
    pub messages: Vec<Walk>,
    /// Records that the peer lacks. The caller sends them in ordinary record frames.
    pub push: Vec<Record>,
}

/// The first message of a walk over the whole state.
#[must_use]
pub fn start(state: &State) -> Walk {
    start_part(state, Part::ALL)
}

/// The first message of a walk over a part.
#[must_use]
pub fn start_part(state: &State, part: Part) -> Walk {
    Walk::Hashes(Vec::from([subtree(&state.trie, part.prefix, part.depth)]))
}

/// True for the first step of a walk over the whole state.
#[must_use]
pub fn is_start(step: &[Walk]) -> bool {
    matches!(step, [Walk::Hashes(subtrees)] if subtrees.iter().any(|subtree| subtree.depth == 0))
}

/// Counts the subtrees that a step covers, by hashes or by leaf lists. A step with [`MAX_SUBTREES`] may be truncated.
#[must_use]
pub fn count_subtrees(step: &[Walk]) -> usize {
    let subtrees = |message: &Walk| match message {
        Walk::Hashes(subtrees) => subtrees.len(),
        Walk::Leaves { .. } => 1,
        Walk::Want(_) => 0,
    };
    step.iter().map(subtrees).sum()
}

/// Computes the reply to a peer's message. `budget` bounds the bytes of pushed records. Records that are `fresh` are
/// not pushed, because they are probably in flight to the peer already.
pub fn step(state: &State, peer: &Walk, budget: usize, fresh: &dyn Fn(&Record) -> bool) -> WalkReply {
    let mut answer = ReplyBuilder {
        trie: &state.trie,
        budget,
        fresh,
        below: Vec::new(),
        want: Vec::new(),
        reply: WalkReply::default(),
    };
    match peer {
        Walk::Hashes(subtrees) => subtrees.iter().take(MAX_SUBTREES).for_each(|theirs| answer.compare(theirs)),
        Walk::Leaves { prefix, depth, leaves } => answer.match_leaves(*prefix, *depth, leaves),
        Walk::Want(positions) => {
            for position in positions.iter().take(MAX_LISTED) {
                answer.push(answer.trie.at(u64::from_be_bytes(*position)));
            }
        }
    }
    answer.finish()
}

fn subtree(trie: &Trie, prefix: u64, depth: u8) -> Subtree {
    Subtree { prefix, depth, hashes: trie.children_hashes(prefix, depth).map(u64::to_be_bytes) }
}

struct ReplyBuilder<'a> {
    trie: &'a Trie,
    budget: usize,
    fresh: &'a dyn Fn(&Record) -> bool,
    below: Vec<Subtree>,
    want: Vec<[u8; 8]>,
    reply: WalkReply,
}

impl<'a> ReplyBuilder<'a> {
    fn compare(&mut self, theirs: &Subtree) {
        let ours = self.trie.children_hashes(theirs.prefix, theirs.depth);
        for (child, (ours, theirs_hash)) in (0_u8..).zip(ours.into_iter().zip(theirs.hashes)) {
            let theirs_hash = u64::from_be_bytes(theirs_hash);
            let Some(prefix) = child_prefix(theirs.prefix, theirs.depth, child) else { continue };
            let depth = theirs.depth + 1;
            if ours == theirs_hash {
                continue;
            }
            if theirs_hash == 0 {
                self.push_all(prefix, depth);
            } else if depth == MAX_DEPTH || self.trie.count_at(prefix, depth) <= LIST_AT_MOST {
                self.list(prefix, depth);
            } else if self.below.len() < MAX_SUBTREES {
                self.below.push(subtree(self.trie, prefix, depth));
            }
        }
    }

    fn list(&mut self, prefix: u64, depth: u8) {
        if self.reply.messages.len() < MAX_SUBTREES {
            let bytes = |(position, hash, _): (u64, u64, _)| (position.to_be_bytes(), hash.to_be_bytes());
            let leaves = self.trie.leaves(prefix, depth).map(bytes).collect();
            self.reply.messages.push(Walk::Leaves { prefix, depth, leaves });
        }
    }

    fn match_leaves(&mut self, prefix: u64, depth: u8, theirs: &[Leaf]) {
        if depth > MAX_DEPTH || theirs.len() > MAX_LISTED || !theirs.is_sorted() {
            return;
        }
        let trie = self.trie;
        for (position, hash, records) in trie.leaves(prefix, depth) {
            match theirs.binary_search_by_key(&position.to_be_bytes(), |leaf| leaf.0) {
                Ok(at) if theirs.get(at).is_some_and(|leaf| leaf.1 == hash.to_be_bytes()) => {}
                Ok(_) | Err(_) => self.push(records),
            }
            if self.budget == 0 {
                break;
            }
        }
        for (position, hash) in theirs {
            let ours = trie.hash_at(u64::from_be_bytes(*position), MAX_DEPTH);
            if ours.to_be_bytes() != *hash {
                self.want.push(*position);
            }
        }
    }

    fn push_all(&mut self, prefix: u64, depth: u8) {
        let trie = self.trie;
        for (_, _, records) in trie.leaves(prefix, depth) {
            if self.budget == 0 {
                return;
            }
            self.push(records);
        }
    }

    /// Pushes records until the budget is used up. The last record may exceed it, so that large ones are sent too.
    fn push(&mut self, records: &'a [Record]) {
        for record in records {
            if self.budget == 0 {
                return;
            }
            if !(self.fresh)(record) {
                self.budget = self.budget.saturating_sub(record.bytes().len());
                self.reply.push.push(record.clone());
            }
        }
    }

    fn finish(mut self) -> WalkReply {
        if !self.below.is_empty() {
            self.reply.messages.push(Walk::Hashes(self.below));
        }
        if !self.want.is_empty() {
            self.reply.messages.push(Walk::Want(self.want));
        }
        self.reply
    }
}
