//! The public paths and method names of earlier releases.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::guest::ipc::{DirectStream, Links};
use crate::image::HomeId;
use crate::sys::ids::Pid;
use crate::wire::channel::Token;
use crate::wire::control::{Outcome, Target, Weighed};
use crate::wire::ctl::FromHost;
use crate::wire::shortcut::Note;

pub mod actions {}
pub mod leave {}
pub mod marks {}
pub mod arrive {
    pub use crate::guest::{become_user, run};
}
pub mod calls {
    pub use crate::guest::task::Progress as Carried;
}
pub mod channel {
    pub use crate::sys::errno::is_cut as gone;
}
pub mod ctl {
    pub use crate::guest::control::WardenLink as Ctl;
}
pub mod desk {
    pub use crate::guest::control::{Control as Desk, ControlEvent as Notice, STOPPED};
    pub mod shortcuts {
        pub use crate::guest::ipc::{
            DirectStream as Shortcut, IDLE_TIMEOUT as IDLE, Links as Shortcuts, PIPE_BUF as WHOLE,
        };
    }
}
pub mod filter {
    pub use crate::guest::host::filter::*;
    use crate::sys::abi::{MAP_ANONYMOUS, SYS_CLOSE, SYS_MMAP, SYS_MUNMAP};

    /// Whether a syscall that the host injects concerns a file, and so is intercepted.
    pub fn is_notified(nr: u64, args: &[u64; 6], has_shared_memory_fds: bool) -> bool {
        match nr {
            SYS_MMAP => has_shared_memory_fds || args[3] & MAP_ANONYMOUS == 0,
            SYS_MUNMAP => has_shared_memory_fds,
            _ => nr == SYS_CLOSE,
        }
    }
}
pub mod late {
    pub use crate::guest::mm::PostCopy as LateMemory;
}
pub mod live {
    pub use crate::guest::host::lock;
    pub use crate::guest::task::PreCopy as Live;
}
pub mod maps {
    pub use crate::guest::mm::FileMaps;
}
pub mod process {
    pub use crate::guest::cputime::REPORT_INTERVAL as CPU_REPORT;
    pub use crate::guest::lifecycle::StartFrom as Beginning;
    pub use crate::guest::{Ending, Guest};
}
pub mod repeat {
    pub use crate::guest::task::Repeated;
    pub use crate::syscall::interrupted::codes::unheard_code;
}
pub mod signals {
    pub use crate::guest::task::FRAME_MASK;
}
pub mod sleep {
    pub use crate::guest::task::timespec as join;
}
pub mod stop {
    pub use crate::guest::host::ignore_esrch as alive;
    pub use crate::guest::task::signal_number as number_of;
}
pub mod successors {
    pub use crate::guest::lifecycle::Layout as Handed;
}
pub mod thread {
    pub use crate::guest::task::{
        ExecBy as Awaits, ExtraMask as Holds, Forwarded as Call, GracePeriod as Step, Phase,
        Repeated, Sleep, Thread,
    };
}
pub mod threads {
    pub use crate::guest::lifecycle::NewChannel;
}
pub mod wait {
    pub const OWN: usize = 4;
}
pub mod weight {
    pub use crate::guest::task::LoadStats as Weight;
}

#[doc(hidden)]
impl desk::Desk {
    pub fn quiet(home: HomeId) -> Self {
        Self::unannounced(home, Arc::new(Mutex::new(Links::default())))
    }

    pub fn is_quiet(&self) -> bool {
        self.is_unannounced()
    }

    pub fn is_halted(&self) -> bool {
        self.is_stopped()
    }

    pub fn receives(&mut self, pid: i32, node: Ipv4Addr, nmigs: u32) {
        self.set_guest(Pid(pid), node, nmigs);
    }

    pub fn has(&mut self, pid: i32, node: Ipv4Addr, nmigs: u32) {
        self.receives(pid, node, nmigs);
        if !self.is_unannounced() {
            self.report_running();
        }
    }

    pub fn next_word(&mut self) -> Option<desk::Notice> {
        self.next_event()
    }

    pub fn patience(&self) -> Option<Duration> {
        self.timeout()
    }

    pub fn open_door(&mut self) -> io::Result<Token> {
        self.listen_for_peers()
    }

    pub fn serve_shortcuts(&mut self, are_readable: bool) {
        self.serve_peers(|_| are_readable);
    }

    pub fn end_orders(&mut self, outcome: impl Fn(Target) -> Outcome) {
        self.finish_requests(outcome);
    }

    pub fn tell(&mut self, message: &FromHost) {
        self.send(message);
    }

    pub fn tell_running(&mut self) {
        self.report_running();
    }

    pub fn tell_stays(&mut self, why: Option<String>) {
        self.report_unmovable(why);
    }

    pub fn weigh(&mut self, load: Weighed) {
        self.set_load(load);
    }
}

#[doc(hidden)]
impl DirectStream {
    pub fn data(&self) -> Option<u64> {
        self.epoll_data()
    }

    pub fn hear(&mut self) -> bool {
        self.receive()
    }

    pub fn is_watched_for(&mut self, events: u32) {
        self.set_epoll_events(events);
    }

    pub fn may_be_spun_on(&self) -> bool {
        self.allows_spinning()
    }

    pub fn tell_list(&mut self) -> u32 {
        self.take_epoll_events()
    }
}

#[doc(hidden)]
impl Links {
    pub fn due(&self) -> Option<Instant> {
        self.deadline()
    }

    pub fn enters(&mut self, socket: OwnedFd) {
        self.accept(socket);
    }

    pub fn hear_note(&mut self, note: Note) {
        self.on_note(note);
    }

    pub fn hear_resting(&mut self) {
        self.read_reserved();
    }

    pub fn to_the_back(&mut self, key: u64) {
        self.move_to_back(key);
    }

    pub fn wake(&mut self) {
        self.cancel_reservations();
    }
}
