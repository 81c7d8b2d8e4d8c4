//! Where a guest has ended, the next program can begin: its host waits for that a little, with a process that has nothing left of the former program, and
//! makes the next one of it. Where a young process has moved in, that is its template.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::guest::desk::Desk;
use crate::guest::files::FileMaps;
use crate::guest::heard::Heard;
use crate::guest::inbox::Inbox;
use crate::guest::memory::Marked;
use crate::guest::process::{Beginning, Guest};
use crate::guest::template::Template;
use crate::guest::thread::{Phase, Thread};
use crate::image::attributes::words::{self, Of};
use crate::image::calls::Question;
use crate::image::successor::{self, Fetched, Successor, clear};
use crate::image::young::Young;
use crate::image::{self, HomeId, Logbook, Meta, Program, Seat, capture};
use crate::migrate::deputy::{Deputy, StubFrame};
use crate::migrate::mirror::mirrored_all;
use crate::migrate::tracee;
use crate::sys::abi;
use crate::sys::errno::gone;
use crate::sys::procfs::Maps;
use crate::sys::ptrace::Stopped;
use crate::sys::seccomp::Notification;
use crate::sys::{procfs, tracked};
use crate::syscall::fork::{CLONE_PARENT, Fork};
use crate::wire::ctl::{FETCHES, IS_YOUNG, KEPT, NEVER, SUCCESSOR_AT, VACANT};
use crate::wire::frame::{LIMIT, read_frame};

/// How long the next program is waited for.
const PATIENCE: Duration = Duration::from_secs(10);

/// Whose process comes, where others reach it, and its deputy.
type Coming = (HomeId, Arc<Mutex<Desk>>, Deputy);
/// Of what its guest is made: the images of its thread and of all else, and the rest likewise.
type Parts<'a> = (&'a image::Thread, Meta, Arc<Mutex<Desk>>, Deputy);

impl Guest {
    /// Its process is about to end: whether home keeps the channel for another program.
    pub fn leaves_place(&mut self, t: usize) -> io::Result<bool> {
        let wanted = self.machine.has_followers.load(Ordering::Relaxed);
        if !wanted || !self.can_be_succeeded() || self.lender.is_some() {
            return Ok(false);
        }
        let node = u64::from(u32::from(self.machine.me));
        let deputy = &mut self.threads[t].deputy;
        let answer = deputy.ask_warden(
            VACANT,
            FETCHES.into(),
            node << 32 | deputy.channel_fd as u64,
        )?;
        if answer <= NEVER {
            self.machine.has_followers.store(false, Ordering::Relaxed);
        }
        self.take_queued_signals(t)?;
        Ok(answer == KEPT)
    }

    /// The guest that begins in its place, if home has one in time.
    pub fn next_in_place(&mut self) -> Option<Guest> {
        let next = self.await_next();
        next.unwrap_or_else(|why| {
            log::info!("the next program runs at home: {why}");
            // It finds that.
            let _ = self.threads[0].deputy.hang_up();
            None
        })
    }

    fn await_next(&mut self) -> io::Result<Option<Guest>> {
        let Phase::InCall(call) = self.threads[0].phase() else {
            return Ok(None);
        };
        let notification = call.notification;
        // First of all: home asks at once whether there is room here for its next program.
        *self.desk() = Desk::quiet(self.meta.seat.home.clone());
        let template = self.template.take();
        match &template {
            Some(_) => self.kill_at_leisure(),
            None if self.is_cleared(&notification)? => {}
            None => return Ok(None),
        }
        self.machine.rests(&self.inbox);

        let Some(told) = self.next_is_there()? else {
            return Ok(None);
        };
        let (pid, len) = ((told >> 32) as i32, told & (IS_YOUNG - 1));
        let is_young = told & IS_YOUNG != 0;
        // Its deputy has the channel when it has answered by that.
        if is_young && self.next_is_there()?.is_none() {
            return Ok(None);
        }
        let home = HomeId {
            pid,
            ..self.meta.seat.home.clone()
        };
        let desk = Arc::new(Mutex::new(Desk::quiet(home.clone())));
        let channel = self.threads[0].deputy.end().try_clone_to_owned()?;
        let deputy = Deputy::new(channel, self.meta.program.stub, 0);
        let mut deputy = deputy.attended(Arc::<Mutex<Desk>>::clone(&desk))?;
        let told = deputy.read_memory(self.meta.program.stub + SUCCESSOR_AT, len)?;
        let coming = (home, desk, deputy);
        let next = match is_young {
            true => self.young(&read_frame(&mut &told[..], LIMIT)?, coming, template),
            false => self.follower(&successor::read(&told)?, coming, template),
        };
        next.map(Some)
    }

    /// Leaves its process, which waits in a call, nothing of its program; false: it has ended.
    fn is_cleared(&mut self, waits: &Notification) -> io::Result<bool> {
        let (seed, listener) = (&self.machine.seed, &self.machine.listener);
        let seed = seed.as_ref().ok_or_else(gone)?.as_fd();
        let seed = listener.add_fd(waits.id, seed, None, false, false)?;
        if !self.take_out(0, waits)? {
            return Ok(false);
        }
        clear(Stopped::known(self.group), seed, self.meta.program.stub).map(|()| true)
    }

    /// What home says of the next program. What the former deputy has said late is for nobody.
    fn next_is_there(&mut self) -> io::Result<Option<u64>> {
        let until = Instant::now() + PATIENCE;
        let deputy = &mut self.threads[0].deputy;
        while deputy.wait(until.saturating_duration_since(Instant::now()))? {
            match deputy.read_frame() {
                Ok(StubFrame::Reply { value, .. }) => return Ok(Some(value as u64)),
                Ok(StubFrame::Signal(_)) => {}
                // Home has no more programs for this node.
                Err(_) => return Ok(None),
            }
        }
        Ok(None)
    }

    /// The guest of a young process.
    fn young(
        &mut self,
        young: &Young,
        (home, desk, mut deputy): Coming,
        template: Option<Template>,
    ) -> io::Result<Guest> {
        let mut meta = self.admits(young)?;
        meta.seat.home = home;
        let thread = meta.program.threads[0].clone();
        deputy.channel_fd = thread.channel_fd;
        let from = template.as_ref().map(|template| template.tid);
        self.next_guest(from, (&thread, meta, desk, deputy), |next, waits| {
            next.moves_in(waits, young, template)
        })
    }

    /// The guest of a new program.
    fn follower(
        &mut self,
        told @ (successor, _): &(Successor, Fetched),
        (home, desk, mut deputy): Coming,
        template: Option<Template>,
    ) -> io::Result<Guest> {
        deputy.channel_fd = successor.thread.channel_fd;
        let actions = deputy.actions()?;
        self.must_be_like(&mut deputy)?;
        deputy.set_actions(&mirrored_all(&actions, self.meta.program.stub))?;
        let thread = image::Thread {
            tid: home.pid,
            words: self.threads[0].words.clone(),
            ..image::Thread::default()
        };
        let meta = Meta {
            program: Program {
                actions,
                ..self.meta.program.clone()
            },
            seat: Seat {
                home,
                ..self.meta.seat.clone()
            },
            journey: Logbook {
                nmigs: successor.nmigs,
                cpu_away_ns: successor.cpu_away_ns,
                ..self.meta.journey.clone()
            },
        };
        let from = template.as_ref().map(|template| template.tid);
        self.next_guest(from, (&thread, meta, desk, deputy), |next, waits| {
            next.becomes(waits, told)
        })
    }

    /// A guest whose process is a copy of a template, or of this one's, and that is what `begin` makes of it while it waits in a call.
    fn next_guest(
        &mut self,
        template: Option<i32>,
        parts: Parts<'_>,
        begin: impl FnOnce(&mut Guest, &Notification) -> io::Result<()>,
    ) -> io::Result<Guest> {
        let inbox = Arc::new(Inbox::new()?);
        let (from, pid) = (template.unwrap_or(self.group), parts.1.seat.home.pid);
        self.machine.add(from, &self.inbox);
        let (tid, given) = self.copy_of(from, pid)?;
        self.numbered &= given == pid;
        let begun = self.machine.runs(&inbox).and_then(|()| {
            self.machine.add(tid, &inbox);
            self.clear_actions_of(tid, &inherited_actions(tid)?, &parts.1.program.actions)?;
            let waits = self.awaits_program(tid, &inbox)?;
            let mut next = self.in_place(tid, &inbox, parts)?;
            let (me, nmigs) = (next.machine.me, next.meta.journey.nmigs);
            next.desk().has(tid, me, nmigs);
            begin(&mut next, &waits)?;
            next.desk().register();
            Ok(next)
        });
        if begun.is_err() {
            // It may have ended.
            let _ = tracee::kill(tid);
            self.machine.leaves(&inbox);
        }
        begun
    }

    /// A copy of a stopped process, which is a child of the host's as well: as [`Guest::cloned`].
    pub fn copy_of(&self, process: i32, number: i32) -> io::Result<(i32, i32)> {
        let asked = Fork {
            flags: CLONE_PARENT,
            exit_signal: abi::SIGCHLD as u64,
            ..Fork::default()
        };
        self.cloned(process, &asked, number)
    }

    /// Has it wait in a call, by which it can be given files.
    fn awaits_program(&self, tid: i32, inbox: &Inbox) -> io::Result<Notification> {
        let regs = tracee::regs(tid)?;
        tracee::set_regs(tid, &self.waiting(&regs))?;
        tracee::cont(tid, 0)?;
        loop {
            match self.machine.next_of(inbox, tid)? {
                Some(waits) => return Ok(waits),
                None if tracked::alive(tid) => {}
                None => return Err(gone()),
            }
        }
    }

    /// The guest of that process.
    fn in_place(
        &self,
        tid: i32,
        inbox: &Arc<Inbox>,
        (image, meta, desk, deputy): Parts<'_>,
    ) -> io::Result<Guest> {
        Ok(Guest {
            reached_at: self.reached_at,
            lookout: self.lookout,
            ..Guest::new(Beginning {
                machine: Arc::clone(&self.machine),
                inbox: Arc::clone(inbox),
                desk,
                group: tid,
                threads: vec![Thread::arrived(image, tid, deputy)],
                marked: Marked::new(&meta),
                numbered: self.numbered,
                ahead: self.ahead,
                maps: Arc::new(Maps::open(tid)?),
                files: FileMaps::default(),
                missing: None,
                written: None,
                heard: Heard::new(tid, None),
                meta,
            })
        })
    }

    /// What a program keeps of what its process was like before is here as the former guest had it.
    fn must_be_like(&self, deputy: &mut Deputy) -> io::Result<()> {
        let [process, thread] = [Of::Process, Of::Thread].map(words::questions);
        let fixed = Question {
            nr: abi::SYS_PRCTL,
            args: [abi::PR_GET_MDWE, 0, 0, 0, 0, 0],
            at: None,
        };
        let whole = capture::whole_state(deputy, &[&process[..], &thread, &[fixed]].concat())?;
        let (told, fixed) = whole.more.split_at(process.len() + thread.len());
        let (of_process, of_thread) = told.split_at(process.len());
        let like = words::told(Of::Process, of_process) == self.meta.program.words
            && words::told(Of::Thread, of_thread) == words::of_calls(&self.threads[0].words);
        if !like || whole.times_cpu || whole.has_segments || fixed[0].0 > 0 {
            return Err(io::Error::other("the process has unusual attributes"));
        }
        Ok(())
    }
}

/// Those of a process that has lost its program: it still ignores what that did.
fn inherited_actions(tid: i32) -> io::Result<Vec<[u64; 4]>> {
    let ignored = procfs::status(tid)?.ignored;
    let handler = |bit: u32| match ignored >> bit & 1 {
        0 => abi::SIG_DFL,
        _ => abi::SIG_IGN,
    };
    Ok((0..64).map(|bit| [handler(bit), 0, 0, 0]).collect())
}
