//! All limits on memory, queues, datagrams and keys. The compiler checks the relations between them.

use crate::time::Duration;

/// Largest UDP payload that leaves a node, sealing included (fits the smallest IPv6 path and most tunnels).
pub const MAX_DATAGRAM: usize = 1_200;
/// Header and tag that sealing adds: first byte, key id (8), generation (8), counter (8), tag (16); rounded up.
pub const SEAL_OVERHEAD: usize = 48;
/// Largest packet that the core may send, before sealing.
pub const MAX_PACKET: usize = MAX_DATAGRAM - SEAL_OVERHEAD;
/// Largest message that the layer above gossip may send in one packet.
pub const MAX_WORD: usize = MAX_PACKET - 64;
/// Largest frame on a link, header included.
pub const MAX_FRAME: usize = 256 * 1024;
/// Largest record, envelope included.
pub const MAX_RECORD: usize = 128 * 1024;
/// Largest service specification, including its texts and files. The margin leaves room for the rest of its record.
pub const MAX_SPEC: usize = 96 * 1024;
/// Largest record key.
pub const MAX_KEY: usize = 512;
/// Longest path of a host folder that is pinned to a node like a volume. The path is the key of its home record.
pub const MAX_FOLDER: usize = 500;
/// Largest record that may be piggybacked on SWIM packets ("urgent and small").
pub const MAX_RIDER: usize = 600;
/// Most concurrent values in one register. Beyond that, every node drops the same oldest values by HLC.
pub const MAX_SIBLINGS: usize = 16;
/// Most values in one batch. Deletions do not count.
pub const MAX_BATCH: usize = 5 * MAX_SERVICES;
/// Most bytes queued for one link. Beyond that, frames of the lowest class are dropped; anti-entropy repairs the loss.
pub const MAX_LINK_QUEUE: usize = 4 * 1024 * 1024;
/// Bytes of desired state that a node may write per second, on average.
pub const WRITE_RATE: u64 = 128 * 1024;
/// The burst allowance of [`WRITE_RATE`], as time at that rate. It allows half a megabyte at once.
pub const WRITE_AHEAD: Duration = Duration::from_secs(4);
/// How far an observed stamp may move the local clock ahead of the wall clock. Also the most clock skew at which a node
/// accepts writes.
pub const MAX_CLOCK_AHEAD: Duration = Duration::from_secs(300);
/// Longest name of a stack, service or node.
pub const MAX_NAME: usize = 63;
/// Most replicas of one service.
pub const MAX_REPLICAS: u32 = 10_000;
/// Most services in one stack.
pub const MAX_SERVICES: usize = 1_000;

const _: () = assert!(MAX_RIDER < MAX_PACKET);
const _: () = assert!(MAX_RECORD + 1_024 < MAX_FRAME);
const _: () = assert!(MAX_SPEC < MAX_RECORD && MAX_FOLDER < MAX_KEY);
const _: () = assert!(MAX_FRAME < MAX_LINK_QUEUE);
// A deploy writes one manifest, and for each service its value, its rollout and two revisions to roll back to.
const _: () = assert!(4 * MAX_SERVICES < MAX_BATCH);
