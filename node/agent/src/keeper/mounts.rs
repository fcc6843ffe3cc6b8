//! Mounts of the workload's own: the attempt's `resolv.conf` in place of the host's.
//!
//! The keeper takes them for itself, before there is a workload to inherit them: so a failure is told like any other, and
//! nothing needs doing between fork and exec. What the host mounts later arrives here as well, what is mounted here stays here.
//!
//! Never: a change that the host sees, or a workload that does not start for want of this.

use std::fs::{self, File, Permissions};
use std::io;
use std::iter::successors;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::process::Command;
use tokio::time::timeout;

use super::log::LogWriter;
use super::record::{self, STARTED, Started};
use super::run::block_signals;
use crate::dns::RESOLV_CONF;

/// Name of the file in an attempt's directory. Where there is none, the workload sees the host's.
pub(crate) const OWN: &str = "resolv.conf";
/// Bytes that it has at least: more than its lines take as a rule, whomever they name.
const ROOM: usize = 256;
/// Of `linux/fcntl.h`: tell of what is made in a folder or moved there, each time.
const NEW_FILES: libc::c_ulong = 0x8000_0004;
/// A link that leads on more often leads in a circle.
const MOST_LINKS: usize = 8;
/// A trial takes milliseconds.
const TRIAL: Duration = Duration::from_secs(5);

/// What this keeper and its workload see, and nobody else.
#[derive(Debug)]
pub(super) struct Mounts {
    /// Folders of which SIGIO tells as long as they are open.
    watched: Vec<File>,
}

impl Mounts {
    /// Takes them if the attempt in the current directory has a file of its own.
    pub(super) fn take(log: &mut LogWriter) -> Option<Self> {
        if !Path::new(OWN).exists() {
            return None;
        }
        let mut mounts = Self { watched: Vec::new() };
        match part().and_then(|()| mounts.renew()) {
            Ok(()) => Some(mounts),
            Err(error) => {
                log.note(&format!(
                    "it asks what this host asks for names: {RESOLV_CONF} of its own is not to be had: {error}"
                ));
                None
            }
        }
    }

    /// Puts the file in its place, unless it is there. Whoever replaces the host's file, as DHCP clients do, takes away what is
    /// mounted over it, in all namespaces: so this is done again after each SIGIO.
    pub(super) fn renew(&mut self) -> io::Result<()> {
        // First, or a change between the two would be missed.
        self.watch();
        let identity = |path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        if identity(RESOLV_CONF)? == identity(OWN)? { Ok(()) } else { bind(OWN, RESOLV_CONF) }
    }

    fn watch(&mut self) {
        self.watched = places(Path::new(RESOLV_CONF)).filter_map(|place| tell_of(place.parent()?).ok()).collect();
    }
}

/// Where a file stands, and each place to which it leads as a link, though nothing be there now: its next one may come there.
fn places(file: &Path) -> impl Iterator<Item = PathBuf> {
    let next = |at: &PathBuf| Some(at.parent()?.join(fs::read_link(at).ok()?));
    successors(Some(file.to_path_buf()), next).take(MOST_LINKS)
}

fn tell_of(folder: &Path) -> io::Result<File> {
    let folder = File::open(folder)?;
    // SAFETY: the file is open, and the argument a number.
    Errno::result(unsafe { libc::fcntl(folder.as_raw_fd(), libc::F_NOTIFY, NEW_FILES) })?;
    Ok(folder)
}

/// Has this thread see mounts of its own from now on, and a process that has but this one.
fn part() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    Ok(mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?)
}

fn bind(source: &str, target: &str) -> io::Result<()> {
    Ok(mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// True if keepers can have mounts of their own. Tried, since root may be kept from it (in a container, say), and by a process of
/// its own: some rules kill who breaks them.
pub(crate) async fn can_be_had(keeper: &Path) -> bool {
    let mut trial = Command::new(keeper);
    trial.args(["keep", "--mounts"]).env_clear().kill_on_drop(true);
    trial.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    matches!(timeout(TRIAL, trial.status()).await, Ok(Ok(status)) if status.success())
}

/// The trial: all that keepers do, and the commands of health checks.
pub(super) fn try_out() -> io::Result<()> {
    if !is_shared(&fs::read_to_string("/proc/self/mountinfo")?) {
        return Err(io::Error::other("what the host mounts later would not arrive"));
    }
    // SIGIO would end this process.
    let _signals = block_signals()?;
    part()?;
    bind("/etc", "/etc")?;
    let _watched = tell_of(Path::new("/etc"))?;
    Ok(setns(File::open("/proc/self/ns/mnt")?, CloneFlags::CLONE_NEWNS)?)
}

/// Whether `/` passes on what is mounted below it, to a namespace that is made from this one: proc_pid_mountinfo(5).
fn is_shared(mounts: &str) -> bool {
    let root = mounts.lines().rfind(|line| line.split(' ').nth(4) == Some("/"));
    let mut options = root.into_iter().flat_map(|line| line.split(' ').skip(6).take_while(|option| *option != "-"));
    options.any(|option| option.starts_with("shared:") || option.starts_with("master:"))
}

/// Has the workload of the attempt in this directory see this text as its `resolv.conf`, whatever user it becomes.
///
/// It may be reading: what is mounted has to stay the same file, so it is written in place, all at once and always as long.
pub(crate) fn write(dir: &Path, text: &str) -> io::Result<()> {
    let text = format!("{text:ROOM$}\n");
    let file = File::options().write(true).create(true).truncate(false).open(dir.join(OWN))?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.set_permissions(Permissions::from_mode(0o644))
}

/// The same for a workload that runs, unless it sees the host's file or has named other servers itself.
pub(crate) fn rewrite(dir: &Path, text: &str) -> io::Result<()> {
    let before = fs::read_to_string(dir.join(OWN)).unwrap_or_default();
    if before.lines().next() == text.lines().next() { write(dir, text) } else { Ok(()) }
}

/// The mount namespace of the attempt in this directory; none if it has the host's, or does not run.
pub(crate) fn of(dir: &Path) -> Option<File> {
    if !dir.join(OWN).exists() {
        return None;
    }
    let started: Started = record::read(dir, STARTED).ok()??;
    let namespace = File::open(format!("/proc/{}/ns/mnt", started.keeper.pid)).ok()?;
    // Looked at afterwards: until then the number was still its own.
    started.keeper.is_alive().then_some(namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_root_that_is_shared_passes_on_what_is_mounted_later() {
        let dev = "24 28 0:6 / /dev rw shared:2 - devtmpfs dev rw";
        let root = |options: &str| format!("{dev}\n28 1 8:1 / / rw,relatime {options}- ext4 /dev/shared:1 rw\n");
        for options in ["shared:1 ", "master:1 ", "shared:7 master:1 "] {
            assert!(is_shared(&root(options)), "{options}");
        }
        assert!(!is_shared(&root("")) && !is_shared(&root("unbindable ")) && !is_shared(""));
        // The last one mounted there is the one that is seen.
        assert!(!is_shared(&(root("shared:1 ") + &root(""))));
    }

    #[test]
    fn what_is_written_again_is_the_same_file_and_as_long() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join(OWN);
        let [one, two] =
            ["", "nameserver 192.0.2.7\n"].map(|second| format!("nameserver 127.1.2.3\n{second}search a.b\n"));
        rewrite(dir.path(), &one).unwrap();
        assert!(!own.exists(), "it sees the host's");
        write(dir.path(), &one).unwrap();
        let mounted = File::open(&own).unwrap();
        let seen = || {
            let mut bytes = vec![0; usize::try_from(mounted.metadata().unwrap().len()).unwrap()];
            mounted.read_exact_at(&mut bytes, 0).unwrap();
            String::from_utf8(bytes).unwrap()
        };
        let first = seen();
        for text in [&two, &one] {
            rewrite(dir.path(), text).unwrap();
            assert_eq!((seen().trim_end(), seen().len()), (text.trim_end(), first.len()));
        }
        fs::write(&own, "nameserver 10.8.0.1\n").unwrap();
        rewrite(dir.path(), &two).unwrap();
        assert_eq!(seen(), "nameserver 10.8.0.1\n", "its own");
    }

    #[test]
    fn a_link_that_leads_nowhere_is_followed_there() {
        let dir = tempfile::tempdir().unwrap();
        let [conf, circle] = ["resolv.conf", "circle"].map(|name| dir.path().join(name));
        std::os::unix::fs::symlink("resolve/stub.conf", &conf).unwrap();
        assert_eq!(places(&conf).collect::<Vec<_>>(), [conf, dir.path().join("resolve/stub.conf")]);
        std::os::unix::fs::symlink("circle", &circle).unwrap();
        assert_eq!(places(&circle).count(), MOST_LINKS);
    }

    #[tokio::test]
    async fn whoever_does_not_come_back_well_has_no_mounts() {
        assert!(can_be_had(Path::new("/bin/true")).await);
        assert!(!can_be_had(Path::new("/bin/false")).await && !can_be_had(Path::new("/nonexistent")).await);
    }
}
