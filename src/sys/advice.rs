//! What this node's kernel can keep of an area of memory, which older ones cannot.

use std::ptr::null_mut;

use super::abi::{MADV_DONTNEED, MADV_DONTNEED_LOCKED, PAGE};

/// Whether it knows a kind of advice (`madvise`).
pub fn is_known(advice: u64) -> bool {
    let Ok(advice) = i32::try_from(advice) else {
        return false;
    };
    // SAFETY: the kernel looks at the kind of advice first; it is about no memory.
    unsafe { libc::madvise(null_mut(), 0, advice) == 0 }
}

/// The advice that discards pages. Before Linux 5.18, it fails with `EINVAL` for locked ones.
pub fn discard() -> u64 {
    match is_known(MADV_DONTNEED_LOCKED) {
        true => MADV_DONTNEED_LOCKED,
        false => MADV_DONTNEED,
    }
}

/// Whether it seals memory (Linux 6.10).
pub fn seals() -> bool {
    // SAFETY: as above.
    unsafe { libc::syscall(super::abi::SYS_MSEAL as i64, 0, 0, 0) == 0 }
}

/// Whether it has memory that it may drop, and that a fork does not get (Linux 6.11).
pub fn drops() -> bool {
    let flags = (super::abi::MAP_DROPPABLE | super::abi::MAP_ANONYMOUS) as i32;
    // SAFETY: a new mapping, which nobody uses.
    let page = unsafe { libc::mmap(null_mut(), PAGE as usize, libc::PROT_NONE, flags, -1, 0) };
    // SAFETY: it is the one that was just made.
    page != libc::MAP_FAILED && unsafe { libc::munmap(page, PAGE as usize) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_never_was_is_not_known() {
        assert!(is_known(libc::MADV_DONTFORK as u64));
        assert!(!is_known(9999) && !is_known(1 << 40));
        // Who has the later one has the earlier one.
        assert!(seals() || !drops());
    }
}
