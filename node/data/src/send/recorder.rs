//! Logs the cuts of a stream in its [`Manifest`]. A failure does not end the stream: it can only cause a needless
//! warning after a takeover.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::index::Copied;
use super::source::Source;
use crate::manifest::{Manifest, ManifestLog};
use crate::stream_end::{TailFlag, remove_flag};
use crate::wire::Command;

/// A cut that changes more entries gets a new log, so that their paths need no memory.
const MAX_CHANGED: usize = 10_000;
/// The pause after a failure to write the manifest.
const RETRY: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Recorder {
    manifest: Manifest,
    /// The log, and the number of its last cut. `None` if the next cut needs a new log.
    log: Option<(ManifestLog, u64)>,
    /// The entries that were sent since the last logged cut, each with whether it was removed in between.
    changed: BTreeMap<(usize, PathBuf), bool>,
    retry_at: Instant,
    flag: Option<TailFlag>,
}

impl Recorder {
    pub(super) fn new(manifest: Manifest) -> Self {
        remove_flag(&manifest.path);
        Self { manifest, log: None, changed: BTreeMap::new(), retry_at: Instant::now(), flag: None }
    }

    /// Records that the receiver has confirmed all writes up to a moment, and that a tail sends the later ones.
    pub(super) fn on_live_tail(&mut self, moment: Instant) {
        if self.flag.is_none() {
            let started = TailFlag::start(self.manifest.path.clone());
            self.flag = started.inspect_err(|error| tracing::debug!(%error, "cannot record a live tail")).ok();
        }
        if let Some(flag) = &self.flag {
            flag.renew(moment);
        }
    }

    pub(super) fn on_sent(&mut self, root: usize, command: &Command) {
        match command {
            Command::Open(path, _) | Command::HardLink { path, .. } => self.on_change(root, path.as_ref(), false),
            Command::Remove(path) | Command::Rename { from: path, .. } => self.on_change(root, path.as_ref(), true),
            _ => {}
        }
    }

    pub(super) fn on_change(&mut self, root: usize, path: &Path, is_removal: bool) {
        if self.changed.len() >= MAX_CHANGED {
            self.log = None;
        }
        if self.log.is_some() {
            *self.changed.entry((root, path.to_owned())).or_default() |= is_removal;
        }
    }

    /// Logs a cut that the receiver has confirmed. Without a sync, a power cut would make copied writes look lost.
    pub(super) fn on_cut(&mut self, number: u64, sources: &[Source], block_size: u64) {
        if Instant::now() < self.retry_at {
            return;
        }
        match self.write_cut(number, sources, block_size).and_then(|mut log| log.sync().map(|()| log)) {
            Ok(log) => self.log = Some((log, number)),
            Err(error) => {
                tracing::warn!(path = ?self.manifest.path, %error, "cannot record the digests of a cut");
                self.retry_at = Instant::now() + RETRY;
            }
        }
    }

    fn write_cut(&mut self, number: u64, sources: &[Source], block_size: u64) -> io::Result<ManifestLog> {
        let changed = std::mem::take(&mut self.changed);
        match self.log.take() {
            Some((log, logged)) if logged == number => Ok(log),
            Some((mut log, _)) if !log.is_bloated() => {
                for ((root, path), was_removed) in changed {
                    if was_removed {
                        log.add_entry(root, &path, None)?;
                    }
                    log.add_entry(root, &path, sources[root].index.get(&path).map(Copied::digest))?;
                }
                log.end_cut(number).map(|()| log)
            }
            _ => ManifestLog::create(&self.manifest, block_size, |log| {
                for source in sources {
                    for (path, copied) in source.index.list_below(Path::new("")) {
                        log.add_entry(source.number, &path, Some(copied.digest()))?;
                    }
                }
                log.end_cut(number)
            }),
        }
    }
}
