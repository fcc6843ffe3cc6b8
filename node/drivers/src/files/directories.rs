//! The working directories of processes: `DATA/allocs/replicas/<stack>+<service>.<slot>`.
//!
//! A directory belongs to a replica, so it outlasts the allocations that updates and restarts replace. Each allocation
//! that uses one has a link to it, `allocs/<alloc>/work`. A directory with such a link is never removed.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{fs, io};

use dunlin_gossip::model::AllocId;

use super::{AllocDirs, ProcessAttempt, entries, make_private};

/// The folder of the replicas' directories. It is beside the allocations, so that both are on one file system.
pub const REPLICAS: &str = "replicas";
/// Replaces the `/` of `stack/service.slot` in file names. No name contains it.
const SEPARATOR: &str = "+";
/// The suffix of a directory that is being deleted. No replica's name has it.
const DISCARDED: &str = "~";

impl AllocDirs {
    /// The working directory of an allocation of this replica, `stack/service.slot`.
    pub(crate) fn directory(&self, alloc: AllocId, replica: &str) -> PathBuf {
        match self.has_private_directory(alloc) {
            true => self.work(alloc),
            false => self.replica_directory(replica),
        }
    }

    /// Creates the directory of a process's attempt, and links the allocation to its replica's directory.
    pub(crate) fn make_linked(&self, alloc: AllocId, attempt: u32, replica: &str) -> io::Result<PathBuf> {
        let _lock = self.changing.lock();
        if !self.has_private_directory(alloc) {
            self.link(alloc, replica)?;
        }
        self.make_attempt(alloc, attempt)
    }

    /// Moves a `work` directory of an older release to the replica, so that it survives the next update. The running
    /// process keeps its current directory, and the old path still leads there.
    pub(crate) fn adopt_directory(&self, ProcessAttempt { alloc, spec, .. }: &ProcessAttempt) -> io::Result<()> {
        let _lock = self.changing.lock();
        if self.has_private_directory(*alloc) {
            let directory = self.replica_directory(&spec.replica);
            if directory.exists() {
                if directory.file_name().is_some_and(|name| self.linked().contains(name)) {
                    // Another allocation of the replica runs there.
                    return Ok(());
                }
                self.discard(&spec.replica)?;
            }
            make_private(&self.replicas())?;
            fs::rename(self.work(*alloc), directory)?;
        }
        self.link(*alloc, &spec.replica)
    }

    /// The replicas whose directories no allocation uses.
    pub(crate) fn idle_directories(&self) -> Vec<String> {
        let linked = self.linked();
        let is_idle = |name: &String| !name.ends_with(DISCARDED) && !linked.contains(&OsString::from(name));
        entries(&self.replicas()).filter(is_idle).map(|name| name.replacen(SEPARATOR, "/", 1)).collect()
    }

    /// Deletes the directories of these replicas unless an allocation uses them by now, and finishes earlier deletions.
    pub(crate) fn remove_directories(&self, replicas: &[String]) -> io::Result<()> {
        let mut results = Vec::new();
        if !replicas.is_empty() {
            let _lock = self.changing.lock();
            for replica in self.idle_directories().iter().filter(|idle| replicas.contains(idle)) {
                results.push(self.discard(replica));
            }
        }
        // Without the lock: deleting can take minutes.
        for name in entries(&self.replicas()).filter(|name| name.ends_with(DISCARDED)) {
            results.push(fs::remove_dir_all(self.replicas().join(name)));
        }
        results.into_iter().collect()
    }

    /// Moves a replica's directory aside in one step, so that no process ever starts in a half-deleted one.
    fn discard(&self, replica: &str) -> io::Result<()> {
        let mut names = (0_u32..).map(|n| self.replica_directory(&format!("{replica}.{n}{DISCARDED}")));
        let unused = names.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
        tracing::info!(replica, "deletes the directory of a process that no longer runs here");
        fs::rename(self.replica_directory(replica), unused)
    }

    fn link(&self, alloc: AllocId, replica: &str) -> io::Result<()> {
        make_private(&self.replica_directory(replica))?;
        make_private(&self.alloc(alloc))?;
        // Relative, so that the link still works in a moved or copied data directory.
        let target = PathBuf::from("..").join(REPLICAS).join(file_name(replica));
        match symlink(target, self.work(alloc)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    }

    /// The file names of the directories that allocations link to.
    fn linked(&self) -> BTreeSet<OsString> {
        let target = |alloc| Some(fs::read_link(self.work(alloc)).ok()?.file_name()?.to_owned());
        self.allocs().filter_map(target).collect()
    }

    /// True if `work` is a real directory, which is the layout of older releases.
    pub(super) fn has_private_directory(&self, alloc: AllocId) -> bool {
        self.work(alloc).symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
    }

    fn replicas(&self) -> PathBuf {
        self.root.join(REPLICAS)
    }

    fn replica_directory(&self, replica: &str) -> PathBuf {
        self.replicas().join(file_name(replica))
    }
}

fn file_name(replica: &str) -> String {
    replica.replace('/', SEPARATOR)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn directory_is_removed_only_while_no_allocation_links_to_it() {
        let data = tempfile::tempdir().unwrap();
        let dirs = AllocDirs::new(data.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let old = AllocId(1);
        let new = AllocId(2);
        let replica = "shop/web.1";
        dirs.make_linked(old, 1, replica).unwrap();
        fs::write(dirs.work(old).join("file"), "kept").unwrap();
        assert!(dirs.idle_directories().is_empty());
        dirs.forget(old).unwrap();
        let idle = dirs.idle_directories();
        assert_eq!(idle, [replica]);

        dirs.make_linked(new, 1, replica).unwrap();
        dirs.remove_directories(&idle).unwrap();
        assert_eq!(fs::read_to_string(dirs.directory(new, replica).join("file")).unwrap(), "kept");
        dirs.forget(new).unwrap();
        dirs.remove_directories(&idle).unwrap();
        assert_eq!(entries(&dirs.replicas()).count(), 0);
    }
}
