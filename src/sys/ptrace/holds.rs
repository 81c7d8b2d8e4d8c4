//! What the kernel keeps of a thread and tells its tracer only: where a part of it works on this machine alone.

use std::io;
use std::mem::offset_of;

use super::{Stopped, request};

const PTRACE_GET_SYSCALL_USER_DISPATCH_CONFIG: libc::c_uint = 0x4211;
const PTRACE_GET_THREAD_AREA: libc::c_uint = 25;
const NT_386_IOPERM: usize = 0x201;
/// Entries of the global descriptor table that are a thread's own.
const THREAD_AREAS: std::ops::Range<usize> = 12..15;
/// DR7, which says which breakpoints are on.
const DEBUG_CONTROL: usize = offset_of!(libc::user, u_debugreg) + 7 * size_of::<u64>();
/// Bits of DR7 that are always set.
const DEBUG_FIXED: i64 = 0x400;

impl Stopped {
    /// Whether calls of the thread are sent to a handler of its own (`PR_SET_SYSCALL_USER_DISPATCH`). Kernels before 6.4 do not tell.
    pub fn dispatches_calls(&self) -> bool {
        // `struct ptrace_sud_config`: mode, selector, offset, length.
        let mut config = [0u64; 4];
        let told = request(
            PTRACE_GET_SYSCALL_USER_DISPATCH_CONFIG,
            self.pid,
            size_of_val(&config),
            &raw mut config as usize,
        );
        told.is_ok() && config[0] != 0
    }

    /// Whether it has breakpoints in the processor's registers, which outlive who has set them.
    ///
    /// # Errors
    ///
    /// When the thread is gone.
    pub fn has_breakpoints(&self) -> io::Result<bool> {
        // The C library gives the word as the result.
        let control = request(libc::PTRACE_PEEKUSER, self.pid, DEBUG_CONTROL, 0)?;
        Ok(control & !DEBUG_FIXED != 0)
    }

    /// Whether it may use ports of devices (`ioperm`).
    pub fn has_ports(&self) -> bool {
        let mut first = [0u8; 8];
        let mut iov = libc::iovec {
            iov_base: first.as_mut_ptr().cast(),
            iov_len: first.len(),
        };
        request(
            libc::PTRACE_GETREGSET,
            self.pid,
            NT_386_IOPERM,
            &raw mut iov as usize,
        )
        .is_ok()
    }

    /// Whether it has segments of its own (`set_thread_area`, by which 32-bit code finds its thread's data).
    pub fn has_segments(&self) -> bool {
        THREAD_AREAS.into_iter().any(|entry| {
            // `struct user_desc`: number, base, limit, flags; an empty one has these flags: read only, not present.
            let mut area = [0u32; 4];
            let place = &raw mut area as usize;
            let told = request(PTRACE_GET_THREAD_AREA, self.pid, entry, place);
            told.is_ok() && (area[1], area[2]) != (0, 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::sys::process;
    use crate::sys::ptrace::{EXITKILL, Running, Stopped, wait_for};
    use crate::sys::trial;

    /// A child that has made this call, stopped when it waits.
    fn stopped_after(nr: i64, args: [u64; 6]) -> Stopped {
        let (mut ready, done) = std::io::pipe().unwrap();
        let pid = trial::child(|| {
            let made = trial::call(nr as u64, args);
            std::io::Write::write_all(&mut &done, &[u8::from(made == 0)]).unwrap();
            loop {
                process::pause();
            }
        });
        let mut made = [0];
        std::io::Read::read_exact(&mut ready, &mut made).unwrap();
        assert_eq!(made, [1], "call {nr}");
        let running = Running::seize(pid, EXITKILL).unwrap();
        running.stop_past_signals().unwrap().unwrap()
    }

    fn all(task: &Stopped) -> [bool; 4] {
        [
            task.dispatches_calls(),
            task.has_breakpoints().unwrap(),
            task.has_ports(),
            task.has_segments(),
        ]
    }

    fn end(task: &Stopped) {
        process::kill(task.pid(), process::SIGKILL).unwrap();
        while !wait_for(task.pid()).unwrap().is_end() {}
    }

    #[test]
    fn an_ordinary_thread_holds_nothing() {
        let task = stopped_after(libc::SYS_alarm, [0; 6]);
        assert_eq!(all(&task), [false; 4]);
        end(&task);
    }

    #[test]
    fn calls_that_are_dispatched_are_seen() {
        // Everywhere allowed, so that it has an effect on nothing.
        let args = [59, 1, 0, 1 << 47, 0, 0];
        let task = stopped_after(libc::SYS_prctl, args);
        assert_eq!(all(&task), [true, false, false, false]);
        end(&task);
    }

    #[test]
    fn a_breakpoint_is_seen() {
        let task = stopped_after(libc::SYS_alarm, [0; 6]);
        let set = |register: usize, value: usize| {
            let place = std::mem::offset_of!(libc::user, u_debugreg) + register * 8;
            super::request(libc::PTRACE_POKEUSER, task.pid(), place, value).unwrap();
        };
        set(0, 0x1000);
        set(7, 1);
        assert_eq!(all(&task), [false, true, false, false]);
        end(&task);
    }
}
