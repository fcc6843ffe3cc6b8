//! Lets the [freezer](super::freezer) of cuts and a [guard](super::guard) freeze one control group at the same time.
//!
//! Each holds a shared lock on the group's folder. A thaw needs the exclusive lock, so the last of them thaws.

use std::fs::{File, TryLockError};
use std::io;
use std::time::{Duration, Instant};

use dunlin_data::ControlGroup;

/// The pause between two looks at a group that is being frozen, or at its lock.
pub(super) const POLL: Duration = Duration::from_micros(200);

/// Keeps a group frozen until it is dropped.
#[derive(Debug)]
pub(super) struct Freeze {
    group: ControlGroup,
    /// None if a user has paused the container. It then stays paused.
    lock: Option<File>,
}

fn open(group: &ControlGroup) -> io::Result<File> {
    let (ControlGroup::V1(folder) | ControlGroup::V2(folder)) = group;
    File::open(folder)
}

/// Thaws a group, unless a [`Freeze`] of any process holds it.
pub(crate) fn thaw_unless_held(group: &ControlGroup) -> io::Result<()> {
    let lock = open(group)?;
    thaw_with(&lock, group)
}

/// Linux turns a shared lock into the exclusive one in one step, or else releases it.
fn thaw_with(lock: &File, group: &ControlGroup) -> io::Result<()> {
    match lock.try_lock() {
        // A child that is being started shares the file, so closing that may not unlock it.
        Ok(()) => group.set_frozen(false).and_then(|()| lock.unlock()),
        Err(TryLockError::WouldBlock) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

impl Freeze {
    /// Asks the kernel to freeze a group. That takes effect later.
    pub(super) fn begin(group: ControlGroup, deadline: Instant) -> io::Result<Self> {
        let lock = open(&group)?;
        if lock.try_lock().is_ok() && group.is_freeze_requested()? {
            return Ok(Self { group, lock: None });
        }
        while let Err(error) = lock.try_lock_shared() {
            if Instant::now() >= deadline {
                return Err(error.into());
            }
            std::thread::sleep(POLL);
        }
        let freeze = Self { group, lock: Some(lock) };
        freeze.group.set_frozen(true)?;
        // A process needs processor time to enter the freezer.
        let _freezes_later = freeze.group.restore_limit();
        Ok(freeze)
    }

    pub(super) const fn group(&self) -> &ControlGroup {
        &self.group
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        if let Some(lock) = &self.lock {
            let _is_gone = thaw_with(lock, &self.group);
        }
    }
}
