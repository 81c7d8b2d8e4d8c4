//! The states of a process at home while it is captured: [`Running`], then [`Stopped`].
//!
//! Departure, freezing and checkpoints differ only in where they send the memory.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Instant;

use crate::home::bound;
use crate::home::mover::OutJob;
use crate::home::mover::capture::many_fds;
use crate::home::mover::capture::paused::Paused;
use crate::home::mover::capture::seize::{self, HeldThread};
use crate::home::mover::capture::state::complete;
use crate::home::mover::capture::stop::GoesOn;
use crate::home::mover::capture::tracking;
use crate::home::mover::capture::unprotect::Unprotected;
use crate::home::mover::interrupted::begun::Begun;
use crate::image::{Area, HomeId, Meta};
use crate::migrate::inherited::Locks;
use crate::migrate::outgoing::worthwhile;
use crate::sys::procfs;
use crate::sys::smaps::Noted;
use crate::sys::writes::WriteWatch;
use crate::wire::client::Welcome;
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::Needs;
use crate::wire::refusal::Refusal;

/// The process that a mover works on.
#[derive(Clone, Copy)]
pub(in crate::home) struct Process<'a> {
    pub job: &'a OutJob,
    home: std::net::Ipv4Addr,
    home_cpu: Cpu,
    /// What it was known to require of a CPU when the mover began.
    needs: Needs,
}

impl<'a> Process<'a> {
    pub fn new(job: &'a OutJob, node: &Welcome) -> Self {
        Process {
            job,
            home: node.address,
            home_cpu: node.cpu,
            needs: job.portable.map_or(Needs::superset(&node.cpu), Needs::from),
        }
    }

    pub fn for_checkpoint(job: &'a OutJob, node: &Welcome) -> Self {
        let needs = match job.saw_more {
            true => Needs::superset(&node.cpu),
            false => bound::needs_for_restart(job.pid, &node.cpu),
        };
        Process {
            needs,
            ..Process::new(job, node)
        }
    }

    /// Lets a node refuse the offer of a process whose libraries it cannot run.
    pub fn require_libraries(&mut self, vmas: &[Area]) {
        self.needs = bound::with_libraries(self.needs, vmas);
    }

    /// Read anew each time, because a running process can change its credentials.
    pub fn id(&self) -> io::Result<HomeId> {
        let status = procfs::status(self.job.pid)?;
        Ok(HomeId {
            node: self.home,
            pid: self.job.pid,
            tree: self.job.tree,
            uid: status.uid,
            gid: status.gid,
        })
    }

    pub fn required_cpu(&self) -> Cpu {
        self.needs.into()
    }

    /// Whether it has yet to start, and will then depend on the CPU features that it finds.
    pub fn adopts_target_cpu(&self) -> bool {
        self.job.start.is_some() && self.needs.adopts_features()
    }

    /// What it requires once it has stopped. It may have executed another program meanwhile.
    pub fn final_cpu(&self, vmas: &[Area]) -> Cpu {
        let (pid, home) = (self.job.pid, &self.home_cpu);
        if self.needs == Needs::superset(home) {
            return *home;
        }
        let mut now = bound::with_code(bound::needs(pid, home), pid, vmas);
        match (self.needs.is_subset(), now.is_subset(), self.job.start) {
            // The target may be of a release that would have refused a subset.
            (false, true, _) => now = self.needs,
            (true, false, Some(_)) => now = Needs::equal(home),
            (true, true, _) if now.limit() == self.needs.limit() => {
                now.require(self.needs.features().names())
            }
            _ => {}
        }
        now.into()
    }

    /// Its present memory layout, without thread state. `check` marks the forwarded mappings,
    /// and returns any obstacle.
    pub fn running_image(
        &self,
        check: impl FnOnce(&mut [Area]) -> Option<String>,
    ) -> Result<Meta, Refusal> {
        tracking::running_image(self.job, self.id()?, self.required_cpu(), check)
    }

    /// Its image. `vma_flags` are read now if they were not read before it stopped.
    pub fn image(
        &self,
        threads: &mut [HeldThread],
        vmas: Vec<Area>,
        vma_flags: Option<Vec<Noted>>,
    ) -> Result<Meta, Refusal> {
        let owner = (self.id()?, self.required_cpu());
        complete(self.job, owner, threads, vmas, vma_flags)
    }
}

/// A process that runs, apart from the short stops that dirty tracking needs.
pub(in crate::home) struct Running<'a> {
    pub process: Process<'a>,
    pub warden: &'a mut UnixStream,
    /// The syscalls that those stops have interrupted.
    pub interrupted: Begun,
    resumes_as: GoesOn,
    vma_flags: Option<Vec<Noted>>,
    /// The threads that this mover has stopped already.
    pub traced: Vec<i32>,
}

impl<'a> Running<'a> {
    pub fn new(process: Process<'a>, warden: &'a mut UnixStream, resumes_as: GoesOn) -> Self {
        let interrupted = match resumes_as {
            GoesOn::Itself => Begun::default(),
            _ => Begun::of_sleeps(),
        };
        Running {
            process,
            warden,
            interrupted,
            resumes_as,
            vma_flags: None,
            traced: Vec::from_iter(process.job.start.map(|_| process.job.pid)),
        }
    }

    /// Starts dirty tracking if the kernel has it and the process is large enough for pre-copy.
    pub fn track_writes(&mut self) -> Result<Option<Arc<WriteWatch>>, Refusal> {
        let pid = self.process.job.pid;
        if !worthwhile(pid)? {
            return Ok(None);
        }
        Ok(tracking::watch(pid, self.warden, &mut self.interrupted)?.map(Arc::new))
    }

    pub fn track_new_vmas(&mut self, tracker: &WriteWatch) {
        let pid = self.process.job.pid;
        tracking::widen(tracker, pid, self.warden, &mut self.interrupted);
    }

    /// Reads `smaps` now, to keep that out of a large process's pause.
    pub fn read_vma_flags(&mut self) -> Result<(), Refusal> {
        self.vma_flags = tracking::noted_early(self.process.job.pid)?;
        Ok(())
    }

    /// Stops and captures the process, unless `check` refuses its final VMAs. Its stub prints
    /// `if_lost` should it ever lose the memory.
    pub fn stop(
        self,
        if_lost: &str,
        check: impl FnOnce(&mut Vec<Area>, &mut UnixStream) -> Result<(), Refusal>,
    ) -> Result<Stopped, Refusal> {
        let (job, since) = (self.process.job, Instant::now());
        let fds = procfs::FdsReadOnce::new(job.pid);
        let has_many_fds = self.resumes_as == GoesOn::Itself && many_fds::postpone(job, &fds);
        let held = seize::seize_as(
            job.pid,
            self.traced,
            job.filters,
            self.warden,
            if_lost,
            self.interrupted,
            self.resumes_as,
        )?;
        let mut threads = Paused::new(job.pid, held);
        let mut areas = std::mem::take(&mut threads.areas);
        let locks = match has_many_fds {
            true => many_fds::examine(job, &fds, &mut threads[0].deputy, &mut areas)?,
            false => Locks::Unknown,
        };
        check(&mut areas, self.warden)?;
        Ok(Stopped {
            locks,
            image: self.process.image(&mut threads, areas, self.vma_flags)?,
            threads,
            since,
        })
    }
}

/// A process whose threads wait in their stubs. Unless they have another owner by then, they resume
/// when this is dropped or the mover dies.
pub(in crate::home) struct Stopped {
    pub image: Meta,
    pub threads: Paused,
    pub since: Instant,
    pub locks: Locks,
}

impl Stopped {
    pub fn pid(&self) -> i32 {
        self.image.seat.home.pid
    }

    /// Calls `read` while all memory is readable, telling it which was made so for this call.
    pub fn read_memory<T>(
        &mut self,
        read: impl FnOnce(&Meta, &Unprotected) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let (pid, deputy) = (self.pid(), &mut self.threads[0].deputy);
        let unprotected = Unprotected::open(pid, &self.image.program.areas, deputy)?;
        let result = read(&self.image, &unprotected);
        unprotected.close(deputy)?;
        result
    }
}
