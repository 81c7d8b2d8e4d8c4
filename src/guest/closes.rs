//! `close_range` over descriptors of mos's own, as children make it before they execute a program: home closes the stretches between them.

use std::io;

use crate::guest::calls::Carried;
use crate::guest::process::Guest;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall;

/// The thread gets a table of descriptors of its own first.
const UNSHARE: u64 = 2;

impl Guest {
    pub fn close_range(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        let [first, last, flags, ..] = notification.args;
        let (first, last, has_threads) = (first as u32, last as u32, self.threads.len() > 1);
        let is_meant = |fd: i32| (first..=last).contains(&(fd as u32));
        if self.descriptors.common.iter().any(is_meant) {
            return self.go_home_for(t, &notification, "closes a shared memory descriptor");
        }
        if has_threads && flags & UNSHARE != 0 {
            return self.go_home_for(t, &notification, "unshares its threads' descriptor table");
        }
        let call = |(from, to): (u32, u32)| [from.into(), to.into(), flags, 0, 0, 0];
        let deputy = &mut self.threads[t].deputy;
        for stretch in around((first, last), self.descriptors.hidden.iter()) {
            deputy.call_soon(abi::SYS_CLOSE_RANGE, call(stretch))?;
        }
        if has_threads {
            // Before one of them gets another channel there.
            deputy.make_later()?;
        }
        // One that closes nothing has the same result, and no signal comes between it and the others.
        let (memory, home) = (self.memory(t), self.home_view(t));
        let nothing = call((u32::MAX, u32::MAX));
        let plan = syscall::forward(abi::SYS_CLOSE_RANGE, nothing, &memory, &home, 0);
        let carried = Carried {
            steady: true,
            ..Carried::default()
        };
        self.follow(t, notification, plan, carried)
    }
}

/// The numbers from `first` to `last` without `ours`, which ascend: the first and the last of each stretch.
fn around((first, last): (u32, u32), ours: impl Iterator<Item = i32>) -> Vec<(u32, u32)> {
    let (mut stretches, mut from) = (Vec::new(), first);
    for fd in ours
        .map(|fd| fd as u32)
        .filter(|fd| (first..=last).contains(fd))
    {
        stretches.extend((from < fd).then(|| (from, fd - 1)));
        from = fd + 1;
    }
    stretches.extend((from <= last).then_some((from, last)));
    stretches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_but_ours_are_closed() {
        let of = |range| around(range, [0, 960, 961, 963].into_iter());
        assert_eq!(of((0, !0)), [(1, 959), (962, 962), (964, !0)]);
        assert_eq!(of((3, 960)), [(3, 959)]);
        assert_eq!(of((961, 962)), [(962, 962)]);
        assert_eq!(of((960, 961)), []);
    }
}
