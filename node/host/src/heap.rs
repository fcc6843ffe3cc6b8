//! Makes glibc's allocator return the memory that a job has freed.
//!
//! By itself, glibc returns only the end of a heap. Each large block that is freed also raises two limits: the size
//! from which a block gets a mapping of its own, up to 32 MiB, and the free end that a heap keeps, up to 64 MiB. Each
//! thread of a backup or a restore has its own heap, and so would leave its largest buffers behind.

use std::time::Duration;
use std::{io, thread};

/// A block of this size gets its own mapping, and a heap keeps no longer free end. The buffers of a stream are
/// smaller, so they are used again without page faults.
#[cfg(target_env = "gnu")]
const LARGE: libc::c_int = 1 << 20;
/// The pause between two returns of the free pages within the heaps. A guess.
const PAUSE: Duration = Duration::from_secs(10);

/// From now on, returns large blocks to the kernel at once, and other free memory within seconds. That includes the
/// memory of a stream, which goes on long after its largest work.
///
/// # Errors
/// The thread for that cannot start.
pub fn keep_small() -> io::Result<()> {
    fix_limits();
    thread::Builder::new().name("heap".to_owned()).spawn(|| {
        loop {
            thread::sleep(PAUSE);
            release_free_pages();
        }
    })?;
    Ok(())
}

fn fix_limits() {
    #[cfg(target_env = "gnu")]
    for limit in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: these limits only choose where later blocks lie, and when free memory is returned.
        let _is_valid = unsafe { libc::mallopt(limit, LARGE) };
    }
}

/// Returns the free pages within the heaps to the kernel.
pub fn release_free_pages() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: it only returns free heap memory to the kernel.
        let _whether_it_did = unsafe { libc::malloc_trim(0) };
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use std::hint::black_box;

    use super::*;

    const PACK: usize = 8 << 20;

    /// True if the page at an address is mapped and in memory.
    fn is_resident(address: usize) -> bool {
        let mut state = 0_u8;
        // SAFETY: the kernel checks the address, and writes one byte for one page.
        let result = unsafe { libc::mincore((address & !0xffff) as *mut libc::c_void, 1, &raw mut state) };
        result == 0 && state & 1 == 1
    }

    #[test]
    fn freed_pack_leaves_memory_even_after_a_larger_block() {
        fix_limits();
        drop(black_box(vec![1_u8; 2 * PACK]));

        // Another test may map the same address in between.
        let is_returned = (0..10).any(|_| {
            let pack = black_box(vec![1_u8; PACK]);
            let middle = pack.as_ptr().addr() + PACK / 2;
            drop(pack);
            !is_resident(middle)
        });
        assert!(is_returned);
    }
}
