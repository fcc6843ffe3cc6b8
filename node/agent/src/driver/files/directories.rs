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

use super::{Found, Place, entries, make_private};

/// Holds the directories. It is beside the allocations, so that both are on one file system.
const REPLICAS: &str = "replicas";
/// Replaces the `/` of `stack/service.slot` in file names. No name contains it.
const SEPARATOR: &str = "+";
/// Ends the name of a directory that is being deleted. No replica's name ends so.
const DISCARDED: &str = "~";

impl Place {
    /// The working directory of an allocation of this replica, `stack/service.slot`.
    pub(in crate::driver) fn directory(&self, alloc: AllocId, replica: &str) -> PathBuf {
        match self.has_private_directory(alloc) {
            true => self.work(alloc),
            false => self.replica_directory(replica),
        }
    }

    /// Makes the directory of a process's attempt, and links the allocation to its replica's directory.
    pub(in crate::driver) fn make_linked(&self, alloc: AllocId, attempt: u32, replica: &str) -> io::Result<PathBuf> {
        let _alone = self.change();
        if !self.has_private_directory(alloc) {
            self.link(alloc, replica)?;
        }
        self.make_attempt(alloc, attempt)
    }

    /// Hands a `work` directory that an older release made over to the replica, so that it outlasts the next update. The
    /// running process keeps its current directory, and the old path still leads there.
    pub(in crate::driver) fn adopt_directory(&self, Found { alloc, spec, .. }: &Found) -> io::Result<()> {
        let _alone = self.change();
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
    pub(in crate::driver) fn idle_directories(&self) -> Vec<String> {
        let linked = self.linked();
        let is_idle = |name: &String| !name.ends_with(DISCARDED) && !linked.contains(&OsString::from(name));
        entries(&self.replicas()).filter(is_idle).map(|name| name.replacen(SEPARATOR, "/", 1)).collect()
    }

    /// Deletes the directories of these replicas unless an allocation uses them by now, and finishes earlier deletions.
    pub(in crate::driver) fn remove_directories(&self, replicas: &[String]) -> io::Result<()> {
        let mut results = Vec::new();
        if !replicas.is_empty() {
            let _alone = self.change();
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
        fs::rename(self.replica_directory(replica), unused)
    }

    fn link(&self, alloc: AllocId, replica: &str) -> io::Result<()> {
        make_private(&self.replica_directory(replica))?;
        make_private(&self.alloc(alloc))?;
        // Relative, so that a moved or copied data directory stays whole.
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

    /// True if `work` is a real directory, as older releases made it.
    fn has_private_directory(&self, alloc: AllocId) -> bool {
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
        let place = Place::new(data.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let (old, new, replica) = (AllocId(1), AllocId(2), "shop/web.1");
        place.make_linked(old, 1, replica).unwrap();
        fs::write(place.work(old).join("file"), "kept").unwrap();
        assert!(place.idle_directories().is_empty());
        place.forget(old).unwrap();
        let idle = place.idle_directories();
        assert_eq!(idle, [replica]);

        place.make_linked(new, 1, replica).unwrap();
        place.remove_directories(&idle).unwrap();
        assert_eq!(fs::read_to_string(place.directory(new, replica).join("file")).unwrap(), "kept");
        place.forget(new).unwrap();
        place.remove_directories(&idle).unwrap();
        assert_eq!(entries(&place.replicas()).count(), 0);
    }
}
