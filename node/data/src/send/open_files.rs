//! Finds the files that processes have open for writing. Writes by libaio and through mappings send no event.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use super::index::{Inode, inode_of};
use super::overlays::Overlays;
use crate::tree::Identity;

/// How a file is open. Each variant hides more of its writes than the variant before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Access {
    /// Each write changes the file's stamp.
    Buffered,
    /// A write changes the stamp when it is submitted, and may reach the disk much later.
    Direct,
    /// A write to a page that is dirty already changes nothing but that page.
    Mapped,
}

/// The regular files that processes can write to.
#[derive(Clone, Default)]
pub(super) struct OpenFiles {
    /// The processes that were scanned.
    pub(super) processes: Vec<u32>,
    pub(super) access: BTreeMap<Inode, Access>,
    /// The files with a shared mapping that `mprotect` may make writable.
    pub(super) mapped_read_only: BTreeSet<Inode>,
    /// The processes that have each file mapped for writing.
    pub(super) mappers: BTreeMap<Inode, BTreeSet<u32>>,
    /// The files that are open for direct I/O, whether they are mapped or not.
    direct: BTreeSet<Inode>,
    /// The mappings that only `/proc/PID/maps` has named: the process, the inode's number, and whether it is writable.
    unresolved: BTreeSet<(u32, u64, bool)>,
}

impl OpenFiles {
    pub(super) fn add(&mut self, inode: Inode, access: Access) {
        let known = self.access.entry(inode).or_insert(access);
        *known = access.max(*known);
        if access == Access::Direct {
            self.direct.insert(inode);
        }
    }

    /// Counts a mapped file as merely open, because a [guard](super::guards) shows the writes through its mappings.
    pub(super) fn disregard_mapping(&mut self, inode: Inode) {
        self.access.insert(inode, if self.direct.contains(&inode) { Access::Direct } else { Access::Buffered });
    }

    fn add_mapping(&mut self, pid: u32, file: Identity, is_writable: bool) {
        if is_writable {
            self.add(inode_of(file), Access::Mapped);
            self.mappers.entry(inode_of(file)).or_default().insert(pid);
        } else {
            self.add(inode_of(file), Access::Buffered);
            self.mapped_read_only.insert(inode_of(file));
        }
    }

    /// The files that are open as `least`, or in a way that hides more of their writes.
    pub(super) fn list_from(&self, least: Access) -> BTreeSet<Inode> {
        self.access.iter().filter(|(_, access)| **access >= least).map(|(inode, _)| *inode).collect()
    }

    pub(super) fn has_direct_writer(&self) -> bool {
        self.access.values().any(|access| *access == Access::Direct)
    }

    /// Assumes that each unresolved mapping is on `device` too. A file that is mistaken as mapped is only read more.
    pub(super) fn assume_device(&mut self, device: u64) {
        for (pid, number, is_writable) in self.unresolved.clone() {
            self.add_mapping(pid, (device, number), is_writable);
        }
    }
}

/// Lists the files that these processes can write to. Fails if the agent may not look into one that still runs.
pub(super) fn find(pids: &[u32]) -> io::Result<OpenFiles> {
    let mut found = OpenFiles { processes: pids.to_vec(), ..OpenFiles::default() };
    for pid in pids {
        let Some((thread, maps)) = read_maps(*pid)? else { continue };
        add_descriptors(&mut found, thread);
        let mut overlays = Overlays::of(thread);
        for (start, end, identity, is_writable) in maps.split(|byte| *byte == b'\n').filter_map(parse_shared) {
            let link = format!("/proc/{thread}/map_files/{start:x}-{end:x}");
            // `mprotect` cannot allow writes to a file that was opened for reading.
            if !is_writable && fs::symlink_metadata(&link).is_ok_and(|link| link.mode() & libc::S_IWUSR == 0) {
                continue;
            }
            match identify_file(link.as_ref()) {
                // A file without a name can get one before the next scan.
                Ok(Some(file)) => {
                    found.add_mapping(*pid, file, is_writable);
                    if let Some(upper) = overlays.find_upper_file(link.as_ref()) {
                        found.add_mapping(*pid, upper, is_writable);
                    }
                }
                Ok(None) => {}
                // An unprivileged LXC may not follow the links in `map_files`.
                Err(_) => {
                    found.add_mapping(*pid, identity, is_writable);
                    found.unresolved.insert((*pid, identity.1, is_writable));
                }
            }
        }
    }
    Ok(found)
}

/// A live thread of a process, with its list of mappings. Once the first thread has ended, `/proc/PID` shows no files.
fn read_maps(pid: u32) -> io::Result<Option<(u32, Vec<u8>)>> {
    let threads = std::iter::once_with(|| fs::read_dir(format!("/proc/{pid}/task"))).flatten().flatten().flatten();
    let others = threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok()).filter(|thread| *thread != pid);
    for thread in [pid].into_iter().chain(others) {
        match fs::read(format!("/proc/{thread}/maps")) {
            Ok(maps) if !maps.is_empty() => return Ok(Some((thread, maps))),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(io::Error::other("the agent may not see their open files; it needs CAP_SYS_PTRACE"));
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(None)
}

fn add_descriptors(found: &mut OpenFiles, thread: u32) {
    for link in fs::read_dir(format!("/proc/{thread}/fd")).into_iter().flatten().flatten() {
        // The mode of the link shows how the file is open.
        if link.metadata().is_ok_and(|link| link.mode() & libc::S_IWUSR != 0)
            && let Ok(Some(file)) = identify_file(&link.path())
        {
            let info = fs::read_to_string(format!("/proc/{thread}/fdinfo/{}", link.file_name().display()));
            let access = if info.is_ok_and(|info| is_direct(&info)) { Access::Direct } else { Access::Buffered };
            found.add(inode_of(file), access);
        }
    }
}

/// Identifies the regular file behind a link in `/proc`, without asking a file server, because a server may hang.
fn identify_file(link: &Path) -> io::Result<Option<Identity>> {
    let status = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE | StatxFlags::INO)?;
    let is_file = u32::from(status.stx_mode) & libc::S_IFMT == libc::S_IFREG;
    Ok(is_file.then(|| (makedev(status.stx_dev_major, status.stx_dev_minor), status.stx_ino)))
}

fn is_direct(fdinfo: &str) -> bool {
    let flags = fdinfo.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| flags & libc::O_DIRECT != 0)
}

/// The addresses and the file of a shared mapping in a line of `/proc/PID/maps`, and whether it is writable.
fn parse_shared(line: &[u8]) -> Option<(u64, u64, Identity, bool)> {
    let mut fields = line.split(|byte| *byte == b' ').map_while(|field| str::from_utf8(field).ok());
    let addresses = fields.next()?;
    let [_, write, _, b's'] = fields.next()?.as_bytes() else { return None };
    let (start, end) = addresses.split_once('-')?;
    let _offset = fields.next()?;
    let (major, minor) = fields.next()?.split_once(':')?;
    let parse_hex = |digits| u64::from_str_radix(digits, 16).ok();
    let device = makedev(parse_hex(major)? as u32, parse_hex(minor)? as u32);
    Some((parse_hex(start)?, parse_hex(end)?, (device, fields.next()?.parse().ok()?), *write == b'w'))
}
