//! The global allocator. Most of what a request allocates is small and freed on another thread, which mimalloc handles
//! well. Large blocks, which are mostly encoded objects, come from glibc.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ffi::c_void,
};

use mimalloc::MiMalloc;

use crate::heap::{self, Source};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The alignment that every block of mimalloc has.
const NATURAL_ALIGNMENT: usize = size_of::<usize>();
/// For larger blocks mimalloc keeps pages of 512 KiB or 4 MiB for each thread and size class, and one block in use keeps
/// its whole page resident. glibc has one heap for all threads and sizes, and returns any free part of it.
const SMALL_BYTES_MAX: usize = 8 << 10;

// Declared in `mimalloc.h`; the crate does not export them.
unsafe extern "C" {
    fn mi_malloc(size: usize) -> *mut c_void;
    fn mi_zalloc(size: usize) -> *mut c_void;
    safe fn mi_good_size(size: usize) -> usize;
}

/// [`MiMalloc`] calls `mi_malloc_aligned` for every block. Unless a free block is at hand, that takes a slow path and
/// adds the alignment to any size that is not a power of two, which often moves the block to the next size class.
///
/// mimalloc also leaves a block as it is when it shrinks by up to a half, so `shrink_to_fit` would rarely free anything.
struct Allocator;

#[inline]
fn source(size: usize) -> Source {
    if size > SMALL_BYTES_MAX { Source::Glibc } else { Source::Mimalloc }
}

/// Counts a block that has changed from `before` to `size` bytes within one allocator, unless that has failed.
#[inline]
fn counted(block: *mut u8, before: usize, size: usize) -> *mut u8 {
    if !block.is_null() {
        heap::count(source(size), size.cast_signed() - before.cast_signed());
    }
    block
}

// SAFETY: the size in a block's layout tells which allocator it belongs to, and the block has the layout's alignment.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those of `System` and `MiMalloc`, and `mi_malloc` takes any size.
        let block = unsafe {
            if layout.size() > SMALL_BYTES_MAX {
                System.alloc(layout)
            } else if layout.align() <= NATURAL_ALIGNMENT {
                mi_malloc(layout.size()).cast()
            } else {
                MiMalloc.alloc(layout)
            }
        };
        counted(block, 0, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        let block = unsafe {
            if layout.size() > SMALL_BYTES_MAX {
                System.alloc_zeroed(layout)
            } else if layout.align() <= NATURAL_ALIGNMENT {
                mi_zalloc(layout.size()).cast()
            } else {
                MiMalloc.alloc_zeroed(layout)
            }
        };
        counted(block, 0, layout.size())
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        heap::count(source(layout.size()), -layout.size().cast_signed());
        // SAFETY: the layout is the block's, and mimalloc frees the blocks of all its functions alike.
        unsafe {
            if layout.size() > SMALL_BYTES_MAX {
                System.dealloc(block, layout)
            } else {
                MiMalloc.dealloc(block, layout)
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if layout.size().min(size) > SMALL_BYTES_MAX {
            // SAFETY: as in `dealloc`.
            return counted(unsafe { System.realloc(block, layout, size) }, layout.size(), size);
        }
        let stays_small = layout.size().max(size) <= SMALL_BYTES_MAX;
        if stays_small && (size >= layout.size() || mi_good_size(size) == mi_good_size(layout.size())) {
            // SAFETY: as in `dealloc`. For a natural alignment mimalloc takes the plain path by itself.
            return counted(unsafe { MiMalloc.realloc(block, layout, size) }, layout.size(), size);
        }
        // SAFETY: the caller guarantees that the size is valid for this alignment, and both blocks hold what is copied.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_usable_size(block: *const c_void) -> usize;
        fn mi_is_in_heap_region(block: *const c_void) -> bool;
    }

    #[test]
    fn blocks_are_aligned_and_no_larger_than_their_size_class() {
        for (size, align) in [(48, 8), (96, 8), (640, 8), (1536, 8), (48, 16), (96, 64), (100, 4096)] {
            let layout = Layout::from_size_align(size, align).unwrap();
            // SAFETY: the size is not zero, and each block is freed once, with its layout.
            unsafe {
                let blocks = (0..1000).flat_map(|_| [ALLOCATOR.alloc(layout), ALLOCATOR.alloc_zeroed(layout)]);
                for block in blocks.collect::<Vec<_>>() {
                    assert_eq!(block.addr() % align, 0, "{layout:?}");
                    assert!(align > NATURAL_ALIGNMENT || mi_usable_size(block.cast()) == size, "{layout:?}");
                    ALLOCATOR.dealloc(block, layout);
                }
            }
        }
    }

    #[test]
    fn shrinking_keeps_the_content_and_frees_the_rest() {
        for (before, after) in [(768, 512), (4096, 2560), (64, 48), (1024, 8)] {
            let content: Vec<u8> = (0..=u8::MAX).cycle().take(after).collect();
            let mut bytes = Vec::with_capacity(before);
            bytes.extend_from_slice(&content);
            bytes.shrink_to_fit();
            // SAFETY: the block is alive, and mimalloc's.
            assert_eq!(unsafe { mi_usable_size(bytes.as_ptr().cast()) }, after);
            assert_eq!(bytes, content);
        }
    }

    #[test]
    fn a_block_that_crosses_the_size_limit_changes_its_allocator_and_keeps_its_content() {
        let sizes = [1, 4000, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 20_000, 1 << 20];
        let pairs = sizes.into_iter().flat_map(|before| sizes.map(|after| (before, after)));
        for ((before, after), align) in pairs.flat_map(|pair| [1, 16, 4096].map(|align| (pair, align))) {
            let layout = |size| Layout::from_size_align(size, align).unwrap();
            let kept = before.min(after);
            // SAFETY: no size is zero, each access is within the block, and it is freed once, with its last layout.
            unsafe {
                let block = ALLOCATOR.alloc_zeroed(layout(before));
                assert_eq!((*block, *block.add(before - 1)), (0, 0));
                block.write_bytes(7, before);
                let block = ALLOCATOR.realloc(block, layout(before), after);
                assert_eq!(block.addr() % align, 0);
                assert_eq!(mi_is_in_heap_region(block.cast()), after <= SMALL_BYTES_MAX, "{before} {after} {align}");
                assert!(std::slice::from_raw_parts(block, kept) == vec![7; kept], "{before} {after} {align}");
                ALLOCATOR.dealloc(block, layout(after));
            }
        }
    }
}
