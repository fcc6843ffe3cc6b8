//! Changes this host's users, groups and services, through the system's own programs. `--root` never gets here.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::unistd::{Group, User};

use super::files::io_failure;
use super::layout::{AGENT_UNIT, PROCESSES_UNIT};
use crate::failure::Failure;

/// The group whose members may use the agent's socket.
pub(super) const GROUP: &str = "dunlin";
/// The user of an unprivileged agent.
pub(super) const USER: &str = "dunlin";
/// The full name of a user that `dunlin install` has created. `node/packaging/debian/postrm` repeats it.
const USER_COMMENT: &str = "dunlin agent";
/// The group that may use Docker's socket.
const ENGINE_GROUP: &str = "docker";
/// Where the system's programs are. After a plain `su`, `PATH` lacks the `sbin` folders.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// True if systemd runs this host, as sd_booted(3) checks it.
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(super) fn require_systemd() -> Result<(), Failure> {
    let remedy = "run `dunlin init`, and start `dunlin agent` from your service manager";
    if has_systemd() { Ok(()) } else { Err(Failure::usage("this host does not run systemd", remedy)) }
}

/// Runs a program and returns its output.
fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let failure = |why: &str| Failure::failed(format!("`{program} {}` failed: {}", arguments.join(" "), why.trim()));
    let output = Command::new(program).args(arguments).env("PATH", PATH).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failure(&error.to_string()))?;
    if !output.status.success() {
        return Err(failure(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn find_group(name: &str) -> Result<Option<Group>, Failure> {
    Group::from_name(name).map_err(|error| Failure::failed(format!("cannot look up the group {name}: {error}")))
}

fn find_user() -> Result<Option<User>, Failure> {
    User::from_name(USER).map_err(|error| Failure::failed(format!("cannot look up the user {USER}: {error}")))
}

/// Creates the user, and lets it use Docker if that is installed. Returns true if it has joined Docker's group.
pub(super) fn create_user() -> Result<bool, Failure> {
    if find_user()?.is_none() {
        let no_login = ["--no-create-home", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin", USER];
        run("useradd", &[&["--system", "--gid", GROUP, "--comment", USER_COMMENT], no_login.as_slice()].concat())?;
    }
    let lacks_engine = find_group(ENGINE_GROUP)?.is_some_and(|group| !group.mem.iter().any(|name| name == USER));
    if lacks_engine {
        run("usermod", &["--append", "--groups", ENGINE_GROUP, USER])?;
    }
    Ok(lacks_engine)
}

/// Makes the user the owner of a directory and of everything in it, unless it owns the directory already.
pub(super) fn give_to_user(directory: &Path) -> Result<(), Failure> {
    let owner = fs::metadata(directory).map_err(io_failure("read", directory))?.uid();
    if find_user()?.is_some_and(|user| user.uid.as_raw() == owner) {
        return Ok(());
    }
    run("chown", &["--recursive", USER, &format!("{}/", directory.display())]).map(drop)
}

/// Deletes the user if `dunlin install` has created it. Its data goes to root, because another user may get the id.
pub(super) fn remove_user(data_dir: &Path) -> Result<(), Failure> {
    if find_user()?.is_none_or(|user| user.gecos.as_bytes() != USER_COMMENT.as_bytes()) {
        return Ok(());
    }
    if data_dir.exists() {
        run("chown", &["--recursive", "--from", USER, "root:root", &format!("{}/", data_dir.display())])?;
    }
    run("userdel", &[USER]).map(drop)
}

/// Creates the group and gives it the data directory, from which the socket takes its group. Returns true if the
/// directory had another group.
pub(super) fn grant_group(data_dir: &Path) -> Result<bool, Failure> {
    if find_group(GROUP)?.is_none() {
        run("groupadd", &["--system", GROUP])?;
    }
    let group =
        find_group(GROUP)?.ok_or_else(|| Failure::failed(format!("groupadd did not create the group {GROUP}")))?;
    let grant = || {
        let has_changed = fs::metadata(data_dir)?.gid() != group.gid.as_raw();
        chown(data_dir, None, Some(group.gid.as_raw()))?;
        fs::set_permissions(data_dir, fs::Permissions::from_mode(0o750))?;
        Ok(has_changed)
    };
    grant().map_err(io_failure("change the group of", data_dir))
}

/// Deletes the group. A data directory that stays goes back to root, because another group may get the id.
///
/// The group stays if it is the primary group of a user `dunlin` that an administrator has created.
pub(super) fn remove_group(data_dir: &Path) -> Result<(), Failure> {
    if find_user()?.zip(find_group(GROUP)?).is_some_and(|(user, group)| user.gid == group.gid) {
        return Ok(());
    }
    if data_dir.exists() {
        chown(data_dir, None, Some(0)).map_err(io_failure("change the group of", data_dir))?;
    }
    find_group(GROUP)?.map_or(Ok(()), |_| run("groupdel", &[GROUP]).map(drop))
}

/// Starts the agent now and at every boot.
pub(super) fn start_agent(needs_restart: bool) -> Result<(), Failure> {
    // `enable` also makes systemd read changed units.
    run("systemctl", &["enable", AGENT_UNIT])?;
    let is_healthy = !needs_restart && !has_agent_crashed();
    run("systemctl", &[if is_healthy { "start" } else { "restart" }, AGENT_UNIT]).map(drop)
}

/// True if the agent has exited and systemd is about to start it again.
pub(super) fn has_agent_crashed() -> bool {
    unit_property(AGENT_UNIT, "SubState").is_ok_and(|state| state == "auto-restart" || state == "failed")
}

fn unit_property(unit: &str, name: &str) -> Result<String, Failure> {
    run("systemctl", &["show", "--value", "--property", name, unit])
}

/// The end of the agent's own output, without systemd's messages.
pub(super) fn last_log_lines() -> String {
    let unit = format!("_SYSTEMD_UNIT={AGENT_UNIT}");
    run("journalctl", &["--no-pager", "--output=cat", "--lines=5", &unit]).unwrap_or_else(|e| e.message().to_owned())
}

/// Stops the agent and then its processes, and keeps them from starting at boot.
pub(super) fn stop_agent() -> Result<(), Failure> {
    if unit_property(AGENT_UNIT, "LoadState")? == "not-found" {
        return Ok(());
    }
    run("systemctl", &["disable", AGENT_UNIT])?;
    run("systemctl", &["stop", AGENT_UNIT, PROCESSES_UNIT]).map(drop)
}

/// Makes systemd forget the units. A removed node's agent exits with an error, which would stay listed.
pub(super) fn forget_units() -> Result<(), Failure> {
    for unit in [AGENT_UNIT, PROCESSES_UNIT] {
        let _not_loaded = run("systemctl", &["reset-failed", unit]);
    }
    // systemd cannot remove the unit's control group while workloads outlive the agent, and may not try again.
    for hierarchy in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"] {
        let _absent_or_in_use = fs::remove_dir(Path::new(hierarchy).join("system.slice").join(AGENT_UNIT));
    }
    run("systemctl", &["daemon-reload"]).map(drop)
}
