//! Programs that away processes execute and that go on where those were: home's kernel executes them, for it knows what that means for descriptors, rights
//! and names. In front of its first instruction, or when it has its libraries ([`loading`](super::loading)), the new program gets a stub, and is a
//! deputy again for the same host, by the same channel.
//!
//! The warden holds the channel meanwhile. It sends the program on an errand from there: to make room for a stub, and to make a call
//! that is notified. While it waits in that, it gets the stub, and the errand leads there. Wherever the warden is killed, the errand leads back to the
//! program's beginning, which runs here then.

use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;

use crate::config::Optimization;
use crate::home::bound;
use crate::home::mover::{errands, seize, stubs};
use crate::home::warden::loading::HAS_MAPPED;
use crate::home::warden::proc::Proc;
use crate::home::warden::state::{Follower, NewProgram, Succeeds, Succession, Warden};
use crate::image::successor::Successor;
use crate::image::{Area, Kind, Thread, areas, check, vdso};
use crate::migrate::tracee;
use crate::sys::errno::gone;
use crate::sys::ptrace::{Running, Stopped, TRACEEXEC};
use crate::sys::regs::Regs;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::status::{EVENT_EXEC, EVENT_STOP, Status};
use crate::sys::{abi, errand, mem, process, stub, tracked};
use crate::wire::channel::{ANSWER_LEN, KIND_REPLY, PLACES, STUB_SIZE};
use crate::wire::control::Outcome;
use crate::wire::cpu::Cpu;
use crate::wire::ctl::{FETCHES, SUCCESSOR_AT};
use crate::wire::frame::to_frame;
use crate::wire::refusal::Refusal;

/// The call by which an errand says that it has come so far: `getrusage` of nobody, which fails where nobody hears it.
const HERE: (u64, u64) = crate::home::filter::NEEDS_STUB;

impl Warden {
    /// A deputy is about to execute a program that goes on where its guest is; its channel is `fd`.
    pub fn succeeds(
        &mut self,
        notification: &Notification,
        pid: i32,
        (mode, fd): (u32, i32),
    ) -> Response {
        let awaited = |succession: &Succession| matches!(succession.stage, Succeeds::Awaited);
        if self.successions.get(&pid).is_some_and(awaited) {
            // A signal came before it could hear that, and it asks again.
            return Response::Value(0);
        }
        let busy = self.procs.get(&pid).is_some_and(Proc::is_busy);
        if busy || notification.pid != pid {
            return Response::Error(abi::EBUSY);
        }
        match succession(pid, fd, notification.ip, mode == FETCHES) {
            Ok(succession) => {
                self.successions.insert(pid, succession);
                Response::Value(0)
            }
            Err(error) => {
                log::debug!("{pid} executes its program here: {error}");
                Response::Error(abi::EBUSY)
            }
        }
    }

    /// Whether a process is a deputy, or is between two programs that it is one of.
    pub fn is_deputy(&self, pid: i32) -> bool {
        self.successions.contains_key(&pid) || stubs::is_deputy(pid).unwrap_or(false)
    }

    /// It has not: nobody need trace it. It stops on its way out of the call by which that is said.
    pub fn succeeds_not(&mut self, pid: i32) -> Response {
        if let Some(succession) = self.successions.get_mut(&pid) {
            succession.stage = Succeeds::Not;
            // Its end, if it was killed, is reported by the next wait.
            let _ = tracee::interrupt(pid);
        }
        Response::Value(0)
    }

    /// Something has happened to those that execute programs.
    pub fn succession_events(&mut self) {
        let pids: Vec<i32> = self.successions.keys().copied().collect();
        for pid in pids {
            while let Some(succession) = self.successions.get(&pid)
                && !matches!(succession.stage, Succeeds::Begins(_))
            {
                let awaited = !matches!(succession.stage, Succeeds::Not);
                match tracee::wait_nohang(pid) {
                    Ok(Some(status)) => self.succession_event(pid, awaited, status),
                    Ok(None) => break,
                    Err(why) => self.runs_here(pid, &why),
                }
            }
        }
    }

    fn succession_event(&mut self, pid: i32, awaited: bool, status: Status) {
        let succession = self.successions.get(&pid);
        let executes = |one: &Succession| matches!(one.stage, Succeeds::Awaited);
        let starts = succession.is_some_and(|one| one.start.is_some() && executes(one));
        // It was told to stop at the end of the call by which it would execute the program.
        let failed = starts && matches!(status, Status::Event(EVENT_STOP, _));
        let signo = match status {
            Status::SignalStop(signo) => signo,
            _ => 0,
        };
        let went_on = match status {
            Status::Exited(_) | Status::Signaled(..) => Err(gone()),
            Status::Event(EVENT_EXEC, _) => return self.program_is_there(pid),
            _ if failed || !awaited => Stopped::known(pid).detach(signo).and(Err(gone())),
            Status::GroupStop(_) => tracee::listen(pid),
            _ => tracee::cont(pid, signo),
        };
        if let Err(why) = went_on {
            self.runs_here(pid, &why);
        }
    }

    /// A process goes on here, whatever it has executed.
    fn runs_here(&mut self, pid: i32, why: &io::Error) {
        let succession = self.successions.remove(&pid);
        self.stays_here(pid, succession.and_then(|one| one.start), why);
    }

    fn stays_here(&mut self, pid: i32, start: Option<Follower>, why: &io::Error) {
        log::info!("the new program of process {pid} runs at home: {why}");
        if start.is_some() {
            self.moved(pid, Outcome::Stayed(Refusal::lasting(why)));
        }
    }

    /// Lets a new program map its libraries, or sends it on its errand.
    fn program_is_there(&mut self, pid: i32) {
        let Some(succession) = self.successions.get_mut(&pid) else {
            return;
        };
        if succession.fetches
            && Optimization::EarlyLoading.is_enabled()
            && let Ok(Some(detour)) = self.loaders.lay(pid)
        {
            succession.stage = Succeeds::Loads(detour);
            // Its end, if it was killed, is reported by the next wait.
            let _ = tracee::cont(pid, 0);
            return;
        }
        let goes_on = tracee::interrupt(pid).and_then(|()| tracee::cont(pid, 0));
        self.send_on_errand(pid, goes_on);
    }

    /// Whether a call is that of a loader which has mapped all libraries. It has its answer then.
    pub fn has_mapped(&mut self, call: &Notification) -> bool {
        let succession = self.successions.get(&call.pid);
        let loads = succession.is_some_and(|one| matches!(one.stage, Succeeds::Loads(_)));
        if !loads || (call.nr as u64, call.args[0]) != HAS_MAPPED {
            return false;
        }
        let told = tracee::interrupt(call.pid);
        self.answer_late(call, Response::Value(0));
        self.send_on_errand(call.pid, told);
        true
    }

    /// Of a program that was `told` to stop at the end of its call; if that fails, it runs here.
    fn send_on_errand(&mut self, pid: i32, told: io::Result<()>) {
        let Some(succession) = self.successions.get_mut(&pid) else {
            return;
        };
        let stopped = told.and_then(|()| await_stop(pid));
        match stopped.and_then(|()| succession.begin(pid)) {
            Ok(begun) => succession.stage = Succeeds::Begins(Box::new(begun)),
            Err(why) => {
                // It may have ended.
                let _ = tracee::detach(pid);
                self.runs_here(pid, &why);
            }
        }
    }

    /// Whether a call is that of a program on its errand, which has its stub now and is no concern of the warden's any more.
    pub fn gets_stub(&mut self, notification: &Notification) -> bool {
        let pid = notification.pid;
        let call = (notification.nr as u64, notification.args[0]);
        if call != HERE || !self.successions.contains_key(&pid) {
            return false;
        }
        let saw_more = self.procs.get(&pid).is_some_and(|proc| proc.saw_more);
        let Some(succession) = self.successions.remove(&pid) else {
            return false;
        };
        let Succeeds::Begins(begun) = succession.stage else {
            return false;
        };
        let needs = |environment: &[u8]| {
            let portable = bound::told(environment, &self.cpu).filter(|_| !saw_more);
            (portable.unwrap_or(self.cpu), portable.is_none())
        };
        let (channel, fd, start) = (succession.channel, succession.fd, succession.start);
        let stub = (succession.base, &succession.lost[..]);
        let given = put_in(pid, stub, *begun, start, needs).and_then(|answer| {
            self.listener
                .answer_at(notification.id, channel.as_fd(), fd)?;
            Ok(answer)
        });
        match given {
            Ok(answer) => {
                begins_there(TcpStream::from(channel), &answer);
                if let Some(start) = start {
                    self.departed(pid, start.node, start.nmigs);
                    self.moved(pid, Outcome::Done);
                }
            }
            Err(why) => {
                // It may be gone.
                let _ = self.listener.send(notification.id, Response::Value(0));
                self.stays_here(pid, start, &why);
            }
        }
        true
    }
}

/// Tells the host. There is room for so little: nothing else has been sent since the program was executed.
fn begins_there(mut channel: TcpStream, answer: &[u8]) {
    if channel.write_all(answer).is_err() {
        // The program finds that, too, and runs here.
        let _ = channel.shutdown(Shutdown::Both);
    }
}

fn succession(pid: i32, fd: i32, caller: u64, fetches: bool) -> io::Result<Succession> {
    let base = stub::first_of(caller).ok_or_else(gone)?;
    let mut len = [0; 4];
    mem::read_exact(pid, base + stub::LOST_LEN, &mut len)?;
    let (at, most) = stub::LOST;
    let len = (u32::from_le_bytes(len) as usize).min(most);
    let lost = mem::read_vec(pid, base + at, len)?;
    let succession = Succession {
        channel: tracked::copy_of_descriptor(pid, fd)?,
        fd,
        base,
        lost: String::from_utf8_lossy(&lost).into_owned(),
        ids: ids(pid)?,
        pidfd: process::pidfd_open(pid)?,
        stage: Succeeds::Awaited,
        start: None,
        fetches,
    };
    Running::seize(pid, TRACEEXEC)?;
    Ok(succession)
}

/// As whom a process runs: root, if it has rights that its user has not.
pub(super) fn ids(pid: i32) -> io::Result<(u32, u32)> {
    let owner = std::fs::metadata(format!("/proc/{pid}"))?;
    Ok((owner.uid(), owner.gid()))
}

/// Waits for the stop of a program at the end of a call, where its registers are its own.
fn await_stop(pid: i32) -> io::Result<()> {
    loop {
        let signo = match tracee::wait(pid)? {
            Status::Event(EVENT_STOP, _) => return Ok(()),
            // It is stopped again when it is let go.
            Status::GroupStop(_) => return Ok(()),
            Status::SignalStop(signo) => signo,
            status if status.is_end() => return Err(gone()),
            _ => 0,
        };
        tracee::interrupt(pid)?;
        tracee::cont(pid, signo)?;
    }
}

impl Succession {
    /// Sends the program, which is stopped, on its errand, and lets go of it.
    fn begin(&self, pid: i32) -> io::Result<NewProgram> {
        let detour = match self.stage {
            Succeeds::Loads(detour) => detour.lift(pid).map(|()| Some(detour))?,
            _ => None,
        };
        let areas = areas::areas(pid)?;
        if let Some(why) = check::memory(&areas) {
            return Err(io::Error::other(why));
        }
        if ids(pid)? != self.ids {
            return Err(io::Error::other("it has different credentials"));
        }
        let free = |area: &Area| area.end <= self.base || self.base + STUB_SIZE <= area.start;
        if self.base != PLACES[0] || !areas.iter().all(free) {
            return Err(io::Error::other(
                "the default address of the migration stub is unavailable",
            ));
        }
        let place = room(&areas)
            .ok_or_else(|| io::Error::other("its vDSO has no space for the migration code"))?;
        let task = Stopped::known(pid);
        let regs = task.regs()?.restarted();
        let thread = Thread {
            tid: pid,
            regs: regs.to_array().to_vec(),
            xsave: task.xsave()?,
            mask: task.sigmask()?,
            stub: self.base,
            channel_fd: self.fd,
            rseq_at_home: true,
            ..Thread::default()
        };
        let code = errand::code(&regs, thread.mask, &errand_to(self.base));
        mem::ProcMem::open(pid)?.write_all(place, &code)?;
        errands::send(pid, place)?;
        task.detach(0)?;
        Ok(NewProgram {
            thread,
            areas,
            detour,
            place,
        })
    }
}

/// What a new program does on its errand.
fn errand_to(base: u64) -> [errand::RawCall; 2] {
    let prot = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
    let flags = flags | abi::MAP_FIXED_NOREPLACE;
    [
        (abi::SYS_MMAP, [base, STUB_SIZE, prot, flags, u64::MAX, 0]),
        (HERE.0, [HERE.1, 0, 0, 0, 0, 0]),
    ]
}

/// Room for an errand in the vDSO of a new program: where it is in ours, which is the same.
fn room(areas: &[Area]) -> Option<u64> {
    static ROOM: OnceLock<Option<u64>> = OnceLock::new();
    let start = |areas: &[Area]| {
        let vdso = areas.iter().find(|area| area.kind == Kind::Vdso)?;
        Some(vdso.start)
    };
    let offset = ROOM.get_or_init(|| {
        let own = areas::areas(process::pid()).ok()?;
        Some(vdso::room(process::pid(), &own)? - start(&own)?)
    });
    Some(start(areas)? + (*offset)?)
}

/// Puts the stub into a program that waits on its errand, and leads that there. Gives what the program's host is told, by the channel. `needs`: what the
/// program may come to depend on, by its environment, and whether it will on what it sees where it begins.
fn put_in(
    pid: i32,
    (base, lost): (u64, &str),
    begun: NewProgram,
    start: Option<Follower>,
    needs: impl FnOnce(&[u8]) -> (Cpu, bool),
) -> io::Result<[u8; ANSWER_LEN]> {
    let NewProgram {
        thread,
        areas,
        detour,
        place,
    } = begun;
    seize::write_stub(pid, base, &thread, |data| data.lost(lost)).map_err(io::Error::other)?;
    let regs = Regs::from_array(thread.registers()?);
    let mut successor = Successor::of(thread, (areas, detour.is_some()), needs)?;
    if let Some(start) = start {
        (successor.nmigs, successor.cpu_away_ns) = (start.nmigs + 1, start.cpu_away_ns);
    }
    let fetched = detour
        .map(|detour| successor.fetched(&detour.pages()))
        .transpose()?;
    let mut successor = to_frame(&successor);
    successor.extend(fetched.iter().flat_map(to_frame));
    if SUCCESSOR_AT + successor.len() as u64 > STUB_SIZE {
        return Err(io::Error::other("its arguments are too long"));
    }
    mem::write_all(pid, base + SUCCESSOR_AT, &successor)?;
    let then = regs.at(base + stub::ENTRY);
    let code = errand::code(&then, !0, &errand_to(base));
    mem::ProcMem::open(pid)?.write_all(place, &code)?;
    // It is a deputy from now on, and not only when it has run so far: a mover would take its stub for the program.
    mem::write_all(pid, base + stub::serving(), &1u32.to_le_bytes())?;
    Ok(announcement(
        start.map_or(0, |_| pid),
        successor.len() as u64,
    ))
}

/// What a host is told of the next program: its process, if that is another than before, and the length of its image.
pub(super) fn announcement(pid: i32, len: u64) -> [u8; ANSWER_LEN] {
    let mut answer = [0; ANSWER_LEN];
    answer[..4].copy_from_slice(&KIND_REPLY.to_le_bytes());
    answer[8..].copy_from_slice(&((pid as u64) << 32 | len).to_le_bytes());
    answer
}
