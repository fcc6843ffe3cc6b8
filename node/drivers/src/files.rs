//! The drivers' files: `DATA/allocs/<alloc>/` holds `log` with its times, `work/` and one directory per attempt.
//!
//! A container has the directory of the attempt that created it ([`runs`]), with its `resolv.conf`, and `work/` holds its
//! configs and secrets. For a process, `work` is a link to its replica's directory ([`directories`]).

pub(crate) mod directories;
pub(crate) mod runs;

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::AllocId;
use parking_lot::Mutex;

use crate::keeper::record::{self, KeepSpec, SPEC};

/// How many forgotten allocations keep their logs, and how many ended containers are kept. The oldest go first.
pub(crate) const KEPT_LOGS: usize = 64;

/// The directories of one node's allocations.
#[derive(Clone, Debug)]
pub(crate) struct AllocDirs {
    root: PathBuf,
    data: String,
    cluster: String,
    node: String,
    /// Held while directories are created or pruned, because a half-created one looks like a forgotten one.
    changing: Arc<Mutex<()>>,
    runs: Arc<Mutex<runs::Runs>>,
}

/// The last attempt of a process, as found on disk.
#[derive(Clone, Debug)]
pub(crate) struct ProcessAttempt {
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
    pub(crate) spec: KeepSpec,
}

impl AllocDirs {
    pub(crate) fn new(data_dir: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Self> {
        // Absolute, since keepers change their directory.
        let root = std::path::absolute(data_dir)?.join("allocs");
        make_private(&root)?;
        let data = fs::metadata(data_dir)?;
        let data = format!("{}:{}", data.dev(), data.ino());
        let cluster = cluster.to_string();
        let node = node.to_string();
        let dirs = Self { root, data, cluster, node, changing: Arc::default(), runs: Arc::default() };
        dirs.load_runs();
        Ok(dirs)
    }

    /// Identifies the data directory by device and inode. Paths are not unique among agents in containers.
    pub(crate) fn data(&self) -> &str {
        &self.data
    }

    /// The agent's data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        self.root.parent().unwrap_or(&self.root)
    }

    /// True if a path belongs to an allocation, whose next start writes it anew.
    pub(crate) fn is_of_one_run(&self, path: &Path) -> bool {
        path.starts_with(&self.root)
    }

    pub(crate) fn alloc(&self, alloc: AllocId) -> PathBuf {
        self.root.join(alloc.to_string())
    }

    pub(crate) fn attempt(&self, alloc: AllocId, attempt: u32) -> PathBuf {
        self.alloc(alloc).join(attempt.to_string())
    }

    pub(crate) fn work(&self, alloc: AllocId) -> PathBuf {
        self.alloc(alloc).join("work")
    }

    /// The folder of the writable copies of shipped files ([`super::container::implicit`]).
    pub(crate) fn copies(&self) -> PathBuf {
        self.root.with_file_name("files")
    }

    /// The folder that lists the unnamed volumes and copies without a home ([`super::container::implicit`]).
    pub(crate) fn watched(&self) -> PathBuf {
        self.root.with_file_name("watched")
    }

    /// The folder of the markers for data that is being restored ([`super::container::arrivals`]).
    pub(crate) fn arriving(&self) -> PathBuf {
        self.root.with_file_name("arriving")
    }

    /// The folder of the records of data that moves here ([`super::container::moves`]).
    pub(crate) fn moves(&self) -> PathBuf {
        self.root.with_file_name("moves")
    }

    /// The folder with a standby's copies of the host paths on this file system.
    pub(crate) fn folder_copies(&self) -> PathBuf {
        self.root.with_file_name("folder-copies")
    }

    /// The folder with the old copies of the host paths on this file system.
    pub(crate) fn old_copies(&self) -> PathBuf {
        self.root.with_file_name("old-copies")
    }

    /// The folder with the journals of databases that are mounted as single files.
    pub(crate) fn journals(&self) -> PathBuf {
        self.root.with_file_name("journals")
    }

    /// The folder that names the data that has the mark of a cut.
    pub(crate) fn marked(&self) -> PathBuf {
        self.root.with_file_name("marked")
    }

    pub(crate) fn log(&self, alloc: AllocId) -> PathBuf {
        self.alloc(alloc).join("log")
    }

    /// The ids of the cluster and the node that own these files, in hexadecimal.
    pub(crate) fn owner(&self) -> (String, String) {
        (self.cluster.clone(), self.node.clone())
    }

    /// Creates the directories of an attempt's container, and returns that of its `resolv.conf`.
    pub(crate) fn make(&self, alloc: AllocId, attempt: u32) -> io::Result<PathBuf> {
        let _lock = self.changing.lock();
        make_private(&self.work(alloc))?;
        let origin = self.find_run_of(alloc).map_or(runs::Origin { alloc, attempt }, |run| run.origin);
        self.make_attempt(origin.alloc, origin.attempt)
    }

    /// Creates an attempt's directory, and removes those of earlier attempts with their secrets.
    fn make_attempt(&self, alloc: AllocId, attempt: u32) -> io::Result<PathBuf> {
        let needed = self.list_needed_attempts(alloc);
        for number in self.attempts(alloc).into_iter().filter(|number| !needed.contains(number)) {
            fs::remove_dir_all(self.attempt(alloc, number))?;
        }
        make_private(&self.work(alloc))?;
        let dir = self.attempt(alloc, attempt);
        make_private(&dir)?;
        Ok(dir)
    }

    /// Removes an allocation's files, except its logs and its replica's directory. Then prunes the oldest logs. All files
    /// stay while a container that it has created lives on.
    pub(crate) fn forget(&self, alloc: AllocId) -> io::Result<()> {
        if !self.list_needed_attempts(alloc).is_empty() {
            return Ok(());
        }
        self.delete_files(alloc)?;
        // Lock only now: removing a process's files may take minutes.
        let _lock = self.changing.lock();
        self.prune(KEPT_LOGS)
    }

    /// Deletes an allocation's attempts, configs and secrets, even if a container that stays has used them.
    pub(crate) fn delete_files(&self, alloc: AllocId) -> io::Result<()> {
        for number in self.attempts(alloc) {
            fs::remove_dir_all(self.attempt(alloc, number))?;
        }
        ignore_missing(fs::remove_dir_all(self.work(alloc)))
    }

    fn prune(&self, keep: usize) -> io::Result<()> {
        let mut forgotten: Vec<(SystemTime, AllocId)> = self
            .allocs()
            .filter(|alloc| !self.is_known(*alloc))
            .map(|alloc| {
                let touched = fs::metadata(self.log(alloc)).and_then(|meta| meta.modified());
                (touched.unwrap_or(SystemTime::UNIX_EPOCH), alloc)
            })
            .collect();
        forgotten.sort_by(|a, b| b.cmp(a));
        for (touched, alloc) in forgotten.into_iter().enumerate().filter_map(|(n, old)| {
            // An allocation without a log is always removed.
            (n >= keep || old.0 == SystemTime::UNIX_EPOCH).then_some(old)
        }) {
            tracing::debug!(?alloc, ?touched, "old logs removed");
            fs::remove_dir_all(self.alloc(alloc))?;
        }
        Ok(())
    }

    /// Finds the last attempt of each process allocation that belongs to this node.
    pub(crate) fn scan(&self) -> Vec<ProcessAttempt> {
        self.allocs().filter_map(|alloc| self.find(alloc)).collect()
    }

    /// The last attempt of a process allocation, if it belongs to this node.
    pub(crate) fn find(&self, alloc: AllocId) -> Option<ProcessAttempt> {
        let attempt = self.attempts(alloc).into_iter().max()?;
        let dir = self.attempt(alloc, attempt);
        match record::read::<KeepSpec>(&dir, SPEC) {
            Ok(Some(spec)) if spec.cluster == self.cluster && spec.node == self.node => {
                Some(ProcessAttempt { alloc, attempt, spec })
            }
            Ok(Some(spec)) => {
                tracing::warn!(dir = %dir.display(), cluster = spec.cluster, node = spec.node, "skipped: another node's");
                None
            }
            // This is a container, or the agent exited before it wrote the spec and so started nothing.
            Ok(None) => None,
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "ignoring an allocation with an unreadable spec");
                None
            }
        }
    }

    /// True while the allocation is known here (its logs may outlive it).
    pub(crate) fn is_known(&self, alloc: AllocId) -> bool {
        // Unlike attempt directories, this one exists from the first start until the allocation is forgotten.
        self.work(alloc).symlink_metadata().is_ok()
    }

    /// True if an allocation has a container's configs and secrets. A process of an older release has a real `work`
    /// directory too, with its data.
    pub(crate) fn has_container_files(&self, alloc: AllocId) -> bool {
        let has_spec = |attempt: &u32| !matches!(self.attempt(alloc, *attempt).join(SPEC).try_exists(), Ok(false));
        self.has_private_directory(alloc) && !self.attempts(alloc).iter().any(has_spec)
    }

    pub(crate) fn allocs(&self) -> impl Iterator<Item = AllocId> {
        entries(&self.root).filter_map(|name| AllocId::parse(&name))
    }

    fn attempts(&self, alloc: AllocId) -> Vec<u32> {
        entries(&self.alloc(alloc)).filter_map(|name| name.parse().ok()).collect()
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok())
}

pub(crate) fn make_private(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirs(dir: &Path) -> AllocDirs {
        AllocDirs::new(dir, ClusterId([1; 16]), NodeId([2; 16])).unwrap()
    }

    #[test]
    fn new_attempt_removes_earlier_one_and_logs_stay_until_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = dirs(dir.path());
        let alloc = AllocId(7);
        dirs.make(alloc, 1).unwrap();
        dirs.make(alloc, 2).unwrap();
        assert_eq!(dirs.attempts(alloc), [2]);
        fs::write(dirs.log(alloc), "x").unwrap();
        dirs.forget(alloc).unwrap();
        assert!(dirs.log(alloc).exists() && !dirs.is_known(alloc));
        dirs.prune(0).unwrap();
        assert!(!dirs.alloc(alloc).exists());
    }

    #[test]
    fn files_of_a_process_are_not_taken_for_a_containers() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = dirs(dir.path());
        let [container, process, older_process] = [1, 2, 3].map(AllocId);
        dirs.make(container, 1).unwrap();
        dirs.make_linked(process, 1, "shop/web.1").unwrap();
        fs::write(dirs.make(older_process, 1).unwrap().join(SPEC), "unreadable").unwrap();
        assert!(dirs.has_container_files(container));
        assert!(!dirs.has_container_files(process));
        assert!(!dirs.has_container_files(older_process));
    }

    #[test]
    fn new_directory_survives_concurrent_pruning() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = dirs(dir.path());
        let forgetting = std::thread::spawn({
            let dirs = dirs.clone();
            move || (0..200).for_each(|_| dirs.forget(AllocId(1)).unwrap())
        });
        for n in 2..502 {
            let attempt = dirs.make(AllocId(n), 1).unwrap();
            assert!(dirs.is_known(AllocId(n)) && attempt.is_dir(), "{n}");
        }
        forgetting.join().unwrap();
    }

    #[test]
    fn data_directory_is_identified_by_inode_not_path() {
        let dir = tempfile::tempdir().unwrap();
        let [path, moved] = ["data", "moved"].map(|name| dir.path().join(name));
        let first = dirs(&path);
        fs::rename(&path, &moved).unwrap();
        assert_eq!(dirs(&moved).data(), first.data());
        assert_ne!(dirs(&path).data(), first.data());
    }

    #[test]
    fn scan_ignores_missing_and_truncated_specs() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = dirs(dir.path());
        let path = dirs.make(AllocId(7), 1).unwrap();
        assert!(dirs.scan().is_empty());
        fs::write(path.join(SPEC), "{").unwrap();
        assert!(dirs.scan().is_empty());
        assert!(path.exists());
    }
}
