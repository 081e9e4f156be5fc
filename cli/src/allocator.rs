//! The global allocator of `sealane`: mimalloc, with large zeroed allocations that use no memory until they are written.
//!
//! glibc's allocator takes up to a third of a server's CPU, and musl's has one lock for all threads. Transparent huge pages are off,
//! because they raise the memory of a small process.
//!
//! sled allocates 26 MiB of zeroed tables, and writes to hardly any of it. mimalloc may make all of such an allocation resident,
//! depending on what the process has freed before. A server's memory would then differ by that much from one start to the next.
#![allow(unsafe_code, reason = "an allocator has no safe interface")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// The size of sled's smallest table. Smaller allocations, such as buffers, are written at once.
#[cfg(target_os = "linux")]
const MIN_LAZY_BYTES: usize = 512 << 10;

/// The allocator.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every method passes its arguments to mimalloc and returns its result.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's contract is the same.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        let block = unsafe { MiMalloc.alloc_zeroed(layout) };
        #[cfg(target_os = "linux")]
        if layout.size() >= MIN_LAZY_BYTES && !block.is_null() {
            let page = rustix::param::page_size();
            let skipped = block.align_offset(page);
            let length = layout.size().saturating_sub(skipped) / page * page;
            // SAFETY: these pages lie within the block, which nobody else has yet. They are private and anonymous, so they still read
            // as zero afterwards. A failure only leaves them resident.
            _ = unsafe {
                rustix::mm::madvise(
                    block.wrapping_add(skipped).cast(),
                    length,
                    rustix::mm::Advice::LinuxDontNeed,
                )
            };
        }
        block
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    fn resident_pages(block: *const u8, size: usize) -> usize {
        let page = rustix::param::page_size();
        let mut entries = vec![0; size / page * 8];
        let map = std::fs::File::open("/proc/self/pagemap").unwrap();
        map.read_exact_at(&mut entries, (block.addr() / page * 8) as u64).unwrap();
        entries.as_chunks().0.iter().filter(|entry| u64::from_ne_bytes(**entry) >> 63 == 1).count()
    }

    #[test]
    fn a_large_zeroed_allocation_of_used_memory_is_zero_and_not_resident() {
        for size in [MIN_LAZY_BYTES, MIN_LAZY_BYTES + 1001, 4 << 20] {
            let layout = Layout::from_size_align(size, 8).unwrap();
            // SAFETY: each block is used within its size, and freed once.
            unsafe {
                let used = Allocator.alloc(layout);
                used.write_bytes(0xff, size);
                Allocator.dealloc(used, layout);
                let block = Allocator.alloc_zeroed(layout);
                let resident = resident_pages(block, size);
                assert!(resident <= 2, "{resident} pages of {size} bytes are resident");
                assert!(std::slice::from_raw_parts(block, size).iter().all(|byte| *byte == 0));
                Allocator.dealloc(block, layout);
            }
        }
    }
}
