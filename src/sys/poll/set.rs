//! A level-triggered epoll(7) set, whose cost depends only on the number of ready fds.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use super::{change, new_list};

#[derive(Debug, Default)]
pub(crate) struct ReadSet {
    /// Created for the first member.
    epoll: Option<Arc<OwnedFd>>,
}

/// An fd that leaves its set when dropped. Closing would not suffice if a duplicate exists.
#[derive(Debug)]
pub(crate) struct Member<T: AsRawFd> {
    file: T,
    epoll: Arc<OwnedFd>,
}

impl ReadSet {
    pub(crate) fn add<T: AsRawFd>(&mut self, key: u64, file: T) -> io::Result<Member<T>> {
        let epoll = match &self.epoll {
            Some(epoll) => Arc::clone(epoll),
            None => Arc::clone(self.epoll.insert(Arc::new(new_list()?))),
        };
        change(&epoll, libc::EPOLL_CTL_ADD, file.as_raw_fd(), key)?;
        Ok(Member { file, epoll })
    }

    /// An fd that is readable while any member is.
    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.epoll.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// The keys of all members that are readable or closed by their peer. Does not block.
    pub(crate) fn ready(&self) -> Vec<u64> {
        let Some(epoll) = &self.epoll else {
            return Vec::new();
        };
        let capacity = Arc::strong_count(epoll);
        let mut events = Vec::<libc::epoll_event>::with_capacity(capacity);
        // SAFETY: the kernel initializes as many events as it returns, and at most `capacity`.
        unsafe {
            let count =
                libc::epoll_wait(epoll.as_raw_fd(), events.as_mut_ptr(), capacity as i32, 0);
            events.set_len(count.max(0) as usize);
        }
        events.iter().map(|event| event.u64).collect()
    }
}

impl<T: AsRawFd> Deref for Member<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.file
    }
}

impl<T: AsRawFd> DerefMut for Member<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.file
    }
}

impl<T: AsRawFd> Drop for Member<T> {
    fn drop(&mut self) {
        // This cannot fail for an fd that was added.
        let _ = change(&self.epoll, libc::EPOLL_CTL_DEL, self.file.as_raw_fd(), 0);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::sys::poll::counter;

    #[test]
    fn a_member_is_ready_until_it_is_dropped() {
        let mut set = ReadSet::default();
        let [_idle, member] = [1, 2].map(|key| set.add(key, counter().unwrap()).unwrap());
        let mut duplicate = member.try_clone().unwrap();
        assert!(set.ready().is_empty());
        duplicate.write_all(&1u64.to_ne_bytes()).unwrap();
        assert_eq!([set.ready(), set.ready()], [[2], [2]]);
        drop(member);
        assert!(set.ready().is_empty());
    }
}
