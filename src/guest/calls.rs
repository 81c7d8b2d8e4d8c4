//! A notification: what the guest asks, and who does it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::descriptors::Medium;
use crate::guest::journey::Order;
use crate::guest::process::{Ending, Guest};
use crate::guest::reads::Ahead;
use crate::guest::thread::{Awaits, Call};
use crate::sys::abi::{self, ERESTARTNOINTR};
use crate::sys::seccomp::{NATIVE, Notification, Response};
use crate::sys::tracked;
use crate::syscall::interrupted::codes::unheard_code;
use crate::syscall::{
    self, Forward, Home, HostCall, MappedMemory, PIECE, Plan, ProcessMemory, Resume, SHORT_PIECE,
    SocketWait,
};
use crate::wire::ctl::FromHost;

/// What later requests of one call take over from earlier ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Carried {
    pub done: u64,
    pub left: Option<Duration>,
    pub signalled: bool,
    pub disturbed: bool,
    pub steady: bool,
}

impl Guest {
    /// The guest's memory, as marshalling sees it.
    pub fn memory(&self, t: usize) -> MappedMemory {
        MappedMemory {
            memory: ProcessMemory(self.threads[t].tid),
            maps: Arc::clone(&self.maps),
        }
    }

    /// Serves the notifications that have come.
    pub fn notified(&mut self) -> io::Result<()> {
        while self.ending.is_none()
            && let Some(notification) = self.inbox.take()
        {
            self.asked(notification)?;
        }
        Ok(())
    }

    fn asked(&mut self, notification: Notification) -> io::Result<()> {
        let Some(t) = self.thread(notification.pid) else {
            let nobody = Response::Error(abi::ENOSYS);
            return self
                .machine
                .listener
                .send(notification.id, nobody)
                .map(drop);
        };
        self.threads[t].step = None;
        if self.close_lanes_in(t, &notification)? {
            return Ok(());
        }
        if self.journey.is_leaving() && !self.reads_on(&notification) {
            // It was to stop, and made a call first: it is made again where it arrives.
            self.threads[t].timed = None;
            let code = unheard_code(notification.nr as u64, &notification.args);
            return self.complete(t, &notification, code);
        }
        let needs_all =
            || waits_for_memory(notification.nr as u64) || self.begins_look(t, &notification);
        if self.late.window.is_some() && needs_all() {
            self.late.waiting.push(notification);
            return Ok(());
        }
        if self.tell_cpu_time(t, &notification)? {
            return Ok(());
        }
        self.serve_call(t, notification)
    }

    /// Where marshalling may put things at home for this call.
    pub fn home_for(&self, t: usize, notification: &Notification) -> Home {
        let medium = self.descriptors.learnt(notification.args[0] as i32).medium;
        let short = syscall::sends(notification.nr as u64) && medium == Some(Medium::Stream);
        Home {
            piece: if short { SHORT_PIECE } else { PIECE },
            ..self.home_view(t)
        }
    }

    /// The same for any call.
    pub fn home_view(&self, t: usize) -> Home {
        Home {
            piece: PIECE,
            stub: self.threads[t].deputy.base,
            big: self.threads[t].big.filter(|_| !self.threads[t].lent),
            channels: self.descriptors.hidden,
            held: self.descriptors.common,
            pid: self.home_pid(),
        }
    }

    fn serve_call(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        if notification.arch != NATIVE {
            return self.go_home_for(t, &notification, "makes a 32-bit syscall");
        }
        let nr = notification.nr as u64;
        self.threads[t].call_begins(nr);
        self.legacies_first(t, &notification)?;
        self.keep_way_back(t, &notification)?;
        self.doubt_permits(&notification)?;
        if self.mail_call(t, &notification)? || self.shortcut_call(t, &notification)? {
            self.disturb();
            return Ok(());
        }
        self.lanes.flurry_ends();
        if self.is_told(t, &notification)? {
            return Ok(());
        }
        self.position_before(t, &notification)?;
        let Ahead::More(ahead) = self.read_ahead(t, &notification)? else {
            return Ok(());
        };
        self.weight.calls += 1;
        self.know_target(t, &notification)?;
        match nr {
            abi::SYS_RT_SIGRETURN => return self.sigreturned(t, &notification),
            abi::SYS_MREMAP => return self.remap(t, &notification),
            abi::SYS_MMAP | abi::SYS_MUNMAP if self.loses_held(&notification)? => {
                return self.go_home_for(t, &notification, "unmaps shared memory that it has open");
            }
            abi::SYS_RESTART_SYSCALL => {
                return self.complete(t, &notification, -i64::from(abi::EINTR));
            }
            _ => {}
        }
        self.hold_back(t, &notification)?;
        if self.signals_first(t, &notification)?
            || self.look(t, &notification)?
            || self.private_call(t, &notification)?
            || self.is_foregone(t, &notification)?
            || self.look_up(t, &notification)?
        {
            return Ok(());
        }
        match std::mem::take(&mut self.threads[t].resume) {
            Resume::RestartBlock { nr: was } if was == nr => {
                return self.continue_at_home(t, notification);
            }
            Resume::Written { nr: was, bytes } if was == nr => {
                let plan = syscall::forward(
                    nr,
                    notification.args,
                    &self.memory(t),
                    &self.home_for(t, &notification),
                    bytes,
                );
                return self.follow(
                    t,
                    notification,
                    plan,
                    Carried {
                        done: bytes,
                        ..Carried::default()
                    },
                );
            }
            time @ Resume::TimeLeft { .. } => self.threads[t].resume = time,
            _ => {}
        }
        let (args, memory) = (notification.args, self.memory(t));
        let home = self.home_for(t, &notification);
        let plan = match ahead {
            0 => syscall::plan(nr, args, &memory, &home),
            more => syscall::read_ahead(nr, args, &memory, &home, more),
        };
        self.follow(t, notification, plan, Carried::default())
    }

    fn sigreturned(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        // Who is notified of a call may be faster than its caller gets to sleep.
        let sp = loop {
            match tracked::stack_pointer(self.threads[t].tid)? {
                Some(sp) => break sp,
                None if !self.machine.listener.is_awaited(notification.id)? => return Ok(()),
                None => std::thread::yield_now(),
            }
        };
        self.sigreturn(t, sp)?;
        self.take_queued_signals(t)?;
        self.let_through(t, notification)
    }

    /// Does what a plan says.
    pub fn follow(
        &mut self,
        t: usize,
        notification: Notification,
        plan: Plan,
        carried: Carried,
    ) -> io::Result<()> {
        match plan {
            Plan::Forward(forward) => self.forward(t, notification, forward, carried),
            Plan::NeedBig(bytes) => match self.grow_big(t, bytes)? {
                Ok(()) if executes(&notification) => self.exec(t, notification),
                Ok(()) => {
                    let nr = notification.nr as u64;
                    let again = syscall::forward(
                        nr,
                        notification.args,
                        &self.memory(t),
                        &self.home_for(t, &notification),
                        carried.done,
                    );
                    self.follow(t, notification, again, carried)
                }
                Err(_) if carried.done > 0 => self.complete(t, &notification, carried.done as i64),
                // Its limits may leave no room for it: natively it needs none.
                Err(_) => self.go_home_for(
                    t,
                    &notification,
                    "transfers more data than its home node can buffer",
                ),
            },
            Plan::Errno(errno) => self.complete(t, &notification, -i64::from(errno)),
            Plan::GoHome(why) => self.go_home_for(t, &notification, why),
            Plan::Host(call) => self.host_call(t, notification, call),
        }
    }

    fn forward(
        &mut self,
        t: usize,
        notification: Notification,
        mut forward: Forward,
        carried: Carried,
    ) -> io::Result<()> {
        let nr = notification.nr as u64;
        if let Some(wait) = syscall::socket_wait(nr)
            && let Some(left) = self.threads[t].resume.take_time(nr)
        {
            return self.await_socket(t, notification, wait, left);
        }
        let mut left = match carried.left {
            Some(left) => Some(left),
            None => syscall::time_out_ns(nr, &notification.args, &self.memory(t))
                .map(Duration::from_nanos),
        };
        if let Some(rest) = self.threads[t].resume.take_time(nr) {
            syscall::with_time_left(nr, &mut forward, rest.as_nanos() as u64);
            left = Some(rest);
        }
        let issued = Instant::now();
        let Carried {
            done,
            signalled,
            disturbed,
            steady,
            ..
        } = carried;
        let medium = self.descriptors.learnt(notification.args[0] as i32).medium;
        let steady = steady
            || syscall::is_long_write(nr, &notification.args) && medium == Some(Medium::File);
        self.threads[t].just_asked = done == 0;
        self.issue(
            t,
            Call {
                notification,
                forward,
                issued,
                left,
                signalled,
                disturbed,
                halted: false,
                done,
                steady,
            },
        )
    }

    /// Before a long write: whether it goes to a file, whose transfers nothing interrupts, or to a pipe, in short pieces then.
    fn know_target(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let fd = notification.args[0];
        if syscall::is_long_write(notification.nr as u64, &notification.args) {
            self.is_file(t, fd)?;
            self.take_queued_signals(t)?;
        }
        Ok(())
    }

    /// A call on a socket with a time-out of its own is made again: what is left of that is waited out first.
    pub fn await_socket(
        &mut self,
        t: usize,
        notification: Notification,
        wait: SocketWait,
        left: Duration,
    ) -> io::Result<()> {
        let plan = syscall::until_ready(
            notification.args,
            wait,
            left.as_nanos().min(u128::from(u64::MAX)) as u64,
            &self.memory(t),
            &self.home_view(t),
        );
        let carried = Carried {
            left: Some(left),
            ..Carried::default()
        };
        self.follow(t, notification, plan, carried)
    }

    /// A sleep or poll that began natively at home: its deadline is in the home kernel, which continues it. Its results
    /// go to the program's own addresses, whose pages home still has.
    fn continue_at_home(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        let [a0, a1, ..] = notification.args;
        let out = match notification.nr as u64 {
            abi::SYS_POLL => Some((a0, a1 * 8)),
            _ => None,
        };
        let forward = Forward::continued(out);
        self.follow(t, notification, Plan::Forward(forward), Carried::default())
    }

    fn host_call(
        &mut self,
        t: usize,
        notification: Notification,
        call: HostCall,
    ) -> io::Result<()> {
        let [a0, a1, a2, a3, ..] = notification.args;
        match call {
            HostCall::SigAction => self.rt_sigaction(t, &notification),
            HostCall::SigProcMask => self.rt_sigprocmask(t, &notification),
            HostCall::NanoSleep => self.sleep(t, notification, (1, 0), (a0, a1)),
            HostCall::ClockNanoSleep => self.sleep(t, notification, (a0, a1), (a2, a3)),
            HostCall::FutexWait => self.futex_waits(t, &notification),
            HostCall::MapFile => self.map_file(t, &notification),
            HostCall::Advise => self.madvise(t, &notification),
            HostCall::Key => self.protection_key(t, &notification),
            HostCall::Seal => self.seal(t, &notification),
            HostCall::Lock => self.lock(t, &notification),
            HostCall::MapOwn => self.map_own(t, &notification),
            HostCall::Pid => self.complete(t, &notification, i64::from(self.home_pid())),
            HostCall::Tid => self.complete(t, &notification, i64::from(self.threads[t].home_tid)),
            HostCall::SetTidAddress => {
                self.threads[t].clear_tid = a0;
                if self.numbered {
                    return self.let_through(t, &notification);
                }
                self.complete(t, &notification, i64::from(self.threads[t].home_tid))
            }
            HostCall::Exec => self.exec(t, notification),
            HostCall::Native => self.let_through(t, &notification),
            HostCall::ShmDetach => self.complete(t, &notification, -i64::from(abi::EINVAL)),
            HostCall::CloseRange => self.close_range(t, notification),
            // Their board would take what the program may have.
            HostCall::Limit if self.lanes.board.is_some() => self.go_home_for(
                t,
                &notification,
                "sets a memory limit after direct socket I/O",
            ),
            HostCall::Limit => {
                // So would what home has put aside.
                self.put_back(t)?;
                self.forward_as_it_is(t, notification, Carried::default())
            }
            HostCall::Fork => self.fork(t, &notification),
            HostCall::Exit if notification.nr as u64 == abi::SYS_EXIT && self.threads.len() > 1 => {
                self.end_thread(t, notification)
            }
            HostCall::Exit => self.exit(t, notification),
            HostCall::SigPending | HostCall::SigSuspend | HostCall::Usage | HostCall::Times => {
                self.forward_as_it_is(t, notification, Carried::default())
            }
            HostCall::Prctl
            | HostCall::RobustList
            | HostCall::OwnMemory
            | HostCall::DupOverChannel => self.go_home_for(
                t,
                &notification,
                "makes a syscall that needs both remote and home state",
            ),
        }
    }

    fn forward_as_it_is(
        &mut self,
        t: usize,
        notification: Notification,
        carried: Carried,
    ) -> io::Result<()> {
        let nr = notification.nr as u64;
        let plan = syscall::forward(
            nr,
            notification.args,
            &self.memory(t),
            &self.home_view(t),
            0,
        );
        self.follow(t, notification, plan, carried)
    }

    fn exit(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        if self.leaves_legacy() {
            return self.ends_for_sure(t, notification);
        }
        self.tell_legacies(t)?;
        self.report_last_cpu(t)?;
        if !self.leaves_place(t)? {
            return self.forward_as_it_is(t, notification, Carried::default());
        }
        self.ends_for_sure(t, notification)?;
        self.ending.get_or_insert(Ending::Vacant);
        Ok(())
    }

    /// No signal keeps a process from its end, once it has left its place or its time to another.
    fn ends_for_sure(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        self.threads[t].deputy.signals.clear();
        let carried = Carried {
            steady: true,
            ..Carried::default()
        };
        self.forward_as_it_is(t, notification, carried)
    }

    fn exec(&mut self, t: usize, notification: Notification) -> io::Result<()> {
        let (nr, args) = (notification.nr as u64, notification.args);
        let plan = syscall::plan_exec(nr, args, &self.memory(t), &self.home_view(t));
        if !matches!(plan, Plan::Forward(_)) {
            return self.follow(t, notification, plan, Carried::default());
        }
        self.park_mail(t, true)?;
        self.tell_legacies(t)?;
        self.starts_here(t, &notification)?;
        if self.threads[t].awaited != Some(Awaits::Warden) {
            self.report_last_cpu(t)?;
        }
        // What the new program inherits must be right at home.
        self.sync_mask(t)?;
        self.take_queued_signals(t)?;
        self.follow(t, notification, plan, Carried::default())
    }

    /// The call can only be made at home: the guest is brought there and makes it again.
    pub fn go_home_for(
        &mut self,
        t: usize,
        notification: &Notification,
        why: &str,
    ) -> io::Result<()> {
        let threads = self.threads.len();
        if !super::fd_reserve::can_migrate(&mut self.threads[t].deputy, threads)? {
            log::warn!(
                "process {} {why}, but has too many open files to return home",
                self.home_pid()
            );
            self.take_queued_signals(t)?;
            return self.complete(t, notification, -i64::from(abi::EMFILE));
        }
        self.comes_back(why);
        self.journey.stops(Order::HOME);
        self.complete(t, notification, -ERESTARTNOINTR)?;
        self.stop_all(Some(t))
    }

    /// It goes home for what it does, which its user may want to know.
    pub fn comes_back(&mut self, why: &str) {
        let (pid, why) = (self.home_pid(), why.to_owned());
        log::debug!("process {pid} goes home: {why}");
        self.tell(&FromHost::Returns { pid, why });
    }
}

pub fn executes(notification: &Notification) -> bool {
    matches!(notification.nr as u64, abi::SYS_EXECVE | abi::SYS_EXECVEAT)
}

/// Whether a call cannot be made as long as memory is to come: what is to come could not follow what is moved, and a thread that ends does not
/// wait for what its kernel looks at then.
fn waits_for_memory(nr: u64) -> bool {
    matches!(nr, abi::SYS_MREMAP | abi::SYS_EXIT)
}
