//! Connects to a migration's destination, and sends memory in rounds while the guest runs.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::{Paths, joining};
use crate::guest::control::{MigrationRequest, STOPPED};
use crate::guest::host::lock;
use crate::guest::mm::{FileMaps, Memory, program_vmas};
use crate::guest::rollback;
use crate::guest::task::{PreCopy, Task, Thread, ThreadIndex};
use crate::image::format::areas;
use crate::image::{self, Area, HomeId, Meta, Moment};
use crate::migrate::inherited::{self, Offered};
use crate::migrate::libraries::MappedFiles;
use crate::migrate::limit_silence;
use crate::migrate::outgoing::{Late, Outgoing, worthwhile};
use crate::migrate::rounds::PATIENCE_AWAY;
use crate::migrate::route::Route;
use crate::sys::ids::Pid;
use crate::sys::poll::Source;
use crate::sys::writes::WriteWatch;
use crate::sys::{procfs, room};
use crate::wire::control::{Outcome, Target};
use crate::wire::node::{Offer, Opening};
use crate::wire::offer::{ReturnTerms, Terms};
use crate::wire::refusal::Refusal;

/// A thread that takes longer to stop is blocked or preempted, and cannot start another syscall.
const STOP_TIMEOUT: Duration = Duration::from_millis(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_micros(20);

/// A connection to a node that the guest was offered to.
pub struct Outbound {
    conn: TcpStream,
    tid: Pid,
    to_home: bool,
    is_distant: bool,
    offered: Offered,
    route: Route,
    post_copy: Late,
    /// `None` for a return home.
    files: Option<MappedFiles>,
}

impl Outbound {
    pub fn connect(
        task: &mut Task,
        mm: &mut Memory,
        request: &MigrationRequest,
    ) -> Result<Outbound, Refusal> {
        let (node, to_home) = (task.node_of(request.to), task.is_return_home(request.to));
        if to_home {
            mm.unstash(&mut task.current(task.idle_thread().unwrap_or(ThreadIndex::FIRST)))?;
        }
        let began = Instant::now();
        let (mut conn, is_distant) = match task.control().client()? {
            client if to_home => client.connect_to_return(node),
            client => client.connect_to_send(node, task.home().node),
        }?;
        let route = Route::estimate(node, began);
        limit_silence(&conn)?;
        let mut offered =
            inherited::offer(&mut conn, opening(task, request)?, task.live_tid().0, route)?;
        if to_home {
            offered.compressor = task.control().home_compressor();
            task.migration_mut().on_return_accepted();
        } else {
            let channels = task.threads().iter().map(|it| it.channel_fd().0);
            inherited::check_channels(offered.features, channels)?;
        }
        // Memory at home is overwritten from now on. If all deputies are busy, rollback has already
        // ended.
        if to_home && let Some(index) = task.idle_thread() {
            let current = &mut task.current(index);
            rollback::before_final_effect(current, "it was migrating home")?;
            current.collect_signals()?;
        }
        let post_copy = Late::beyond(PATIENCE_AWAY)
            .only_if(!task.migration().is_evicted() && task.may_bypass_gate());
        Ok(Outbound {
            conn,
            tid: task.live_tid(),
            to_home,
            is_distant,
            offered,
            route,
            post_copy,
            files: (!to_home)
                .then(|| mm.files_mut().cacheable(task))
                .transpose()?,
        })
    }

    /// Configures the memory sender for this destination.
    pub fn begin(mut self, sender: &mut Outgoing) -> Result<TcpStream, Refusal> {
        sender.begin(self.tid.0, self.to_home);
        sender.set_distant(&self.conn, self.is_distant)?;
        sender.negotiate(&mut self.conn, self.offered, self.route, self.post_copy)?;
        if let Some(files) = self.files {
            sender.share_files(&mut self.conn, files)?;
        }
        Ok(self.conn)
    }
}

fn opening(task: &Task, request: &MigrationRequest) -> io::Result<Opening> {
    let to_home = task.is_return_home(request.to);
    let HomeId {
        node,
        pid,
        tree,
        uid,
        gid,
    } = *task.home();
    let mut offer = Offer {
        home: node,
        home_pid: pid,
        tree,
        uid,
        gid,
        bytes: areas::areas(task.live_tid().0)?.iter().map(Area::len).sum(),
        needs: task.program().needs,
        begins: false,
        nmigs: task.image().journey.nmigs,
    };
    if to_home {
        let tid = task.live_tid().0;
        let (bytes, peak) = match request.needs_attempt {
            true => (0, 0),
            false => (procfs::own_bytes(tid)?, room::peak(tid)),
        };
        let is_forced = request.is_forced;
        ReturnTerms {
            bytes,
            peak,
            is_forced,
        }
        .store(&mut offer);
    } else {
        Terms::update(&mut offer, |it| {
            it.wants_points = task.host().takes_points()
        });
    }
    Ok(match to_home {
        false => Opening::Migrate(offer),
        true if task.migration().is_evicted() => Opening::Evacuated { tree, pid, offer },
        true => Opening::Return { tree, pid, offer },
    })
}

/// Whether home may write a returning process to a file, for which it takes only one round.
pub(super) fn home_may_freeze() -> bool {
    joining::planned_cpus(&Paths::from_env()).is_some()
}

pub(super) fn should_pre_copy(task: &Task, mm: &Memory, target: Target) -> bool {
    let home_is_busy = task.uses_home_memory() || mm.is_stashed() && task.idle_thread().is_none();
    lock(mm.sender()).is_watched()
        && !(task.is_return_home(target) && (home_is_busy || home_may_freeze()))
        && worthwhile(task.live_tid().0).unwrap_or(false)
}

pub(super) fn start_pre_copy(
    task: &mut Task,
    mm: &mut Memory,
    request: MigrationRequest,
) -> Result<(), Refusal> {
    let outbound = Outbound::connect(task, mm, &request)?;
    let (conn, tid, clock_offset) = (
        outbound.conn.try_clone()?,
        outbound.tid,
        task.clock_offsets().0,
    );
    let (sender, image, files) = (
        Arc::clone(mm.sender()),
        task.image().clone(),
        mm.files().clone(),
    );
    let (socket, to_host) = UnixStream::pair()?;
    let send = move || {
        let mut sender = lock(&sender);
        let mut conn = outbound.begin(&mut sender)?;
        let layout = || running_image(tid, &image, &files, Moment::now(clock_offset));
        // Only the tracer can stop the guest. It closes the socket if it aborts the migration.
        let track = |_: &WriteWatch| {
            let _ = (&to_host)
                .write_all(&[0])
                .and_then(|()| (&to_host).read_exact(&mut [0]));
        };
        sender.rounds(&mut conn, layout, track)
    };
    let thread = std::thread::Builder::new()
        .name("live".to_owned())
        .spawn(send)?;
    task.migration_mut().begin_pre_copy(PreCopy {
        request,
        conn,
        thread,
        source: Source::new(&socket),
        socket,
    });
    Ok(())
}

/// The pre-copy thread wants new VMAs tracked, or has finished.
pub fn on_pre_copy_event(task: &mut Task, mm: &mut Memory) -> io::Result<()> {
    if let Some(pre_copy) = task.migration().pre_copy()
        && !task.is_leaving()
        && (&pre_copy.socket).read_exact(&mut [0]).is_ok()
    {
        if let Err(error) = pause_threads(task).and_then(|()| mm.track_new_vmas(task)) {
            log::debug!(
                "process {} has memory that is not tracked: {error}",
                task.home_pid()
            );
        }
        return (&pre_copy.socket).write_all(&[0]);
    }
    let Some(pre_copy) = task.migration_mut().take_pre_copy() else {
        return Ok(());
    };
    let request = pre_copy.request;
    let why = match pre_copy.join() {
        Ok(_) if task.is_stopped() => Refusal::lasting(STOPPED),
        Ok(conn) => {
            task.migration_mut().set_pre_copied(conn);
            return task.stop_for(request);
        }
        Err(why) => {
            if request.to == Target::Home {
                mm.discard_home_copy();
            }
            why
        }
    };
    task.report_attempt(&request, Outcome::Stayed(why));
    Ok(())
}

/// The event loop resumes each thread when it sees the stop.
fn pause_threads(task: &Task) -> io::Result<()> {
    let running = || task.threads().iter().filter(|thread| thread.is_running());
    running().try_for_each(Thread::interrupt)?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    for thread in running() {
        while procfs::stat(thread.tid().0)?.state != b't' && Instant::now() < deadline {
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
    }
    Ok(())
}

/// The present memory layout, without thread state.
fn running_image(tid: Pid, arrived: &Meta, files: &FileMaps, now: Moment) -> Result<Meta, Refusal> {
    let mut image = arrived.clone();
    let program = &mut image.program;
    program.areas = areas::ascending(program_vmas(tid, program)?);
    files.label_known(&mut program.areas);
    program.threads = vec![image::Thread {
        tid: program.threads[0].tid,
        ..image::Thread::default()
    }];
    program.sent = now;
    image.journey.home_has = None;
    Ok(image)
}
