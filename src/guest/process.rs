//! A guest, as its host knows it.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::guest::borrowed::Private;
use crate::guest::bypass::Bypass;
use crate::guest::descriptors::Descriptors;
use crate::guest::desk::Desk;
use crate::guest::fd_reserve::FdReserve;
use crate::guest::files::FileMaps;
use crate::guest::heard::Heard;
use crate::guest::inbox::Inbox;
use crate::guest::informed::Informed;
use crate::guest::journey::Journey;
use crate::guest::lanes::Lanes;
use crate::guest::legacy::Legacies;
use crate::guest::lookout::Lookout;
use crate::guest::looks::Looks;
use crate::guest::machine::Machine;
use crate::guest::memory::Aside;
use crate::guest::memory::HomeCopy;
use crate::guest::memory::LateMemory;
use crate::guest::memory::Marked;
use crate::guest::names::Names;
use crate::guest::openings::LastOpened;
use crate::guest::post::Post;
use crate::guest::readahead::Readahead;
use crate::guest::system_time::SystemTime;
use crate::guest::template::Template;
use crate::guest::thread::{Phase, Thread};
use crate::guest::trail::Trail;
use crate::guest::weight::Weight;
use crate::image::Meta;
use crate::image::fetch::Missing;
use crate::migrate::outgoing::Outgoing;
use crate::sys::procfs::Maps;
use crate::sys::seccomp::Notification;
use crate::sys::tracked::CpuClock;
use crate::sys::writes::WriteWatch;
use crate::syscall::foregone::IDS;

/// How often home is told of the CPU time used here.
pub const CPU_REPORT: Duration = Duration::from_secs(1);

/// Why a guest is no longer here.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// The deputy closed its channel: the process called exec, or ended.
    HomeGone,
    Moved,
    /// Its process ends at home, which may have another program begin in its place.
    Vacant,
    /// The guest itself died (only a lack of memory or an administrator can do that).
    GuestDied,
}

/// With what a host begins to serve a guest.
pub struct Beginning {
    pub machine: Arc<Machine>,
    pub inbox: Arc<Inbox>,
    pub desk: Arc<Mutex<Desk>>,
    pub meta: Meta,
    pub group: i32,
    pub threads: Vec<Thread>,
    pub marked: Marked,
    pub numbered: bool,
    pub ahead: (i64, i64),
    pub maps: Arc<Maps>,
    pub files: FileMaps,
    pub missing: Option<Missing>,
    pub written: Option<Arc<WriteWatch>>,
    pub heard: Heard,
}

/// A process that has come from elsewhere, or was made here by one.
pub struct Guest {
    pub machine: Arc<Machine>,
    /// What has come for it and is not served yet.
    pub inbox: Arc<Inbox>,
    /// Where others reach it.
    pub desk: Arc<Mutex<Desk>>,
    pub marked: Marked,
    /// Calls that make threads, which wait for a mosd.
    pub unconnected: Vec<Notification>,
    /// Its image. Actions, limits and attributes are as they are now; areas and threads as they came.
    pub meta: Meta,
    /// The number here of the process.
    pub group: i32,
    /// Those that live; the first is not always the one that was first.
    pub threads: Vec<Thread>,
    /// By which address home reaches this node, once it was asked.
    pub reached_at: Option<Ipv4Addr>,
    /// Who has lent it its memory until it executes a program (`vfork`).
    pub lender: Option<Arc<Inbox>>,
    /// Numbers here of threads that have ended and are to be reaped.
    pub departed: Vec<i32>,
    /// Stubs at home of threads that have ended, or are about to: base and number there.
    pub retired: Vec<(u64, i32)>,
    pub descriptors: Descriptors,
    /// The kernel here knows the threads by the numbers that they have at home.
    pub numbered: bool,
    /// What the calls that tell its users and groups have given.
    pub ids: [Option<i64>; IDS.len()],
    /// CLOCK_MONOTONIC and CLOCK_BOOTTIME of home minus those of this node, in nanoseconds.
    pub ahead: (i64, i64),
    /// All of its mappings, as its kernel has them.
    pub maps: Arc<Maps>,
    /// File mappings of the guest, which are anonymous memory here.
    pub files: FileMaps,
    /// By which contents of files come when they are needed.
    pub missing: Option<Missing>,
    /// Its memory, and what of it has been written here: with a move's own thread while it runs on.
    pub outgoing: Arc<Mutex<Outgoing>>,
    /// By which that is known.
    pub written: Option<Arc<WriteWatch>>,
    /// Memory that comes when the guest runs, or follows it when it has left.
    pub late: LateMemory,
    /// What home still has of its memory.
    pub home_copy: HomeCopy,
    pub aside: Aside,
    pub journey: Journey,
    pub cpu: CpuClock,
    pub system_time: SystemTime,
    pub heard: Heard,
    /// How much time used away the warden has been told of, and when it is told again.
    pub cpu_told: u64,
    pub cpu_at: Instant,
    pub legacies: Legacies,
    pub ending: Option<Ending>,
    pub weight: Weight,
    /// For the answers of a process with one thread.
    pub lookout: Lookout,
    /// Likewise.
    pub readahead: Readahead,
    pub looks: Looks,
    /// The file that it has opened last.
    pub opened: Option<LastOpened>,
    /// Likewise.
    pub names: Names,
    pub trail: Trail,
    pub fd_reserve: FdReserve,
    pub private: Private,
    pub bypass: Bypass,
    pub lanes: Lanes,
    pub informed: Informed,
    pub post: Post,
    /// From which the next guest in its place is made.
    pub template: Option<Template>,
}

impl Guest {
    /// One with which nothing has happened yet.
    pub fn new(beginning: Beginning) -> Guest {
        let Beginning { meta, group, .. } = beginning;
        let (missing, written) = (beginning.missing, beginning.written);
        let parts = missing.as_ref().map(Missing::parts).unwrap_or_default();
        let outgoing = Outgoing::of_guest(group, &meta, written.clone(), parts);
        let mut descriptors = Descriptors::default();
        for thread in &beginning.threads {
            descriptors.hidden.insert(thread.deputy.channel_fd);
        }
        let trail = beginning.machine.trails.begin(&meta.program.comm);
        Guest {
            machine: beginning.machine,
            inbox: beginning.inbox,
            desk: beginning.desk,
            marked: beginning.marked,
            unconnected: Vec::new(),
            ids: [None; IDS.len()],
            private: Private::new(meta.seat.private),
            meta,
            group,
            threads: beginning.threads,
            reached_at: None,
            lender: None,
            departed: Vec::new(),
            retired: Vec::new(),
            descriptors,
            numbered: beginning.numbered,
            ahead: beginning.ahead,
            maps: beginning.maps,
            files: beginning.files,
            missing,
            outgoing: Arc::new(Mutex::new(outgoing)),
            written,
            late: LateMemory::default(),
            home_copy: HomeCopy::default(),
            aside: Aside::default(),
            journey: Journey::default(),
            cpu: CpuClock::new(group),
            system_time: SystemTime::default(),
            heard: beginning.heard,
            cpu_told: 0,
            cpu_at: Instant::now() + CPU_REPORT,
            legacies: Legacies::default(),
            ending: None,
            weight: Weight::default(),
            lookout: Lookout::default(),
            readahead: Readahead::default(),
            looks: Looks::default(),
            opened: None,
            names: Names::default(),
            trail,
            fd_reserve: FdReserve::default(),
            post: Post::default(),
            template: None,
            bypass: Bypass::default(),
            lanes: Lanes::default(),
            informed: Informed::at(Instant::now()),
        }
    }

    /// The program that it was has ended.
    pub fn program_ends(&mut self) {
        let trail = std::mem::take(&mut self.trail);
        self.machine.trails.keep(trail);
    }

    pub fn home_pid(&self) -> i32 {
        self.meta.seat.home.pid
    }

    /// Whether its code may be changed for this thread: no other process runs it, and other threads wait for home.
    pub fn may_have_bypass(&self, t: usize) -> bool {
        let waits =
            |(at, thread): (usize, &Thread)| at == t || matches!(thread.phase(), Phase::InCall(_));
        let is_alone = self.threads.iter().enumerate().all(waits) && self.lender.is_none();
        is_alone && !self.meta.program.code_is_fixed
    }

    /// The thread for which the bypass is laid.
    pub fn on_bypass(&self) -> Option<usize> {
        self.thread(self.bypass.thread()?)
    }

    /// Whether no move has begun, or waits to.
    pub fn has_no_move(&self) -> bool {
        !self.journey.has_begun() && self.journey.postponed.is_none()
    }

    /// Which thread has this number here.
    pub fn thread(&self, tid: i32) -> Option<usize> {
        self.threads.iter().position(|thread| thread.tid == tid)
    }

    /// A thread here to make calls by for the whole process.
    pub fn any(&self) -> usize {
        0
    }

    /// A thread whose deputy serves no call.
    pub fn idle(&self) -> Option<usize> {
        let serves =
            |thread: &Thread| matches!(thread.phase(), Phase::InCall(_) | Phase::Ending(_));
        self.threads.iter().position(|thread| !serves(thread))
    }

    /// The number here of some thread: what the process is called by.
    pub fn guest(&self) -> i32 {
        self.threads[self.any()].tid
    }
}
