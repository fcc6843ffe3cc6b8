//! Tells whether the host can still start processes, which a fork bomb prevents.

use std::fs;
use std::path::Path;

/// A start of a command in a container takes some dozen threads.
const MIN_SPARE: u64 = 64;
/// A limit counts as reached with less than one part in this many left. The kernel holds 300 ids back.
const SPARE_SHARE: u64 = 50;

/// True if next to no process ids are left on the host, or in a control group around this process, as in an LXC.
/// It reads only files that the kernel keeps in memory.
#[must_use]
pub fn are_used_up() -> bool {
    are_used_up_below(Path::new("/"))
}

fn are_used_up_below(root: &Path) -> bool {
    // The fourth field is `running/all`, and counts threads.
    let load = fs::read_to_string(root.join("proc/loadavg")).unwrap_or_default();
    let threads = load.split([' ', '/']).nth(4).and_then(|count| count.parse().ok());
    let kernel = root.join("proc/sys/kernel");
    if ["pid_max", "threads-max"].iter().any(|name| count_spare(threads, &kernel.join(name)) == Some(0)) {
        return true;
    }

    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let count_spare_in =
        |group: &Path, _| count_spare(read_number(&group.join("pids.current")), &group.join("pids.max"));
    crate::smallest(&root.join("sys/fs/cgroup"), &groups, "pids", count_spare_in) == Some(0)
}

/// The ids that are left below a limit, without the reserve. None if there is no limit.
fn count_spare(used: Option<u64>, limit_file: &Path) -> Option<u64> {
    let limit = read_number(limit_file)?;
    Some(limit.saturating_sub(used? + MIN_SPARE.max(limit / SPARE_SHARE)))
}

/// None for a missing file, and for the word `max`.
fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_used_up_near_the_limit_of_the_kernel_or_of_an_enclosing_group() {
        let cases = [
            ("proc/loadavg", "9.00 2.00 1.00 3/900 77\n", false),
            ("proc/loadavg", "9.00 2.00 1.00 3/32400 77\n", true),
            ("proc/sys/kernel/threads-max", "510\n", true),
            ("sys/fs/cgroup/pids.max", "max\n", false),
            ("sys/fs/cgroup/pids.max", "510\n", true),
            ("sys/fs/cgroup/pids/host/pids.max", "510\n", true),
        ];
        for (path, text, is_used_up) in cases {
            let root = tempfile::tempdir().unwrap();
            let files = [
                ("proc/loadavg", "9.00 2.00 1.00 3/500 77\n"),
                ("proc/sys/kernel/pid_max", "32768\n"),
                ("proc/self/cgroup", "3:pids:/host/agent\n0::/system.slice/dunlin.service\n"),
                ("sys/fs/cgroup/pids.current", "500\n"),
                ("sys/fs/cgroup/pids/host/pids.current", "500\n"),
                (path, text),
            ];
            for (path, text) in files {
                fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
                fs::write(root.path().join(path), text).unwrap();
            }
            assert_eq!(are_used_up_below(root.path()), is_used_up, "{path}: {text}");
        }
    }
}
