//! Where an installation keeps its files.

use std::path::{Path, PathBuf};

use crate::command::{ROOT_DATA_DIR, default_data_dir};
use crate::failure::Failure;

/// The unit of the agent.
pub(super) const AGENT_UNIT: &str = "dunlin.service";
/// The unit that stops process workloads at shutdown.
pub(super) const PROCESSES_UNIT: &str = "dunlin-processes.service";

/// The paths of an installation, on this host or below `--root`.
#[derive(Debug)]
pub(super) struct Layout {
    root: Option<PathBuf>,
}

impl Layout {
    /// Checks the options that `install` and `uninstall` share.
    pub(super) fn new(root: Option<&Path>, data_dir: &Path) -> Result<Self, Failure> {
        if data_dir != default_data_dir() && data_dir != Path::new(ROOT_DATA_DIR) {
            let message = format!("an installed agent keeps its data in {ROOT_DATA_DIR}, not {}", data_dir.display());
            return Err(Failure::usage(message, "omit --data-dir and DUNLIN_DATA_DIR; mount another disk there"));
        }
        if root.is_none() && !nix::unistd::geteuid().is_root() {
            return Err(Failure::usage("this command changes the system, so it needs root", "run it with sudo"));
        }
        Ok(Self { root: root.map(Path::to_owned) })
    }

    /// True without `--root`. Only then may a command touch users, groups and services.
    pub(super) const fn is_this_host(&self) -> bool {
        self.root.is_none()
    }

    /// Resolves a path of the installed system.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.root.as_deref().unwrap_or_else(|| Path::new("/")).join(path.trim_start_matches('/'))
    }

    /// True if a distribution's package owns the binary, the units, the manual pages and the completions.
    pub(super) fn is_packaged(&self) -> bool {
        self.path("/usr/lib/systemd/system").join(AGENT_UNIT).exists()
    }

    /// The binary of an installation without a package.
    pub(super) fn binary(&self) -> PathBuf {
        self.path("/usr/local/bin/dunlin")
    }

    pub(super) fn config(&self) -> PathBuf {
        self.path("/etc/dunlin.toml")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.path(ROOT_DATA_DIR)
    }

    /// True if the agent runs as the user `dunlin`.
    pub(super) fn is_unprivileged(&self) -> bool {
        self.unprivileged_drop_in(AGENT_UNIT).exists()
    }

    /// The drop-in that makes a unit run as the user `dunlin`.
    pub(super) fn unprivileged_drop_in(&self, unit: &str) -> PathBuf {
        self.admin_unit(&format!("{unit}.d")).join("dunlin-user.conf")
    }

    /// A unit file or drop-in folder among those of the administrator.
    pub(super) fn admin_unit(&self, name: &str) -> PathBuf {
        self.path("/etc/systemd/system").join(name)
    }
}
