//! Processes that a guest makes: each has a process at home, its deputy, of the same number, and is a guest of the same host.
//!
//! The deputy forks, so its child has what a child inherits at home: descriptors, session, limits. The guest forks, so its child has the memory.
//! Its parent here is the host: of its end the program's parent is told by home.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::guest::descriptors::{Descriptors, Lives};
use crate::guest::fd_reserve;
use crate::guest::heard::Heard;
use crate::guest::inbox::Inbox;
use crate::guest::newborn::Newborn;
use crate::guest::process::{Beginning, Guest};
use crate::guest::thread::{Phase, Thread};
use crate::guest::threads::NewChannel;
use crate::image::calls::{Calls, Question};
use crate::image::gadget::ours;
use crate::image::restore::gadget;
use crate::image::successor::actions_after;
use crate::image::{self, HomeId, Logbook, Meta, Program, Seat, areas};
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::{fault, tracee};
use crate::sys::abi::{self, EAGAIN, EFAULT};
use crate::sys::mem;
use crate::sys::procfs::Maps;
use crate::sys::regs::Regs;
use crate::sys::seccomp::Notification;
use crate::syscall::fork::{
    CLONE_CHILD_CLEARTID, CLONE_CLEAR_SIGHAND, CLONE_PARENT, CLONE_PIDFD, CLONE_VFORK, Fork,
};
use crate::syscall::{Change, GuestMemory};
use crate::wire::channel::{FORK, INLINE_IN, PROGRAM, Request};

/// Of so many bytes of files that it maps, and has not used here yet, a child gets a copy at once: nobody would hold it back where they are missing.
const MOST_MISSING: u64 = 64 << 20;
/// It takes as long as so many other calls, which counts where its node decides who is better at home.
const WEIGHS: u64 = 100;
/// Bytes of a descriptor's number.
const PIDFD_LEN: u64 = 4;
/// No call has this number.
const WAITS: u64 = 0xfff;

/// A child as home has made it.
struct HomeHalf {
    deputy: Deputy,
    number: i32,
    /// Its parent's descriptor of it, if that was asked for.
    pidfd: Option<i32>,
}

impl Guest {
    /// A process is made here and at home. Where its memory could not be, the guest goes home for it.
    pub fn new_process(
        &mut self,
        t: usize,
        notification: &Notification,
        asked: &Fork,
    ) -> io::Result<()> {
        if self.late.window.is_some() {
            // A child would not have what is still to come.
            self.late.waiting.push(*notification);
            return Ok(());
        }
        if asked.flags & CLONE_PIDFD != 0 && !self.can_store_pidfd(t, asked) {
            return self.complete(t, notification, -i64::from(EFAULT));
        }
        if let Some(why) = self.forks_at_home(asked)? {
            return self.fork_at_home(t, notification, why);
        }
        let channel = match self.new_channel(t, notification)? {
            NewChannel::Open(channel) => channel,
            NewChannel::Full => {
                let why = "forks with no free file descriptor";
                return self.fork_at_home(t, notification, why);
            }
            NewChannel::Later => return Ok(()),
        };
        if !self.take_out(t, notification)? {
            return Ok(());
        }
        let child = self.make_process(t, asked, channel)?;
        if asked.flags & CLONE_VFORK != 0 && child > 0 {
            self.threads[t].enter(Phase::Lending(child as i32));
        } else {
            self.go_on_with(t, child)?;
        }
        self.take_queued_signals(t)
    }

    /// A child needs the memory that it was lent no longer.
    pub fn has_memory_back(&mut self, child: i32) -> io::Result<()> {
        let lends = |thread: &Thread| matches!(thread.phase(), Phase::Lending(to) if *to == child);
        let Some(t) = self.threads.iter().position(lends) else {
            return Ok(());
        };
        self.threads[t].enter(Phase::Running);
        self.go_on_with(t, child.into())
    }

    fn can_store_pidfd(&self, t: usize, asked: &Fork) -> bool {
        let memory = self.memory(t);
        let there = memory.read_vec(asked.pidfd, PIDFD_LEN as usize);
        there
            .and_then(|bytes| memory.write(asked.pidfd, &bytes))
            .is_ok()
    }

    /// Why a child could not be here.
    fn forks_at_home(&self, asked: &Fork) -> io::Result<Option<&'static str>> {
        if let Some(missing) = &self.missing
            && !missing.parts().complete_all(MOST_MISSING)?
        {
            return Ok(Some("forks before its mapped files have been transferred"));
        }
        if self.descriptors.looks().next().is_some() {
            return Ok(Some("forks with its own /proc files open"));
        }
        let mut areas = match self.maps.may_share() {
            true => areas::areas(self.guest())?,
            false => Vec::new(),
        };
        areas.retain(|area| !ours(self.meta.program.stub).contains(&area.start));
        // A child that borrows the memory has the very same views.
        let is_tied = self.files.has_tied && asked.flags & CLONE_VFORK == 0;
        let shares =
            is_tied || !self.descriptors.common.is_empty() || self.files.are_shared(&areas);
        Ok(shares.then_some("forks and shares memory with its child"))
    }

    /// A process at home, then one here; the result of the call.
    fn make_process(
        &mut self,
        t: usize,
        asked: &Fork,
        (channel, fd): (OwnedFd, u64),
    ) -> io::Result<i64> {
        self.put_back(t)?;
        self.shares_ends(t)?;
        // Home knows that of this process only.
        self.keeps_programs(t)?;
        self.awaits_legacies(t)?;
        self.descriptors.share_all();
        self.weight.calls += WEIGHS;
        let result = match self.half_at_home(t, asked, (channel, fd))? {
            Ok(half) => self.child(t, asked, half)?,
            Err(errno) => errno,
        };
        self.sync_mask(t)?;
        Ok(result)
    }

    /// The deputy forks; `-errno` if it cannot.
    fn half_at_home(
        &mut self,
        t: usize,
        asked: &Fork,
        (channel, fd): (OwnedFd, u64),
    ) -> io::Result<Result<HomeHalf, i64>> {
        let (first, deputy) = (self.meta.program.stub, &mut self.threads[t].deputy);
        let (pidfd, place) = (asked.flags & CLONE_PIDFD, deputy.base + INLINE_IN);
        let request = Request {
            flags: PROGRAM | FORK,
            nr: abi::SYS_CLONE,
            args: [pidfd | asked.exit_signal, 0, place, 0, 0, first],
            mask: fd,
            out_ptr: place,
            out_fixed: if pidfd == 0 { 0 } else { PIDFD_LEN },
            ..Request::default()
        };
        let (value, out) = deputy.rpc(&request, &[])?;
        Ok(match checked(value) {
            Ok(number) => Ok(HomeHalf {
                deputy: Deputy::new(channel, first, fd as i32),
                number: number as i32,
                pidfd: out.try_into().ok().map(i32::from_le_bytes),
            }),
            Err(error) => Err(-i64::from(error.raw_os_error().unwrap_or(EAGAIN))),
        })
    }

    /// The child's half here; its number, or `-errno`.
    fn child(&mut self, t: usize, asked: &Fork, half: HomeHalf) -> io::Result<i64> {
        let (number, pidfd) = (half.number, half.pidfd);
        if let Err(error) = self.half_here(t, asked, half) {
            let pid = self.home_pid();
            log::warn!("process {pid}: cannot fork on this node: {error}");
            return self.unmake(t, number, pidfd);
        }
        self.descriptors
            .has_done(pidfd.map(Change::Opened).as_ref());
        Ok(number.into())
    }

    fn half_here(&mut self, t: usize, asked: &Fork, half: HomeHalf) -> io::Result<()> {
        fault::point("fork.home")?;
        let inbox = Arc::new(Inbox::new()?);
        let flags = CLONE_PARENT | asked.flags & !(CLONE_VFORK | CLONE_PIDFD | CLONE_CLEAR_SIGHAND);
        let tid = self.twin(t, &Fork { flags, ..*asked }, half.number)?;
        let thread = std::thread::Builder::new().name("guest".to_owned());
        let newborn = self
            .finish(t, asked, tid, half.pidfd)
            .and_then(|()| self.newborn(t, asked, half, (tid, &inbox)));
        let lives = newborn.and_then(|newborn| thread.spawn(move || newborn.live()));
        if lives.is_err() {
            // It has not run yet.
            tracee::kill(tid)?;
            self.machine.leaves(&inbox);
        }
        lives.map(drop)
    }

    /// What the kernel here was not asked for: the parent has its descriptor of child `tid`, and that has lost its handlers.
    fn finish(&self, t: usize, asked: &Fork, tid: i32, pidfd: Option<i32>) -> io::Result<()> {
        if let Some(pidfd) = pidfd {
            mem::write_all(self.threads[t].tid, asked.pidfd, &pidfd.to_le_bytes())?;
        }
        let actions = &self.meta.program.actions;
        match asked.flags & CLONE_CLEAR_SIGHAND {
            0 => Ok(()),
            _ => self.clear_actions_of(tid, actions, actions),
        }
    }

    /// Sends the guest home to fork. If it lacks the descriptors for that, the call fails with `EAGAIN`.
    fn fork_at_home(&mut self, t: usize, call: &Notification, why: &str) -> io::Result<()> {
        let threads = self.threads.len();
        if fd_reserve::can_migrate(&mut self.threads[t].deputy, threads)? {
            return self.go_home_for(t, call, why);
        }
        log::warn!(
            "process {}: cannot fork: too many open files",
            self.home_pid()
        );
        self.take_queued_signals(t)?;
        self.complete(t, call, -i64::from(abi::EAGAIN))
    }

    /// The images of a child with this number at home, and of its thread.
    fn inheritance(&self, t: usize, asked: &Fork, number: i32) -> (image::Thread, Meta) {
        let parent = &self.threads[t];
        let clears = asked.flags & CLONE_CHILD_CLEARTID != 0;
        let image = image::Thread {
            tid: number,
            mask: parent.mask,
            clear_tid: if clears { asked.child_tid } else { 0 },
            words: parent.words.clone(),
            rseq: parent.rseq,
            rseq_at_home: parent.rseq_at_home,
            ..image::Thread::default()
        };
        let home = HomeId {
            pid: number,
            ..self.meta.seat.home.clone()
        };
        let meta = Meta {
            program: Program {
                actions: match asked.flags & CLONE_CLEAR_SIGHAND {
                    0 => self.meta.program.actions.clone(),
                    _ => actions_after(&self.meta.program.actions),
                },
                ..self.meta.program.clone()
            },
            seat: Seat {
                home,
                ..self.meta.seat.clone()
            },
            journey: Logbook {
                cpu_away_ns: 0,
                nmigs: 0,
                home_has: Some(Vec::new()),
                ..self.meta.journey.clone()
            },
        };
        (image, meta)
    }

    /// A child knows its channel, and the ends by which its parent sends.
    fn descriptors_of_child(&self, channel: i32) -> Descriptors {
        let mut descriptors = self.descriptors.inherited();
        descriptors.hidden.insert(channel);
        for (fd, inode) in self.descriptors.plugs().filter(|(fd, _)| self.is_end(*fd)) {
            descriptors.settle(fd, Lives::Plug(inode));
        }
        descriptors
    }

    /// Calls by which a child of thread `t` closes the channels of the other threads, and the mailbox. Its `own` may have the number of a thread's that has
    /// just ended.
    fn foreign_to_child(&self, t: usize, own: i32) -> Vec<Question> {
        let close = |fd: i32| Question {
            nr: abi::SYS_CLOSE,
            args: [fd as u64, 0, 0, 0, 0, 0],
            at: None,
        };
        let others = self.threads.iter().enumerate().filter(|(at, _)| *at != t);
        let channels = others.map(|(_, thread)| thread.deputy.channel_fd);
        let channels = channels.filter(|fd| *fd != own);
        channels.chain(self.mailboxes()).map(close).collect()
    }

    /// Registers with which a new process makes a call in which it waits for its host.
    pub fn waiting(&self, regs: &Regs) -> Regs {
        regs.with_call(gadget(self.meta.program.stub), WAITS, [0; 6])
    }

    /// Lets go of a child that is stopped at its first instruction, and gives all that it inherits.
    fn newborn(
        &self,
        t: usize,
        asked: &Fork,
        HomeHalf { deputy, number, .. }: HomeHalf,
        (tid, inbox): (i32, &Arc<Inbox>),
    ) -> io::Result<Newborn> {
        fault::point("fork.here")?;
        let (image, meta) = self.inheritance(t, asked, number);
        let home = meta.seat.home.clone();
        let borrows = asked.flags & CLONE_VFORK != 0;
        let lender = borrows.then(|| Arc::clone(&self.inbox));
        // Its time is not to be told to its parent.
        let heard = match borrows {
            true => Heard::new(tid, None),
            false => self.heard.of_child(tid),
        };
        let regs = tracee::regs(tid)?;
        tracee::set_regs(tid, &self.waiting(&regs))?;
        let maps = Arc::new(Maps::open(tid)?);
        let (machine, own) = (Arc::clone(&self.machine), Arc::clone(inbox));
        let inbox = Arc::clone(inbox);
        machine.add(tid, &inbox);
        if borrows {
            self.machine.rests(&self.inbox);
        }
        machine.runs(&inbox)?;
        tracee::detach(tid)?;
        let (journey, numbered, ahead) = (self.journey.inherited(), self.numbered, self.ahead);
        let (reached_at, files) = (self.reached_at, self.files.clone());
        let (marked, weight) = (self.marked.inherited(), self.weight.inherited());
        let (lends, lookout, ids) = (lender.clone(), self.lookout, self.ids);
        let (post, legacies) = (self.post.inherited(), self.legacies.of_child(asked));
        let descriptors = self.descriptors_of_child(deputy.channel_fd);
        let trail = machine.trails.begin_child(&meta.program.comm);
        let make = move |desk, deputy: Deputy| Guest {
            journey,
            reached_at,
            lender,
            lookout,
            ids,
            legacies,
            weight,
            post,
            descriptors,
            trail,
            ..Guest::new(Beginning {
                machine,
                inbox,
                desk,
                meta,
                group: tid,
                threads: vec![Thread::arrived(&image, tid, deputy)],
                marked,
                numbered,
                ahead,
                maps,
                files,
                missing: None,
                written: None,
                heard,
            })
        };
        Ok(Newborn {
            tid,
            machine: Arc::clone(&self.machine),
            inbox: own,
            regs,
            home,
            foreign: self.foreign_to_child(t, deputy.channel_fd),
            deputy,
            home_mask: self.threads[t].home_mask,
            home_actions: self.meta.program.actions.clone(),
            make: Box::new(make),
            lender: lends,
        })
    }

    /// There is no child after all: home forgets it.
    fn unmake(&mut self, t: usize, number: i32, pidfd: Option<i32>) -> io::Result<i64> {
        let (deputy, child) = (&mut self.threads[t].deputy, number as u64);
        let signal = abi::SIGKILL as u64;
        deputy.raw_call(abi::SYS_KILL, [child, signal, 0, 0, 0, 0])?;
        deputy.raw_call(abi::SYS_WAIT4, [child, 0, abi::WALL, 0, 0, 0])?;
        if let Some(fd) = pidfd {
            deputy.raw_call(abi::SYS_CLOSE, [fd as u64, 0, 0, 0, 0, 0])?;
        }
        Ok(-i64::from(EAGAIN))
    }
}
