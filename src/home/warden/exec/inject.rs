//! Turns a newly executed program into a deputy. Until the stub is complete, the injected code
//! returns to the program, so the warden may be killed at any point.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;

use super::loader::Detour;
use super::{Channel, announcement};
use crate::home::bound;
use crate::home::filter::NEEDS_STUB;
use crate::home::mover::capture::seize;
use crate::home::mover::inject::errands;
use crate::home::warden::exec::{ExecStage, PendingExec, StartFromHome};
use crate::home::warden::tree::{Process, Tree};
use crate::image::capture::check;
use crate::image::format::{areas, vdso};
use crate::image::restore::successor::Successor;
use crate::image::{Area, Kind, Thread};
use crate::migrate::tracee;
use crate::sys::errno::gone;
use crate::sys::ids::Pid;
use crate::sys::ptrace::Stopped;
use crate::sys::regs::Regs;
use crate::sys::status::{EVENT_STOP, Status};
use crate::sys::{abi, errand, mem, process, stub};
use crate::wire::channel::{ANSWER_LEN, PLACES, STUB_SIZE};
use crate::wire::cpu::needs::Needs;
use crate::wire::ctl::SUCCESSOR_AT;
use crate::wire::frame::to_frame;

/// A new program as it was stopped, before any injected syscall.
pub struct NewProgram {
    thread: Thread,
    areas: Vec<Area>,
    detour: Option<Detour>,
    /// The address of the injected code.
    code_at: u64,
}

impl PendingExec {
    /// Waits for the stop that `interrupted` has requested, injects the syscalls, and detaches.
    pub(super) fn inject(&mut self, pid: Pid, interrupted: io::Result<()>) -> io::Result<()> {
        let program = interrupted
            .and_then(|()| await_stop(pid))
            .and_then(|()| self.redirect(pid))
            .inspect_err(|_| drop(tracee::detach(pid.0)))?;
        self.stage = ExecStage::Injected(Box::new(program));
        Ok(())
    }

    fn redirect(&self, pid: Pid) -> io::Result<NewProgram> {
        let base = self.channel.stub_base;
        let detour = match self.stage {
            ExecStage::Loading(detour) => detour.remove(pid).map(|()| Some(detour))?,
            _ => None,
        };
        let areas = areas::areas(pid.0)?;
        if let Some(why) = check::memory(&areas) {
            return Err(io::Error::other(why));
        }
        if credentials(pid)? != self.credentials {
            return Err(io::Error::other("it has different credentials"));
        }
        let free = |area: &Area| area.end <= base || base + STUB_SIZE <= area.start;
        if base != PLACES[0] || !areas.iter().all(free) {
            return Err(io::Error::other(
                "the default address of the migration stub is unavailable",
            ));
        }
        let code_at = vdso_padding(&areas)
            .ok_or_else(|| io::Error::other("its vDSO has no space for the migration code"))?;
        let task = Stopped::known(pid.0);
        let regs = task.regs()?.restarted();
        let thread = Thread {
            tid: pid.0,
            regs: regs.to_array().to_vec(),
            xsave: task.xsave()?,
            mask: task.sigmask()?,
            stub: base,
            channel_fd: self.channel.fd.0,
            rseq_at_home: true,
            ..Thread::default()
        };
        let code = errand::code(&regs, thread.mask, &syscalls(base));
        mem::ProcMem::open(pid.0)?.write_all(code_at, &code)?;
        errands::send(pid.0, code_at)?;
        task.detach(0)?;
        Ok(NewProgram {
            thread,
            areas,
            detour,
            code_at,
        })
    }
}

impl NewProgram {
    /// Writes the stub and the image, and makes the injected code continue in the stub. Returns the
    /// message for the host.
    pub(super) fn install(
        self,
        pid: Pid,
        channel: &Channel,
        start: Option<StartFromHome>,
        tree: &Tree,
    ) -> io::Result<[u8; ANSWER_LEN]> {
        let (cpu, unmasked) = (tree.job().cpu, tree.is(pid, Process::exceeded_cpu_mask));
        let needs = match unmasked {
            true => Needs::superset(&cpu),
            false => bound::needs_at_start(pid.0, &cpu, &self.areas),
        };
        let needs = |_: &[u8]| (needs.into(), needs.adopts_features());
        let (base, lost) = (channel.stub_base, &channel.lost_message);
        seize::write_stub(pid.0, base, &self.thread, |data| data.lost(lost))
            .map_err(io::Error::other)?;
        let regs = Regs::from_array(self.thread.registers()?);
        let mut image = Successor::of(self.thread, (self.areas, self.detour.is_some()), needs)?;
        if let Some(start) = start {
            (image.nmigs, image.cpu_away_ns) = (start.departure.nmigs + 1, start.remote_ns);
        }
        let fetched = self.detour.map(|detour| image.fetched(&detour.pages()));
        let mut image = to_frame(&image);
        image.extend(fetched.transpose()?.iter().flat_map(to_frame));
        if SUCCESSOR_AT + image.len() as u64 > STUB_SIZE {
            return Err(io::Error::other("its arguments are too long"));
        }
        mem::write_all(pid.0, base + SUCCESSOR_AT, &image)?;
        let code = errand::code(&regs.at(base + stub::ENTRY), !0, &syscalls(base));
        mem::ProcMem::open(pid.0)?.write_all(self.code_at, &code)?;
        // Mark it as a deputy now. Otherwise a mover could mistake the stub for the program.
        mem::write_all(pid.0, base + stub::serving(), &1u32.to_le_bytes())?;
        Ok(announcement(
            start.map_or(Pid(0), |_| pid),
            image.len() as u64,
        ))
    }
}

/// The owner of `/proc/PID`, which is root if the process has gained privileges.
pub(super) fn credentials(pid: Pid) -> io::Result<(u32, u32)> {
    let owner = std::fs::metadata(format!("/proc/{pid}"))?;
    Ok((owner.uid(), owner.gid()))
}

/// Waits for the stop at syscall exit, where the registers are the program's own.
fn await_stop(pid: Pid) -> io::Result<()> {
    loop {
        let signo = match tracee::wait(pid.0)? {
            Status::Event(EVENT_STOP, _) => return Ok(()),
            // It stops again after the detach.
            Status::GroupStop(_) => return Ok(()),
            Status::SignalStop(signo) => signo,
            status if status.is_end() => return Err(gone()),
            _ => 0,
        };
        tracee::interrupt(pid.0)?;
        tracee::cont(pid.0, signo)?;
    }
}

/// Maps the stub, then notifies the warden. Without a warden, the second syscall just fails.
fn syscalls(base: u64) -> [errand::RawCall; 2] {
    let prot = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
    let flags = flags | abi::MAP_FIXED_NOREPLACE;
    [
        (abi::SYS_MMAP, [base, STUB_SIZE, prot, flags, u64::MAX, 0]),
        (NEEDS_STUB.0, [NEEDS_STUB.1, 0, 0, 0, 0, 0]),
    ]
}

/// Unused space in a program's vDSO. It has the same offset as in the warden's own.
pub(super) fn vdso_padding(areas: &[Area]) -> Option<u64> {
    static OFFSET: OnceLock<Option<u64>> = OnceLock::new();
    let start = |areas: &[Area]| {
        let vdso = areas.iter().find(|area| area.kind == Kind::Vdso)?;
        Some(vdso.start)
    };
    let offset = OFFSET.get_or_init(|| {
        let own = areas::areas(process::pid()).ok()?;
        Some(vdso::room(process::pid(), &own)? - start(&own)?)
    });
    Some(start(areas)? + (*offset)?)
}
