//! Library paths and method names of earlier releases. New code does not use them.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use crate::home::warden::link::Notifications;
use crate::sys::abi::SYS_EXECVE;
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::Notification;
use crate::wire::control::{Begins, Expected, FileName, ToMosd};
use crate::wire::warden::Word;

pub mod commands {
    pub use crate::home::warden::placement::scripts::{Commands, is_shell};
}
pub mod copies {
    pub use crate::home::warden::server::RECLAIM_INTERVAL as LOOK;
}
pub mod ctl {
    use crate::home::warden::tree;
    use crate::sys::ids::Pid;

    pub fn is_stopped(pid: i32) -> bool {
        tree::is_stopped(Pid(pid))
    }
}
pub mod family {}
pub mod freezer {
    pub use crate::home::warden::migration::admission::is_automatic;
}
pub mod guard {
    pub use crate::home::warden::run;
}
pub mod interrupt {}
pub mod ledger {
    pub use crate::home::warden::cputime::ledger::{Account, Ledger};
}
pub mod list {}
pub mod movers {}
pub mod notify {
    pub use crate::home::warden::server::concerns_warden;
}
pub mod observe {
    pub use crate::home::warden::cputime::TracedCall as Observed;
}
pub mod onlookers {
    pub use crate::home::warden::mm::set_device as borrow;
}
pub mod post {
    pub use crate::home::warden::ipc::{Lookup as Letter, Mailboxes as Post};
}
pub mod proc {
    pub use crate::home::warden::checkpoint::Schedule as Saves;
    pub use crate::home::warden::mm::Readers as Onlookers;
    pub use crate::home::warden::tree::{
        Forwarded as Told, OwnRequest, Process as Proc, Request as Moving,
    };
}
pub mod runs {
    pub use crate::home::warden::placement::sampler::{Sampler as Runs, program_of};
}
pub mod safe {
    pub use self::LeasedFile as Kept;
    pub use crate::home::warden::mm::keeper::{
        Lease, LeaseKeeper as Safe, LeaseRegistry as Lender, LeasedFile,
    };
}
pub mod sessions {
    use crate::home::warden::tree::ancestors;
    pub use crate::home::warden::tree::{Inherited, Sessions};
    use crate::sys::ids::Pid;

    pub fn above(pid: i32) -> Vec<i32> {
        ancestors(Pid(pid)).iter().map(|pid| pid.0).collect()
    }
}
pub mod state {
    pub use super::proc::{Moving, OwnRequest as Asked, Proc, Told};
    pub use crate::home::warden::Warden;
    pub use crate::home::warden::checkpoint::Group as Gathering;
    pub use crate::home::warden::cputime::{
        HeldCall, HostQuery as HostQuestion, TraceStage as Observation, TracedCall as Observed,
    };
    pub use crate::home::warden::exec::{
        ExecStage as Succeeds, NewProgram, PendingExec as Succession, StartFromHome as Follower,
    };
    pub use crate::home::warden::link::HostConnection as Ctl;
    pub use crate::home::warden::migration::{Interruption, Mover};
    pub use crate::home::warden::placement::Shaker as Shaking;
    pub use crate::home::warden::server::serve;
    pub use crate::home::warden::server::supervisor::Persistent as Guarded;
}
pub mod usage {
    pub use crate::home::warden::cputime::{
        FINAL_REPORT_TIMEOUT as LAST_WORD, HeldCall as Held, HostQuery as Question,
    };
}
pub mod views {}

#[doc(hidden)]
impl commands::Commands {
    pub fn seen(&mut self, long: bool, time: Duration) {
        self.record_interval(long, time);
    }

    pub fn spread(&self) -> bool {
        self.prefer_separate()
    }
}

#[doc(hidden)]
impl ledger::Ledger {
    pub fn used(&mut self, pid: i32, total: u64) {
        self.record(Pid(pid), total);
    }

    pub fn used_by_children(&mut self, pid: i32, ns: u64) {
        self.add_children(Pid(pid), ns);
    }

    pub fn used_by_threads(&mut self, pid: i32, threads: Vec<(i32, u64)>) {
        let threads = threads.into_iter().map(|(tid, ns)| (Pid(tid), ns));
        self.record_threads(Pid(pid), threads.collect());
    }

    pub fn is_told(&self, pid: i32) -> bool {
        self.has_all_reports(Pid(pid))
    }

    pub fn ended_children(&self, pid: i32) -> impl Iterator<Item = i32> {
        self.exited_children(Pid(pid)).map(i32::from)
    }

    pub fn ended(&self) -> Vec<i32> {
        self.exited().into_iter().map(i32::from).collect()
    }
}

#[doc(hidden)]
impl runs::Runs {
    pub fn bell(&self) -> RawFd {
        self.fd()
    }

    pub fn offered(&self) -> Vec<i32> {
        self.take_candidates().into_iter().map(i32::from).collect()
    }

    pub fn watch(&self) -> io::Result<()> {
        self.spawn()
    }

    pub fn executes(&self, call: &Notification) -> bool {
        self.on_exec(call)
    }

    pub fn placed(&self, pid: i32, begins: Begins) {
        self.record_placement(Pid(pid), begins);
    }

    pub fn is_whole(&self, pid: i32) -> bool {
        self.is_whole_script(Pid(pid))
    }

    pub fn told(&self, pid: i32) -> Option<Expected> {
        self.prediction(Pid(pid))
    }

    pub fn used_away(&self, pid: i32, total: u64) {
        self.record_remote_time(Pid(pid), total);
    }

    pub fn end(&self) {
        self.finish();
    }
}

#[doc(hidden)]
impl safe::Lender {
    pub fn keep(&mut self, file: safe::LeasedFile) -> safe::Lease {
        self.register(file)
    }

    pub fn news(&self) -> Vec<ToMosd> {
        self.take_changes()
    }
}

#[doc(hidden)]
impl safe::Lease {
    pub fn is_wanted(&self) -> bool {
        self.has_writer()
    }

    pub fn hear(&mut self, file: FileName) {
        self.on_blocked_open(file);
    }

    pub fn is_lent(&self) -> ToMosd {
        self.report()
    }
}

#[doc(hidden)]
impl sessions::Sessions {
    pub fn first(&self) -> sessions::Inherited {
        self.initial()
    }
}

#[doc(hidden)]
impl post::Post {
    pub fn looks_soon(&mut self) {
        self.scan_soon();
    }
}

#[doc(hidden)]
impl state::Shaking {
    pub fn goes_on(&self) -> bool {
        self.is_active()
    }
}

#[doc(hidden)]
impl proc::OwnRequest {
    pub fn executor(&self) -> Option<i32> {
        match self {
            Self::Start { call, .. } => Some(call.pid),
            _ => None,
        }
    }

    pub fn is_execution(&self) -> bool {
        matches!(self, Self::Start { call, .. } if call.nr as u64 == SYS_EXECVE)
    }
}

impl usage::Question {
    pub fn new(call: Notification, pid: Pid, mode: u32, of: Pid) -> usage::Question {
        Self::about(call, pid, Word::unpack(mode.into()), of)
    }
}

impl post::Post {
    pub fn fill(&mut self, pid: Pid, value: u64) -> io::Result<i32> {
        let (bytes, generation) = ((value >> 32) as u16, (value >> 48) as u16);
        self.set_level(pid, Fd::from_arg(value), bytes, generation)
    }

    pub fn park(
        &mut self,
        call: &Notification,
        listener: &Notifications,
        pid: Pid,
        mode: u32,
    ) -> io::Result<i32> {
        if mode != 1 {
            return self.create_parked(call, listener, pid);
        }
        self.discard_parked(pid);
        Ok(0)
    }
}
