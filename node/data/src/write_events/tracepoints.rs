//! Lists the tracepoints that report changes of content, and decodes them by the kernel's own description.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};

use super::changes::Change;
use super::ring::page_size;
use super::{Unavailable, cannot};
use crate::tree::Identity;

/// A device number in the kernel's internal encoding, and an inode number.
pub(super) type FileId = (u64, u64);

pub(super) fn file_id(major: u32, minor: u32, inode: u64) -> FileId {
    (u64::from(major) << 20 | u64::from(minor), inode)
}

/// Marks the number of a whole disk in a [`FileId`]. The event of a dirty page does not name the partition.
const WHOLE_DISK: u64 = 1 << 63;

/// The id under which the dirty pages of a file are reported. `disk` is the name of its `bdi`, such as `8:0`.
pub(super) fn page_owner_id(disk: &str, inode: u64) -> Option<FileId> {
    let (major, minor) = disk.split_once(':')?;
    let (device, _) = file_id(major.parse().ok()?, minor.parse().ok()?, inode);
    Some((WHOLE_DISK | device, inode))
}

pub(super) const fn is_page_owner((device, _): FileId) -> bool {
    device & WHOLE_DISK != 0
}

pub(super) fn identify((device, inode): FileId) -> Identity {
    (rustix::fs::makedev((device >> 20) as u32, device as u32 & 0xf_ffff), inode)
}

/// A set of tracepoints.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Ext4,
    Xfs,
    /// The pages of all file systems that become dirty. These events are needed only to follow a mapped file.
    DirtyPages,
}

impl Kind {
    pub(super) fn from_magic(magic: u32) -> Option<Self> {
        match magic {
            0xef53 => Some(Self::Ext4),
            0x5846_5342 => Some(Self::Xfs),
            _ => None,
        }
    }

    const fn list_tracepoints(self) -> &'static [Tracepoint] {
        match self {
            Self::Ext4 => EXT4,
            Self::Xfs => XFS,
            Self::DirtyPages => DIRTY_PAGES,
        }
    }
}

/// How to read an event. `F` names a field or locates it.
#[derive(Clone, Copy, Debug)]
enum Meaning<F> {
    Write {
        offset: F,
        length: F,
    },
    DirectCompletion {
        offset: F,
        result: F,
    },
    /// The event announces a change that follows at any time. Waiting for the file's lock does not wait for the change.
    Announcement,
    FreeFrom(F),
    /// A clean folio has become dirty. The field is the index of its first page.
    DirtyFolio(F),
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tracepoint {
    name: &'static str,
    inodes: &'static [&'static str],
    meaning: Meaning<&'static str>,
    pub(super) filter: Option<&'static CStr>,
    /// True if a kernel without this tracepoint also lacks the operation.
    is_optional: bool,
}

const fn unknown(name: &'static str) -> Tracepoint {
    Tracepoint { name, inodes: &["ino"], meaning: Meaning::Unknown, filter: None, is_optional: false }
}

const fn announcement(name: &'static str) -> Tracepoint {
    Tracepoint { meaning: Meaning::Announcement, ..unknown(name) }
}

const fn write(name: &'static str, offset: &'static str, length: &'static str) -> Tracepoint {
    Tracepoint { meaning: Meaning::Write { offset, length }, ..unknown(name) }
}

const EXT4: &[Tracepoint] = &[
    write("ext4/ext4_da_write_end", "pos", "len"),
    write("ext4/ext4_write_end", "pos", "len"),
    write("ext4/ext4_journalled_write_end", "pos", "len"),
    unknown("ext4/ext4_truncate_exit"),
    // Linux 6.1 reports the next four operations before it takes the lock, and some ranges have no later event.
    announcement("ext4/ext4_punch_hole"),
    announcement("ext4/ext4_zero_range"),
    announcement("ext4/ext4_collapse_range"),
    announcement("ext4/ext4_insert_range"),
    // The only sign of `EXT4_IOC_MOVE_EXT` on Linux 6.1. The filter drops evictions from the inode cache.
    Tracepoint { filter: Some(c"len != 4294967295"), ..unknown("ext4/ext4_es_remove_extent") },
];

const XFS: &[Tracepoint] = &[
    write("xfs/xfs_file_buffered_write", "offset", "count"),
    Tracepoint { meaning: Meaning::FreeFrom("new_size"), ..unknown("xfs/xfs_itruncate_extents_start") },
    unknown("xfs/xfs_free_file_space"),
    unknown("xfs/xfs_zero_file_space"),
    unknown("xfs/xfs_collapse_file_space"),
    unknown("xfs/xfs_insert_file_space"),
    unknown("xfs/xfs_swap_extent_before"),
    Tracepoint { inodes: &["dest_ino"], ..unknown("xfs/xfs_reflink_remap_range") },
    Tracepoint { inodes: &["ip1_ino", "ip2_ino"], is_optional: true, ..unknown("xfs/xfs_exchrange_mappings") },
];

/// Linux has this tracepoint since 5.17.
const DIRTY_PAGES: &[Tracepoint] =
    &[Tracepoint { meaning: Meaning::DirtyFolio("index"), ..unknown("writeback/writeback_dirty_folio") }];

/// The tracepoints for direct writes, best first. The first that exists is used. `iomap_dio_complete` needs Linux 6.4.
pub(super) const DIRECT: &[Tracepoint] = &[
    Tracepoint {
        meaning: Meaning::DirectCompletion { offset: "pos", result: "ret" },
        ..unknown("iomap/iomap_dio_complete")
    },
    // The flags are `IOMAP_WRITE` and `IOMAP_DIRECT`.
    Tracepoint { filter: Some(c"flags & 1 && flags & 16"), ..announcement("iomap/iomap_iter") },
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub(super) offset: usize,
    pub(super) size: usize,
}

impl Field {
    /// Finds a line such as `field:loff_t pos; offset:16; size:8; signed:1;`.
    fn find(format: &str, name: &str) -> Option<Self> {
        let (_, rest) = format.split_once(&format!(" {name};\toffset:"))?;
        let (offset, rest) = rest.split_once(";\tsize:")?;
        Some(Self { offset: offset.parse().ok()?, size: rest.split_once(';')?.0.parse().ok()? })
    }

    pub(super) fn read(self, bytes: &[u8]) -> Option<u64> {
        let bytes = bytes.get(self.offset..self.offset + self.size)?;
        match self.size {
            2 => Some(u16::from_ne_bytes(bytes.try_into().ok()?).into()),
            4 => Some(u32::from_ne_bytes(bytes.try_into().ok()?).into()),
            _ => Some(u64::from_ne_bytes(bytes.try_into().ok()?)),
        }
    }
}

/// A tracepoint as the running kernel lays it out.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) id: u64,
    pub(super) filter: Option<&'static CStr>,
    id_field: Field,
    device: Field,
    inodes: Vec<Field>,
    meaning: Meaning<Field>,
}

impl Layout {
    /// Reads the layouts for some kinds of file systems, and for the first tracepoint of `direct` that exists.
    pub(super) fn read_all(kinds: &[Kind], direct: &[Tracepoint]) -> Result<Vec<Self>, Unavailable> {
        let tracefs = mount_detached().map_err(cannot("open tracefs"))?;
        let direct = direct.iter().find_map(|tracepoint| Self::read(&tracefs, tracepoint).ok().flatten());
        let mut layouts = vec![direct.ok_or(Unavailable::Tracepoint("for direct writes, which needs Linux 5.15"))?];
        for tracepoint in kinds.iter().flat_map(|kind| kind.list_tracepoints()) {
            match Self::read(&tracefs, tracepoint)? {
                Some(layout) => layouts.push(layout),
                None if tracepoint.is_optional => {}
                None => return Err(Unavailable::Tracepoint(tracepoint.name)),
            }
        }
        Ok(layouts)
    }

    fn read(tracefs: &OwnedFd, tracepoint: &Tracepoint) -> Result<Option<Self>, Unavailable> {
        let path = format!("events/{}/format", tracepoint.name);
        let file = match rustix::fs::openat(tracefs, path, OFlags::CLOEXEC, Mode::empty()) {
            Err(rustix::io::Errno::NOENT) => return Ok(None),
            opened => File::from(opened.map_err(cannot("read tracefs"))?),
        };
        let format = io::read_to_string(file).map_err(cannot("read tracefs"))?;
        Self::parse(&format, tracepoint).map(Some).ok_or(Unavailable::Tracepoint(tracepoint.name))
    }

    fn parse(format: &str, tracepoint: &Tracepoint) -> Option<Self> {
        let field = |name| Field::find(format, name);
        let meaning = match tracepoint.meaning {
            Meaning::Write { offset, length } => Meaning::Write { offset: field(offset)?, length: field(length)? },
            Meaning::DirectCompletion { offset, result } => {
                Meaning::DirectCompletion { offset: field(offset)?, result: field(result)? }
            }
            Meaning::FreeFrom(offset) => Meaning::FreeFrom(field(offset)?),
            Meaning::DirtyFolio(index) => Meaning::DirtyFolio(field(index)?),
            Meaning::Announcement => Meaning::Announcement,
            Meaning::Unknown => Meaning::Unknown,
        };
        Some(Self {
            id: format.lines().find_map(|line| line.strip_prefix("ID: "))?.parse().ok()?,
            filter: tracepoint.filter,
            id_field: field("common_type")?,
            device: field(if matches!(meaning, Meaning::DirtyFolio(_)) { "name[32]" } else { "dev" })?,
            inodes: tracepoint.inodes.iter().map(|name| field(name)).collect::<Option<_>>()?,
            meaning,
        })
    }

    pub(super) fn reports_direct_ranges(&self) -> bool {
        matches!(self.meaning, Meaning::DirectCompletion { .. })
    }

    pub(super) fn describes(&self, event: &[u8]) -> bool {
        self.id_field.read(event) == Some(self.id)
    }

    /// Reports the change for each file that an event names. Returns `None` if the event is malformed.
    pub(super) fn decode(&self, event: &[u8], mut report: impl FnMut(FileId, Change)) -> Option<()> {
        let change = match self.meaning {
            Meaning::Write { offset, length } => {
                let offset = offset.read(event)?;
                Change::Write(offset..offset.saturating_add(length.read(event)?))
            }
            Meaning::DirectCompletion { offset, result } => {
                let offset = offset.read(event)?;
                let length = result.read(event)?;
                if length >> (result.size * 8 - 1) == 1 {
                    // A write that failed may have changed any part of its range, and the event has no length.
                    Change::Unknown
                } else {
                    // The offset is the start of the write in Linux 6.4, and its end in later versions.
                    Change::Write(offset.saturating_sub(length)..offset.saturating_add(length))
                }
            }
            Meaning::FreeFrom(offset) => Change::FreeFrom(offset.read(event)?),
            Meaning::DirtyFolio(index) => {
                let disk = CStr::from_bytes_until_nul(event.get(self.device.offset..)?).ok()?.to_string_lossy();
                // A disk name that is not `MAJOR:MINOR` belongs to a file system without write events.
                if let Some(file) = page_owner_id(&disk, self.inodes.first()?.read(event)?) {
                    report(file, Change::Write(bound_folio(index.read(event)?, page_size() as u64)));
                }
                return Some(());
            }
            Meaning::Announcement => Change::Unseen,
            Meaning::Unknown => Change::Unknown,
        };
        for inode in &self.inodes {
            report((self.device.read(event)?, inode.read(event)?), change.clone());
        }
        Some(())
    }
}

/// The bytes that the folio at page `index` can cover at most. A folio is aligned to its own size, and has at most the
/// pages of one page table.
pub(super) fn bound_folio(index: u64, page_size: u64) -> Range<u64> {
    let pages = (index | (page_size / 8)).isolate_lowest_one();
    index.saturating_mul(page_size)..index.saturating_add(pages).saturating_mul(page_size)
}

/// Mounts tracefs without entering it into any mount table.
fn mount_detached() -> rustix::io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_create(&context)?;
    rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_RDONLY)
}
