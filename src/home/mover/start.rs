//! A program that starts on another node (`mosrun -r`): its mover waits until mosrun becomes it, and takes it before its first
//! instruction. Where it may not run at home instead, it never runs there.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixStream;

use crate::home::interruptible;
use crate::home::mover::error::MoverError;
use crate::home::mover::{FromMover, OutJob};
use crate::image::capture::check;
use crate::image::format::error::ImageError;
use crate::image::format::{areas, vdso};
use crate::migrate::tracee;
use crate::sys::launch::NOT_STARTED;
use crate::sys::ptrace::{self, Running, TRACEEXEC};
use crate::sys::status::{EVENT_EXEC, EVENT_STOP, Status};
use crate::sys::{abi, process, terminal, tracked};
use crate::wire::control::Outcome;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// A program that is stopped, traced by this mover, before its first instruction.
pub struct Begins {
    /// Its standard error, if it has one: nobody else may reach into a program that its user may execute but not read.
    errors: Option<File>,
}

/// Attaches to mosrun, or who else is to become the program, tells the warden, and waits until it has executed that.
pub fn wait_for_program(job: &OutJob, warden: &mut UnixStream) -> Result<Begins, Refusal> {
    let executor = job.executor.unwrap_or(job.pid);
    let running = Running::seize(executor, TRACEEXEC)?;
    if job.executes {
        // So it stops at the end of the call, whatever comes of that.
        running.interrupt()?;
    }
    let errors = tracked::copy_of_descriptor(job.pid, 2).ok().map(File::from);
    write_frame(warden, &FromMover::Attached)?;
    let mut executed = false;
    loop {
        // A thread that executes a program gets the number of its process.
        let (pid, status) = ptrace::wait_for_any()?;
        match status {
            _ if pid != executor && pid != job.pid => {}
            Status::Event(EVENT_STOP, _) if executed => return Ok(Begins { errors }),
            _ if job.executes && !executed && interruptible::resume_execve(pid, status) => {}
            Status::Event(EVENT_STOP, _) | Status::SyscallStop if job.executes => {
                return Err(MoverError::NoProgram.into());
            }
            Status::Exited(_) | Status::Signaled(..) => {
                return Err(MoverError::Exited.into());
            }
            Status::GroupStop(_) => tracee::listen(pid)?,
            status => {
                executed |= matches!(status, Status::Event(EVENT_EXEC, _));
                if executed {
                    // At the end of the call it stops once more, with registers that are the program's own.
                    tracee::interrupt(pid)?;
                }
                let signo = match status {
                    Status::SignalStop(signo) => signo,
                    _ => 0,
                };
                tracee::cont(pid, signo)?;
            }
        }
    }
}

impl Begins {
    /// What becomes of a program that did not get to its node.
    pub fn failed(self, job: &OutJob, why: Refusal) -> Outcome {
        let pid = job.pid;
        let areas = areas::areas(pid);
        let unseen = areas.as_ref().err().and_then(check::unseen);
        let why = unseen.unwrap_or(why.to_string());
        if job.start == Some(false) {
            self.say(&no_way(job.node, &why));
            if exit(pid).is_err() {
                end(pid);
            }
            return Outcome::Gone;
        }
        // It is traced no more if it was in its stub already.
        let _ = tracee::detach(pid);
        match tracked::ends(pid) {
            true => Outcome::Gone,
            false => Outcome::Stayed(Refusal::lasting(why)),
        }
    }

    fn say(&self, what: &str) {
        let what = terminal::printable(what);
        let written = self
            .errors
            .as_ref()
            .map(|mut file| writeln!(file, "mosrun: {what}"));
        if !matches!(written, Some(Ok(()))) {
            log::info!("{what}");
        }
    }
}

/// What is said of a program that does not get to its node, by which many reasons begin already.
pub fn no_way(node: impl Display, why: &str) -> String {
    let node = node.to_string();
    let why = why.strip_prefix(&format!("{node}: ")).unwrap_or(why);
    let node = node.parse().map_or(node, crate::config::host_label);
    format!("failed migrating to {node}: {why}")
}

/// The program must not run here (`mosrun -r` without `-F`) and cannot run there.
pub fn refuse(pid: i32, node: std::net::Ipv4Addr, why: &str) {
    tracked::say(pid, &format!("mosrun: {}\n", no_way(node, why)));
    end(pid);
}

fn end(pid: i32) {
    if let Err(error) = process::kill(pid, abi::SIGKILL) {
        log::warn!("{pid}: {error}");
    }
}

/// Has a program that is stopped before its first instruction end as if mosrun had not found it.
fn exit(pid: i32) -> Result<(), Refusal> {
    let regs = tracee::regs(pid)?;
    let gadget = vdso::find_syscall(pid, &areas::areas(pid)?).ok_or(ImageError::NoVdso)?;
    let args = [NOT_STARTED as u64, 0, 0, 0, 0, 0];
    tracee::set_regs(pid, &regs.with_call(gadget, abi::SYS_EXIT_GROUP, args))?;
    Ok(tracee::detach(pid)?)
}
