//! Adds the free space and the free inodes on the file system of the data directory to the `disk` check.

use std::path::Path;

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::text;
use dunlin_host::space::Space;

use super::DISK;

/// Adds the free space to the `disk` check, and worsens its verdict if little is left.
pub(crate) async fn add_free_space(checks: &mut [CheckRow], data_dir: &Path) {
    let Some(row) = checks.iter_mut().find(|row| row.check == DISK) else { return };
    let Some(space) = Space::measure(data_dir).await else { return row.seen.insert_str(0, "free space unknown; ") };
    let Space { bytes, inodes, .. } = space;
    let few_inodes = if space.has_few_inodes() { format!(" and {} inodes", inodes.free) } else { String::new() };
    row.seen = format!("{} of {}{few_inodes} free; {}", text::bytes(bytes.free), text::bytes(bytes.total), row.seen);
    let verdict = if space.is_full(false) { Verdict::Fail } else { Verdict::Warn };
    if space.is_low() && verdict >= row.verdict {
        row.verdict = verdict;
        row.remedy = format!("make room on the file system of {}: when it is full, nothing starts", data_dir.display());
    }
}
