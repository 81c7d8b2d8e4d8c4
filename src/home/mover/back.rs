//! Back home: the image is written into the home process, which then goes on natively.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use crate::home::clocks;
use crate::home::mover::closed::protect;
use crate::home::mover::joins;
use crate::home::mover::reconcile::{self, Reconciliation};
use crate::home::mover::space::Space;
use crate::home::mover::{FromMover, marks, register, resume, stubs};
use crate::image::Moment;
use crate::image::calls::Calls;
use crate::image::copies;
use crate::image::marks::Marks;
use crate::image::pages::Got;
use crate::image::ranges::{self, Range};
use crate::image::{Area, Kind, Meta, areas, pages};
use crate::migrate::deputy::Deputy;
use crate::migrate::outgoing::Stage;
use crate::migrate::rounds::MOST_STAGES;
use crate::migrate::source::FRAME_LIMIT;
use crate::migrate::{fault, limit_silence, target};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::{abi, advice, mem, socket, tracked};
use crate::wire::channel::{BIG, ROOM};
use crate::wire::client::Client;
use crate::wire::control::{Figures, Outcome};
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::{Built, Started, Verdict};
use crate::wire::refusal::Refusal;

const PAGE: u64 = 4096;
/// PROT_READ | PROT_WRITE
const READ_WRITE: u32 = 3;

/// Receives process `pid`; on failure it runs on where it was.
pub fn back(
    pid: i32,
    mut conn: TcpStream,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    match try_back(pid, &mut conn, warden, client) {
        Ok(figures) => Outcome::Moved(figures),
        Err(error) if tracked::ends(pid) => {
            log::info!("process {pid} exited while migrating home: {error}");
            Outcome::Gone
        }
        Err(error) => {
            // The sender learns why; if it cannot be told, it sees the connection end.
            let _ = write_frame(&mut conn, &Built::Failed(error.to_string()));
            Outcome::Stayed(Refusal::lasting(error))
        }
    }
}

fn try_back(
    pid: i32,
    conn: &mut TcpStream,
    warden: &mut UnixStream,
    client: &mut Client,
) -> io::Result<Figures> {
    limit_silence(conn)?;
    if !stubs::is_deputy(pid)? {
        // Its memory here is the one that it runs on.
        return Err(io::Error::other("it is already at home"));
    }
    let port = register(client)?.port;
    fault::point("target.verdict")?;
    write_frame(conn, &Verdict::Accept)?;
    let mut arrival = receive(pid, conn)?;
    // Better late than back in time.
    std::thread::sleep(arrival.meta.arrived(Moment::now(0)));
    let (deputies, toll) =
        target::take_deputies(conn, client, port, &arrival.meta.program.threads)?;
    arrival.finish(deputies, Some(warden))?;
    let figures = toll.figures();
    // The sender's copy is void from the switch on, whether or not it hears this.
    let _ = write_frame(conn, &Started::Yes);
    Ok(figures)
}

/// Receives the process, stage by stage.
fn receive(pid: i32, conn: &mut TcpStream) -> io::Result<Arrival> {
    let mut waiting = BTreeMap::new();
    for _ in 0..MOST_STAGES {
        let (meta, last) = match read_frame(conn, FRAME_LIMIT)? {
            Stage::Early(meta) => {
                fault::point("target.round")?;
                meta.program.check_sketch()?;
                (meta, false)
            }
            Stage::Last(meta) => {
                fault::point("target.meta")?;
                meta.check()?;
                (meta, true)
            }
            Stage::Files(_) => return Err(invalid("unexpected mapped files in a migration home")),
            // They were left here before.
            Stage::Mail(_) => return Err(invalid("unexpected mailbox data in a migration home")),
        };
        let mut arrival = Arrival::of(pid, *meta, waiting)?;
        if last {
            arrival.check_files()?;
        }
        fault::point("target.pages")?;
        pages::receive(conn, &mut |addr, got| arrival.got(addr, got))?;
        if last {
            return Ok(arrival);
        }
        waiting = arrival.waiting;
    }
    Err(invalid("the image has too many parts"))
}

/// A process that is coming home.
pub(super) struct Arrival {
    pid: i32,
    meta: Meta,
    plan: Reconciliation,
    /// Contents of areas that do not exist at home yet, page by page.
    waiting: BTreeMap<u64, Vec<u8>>,
    /// What of `plan.kept` maps no file.
    anonymous: Vec<Range>,
    space: Space,
    /// What home's kernel keeps of it.
    marks: Marks,
    /// What the last stage has mentioned so far.
    right: Vec<Range>,
}

impl Arrival {
    /// All of it comes at once.
    pub(super) fn new(pid: i32, meta: Meta) -> io::Result<Arrival> {
        meta.check()?;
        let arrival = Arrival::of(pid, meta, BTreeMap::new())?;
        arrival.check_files()?;
        Ok(arrival)
    }

    /// One more stage; what is `waiting` came in those before.
    fn of(pid: i32, meta: Meta, waiting: BTreeMap<u64, Vec<u8>>) -> io::Result<Arrival> {
        let (there, marks) = marks::there(pid, &meta)?;
        let mut plan = reconcile::plan(&there, &meta.program.areas, reserved(&meta));
        marks::leave_guarded(&mut plan, &marks);
        let own = plan.kept.iter().filter(|(_, file)| !file);
        let anonymous = ranges::sorted(own.map(|(range, _)| *range).collect());
        Ok(Arrival {
            anonymous,
            space: Space::new(pid),
            marks,
            pid,
            meta,
            plan,
            waiting,
            right: Vec::new(),
        })
    }

    fn check_files(&self) -> io::Result<()> {
        match self.plan.lacking.first() {
            Some((start, _)) => Err(invalid(&format!("no file is mapped at {start:#x} at home"))),
            None => Ok(()),
        }
    }

    /// What is said about a run of pages.
    pub(super) fn got(&mut self, addr: u64, got: Got<'_>) -> io::Result<()> {
        match got {
            Got::Contents(data) => self.page(addr, data),
            Got::Kept(len) => self.kept(addr, len),
        }
    }

    /// Contents for one run of pages. They go straight into the home process where it has the area: it does not use its
    /// memory while it is away, and the host has told it to forget the way back.
    fn page(&mut self, addr: u64, data: &[u8]) -> io::Result<()> {
        let mut at = addr;
        let end = addr + data.len() as u64;
        while at < end {
            let slice = |to: u64| &data[(at - addr) as usize..(to - addr) as usize];
            let next = self
                .plan
                .kept
                .partition_point(|((_, kept_end), _)| *kept_end <= at);
            match self.plan.kept.get(next).copied() {
                Some(((start, stop), file)) if start <= at => {
                    let to = stop.min(end);
                    self.space.write((at, to), file, self.held())?;
                    while let Some(page) = self.waiting.range(at..to).next().map(|(at, _)| *at) {
                        self.waiting.remove(&page);
                    }
                    let closed = write_home(self.pid, at, slice(to))?;
                    self.space.hold(closed.len() * PAGE as usize, self.held())?;
                    self.waiting.extend(closed);
                    at = to;
                }
                other => {
                    let to = other.map_or(end, |((start, _), _)| start.min(end));
                    self.space.hold((to - at) as usize, self.held())?;
                    for (page, data) in (at..)
                        .step_by(PAGE as usize)
                        .zip(slice(to).chunks(PAGE as usize))
                    {
                        self.waiting.insert(page, data.to_vec());
                    }
                    at = to;
                }
            }
        }
        self.right.push((addr, end));
        Ok(())
    }

    /// Bytes that wait for their areas.
    fn held(&self) -> usize {
        self.waiting.len() * PAGE as usize
    }

    /// What it has not written while it was away is still here; or it came in an earlier stage.
    fn kept(&mut self, addr: u64, len: u64) -> io::Result<()> {
        let end = addr + len;
        for (from, to) in ranges::minus(&[(addr, end)], &self.anonymous) {
            let waiting = self.waiting.range(from..to).count() as u64;
            if waiting != (to - from) / PAGE {
                return Err(invalid("memory contents are missing"));
            }
        }
        self.right.push((addr, end));
        Ok(())
    }

    /// Lets the process go on. `warden`: it has been away, and the warden is told so just before.
    pub(super) fn finish(
        &mut self,
        mut deputies: Vec<Deputy>,
        warden: Option<&mut UnixStream>,
    ) -> io::Result<()> {
        let deputy = &mut deputies[0];
        deputy.call(abi::SYS_BRK, [self.meta.program.mm.brk, 0, 0, 0, 0, 0])?;
        self.grow_stack(deputy)?;
        let mut there = areas::areas(self.pid)?;
        self.marks.name(&mut there);
        let plan = reconcile::plan(&there, &self.meta.program.areas, reserved(&self.meta));
        // The larger staging areas, which lie behind all stubs.
        for area in areas::areas(self.pid)? {
            if reserved(&self.meta).0 + BIG <= area.start && area.end <= reserved(&self.meta).1 {
                deputy.call(abi::SYS_MUNMAP, [area.start, area.len(), 0, 0, 0, 0])?;
            }
        }
        for (start, end) in &plan.unmap {
            deputy.call(abi::SYS_MUNMAP, [*start, end - start, 0, 0, 0, 0])?;
        }
        for (start, end, prot) in &plan.protect {
            protect(deputy, *start, *end, *prot)?;
        }
        for area in &plan.map {
            if !joins::grow(deputy, area, &self.meta.program, &self.marks)? {
                map(deputy, area)?;
            }
        }
        let marks = marks::undo(deputy, &self.meta, &self.marks, &plan)?;
        let right = ranges::sorted(std::mem::take(&mut self.right));
        self.forget_stale(&right, deputy)?;
        self.waiting
            .retain(|at, _| ranges::holds(&right, *at, *at + 1));
        if warden.is_some() {
            // The guest's vDSO was patched for the remote node. Home keeps its own.
            for vdso in there.iter().filter(|area| area.kind == Kind::Vdso) {
                let pages = vdso.start..vdso.end;
                self.waiting.retain(|at, _| !pages.contains(at));
            }
        }
        self.write_closed(deputy)?;
        for (addr, data) in &self.waiting {
            self.write_late(*addr, data)?;
        }
        marks::set(deputy, &self.meta, &marks)?;
        marks::lock(deputy, self.pid, &self.meta.program.locked)?;
        joins::join(deputy, self.pid, &self.meta.program, &there)?;
        if let Err(error) = clocks::complete(self.pid, &self.meta, &mut deputies) {
            // Its clocks go back, which is no reason to lose it.
            log::warn!(
                "cannot add remote CPU time to the clocks of process {}: {error}",
                self.pid
            );
        }
        if let Some(warden) = warden {
            let threads = self.meta.program.threads.iter();
            let told = FromMover::Home {
                cpu_ns: self.meta.journey.cpu_away_ns,
                threads: threads.map(|one| (one.tid, one.cpu_away_ns)).collect(),
                nmigs: self.meta.journey.nmigs.saturating_add(1),
            };
            // A warden that was killed learns nothing; the process goes on all the same.
            let _ = write_frame(warden, &told);
            if !copies::to_lease(&self.meta.program.areas, |_| false).is_empty() {
                let _ = await_lease_release(warden);
            }
        }
        resume::resume(self.pid, &self.meta, deputies)
    }

    /// Writes what waits for memory that the program may not write (now): common memory, which nobody can write by force, and where the
    /// kernel lets nobody do so (`proc_mem.force_override`) any other.
    fn write_closed(&mut self, deputy: &mut Deputy) -> io::Result<()> {
        let closed = |area: &&Area| area.prot & READ_WRITE != READ_WRITE;
        for area in self.meta.program.areas.iter().filter(closed) {
            let (start, end) = (area.start, area.end);
            let mut rest = self.waiting.split_off(&start);
            let mut behind = rest.split_off(&end);
            self.waiting.append(&mut behind);
            let common = area.kind == Kind::Common;
            if !common {
                rest.retain(|addr, data| force(self.pid, *addr, data).is_err());
            }
            if rest.is_empty() {
                continue;
            }
            match protect(deputy, start, end, READ_WRITE) {
                // What never could be written is as it was.
                Err(_) if common => continue,
                opened => opened?,
            }
            let written = rest
                .iter()
                .try_for_each(|(addr, data)| self.write_late(*addr, data));
            protect(deputy, start, end, area.prot)?;
            written?;
        }
        Ok(())
    }

    /// Writes a page that had to wait. What covers a part of a file that the file no longer has is lost, as it would have been here.
    fn write_late(&self, addr: u64, data: &[u8]) -> io::Result<()> {
        let is_of_file = |area: &Area| {
            area.file.is_some()
                && area.kind != Kind::Common
                && (area.start..area.end).contains(&addr)
        };
        match force(self.pid, addr, data) {
            Err(error)
                if self.meta.program.areas.iter().any(is_of_file) && tracked::alive(self.pid) =>
            {
                let pid = self.pid;
                log::info!("process {pid}: page of a truncated file at {addr:#x}: {error}");
                Ok(())
            }
            result => result,
        }
    }

    /// The stack grows by being touched, so that it stays one area.
    fn grow_stack(&mut self, deputy: &mut Deputy) -> io::Result<()> {
        let Some(stack) = self
            .meta
            .program
            .areas
            .iter()
            .find(|area| area.kind == Kind::Stack)
        else {
            return Ok(());
        };
        let there = areas::areas(self.pid)?
            .iter()
            .any(|area| (area.start..area.end).contains(&stack.start));
        if !there {
            deputy.write_memory(stack.start, &[0])?;
        }
        Ok(())
    }

    /// Pages of its own that home still has and the image has not are dropped: they are zero now, or the file's.
    fn forget_stale(&self, right: &[Range], deputy: &mut Deputy) -> io::Result<()> {
        let map = Pagemap::open(self.pid)?;
        let discard = advice::discard();
        for ((start, end), file) in &self.plan.kept {
            let want = if *file { Want::Own } else { Want::Contents };
            let there = map.ranges(*start, *end, want)?;
            for (from, to) in ranges::minus(&there, right) {
                let args = [from, to - from, discard, 0, 0, 0];
                match deputy.call(abi::SYS_MADVISE, args) {
                    // What is sealed and cannot be written stays: it was zeros all the time.
                    Err(error) if error.raw_os_error() == Some(abi::EPERM) => continue,
                    // Locked pages, before Linux 5.18. `marks::lock` locks them again.
                    Err(error) if error.raw_os_error() == Some(abi::EINVAL) => {
                        deputy.call(abi::SYS_MUNLOCK, args)?;
                        deputy.call(abi::SYS_MADVISE, args)?
                    }
                    result => result?,
                };
                // What is locked is there all the same, if only as zeros. What nobody may write is not.
                for (from, to) in ranges::within(&self.meta.program.locked, from, to) {
                    let args = [from, to - from, abi::MADV_POPULATE_WRITE, 0, 0, 0];
                    deputy.raw_call(abi::SYS_MADVISE, args)?;
                }
            }
        }
        Ok(())
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// The process must not meet its own leases. The warden handles messages in order, so any reply
/// shows that it has released them.
fn await_lease_release(warden: &mut UnixStream) -> io::Result<()> {
    write_frame(warden, &FromMover::Views(Vec::new()))?;
    if socket::wait_readable(warden, std::time::Duration::from_secs(5))? {
        let _: super::Leases = read_frame(warden, FRAME_LIMIT)?;
    }
    Ok(())
}

fn reserved(meta: &Meta) -> (u64, u64) {
    (meta.program.stub, meta.program.stub + ROOM)
}

/// Writes contents; gives the pages that cannot be written now.
fn write_home(pid: i32, addr: u64, data: &[u8]) -> io::Result<Vec<(u64, Vec<u8>)>> {
    let Err(error) = force(pid, addr, data) else {
        return Ok(Vec::new());
    };
    if tracked::ends(pid) {
        return Err(error);
    }
    let pages = (addr..)
        .step_by(PAGE as usize)
        .zip(data.chunks(PAGE as usize));
    let closed = pages.filter(|(at, page)| force(pid, *at, page).is_err());
    Ok(closed.map(|(at, page)| (at, page.to_vec())).collect())
}

/// Writes whatever the program itself may do there.
fn force(pid: i32, addr: u64, data: &[u8]) -> io::Result<()> {
    match mem::write_all(pid, addr, data) {
        Ok(()) => Ok(()),
        Err(_) => mem::ProcMem::open(pid)?.write_all(addr, data),
    }
}

/// As the program would have mapped it, so that it becomes one with what lies beside it.
fn map(deputy: &mut Deputy, area: &Area) -> io::Result<()> {
    let kind = match area.kind {
        Kind::Stack => abi::MAP_PRIVATE | abi::MAP_GROWSDOWN,
        Kind::Droppable => abi::MAP_DROPPABLE,
        _ => abi::MAP_PRIVATE,
    };
    let (flags, prot) = (
        kind | abi::MAP_ANONYMOUS | abi::MAP_FIXED,
        u64::from(area.prot),
    );
    let args = [area.start, area.len(), prot, flags, u64::MAX, 0];
    deputy.call(abi::SYS_MMAP, args).map(drop)
}
