//! The process's allocator: the C library's, until a simulation switches to mimalloc.
//!
//! A simulation frees on one thread what another has allocated, and touches more memory than the TLB covers. mimalloc
//! needs no lock for the first, and uses huge pages against the second. Agents and keepers do not switch, because a
//! huge page would multiply their idle memory.
#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};

use mimalloc::MiMalloc;

/// It never becomes false again. A thread that gets a block from mimalloc, or from a thread that did, sees it true.
static USES_MIMALLOC: AtomicBool = AtomicBool::new(false);

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

struct Allocator;

/// Makes mimalloc serve all later allocations. Earlier blocks stay with the C library.
pub(crate) fn switch_to_mimalloc() {
    USES_MIMALLOC.store(true, Ordering::Relaxed);
}

fn uses_mimalloc() -> bool {
    USES_MIMALLOC.load(Ordering::Relaxed)
}

fn is_from_mimalloc(block: *const u8) -> bool {
    // SAFETY: the function accepts any address, and does not read the memory there.
    uses_mimalloc() && unsafe { mimalloc::sys::mi_any_heap_contains(block.cast()) }
}

// SAFETY: each call goes on unchanged, and a block always returns to the allocator that it came from.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { if uses_mimalloc() { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { if uses_mimalloc() { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if is_from_mimalloc(block) {
            unsafe { MiMalloc.realloc(block, layout, size) }
        } else {
            unsafe { System.realloc(block, layout, size) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { if is_from_mimalloc(block) { MiMalloc.dealloc(block, layout) } else { System.dealloc(block, layout) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_from_before_the_switch_grows_and_is_freed_after_it() {
        let layout = Layout::new::<u8>();
        // SAFETY: the block has one initialised byte, and the global allocator accepts the C library's blocks.
        let mut earlier = unsafe { Vec::from_raw_parts(System.alloc_zeroed(layout), 1, 1) };
        switch_to_mimalloc();

        for size in [100, 100_000, 100_000_000] {
            earlier.reserve(size);
            let later = Vec::<u8>::with_capacity(size);
            assert!(!is_from_mimalloc(earlier.as_ptr()), "{size}");
            assert!(is_from_mimalloc(later.as_ptr()), "{size}");
        }
        assert_eq!(earlier, [0]);
    }
}
