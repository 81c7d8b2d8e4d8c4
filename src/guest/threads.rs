//! Threads that the guest makes and ends: each has a thread at home, its deputy, of the same number.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

use crate::guest::desk::Desk;
use crate::guest::process::{Ending, Guest};
use crate::guest::stop::alive;
use crate::guest::thread::{Phase, Thread};
use crate::image;
use crate::image::calls::Calls;
use crate::image::restore::gadget;
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::source::parse_token;
use crate::migrate::target::{self, Reception};
use crate::migrate::tracee;
use crate::sys::abi::{self, EAGAIN, ESRCH};
use crate::sys::inject::Injector;
use crate::sys::ptrace::{Stopped, wait_stop};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, stub};
use crate::syscall::fork::{self, Fork};
use crate::wire::channel::{
    CODE, DATA, PROGRAM, Request, STACK_TOP, STUB_SIZE, THREAD, Token, stub_of,
};

/// Where a channel's number is looked for, so that the program's own descriptors keep the numbers that they would have.
const HIGH_NUMBERS: [u64; 5] = [960, 832, 512, 192, 48];
/// What a deputy's thread shares with the others, whatever the program asked for beyond that.
const SHARED: u64 = fork::CLONE_VM
    | fork::CLONE_FS
    | fork::CLONE_FILES
    | fork::CLONE_SIGHAND
    | fork::CLONE_THREAD
    | fork::CLONE_SYSVSEM;

/// A channel for one more thread or process.
pub enum NewChannel {
    /// This end, and its descriptor at home.
    Open((OwnedFd, u64)),
    /// Home has no more descriptors.
    Full,
    /// The call waits until there can be one.
    Later,
}

impl Guest {
    /// A thread or a process is made here and at home.
    pub fn fork(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let asked = fork::parse(notification.nr as u64, &notification.args, &self.memory(t));
        match asked {
            Ok(asked)
                if asked.flags & fork::CLONE_THREAD != 0 && self.meta.program.code_is_fixed =>
            {
                // The thread's stub at home would be such memory.
                let why = "creates a thread under PR_SET_MDWE";
                self.go_home_for(t, notification, why)
            }
            Ok(asked) if asked.flags & fork::CLONE_THREAD != 0 => {
                self.new_thread(t, notification, &asked)
            }
            Ok(asked) => self.new_process(t, notification, &asked),
            Err(errno) => self.complete(t, notification, -i64::from(errno)),
        }
    }

    fn new_thread(
        &mut self,
        t: usize,
        notification: &Notification,
        asked: &Fork,
    ) -> io::Result<()> {
        let threads = self.threads.len();
        if self
            .fd_reserve
            .is_low_for_thread(&mut self.threads[t].deputy, threads)?
        {
            return self.go_home_for(t, notification, "is running out of file descriptors");
        }
        let channel = match self.new_channel(t, notification)? {
            NewChannel::Open(channel) => channel,
            NewChannel::Full => return self.complete(t, notification, -i64::from(EAGAIN)),
            NewChannel::Later => return Ok(()),
        };
        // Out of the call, so that it can be made by injection; its result is put into the register afterwards.
        if !self.take_out(t, notification)? {
            return Ok(());
        }
        self.tell_legacies(t)?;
        self.descriptors.doubt_shown();
        let result = self.make_thread(t, asked, channel)?;
        self.go_on_with(t, result)?;
        self.take_queued_signals(t)
    }

    /// A channel for what a thread's call is to make.
    pub fn new_channel(&mut self, t: usize, notification: &Notification) -> io::Result<NewChannel> {
        match self.thread_channel(t) {
            Ok(Some(channel)) => Ok(NewChannel::Open(channel)),
            Ok(None) => Ok(NewChannel::Full),
            // Most likely mosd, which hands it over, has ended: the call waits for the next one.
            Err(error) => {
                log::debug!("process {}: no new channel: {error}", self.home_pid());
                self.unconnected.push(*notification);
                self.desk().lose_mosd();
                Ok(NewChannel::Later)
            }
        }
    }

    /// A thread at home, then one here; the result of the call.
    fn make_thread(&mut self, t: usize, asked: &Fork, channel: (OwnedFd, u64)) -> io::Result<i64> {
        let (mut deputy, number) = match self.deputy_thread(t, channel)? {
            Ok(made) => made,
            Err(errno) => return Ok(errno),
        };
        match self.twin(t, asked, number) {
            Ok(tid) => {
                let mask = self.threads[t].mask;
                let clears = asked.flags & fork::CLONE_CHILD_CLEARTID != 0;
                let clear_tid = if clears { asked.child_tid } else { 0 };
                let image = image::Thread {
                    tid: number,
                    mask,
                    clear_tid,
                    words: self.threads[t].words.clone(),
                    ..image::Thread::default()
                };
                self.machine.add(tid, &self.inbox);
                self.descriptors.hidden.insert(deputy.channel_fd);
                let mut thread = Thread::arrived(&image, tid, deputy);
                thread.deputy.set_mask(mask)?;
                thread.home_mask = mask;
                self.threads.push(thread);
                let new = self.threads.len() - 1;
                if self.journey.is_leaving() || self.is_halted() {
                    return Ok(i64::from(number));
                }
                self.go_on(new, 0)?;
                Ok(i64::from(number))
            }
            Err(error) => {
                log::warn!(
                    "process {}: cannot create a thread on this node: {error}",
                    self.home_pid()
                );
                deputy.end_thread(0)?;
                Ok(-i64::from(EAGAIN))
            }
        }
    }

    /// Both ends of a channel for one more thread: ours, and its descriptor at home. `None`: home has no more descriptors.
    fn thread_channel(&mut self, t: usize) -> io::Result<Option<(OwnedFd, u64)>> {
        let deputy = &mut self.threads[t].deputy;
        let me = match self.reached_at {
            Some(me) => me,
            None => *self.reached_at.insert(deputy.reaches(self.machine.me)?),
        };
        let there = (me, self.machine.port);
        // The number of its own channel tells how high they may be.
        let own = deputy.channel_fd as u64;
        let least = HIGH_NUMBERS.into_iter().find(|least| *least <= own);
        let at = (self.meta.seat.home.pid, least.unwrap_or(own));
        let (mut token, greeting) = self.announced()?;
        let deputy = &mut self.threads[t].deputy;
        let fd = match deputy.open_channel_at(at, there, &greeting)? {
            Some(fd) => fd,
            None => {
                // The first one may have been used.
                let (next, greeting) = self.announced()?;
                token = next;
                let deputy = &mut self.threads[t].deputy;
                let open = |deputy: &mut Deputy| deputy.open_channel(me, there.1, &greeting);
                match open_high(deputy, open)? {
                    Some(fd) => fd,
                    None => return Ok(None),
                }
            }
        };
        match self.desk.channels(std::slice::from_ref(&token)) {
            Ok(channels) => Ok(channels.into_values().next().map(|channel| (channel, fd))),
            Err(error) => {
                let deputy = &mut self.threads[t].deputy;
                deputy.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
                Err(error)
            }
        }
    }

    /// A token that mosd awaits, as text and as it is sent.
    fn announced(&mut self) -> io::Result<(String, Token)> {
        let token = target::announce_channel(&mut self.desk)?;
        let greeting = parse_token(&token).map_err(io::Error::other)?;
        Ok((token, greeting))
    }

    /// A new thread at home that waits in a stub of its own for requests, and its number.
    fn deputy_thread(
        &mut self,
        t: usize,
        (channel, fd): (OwnedFd, u64),
    ) -> io::Result<Result<(Deputy, i32), i64>> {
        let base = self.free_stub(t)?;
        let first = self.meta.program.stub;
        let deputy = &mut self.threads[t].deputy;
        write_stub(deputy, base, first, fd as i32)?;
        let request = Request {
            flags: PROGRAM | THREAD,
            nr: abi::SYS_CLONE,
            args: [SHARED, base + STACK_TOP - 8, 0, 0, 0, 0],
            ..Request::default()
        };
        match checked(deputy.rpc(&request, &[])?.0) {
            Ok(number) => {
                let new = Deputy::new(channel, base, fd as i32);
                let new = new.attended(Arc::<Mutex<Desk>>::clone(&self.desk))?;
                Ok(Ok((new, number as i32)))
            }
            Err(error) => {
                deputy.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
                Ok(Err(-i64::from(error.raw_os_error().unwrap_or(EAGAIN))))
            }
        }
    }

    /// The lowest place for a stub that no thread at home has.
    fn free_stub(&mut self, t: usize) -> io::Result<u64> {
        let pid = self.home_pid() as u64;
        let deputy = &mut self.threads[t].deputy;
        let mut still = Vec::new();
        for (base, tid) in self.retired.drain(..) {
            if deputy.raw_call(abi::SYS_TGKILL, [pid, tid as u64, 0, 0, 0, 0])? != -i64::from(ESRCH)
            {
                still.push((base, tid));
            }
        }
        self.retired = still;
        let used = |base: u64| {
            self.threads.iter().any(|thread| thread.deputy.base == base)
                || self.retired.iter().any(|(retired, _)| *retired == base)
        };
        let first = self.meta.program.stub;
        Ok((1..)
            .map(|at| stub_of(first, at))
            .find(|base| !used(*base))
            .unwrap_or(first))
    }

    /// The thread or process here, stopped, with the registers of the program's new one; its number here.
    pub fn twin(&mut self, t: usize, asked: &Fork, number: i32) -> io::Result<i32> {
        let parent = self.threads[t].tid;
        let (tid, given) = self.cloned(parent, asked, number)?;
        if given != number {
            self.numbered = false;
            for (flag, whose, place) in [
                (fork::CLONE_PARENT_SETTID, parent, asked.parent_tid),
                (fork::CLONE_CHILD_SETTID, tid, asked.child_tid),
            ] {
                if asked.flags & flag != 0 {
                    mem::write_all(whose, place, &number.to_le_bytes())?;
                }
            }
        }
        let thread = Stopped::known(tid);
        let mut regs = tracee::regs(parent)?;
        regs.fs_base = thread.regs()?.fs_base;
        (regs.rax, regs.orig_rax) = (0, u64::MAX);
        if asked.stack != 0 {
            regs.rsp = asked.stack;
        }
        thread.set_regs(&regs)?;
        thread.set_sigmask(self.threads[t].mask)?;
        Ok(tid)
    }

    /// Has a stopped thread make another one, or a process, which stops as well: its number here, and the one that it knows of, which is `number` if that can be.
    pub fn cloned(&self, parent: i32, asked: &Fork, number: i32) -> io::Result<(i32, i32)> {
        let mut injector = Injector::new(Stopped::known(parent), gadget(self.meta.program.stub))?;
        let args = [
            asked.flags | asked.exit_signal,
            asked.stack,
            asked.parent_tid,
            asked.child_tid,
            asked.tls,
            0,
        ];
        let machine = &self.machine;
        let given = machine.numbered(number, || {
            machine.call_through(&self.inbox, &mut injector, abi::SYS_CLONE, args)
        })?;
        let tid = injector.take_child().ok_or(io::ErrorKind::NotFound)?;
        injector.finish()?;
        wait_stop(tid)?;
        Ok((tid, given as i32))
    }

    /// `exit` of one of several threads: at home first.
    pub fn end_thread(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        alive(self.bypass.lift())?;
        self.threads[t].enter(Phase::Ending(notification));
        self.threads[t].deputy.end_thread(notification.args[0])
    }

    /// The deputy has ended; now the thread does.
    pub fn thread_ended(&mut self, t: usize) -> io::Result<()> {
        if self.threads.len() == 1 {
            self.ending = Some(Ending::HomeGone);
            return Ok(());
        }
        let thread = self.threads.remove(t);
        if let Phase::Ending(notification) = *thread.phase() {
            self.machine
                .listener
                .send(notification.id, Response::Continue)?;
        }
        self.machine.remove(thread.tid);
        // The number of its channel may become the program's.
        self.lanes.file = None;
        self.departed.push(thread.tid);
        self.retired.push((thread.deputy.base, thread.home_tid));
        // A thread that was made meanwhile may have that number.
        let fd = thread.deputy.channel_fd;
        if self
            .threads
            .iter()
            .all(|other| other.deputy.channel_fd != fd)
        {
            self.descriptors.hidden.remove(fd);
        }
        // What it had taken and not seen is for another.
        for info in thread.pending {
            let heir = self.any();
            self.signal_from_home(heir, info)?;
        }
        if self.journey.is_leaving() {
            self.leave_if_stopped()
        } else {
            Ok(())
        }
    }
}

/// Opens a descriptor at home under a high number. `None`: it has no more descriptors.
pub(super) fn open_high(
    deputy: &mut Deputy,
    open: impl FnOnce(&mut Deputy) -> io::Result<u64>,
) -> io::Result<Option<u64>> {
    let low = match open(deputy) {
        Err(error) if error.raw_os_error() == Some(abi::EMFILE) => return Ok(None),
        other => other?,
    };
    let mut high = None;
    for least in HIGH_NUMBERS {
        if let Ok(fd) = deputy.call(abi::SYS_FCNTL, [low, abi::F_DUPFD_CLOEXEC, least, 0, 0, 0]) {
            high = Some(fd);
            break;
        }
    }
    deputy.call(abi::SYS_CLOSE, [low, 0, 0, 0, 0, 0])?;
    Ok(high)
}

/// Maps a stub at home and makes it ready for a thread that begins there with its channel open.
fn write_stub(deputy: &mut Deputy, base: u64, first: u64, channel_fd: i32) -> io::Result<()> {
    let prot = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE | abi::MAP_FIXED;
    deputy.call(abi::SYS_MMAP, [base, STUB_SIZE, prot, flags, u64::MAX, 0])?;
    let data = stub::Data::new(channel_fd).follows(first).encode();
    let entry = (base + CODE + stub::ENTRY).to_le_bytes();
    for (place, bytes) in [
        (base + CODE, stub::code()),
        (base + DATA, &data[..]),
        (base + STACK_TOP - 8, &entry[..]),
    ] {
        deputy.write_memory(place, bytes)?;
    }
    Ok(())
}
