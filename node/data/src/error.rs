//! Why a copy fails.

use std::io;
use std::path::{Path, PathBuf};

/// Why a copy fails. Containers choose the names of their files, so the messages quote them.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A file cannot be read or written.
    #[error("{path:?}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The stream to the other host has failed.
    #[error("the connection was lost: {0}")]
    Stream(#[from] io::Error),
    /// The other side has failed, with this message.
    #[error("{0}")]
    Peer(String),
    /// The receiver's disk has no room, with this message.
    #[error("{0}")]
    PeerFull(String),
    /// The other side has sent a message that the protocol does not allow at this point.
    #[error("the other agent sent an unexpected message")]
    Protocol,
    /// A copy would lack the files of another file system.
    #[error("{0:?} is a mount point, which cannot be copied")]
    MountPoint(PathBuf),
    /// A path exceeds the limits of a copy. The value is the start of the path, because no message has room for all.
    #[error("a path is too long to be copied; shorten or delete it below {0:?}")]
    PathTooLong(PathBuf),
    /// A copy could not be renamed into this folder.
    #[error("{0:?} takes no copy: it is a separate subvolume, or a mount point that you have to empty first")]
    OtherMount(PathBuf),
    /// The data is not on this host.
    #[error("{0:?} is on a network or FUSE file system, which cannot be copied")]
    NotLocal(PathBuf),
    /// The data has changed during the last cut, for which all writers had to be stopped.
    #[error("{0:?} changed while its services were stopped; stop the program that writes there")]
    Changed(PathBuf),
    /// The last cut would stop the services for too long: for this many seconds.
    #[error("reading the files that change takes {0} s, and the services would be stopped that long")]
    TooSlow(u64),
    /// The finished copy differs from the original.
    #[error("the copy of {0:?} has other names, sizes, owners, modes or times than the original")]
    Mismatch(PathBuf),
    /// A check has found that the copy is not what was sent.
    #[error("the copy of {0:?} was damaged on the standby")]
    Damaged(PathBuf),
    /// The receiver accepts no cuts, because it cannot save its own version of files that the home may have damaged.
    #[error("{0} may be damaged on the home, and the earlier bytes cannot be saved: {1}")]
    HoldsGoodVersion(dunlin_gossip::model::ChangedFiles, Box<Self>),
    /// A check has found a change of the original that no event or stamp revealed.
    #[error("{0:?} had changed unnoticed")]
    MissedWrite(PathBuf),
    /// The check after the home's boot has found an original with other bytes than before, and the same stamp.
    #[error("{0:?} has other bytes than before the boot")]
    ChangedAtBoot(PathBuf),
    /// Another folder, or an earlier state of the root itself, has taken the place of a root.
    #[error("{0:?} was replaced")]
    Replaced(PathBuf),
    /// The changes that wait for a cut take too much room on the receiver.
    #[error("the data changes faster than it can be copied")]
    TooBusy,
    /// A root has more bytes than the limit for automatic protection.
    #[error("it is larger than {} GB", .0 / 1_000_000_000)]
    TooLarge(u64),
    /// A root cannot get the mark that distinguishes its current state from older states.
    #[error("{0:?} needs a file system with extended attributes, and an agent that is root")]
    CannotMark(PathBuf),
    /// The writers cannot be found or frozen.
    #[error("cannot pause its containers: {0}")]
    Writers(io::Error),
    /// The history cannot be read or written.
    #[error(transparent)]
    History(#[from] crate::history::HistoryError),
    /// A backup's target refuses a request, or cannot be reached.
    #[error("the target {}: {}", if is_full(.0) { "is full, and needs room" } else { "fails" }, .0)]
    Target(io::Error),
    /// The copy would take the last tenth of a disk.
    #[error("the disk of {0:?} would have less than 10 % of its space or inodes free")]
    NoRoom(PathBuf),
    /// The receiver's file system refuses the name, the size or the attributes of an entry.
    #[error("its file system cannot hold {path:?} or its attributes ({source}); name another standby")]
    CannotHold {
        /// The entry's place in the copy.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another transfer writes to this copy.
    #[error("an earlier transfer has not ended yet")]
    Busy,
    /// There is no whole cut yet.
    #[error("the first copy is not complete")]
    Incomplete,
    /// dunlin did not make this staging folder.
    #[error("{0:?} is in the way; remove it")]
    ForeignStaging(PathBuf),
    /// The destination holds other data.
    #[error("{0:?} holds other data")]
    Occupied(PathBuf),
    /// The data that a copy would replace is immutable or append-only, so Linux refuses to rename it.
    #[error("{0:?} is immutable or append-only, so it cannot be replaced; allow that with `chattr -ia`")]
    Immutable(PathBuf),
    /// The finished copy is gone.
    #[error("the copy in {0:?} is gone")]
    Lost(PathBuf),
    /// The next step would break an invariant.
    #[error(transparent)]
    Invariant(#[from] dunlin_gossip::invariant::Violation),
    /// [`Progress::cancel`](crate::Progress::cancel) was called.
    #[error("the copy was cancelled")]
    Cancelled,
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Turns the errors of a damaged file into `None`. An error of the target stays an error, because a target that cannot
/// be reached says nothing about its files.
pub(crate) fn ignore_damage<T>(result: Result<T, CopyError>) -> Result<Option<T>, CopyError> {
    match result {
        Err(error @ CopyError::Target(_)) => Err(error),
        result => Ok(result.ok()),
    }
}

/// Adds the path to a system's error.
pub(crate) trait AtPath<T> {
    fn at(self, path: &Path) -> Result<T, CopyError>;
}

impl<T, E: Into<io::Error>> AtPath<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T, CopyError> {
        self.map_err(|source| CopyError::File { path: path.to_owned(), source: source.into() })
    }
}
