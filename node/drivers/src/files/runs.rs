//! Records the latest run of each container that has been started again, or set aside.
//!
//! A container's labels and mounts never change, so they name the run that created it: its *origin*. A record stands in
//! for those labels. It lies among the files of the origin, which stay for as long as the record does.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

use super::{AllocDirs, entries, make_private};
use crate::keeper::record;

const ENDING: &str = ".run";

/// The allocation and the attempt for which a container was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
}

/// The latest run of a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) container: String,
    pub(crate) origin: Origin,
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
    /// The host's boot id at its start.
    pub(crate) boot: String,
    /// The engine's run id at its start. Empty unless its exit may be final.
    pub(crate) engine: String,
    /// The engine's time of the start before. While the engine still reports that, this run has not begun.
    pub(crate) previous_start: String,
    /// Older output belongs to earlier allocations (nanoseconds since 1970).
    pub(crate) since_ns: u64,
    /// When the allocation's latest restarts began (nanoseconds since 1970).
    pub(crate) restarts_ns: Vec<u64>,
    /// Set if the container is set aside: when it is removed. It then belongs to no allocation.
    pub(crate) expires: Option<Wall>,
    /// True once an event has said that it is set aside.
    pub(crate) is_reported: bool,
    /// True until the engine has started it.
    #[serde(skip)]
    pub(crate) is_starting: bool,
}

/// The records, by container id.
pub(super) type Runs = BTreeMap<String, Run>;

impl AllocDirs {
    /// Reads all records. Blocks.
    pub(super) fn load_runs(&self) {
        for folder in self.allocs().filter(|alloc| self.has_private_directory(*alloc)).map(|alloc| self.work(alloc)) {
            for name in entries(&folder).filter(|name| name.ends_with(ENDING)) {
                match record::read::<Run>(&folder, &name) {
                    Ok(run) => self.runs.lock().extend(run.map(|run| (run.container.clone(), run))),
                    Err(error) => tracing::warn!(?folder, name, %error, "cannot read the record of a container's run"),
                }
            }
        }
    }

    fn locate_run(&self, run: &Run) -> PathBuf {
        self.work(run.origin.alloc).join(format!("{:.12}{ENDING}", run.container))
    }

    pub(crate) fn find_run(&self, container: &str) -> Option<Run> {
        self.runs.lock().get(container).cloned()
    }

    pub(crate) fn list_runs(&self) -> Vec<Run> {
        self.runs.lock().values().cloned().collect()
    }

    /// The record of an allocation's container, if that was created for another run.
    pub(crate) fn find_run_of(&self, alloc: AllocId) -> Option<Run> {
        self.runs.lock().values().find(|run| run.alloc == alloc && run.expires.is_none()).cloned()
    }

    /// The allocation whose label and whose files an allocation's container has.
    pub(crate) fn find_origin(&self, alloc: AllocId) -> AllocId {
        self.find_run_of(alloc).map_or(alloc, |run| run.origin.alloc)
    }

    /// The folder of the configs, secrets and shipped files that an allocation's container mounts.
    pub(crate) fn container_files(&self, alloc: AllocId) -> PathBuf {
        self.work(self.find_origin(alloc))
    }

    /// The folder of the `resolv.conf` that an attempt's container mounts.
    pub(crate) fn container_attempt(&self, alloc: AllocId, attempt: u32) -> PathBuf {
        let origin = self.find_run_of(alloc).map_or(Origin { alloc, attempt }, |run| run.origin);
        self.attempt(origin.alloc, origin.attempt)
    }

    /// The attempts of an allocation whose containers have a record, and so still need their files.
    pub(crate) fn list_needed_attempts(&self, alloc: AllocId) -> Vec<u32> {
        let runs = self.runs.lock();
        runs.values().filter(|run| run.origin.alloc == alloc).map(|run| run.origin.attempt).collect()
    }

    /// Sets a container's record. It applies to this agent even if it cannot be written. Blocks.
    pub(crate) fn save_run(&self, run: &Run) -> io::Result<()> {
        self.runs.lock().insert(run.container.clone(), run.clone());
        make_private(&self.work(run.origin.alloc))?;
        AtomicFile::new(&self.locate_run(run)).private().write(&serde_json::to_vec(run)?, Durability::New)
    }

    /// Notes that the engine has started a container.
    pub(crate) fn finish_run_start(&self, container: &str) {
        if let Some(run) = self.runs.lock().get_mut(container) {
            run.is_starting = false;
        }
    }

    /// Deletes a container's record, if it has one. Blocks.
    pub(crate) fn remove_run(&self, container: &str) -> io::Result<()> {
        let removed = self.runs.lock().remove(container);
        removed.map_or(Ok(()), |run| ignore_missing(fs::remove_file(self.locate_run(&run))))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::{ClusterId, NodeId};

    use super::*;

    const GOLDEN: &str = concat!(
        r#"{"container":"0f","origin":{"alloc":1,"attempt":2},"alloc":3,"attempt":4,"boot":"b","engine":"e","#,
        r#""previous_start":"p","since_ns":5,"restarts_ns":[6],"expires":null,"is_reported":false}"#,
    );

    #[test]
    fn record_matches_golden_bytes() {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Run>(GOLDEN).unwrap()).unwrap(), GOLDEN);
    }

    #[test]
    fn files_of_the_origin_stay_while_a_record_needs_them_also_for_the_next_agent() {
        let dir = tempfile::tempdir().unwrap();
        let open = || AllocDirs::new(dir.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let [origin, later] = [1, 3].map(AllocId);
        let created = open().make(origin, 2).unwrap();
        open().save_run(&serde_json::from_str(GOLDEN).unwrap()).unwrap();

        let dirs = open();
        dirs.forget(origin).unwrap();
        assert_eq!(dirs.make(later, 4).unwrap(), created);
        assert_eq!(dirs.container_files(later), dirs.work(origin));

        dirs.remove_run("0f").unwrap();
        dirs.forget(origin).unwrap();
        assert!(!created.exists());
    }
}
