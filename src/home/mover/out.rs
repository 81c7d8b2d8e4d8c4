//! From home to another node.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Instant;

use crate::home::bound;
use crate::home::mover::capture::complete;
use crate::home::mover::closed::Unprotected;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::seize::{self, Held, HeldThread};
use crate::home::mover::shared::{self, Views};
use crate::home::mover::start::{self, Begins};
use crate::home::mover::{OutJob, mail, register, sketch, stubs};
use crate::image::ranges::Range;
use crate::image::{Area, HomeId, Meta, Program, Thread, areas, check};
use crate::migrate::deputy::Deputy;
use crate::migrate::inherited::{self, Offered};
use crate::migrate::mirror::mirrored_all;
use crate::migrate::outgoing::{Late, Outgoing, worthwhile};
use crate::migrate::rounds::PATIENCE_HOME;
use crate::migrate::route::Route;
use crate::migrate::source::{self, Rest};
use crate::migrate::{fault, limit_silence};
use crate::sys::smaps::Noted;
use crate::sys::writes::WriteWatch;
use crate::sys::{lent, probe, procfs, tracked};
use crate::wire::channel::BIG_AREAS;
use crate::wire::client::{Client, Welcome};
use crate::wire::control::{Figures, Outcome};
use crate::wire::cpu::Cpu;
use crate::wire::node::{Offer, Opening};
use crate::wire::refusal::Refusal;

/// A process that has just begun is stopped for all of its move if it has fewer bytes than this.
const AT_ONCE: u64 = 64 << 20;

/// Does the job; whatever goes wrong, the process runs on at home.
/// Memory that is still to follow is given as well.
pub fn out(job: &OutJob, warden: &mut UnixStream, client: &mut Client) -> (Outcome, Option<Rest>) {
    let mut program = None;
    let outcome = match (try_out(job, warden, client, &mut program), program) {
        (Ok(over), _) => return over,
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

/// `program` is set when a program that starts elsewhere is stopped before its first instruction.
fn try_out(
    job: &OutJob,
    warden: &mut UnixStream,
    client: &mut Client,
    program: &mut Option<Begins>,
) -> Result<(Outcome, Option<Rest>), Refusal> {
    let here = register(client)?;
    let (needs, begins) = needs(job, &here.cpu);
    let asks = |bytes| offer_of(job, here.address, needs, begins, bytes);
    let (taken, mut views) = ask(job, warden, client, program, asks)?;
    let mut begun = Begun::default();
    let mut departure = Departure::begin(job, (here, needs), taken, warden, &mut begun, &views)?;
    departure.check_room(client, &views)?;
    departure.send_while_it_runs(warden, &mut begun, &views)?;
    let since = Instant::now();
    let Held { mut threads, areas } = departure.stop(warden, begun, &mut views)?;
    let meta = departure.capture(&mut threads, areas)?;
    let (meta, late) = departure.send_last(meta, &mut threads[0].deputy, client)?;
    let (figures, rest) = departure.hand_over(&meta.program, &mut threads, late, since)?;
    Ok((Outcome::Moved(figures), rest))
}

/// A process that a node has agreed to take. The methods are the phases of its move, in their order.
struct Departure<'a> {
    job: &'a OutJob,
    here: Welcome,
    needs: Cpu,
    conn: TcpStream,
    /// The address of the other node, and whether it is distant.
    there: Ipv4Addr,
    distant: bool,
    outgoing: Outgoing,
    /// What is slow to find out about its memory, and so is asked before it stops.
    huge: Vec<Range>,
    noted: Option<Vec<Noted>>,
}

impl<'a> Departure<'a> {
    fn begin(
        job: &'a OutJob,
        (here, needs): (Welcome, Cpu),
        (mut conn, distant, offered, route): Taken,
        warden: &mut UnixStream,
        begun: &mut Begun,
        views: &Views,
    ) -> Result<Departure<'a>, Refusal> {
        let starts = job.start.is_some();
        let watch = watch(job, warden, starts, begun)?.map(Arc::new);
        let mut outgoing = Outgoing::from_home(job.pid, watch);
        outgoing.set_distant(&conn, distant)?;
        let late = Late::beyond(PATIENCE_HOME).only_if(!starts);
        outgoing.negotiate(&mut conn, offered, route, late)?;
        outgoing.share_files(&mut conn, views.cacheable(job.pid, here.address)?)?;
        let huge = match outgoing.is_watched() {
            true => sketch::huge(job.pid)?,
            false => Vec::new(),
        };
        Ok(Departure {
            job,
            here,
            needs,
            there: reached(&conn)?,
            conn,
            distant,
            outgoing,
            huge,
            noted: sketch::noted_early(job.pid)?,
        })
    }

    /// Placement counts resident memory only, but the target needs a copy of most mapped files.
    fn check_room(&self, client: &mut Client, views: &Views) -> Result<(), Refusal> {
        const NEGLIGIBLE_MB: u64 = 64;
        let mut areas = areas::areas(self.job.pid)?;
        let mapped = areas.iter().filter(|area| area.file.is_some());
        if mapped.map(Area::len).sum::<u64>() >> 20 < NEGLIGIBLE_MB {
            return Ok(());
        }
        shared::mark(self.job.pid, &mut areas, self.job.filters);
        views.mark_refused(&mut areas);
        let needed_mb = self.outgoing.file_bytes(&areas) >> 20;
        match client
            .resolve(&self.job.node.to_string())
            .map(|node| node.load)
        {
            Ok(Some((load, _))) if needed_mb > NEGLIGIBLE_MB.max(load.mem_free.into()) => {
                Err(Refusal::lasting(format!(
                    "its mapped files need {needed_mb} MB, but the target node has {} MB free",
                    load.mem_free
                )))
            }
            _ => Ok(()),
        }
    }

    fn send_while_it_runs(
        &mut self,
        warden: &mut UnixStream,
        begun: &mut Begun,
        views: &Views,
    ) -> Result<(), Refusal> {
        let sketch = || {
            let id = identity(self.job, self.here.address)?;
            let mut sketch = sketch::sketch_with(self.job, id, self.needs, |areas| {
                shared::mark(self.job.pid, areas, self.job.filters);
                views.mark_refused(areas);
            })?;
            sketch.program.huge.clone_from(&self.huge);
            Ok(sketch)
        };
        let widen = |watch: &WriteWatch| sketch::widen(watch, self.job.pid, warden, begun);
        self.outgoing.rounds(&mut self.conn, sketch, widen)
    }

    fn stop(
        &self,
        warden: &mut UnixStream,
        begun: Begun,
        views: &mut Views,
    ) -> Result<Held, Refusal> {
        let (job, starts) = (self.job, self.job.start.is_some());
        let lost = stubs::lost(self.there);
        let stopped = if starts { vec![job.pid] } else { Vec::new() };
        let mut held = seize::seize(job.pid, stopped, job.filters, warden, &lost, begun)?;
        // It may have just mapped another file.
        views.lease(job.pid, &mut held.areas, warden)?;
        if !starts && needs(job, &self.here.cpu).0 != self.needs {
            return Err(Refusal::passing("it called exec during the migration"));
        }
        Ok(held)
    }

    fn capture(&mut self, threads: &mut [HeldThread], areas: Vec<Area>) -> Result<Meta, Refusal> {
        let whose = (identity(self.job, self.here.address)?, self.needs);
        let mut meta = complete(self.job, whose, threads, areas, self.noted.take())?;
        meta.program.huge = std::mem::take(&mut self.huge);
        meta.program.fit_frames(self.job.pid, true)?;
        meta.program.fit_state()?;
        Ok(meta)
    }

    /// Gives the image as it was sent, and the memory that is to follow.
    fn send_last(
        &mut self,
        meta: Meta,
        first: &mut Deputy,
        client: &mut Client,
    ) -> Result<(Meta, Vec<Range>), Refusal> {
        let opened = Unprotected::open(self.job.pid, &meta.program.areas, first)?;
        // What was opened is open for this round only.
        if keeps_home_busy(&meta.program.threads) || !opened.is_empty() {
            self.outgoing.set_late(Late::Never);
        }
        mail::carry(self.job, &mut self.conn)?;
        let last = self
            .outgoing
            .last(&mut self.conn, meta, || client.node_lasts());
        opened.close(first)?;
        last
    }

    /// `since`: when it was stopped.
    fn hand_over(
        mut self,
        program: &Program,
        threads: &mut [HeldThread],
        late: Vec<Range>,
        since: Instant,
    ) -> Result<(Figures, Option<Rest>), Refusal> {
        let mut deputies: Vec<&mut Deputy> =
            threads.iter_mut().map(|held| &mut held.deputy).collect();
        deputies[0].set_actions(&mirrored_all(&program.actions, program.stub))?;
        let (to, toll) = ((self.there, program.stub), self.outgoing.toll(since));
        let (figures, heard) = source::hand_over(&mut self.conn, &mut deputies, to, toll)?;
        // The kernel takes long to end the watch of much memory. That is left for the end of this mover, so that no late page waits for it.
        std::mem::forget(self.outgoing);
        let rest = Rest {
            conn: self.conn,
            ranges: late,
            heard,
            distant: self.distant,
        };
        Ok((figures, Some(rest).filter(|rest| !rest.ranges.is_empty())))
    }
}

/// A node that takes the process, which `asks` describes by its size, and the views that were borrowed for it. One that starts there is
/// stopped then.
fn ask(
    job: &OutJob,
    warden: &mut UnixStream,
    client: &mut Client,
    program: &mut Option<Begins>,
    asks: impl Fn(u64) -> Result<Offer, Refusal>,
) -> Result<(Taken, Views), Refusal> {
    if let Some(why) = probe::obstacle("the home node") {
        return Err(Refusal::lasting(why));
    }
    if job.start.is_some() {
        // What is not there is found while mosrun can still say so.
        let taken = offer(job, asks(0)?, client)?;
        *program = Some(start::wait_for_program(job, warden)?);
        return Ok((taken, Views::default()));
    }
    if let Some(why) = lent::untraceable() {
        // Whatever the node says to it.
        return Err(Refusal::lasting(why));
    }
    stubs::must_be_here(job.pid)?;
    let mut areas = areas::areas(job.pid)?;
    shared::mark(job.pid, &mut areas, job.filters);
    // At a young one its warden has just looked, and all are looked at again when they stand still.
    let hindrance = (!job.is_young).then(|| check::why_not_alone(job.pid, &areas, job.filters));
    if let Some(why) = hindrance.flatten() {
        return Err(Refusal::lasting(why));
    }
    let mut views = Views::default();
    views.lease(job.pid, &mut areas, warden)?;
    views.release_private(&areas, warden)?;
    areas.retain(|area| !area.is_forwarded());
    let bytes = areas.iter().map(|area| area.end - area.start).sum();
    Ok((offer(job, asks(bytes)?, client)?, views))
}

/// Whether the deputies use the program's own memory, which therefore cannot follow it, because there is not room for all behind the stubs.
/// (What calls that go on here use of it does not come late.)
fn keeps_home_busy(threads: &[Thread]) -> bool {
    threads.len() as u64 > BIG_AREAS
}

/// The process is large enough to be moved while it runs, and its kernel notes what it writes meanwhile. One that is about to start is not.
fn watch(
    job: &OutJob,
    warden: &mut UnixStream,
    starts: bool,
    begun: &mut Begun,
) -> Result<Option<WriteWatch>, Refusal> {
    // In rounds it would do the work at home for which it leaves.
    let at_once = starts || job.is_young && procfs::status(job.pid)?.vm_rss_bytes < AT_ONCE;
    match !at_once && worthwhile(job.pid)? {
        true => sketch::watch(job.pid, warden, begun),
        false => Ok(None),
    }
}

/// Whose process it is.
pub(in crate::home) fn identity(job: &OutJob, home: Ipv4Addr) -> Result<HomeId, Refusal> {
    let status = procfs::status(job.pid)?;
    Ok(HomeId {
        node: home,
        pid: job.pid,
        tree: job.tree,
        uid: status.uid,
        gid: status.gid,
    })
}

/// What the process depends on, and whether it will depend on what it sees where it begins. The environment of a program that is about to
/// start is not to be read yet.
pub(in crate::home) fn needs(job: &OutJob, here: &Cpu) -> (Cpu, bool) {
    let portable = job.start.and(job.portable);
    let told = || bound::portable(job.pid, here).filter(|_| !job.saw_more);
    let portable = portable.or_else(told);
    let begins = job.start.is_some() && portable.is_none();
    (portable.unwrap_or(*here), begins)
}

fn offer_of(
    job: &OutJob,
    home: Ipv4Addr,
    needs: Cpu,
    begins: bool,
    bytes: u64,
) -> Result<Offer, Refusal> {
    let status = procfs::status(job.pid)?;
    Ok(Offer {
        home,
        home_pid: job.pid,
        tree: job.tree,
        uid: status.uid,
        gid: status.gid,
        bytes,
        needs,
        begins,
        nmigs: job.nmigs,
    })
}

/// A connection to a node that takes the process, whether that is distant, and its answer.
type Taken = (TcpStream, bool, Offered, Route);

/// Asks the node whether it takes the process.
fn offer(job: &OutJob, offer: Offer, client: &mut Client) -> Result<Taken, Refusal> {
    fault::point("source.connect")?;
    let began = Instant::now();
    let (mut conn, distant) = client.connect_to_send(job.node, offer.home)?;
    let route = Route::estimate(job.node, began);
    limit_silence(&conn)?;
    // More workers will follow this one, so sharing pays even on loopback.
    let assumed = if job.is_young { Route::Network } else { route };
    let offered = inherited::offer(&mut conn, Opening::Migrate(offer), job.pid, assumed)?;
    Ok((conn, distant, offered, route))
}

/// Where the node at the other end is reached from here.
fn reached(conn: &TcpStream) -> Result<Ipv4Addr, Refusal> {
    match conn.peer_addr()? {
        SocketAddr::V4(there) => Ok(*there.ip()),
        SocketAddr::V6(there) => Err(Refusal::lasting(format!("{there} is not an IPv4 address"))),
    }
}
