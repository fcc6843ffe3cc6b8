//! Keeps a voter's [`GrantHorizon`] in `DATA/grants`.
//!
//! A voter grants leases on a full disk too, where the state takes no writes. So this file is overwritten in place, and
//! deleted if that fails. It names the boot that wrote it, because an older version may have run since.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dunlin_core::contract::GrantHorizon;
use dunlin_drivers::on_thread;
use dunlin_gossip::id::Generation;
use dunlin_gossip::time::Wall;
use tokio::sync::watch;

const FILE: &str = "grants";

/// The horizon that this boot has left. None in any doubt.
pub(crate) fn read(data_dir: &Path, boot: Generation) -> Option<GrantHorizon> {
    let bytes = fs::read(data_dir.join(FILE)).ok()?;
    let (&[written_by, list, until], []) = bytes.as_chunks() else { return None };
    let [written_by, list, until] = [written_by, list, until].map(u64::from_be_bytes);
    (written_by == boot.0).then_some(GrantHorizon { list, until: Wall(until) })
}

fn write(data_dir: &Path, boot: Generation, horizon: GrantHorizon) -> io::Result<()> {
    let bytes = [boot.0, horizon.list, horizon.until.0].map(u64::to_be_bytes);
    let file = File::options().write(true).create(true).truncate(false).open(data_dir.join(FILE))?;
    file.write_all_at(bytes.as_flattened(), 0)?;
    file.sync_data()
}

fn write_or_delete(data_dir: &Path, boot: Generation, horizon: GrantHorizon) {
    if let Err(error) = write(data_dir, boot, horizon) {
        let deleted = fs::remove_file(data_dir.join(FILE)).and_then(|()| File::open(data_dir)?.sync_all());
        tracing::warn!(%error, ?deleted, "cannot record the time of this voter's last grant");
    }
}

/// Starts a task that saves the latest horizon, until the sender is dropped.
pub(crate) fn start_saving(data_dir: PathBuf, boot: Generation) -> watch::Sender<Option<GrantHorizon>> {
    let (sender, mut horizons) = watch::channel(None);
    tokio::spawn(async move {
        while horizons.changed().await.is_ok() {
            let Some(horizon) = *horizons.borrow_and_update() else { continue };
            let data_dir = data_dir.clone();
            let _next_one_follows = on_thread(move || write_or_delete(&data_dir, boot, horizon)).await;
        }
    });
    sender
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn horizon_counts_only_if_the_last_boot_wrote_it() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let horizon = GrantHorizon { list: 3, until: Wall(9) };
        write(folder.path(), Generation(7), horizon)?;

        assert_eq!(read(folder.path(), Generation(7)), Some(horizon));
        assert_eq!(read(folder.path(), Generation(8)), None);
        Ok(())
    }
}
