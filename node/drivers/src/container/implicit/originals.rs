//! Tells a container's write to a host's own mounted file from an edit on the host.
//!
//! Only the container's write makes the file data, which ties its services to this host. fanotify reports each write
//! with the mount through which it was made, and the file is the root of a container's mount. Without such reports, a
//! change counts as a container's. A container cannot replace its mount, so a new file at the path is always an edit.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use dunlin_gossip::hash::mix;
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags};

use super::watchlist::{Content, Entry, fingerprint};

/// The writers of one file since its content was last known to be the host's.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// None if the agent may not use fanotify, or has not looked at the file yet.
    events: Option<Fanotify>,
    has_container: bool,
    has_host: bool,
}

impl Writers {
    /// Checks whether a container has written to an original. After an edit on the host, `entry` gets the new content.
    pub(super) fn check(&mut self, entry: &mut Entry) -> Content {
        match self.compare(entry) {
            Ok(content) => content,
            Err(error) if error.kind() == ErrorKind::NotFound => Content::Unwritten,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Content::Written,
            Err(_) => Content::Unknown,
        }
    }

    fn compare(&mut self, entry: &mut Entry) -> io::Result<Content> {
        let path = Path::new(&entry.volume.0);
        let metadata = fs::metadata(path)?;
        let is_replaced = entry.original != Some(identify(&metadata));
        if is_replaced {
            *self = Self::default();
        }
        if self.events.is_none() {
            // Anybody may have written while nothing watched.
            self.has_container = true;
            self.events = watch(path).ok();
        }
        // The events are read first, so the content has all writes that they report.
        self.read_events();
        let too_large =
            || mix(mix(metadata.len(), metadata.mtime().cast_unsigned()), metadata.mtime_nsec().cast_unsigned());
        let content = fingerprint(path)?.unwrap_or_else(too_large);

        if !is_replaced && entry.unwritten != [content] {
            self.read_events();
            if self.has_container {
                return Ok(Content::Written);
            }
            // The writer reports itself when it closes the file, at the latest.
            if !self.has_host {
                return Ok(Content::Unknown);
            }
        }
        entry.original = Some(identify(&metadata));
        entry.unwritten = vec![content];
        self.has_container = false;
        self.has_host = false;
        Ok(Content::Unwritten)
    }

    fn read_events(&mut self) {
        let Some(events) = &self.events else { return };
        loop {
            match events.read_events() {
                Ok(events) => {
                    self.has_host |= events.iter().any(is_from_host);
                    self.has_container |= !events.iter().all(is_from_host);
                }
                Err(Errno::EAGAIN) => return,
                Err(_) => {
                    self.has_container = true;
                    return;
                }
            }
        }
    }
}

/// Tells a file from one that has replaced it, even if that has got the same inode number.
fn identify(metadata: &Metadata) -> u64 {
    let born = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    mix(mix(metadata.ino(), born.as_secs()), born.subsec_nanos().into())
}

fn watch(path: &Path) -> nix::Result<Fanotify> {
    let flags = InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
    let events = Fanotify::init(flags, EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC)?;
    events.mark(MarkFlags::FAN_MARK_ADD, MaskFlags::FAN_MODIFY | MaskFlags::FAN_CLOSE_WRITE, AT_FDCWD, Some(path))?;
    Ok(events)
}

/// True if the writer has opened the file inside a mounted folder. False for an overflow, and before Linux 5.8.
fn is_from_host(event: &FanotifyEvent) -> bool {
    let status = event.fd().and_then(|file| rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::empty()).ok());
    status.is_some_and(|status| {
        status.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
            && !status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
    })
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::VolumeName;

    use super::*;

    /// A watched file with the content `deployed`.
    fn watched(path: &Path) -> (Writers, Entry) {
        fs::write(path, "deployed").unwrap();
        let volume = VolumeName(path.display().to_string());
        let path = Some(path.to_owned());
        let mut entry =
            Entry { volume, origin: None, alloc: None, path, unwritten: vec![], since: None, original: None };
        let mut writers = Writers::default();
        assert_eq!(writers.check(&mut entry), Content::Unwritten);
        (writers, entry)
    }

    #[test]
    fn change_while_no_agent_watched_counts_as_a_containers_write() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.conf");
        let (_, mut entry) = watched(&path);
        fs::write(&path, "changed").unwrap();
        let mut writers = Writers::default();
        assert_eq!(writers.check(&mut entry), Content::Written);
        fs::write(&path, "edited").unwrap();
        assert_eq!(writers.check(&mut entry), Content::Written, "a later edit does not undo it");
    }

    #[test]
    fn file_that_is_replaced_while_no_agent_watched_is_an_edit() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.conf");
        let (_, mut entry) = watched(&path);
        fs::write(folder.path().join("new"), "edited").unwrap();
        fs::rename(folder.path().join("new"), &path).unwrap();
        assert_eq!(Writers::default().check(&mut entry), Content::Unwritten);
    }
}
