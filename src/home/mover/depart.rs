//! Migrates a process from its home to another node. `guest::lifecycle::arrive` is the receiver, and
//! [`crate::migrate`] shows their messages.
//!
//! [`migrate`] lists the phases. If one fails, or the mover dies, the process continues at home.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use crate::home::bound;
use crate::home::mover::capture::process::{Process, Running, Stopped};
use crate::home::mover::capture::shared::{self, Views};
use crate::home::mover::capture::stop::GoesOn;
use crate::home::mover::capture::{mail, tracking};
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::start::{self, Begins};
use crate::home::mover::{OutJob, register};
use crate::image::Area;
use crate::image::capture::check;
use crate::image::format::areas;
use crate::image::format::ranges::Range;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::inherited::{self, Offered};
use crate::migrate::outgoing::{Late, Outgoing};
use crate::migrate::rounds::PATIENCE_HOME;
use crate::migrate::route::Route;
use crate::migrate::source::{self, Rest};
use crate::migrate::{fault, limit_silence};
use crate::sys::{lent, probe, procfs, tracked};
use crate::wire::channel::BIG_AREAS;
use crate::wire::client::Client;
use crate::wire::control::Outcome;
use crate::wire::cpu::Cpu;
use crate::wire::extension::Features;
use crate::wire::node::{Offer, Opening};
use crate::wire::offer::Terms;
use crate::wire::refusal::Refusal;

/// A smaller new worker gets no pre-copy, during which it would do its work at home.
const MIN_WORKER_PRE_COPY: u64 = 64 << 20;

/// Returns the outcome, and the memory that remains to be sent by post-copy.
pub fn out(job: &OutJob, warden: &mut UnixStream, client: &mut Client) -> (Outcome, Option<Rest>) {
    let mut program = None;
    let outcome = match (migrate(job, warden, client, &mut program), program) {
        (Ok(result), _) => return result,
        (Err(why), Some(program)) => program.failed(job, why),
        (Err(why), _) if tracked::ends(job.pid) => {
            log::info!(
                "process {} exited while migrating from home: {why}",
                job.pid
            );
            Outcome::Gone
        }
        (Err(why), _) => Outcome::Stayed(why),
    };
    (outcome, None)
}

/// For a remote start, sets `program` once that is stopped before its first instruction.
fn migrate(
    job: &OutJob,
    warden: &mut UnixStream,
    client: &mut Client,
    program: &mut Option<Begins>,
) -> Result<(Outcome, Option<Rest>), Refusal> {
    let mut process = Process::new(job, &register(client)?);
    let (leases, bytes) = check_and_lease(&mut process, warden)?;
    // The offer precedes a remote start's execve, so that mosrun can report a refusal.
    let target = offer(&process, (process.required_cpu(), bytes), false, client)?;
    if job.start.is_some() {
        *program = Some(start::wait_for_program(job, warden)?);
    }
    let mut running = Running::new(process, warden, GoesOn::Itself);
    let mut departure = Departure::negotiate(&mut running, target, leases)?;
    departure.share_files()?;
    departure.check_room(client)?;
    departure.pre_copy(&mut running)?;
    let mut stopped = departure.stop(running)?;
    let unsent = departure.send_last_round(&mut stopped, client)?;
    departure.hand_over(&mut stopped, unsent)
}

/// Refuses a process that cannot migrate, and leases the data files that it maps. Also returns the
/// size of its mappings.
fn check_and_lease(
    process: &mut Process,
    warden: &mut UnixStream,
) -> Result<(Views, u64), Refusal> {
    let job = process.job;
    let refuse = |obstacle: Option<String>| obstacle.map(Refusal::lasting).map_or(Ok(()), Err);
    refuse(probe::obstacle("the home node"))?;
    let mut leases = Views::default();
    if job.start.is_some() {
        return Ok((leases, 0));
    }
    refuse(lent::untraceable())?;
    stubs::must_be_here(job.pid)?;
    let mut vmas = areas::areas(job.pid)?;
    process.require_libraries(&vmas);
    // The warden has just checked a new worker. Every process is checked again once it has stopped.
    match job.is_young {
        true => shared::mark_with(job.pid, &mut vmas, job.filters, check::Fds::Skipped),
        false => refuse(shared::mark_and_check(
            job.pid,
            &mut vmas,
            job.filters,
            check::why_not_alone,
        ))?,
    }
    leases.lease(job.pid, &mut vmas, warden)?;
    leases.release_private(&vmas, warden)?;
    let migrating = vmas.iter().filter(|it| !it.is_forwarded());
    Ok((leases, migrating.map(Area::len).sum()))
}

/// A node that has not refused the offer.
pub(super) struct Target {
    pub conn: TcpStream,
    pub is_distant: bool,
    pub route: Route,
    pub reply: Offered,
}

/// With `wants_points`, the host takes recovery points even if the image has none to continue from.
pub(super) fn offer(
    process: &Process,
    (needs, bytes): (Cpu, u64),
    wants_points: bool,
    client: &mut Client,
) -> Result<Target, Refusal> {
    let (job, id) = (process.job, process.id()?);
    let mut offer = Offer {
        home: id.node,
        home_pid: id.pid,
        tree: id.tree,
        uid: id.uid,
        gid: id.gid,
        bytes,
        needs,
        begins: process.adopts_target_cpu(),
        nmigs: job.nmigs,
    };
    Terms::update(&mut offer, |it| it.wants_points = wants_points);
    fault::point("source.connect")?;
    let began = Instant::now();
    let (mut conn, is_distant) = client.connect_to_send(job.node, id.node)?;
    let route = Route::estimate(job.node, began);
    limit_silence(&conn)?;
    // More workers will follow this one, so sharing pays even on loopback.
    let assumed = if job.is_young { Route::Network } else { route };
    let reply = inherited::offer(&mut conn, Opening::Migrate(offer), job.pid, assumed)?;
    Ok(Target {
        conn,
        is_distant,
        route,
        reply,
    })
}

/// A migration in progress. Its methods are the phases, in order.
struct Departure<'a> {
    process: Process<'a>,
    conn: TcpStream,
    /// The address at which this node reaches the target.
    target: Ipv4Addr,
    features: Option<Features>,
    memory: Outgoing,
    leases: Views,
    huge_pages: Vec<Range>,
}

impl<'a> Departure<'a> {
    /// Chooses pre-copy, post-copy and compression, and sends inherited memory if the target lacks it.
    fn negotiate(
        running: &mut Running<'a>,
        mut target: Target,
        leases: Views,
    ) -> Result<Self, Refusal> {
        let job = running.process.job;
        let stops_at_once = job.start.is_some()
            || job.is_young && procfs::status(job.pid)?.vm_rss_bytes < MIN_WORKER_PRE_COPY;
        let tracker = if stops_at_once {
            None
        } else {
            running.track_writes()?
        };
        let mut memory = Outgoing::from_home(job.pid, tracker);
        memory.set_distant(&target.conn, target.is_distant)?;
        let post_copy = Late::beyond(PATIENCE_HOME).only_if(job.start.is_none() && !job.survives);
        let features = target.reply.features;
        memory.negotiate(&mut target.conn, target.reply, target.route, post_copy)?;
        Ok(Departure {
            process: running.process,
            target: peer_address(&target.conn)?,
            features,
            conn: target.conn,
            memory,
            leases,
            huge_pages: Vec::new(),
        })
    }

    /// Lets the target's cache obtain the mapped files, which the image then omits.
    fn share_files(&mut self) -> Result<(), Refusal> {
        let id = self.process.id()?;
        self.memory
            .share_files(&mut self.conn, self.leases.cacheable(id.pid, id.node)?)
    }

    /// Placement counts resident memory only, but the target needs a copy of most mapped files.
    fn check_room(&self, client: &mut Client) -> Result<(), Refusal> {
        const NEGLIGIBLE_MB: u64 = 64;
        let mut areas = areas::areas(self.process.job.pid)?;
        let mapped = areas.iter().filter(|area| area.file.is_some());
        if mapped.map(Area::len).sum::<u64>() >> 20 < NEGLIGIBLE_MB {
            return Ok(());
        }
        shared::mark(self.process.job.pid, &mut areas, self.process.job.filters);
        self.leases.mark_refused(&mut areas);
        let needed_mb = self.memory.file_bytes(&areas) >> 20;
        match client
            .resolve(&self.process.job.node.to_string())
            .map(|node| node.load)
        {
            Ok(Some((load, _))) if needed_mb > NEGLIGIBLE_MB.max(load.mem_free.into()) => {
                Err(MoverError::FilesTooLarge(needed_mb, load.mem_free).into())
            }
            _ => Ok(()),
        }
    }

    /// Sends memory while the process runs, and reads what would lengthen its pause.
    fn pre_copy(&mut self, running: &mut Running) -> Result<(), Refusal> {
        let job = self.process.job;
        if self.memory.is_watched() {
            self.huge_pages = tracking::huge(job.pid)?;
        }
        running.read_vma_flags()?;
        let image = || {
            let mut image = self.process.running_image(|vmas| {
                self.leases.mark_refused(vmas);
                shared::mark_and_check(job.pid, vmas, job.filters, check::why_not_alone)
            })?;
            image.program.huge.clone_from(&self.huge_pages);
            Ok(image)
        };
        self.memory.rounds(&mut self.conn, image, |tracker| {
            running.track_new_vmas(tracker)
        })
    }

    fn stop(&mut self, running: Running) -> Result<Stopped, Refusal> {
        let pid = self.process.job.pid;
        let mut stopped = running.stop(&stubs::lost(self.target), |vmas, warden| {
            // It may have just mapped another file.
            self.leases.lease(pid, vmas, warden)
        })?;
        let program = &mut stopped.image.program;
        let channels = program.threads.iter().map(|it| it.channel_fd);
        inherited::check_channels(self.features, channels)?;
        if bound::is_loading_unlimited_numpy(pid, &program.areas) {
            return Err(Refusal::passing("it is loading numpy"));
        }
        program.huge = std::mem::take(&mut self.huge_pages);
        program.needs = self.process.final_cpu(&program.areas);
        program.export_cpu_state_from_home(pid)?;
        Ok(stopped)
    }

    /// Returns the memory that is left to post-copy.
    fn send_last_round(
        &mut self,
        stopped: &mut Stopped,
        client: &mut Client,
    ) -> Result<Vec<Range>, Refusal> {
        // With this many threads, deputies use the program's own memory as their buffers.
        let overwrites_memory = stopped.threads.len() as u64 > BIG_AREAS;
        let locks = stopped.locks;
        stopped.read_memory(|image, unprotected| {
            if overwrites_memory || !unprotected.is_empty() {
                self.memory.set_late(Late::Never);
            }
            mail::carry(self.process.job, &mut self.conn)?;
            inherited::send_locks(&mut self.conn, self.features, locks)?;
            let (_, unsent) = self
                .memory
                .last(&mut self.conn, image.clone(), || client.node_lasts())?;
            Ok(unsent)
        })
    }

    /// Connects the deputies to the target, which owns the process from then on.
    fn hand_over(
        mut self,
        stopped: &mut Stopped,
        unsent: Vec<Range>,
    ) -> Result<(Outcome, Option<Rest>), Refusal> {
        let program = &stopped.image.program;
        let mut deputies = Vec::from_iter(stopped.threads.iter_mut().map(|it| &mut it.deputy));
        deputies[0].set_actions(&mirrored_all(&program.actions, program.stub))?;
        let (to, cost) = ((self.target, program.stub), self.memory.toll(stopped.since));
        let (figures, heard) = source::hand_over(&mut self.conn, &mut deputies, to, cost)?;
        stopped.threads.disown();
        let post_copy = Rest {
            conn: self.conn,
            ranges: unsent,
            heard,
            distant: self.memory.is_distant(),
        };
        // Ending dirty tracking is slow and would delay post-copy, so it is left to the mover's exit.
        std::mem::forget(self.memory);
        Ok((
            Outcome::Moved(figures),
            Some(post_copy).filter(|it| !it.ranges.is_empty()),
        ))
    }
}

pub(super) fn peer_address(conn: &TcpStream) -> Result<Ipv4Addr, Refusal> {
    match conn.peer_addr()? {
        SocketAddr::V4(there) => Ok(*there.ip()),
        SocketAddr::V6(there) => Err(MoverError::NotIpv4(there).into()),
    }
}
