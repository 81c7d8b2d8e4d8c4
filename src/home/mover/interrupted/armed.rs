//! Calls with a time-out that only the kernel's restart block can hold: the deputy is put into them.

use std::io;
use std::time::Duration;

use crate::image::Thread;
use crate::migrate::deputy::{Deputy, StubFrame};
use crate::sys::ptrace::{Now, Running};
use crate::sys::regs::Regs;
use crate::sys::status::Status;
use crate::sys::{abi, stub};
use crate::syscall;
use crate::wire::channel::{ABORTABLE, INLINE_IN, Request};

/// Long enough for a deputy to get into its call, or through it.
const A_MOMENT: Duration = Duration::from_millis(1);

/// A sleep, poll or wait on a futex with time left that the program is in. Its deadline must be in the kernel's restart block of the home process
/// again, which only the call itself puts there: the deputy makes it with the time that is left and the program's own
/// addresses, and is stopped in it. Later it gets the program's registers.
pub struct Timed {
    nr: u64,
    args: [u64; 6],
    /// The time left as a timespec, for the calls that take one: argument number and contents.
    time: Option<(usize, [u8; 16])>,
}

impl Timed {
    pub fn of(thread: &Thread, regs: &[u64; 27]) -> Option<Timed> {
        let (nr, left) = (thread.resume.nr()?, thread.resume.left()?);
        let ns = left.as_nanos() as u64;
        let raw = Regs::from_array(*regs).args();
        let mut time = [0; 16];
        time[..8].copy_from_slice(&(ns / 1_000_000_000).to_le_bytes());
        time[8..].copy_from_slice(&(ns % 1_000_000_000).to_le_bytes());
        match nr {
            abi::SYS_NANOSLEEP => Some(Timed {
                nr,
                args: raw,
                time: Some((0, time)),
            }),
            abi::SYS_CLOCK_NANOSLEEP if raw[1] == 0 => Some(Timed {
                nr,
                args: raw,
                time: Some((2, time)),
            }),
            abi::SYS_FUTEX if syscall::is_timed_futex(&raw) => Some(Timed {
                nr,
                args: raw,
                time: Some((3, time)),
            }),
            abi::SYS_POLL => {
                let left = ns.div_ceil(1_000_000).min(i32::MAX as u64);
                Some(Timed {
                    nr,
                    args: [raw[0], raw[1], left, 0, 0, 0],
                    time: None,
                })
            }
            _ => None,
        }
    }

    /// Makes the call, and stops in it; its result so far.
    pub fn arm(mut self, running: Running, deputy: &mut Deputy) -> io::Result<i64> {
        let mut input = Vec::new();
        if let Some((at, time)) = self.time {
            self.args[at] = deputy.base + INLINE_IN;
            input.extend(time);
        }
        let request = Request {
            // Should we end meanwhile, the warden can get it out of the call.
            flags: ABORTABLE,
            nr: self.nr,
            args: self.args,
            in_len: input.len() as u64,
            ..Request::default()
        };
        deputy.send(&request, &input)?;
        stop_in_call(running, deputy)
    }
}

/// Stops the deputy in the call that it was just sent, or after it if the call has ended already; the call's result so far.
fn stop_in_call(mut running: Running, deputy: &mut Deputy) -> io::Result<i64> {
    let mut answered = None;
    loop {
        match running.stop()? {
            Now::Ended(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Now::Stopped(task, Status::SignalStop(signo)) => running = task.cont(signo)?,
            Now::Stopped(task, _) => {
                let regs = task.regs()?;
                if stub::is_behind_call(regs.rip, deputy.base) {
                    return Ok(regs.rax as i64);
                }
                if let Some(value) = answered {
                    return Ok(value);
                }
                running = task.cont(0)?;
                if deputy.wait(A_MOMENT)?
                    && let StubFrame::Reply { value, .. } = deputy.read_frame()?
                {
                    answered = Some(value);
                }
            }
        }
    }
}
