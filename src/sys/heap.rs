//! Settings of the C library's allocator.

/// Has `malloc` take blocks of up to `bytes` from the heap, and keep twice as much freed memory.
/// A page that goes back to the kernel costs more to fault in again than to copy.
pub(crate) fn reuse_blocks_up_to(bytes: i32) {
    // SAFETY: neither call takes a pointer.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, bytes);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * bytes);
    }
}

/// Has all threads share one heap. Call it before the second thread starts.
pub(crate) fn use_one_arena() {
    // SAFETY: the call takes no pointer.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

/// Returns the pages of freed blocks to the kernel, also those between blocks that are in use.
/// Without [`use_one_arena`], each further thread keeps the free end of its own heap.
pub(crate) fn release_free_pages() {
    // SAFETY: it takes no pointer, and leaves the blocks in use as they are.
    unsafe { libc::malloc_trim(0) };
}
