//! The global allocator. Most of what a request allocates is small and freed on another thread, which mimalloc handles
//! well.

use std::{
    alloc::{GlobalAlloc, Layout},
    ffi::c_void,
};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The alignment that every block of mimalloc has.
const NATURAL_ALIGNMENT: usize = size_of::<usize>();
/// Larger blocks are not worth copying to make them smaller: they are few, and their unused pages may not be resident.
const MOVED_BYTES_MAX: usize = 64 << 10;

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

// SAFETY: all blocks are mimalloc's, and have the alignment of their layout.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those of `MiMalloc`, and `mi_malloc` takes any size.
        unsafe {
            if layout.align() <= NATURAL_ALIGNMENT { mi_malloc(layout.size()).cast() } else { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            if layout.align() <= NATURAL_ALIGNMENT {
                mi_zalloc(layout.size()).cast()
            } else {
                MiMalloc.alloc_zeroed(layout)
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: mimalloc frees the blocks of all its functions alike.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let may_move_down = size < layout.size() && layout.size() <= MOVED_BYTES_MAX;
        if !may_move_down || mi_good_size(size) == mi_good_size(layout.size()) {
            // SAFETY: as in `dealloc`. For a natural alignment mimalloc takes the plain path by itself.
            return unsafe { MiMalloc.realloc(block, layout, size) };
        }
        // SAFETY: the caller guarantees that the size is valid for this alignment, and both blocks have that size.
        unsafe {
            let smaller = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !smaller.is_null() {
                smaller.copy_from_nonoverlapping(block, size);
                self.dealloc(block, layout);
            }
            smaller
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_usable_size(block: *const c_void) -> usize;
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
}
