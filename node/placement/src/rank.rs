//! Weighted rendezvous hashing (Thaler and Ravishankar, 1998; weights after Schindelhauer and Schomaker, 2005).
//!
//! Each (node, replica) pair gets `-log2(u) / weight` for a hash `u`; smaller is better. Integers only: two platforms
//! must never rank two nodes differently. The hash covers the node's id and the replica's key, never the specification
//! or the generation, so that an edit or a restart reshuffles nothing.

use core::fmt::{self, Write};

use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, Resources, ServiceKey};

/// A node's rank in a replica's rendezvous order; smaller goes first. Ties are very rare, and the node id breaks them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rank(pub u64);

/// The node's input to the pair hash. It is worth caching.
#[must_use]
pub fn node_hash(node: NodeId) -> u64 {
    hash64(&node.0)
}

/// The replica's input to the pair hash. It is worth caching.
#[must_use]
pub fn replica_hash(replica: &ReplicaKey) -> u64 {
    let ReplicaKey { service: ServiceKey { stack, service }, slot } = replica;
    let mut text = TextBuffer { bytes: [0; MAX_NAME_BYTES], len: 0 };
    // This builds the same text as `{replica}`, in half the time.
    let mut name = [stack.as_str(), "/", service.as_str(), "."].into_iter();
    match name.try_for_each(|part| text.write_str(part)).and_then(|()| write!(text, "{slot}")) {
        Ok(()) => hash64(text.bytes.get(..text.len).unwrap_or_default()),
        Err(fmt::Error) => hash64(alloc::format!("{replica}").as_bytes()),
    }
}

/// The buffer size for a replica's name: stack, service and slot.
const MAX_NAME_BYTES: usize = 192;

/// A text buffer on the stack.
struct TextBuffer {
    bytes: [u8; MAX_NAME_BYTES],
    len: usize,
}

impl Write for TextBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let place = self.bytes.get_mut(self.len..self.len + text.len()).ok_or(fmt::Error)?;
        place.copy_from_slice(text.as_bytes());
        self.len += text.len();
        Ok(())
    }
}

/// The hash of a replica and a node. The top bits are the [`hash_prefix`]; the rest come from one 128-bit product.
///
/// Every decision needs one hash per node, but for most nodes the prefix alone shows that the hash is too low. A CPU
/// computes eight prefixes at a time. Both inputs are well-mixed hashes already.
#[inline]
pub(super) fn pair_hash(replica_hash: u64, node_hash: u64) -> u64 {
    let product = u128::from(replica_hash) * u128::from(node_hash);
    #[allow(clippy::cast_possible_truncation, reason = "only the low half is wanted")]
    let low = product as u64;
    let rest = (product >> 64) as u64 ^ low;
    u64::from(hash_prefix(prefix_parts(replica_hash), prefix_parts(node_hash))) << (64 - PREFIX_BITS)
        | rest >> PREFIX_BITS
}

/// The number of bits in a hash prefix.
pub(super) const PREFIX_BITS: u32 = 16;

/// The parts of a hash from which the prefix is computed.
#[inline]
pub(super) const fn prefix_parts(hash: u64) -> [u16; 3] {
    let [_, _, a, b, c, d, e, f] = hash.to_le_bytes();
    [u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]), u16::from_le_bytes([e, f])]
}

/// The top bits of a pair hash. The two halves of a 16-bit product are combined; that alone is biased, so a third part
/// of each input is mixed in to make the result uniform.
#[inline]
pub(super) const fn hash_prefix(replica: [u16; 3], node: [u16; 3]) -> u16 {
    let [a, b, c] = replica;
    let [d, e, f] = node;
    let one = b ^ e;
    let other = c ^ f;
    // Two 16-bit multiplications vectorize well. One wide multiplication would be slower.
    let high = (one as u32 * other as u32) >> 16;
    #[allow(clippy::cast_possible_truncation, reason = "the shift leaves 16 bits")]
    let high = high as u16;
    high ^ one.wrapping_mul(other) ^ a ^ d
}

/// This many GiB of memory weigh as much as one CPU.
pub const CPU_GIB: u64 = 4;

/// A node's weight: its size, a CPU counting as much as [`CPU_GIB`] of memory.
#[must_use]
pub fn weight(allocatable: &Resources) -> u64 {
    (allocatable.cpu_milli + allocatable.memory_bytes / (CPU_GIB << 20)).max(1)
}

/// The rank of a node for a replica.
#[must_use]
pub fn rank(replica_hash: u64, node_hash: u64, weight: u64) -> Rank {
    rank_of(pair_hash(replica_hash, node_hash), weight)
}

/// The rank for a pair hash and a node weight.
pub(super) fn rank_of(hash: u64, weight: u64) -> Rank {
    // At most 64 in units of 2^-32, hence below 2^62 after the shift.
    Rank((neg_log2(hash) << 24) / weight.max(1))
}

/// The lowest hash whose rank is better than `rank`; all higher hashes are better too. If no hash is better, it returns
/// the highest one, which costs the caller one needless comparison.
pub(super) fn first_below(rank: Rank, weight: u64) -> u64 {
    // A rank is better if the logarithm is below `rank * weight / 2^24`, rounded up.
    let bound = (u128::from(rank.0) * u128::from(weight.max(1))).div_ceil(1 << 24);
    match u64::try_from(bound) {
        Ok(0) => u64::MAX,
        Ok(bound) if bound <= 64 << FRACTION => least_within(bound - 1),
        Ok(_) | Err(_) => 0,
    }
}

/// The lowest hash whose [`neg_log2`] is at most `most`. It inverts the table lookup.
fn least_within(most: u64) -> u64 {
    // Each leading zero adds one whole unit to the logarithm.
    let zeros = most.div_ceil(1 << FRACTION);
    let Some(shift) = zeros.checked_sub(1) else { return u64::MAX };
    let fraction = (zeros << FRACTION) - most;
    let index = TABLE.partition_point(|low| *low <= fraction) - 1;
    let low = TABLE.get(index).copied().unwrap_or(0);
    let high = TABLE.get(index + 1).copied().unwrap_or(low + 1);
    let rest = ((fraction - low) << FRACTION).div_ceil(high - low);
    // Rebuild the number with its top bit at 2^64, then shift the leading zeros back in, rounding up.
    let mantissa = (u128::from(index as u64) << (64 - INDEX_BITS)) + (u128::from(rest) << (64 - INDEX_BITS - FRACTION));
    let number = ((1 << 64) + mantissa).div_ceil(1 << (shift + 1));
    u64::try_from(number - 1).unwrap_or(u64::MAX)
}

/// Fraction bits of the logarithm.
const FRACTION: u32 = 32;
/// The number of mantissa bits that index the table.
const INDEX_BITS: u32 = 8;

/// `log2(1 + i / 256)` in units of 2^-32, computed by the compiler with integers.
const TABLE: [u64; (1 << INDEX_BITS) + 1] = table();

const fn table() -> [u64; (1 << INDEX_BITS) + 1] {
    let mut out = [0; (1 << INDEX_BITS) + 1];
    let mut i = 0;
    while i < 1 << INDEX_BITS {
        out[i] = log2_mantissa((1 << 62) + ((i as u64) << (62 - INDEX_BITS)));
        i += 1;
    }
    out[1 << INDEX_BITS] = 1 << FRACTION;
    out
}

/// The fraction bits of log2 of a number in `[1, 2)` given in units of 2^-62, by repeated squaring.
const fn log2_mantissa(mut x: u64) -> u64 {
    let mut result = 0;
    let mut bit = 0;
    while bit < FRACTION {
        let square = ((x as u128) * (x as u128)) >> 62;
        result <<= 1;
        if square >= 1 << 63 {
            result |= 1;
            x = (square >> 1) as u64;
        } else {
            x = square as u64;
        }
        bit += 1;
    }
    result
}

/// `-log2((hash + 1) / 2^64)` in units of 2^-32, between 0 and 64.
fn neg_log2(hash: u64) -> u64 {
    let Some(x) = hash.checked_add(1) else { return 0 };
    let zeros = x.leading_zeros();
    let mantissa = if zeros == 63 { 0 } else { x << (zeros + 1) };
    let index = usize::try_from(mantissa >> (64 - INDEX_BITS)).unwrap_or(0);
    let rest = (mantissa << INDEX_BITS) >> (64 - FRACTION);
    let low = TABLE.get(index).copied().unwrap_or(0);
    let high = TABLE.get(index + 1).copied().unwrap_or(low);
    let fraction = low + (((high - low) * rest) >> FRACTION);
    (u64::from(zeros + 1) << FRACTION) - fraction
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use dunlin_gossip::model::{ServiceName, Slot, StackName};
    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn neg_log2_matches_known_values() {
        assert_eq!(neg_log2(u64::MAX), 0);
        assert_eq!(neg_log2((1 << 63) - 1), 1 << FRACTION);
        assert_eq!(neg_log2(0), 64 << FRACTION);
        // -log2(3/4) = 0.4150374992788...
        let three_quarters = neg_log2((3 << 62) - 1);
        let expected = 1_782_572_487;
        assert!(three_quarters.abs_diff(expected) < 1 << 8, "{three_quarters}");
    }

    #[test]
    fn neg_log2_falls_as_the_hash_grows() {
        let mut rng = Seed(1).rng();
        let mut hashes: Vec<u64> = (0..10_000).map(|_| rng.next_u64()).collect();
        hashes.sort_unstable();
        assert!(hashes.is_sorted_by(|a, b| neg_log2(*a) >= neg_log2(*b)));
    }

    #[test]
    fn a_node_of_twice_the_weight_wins_twice_as_often() {
        let mut rng = Seed(2).rng();
        let wins = (0..30_000)
            .filter(|_| {
                let replica = rng.next_u64();
                rank(replica, hash64(&[1]), 2_000) < rank(replica, hash64(&[2]), 1_000)
            })
            .count();
        assert!((19_600..20_400).contains(&wins), "{wins}");
    }

    #[test]
    fn replicas_of_a_lost_node_spread_evenly() {
        let mut rng = Seed(4).rng();
        let nodes: Vec<u64> = (0..20).map(|n: u8| node_hash(NodeId([n; 16]))).collect();
        let mut successors = [0_u32; 20];
        for n in 0..100_000_u32 {
            let replica = if n % 2 == 0 { rng.next_u64() } else { hash64(&n.to_le_bytes()) };
            let mut order: Vec<usize> = (0..20).collect();
            order.sort_by_key(|node| rank(replica, nodes[*node], 1_000));
            if order[0] == 7 {
                successors[order[1]] += 1;
            }
        }
        // The lost node has 5,000 replicas, 263 for each other node. Five standard deviations are 81.
        let others = successors.iter().enumerate().filter(|(node, _)| *node != 7);
        assert!(others.clone().all(|(_, count)| (182..=344).contains(count)), "{successors:?}");
        assert_eq!(successors[7], 0);
    }

    #[test]
    fn a_replica_is_hashed_by_its_name() {
        let stack = StackName::new(&"s".repeat(63));
        let service = ServiceName::new(&"w".repeat(63));
        let service = ServiceKey { stack: stack.expect("a name"), service: service.expect("a name") };
        for slot in [Slot::Number(u32::MAX), Slot::Node(NodeId([7; 16])), Slot::Run(u64::MAX, u32::MAX)] {
            let replica = ReplicaKey { service: service.clone(), slot };
            assert_eq!(replica_hash(&replica), hash64(alloc::format!("{replica}").as_bytes()));
        }
    }

    #[test]
    fn golden_ranks_never_change() {
        let replica = 0x0123_4567_89ab_cdef;
        let of = |node: u8, weight| rank(replica, hash64(&[node]), weight).0;
        assert_eq!([of(1, 1_000), of(2, 1_000), of(3, 4_000)], GOLDEN);
    }

    /// Finds the result of `first_below` by binary search.
    fn searched(rank: Rank, weight: u64) -> u64 {
        let mut low = 0;
        let mut high = u64::MAX;
        while low < high {
            let middle = low + (high - low) / 2;
            if rank_of(middle, weight) < rank { high = middle } else { low = middle + 1 }
        }
        low
    }

    #[test]
    fn hash_floor_matches_binary_search_over_ranks() {
        let mut rng = Seed(3).rng();
        for round in 0..20_000 {
            let hash = rng.next_u64() >> rng.below(64);
            let weight = 1 + (rng.below(1 << 30) >> rng.below(30));
            let other = if round % 3 == 0 { weight } else { 1 + (rng.below(1 << 30) >> rng.below(30)) };
            let rank = Rank((rank_of(hash, weight).0 + rng.below(3)).saturating_sub(1));
            let edge = first_below(rank, other);
            assert_eq!(edge, searched(rank, other), "{rank:?} at a weight of {other}");
        }
        for rank in [0, 1, u64::MAX] {
            assert_eq!(first_below(Rank(rank), 1), searched(Rank(rank), 1), "{rank}");
        }
    }

    const GOLDEN: [u64; 3] = [169_292_688_095_444, 152_575_101_139_681, 4_541_706_737_287];
}
