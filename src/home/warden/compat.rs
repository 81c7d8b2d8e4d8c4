//! Library paths of earlier releases. New code does not use them.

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
