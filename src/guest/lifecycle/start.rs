//! The start pipeline: acquire a stopped process, load its memory, assemble the guest, and start
//! it.
//!
//! | origin | process | memory |
//! |---|---|---|
//! | migration | built by `image::restore` | sent by the previous owner |
//! | fork | cloned from the parent | inherited |
//! | in-place exec | the same | `loader` |
//! | idle host | cloned from the cleared previous guest | `loader` |

use std::io;
use std::sync::{Arc, Mutex};

use crate::config::Disabled;
use crate::guest::Guest;
use crate::guest::attributes::Attributes;
use crate::guest::control::Control;
use crate::guest::cputime::CpuAccount;
use crate::guest::fastpath::FastPath;
use crate::guest::forward::Forwarder;
use crate::guest::fs::Files;
use crate::guest::host::{Host, Inbox, PARK, Syscall};
use crate::guest::ipc::Ipc;
use crate::guest::lifecycle::idle_host::IdleHost;
use crate::guest::lifecycle::loader::MappedFiles;
use crate::guest::lifecycle::spawner::Spawner;
use crate::guest::mm::Memory;
use crate::guest::recovery::Protection;
use crate::guest::shm::SharedMemory;
use crate::guest::task::{Task, Thread, padded};
use crate::image::{HomeId, Meta, restore};
use crate::migrate::deputy::Deputy;
use crate::migrate::{fault, tracee};
use crate::sys::errno::gone;
use crate::sys::ids::Pid;
use crate::sys::regs::Regs;
use crate::sys::tracked;
use crate::syscall::fork::{CLONE_VFORK, Fork};
use crate::wire::warden::DisabledOptimizations;

/// Where a guest comes from, which determines what each subsystem inherits.
pub enum StartFrom<'a> {
    Migration {
        mm: Box<Memory>,
        vdso_offset: Option<u64>,
        pids_match: bool,
    },
    Fork(&'a mut Guest, &'a Fork),
    Exec(&'a mut Guest, MappedFiles),
    IdleHost(&'a Guest, MappedFiles),
}

/// The state in which the threads start.
#[derive(Clone, Copy, PartialEq)]
pub enum StartAt {
    /// The start of a program, or the return from `fork`.
    Entry,
    /// Anywhere, possibly in a syscall and with pending signals.
    Snapshot,
}

impl Guest {
    /// `ipc` holds the links that the task's control endpoint serves.
    pub(super) fn assemble(mut task: Task, mut ipc: Ipc, origin: StartFrom) -> Guest {
        let fastpath = FastPath::default();
        let shm = SharedMemory::default();
        let protection = match &origin {
            StartFrom::Migration { .. } => None,
            StartFrom::Fork(parent, _) => parent.protection.as_ref().map(Protection::for_sibling),
            StartFrom::Exec(old, _) => old.protection.as_ref().map(Protection::on_exec),
            StartFrom::IdleHost(previous, _) => {
                previous.protection.as_ref().map(Protection::for_sibling)
            }
        };
        let mut guest = match origin {
            StartFrom::Migration {
                mm,
                vdso_offset,
                pids_match,
            } => Guest {
                mm: *mm,
                fs: Files::new(&mut task),
                cpu: CpuAccount::new(&task, vdso_offset),
                attributes: Attributes::default(),
                forwarder: Forwarder::default(),
                spawner: Spawner::new(pids_match),
                idle_host: IdleHost::default(),
                task,
                ipc,
                fastpath,
                protection,
                shm,
            },
            StartFrom::Fork(parent, fork) => {
                task.inherit_on_fork(&parent.task, fork.flags & CLONE_VFORK != 0);
                *ipc.mailboxes() = parent.ipc.mailboxes().on_fork(&parent.task, &mut task);
                Guest {
                    mm: parent.mm.on_fork(&task),
                    shm: parent.shm.on_fork(task.is_vfork_child()),
                    fs: parent.fs.on_fork(&task),
                    cpu: parent.cpu.on_fork(&task, fork),
                    attributes: parent.attributes,
                    forwarder: parent.forwarder,
                    spawner: parent.spawner.inherited(),
                    idle_host: parent.idle_host.inherited(),
                    task,
                    ipc,
                    fastpath,
                    protection,
                }
            }
            StartFrom::Exec(old, files) => {
                task.inherit_on_exec(&mut old.task);
                Guest {
                    mm: old.mm.on_exec(&task, files),
                    shm,
                    fs: old.fs.on_exec(&task),
                    cpu: old.cpu.on_exec(&task),
                    attributes: old.attributes,
                    forwarder: old.forwarder,
                    spawner: old.spawner.on_exec(),
                    idle_host: old.idle_host.inherited(),
                    task,
                    ipc,
                    fastpath,
                    protection,
                }
            }
            StartFrom::IdleHost(previous, files) => Guest {
                mm: previous.mm.on_exec(&task, files),
                fs: previous.fs.on_exec(&task),
                cpu: previous.cpu.on_reuse(&task),
                attributes: Attributes::default(),
                forwarder: previous.forwarder,
                spawner: previous.spawner.inherited(),
                idle_host: previous.idle_host.inherited(),
                task,
                ipc,
                fastpath,
                protection,
                shm,
            },
        };
        (guest.task).set_memory_sender(Arc::downgrade(guest.mm.sender()));
        guest
    }
}

/// Unblocks signals at home, and lets the stopped threads run.
pub(super) fn start_threads(task: &mut Task, at: StartAt) -> io::Result<()> {
    task.init_affinity()?;
    for index in task.thread_indices() {
        let mut current = task.current(index);
        match at {
            StartAt::Entry => current.sync_mask()?,
            StartAt::Snapshot => current.restore_after_migration()?,
        }
        if Disabled::current().is_none() {
            let bits = current.deputy().call_warden(DisabledOptimizations)?;
            Disabled(bits.unwrap_or(0).try_into().unwrap_or_default()).apply();
        }
        current.collect_signals()?;
    }
    if at == StartAt::Snapshot {
        fault::point("target.running")?;
        log::debug!(target: "mos::arrivals", "process {} runs here", task.home_pid());
    }
    task.thread_indices()
        .try_for_each(|index| task.current(index).resume())
}

/// The connections of a further guest of this host, before it has a process.
pub struct Connections {
    pub ipc: Ipc,
    pub deputy: Deputy,
    control: Arc<Mutex<Control>>,
}

impl Connections {
    pub fn new(home: HomeId, deputy: Deputy) -> io::Result<Connections> {
        let ipc = Ipc::default();
        let control = Arc::new(Mutex::new(Control::unannounced(
            home,
            ipc.streams().peers(),
        )));
        Ok(Connections {
            deputy: deputy.attended(control.clone())?,
            ipc,
            control,
        })
    }

    /// Creates the task, on the same host as `sibling`.
    pub fn into_task(
        self,
        sibling: &Task,
        inbox: &Arc<Inbox>,
        image: Meta,
        thread: impl FnOnce(Deputy) -> Thread,
    ) -> io::Result<(Task, Ipc)> {
        let (host, threads) = (Arc::clone(sibling.host()), vec![thread(self.deputy)]);
        let task = Task::new(
            host,
            Arc::clone(inbox),
            self.control,
            image,
            threads,
            sibling.clock_offsets(),
        )?;
        task.control()
            .set_guest(task.pid(), task.host().node(), task.image().journey.nmigs);
        Ok((task, self.ipc))
    }
}

/// Makes a stopped process enter an intercepted syscall when it resumes. Returns its previous
/// registers.
pub(super) fn prepare_to_park(task: &Task) -> io::Result<Regs> {
    let regs = tracee::regs(task.pid().0)?;
    tracee::set_regs(
        task.pid().0,
        &regs.with_call(restore::gadget(task.stub()), PARK.0, padded([PARK.1])),
    )?;
    task.host().mark_running(task.inbox())?;
    Ok(regs)
}

pub(super) fn wait_until_parked(task: &Task) -> io::Result<Syscall> {
    loop {
        match task.host().next_syscall(task.inbox(), task.pid())? {
            Some(call) => return Ok(call),
            None if tracked::alive(task.pid().0) => {}
            None => return Err(gone()),
        }
    }
}

/// Kills and unregisters a process that cannot be served. It may be dead already.
pub(super) fn discard(host: &Host, inbox: &Arc<Inbox>, pid: Pid) {
    let _ = tracee::kill(pid.0);
    host.remove_guest(inbox);
}
