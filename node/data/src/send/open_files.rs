//! Finds the files that processes have open for writing. Writes by libaio and through mappings send no event.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::index::{Inode, inode_of};

/// How a file is open. The later ways hide more of their writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Access {
    /// Each write changes the file's stamp.
    Buffered,
    /// A write changes the stamp when it is submitted, and may reach the disk much later.
    Direct,
    /// A write to a page that is dirty already changes nothing but that page.
    Mapped,
}

/// The regular files that these processes can write to. A process that has exited has none.
pub(super) fn find(pids: &[u32]) -> BTreeMap<Inode, Access> {
    let mut found = BTreeMap::new();
    let mut add = |file: &fs::Metadata, access: Access| {
        let known = found.entry(inode_of((file.dev(), file.ino()))).or_insert(access);
        *known = access.max(*known);
    };
    let is_named = |file: &fs::Metadata| file.is_file() && file.nlink() > 0;
    for pid in pids {
        for link in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            // The mode of the link shows how the file is open.
            if link.metadata().is_ok_and(|link| link.mode() & libc::S_IWUSR != 0)
                && let Some(file) = fs::metadata(link.path()).ok().filter(is_named)
            {
                let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", link.file_name().display()));
                add(&file, if info.is_ok_and(|info| is_direct(&info)) { Access::Direct } else { Access::Buffered });
            }
        }
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        for (start, end) in String::from_utf8_lossy(&maps).lines().filter_map(parse_shared_writable) {
            if let Some(file) = fs::metadata(format!("/proc/{pid}/map_files/{start:x}-{end:x}")).ok().filter(is_named) {
                add(&file, Access::Mapped);
            }
        }
    }
    found
}

fn is_direct(fdinfo: &str) -> bool {
    let flags = fdinfo.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| flags & libc::O_DIRECT != 0)
}

/// The addresses in a line of `/proc/PID/maps`, if writes to them reach a file.
fn parse_shared_writable(line: &str) -> Option<(u64, u64)> {
    let (addresses, rest) = line.split_once(' ')?;
    let [_, b'w', _, b's'] = rest.as_bytes().first_chunk()? else { return None };
    let (start, end) = addresses.split_once('-')?;
    Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
}
