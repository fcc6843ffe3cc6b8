//! Returns unused memory to the kernel after the keeper has started.
//!
//! A keeper is the whole `dunlin` program. Starting a workload touches megabytes of it (decoding, formatting, the
//! dynamic linker) that are never needed again. Those pages are clean and file-backed, so dropping one costs only a
//! page fault if it is needed after all.

use std::fs;

use nix::errno::Errno;
use nix::poll::PollFd;

/// A generous bound on the stack that the calls in this module use.
const STACK_IN_USE: usize = 32 * 1024;

/// Start and length of a mapping.
type Range = (usize, usize);

/// Drops all pages of clean read-only file mappings, of unused stack and of free heap. Best effort.
pub(super) fn release_memory() {
    if let Some(code) = drop_all_but_code() {
        drop_pages(code);
    }
}

/// Releases memory, then waits until one of the descriptors is ready. The program's code is dropped right before the
/// wait, because each page fault also maps the neighbouring pages.
pub(super) fn release_memory_and_wait(fds: &mut [PollFd<'_>]) -> nix::Result<i32> {
    let code = drop_all_but_code();
    let (start, length) = code.unwrap_or_default();
    let first = fds.as_mut_ptr().cast::<libc::pollfd>();
    let count = fds.len() as libc::nfds_t;
    // SAFETY: dropping the code is safe for the reason given in `drop_pages`, and a length of 0 drops nothing. `PollFd`
    // is a transparent `pollfd`, and `count` of them are valid during the call.
    let ready = unsafe {
        libc::madvise(start as *mut libc::c_void, length, libc::MADV_DONTNEED);
        libc::poll(first, count, -1)
    };
    Errno::result(ready)
}

/// Drops everything except the program's own code, and returns the mapping of that code.
fn drop_all_but_code() -> Option<Range> {
    let smaps = fs::read_to_string("/proc/self/smaps").ok()?;
    let files = clean_mappings(&smaps);
    let stack = unused_stack(&smaps, std::ptr::from_ref(&smaps).addr());
    drop(smaps);
    dunlin_host::heap::release_free_pages();
    if let Some((start, length)) = stack {
        // SAFETY: the stack grows down, and this process has one thread and no signal handlers. So memory this far
        // below a variable of the innermost frame belongs to calls that have returned.
        let _best_effort = unsafe { libc::madvise(start as *mut libc::c_void, length, libc::MADV_DONTNEED) };
    }
    let here = release_memory as fn() as usize;
    let (code, others): (Vec<Range>, Vec<Range>) =
        files.into_iter().partition(|(start, length)| (*start..start.saturating_add(*length)).contains(&here));
    for range in others {
        drop_pages(range);
    }
    code.first().copied()
}

fn drop_pages(range: Range) {
    let (start, length) = range;
    // SAFETY: the range is a private, read-only file mapping without copied pages ("Anonymous" is zero; relocated pages
    // would count there). It has the same content when read from the file again, so no reference sees a change.
    let _best_effort = unsafe { libc::madvise(start as *mut libc::c_void, length, libc::MADV_DONTNEED) };
}

/// The whole stack pages that lie well below the stack address `here`.
fn unused_stack(smaps: &str, here: usize) -> Option<Range> {
    let line = smaps.lines().find(|line| line.ends_with("[stack]"))?;
    let (start, rest) = line.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(rest.split(' ').next()?, 16).ok()?;
    let unused = here.checked_sub(STACK_IN_USE)? & !0xffff;
    (start < unused && here < end).then(|| (start, unused - start))
}

/// The private, read-only file mappings that have resident pages, but no anonymous ones.
fn clean_mappings(smaps: &str) -> Vec<Range> {
    let mut found = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        let mut fields = line.split_ascii_whitespace();
        let (Some(first), Some(second)) = (fields.next(), fields.next()) else { continue };
        if let Some((start, end)) = first.split_once('-') {
            let range = usize::from_str_radix(start, 16).ok().zip(usize::from_str_radix(end, 16).ok());
            let fixed = second.starts_with('r') && second.as_bytes().get(1) == Some(&b'-') && second.ends_with('p');
            let of_file = line.contains(" /");
            current = range.filter(|_| fixed && of_file).map(|(start, end)| (start, end.saturating_sub(start)));
        } else if (first, second) == ("Rss:", "0") {
            // qemu-user reports 0 for every count, also for relocated pages.
            current = None;
        } else if first == "Anonymous:"
            && let Some(mapping) = current.take()
            && second == "0"
        {
            found.push(mapping);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clean_file_mappings_are_dropped() {
        let smaps = "1000-3000 r-xp 00000000 00:01 7 /bin/x\nAnonymous: 0 kB\n\
                     3000-4000 r--p 00000000 00:01 7 /bin/x\nAnonymous: 4 kB\n\
                     4000-5000 rw-p 00000000 00:01 7 /bin/x\nAnonymous: 0 kB\n\
                     5000-6000 r--p 00000000 00:00 0 [vvar]\nAnonymous: 0 kB\n\
                     6000-7000 r--s 00000000 00:01 8 /tmp/y\nAnonymous: 0 kB\n";
        assert_eq!(clean_mappings(smaps), [(0x1000, 0x2000)]);
    }

    #[test]
    fn mapping_without_counted_pages_is_kept() {
        assert_eq!(clean_mappings("1000-3000 r--p 00000000 00:01 7 /bin/x\nRss: 0 kB\nAnonymous: 0 kB\n"), []);
    }

    #[test]
    fn only_unused_stack_is_dropped() {
        let smaps = "7f0000000000-7f0000100000 rw-p 00000000 00:00 0    [stack]\n";
        assert_eq!(unused_stack(smaps, 0x7f00_000f_0000), Some((0x7f00_0000_0000, 0xe_0000)));
        assert_eq!(unused_stack(smaps, 0x7f00_0000_4000), None);
        assert_eq!(unused_stack(smaps, 0x1000), None, "another thread's stack");
        assert_eq!(unused_stack("", 0x7f00_000f_0000), None);
    }

    #[test]
    fn process_keeps_running_after_releasing_memory() {
        release_memory();
        let (read, write) = std::io::pipe().unwrap();
        drop(write);
        let mut fds = [PollFd::new(std::os::fd::AsFd::as_fd(&read), nix::poll::PollFlags::POLLIN)];
        assert_eq!(release_memory_and_wait(&mut fds), Ok(1), "a closed pipe is ready");
        assert!(!clean_mappings(&fs::read_to_string("/proc/self/smaps").unwrap()).is_empty());
    }
}
