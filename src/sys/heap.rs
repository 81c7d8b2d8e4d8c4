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
