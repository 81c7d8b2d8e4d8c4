//! What a system call of a guest means: one table, one row a call, and how the arguments of a forwarded call travel.
//!
//! Pure: memory is read and written by [`GuestMemory`], requests are values. A host does, for each call of its guest:
//!
//! ```text
//! loop {
//!     match plan(nr, args, mem, home) {
//!         NeedBig(bytes) => have a request map an area at home; set home.big; again
//!         Forward(forward) => {
//!             (value, out) = send forward.request and forward.input; take the answer
//!             value = forward.unpack.finish(mem, value, out)
//!             match after(&forward, nr, args, mem, home, value) {
//!                 Done(value) => answer the guest
//!                 More(plan) => that plan is next (a further piece of a long transfer)
//!             }
//!         }
//!         …
//!     }
//! }
//! ```
//!
//! A pointer that the guest itself cannot use is replaced by one that no process can use: the home kernel finds the fault, in its
//! own order among the errors, and before any effect.

pub(crate) mod addresses;
mod classify;
mod descriptors;
pub(crate) mod entries;
pub mod epoll;
pub mod errno;
mod exec;
mod fds;
mod filter;
mod follows;
pub mod foregone;
pub mod fork;
pub(crate) mod futex;
mod grows;
pub mod interrupted;
mod memory;
pub mod nr;
mod pack;
mod plan;
pub mod print;
pub(crate) mod queue;
pub mod readiness;
mod row;
pub(crate) mod saved;
mod shape;
mod shapes;
pub mod streams;
pub mod strict;
pub mod table;
#[cfg(test)]
mod tests;
pub mod traces;
mod unpack;
pub mod usage;

pub use descriptors::{Change, descriptors};
pub use exec::plan_exec;
pub use fds::Fds;
pub use filter::{Rule, filter_rules, is_allowed};
pub use follows::{Follows, follows};
pub use grows::{GROWING, Growth, grows};
pub use interrupted::children::{look_for_child, waits_for_child};
pub use interrupted::resume::Resume;
pub use interrupted::sockets::{SocketWait, poll_input, socket_wait, until_ready};
pub use interrupted::timeouts::{
    held_back, is_timed_futex, temporary_mask, time_out_ns, with_time_left,
};
pub(crate) use interrupted::transfers::receives_all;
pub use interrupted::transfers::{SHORT_PIECE, copies, is_long_write, sends, whole_transfer};
pub use memory::{Fault, GuestMemory, Home, MappedMemory, ProcessMemory, StrError};
pub use pack::PIECE;
pub use plan::{After, Forward, HostCall, Plan, Portion};
pub use row::{Class, Local, Restart, Row, Test, TimeOut};
pub use shapes::vectors::vector as segments;
pub use unpack::{Unpack, When};

use crate::wire::channel::Request;
use pack::Pack;
use shape::Shape;

impl Forward {
    /// Whether the kernel goes on reading the input when the call is over: the area at home where that is must not be used again.
    pub fn is_lent(&self) -> bool {
        shapes::msghdr::lends(self.request.nr, &self.request.args)
    }

    /// A syscall without output, whose arguments may point to `input` at `base`.
    pub(crate) fn with_input(nr: u64, args: [u64; 6], base: u64, input: Vec<u8>) -> Forward {
        let request = Request {
            nr,
            args,
            in_len: input.len() as u64,
            ..Request::default()
        };
        Forward {
            request,
            input,
            base,
            unpack: Unpack::default(),
            step: Portion::Only,
        }
    }

    /// Continues a sleep or poll from the deputy's restart block. `out`: address and length of what it gives, the same in the guest.
    pub fn continued(out: Option<(u64, u64)>) -> Forward {
        let (out_ptr, out_fixed) = out.unwrap_or_default();
        let request = Request {
            nr: crate::sys::abi::SYS_RESTART_SYSCALL,
            out_ptr,
            out_fixed,
            ..Request::default()
        };
        Forward {
            request,
            input: Vec::new(),
            base: 0,
            unpack: Unpack::whole(out),
            step: Portion::Only,
        }
    }
}

/// Whether a `madvise` drops contents (otherwise, when the host is asked, it leaves a mark on an area).
pub fn drops_contents(advice: u64) -> bool {
    table::memory::DROPS.contains(&(advice & 0xffff_ffff))
}

/// What to do with call `nr` of a guest.
pub fn plan(nr: u64, args: [u64; 6], mem: &dyn GuestMemory, home: &Home) -> Plan {
    let Some(row) = table::find(nr) else {
        return match table::may_be_new(nr) {
            true => Plan::GoHome("a syscall unknown to this version of mos"),
            false => Plan::Errno(errno::ENOSYS as i32),
        };
    };
    match classify::by_arguments(nr, &args, mem, home).unwrap_or(row.class) {
        Class::Forward => forward(nr, args, mem, home, 0),
        Class::Native => Plan::Host(HostCall::Native),
        Class::Host(call) => match classify::constant(call) {
            Some(value) => Plan::Errno(-value as i32),
            None => Plan::Host(call),
        },
        Class::GoHome(why) => Plan::GoHome(why),
        Class::Refuse(error) => Plan::Errno(error as i32),
    }
}

/// The request for call `nr`, whoever decided that the deputy makes it; `done` bytes of its data were moved already by requests that
/// were interrupted or are pieces (0 to begin; only calls that transfer data look at it). The value that the guest gets
/// counts them in, by [`after`].
pub fn forward(nr: u64, args: [u64; 6], mem: &dyn GuestMemory, home: &Home, done: u64) -> Plan {
    let Some(row) = table::find(nr) else {
        return Plan::Errno(errno::ENOSYS as i32);
    };
    let mut pack = Pack::new(nr, past_warden(nr, args, mem), mem, home);
    pack.done = done;
    match row.shape {
        Shape::Args(shapes) => {
            shape::pack_args(&mut pack, shapes);
            pack.finish()
        }
        Shape::Own(how) => shapes::pack(pack, how),
        Shape::None => Plan::Host(HostCall::Native),
    }
}

/// The request for a read (`read`, `pread64`) of so many bytes that takes up to `more` behind them along: its value counts all, and
/// the guest gets what it asked for.
pub fn read_ahead(nr: u64, args: [u64; 6], mem: &dyn GuestMemory, home: &Home, more: u64) -> Plan {
    let mut pack = Pack::new(nr, args, mem, home);
    pack.ahead = more;
    shapes::vectors::read(pack)
}

/// A flag of opens that the kernel ignores, and at which home's filter lets them pass.
pub const PAST_WARDEN: u64 = 1 << 30;

/// The warden is notified of opens with the flags of the program interface, and a signal can interrupt that. Names outside `/proc` are
/// never the interface's, so a deputy opens them with one more flag.
fn past_warden(nr: u64, mut args: [u64; 6], mem: &dyn GuestMemory) -> [u64; 6] {
    let path = match nr {
        nr::OPEN => 0,
        nr::OPENAT => 1,
        _ => return args,
    };
    let name = mem.read_cstr(args[path], memory::PAGE as usize);
    if name.is_ok_and(|name| !name.starts_with(b"/proc/")) {
        args[path + 1] |= PAST_WARDEN;
    }
    args
}

/// What follows an answer to `forward`, whose value (after `finish`) is `value`.
pub fn after(
    forwarded: &Forward,
    nr: u64,
    args: [u64; 6],
    mem: &dyn GuestMemory,
    home: &Home,
    value: i64,
) -> After {
    match forwarded.step {
        Portion::Only => After::Done(value),
        Portion::Piece { done, .. } if value < 0 => {
            After::Done(if done > 0 { done as i64 } else { value })
        }
        Portion::Piece { done, len, more } => {
            let moved = done + value as u64;
            if more && value as u64 == len {
                After::More(Box::new(forward(nr, args, mem, home, moved)))
            } else {
                After::Done(moved as i64)
            }
        }
        Portion::AskPipe if value < 0 => After::Done(-errno::EBADF),
        Portion::AskPipe => {
            let room = value as u64;
            After::More(Box::new(shapes::vectors::vmsplice_write(
                args, mem, home, room,
            )))
        }
        Portion::TryWrite { .. } if value == -errno::EBADF => {
            After::More(Box::new(shapes::vectors::vmsplice_read(args, mem, home)))
        }
        // Full; or a pipe that something was spliced into, which cannot be asked to take what it can.
        Portion::TryWrite { room }
            if value == -errno::EOPNOTSUPP
                || value == -errno::EAGAIN && shapes::vectors::waits(&args) =>
        {
            After::More(Box::new(shapes::vectors::vmsplice_level(
                args, mem, home, room,
            )))
        }
        Portion::TryWrite { .. } => After::Done(value),
        Portion::AskLevel { .. } if value < 0 => After::Done(value),
        // An empty pipe takes all that it can hold at once; of one that is not, only a page is known to go in as a whole.
        Portion::AskLevel { room } => {
            let most = if value == 0 { room } else { memory::PAGE };
            After::More(Box::new(shapes::vectors::vmsplice_wait(
                args, mem, home, most,
            )))
        }
        Portion::AwaitReady if value == 0 => After::Done(-errno::EAGAIN),
        Portion::AwaitReady if value < 0 => After::Done(value),
        Portion::AwaitReady => After::More(Box::new(plan(nr, args, mem, home))),
        Portion::CountSemaphores if value < 0 => After::Done(value),
        Portion::CountSemaphores => After::More(Box::new(shapes::semaphores(
            nr,
            args,
            mem,
            home,
            value as u64,
        ))),
    }
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::Portion as Step;
