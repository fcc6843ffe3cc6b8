//! Reads the file format number from the header of a redb file. redb's errors do not report it reliably.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// The file format that the redb of this build reads and writes.
pub(super) const READABLE: u8 = 3;
const MAGIC: &[u8] = b"redb\x1A\x0A\xA9\x0D\x0A";
/// The offsets of the format number: it is the first byte of each of the header's two commit slots.
pub(super) const OFFSETS: [usize; 2] = [64, 192];

/// Reads the format number. None if this is not a redb file, or the two copies of the number differ or are wiped.
pub(super) fn file_format(path: &Path) -> Option<u8> {
    let mut header = [0; 256];
    File::open(path).ok()?.read_exact(&mut header).ok()?;
    let [first, second] = OFFSETS.map(|offset| header[offset]);
    (header.starts_with(MAGIC) && first == second && first != 0).then_some(first)
}
