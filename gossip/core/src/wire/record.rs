//! The record format: `{envelope version, class, kind, key, stamp, HLC, payload}`.
//!
//! The class alone decides how a record merges. Nodes store, hash and forward the bytes exactly as the author wrote
//! them, so a node can carry records that it does not understand.
//!
//! A cluster has one record per replica, so a record caches only the fields that every merge, walk or lookup needs.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;

use once_cell::race::OnceBox;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec;
use super::key::Key;
use super::kind::Kind;
use super::stamp::{Context, Stamp};
use crate::canary::{Bug, planted};
use crate::hash::hash64;
use crate::hlc::Hlc;
use crate::id::{Actor, Generation, NodeId};
use crate::limits::{MAX_KEY, MAX_RECORD};
use crate::model::{AllocId, Allocation, NodeHeader};

/// The envelope version that this build writes.
pub(super) const ENVELOPE: u8 = 1;

/// Keys up to this length are hashed without an allocation.
const SHORT_KEY: usize = 192;

/// How records of one key merge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Class {
    /// Desired state: a multi-value register that keeps concurrent values and picks the winner by HLC.
    ManyWriters,
    /// Actual state: the node named in the key is the only writer; highest (generation, sequence) wins.
    OneWriter,
    /// Facts: of two with the same key, the greater by (HLC, bytes) wins. A record without payload retracts the fact.
    GrowOnly,
}

/// Identifies one register by class, kind and key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordId {
    /// How its records merge.
    pub class: Class,
    /// The kind of its records.
    pub kind: Kind,
    /// Its key within the class and kind.
    pub key: Key,
}

impl RecordId {
    /// A register of any kind. The table in `kind` gives each known kind a constructor.
    #[must_use]
    pub fn new(class: Class, kind: Kind, key: &[u8]) -> Self {
        Self { class, kind, key: Key::from(key) }
    }

    /// The node that this register is about, if it holds operator settings.
    #[must_use]
    pub fn orders_node(&self) -> Option<NodeId> {
        let is_orders = (self.class, self.kind) == (Class::ManyWriters, Kind::NODE_ORDERS) && self.key.len() == 16;
        self.key.first_chunk::<16>().filter(|_| is_orders).map(|id| NodeId(*id))
    }

    /// The node that an admission or a removal is about.
    #[must_use]
    pub fn roster_node(&self) -> Option<NodeId> {
        if self.class != Class::GrowOnly || !matches!(self.kind, Kind::ROSTER | Kind::REMOVAL) {
            return None;
        }
        self.key.first_chunk::<16>().map(|id| NodeId(*id))
    }

    /// The writer that a one-writer key names (its first 16 bytes).
    #[must_use]
    pub fn writer(&self) -> Option<NodeId> {
        if self.class != Class::OneWriter {
            return None;
        }
        self.key.first_chunk::<16>().map(|id| NodeId(*id))
    }

    /// The allocation that an allocation's key names.
    #[must_use]
    pub fn alloc_id(&self) -> Option<AllocId> {
        if self.kind != Kind::ALLOCATION || self.key.len() != 24 {
            return None;
        }
        self.key.last_chunk::<8>().map(|id| AllocId(u64::from_be_bytes(*id)))
    }

    /// The position of the register in the trie.
    #[must_use]
    pub fn hash(&self) -> u64 {
        if self.key.len() <= SHORT_KEY {
            hash64(codec::encode_small(self, &mut [0; SHORT_KEY + 16]))
        } else {
            hash64(&codec::encode(self))
        }
    }
}

impl fmt::Debug for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}:", self.class, self.kind.0)?;
        match core::str::from_utf8(&self.key) {
            Ok(text) if !text.chars().any(char::is_control) => f.write_str(text),
            _ => f.write_str(&crate::id::hex(&self.key)),
        }
    }
}

/// Why bytes are not a valid record. Their sender is faulty or has a newer version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordError {
    /// The record exceeds the size limit.
    TooLarge,
    /// This build cannot read the envelope.
    Unreadable,
    /// The stamp or the key is invalid for the record's class.
    Contradiction,
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLarge => "the record exceeds the size limit",
            Self::Unreadable => "the record's envelope cannot be read; its author is newer or faulty",
            Self::Contradiction => "the record's class and its stamp contradict each other",
        })
    }
}

impl core::error::Error for RecordError {}

/// One record: its bytes and its parsed envelope. Cheap to clone.
#[derive(Clone)]
pub struct Record(Arc<Parsed>);

struct Parsed {
    /// The id. Its key is a slice of the record's bytes, and owns them.
    id: RecordId,
    hlc: Hlc,
    /// The writer's generation and sequence number. Zero unless this is a one-writer record.
    sequence: (Generation, u64),
    /// The offset of the payload, which runs to the end of the bytes. `None` for a tombstone.
    payload_at: Option<u32>,
    hash: u64,
    position: u64,
    extra: OnceBox<Extra>,
}

/// Data that only some records have. It shares one box, so that it does not enlarge all other records.
enum Extra {
    /// The causal context of a many-writer record, which is set at construction, and its shared payload.
    Context(Box<Context>, OnceBox<Arc<dyn Any + Send + Sync>>),
    /// The payloads that every node reads repeatedly. They are decoded on first use.
    Header(Arc<NodeHeader>),
    Allocation(Arc<Allocation>),
    /// The record has another kind, no payload, or a payload that this build cannot read.
    None,
}

impl Extra {
    fn of(kind: Kind, payload: Option<&[u8]>) -> Self {
        let read = match (kind, payload) {
            (Kind::HEADER, Some(payload)) => decode_known_fields(payload).map(Self::Header),
            (Kind::ALLOCATION, Some(payload)) => decode_known_fields(payload).map(Self::Allocation),
            _ => None,
        };
        read.unwrap_or(Self::None)
    }
}

/// Decodes the fields of a payload that this build knows.
fn decode_known_fields<T: Serialize + DeserializeOwned>(payload: &[u8]) -> Option<Arc<T>> {
    let (value, _) = codec::decode_known(payload).ok()?;
    // Decoding a tail reads ahead, so only re-encoding the value shows whether the payload has more fields.
    let is_longer = |value: &T| codec::encode(value).len() < payload.len();
    (!planted(Bug::FieldsUnread) || !is_longer(&value)).then(|| Arc::new(value))
}

impl Parsed {
    /// The id's key must be a slice of the record's bytes. Both hashes are computed here once, because every merge,
    /// walk and lookup needs them.
    fn new(id: RecordId, stamp: Stamp, hlc: Hlc, payload_at: Option<usize>) -> Self {
        let (sequence, extra) = match stamp {
            Stamp::Context(context) => {
                (Default::default(), OnceBox::with_value(Box::new(Extra::Context(context, OnceBox::new()))))
            }
            Stamp::Sequence { generation, sequence } => ((generation, sequence), OnceBox::new()),
            Stamp::Fact { .. } => (Default::default(), OnceBox::new()),
        };
        let hash = hash64(id.key.source());
        let position = id.hash();
        let payload_at = payload_at.map(|at| u32::try_from(at).unwrap_or(u32::MAX));
        Self { id, hlc, sequence, payload_at, hash, position, extra }
    }
}

impl Record {
    /// Creates a record. `payload: None` makes a tombstone.
    #[must_use]
    pub fn write(id: RecordId, stamp: Stamp, hlc: Hlc, payload: Option<&[u8]>) -> Self {
        let mut bytes = codec::encode(&(ENVELOPE, &id));
        // The key is the last field of the id, and the payload the last field of the record.
        let key_at = bytes.len() - id.key.len();
        codec::append(&mut bytes, &(&stamp, hlc, payload.map(<[u8]>::len)));
        let payload_at = payload.map(|_| bytes.len());
        bytes.extend_from_slice(payload.unwrap_or_default());
        let key = Key::within(Arc::from(bytes), key_at, id.key.len());
        Self(Arc::new(Parsed::new(RecordId { key, ..id }, stamp, hlc, payload_at)))
    }

    /// Parses and validates the bytes of a record.
    ///
    /// # Errors
    /// [`RecordError`] if the bytes are not a valid record.
    pub fn read(bytes: &[u8]) -> Result<Self, RecordError> {
        if bytes.len() > MAX_RECORD {
            return Err(RecordError::TooLarge);
        }
        // Decode only the lengths of key and payload. Their bytes are not copied separately.
        let unreadable = |_| RecordError::Unreadable;
        let (head, rest) = codec::decode_known::<(u8, Class, Kind, u64)>(bytes).map_err(unreadable)?;
        let (version, class, kind, key_len) = head;
        let key_at = bytes.len() - rest.len();
        let key_len = usize::try_from(key_len).unwrap_or(usize::MAX);
        let rest = rest.get(key_len..).ok_or(RecordError::Unreadable)?;
        let (order, payload) = codec::decode_known::<(Stamp, Hlc, Option<u64>)>(rest).map_err(unreadable)?;
        let (stamp, hlc, payload_len) = order;
        if version != ENVELOPE || payload_len.unwrap_or(0) != payload.len() as u64 {
            return Err(RecordError::Unreadable);
        }
        let id = RecordId { class, kind, key: Key::within(Arc::from(bytes), key_at, key_len) };
        let fits = match (class, &stamp) {
            (Class::ManyWriters, Stamp::Context(context)) => {
                let Context { author, seen, .. } = &**context;
                seen.iter().any(|(actor, counter)| actor == author && *counter == hlc.0)
                    && seen.is_sorted_by(|a, b| a.0 < b.0)
            }
            (Class::OneWriter, Stamp::Sequence { .. }) => id.writer().is_some(),
            (Class::GrowOnly, Stamp::Fact { .. }) => true,
            _ => false,
        };
        if !fits || key_len > MAX_KEY {
            return Err(RecordError::Contradiction);
        }
        let payload_at = payload_len.map(|_| bytes.len() - payload.len());
        Ok(Self(Arc::new(Parsed::new(id, stamp, hlc, payload_at))))
    }

    /// Its bytes, as written.
    #[must_use]
    pub fn bytes(&self) -> &Arc<[u8]> {
        self.0.id.key.source()
    }

    /// The register it belongs to.
    #[must_use]
    pub fn id(&self) -> &RecordId {
        &self.0.id
    }

    /// The author and causal context of a many-writer record.
    #[must_use]
    pub fn context(&self) -> Option<&Context> {
        if let Some(Extra::Context(context, _)) = self.0.extra.get() { Some(context) } else { None }
    }

    /// The generation and sequence number of a one-writer record.
    #[must_use]
    pub fn sequence(&self) -> Option<(Generation, u64)> {
        (self.0.id.class == Class::OneWriter).then_some(self.0.sequence)
    }

    /// When it was written.
    #[must_use]
    pub fn hlc(&self) -> Hlc {
        self.0.hlc
    }

    /// Its payload; `None` for a tombstone.
    #[must_use]
    pub fn payload(&self) -> Option<&[u8]> {
        self.bytes().get(usize::try_from(self.0.payload_at?).ok()?..)
    }

    /// Decodes the payload and ignores fields that a later version appended. Returns `None` for a tombstone or an
    /// unreadable payload.
    #[must_use]
    pub fn read_as<T: DeserializeOwned>(&self) -> Option<T> {
        codec::decode_known(self.payload()?).ok().map(|(value, _)| value)
    }

    /// The payload of a many-writer record, decoded once. All simulated nodes that have the record share that value.
    #[must_use]
    pub fn read_shared<T: DeserializeOwned + Any + Send + Sync>(&self) -> Option<Arc<T>> {
        let Extra::Context(_, cache) = self.extra() else { return self.read_as().map(Arc::new) };
        if let Some(value) = cache.get() {
            return Arc::clone(value).downcast().ok();
        }
        let value: Arc<T> = Arc::new(self.read_as()?);
        cache.get_or_init(|| Box::new(Arc::<T>::clone(&value)));
        Some(value)
    }

    fn extra(&self) -> &Extra {
        self.0.extra.get_or_init(|| Box::new(Extra::of(self.0.id.kind, self.payload())))
    }

    /// The payload as a node header, decoded once and cached. `None` for another kind, a tombstone or an unreadable
    /// payload.
    #[must_use]
    pub fn header(&self) -> Option<&Arc<NodeHeader>> {
        if let Extra::Header(header) = self.extra() { Some(header) } else { None }
    }

    /// The payload as a node header. It uses the cache of [`Self::header`], but does not fill it.
    pub(crate) fn peek_header(&self) -> Option<Arc<NodeHeader>> {
        match self.0.extra.get() {
            Some(Extra::Header(header)) => Some(Arc::clone(header)),
            Some(Extra::Context(..) | Extra::Allocation(_) | Extra::None) => None,
            None => decode_known_fields(self.payload()?),
        }
    }

    /// The payload as an allocation, decoded once and cached. `None` for another kind, a tombstone or an unreadable
    /// payload.
    #[must_use]
    pub fn allocation(&self) -> Option<&Arc<Allocation>> {
        if let Extra::Allocation(allocation) = self.extra() { Some(allocation) } else { None }
    }

    /// True for an admission or a removal.
    #[must_use]
    pub fn is_roster_fact(&self) -> bool {
        self.0.id.class == Class::GrowOnly && matches!(self.0.id.kind, Kind::ROSTER | Kind::REMOVAL)
    }

    /// True for the fact that hours are settled.
    #[must_use]
    pub fn is_settled_fact(&self) -> bool {
        self.0.id.class == Class::GrowOnly && self.0.id.kind == Kind::SETTLED
    }

    /// The node and boot that wrote it.
    #[must_use]
    pub fn author(&self) -> Option<Actor> {
        let Parsed { id, sequence: (generation, _), .. } = &*self.0;
        match id.class {
            Class::ManyWriters => self.context().map(|context| context.author),
            Class::OneWriter => id.writer().map(|node| Actor { node, generation: *generation }),
            Class::GrowOnly => {
                // Decoded on each call, because it is rarely needed.
                let Ok((Stamp::Fact { author }, _)) = codec::decode_known(id.key.followed_by()) else { return None };
                Some(author)
            }
        }
    }

    /// The user or token that requested the write. Empty if there was none, or if this is not a many-writer record.
    #[must_use]
    pub fn requester(&self) -> &str {
        self.context().map_or("", |context| context.asker.as_str())
    }

    /// The hash of its bytes.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.0.hash
    }

    /// The position of its register in the trie, which is the hash of its id.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.0.position
    }

    /// Its key on disk: the register's id, plus the author's dot for a many-writer record, since each sibling is
    /// stored.
    #[must_use]
    pub fn slot(&self) -> Vec<u8> {
        match self.context() {
            Some(context) => codec::encode(&(&self.0.id, context.author, self.0.hlc)),
            None => codec::encode(&self.0.id),
        }
    }

    /// Parses the [`slot`](Self::slot) of a many-writer record into its register and stamp.
    #[must_use]
    pub fn parse_slot(slot: &[u8]) -> Option<(RecordId, Hlc)> {
        let ((id, _, hlc), _) = codec::decode_known::<(RecordId, Actor, Hlc)>(slot).ok()?;
        Some((id, hlc))
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Record {}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{:?}", self.0.id, self.0.hlc)?;
        if self.0.payload_at.is_none() { f.write_str("(gone)") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{NodeName, Platform, Requester, Resources};

    /// A separate copy of the key would make each record store its key twice.
    #[test]
    fn key_is_slice_of_record_bytes() {
        let long = [7; SHORT_KEY + 50];
        for key in [&b"shop/web"[..], &long] {
            let id = RecordId::new(Class::GrowOnly, Kind(700), key);
            let stamp = Stamp::Fact { author: Actor { node: NodeId([7; 16]), generation: Generation(3) } };
            let record = Record::write(id, stamp, Hlc(5), Some(b"x"));
            let bytes = record.bytes().as_ptr_range();
            assert!(bytes.contains(&record.id().key.as_ptr()));
        }
    }

    /// The size matters because each additional byte is multiplied by the number of records in the cluster.
    #[test]
    fn parsed_envelope_stays_small() {
        assert!(size_of::<Parsed>() <= 88, "{} bytes", size_of::<Parsed>());
    }

    #[test]
    fn author_and_stamp_round_trip_for_all_classes() {
        let author = Actor { node: NodeId([7; 16]), generation: Generation(3) };
        let context = Context { author, asker: Requester::new("ann"), seen: alloc::vec![(author, 5)], below: 2 };
        let generation = author.generation;
        let node = author.node;
        let stamps = [
            (RecordId::node_orders(node), Stamp::from(context.clone()), Some(&context), None),
            (RecordId::header(node), Stamp::Sequence { generation, sequence: 9 }, None, Some((generation, 9))),
            (RecordId::settled(), Stamp::Fact { author }, None, None),
        ];
        for (id, stamp, context, sequence) in stamps {
            for payload in [None, Some(&b""[..]), Some(&b"x"[..])] {
                let written = Record::write(id.clone(), stamp.clone(), Hlc(5), payload);
                let read = Record::read(written.bytes()).unwrap();
                for record in [written, read] {
                    assert_eq!((record.id(), record.hlc(), record.payload()), (&id, Hlc(5), payload));
                    assert_eq!(
                        (record.author(), record.context(), record.sequence()),
                        (Some(author), context, sequence)
                    );
                    assert_eq!(record.requester(), context.map_or("", |_| "ann"));
                }
            }
        }
    }

    /// An encoder may use more bytes for a number than needed. The record keeps these bytes and names the same
    /// register.
    #[test]
    fn overlong_encoding_of_kind_names_same_register() {
        let id = RecordId::header(NodeId([7; 16]));
        let stamp = Stamp::Sequence { generation: Generation(3), sequence: 4 };
        let short = Record::write(id.clone(), stamp, Hlc(5), Some(b"payload"));
        let bytes = [&short.bytes()[..2], &[251, 32, 0], &short.bytes()[3..]].concat();
        let long = Record::read(&bytes).unwrap();
        assert_eq!((long.id(), long.position(), long.payload()), (&id, short.position(), short.payload()));
        assert_eq!(long.bytes()[..], bytes);
    }

    #[test]
    fn peeking_at_header_does_not_cache_it() {
        let header = NodeHeader {
            service_address: [10, 0, 0, 1].into(),
            labels: Default::default(),
            allocatable: Resources::default(),
            platform: Platform { os: "linux".into(), arch: "amd64".into() },
            version: "0.1.0".into(),
            certificate: Default::default(),
            adopted: alloc::vec![AllocId(7)],
            ..NodeHeader::named(NodeName::new("n1").unwrap())
        };
        let stamp = Stamp::Sequence { generation: Generation(3), sequence: 4 };
        let record = Record::write(RecordId::header(NodeId([7; 16])), stamp, Hlc(5), Some(&codec::encode(&header)));
        assert_eq!(record.peek_header().as_deref(), Some(&header));
        assert!(record.0.extra.get().is_none(), "a peek caches nothing");
        let kept = record.header().unwrap();
        assert_eq!(**kept, header);
        assert!(record.peek_header().is_some_and(|again| Arc::ptr_eq(&again, kept)));
    }

    #[test]
    fn record_round_trips() {
        let record = Record::write(
            RecordId::header(NodeId([7; 16])),
            Stamp::Sequence { generation: Generation(3), sequence: 4 },
            Hlc(5),
            Some(b"payload"),
        );
        let again = Record::read(record.bytes());
        assert_eq!(again.as_ref(), Ok(&record));
        assert_eq!(again.map(|r| r.author()), Ok(Some(Actor { node: NodeId([7; 16]), generation: Generation(3) })));
    }

    #[test]
    fn truncated_record_is_refused() {
        let record = Record::write(
            RecordId::header(NodeId([7; 16])),
            Stamp::Sequence { generation: Generation(3), sequence: 4 },
            Hlc(5),
            Some(b"payload"),
        );
        for end in 0..record.bytes().len() {
            assert!(Record::read(&record.bytes()[..end]).is_err());
        }
    }

    #[test]
    fn class_and_stamp_must_agree() {
        let record = Record::write(
            RecordId::header(NodeId([7; 16])),
            Stamp::Fact { author: Actor { node: NodeId([7; 16]), generation: Generation(3) } },
            Hlc(5),
            Some(b"payload"),
        );
        assert_eq!(Record::read(record.bytes()), Err(RecordError::Contradiction));
    }
}
