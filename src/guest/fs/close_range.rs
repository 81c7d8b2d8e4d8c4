//! `close_range`. Home closes the ranges between the hidden fds.

use std::io;

use super::deferred::record_success;
use crate::guest::forward;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, padded};
use crate::sys::abi;

const CLOSE_RANGE_UNSHARE: u64 = 2;

/// Splits an inclusive range at the ascending `hidden` fds.
fn around((first, last): (u32, u32), hidden: impl Iterator<Item = i32>) -> Vec<(u32, u32)> {
    let (mut ranges, mut from) = (Vec::new(), first);
    for fd in hidden
        .map(|fd| fd as u32)
        .filter(|fd| (first..=last).contains(fd))
    {
        ranges.extend((from < fd).then(|| (from, fd - 1)));
        from = fd + 1;
    }
    ranges.extend((from <= last).then_some((from, last)));
    ranges
}

fn queue_ranges(current: &mut Current, range: (u32, u32), flags: u64) -> io::Result<()> {
    for (first, last) in around(range, current.fds().hidden().iter()) {
        let args = padded([first.into(), last.into(), flags]);
        current.deputy().call_soon(abi::SYS_CLOSE_RANGE, args)?;
    }
    Ok(())
}

/// Without flags, it cannot fail unless a seccomp filter at home denies it.
pub(super) fn try_defer(current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
    let ([first, last, flags, ..], fds) = (call.args, current.fds());
    let is_plain = fds.local().next().is_none() && fds.shared_memory().is_empty();
    let is_valid = flags == 0 && first as u32 <= last as u32;
    if !(is_plain && is_valid && fds.has_close_range() && current.may_defer()) {
        return Ok(None);
    }
    queue_ranges(current, (first as u32, last as u32), 0)?;
    current.invalidate_caches();
    record_success(current, call, 0);
    Ok(Some(Action::Reply(0)))
}

/// For a range that contains hidden fds.
pub fn close_range(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    let [first, last, flags, ..] = call.args;
    let (first, last) = (first as u32, last as u32);
    if current
        .fds()
        .shared_memory()
        .iter()
        .any(|fd| (first..=last).contains(&(fd as u32)))
    {
        return Ok(Action::GoHome("closes a shared memory descriptor"));
    }
    if !current.is_single_threaded() && flags & CLOSE_RANGE_UNSHARE != 0 {
        return Ok(Action::GoHome("unshares its threads' descriptor table"));
    }
    queue_ranges(current, (first, last), flags)?;
    if !current.is_single_threaded() {
        // Another thread could get a new channel in these ranges.
        current.deputy().make_later()?;
    }
    // A range without fds gives the same result, and carries the deferred syscalls along.
    let mut empty = *call;
    empty.args = padded([u32::MAX.into(), u32::MAX.into(), flags]);
    Ok(forward::to_home_uninterruptibly(current, &empty))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_fds_are_skipped() {
        let of = |range| around(range, [0, 960, 961, 963].into_iter());
        assert_eq!(of((0, !0)), [(1, 959), (962, 962), (964, !0)]);
        assert_eq!(of((3, 960)), [(3, 959)]);
        assert_eq!(of((961, 962)), [(962, 962)]);
        assert_eq!(of((960, 961)), []);
    }
}
