//! Compresses the blocks of a stream one by one. They stay compressed in the copy's journal.

use std::io;

use zstd::bulk::{Compressor, Decompressor};

/// The level of zstd. Higher ones would be slower than a LAN.
const LEVEL: i32 = 1;
/// The level for the changes after the first cut, which compete with their application. It builds no Huffman table.
const QUICK_LEVEL: i32 = -1;
/// After a block that does not shrink, this many are not tried. Most files are compressible throughout, or not at all.
const SKIPPED: u32 = 16;

/// Takes its memory at the first block.
pub(crate) struct Packer {
    level: i32,
    context: Option<Compressor<'static>>,
    packed: Vec<u8>,
    to_skip: u32,
}

impl Packer {
    pub(crate) const fn new(is_quick: bool) -> Self {
        Self { level: if is_quick { QUICK_LEVEL } else { LEVEL }, context: None, packed: Vec::new(), to_skip: 0 }
    }

    /// Returns the compressed block, if that saves an eighth of it.
    pub(crate) fn pack(&mut self, block: &[u8]) -> Option<&[u8]> {
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return None;
        }
        if self.context.is_none() {
            self.context = Compressor::new(self.level).ok();
        }
        self.packed.resize(block.len() - block.len() / 8, 0);
        // zstd fails if the result does not fit.
        let length = self.context.as_mut()?.compress_to_buffer(block, &mut self.packed[..]).ok();
        if length.is_none() {
            self.to_skip = SKIPPED;
        }
        length.map(|length| &self.packed[..length])
    }
}

/// Takes its memory at the first block.
#[derive(Default)]
pub(crate) struct Unpacker {
    context: Option<Decompressor<'static>>,
    block: Vec<u8>,
}

impl Unpacker {
    /// Returns the block, which must have this size.
    pub(crate) fn unpack(&mut self, packed: &[u8], size: u32) -> io::Result<&[u8]> {
        let context = match &mut self.context {
            Some(context) => context,
            none => none.insert(Decompressor::new()?),
        };
        self.block.resize(size as usize, 0);
        let length = context.decompress_to_buffer(packed, &mut self.block[..])?;
        if length == size as usize { Ok(&self.block) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}
