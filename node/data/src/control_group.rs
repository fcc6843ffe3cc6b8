//! The freezer and the processes of a control group, in either version of the kernel's interface.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

/// The folder of a control group that has a freezer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlGroup {
    /// A group of the `freezer` hierarchy of version 1.
    V1(PathBuf),
    /// A group of the unified hierarchy.
    V2(PathBuf),
}

impl ControlGroup {
    /// The group of a process, or the outermost group above it whose name contains `name`.
    ///
    /// # Errors
    /// The process is gone, or is in no such group.
    pub fn find(pid: u32, name: &str) -> io::Result<Self> {
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let below = |mount: &str, controllers: &str| {
            let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
            let (_, path) = lines.find(|(found, _)| *found == controllers)?;
            let named = Path::new(path).ancestors().filter(|group| group.to_string_lossy().contains(name)).last()?;
            Some(Path::new(mount).join(named.strip_prefix("/").ok()?)).filter(|folder| folder.is_dir())
        };
        let first = below("/sys/fs/cgroup/freezer", "freezer").map(Self::V1);
        let found = first.or_else(|| below("/sys/fs/cgroup", "").map(Self::V2));
        found.ok_or_else(|| io::Error::other("the agent does not see their control groups"))
    }

    /// Asks the kernel to freeze or thaw the group. A freeze takes effect later.
    ///
    /// # Errors
    /// The group is gone, or may not be written.
    pub fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        match self {
            Self::V1(folder) => fs::write(folder.join("freezer.state"), if is_frozen { "FROZEN" } else { "THAWED" }),
            Self::V2(folder) => fs::write(folder.join("cgroup.freeze"), if is_frozen { "1" } else { "0" }),
        }
    }

    /// True if the group is frozen, or is being frozen.
    ///
    /// # Errors
    /// The group is gone.
    pub fn is_freeze_requested(&self) -> io::Result<bool> {
        Ok(match self {
            Self::V1(folder) => fs::read_to_string(folder.join("freezer.state"))?.trim() != "THAWED",
            Self::V2(folder) => fs::read_to_string(folder.join("cgroup.freeze"))?.trim() == "1",
        })
    }

    /// True if all its processes are frozen.
    ///
    /// # Errors
    /// The group is gone.
    pub fn is_frozen(&self) -> io::Result<bool> {
        Ok(match self {
            Self::V1(folder) => fs::read_to_string(folder.join("freezer.state"))?.trim() == "FROZEN",
            Self::V2(folder) => fs::read_to_string(folder.join("cgroup.events"))?.contains("frozen 1"),
        })
    }

    /// The processes of the group and of the groups below it. A group that is gone has none.
    #[must_use]
    pub fn processes(&self) -> Vec<u32> {
        let (Self::V1(folder) | Self::V2(folder)) = self;
        let mut pids = Vec::new();
        let mut pending = vec![folder.clone()];
        while let Some(folder) = pending.pop() {
            let listed = fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
            pids.extend(listed.lines().filter_map(|line| line.parse::<u32>().ok()));
            let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
            pending.extend(entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(|it| it.path()));
        }
        pids
    }
}
