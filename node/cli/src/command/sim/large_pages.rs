//! Large pages for large worlds.
//!
//! Between two events of one virtual node a thousand others are visited. With pages of 4 KB the processor has then forgotten
//! where that node's memory lies, and a fifth of the time goes into looking it up. glibc's allocator asks for pages of 2 MB if
//! it was told so before the process began: so the process begins once more. Other allocators have their own ways.
//!
//! Never: after anything was done that must not be done twice.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// In worlds of fewer nodes a visit finds most in the processor's caches.
const LARGE: u32 = 300;
/// What tells the allocator. Whoever sets it has other wishes.
const NAME: &str = "GLIBC_TUNABLES";
/// Set in the process that has begun once more. Not every loader hands the other one on to a program with capabilities.
const AGAIN: &str = "DUNLIN_LARGE_PAGES";
/// Large pages, taken in portions that have room for some, and for one thread: with several, sharing one arena costs more.
const VALUE: &str = "glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864:glibc.malloc.arena_max=1";

/// Begins the process once more with large pages, if worlds of so many nodes, so many at a time, are faster for it. It comes
/// back if not, and where that cannot be done: all works without. To be called before any file is read, which may be a pipe.
pub(in crate::command) fn ask_for(nodes: u32, jobs: usize) {
    let is_glibc = cfg!(all(target_os = "linux", target_env = "gnu"));
    let is_told = [NAME, AGAIN].into_iter().any(|name| std::env::var_os(name).is_some());
    // Under a unit test the process is the test harness, which would start all of its tests again.
    if cfg!(test) || !is_glibc || is_told || nodes < LARGE || jobs > 1 {
        return;
    }
    let mut typed = std::env::args_os();
    let (Ok(program), Some(name)) = (std::env::current_exe(), typed.next()) else { return };
    // Started through a loader, that one is the program.
    if program.file_name() == Path::new(&name).file_name() {
        let _small_ones_do = Command::new(program).arg0(name).args(typed).env(NAME, VALUE).env(AGAIN, "1").exec();
    }
}
