//! Finds the file that a mapping through an overlay writes to, as when Docker runs in a container.
//!
//! The kernel names such a mapping by the overlay's device and inode. Its pages belong to a file in the overlay's upper
//! folder, which may lie in a root.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, makedev, statx};

use crate::tree::Identity;

/// An overlay in a line of `/proc/PID/mountinfo`.
#[derive(PartialEq, Eq, Debug)]
struct Overlay {
    mount_id: u64,
    mount_point: PathBuf,
    /// The folder that takes the writes below the mount point, relative to the root of the process that has mounted it.
    upper: PathBuf,
}

impl Overlay {
    /// None for another file system, and for an overlay that is read-only or has a relative upper folder.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - overlay ")?;
        let mut fields = mount.split(' ');
        let mount_id = fields.next()?.parse().ok()?;
        let bound_folder = unescape(fields.nth(2)?.strip_prefix('/')?);
        let mount_point = unescape(fields.next()?);
        let upper = file_system.split([' ', ',']).find_map(|option| option.strip_prefix("upperdir=/"))?;
        Some(Self { mount_id, mount_point, upper: unescape(upper).join(bound_folder) })
    }
}

/// Decodes a path of `mountinfo`, which has octal escapes such as `\040`.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part.split_at_checked(3).and_then(|(code, rest)| Some((u8::from_str_radix(code, 8).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'\\', part));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    OsString::from_vec(bytes).into()
}

/// The overlays that one thread sees. They are read on demand.
pub(super) struct Overlays {
    thread: u32,
    mounts: Option<Vec<Overlay>>,
}

impl Overlays {
    pub(super) const fn of(thread: u32) -> Self {
        Self { thread, mounts: None }
    }

    /// The upper file behind a link in the thread's `map_files`. None if the link does not lead into an overlay.
    pub(super) fn find_upper_file(&mut self, link: &Path) -> Option<Identity> {
        // An overlay has no block device. Shared memory has none either, but most of it has no name.
        let mapped = read_status(link).filter(|status| status.stx_dev_major == 0 && status.stx_nlink > 0)?;
        let thread = self.thread;
        let mounts = self.mounts.get_or_insert_with(|| {
            let lines = fs::read(format!("/proc/{thread}/mountinfo")).unwrap_or_default();
            String::from_utf8_lossy(&lines).lines().filter_map(Overlay::parse).collect()
        });
        let overlay = mounts.iter().find(|overlay| overlay.mount_id == mapped.stx_mnt_id)?;

        // Links in `/proc` ignore the thread's `chroot`, and mount points do not.
        let root = fs::read_link(format!("/proc/{thread}/root")).ok()?;
        let mount_point = root.join(overlay.mount_point.strip_prefix("/").ok()?);
        let upper = overlay.upper.join(fs::read_link(link).ok()?.strip_prefix(mount_point).ok()?);

        // A container cannot see its own upper folder, but the runtime that has started it can.
        let ancestors = std::iter::successors(Some(thread), |pid| read_parent(*pid));
        let roots = ancestors.map(|pid| PathBuf::from(format!("/proc/{pid}/root"))).chain([PathBuf::from("/")]);
        // An overlay reports the upper file's time of birth, but the inode number of the lower one.
        let birth = |status: &Statx| (status.stx_btime.tv_sec, status.stx_btime.tv_nsec);
        let file = roots.filter_map(|root| read_status(&root.join(&upper))).find(|it| birth(it) == birth(&mapped))?;
        Some((makedev(file.stx_dev_major, file.stx_dev_minor), file.stx_ino))
    }
}

/// Asks no file server, because one may hang.
fn read_status(path: &Path) -> Option<Statx> {
    let wanted = StatxFlags::INO | StatxFlags::NLINK | StatxFlags::BTIME | StatxFlags::MNT_ID;
    statx(CWD, path, AtFlags::STATX_DONT_SYNC, wanted).ok()
}

/// None for the first process, and for one that has exited.
fn read_parent(pid: u32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let parent = String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
    (parent != 0).then_some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_folder_of_an_overlay_lies_below_its_upper_folder() {
        let line = r"71 30 0:52 /srv /my\040app rw shared:1 - overlay none rw,lowerdir=/l,upperdir=/a\054b,workdir=/w";
        let expected = Overlay { mount_id: 71, mount_point: "/my app".into(), upper: "a,b/srv".into() };
        assert_eq!(Overlay::parse(line), Some(expected));
    }
}
