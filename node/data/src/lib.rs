//! Copies folders and files to another host, exactly, while an application writes to them.
//!
//! A [`Sender`] makes *cuts* of its roots: states that the roots really had, as after a power cut. A [`GroupCopy`] on
//! the other host holds the last whole cut as plain files, and earlier cuts as points of history. [`install`] renames
//! such a copy to its place. A [`Target`] holds backups of points. `docs/src/design/cuts.md` explains how a cut is
//! made.
//!
//! Every call blocks. This package opens no sockets, and does not decide what is copied where.

mod attributes;
mod blocks;
mod control_group;
mod copy;
mod error;
mod file_system;
mod folder_handle;
mod history;
mod label;
mod manifest;
pub mod mount_point;
mod moved;
pub mod old_copy;
mod owed_mark;
mod packing;
mod parents;
mod root;
mod send;
mod staging;
mod stream_end;
#[cfg(test)]
mod tests;
mod tree;
mod wire;
mod write_events;

pub use control_group::ControlGroup;
pub use copy::{CopiedRoot, Cut, GroupCopy, Member, PinnedPoint, StreamContext, Urgency};
pub use error::CopyError;
pub use file_system::{find_slow_file, is_on_network, name_file_system};
pub use folder_handle::FolderHandle;
pub use history::backup::{Archive, Depth, Findings, Lock, Permit, Target};
pub use history::room::{RoomNeeded, Shortage};
pub use history::{FolderStorage, HistoryError, Point, PointKind, Storage, draw_password, expire_index_caches};
pub use label::inherit_label;
pub use manifest::{LoggedCut, Manifest};
pub use moved::{compare_moved, describe_moved};
pub use owed_mark::write_owed_mark;
pub use parents::Parents;
pub use root::{Examined, examine, find_mark};
pub use send::{CutOutcome, FREEZE_LIMIT, Hindrance, Hold, Original, PATIENCE, Progress, Proof, Sender, Writers};
pub use staging::{
    CopyId, STAGING_PREFIX, check_destination, check_replaceable, choose_staging_parent, install, is_occupied,
    is_staging_name,
};
pub use wire::Channel;

/// Permanently lowers the priority of this thread, and of the threads that it starts.
pub fn lower_priority() {
    let _stays_as_it_is = rustix::process::nice(10);
}

/// The time by this host's clock.
fn now() -> dunlin_gossip::time::Wall {
    let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    dunlin_gossip::time::Wall(dunlin_gossip::time::millis(since_1970))
}

/// Returns a number that identifies the current boot of the host.
fn identify_boot() -> std::io::Result<u64> {
    std::fs::read("/proc/sys/kernel/random/boot_id").map(|id| dunlin_gossip::hash::hash64(&id))
}
