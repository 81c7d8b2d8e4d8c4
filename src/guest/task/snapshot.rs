//! Reads the state of threads that continue afterwards. Unlike a migration, this interrupts no
//! forwarded syscall: its thread stays in a ptrace stop until the host responds.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::host::{Host, Syscall};
use crate::guest::task::{Current, Phase, Task, Thread, ThreadIndex, Wait};
use crate::image::{self, Area, capture};
use crate::migrate::tracee;
use crate::sys::errno::gone;
use crate::sys::mem::{word32, word64};
use crate::sys::ptrace::Stopped;
use crate::sys::regs::Regs;
use crate::sys::status::{EVENT_SECCOMP, Status};
use crate::sys::{abi, ipc, procfs};
use crate::syscall::interrupted::codes::waiting_code;
use crate::syscall::{GuestMemory, Resume};

const NO_ALTSTACK: (u64, i32, u64) = (0, libc::SS_DISABLE, 0);
const POLL_INTERVAL: Duration = Duration::from_micros(50);

impl Task {
    /// Stops all threads. The event loop sees these stops later and resumes them, except for those
    /// added to `held`, which the caller must resume.
    pub(crate) fn pause(&mut self, held: &mut Vec<ThreadIndex>) -> io::Result<()> {
        self.stop_all()?;
        for (index, thread) in self.threads.iter_mut().enumerate() {
            let (tid, vmas) = (thread.tid().0, &self.image.program.areas);
            if thread.is_intercepted(&self.host)? || !capture::is_in_vdso(tid, vmas)? {
                continue;
            }
            if !thread.in_ptrace_stop {
                if let Status::SignalStop(signo) = tracee::wait(tid)? {
                    thread.suppressed.push(signo);
                }
                thread.mark_stopped();
                held.push(ThreadIndex(index));
            }
            capture::leave_vdso(Stopped::known(tid), vmas)?;
        }
        Ok(())
    }

    fn stop_all(&self) -> io::Result<()> {
        let is_running = |thread: &&Thread| tracee::regs(thread.tid().0).is_err();
        let running = Vec::from_iter(self.threads.iter().filter(is_running));
        if running.len() > 1 {
            // An interrupt cancels a notification that has not been received, so frequent points could
            // starve its thread.
            self.host.receive_all(&self.inbox)?;
            self.inbox.wake();
        }
        running.iter().try_for_each(|thread| thread.interrupt())?;
        for thread in running {
            // Another thread of the host may receive the notification at any time.
            loop {
                self.host.stop_caller(self.pid, thread.tid())?;
                if !is_running(&thread) {
                    break;
                }
                if procfs::thread_stat(thread.tid().0)?.state == b'Z' {
                    return Err(gone());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

impl Current<'_> {
    /// Call before the guest's kernel executes a `sigaltstack`.
    pub(crate) fn track_altstack(&mut self, call: &Syscall) -> io::Result<()> {
        let (start, _, size) = self.thread().altstack;
        self.host.stop_caller(self.pid, call.tid())?;
        let is_in_use = tracee::regs(call.tid().0)?.rsp.wrapping_sub(start) < size;
        if !is_in_use && let Ok(new) = self.memory().read_vec(call.args[0], 24) {
            let (flags, size) = (word32(&new, 8) as i32, word64(&new, 16));
            // The sign bit is `SS_AUTODISARM`.
            self.thread_mut().altstack = match flags & i32::MAX {
                libc::SS_DISABLE => NO_ALTSTACK,
                0 | libc::SS_ONSTACK if size >= libc::MINSIGSTKSZ as u64 => {
                    (word64(&new, 0), flags & i32::MIN, size)
                }
                _ => return Ok(()),
            };
        }
        Ok(())
    }
}

impl Thread {
    /// Whether the stopped thread waits for the host to respond to a syscall.
    fn is_intercepted(&self, host: &Host) -> io::Result<bool> {
        if host.has_stopped_caller(self.tid()) {
            return Ok(true);
        }
        let code = word32(&tracee::siginfo(self.tid().0)?, abi::SI_CODE) as i32;
        Ok(code == abi::SIGTRAP | EVENT_SECCOMP << 8)
    }

    /// The image of a paused thread. It repeats any syscall that it is in.
    pub(crate) fn snapshot(
        &self,
        host: &Host,
        stub: u64,
        vmas: &[Area],
    ) -> io::Result<image::Thread> {
        let emulated_rseq = self.cpu_number.capture(self.tid())?;
        let mut regs = tracee::regs(self.tid().0)?;
        regs.r10 = self.replaced_timeout.unwrap_or(regs.r10);
        if self.is_intercepted(host)? || self.restart.is_cancelled(&regs) {
            // Once a seccomp stop has been reported, the number is in the upper half.
            if regs.orig_rax as u32 == u32::MAX {
                regs.orig_rax >>= 32;
            }
            regs.rax = match self.phase() {
                _ if regs.orig_rax == abi::SYS_RESTART_SYSCALL => -abi::ERESTART_RESTARTBLOCK,
                Phase::Blocked(..) => waiting_code(regs.orig_rax),
                _ => self.restart.code_at_entry(&regs),
            } as u64;
        }
        let mut captured = capture::state_with(&Stopped::known(self.tid().0), regs, vmas)?;
        let resume = match (self.phase(), self.capture_futex_wait(stub, &mut captured)?) {
            (Phase::Blocked(call, Wait::Sleep(sleep)), _) => Resume::until(
                call.nr,
                sleep.until.saturating_duration_since(Instant::now()),
            ),
            // The deputy may use up its restart block after this.
            (_, Resume::RestartBlock { .. }) => Resume::Nothing,
            (_, resume) => resume,
        };
        let rseq = emulated_rseq.unwrap_or(captured.rseq);
        let regs = Regs::from_array(captured.registers()?);
        // A recovery would report `EIDRM` for an identifier that was never valid.
        let interrupted = (captured.interrupted.or(self.restart.rewound(&regs)))
            .filter(|(nr, _)| !ipc::is_wait(*nr) || self.restart.has_waited(*nr, &regs));
        let signals = self.pending.iter().chain(&self.deputy().signals);
        Ok(image::Thread {
            tid: self.home_tid().0,
            stub: self.deputy().base,
            channel_fd: self.deputy().channel_fd,
            rseq: if rseq.0 == self.rseq.0 {
                self.rseq
            } else {
                rseq
            },
            altstack: if self.altstack.2 == 0 {
                NO_ALTSTACK
            } else {
                self.altstack
            },
            words: self.attributes.clone(),
            clear_tid: self.clear_tid,
            mask: self.mask,
            pending: signals.map(|info| info.to_vec()).collect(),
            cpu_away_ns: self.remote_cpu_ns(),
            interrupted,
            resume,
            ..captured
        })
    }
}
