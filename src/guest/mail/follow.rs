//! Descriptors of messages follow those that home has for them.

use std::collections::HashSet;
use std::io;

use crate::guest::post::PlugState;
use crate::guest::process::Guest;
use crate::syscall::Change;
use crate::wire::mail::Plug;

impl Guest {
    /// What a descriptor of messages stands for.
    pub(super) fn plug(&self, fd: i32) -> Option<&PlugState> {
        self.post.plugs.get(&self.descriptors.plug(fd)?)
    }

    pub(super) fn plug_mut(&mut self, fd: i32) -> Option<&mut PlugState> {
        self.post.plugs.get_mut(&self.descriptors.plug(fd)?)
    }

    /// Whether it sends by this descriptor.
    pub fn is_end(&self, fd: i32) -> bool {
        self.plug(fd)
            .is_some_and(|plug| matches!(plug.what, Plug::To(_)))
    }

    /// The descriptors by which it sends.
    pub(super) fn ends(&self) -> impl Iterator<Item = i32> {
        let all = self.descriptors.plugs().map(|(fd, _)| fd);
        all.filter(|fd| self.is_end(*fd))
    }

    /// Those of its mailbox.
    pub fn mailboxes(&self) -> impl Iterator<Item = i32> {
        let all = self.descriptors.plugs().map(|(fd, _)| fd);
        all.filter(|fd| self.plug(*fd).is_some() && !self.is_end(*fd))
    }

    /// Home has made a call, which did this to descriptors. True: nothing is left for which the process needs a host.
    pub fn mail_follows(&mut self, change: &Change) -> io::Result<bool> {
        if self.post.is_empty() || *change == Change::Sent {
            return Ok(false);
        }
        self.forget_closed()?;
        let is_own = self.machine.me == self.meta.seat.home.node;
        // Who closes many at once is about to execute a program.
        let one = !matches!(change, Change::Closed(range) if range.start() < range.end());
        Ok(self.post.is_empty() && is_own && one)
    }

    /// Gives up what no descriptor stands for any more.
    pub(super) fn forget_closed(&mut self) -> io::Result<()> {
        let open: HashSet<u64> = self.descriptors.plugs().map(|(_, inode)| inode).collect();
        let is_closed = |inode: &u64| !open.contains(inode);
        let closed: Vec<u64> = self.post.plugs.keys().copied().filter(is_closed).collect();
        for inode in closed {
            let Some(held) = self.post.plugs.remove(&inode) else {
                continue;
            };
            let Some(office) = &self.post.office else {
                continue;
            };
            match held.what {
                Plug::Mailbox(_) => {
                    office.state().close_mailbox();
                    self.post.filter = 0;
                }
                Plug::To(to) if !self.post.sends_to(to) => office.state().end_line(to),
                Plug::To(_) => {}
            }
        }
        if self.post.is_empty()
            && let Some(office) = self.post.office.take()
        {
            office.close(None);
        }
        Ok(())
    }
}
