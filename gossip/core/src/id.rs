//! Ids of nodes, clusters and boots.
//!
//! This module has only newtypes. It does not generate ids, read a clock or draw randomness.

use alloc::string::String;
use core::cmp::Ordering;
use core::fmt;

use hex::FromHex as _;
use serde::{Deserialize, Serialize};

use crate::canary::{Bug, planted};
use crate::paged::PageKey;

/// A node's stable identity: the first 16 bytes of the SHA-256 of its public key (subject public key info).
///
/// The id stays the same when the node's address, name or generation changes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 16]);

impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PageKey for NodeId {
    #[inline]
    fn coordinate(&self) -> u64 {
        self.short()
    }
}

impl NodeId {
    /// The first 8 bytes, which is what the SWIM identity carries.
    #[must_use]
    pub fn short(self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    /// Parses 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        <[u8; 16]>::from_hex(text).ok().map(Self)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.short() >> 32)
    }
}

/// A cluster's id. `dunlin init` draws it at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The upper bound of the random offset in a new generation, in milliseconds. It is less than the time between two
/// boots, so comparing generations still detects a stale disk.
const MAX_JITTER_MS: u64 = 1 << 8;

/// Identifies one boot of a node: `max(previous + 1, wall clock)` plus a small random offset, as 48 bits of
/// milliseconds. The node persists it before it sends its first packet.
///
/// Records, actors and sealing keys carry the generation. Renewing the SWIM identity does not change it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl Generation {
    /// The largest value that 48 bits hold.
    pub const MAX: Self = Self((1 << 48) - 1);

    /// Computes the generation of the next boot from the one on disk, the wall clock in milliseconds and a random
    /// number.
    ///
    /// The wall clock distinguishes two boots that start from the same restored disk. If the clock is behind the disk's
    /// generation, or both boots start at the same moment, only the random number distinguishes them.
    #[must_use]
    pub fn next(on_disk: Option<Self>, wall_ms: u64, random: u64) -> Self {
        let after_disk = on_disk.map_or(0, |g| g.0.saturating_add(1));
        if let Some(reused) = on_disk.filter(|_| planted(Bug::GenerationReused)) {
            return reused;
        }
        Self(after_disk.max(wall_ms).saturating_add(random % MAX_JITTER_MS).min(Self::MAX.0))
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

/// The author of a desired record: a node in one of its generations.
///
/// Each boot is a new actor. So a crash, a stale disk or a re-created key never reuses an (actor, counter) pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Actor {
    /// The writing node.
    pub node: NodeId,
    /// The boot that wrote the record.
    pub generation: Generation,
}

/// Lower-case hexadecimal of any bytes.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn node_ids_sort_like_their_bytes(a in any::<[u8; 16]>(), place in 0_usize..16, byte in any::<u8>()) {
            let mut changed = a;
            changed[place] = byte;
            for b in [a, changed] {
                let one = NodeId(a);
                let other = NodeId(b);
                prop_assert_eq!(one.cmp(&other), a.cmp(&b));
                prop_assert_eq!([one < other, one <= other, one >= other], [a < b, a <= b, a >= b]);
            }
        }
    }

    #[test]
    fn hex_round_trips_and_rejects_signs() {
        let id = NodeId([0xab; 16]);
        assert_eq!(NodeId::parse(&id.to_string()), Some(id));
        assert_eq!(NodeId::parse("+babababababababababababababababab"), None);
        assert_eq!(NodeId::parse("ab"), None);
    }

    #[test]
    fn generation_never_decreases() {
        assert_eq!(Generation::next(Some(Generation(10)), 5, 0), Generation(11));
        assert_eq!(Generation::next(Some(Generation(10)), 50, 0), Generation(50));
        assert_eq!(Generation::next(None, 7, 9), Generation(16));
    }

    #[test]
    fn disk_restored_twice_at_same_moment_gets_different_generations() {
        for wall in [5, 1_001] {
            let boot = |chance| Generation::next(Some(Generation(1_000)), wall, chance);
            assert_ne!(boot(3), boot(4));
            assert!(boot(u64::MAX) < Generation(1_001 + MAX_JITTER_MS));
        }
    }
}
