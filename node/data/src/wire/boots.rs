//! The parts of a stream's start that tell of boots. They lie in messages that 0.5.0 reads and ignores.

use super::{Command, Reply};
use crate::blocks::Block;

/// The flag of a list whose known files are from before the receiver's boot.
const HAS_BOOTED: u32 = 0b100_0000;

/// A sender's promise to check the known files if the receiver has booted. A sender of 0.5.0 would not.
///
/// It is a [`Command::Known`] without files, and precedes all others.
#[derive(Clone, Copy)]
pub(crate) struct Greeting {
    /// True if the sender's host has booted, and no check has compared its files since.
    pub(crate) is_home_unchecked: bool,
}

impl Greeting {
    pub(crate) fn encode(self) -> Command {
        Command::Known { token: self.is_home_unchecked.into(), digests: Vec::new() }
    }

    pub(crate) const fn decode(token: u64) -> Self {
        Self { is_home_unchecked: token & 1 != 0 }
    }
}

/// Adds to the result of [`super::encode_flags`] whether the receiver has booted.
pub(crate) fn flag_boot(mut flags: Reply, has_booted: bool) -> Reply {
    if has_booted
        && let Reply::Blocks(blocks) = &mut flags
        && let Some(block) = blocks.first_mut()
    {
        block.index |= HAS_BOOTED;
    }
    flags
}

/// True if the last blocks of the answer to [`Command::List`] say that the receiver has booted.
pub(crate) fn has_booted(blocks: &[Block]) -> bool {
    blocks.first().is_some_and(|block| block.index & HAS_BOOTED != 0)
}
