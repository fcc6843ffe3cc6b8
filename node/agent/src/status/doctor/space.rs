//! Checks the free space and the free inodes on the file system of the data directory.

use std::path::Path;

use nix::sys::statvfs::statvfs;

use super::DISK;
use crate::api::types::{CheckRow, Verdict};

const MIB: u64 = 1 << 20;

/// How much of a resource of the file system is left for users other than root.
#[derive(Clone, Copy, Debug)]
struct Supply {
    free: u64,
    total: u64,
}

impl Supply {
    /// Fails below 1% free and warns below 10%, but only if the free amount is also below the given threshold.
    fn judge(self, fail_below: u64, warn_below: u64) -> Verdict {
        if self.free < fail_below.min(self.total / 100) {
            Verdict::Fail
        } else if self.free < warn_below.min(self.total / 10) {
            Verdict::Warn
        } else {
            Verdict::Ok
        }
    }
}

/// Adds the free space to the `disk` check, and worsens its verdict if little is left.
pub(crate) async fn add_free_space(checks: &mut [CheckRow], data_dir: &Path) {
    let Some(row) = checks.iter_mut().find(|row| row.check == DISK) else { return };
    let path = data_dir.to_owned();
    match tokio::task::spawn_blocking(move || statvfs(&path)).await {
        Ok(Ok(stat)) => {
            let size = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
            let bytes = Supply { free: size(stat.blocks_available()), total: size(stat.blocks()) };
            add_supplies(row, bytes, Supply { free: stat.files_available(), total: stat.files() }, data_dir);
        }
        Ok(Err(_)) | Err(_) => row.seen.insert_str(0, "free space unknown; "),
    }
}

fn add_supplies(row: &mut CheckRow, bytes: Supply, inodes: Supply, data_dir: &Path) {
    // The thresholds are guesses: a log takes up to 20 MiB, an image often 1 GiB. A file system without an inode limit
    // reports zero inodes.
    let (of_bytes, of_inodes) = (bytes.judge(32 * MIB, 2_048 * MIB), inodes.judge(100, 10_000));
    let few_inodes = if of_inodes == Verdict::Ok { String::new() } else { format!(" and {} inodes", inodes.free) };
    row.seen = format!("{} of {} MiB{few_inodes} free; {}", bytes.free / MIB, bytes.total / MIB, row.seen);
    let verdict = of_bytes.max(of_inodes);
    if verdict != Verdict::Ok && verdict >= row.verdict {
        row.verdict = verdict;
        row.remedy = format!("make room on the file system of {}: the agent stops when it is full", data_dir.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::doctor::check;

    #[test]
    fn little_space_or_few_inodes_worsen_the_verdict() {
        let disk = |free_mib: u64| Supply { free: free_mib * MIB, total: 1_000_000 * MIB };
        let inodes = |free| Supply { free, total: 1_000_000 };
        let cases = [
            (disk(5_000), inodes(50_000), Verdict::Ok),
            (disk(5_000), Supply { free: 0, total: 0 }, Verdict::Ok),
            (Supply { free: 6 * MIB, total: 8 * MIB }, inodes(50_000), Verdict::Ok),
            (disk(500), inodes(50_000), Verdict::Warn),
            (disk(0), inodes(50_000), Verdict::Fail),
            (disk(5_000), inodes(0), Verdict::Fail),
        ];
        for (bytes, inodes, expected) in cases {
            let mut row = check(DISK, Verdict::Ok, "1 commit", "");
            add_supplies(&mut row, bytes, inodes, Path::new("/data"));
            assert_eq!(row.verdict, expected, "{row:?}");
        }
    }
}
