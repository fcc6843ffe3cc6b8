//! Names all files that are written, including files that no `FileWatch` follows and that the sender does not know yet.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::changes::Change;
use super::proof::Probe;
use super::tracepoints::{FileId, identify};
use super::tracer::Tracer;
use super::{REGISTRY, Unavailable, cannot, find_kind, lock};
use crate::tree::{Entry, Identity};

/// The most files that wait for [`DiskWatch::take`].
const MAX_FILES: usize = 16_384;

/// The files on this host that have had events.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The files that were changed. A change may go on for as long as its call holds the file's lock.
    pub(crate) written: BTreeSet<Identity>,
    /// The files that can change without a further event.
    pub(crate) unseen: BTreeSet<Identity>,
    /// True if `written` and `unseen` may lack files, because events were lost or too many files had events.
    pub(crate) is_incomplete: bool,
}

impl Activity {
    pub(super) fn add(&mut self, file: FileId, change: &Change) {
        let files = if matches!(change, Change::Unseen) { &mut self.unseen } else { &mut self.written };
        files.insert(identify(file));
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.is_incomplete |= other.is_incomplete || self.written.len() + self.unseen.len() > MAX_FILES;
        if !self.is_incomplete {
            self.written.extend(&other.written);
            self.unseen.extend(&other.unseen);
        }
    }
}

/// Follows the writes to the file systems of some roots until it is dropped.
#[derive(Debug)]
pub(crate) struct DiskWatch {
    tracer: Arc<Tracer>,
    probes: Vec<Arc<Probe>>,
    activity: Arc<Mutex<Activity>>,
}

impl DiskWatch {
    pub(crate) fn start<'a>(roots: impl Iterator<Item = &'a Path>) -> Result<Self, Unavailable> {
        let open = |path| Entry::open_root(path).map_err(cannot("open the data"));
        let mut folders = Vec::new();
        for path in roots {
            let root = open(path)?;
            let folder = open(if root.metadata.is_dir() { path } else { path.parent().unwrap_or(path) })?;
            if folder.metadata.dev() != root.metadata.dev() {
                return Err(Unavailable::ForeignFolder);
            }
            folders.push((folder, find_kind(&root)?));
        }

        let probes = folders.iter().map(|(folder, kind)| lock(&REGISTRY).find_or_prove(folder, *kind));
        let probes: Vec<Arc<Probe>> = probes.collect::<Result<_, _>>()?;
        let tracer = Arc::clone(&probes.first().ok_or(Unavailable::Unsupported)?.tracer);
        let watch = Self { activity: tracer.subscribe_to_all(), tracer, probes };
        watch.prove().map(|()| watch)
    }

    /// Repeats the proofs if an event has been lost since they were last made.
    pub(crate) fn prove(&self) -> Result<(), Unavailable> {
        self.probes.iter().try_for_each(|probe| probe.prove().inspect_err(|_| lock(&REGISTRY).record_failure_of(probe)))
    }

    /// False if an event has been lost since the last proofs.
    pub(crate) fn is_proven(&self) -> bool {
        let epoch = self.tracer.status().map(|(epoch, _)| epoch);
        self.probes.iter().all(|probe| probe.is_proven_in(epoch))
    }

    /// Reports each event from before this call once.
    pub(crate) fn take(&self) -> Activity {
        let epoch = self.tracer.status().map(|(epoch, _)| epoch);
        let mut activity = std::mem::take(&mut *lock(&self.activity));
        activity.is_incomplete |= !self.probes.iter().all(|probe| probe.is_proven_in(epoch));
        activity
    }

    /// False if a direct write makes its file [`Activity::unseen`].
    pub(crate) fn sees_direct_writes(&self) -> bool {
        self.tracer.sees_direct_writes()
    }
}
