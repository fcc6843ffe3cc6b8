//! The freezer, the quota and the processes of a control group, in either version of the kernel's interface.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::XattrFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::root::is_privileged;

/// The attribute of a throttled group's folder that has its own limit, so that any process can restore that. Control
/// groups take `user.*` only since Linux 5.7.
fn choose_attribute() -> &'static str {
    if is_privileged() { "trusted.dunlin.cpu" } else { "user.dunlin.cpu" }
}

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

    /// The files that limit its processor time. Written in this order, it never gets more than its parent has.
    fn list_limits(&self) -> Vec<PathBuf> {
        match self {
            Self::V1(folder) => {
                let Ok(name) = folder.strip_prefix("/sys/fs/cgroup/freezer") else { return Vec::new() };
                let folder = Path::new("/sys/fs/cgroup/cpu").join(name);
                vec![folder.join("cpu.cfs_period_us"), folder.join("cpu.cfs_quota_us")]
            }
            Self::V2(folder) => vec![folder.join("cpu.max")],
        }
    }

    /// The values of a throttle: the least quota, and the longest period. A group with a limit keeps its
    /// period, because the kernel would finish the long one after the throttle, with the quota of a short one.
    fn choose_throttle(&self, own: &str) -> Vec<String> {
        let mut words = own.split_whitespace();
        match (self, words.next(), words.next()) {
            (Self::V1(_), Some(period), Some(quota)) if quota != "-1" => vec![period.into(), "1000".into()],
            (Self::V1(_), ..) => vec!["1000000".into(), "1000".into()],
            (Self::V2(_), Some(quota), Some(period)) if quota != "max" => vec![format!("1000 {period}")],
            (Self::V2(_), ..) => vec!["1000 1000000".into()],
        }
    }

    /// True if the kernel can limit its processor time.
    #[must_use]
    pub fn can_throttle(&self) -> bool {
        self.list_limits().iter().any(|file| file.exists())
    }

    /// Gives the group next to no processor time, until [`Self::unthrottle`]. That has to follow an error too.
    ///
    /// # Errors
    /// The group is gone, is throttled already, or takes no such limit.
    pub fn throttle(&self) -> io::Result<()> {
        let (Self::V1(folder) | Self::V2(folder)) = self;
        let limits = self.list_limits();
        let own: String = limits.iter().map(fs::read_to_string).collect::<Result<_, _>>()?;
        rustix::fs::setxattr(folder, choose_attribute(), own.as_bytes(), XattrFlags::CREATE)?;
        limits.iter().zip(self.choose_throttle(&own)).try_for_each(|(file, least)| fs::write(file, least))
    }

    /// Gives a throttled group its own limit back, unless somebody has set another meanwhile. Any process may call it.
    ///
    /// # Errors
    /// The group is gone, or may not be written.
    pub fn restore_limit(&self) -> io::Result<()> {
        let (Self::V1(folder) | Self::V2(folder)) = self;
        let mut own = [0; 64];
        let length = match rustix::fs::getxattr(folder, choose_attribute(), &mut own) {
            Err(Errno::NODATA | Errno::NOTSUP) => return Ok(()),
            read => read?,
        };
        let own = String::from_utf8_lossy(&own[..length]);
        for ((file, least), own) in
            self.list_limits().iter().zip(self.choose_throttle(&own)).rev().zip(own.lines().rev())
        {
            if fs::read_to_string(file)?.trim() == least {
                fs::write(file, own)?;
            }
        }
        Ok(())
    }

    /// Restores the group's limit, and forgets that. It must not run beside [`Self::throttle`].
    ///
    /// # Errors
    /// The group is gone, or may not be written.
    pub fn unthrottle(&self) -> io::Result<()> {
        let (Self::V1(folder) | Self::V2(folder)) = self;
        self.restore_limit()?;
        match rustix::fs::removexattr(folder, choose_attribute()) {
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
            removed => Ok(removed?),
        }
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
