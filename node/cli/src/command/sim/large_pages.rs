//! Enables huge pages for large simulations.
//!
//! A thousand other nodes run between two events of one virtual node. With 4 KB pages, that evicts the node's memory
//! from the TLB, and page table walks take a fifth of the time. glibc's allocator uses 2 MB pages only if it is
//! configured before the process starts, so the process re-executes itself. Other allocators are left alone.
//!
//! The re-execution must happen before any step that cannot be repeated.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// The smallest cluster that benefits. Smaller ones mostly fit in the CPU's caches.
const LARGE: u32 = 300;
/// The variable that configures glibc's allocator. If the user has set it, it is left alone.
const NAME: &str = "GLIBC_TUNABLES";
/// Marks the re-executed process. Some loaders remove `GLIBC_TUNABLES` for a program with capabilities.
const REEXECUTED: &str = "DUNLIN_LARGE_PAGES";
/// Huge pages, heap growth in steps of 64 MiB, and one arena. One arena is slower with several threads, so this is used
/// only for one job.
const VALUE: &str = "glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864:glibc.malloc.arena_max=1";

/// Re-executes the process with huge pages if that is faster for this number of nodes and parallel jobs.
///
/// It returns if that is not useful or not possible; the simulation works either way. Call it before reading any file,
/// since the file may be a pipe.
pub(in crate::command) fn enable_if_useful(nodes: u32, jobs: usize) {
    let is_glibc = cfg!(all(target_os = "linux", target_env = "gnu"));
    let is_configured = [NAME, REEXECUTED].into_iter().any(|name| std::env::var_os(name).is_some());
    // Under a unit test the process is the test harness, which would start all of its tests again.
    if cfg!(test) || !is_glibc || is_configured || nodes < LARGE || jobs > 1 {
        return;
    }
    let mut arguments = std::env::args_os();
    let (Ok(program), Some(name)) = (std::env::current_exe(), arguments.next()) else { return };
    // If the names differ, the process was started through a loader, and `current_exe` is that loader.
    if program.file_name() == Path::new(&name).file_name() {
        let _exec_error = Command::new(program).arg0(name).args(arguments).env(NAME, VALUE).env(REEXECUTED, "1").exec();
    }
}
