//! Keeps dunlin's own processes running when a workload uses up the host's memory.
//!
//! Before the kernel kills a leaking workload, it evicts the pages of all programs. A process then waits for the disk
//! at every step, for seconds. An agent would be declared down, and a guard would miss the end of its lease. So each
//! such process locks its program and libraries. All processes of one binary share those pages.

use std::ops::Range;
use std::path::Path;
use std::{fs, io, thread};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nix::unistd::{read, write};

/// The bytes that one call loads. The process can neither map memory nor change its user during that call.
const LOAD_STEP: usize = 1 << 20;

/// Locks this process's program and libraries in memory. Its heap, its stacks and its mapped data stay unlocked.
///
/// It waits for no disk: a thread loads the pages that the process has not used yet. Children inherit no lock.
///
/// # Errors
/// The process lacks `CAP_IPC_LOCK`, and its `RLIMIT_MEMLOCK` is too low. The mappings that fit are locked anyway.
pub fn lock_program() -> io::Result<()> {
    let maps = fs::read("/proc/self/maps")?;
    let mut locked = Vec::new();
    let mut result = Ok(());
    for range in list_program_mappings(&String::from_utf8_lossy(&maps)) {
        // SAFETY: a lock changes neither the content nor the protection of memory.
        match Errno::result(unsafe { libc::mlock2(range.start as _, range.len(), libc::MLOCK_ONFAULT) }) {
            Ok(_) => locked.push(range),
            Err(error) => result = Err(error.into()),
        }
    }

    thread::Builder::new().name("load".to_owned()).spawn(move || {
        for range in locked {
            load(range);
        }
    })?;
    result
}

/// Reads all pages of a locked mapping, because the code that handles a failure has often not run before.
fn load(range: Range<usize>) {
    for start in range.clone().step_by(LOAD_STEP) {
        let length = LOAD_STEP.min(range.end - start);
        // SAFETY: neither call changes the content or the protection of memory.
        unsafe {
            // Linux before 5.14 lacks this advice. A plain lock loads pages too, while the process has the right to it.
            if libc::madvise(start as _, length, libc::MADV_POPULATE_READ) != 0 {
                libc::mlock(start as _, length);
            }
        }
    }
}

/// One line of `/proc/PID/maps`.
struct Mapping<'a> {
    range: Range<usize>,
    permissions: &'a str,
    /// The device and the inode.
    file: (&'a str, &'a str),
}

impl<'a> Mapping<'a> {
    /// None for a mapping without a file.
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let permissions = fields.next()?;
        let device = fields.nth(1)?;
        let inode = fields.next()?;
        (inode != "0").then_some(Self { range, permissions, file: (device, inode) })
    }
}

/// The readable mappings of all files from which the process runs code.
fn list_program_mappings(maps: &str) -> Vec<Range<usize>> {
    let mut mappings: Vec<Mapping<'_>> = maps.lines().filter_map(Mapping::parse).collect();
    let programs: Vec<_> = mappings.iter().filter(|it| it.permissions.contains('x')).map(|it| it.file).collect();
    mappings.retain(|it| it.permissions.starts_with('r') && programs.contains(&it.file));
    mappings.into_iter().map(|it| it.range).collect()
}

/// Raises a negative OOM score to 0. Otherwise a workload would inherit the protection that systemd gives the agent.
///
/// Makes only system calls, so it may run between fork and exec.
pub fn drop_oom_protection() {
    let _has_no_proc = raise_negative_score(Path::new("/proc/self/oom_score_adj"));
}

fn raise_negative_score(path: &Path) -> nix::Result<()> {
    let mut sign = [0];
    read(open(path, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?, &mut sign)?;
    if sign == *b"-" {
        write(open(path, OFlag::O_WRONLY | OFlag::O_TRUNC | OFlag::O_CLOEXEC, Mode::empty())?, b"0")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dunlin_test_host::wait::until;

    use super::*;

    #[test]
    fn locked_mappings_are_files_and_get_all_their_pages() {
        // Without root, only the mappings that fit the limit are locked.
        let _may_exceed_the_limit = lock_program();
        until("all locked pages", Duration::from_secs(60), || {
            let smaps = fs::read_to_string("/proc/self/smaps").unwrap();
            let lines: Vec<&str> = smaps.lines().collect();
            let mut locked = lines.split_inclusive(|line| line.starts_with("VmFlags:")).collect::<Vec<_>>();
            locked.retain(|entry| entry.last().is_some_and(|flags| flags.contains(" lo")));
            assert!(!locked.is_empty());

            for entry in locked {
                assert!(Mapping::parse(entry[0]).is_some(), "{} is no file", entry[0]);
                let read = |key: &str| entry.iter().find_map(|line| line.strip_prefix(key)).map(str::trim);
                if read("Rss:") != read("Size:") {
                    return Err(entry.join("\n"));
                }
            }
            Ok(())
        });
    }

    #[test]
    fn only_programs_and_libraries_are_locked() {
        let maps = "1000-2000 r--p 00000000 08:01 7 /usr/bin/dunlin (deleted)\n\
                    2000-5000 r-xp 00001000 08:01 7 /usr/bin/dunlin (deleted)\n\
                    5000-6000 ---p 00004000 08:01 7 /usr/bin/dunlin (deleted)\n\
                    6000-7000 rw-p 00004000 08:01 7 /usr/bin/dunlin (deleted)\n\
                    7000-8000 rw-p 00000000 00:00 0 [heap]\n\
                    8000-9000 r--p 00000000 08:02 7 /srv/data\n\
                    9000-a000 r-xp 00000000 00:00 0 [vdso]\n";
        assert_eq!(list_program_mappings(maps), [0x1000..0x2000, 0x2000..0x5000, 0x6000..0x7000]);
    }

    #[test]
    fn only_a_negative_oom_score_is_raised() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (before, after) in [("-500\n", "0"), ("200\n", "200\n")] {
            fs::write(&file, before).unwrap();
            raise_negative_score(file.path()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after);
        }
    }
}
