//! The public paths of earlier releases.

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
