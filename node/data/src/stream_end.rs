//! The evidence of whether a home has written on after its stream ended.
//!
//! After a power cut, busy data differs from each cut even if the tail had all its writes, so its content cannot tell.
//! The standby's [`Receipt`] shows a lost write by the time of its file. A power cut can drop that time too, so the
//! home also keeps a [`TailFlag`] only while its writes arrive.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_gossip::model::Receipt;

/// The flag goes once a write may have been unconfirmed for this long. Busy data has a cut each second.
pub(crate) const MAX_UNCONFIRMED: Duration = Duration::from_secs(2);

/// The receipt for all writes up to a time of this host's clock.
pub(crate) fn date_receipt(time: SystemTime) -> Receipt {
    Receipt(time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64))
}

fn locate_flag(manifest: &Path) -> PathBuf {
    manifest.with_extension("tail")
}

/// True if an earlier boot of this host has left the flag of a manifest behind.
pub(crate) fn has_flag_of_earlier_boot(manifest: &Path) -> bool {
    let boot = fs::read_to_string(locate_flag(manifest)).ok().and_then(|boot| boot.parse::<u64>().ok());
    boot.is_some_and(|boot| crate::identify_boot().is_ok_and(|now| now != boot))
}

/// Deletes the flag of a manifest durably.
pub(crate) fn remove_flag(manifest: &Path) {
    let removed =
        fs::remove_file(locate_flag(manifest)).and_then(|()| File::open(manifest.with_file_name(""))?.sync_all());
    if let Err(error) = ignore_missing(removed) {
        tracing::warn!(?manifest, %error, "cannot record that writes may not reach the standby");
    }
}

/// A file with the boot's id, which exists until this is dropped or is not renewed in time. It has a thread of its own,
/// because a sender blocks on a dead link.
#[derive(Debug)]
pub(crate) struct TailFlag(Sender<Instant>);

impl TailFlag {
    pub(crate) fn start(manifest: PathBuf) -> io::Result<Self> {
        let (renewals, arriving) = mpsc::channel();
        std::thread::Builder::new().name("tail-flag".into()).spawn(move || keep_flag(&manifest, &arriving))?;
        Ok(Self(renewals))
    }

    /// Records that the standby has confirmed all writes up to a moment.
    pub(crate) fn renew(&self, moment: Instant) {
        let _thread_outlives_this = self.0.send(moment + MAX_UNCONFIRMED);
    }
}

fn keep_flag(manifest: &Path, renewals: &Receiver<Instant>) {
    let path = locate_flag(manifest);
    for mut deadline in renewals.iter().filter(|deadline| *deadline > Instant::now()) {
        let write = |boot: u64| AtomicFile::new(&path).write(boot.to_string().as_bytes(), Durability::New);
        if let Err(error) = crate::identify_boot().and_then(write) {
            tracing::debug!(?path, %error, "a takeover will report lost writes even if there are none");
        }
        while let Ok(later) = renewals.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            deadline = later;
        }
        remove_flag(manifest);
    }
}
