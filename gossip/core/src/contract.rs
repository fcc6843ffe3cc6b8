//! The inputs and outputs of the gossip engine: one enum for each direction.
//!
//! The shell calls `handle` with one input, executes the outputs in order, then sleeps until `next_deadline`. Time must
//! not go backwards. A late or repeated deadline is harmless.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::SocketAddr;

use crate::hlc::Hlc;
use crate::id::{Actor, Generation, NodeId};
use crate::member::MemberTable;
use crate::model::RosterEntry;
use crate::state::State;
use crate::trust::Roster;
use crate::wire::Record;
use crate::wire::message::FrameContent;

/// Identifies a link: an authenticated, ordered, reliable connection to a peer. The shell never reuses an id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u64);

/// The number of a persist request. Requests are confirmed in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct PersistSeq(pub u64);

/// One change to the disk, which is a map from slot to bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PersistOp {
    /// Write a record under its slot (a slot names one sibling of one register; see `Record::slot`).
    Put(Record),
    /// Delete the record in a slot.
    Delete {
        /// The slot to delete.
        slot: Vec<u8>,
    },
}

impl PersistOp {
    /// The slot that changes.
    #[must_use]
    pub fn slot(&self) -> Vec<u8> {
        match self {
            Self::Put(record) => record.slot(),
            Self::Delete { slot } => slot.clone(),
        }
    }
}

/// An input from the shell to the engine.
#[derive(Clone, Debug)]
pub enum GossipInput {
    /// A SWIM packet that the shell has authenticated and decrypted.
    Packet {
        /// The sender, as proven by the packet's seal.
        from: NodeId,
        /// The decrypted content.
        bytes: Vec<u8>,
    },
    /// The peer's host reported that no process listens on the peer's port.
    Refused {
        /// The peer.
        node: NodeId,
    },
    /// A frame from a link.
    Frame {
        /// The link that carried the frame.
        link: LinkId,
        /// The frame, at most `MAX_FRAME` bytes.
        frame: Frame,
    },
    /// The link has sent queued bytes, so the engine may send that many more.
    Credit {
        /// The link that grants the credit.
        link: LinkId,
        /// The additional credit in bytes.
        bytes: u64,
    },
    /// A link is established. It starts with a credit of `INITIAL_CREDIT` bytes.
    LinkUp {
        /// The new link.
        link: LinkId,
        /// The authenticated peer.
        peer: NodeId,
        /// True if the peer dialled.
        inbound: bool,
    },
    /// A link closed, or a dial failed.
    LinkDown {
        /// The closed link; `None` if a dial failed.
        link: Option<LinkId>,
        /// The peer that was dialled or linked.
        peer: NodeId,
        /// A human-readable reason.
        reason: String,
    },
    /// The shell found a member at a new address.
    Located {
        /// The member.
        node: NodeId,
    },
    /// A member reports, over an authenticated connection, that this node was removed from the cluster.
    Expelled {
        /// The reporting member.
        by: NodeId,
    },
    /// Roster records that a member sent outside a link.
    Facts(Vec<Record>),
    /// The time of `next_deadline` has been reached.
    Deadline,
    /// Everything up to and including this request is on disk.
    Persisted(PersistSeq),
    /// The disk has no room. The shell keeps all requests and retries them until it can reply `Persisted`.
    DiskFull,
    /// The disk failed. The node must stop accepting writes and claiming replicas, report the error and exit.
    PersistFailed(String),
}

/// One message on a link. It is cheap to clone, because the same frame is sent on many links.
///
/// The network carries only the bytes. A frame built by a sender also keeps its decoded content, so a receiver in the
/// same process (in the simulator) does not have to decode it.
#[derive(Clone)]
pub struct Frame {
    bytes: Arc<[u8]>,
    decoded: Option<Arc<FrameContent>>,
}

impl Frame {
    pub(crate) fn new(bytes: Arc<[u8]>, decoded: FrameContent) -> Self {
        Self { bytes, decoded: Some(Arc::new(decoded)) }
    }

    /// The encoded frame.
    #[must_use]
    pub const fn bytes(&self) -> &Arc<[u8]> {
        &self.bytes
    }

    /// The decoded content, if the frame was built in this process.
    pub(crate) fn decoded(&self) -> Option<&FrameContent> {
        self.decoded.as_deref()
    }
}

impl From<Vec<u8>> for Frame {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes: Arc::from(bytes), decoded: None }
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes.fmt(f)
    }
}

/// The [`GossipOutput::Hangup`] reason for a removed peer. The shell must pass it on to the peer, where it becomes a
/// [`GossipInput::Expelled`].
pub const REMOVED: &str = "the peer was removed from the cluster";

/// Bytes that a new link may send before the first credit arrives.
pub const INITIAL_CREDIT: u64 = 1024 * 1024;

/// The priority of a frame. Earlier classes are sent first; a full queue drops later classes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FrameClass {
    /// Hellos and acknowledgements.
    Control,
    /// New records.
    Push,
    /// Anti-entropy and full copies.
    Sync,
}

/// An action that the shell must execute for the engine.
#[derive(Clone, Debug)]
pub enum GossipOutput {
    /// Seal and send a packet, at most `MAX_PACKET` bytes.
    Packet {
        /// The receiver. The shell knows its address.
        to: NodeId,
        /// The content to seal.
        bytes: Vec<u8>,
    },
    /// Send a frame.
    Frame {
        /// The link to send on.
        link: LinkId,
        /// The frame to send.
        frame: Frame,
        /// The frame's priority.
        class: FrameClass,
    },
    /// Establish a link. The shell replies with `LinkUp` or `LinkDown`.
    Dial {
        /// The peer to dial.
        peer: NodeId,
    },
    /// Close a link.
    Hangup {
        /// The link to close.
        link: LinkId,
        /// The reason, which appears in the peer's log.
        reason: &'static str,
    },
    /// Write these changes in one atomic commit, then reply `Persisted`. Commits may be grouped but not reordered.
    Persist {
        /// The request's number.
        seq: PersistSeq,
        /// The changes.
        ops: Vec<PersistOp>,
    },
    /// An event for the node core.
    Event(GossipEvent),
}

/// An event for the layer above gossip, the node core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GossipEvent {
    /// A register changed. Read the new value from the replicated state.
    Changed(crate::wire::RecordId),
    /// A member's state changed.
    Member {
        /// The member.
        node: NodeId,
        /// The new state.
        state: MemberState,
        /// The cause, shown in messages and events.
        reason: MemberReason,
    },
    /// This node's own writes are on its disk, and are visible to other nodes from this point.
    Durable {
        /// The persist request that carried them.
        seq: PersistSeq,
        /// The batch's timestamp; `None` for actual state.
        hlc: Option<Hlc>,
    },
    /// A peer has the batch on its disk.
    Stored {
        /// The batch.
        hlc: Hlc,
        /// The peer.
        by: NodeId,
    },
    /// A direct message from another member's node core.
    Direct {
        /// The sender, as proven by the packet's seal.
        from: NodeId,
        /// The payload, which gossip does not interpret.
        bytes: Vec<u8>,
    },
    /// The full copy or first sync after a join or boot is complete, or no peer was available.
    Synced {
        /// The peer that was used; `None` if no peer was available.
        with: Option<NodeId>,
    },
    /// A peer's admission, addresses or keys changed. The shell updates its table of addresses and keys.
    Peer(Box<PeerChange>),
    /// A member runs a version that is too old, and is refused. Reported once for each of its boots.
    TooOld {
        /// The member.
        node: NodeId,
        /// Its name and version.
        old: crate::engine::OldNode,
    },
    /// A message for the operator.
    Notice(Notice),
    /// This node's disk is stale: peers know a newer generation, or the cluster has forgotten this node. The replicated
    /// state has been deleted from the disk. The shell must store a generation above `newest` and restart.
    DiskIsStale {
        /// The newest generation of this node that a peer knows.
        newest: Generation,
    },
    /// The disk has stopped taking writes, or takes them again.
    DiskStall(Option<DiskStall>),
    /// The agent must exit at once with this message (failed disk, duplicate node, or no SWIM identity left).
    Fatal(String),
}

/// Why a disk takes no writes. It may recover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskStall {
    /// It has no room.
    Full,
    /// It does not answer.
    Hung,
}

/// A change to the shell's table of peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerChange {
    /// The peer was admitted, or its addresses changed.
    Admitted {
        /// The roster's entry.
        entry: RosterEntry,
        /// The peer's addresses, best first: those from its header, then those from its admission.
        addresses: Vec<SocketAddr>,
    },
    /// The peer was removed. Drop its links and cached keys at once.
    Removed {
        /// The peer.
        node: NodeId,
    },
    /// The peer was down for so long that the cluster forgot it. Drop its links and cached keys. It may still connect
    /// with its key, to learn that it was forgotten and to be readmitted once it has deleted its state.
    Forgotten {
        /// The peer.
        node: NodeId,
    },
}

crate::word_enum! {
    /// The state of a member, as seen by this node.
    #[derive(PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum MemberState {
        /// The member replies to probes.
        "alive" => Alive,
        /// The member does not reply, or its host refuses packets. It keeps its replicas, but DNS answers omit them.
        "suspect" => Suspect,
        /// The member is considered dead, and other nodes take over its replicas.
        "down" => Down,
        /// The member announced that it left.
        "left" => Left,
    }
}

/// Why a member's state changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberReason {
    /// The member joined or came back.
    Joined,
    /// The member refuted a suspicion.
    Refuted,
    /// The member replied neither to direct nor to indirect probes.
    Silence,
    /// The member's host reported that no process listens on its port.
    Refusal,
    /// Another member reported the change.
    Gossip,
    /// The member left on its own.
    Left,
    /// The member was down for too long.
    Forgotten,
    /// An operator removed the member.
    Removed,
}

/// A message for the operator, with a severity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The severity.
    pub level: NoticeLevel,
    /// One line of text. It never contains a secret.
    pub text: String,
}

crate::word_enum! {
    /// The severity of a notice.
    #[derive(PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum NoticeLevel {
        /// For information only.
        "info" => Info,
        /// An operator should check this.
        "warn" => Warn,
        /// Something does not work.
        "error" => Error,
    }
}

/// Initial state that many nodes in one process share, as in the simulator. Cloning is cheap, and unchanged data is
/// stored once. A real agent runs one node and does not use it.
#[derive(Clone, Debug)]
pub struct Base {
    state: State,
    roster: Roster,
    members: Option<MemberTable>,
}

impl Base {
    /// Creates a base from any node's state and from the members, with generations, that all nodes consider alive.
    #[must_use]
    pub fn new(state: State, alive: &[(NodeId, Generation)]) -> Self {
        let mut roster = Roster::default();
        roster.load(&state, drop);
        Self { state, roster, members: MemberTable::from_alive(alive) }
    }

    /// The table of live members.
    pub(crate) const fn members(&self) -> Option<&MemberTable> {
        self.members.as_ref()
    }

    /// The shared replicated state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the state and roster as owned by the given node and generation.
    pub(crate) fn for_actor(&self, me: Actor) -> (State, Roster) {
        (self.state.held_by(me), self.roster.clone())
    }
}

/// The data from which a node boots.
#[derive(Clone, Debug, Default)]
pub struct Boot {
    /// State shared with other nodes in this process. The shell already knows the peers in its roster.
    pub base: Option<Base>,
    /// All records on the disk, except those in the base.
    pub records: Vec<Record>,
    /// True if the disk had no record of an earlier generation (a first boot).
    pub first: bool,
    /// The generation of this boot. It is on disk before the node sends anything.
    pub generation: Generation,
    /// The members that the previous process of this boot considered alive when it handed over. Empty after any other
    /// start. If the list is not empty, the disk counts as synced and the node does not announce itself. A base has its
    /// own list of members.
    pub alive: Vec<(NodeId, Generation)>,
}

/// Outputs in the order in which they were produced. The buffer is reused between calls.
#[derive(Debug, Default)]
pub struct GossipOutputs {
    /// The actions to execute.
    pub list: Vec<GossipOutput>,
    /// The cost of this call, in units of about 1 µs on a fast core. The simulator converts it to virtual time.
    pub cost: u64,
}

impl GossipOutputs {
    /// Adds an output.
    pub fn push(&mut self, output: GossipOutput) {
        self.list.push(output);
    }

    /// Adds an event.
    pub fn event(&mut self, event: GossipEvent) {
        self.list.push(GossipOutput::Event(event));
    }
}
