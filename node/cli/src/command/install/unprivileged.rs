//! `dunlin install --unprivileged`: an agent that runs as the user `dunlin`.
//!
//! That user owns the data directory, and so do the node's process workloads. They could put links or process ids
//! there, so the commands drop root for all work in that directory.

use std::os::unix::fs::MetadataExt as _;
use std::{fs, io};

use nix::unistd::{Gid, Uid, User, geteuid, getgrouplist, getgroups, getresgid, setgroups, setresgid, setresuid};

use super::files::{self, io_failure};
use super::layout::{AGENT_UNIT, Layout, PROCESSES_UNIT};
use super::system;
use crate::failure::Failure;

const DROP_IN: &str = include_str!("../../../../packaging/systemd/dunlin-user.conf");

/// Fails if an agent has run here as root. An unprivileged agent could neither adopt nor stop its workloads.
pub(super) fn reject_root_node(layout: &Layout) -> Result<(), Failure> {
    if layout.is_unprivileged() || !layout.data_dir().join("state.redb").exists() {
        return Ok(());
    }
    Err(Failure::usage("this host's node has run as root", "omit --unprivileged, or run `dunlin uninstall` first"))
}

/// Creates the user, and makes both units run as it. Returns true if the agent needs a restart.
pub(super) fn set_up(layout: &Layout) -> Result<bool, Failure> {
    let mut has_changed = false;
    if layout.is_this_host() {
        has_changed |= system::create_user()?;
        system::give_to_user(&layout.data_dir())?;
    }
    // The agent's drop-in marks the installation as unprivileged, so it comes last.
    for unit in [PROCESSES_UNIT, AGENT_UNIT] {
        has_changed |= files::write_if_changed(&layout.unprivileged_drop_in(unit), DROP_IN.as_bytes(), 0o644)?;
    }
    Ok(has_changed)
}

/// Runs `work` as the owner of the data directory if the installation is unprivileged, and otherwise as the caller.
pub(super) fn as_agent_user<T>(layout: &Layout, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let data_dir = layout.data_dir();
    if !layout.is_unprivileged() || !geteuid().is_root() || !data_dir.exists() {
        return work();
    }
    let switch = || {
        let owner = fs::metadata(&data_dir)?;
        let own = Ids::of_root()?;
        Ids::of_user(owner.uid().into(), owner.gid().into())?.assume()?;
        let result = work();
        own.assume().map(|()| result)
    };
    switch().map_err(io_failure("act as the owner of", &data_dir))?
}

/// The user and the groups of a process.
struct Ids {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
}

impl Ids {
    /// The ids of this process, which runs as root.
    fn of_root() -> io::Result<Self> {
        Ok(Self { uid: geteuid(), gid: getresgid()?.effective, groups: getgroups()? })
    }

    /// A user's ids, with its other groups such as `docker`.
    fn of_user(uid: Uid, gid: Gid) -> io::Result<Self> {
        let groups = match User::from_uid(uid)? {
            Some(user) => getgrouplist(&std::ffi::CString::new(user.name)?, gid)?,
            None => vec![gid],
        };
        Ok(Self { uid, gid, groups })
    }

    /// Switches this process to these ids. Its saved user id stays root, so it can switch back.
    fn assume(&self) -> io::Result<()> {
        let root = Uid::from_raw(0);
        setresuid(root, root, root)?;
        setgroups(&self.groups)?;
        setresgid(self.gid, self.gid, self.gid)?;
        // The real id changes too, because it decides which processes this one may signal.
        Ok(setresuid(self.uid, self.uid, root)?)
    }
}
