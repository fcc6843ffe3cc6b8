//! A SWIM identity: the node, its generation, and the number of identity renewals in that boot.
//!
//! An identity has sixteen bytes and no address, so a node keeps it when its address changes.

use core::num::NonZeroU64;

use crate::id::Generation;

/// A node's boot: 48 bits of generation and 16 bits of renewal count. The greater value is the newer. A renewal exists
/// only in memory and voids no records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Boot(NonZeroU64);

impl Boot {
    pub(crate) const fn new(generation: Generation, renewals: u16) -> Self {
        // A generation is milliseconds since 1970, so it is never 0.
        match NonZeroU64::new(generation.0 << 16 | renewals as u64) {
            Some(number) => Self(number),
            None => Self(NonZeroU64::MIN),
        }
    }

    /// Decodes the packet form, in which zero means that the boot is unknown.
    pub(super) fn from_wire(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub(super) const fn to_wire(self) -> u64 {
        self.0.get()
    }

    pub(crate) const fn generation(self) -> Generation {
        Generation(self.0.get() >> 16)
    }

    pub(super) const fn renewals(self) -> u16 {
        (self.0.get() & 0xffff) as u16
    }

    /// The next identity of the same generation; `None` once all renewals are used.
    pub(super) fn renewed(self) -> Option<Self> {
        self.renewals().checked_add(1).map(|renewals| Self::new(self.generation(), renewals))
    }
}

/// One boot of one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct SwimId {
    /// The first eight bytes of the node id.
    pub(crate) short: u64,
    pub(crate) boot: Boot,
}

#[cfg(test)]
impl SwimId {
    /// An identity without renewals.
    pub(crate) fn new(node: crate::id::NodeId, generation: Generation) -> Self {
        Self { short: node.short(), boot: Boot::new(generation, 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boots_are_ordered_by_generation_then_renewals() {
        let old = Boot::new(Generation(7), u16::MAX);
        assert_eq!(old.renewed(), None);
        assert!(Boot::new(Generation(7), 1) > Boot::new(Generation(7), 0));
        assert!(Boot::new(Generation(8), 0) > old);
        assert_eq!((old.generation(), old.renewals()), (Generation(7), u16::MAX));
        assert_eq!(Boot::from_wire(old.to_wire()), Some(old));
    }
}
