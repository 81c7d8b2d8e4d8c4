//! May this process move now? If not, why, in words.

use std::io;

use crate::image::format::areas::{MEMORY_DIR, is_common, is_for_monitors};
use crate::image::format::attributes::table::{
    CLOCKS, CPU_TIMER, FILTER, NETWORK, PIDS, REAL_TIME, SHADOW_STACK, TAGS,
};
use crate::image::format::ranges::{self, Range};
use crate::image::format::shared_anonymous;
use crate::image::{Area, Kind, MAX_THREADS};
use crate::sys::locked;
use crate::sys::own_files;
use crate::sys::process;
use crate::sys::procfs;
use crate::sys::tracked;

/// Addresses from here on exist only with five levels of page tables.
const HIGHEST: u64 = 1 << 47;
const PROT_WRITE: u32 = 2;
/// Bytes that a process may lock by default.
pub const LOCKED_MAX: u64 = 8 << 20;
/// Clocks that count CPU time: of the process, of the thread. Those of others are negative.
const CPU_CLOCKS: [i32; 2] = [2, 3];
/// Descriptors whose memory or kernel state cannot be reached from elsewhere.
const NATIVE_ONLY: [(&str, &str); 4] = [
    ("anon_inode:[io_uring]", "it uses io_uring"),
    ("anon_inode:[userfaultfd]", "it uses userfaultfd"),
    ("anon_inode:[perf_event]", "it uses performance counters"),
    ("anon_inode:kvm", "it runs virtual machines"),
];

/// Devices that may use memory of a process when its call is over.
const DEVICES: [&str; 4] = [
    "/dev/bus/usb/",
    "/dev/infiniband/",
    "/dev/vfio/",
    "/dev/vhost-",
];

/// Of a process whose areas the kernel does not tell, by the error with which it refused.
pub fn unseen(error: &io::Error) -> Option<String> {
    let denied = error.kind() == io::ErrorKind::PermissionDenied;
    denied.then(|| {
        "no permission to inspect it: its executable is unreadable or it has extra privileges"
            .to_owned()
    })
}

/// Why a process at home cannot move now, `None` when nothing is in the way. `expected_filters`: number of seccomp filters that its
/// tree has from `mosrun` (and from what `mosrun` itself was under).
pub fn why_not(pid: i32, areas: &[Area], expected_filters: u32) -> Option<String> {
    apparent(pid, areas, expected_filters)
        .or_else(|| shared_descriptors(pid, siblings(pid)))
        .or_else(|| shared_anonymous::open_elsewhere(pid, areas, expected_filters))
}

/// As [`why_not`], at a cost that does not depend on the number of its siblings. This suffices
/// before the process is stopped and checked again, and after an exec, which unshares the fd table.
pub(crate) fn why_not_alone(pid: i32, areas: &[Area], expected_filters: u32) -> Option<String> {
    apparent(pid, areas, expected_filters)
        .or_else(|| shared_anonymous::open_elsewhere(pid, areas, expected_filters))
}

/// The part of [`why_not`] that depends on the process's own fds.
pub(crate) fn why_not_by_fds(pid: i32, areas: &[Area], expected_filters: u32) -> Option<String> {
    memory(areas)
        .or_else(|| common(pid, areas, expected_filters))
        .or_else(|| descriptors(pid, areas))
        .or_else(|| shared_anonymous::open_elsewhere(pid, areas, expected_filters))
}

/// Why it cannot be saved now together with those that it shares memory with.
pub fn why_not_together(pid: i32, areas: &[Area], expected_filters: u32) -> Option<String> {
    memory_with(areas, own_area)
        .or_else(|| state(pid, expected_filters))
        .or_else(|| locked(pid, areas))
        .or_else(|| shared_with_kin(pid))
        .or_else(|| timers(pid))
        .or_else(|| descriptors(pid, &[]))
        .or_else(|| namespaces(pid))
}

/// As `why_not` for a list of processes: without a look at each other child of the parent, which takes 2 µs, and a thousand of them
/// would look at each other a million times; nor at the descriptors of all processes.
pub fn apparent(pid: i32, areas: &[Area], expected_filters: u32) -> Option<String> {
    apparent_with(pid, areas, expected_filters, Fds::Read)
}

/// Whether a check reads the process's fds. If not, it can miss an obstacle.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fds {
    Read,
    Skipped,
}

impl Fds {
    /// For a check that a mover repeats. The workers of a pool inherit two fds for each earlier worker, so
    /// reading them all takes a time in the square of the pool's size.
    pub(crate) fn unless_many(pid: i32) -> Fds {
        const MANY: usize = 256;
        match procfs::fd_table_size(pid).is_ok_and(|it| it > MANY) {
            true => Fds::Skipped,
            false => Fds::Read,
        }
    }
}

pub(crate) fn apparent_with(
    pid: i32,
    areas: &[Area],
    expected_filters: u32,
    fds: Fds,
) -> Option<String> {
    memory(areas)
        .or_else(|| state(pid, expected_filters))
        .or_else(|| locked(pid, areas))
        .or_else(|| shared_with_kin(pid))
        .or_else(|| common(pid, areas, expected_filters))
        .or_else(|| timers(pid))
        .or_else(|| (fds == Fds::Read).then(|| descriptors(pid, areas))?)
        .or_else(|| namespaces(pid))
}

/// The same of what its memory tells.
pub fn memory(areas: &[Area]) -> Option<String> {
    memory_with(areas, area)
}

fn memory_with(areas: &[Area], area: impl Fn(&Area) -> Option<String>) -> Option<String> {
    if areas.is_empty() {
        return Some("it has exited".to_owned());
    }
    if !areas.iter().any(|area| area.kind == Kind::Vdso) {
        return Some("it has no vDSO, which migration requires".to_owned());
    }
    if is_32_bit(areas) {
        return Some("it is a 32-bit program".to_owned());
    }
    areas.iter().find_map(area)
}

/// Whether a program has begun as one of 32 bits, which no node takes.
fn is_32_bit(areas: &[Area]) -> bool {
    let mut vdso = areas.iter().filter(|area| area.kind == Kind::Vdso);
    vdso.any(|area| area.end <= 1 << 32)
}

/// What concerns it alone.
fn own_area(area: &Area) -> Option<String> {
    if area.kind != Kind::Vsyscall && area.end > HIGHEST {
        return Some("it uses addresses above 128 TiB".to_owned());
    }
    let path = path(area);
    if path.starts_with("/anon_hugepage") {
        return Some("it uses huge pages".to_owned());
    }
    if area.kind == Kind::Common {
        return None;
    }
    if path.starts_with("/SYSV") {
        return Some("it has System V shared memory".to_owned());
    }
    let device = path.starts_with("/dev/")
        && !path.starts_with("/dev/zero")
        && !path.starts_with(MEMORY_DIR);
    device.then(|| format!("it maps a device: {path}"))
}

fn path(area: &Area) -> &str {
    area.file.as_ref().map_or("", |file| file.path.as_str())
}

fn area(area: &Area) -> Option<String> {
    let own = own_area(area);
    // Common memory depends on who else has it.
    if own.is_some() || area.kind == Kind::Common || !area.shared || area.is_forwarded() {
        return own;
    }
    let path = path(area);
    if path.is_empty() || path.starts_with("/memfd:") {
        return Some("it has shared memory".to_owned());
    }
    if area.prot & PROT_WRITE != 0 || path.starts_with("/dev/") && !path.starts_with(MEMORY_DIR) {
        return Some(format!("it shares memory: {path}"));
    }
    None
}

fn state(pid: i32, expected_filters: u32) -> Option<String> {
    let Ok(threads) = procfs::threads(pid) else {
        return Some("it has exited".to_owned());
    };
    if threads.len() > MAX_THREADS {
        return Some(format!("it has more than {MAX_THREADS} threads"));
    }
    threads
        .iter()
        .find_map(|tid| thread_state(pid, *tid, expected_filters))
}

fn thread_state(pid: i32, tid: i32, expected_filters: u32) -> Option<String> {
    let (Ok(status), Ok(stat)) = (procfs::status(tid), procfs::stat(tid)) else {
        // A thread may end at any time.
        return (tid == pid).then(|| "it has exited".to_owned());
    };
    if status.tracer != 0
        && let Some(tracer) = tracked::tracer(tid).filter(|tracer| !is_ours(*tracer))
    {
        return Some(format!("it is being traced by process {tracer}"));
    }
    if status.filters > expected_filters {
        return Some(FILTER.to_owned());
    }
    if tid != pid && has_own_files(pid, tid) {
        return Some("its threads have separate descriptor tables".to_owned());
    }
    if stat.real_time {
        return Some(REAL_TIME.to_owned());
    }
    if status.shadow_stack {
        return Some(SHADOW_STACK.to_owned());
    }
    if status.tagged {
        return Some(TAGS.to_owned());
    }
    match stat.state {
        b'T' => Some("it is stopped".to_owned()),
        b'Z' | b'X' if tid == pid && stat.is_over() => Some("it has exited".to_owned()),
        _ => None,
    }
}

/// What a process has locked of its own goes with it, if the limit that kernels begin with lets it be locked elsewhere. One that has locked
/// more than that wants all of its memory, also what it will have, to be here (`mlockall`).
fn locked(pid: i32, areas: &[Area]) -> Option<String> {
    let Ok(locked) = locked::ranges(pid) else {
        return Some("it has exited".to_owned());
    };
    let all = ranges::minus(&locked, &own_memory(areas)).is_empty()
        && ranges::total(&locked) <= LOCKED_MAX;
    (!all).then(|| "it has locked memory".to_owned())
}

/// Memory that a process can take along locked, ascending.
pub fn own_memory(areas: &[Area]) -> Vec<Range> {
    let own = |area: &&Area| {
        matches!(area.kind, Kind::Normal | Kind::Heap) && area.file.is_none() && !area.shared
    };
    let own = areas.iter().filter(own);
    ranges::sorted(own.map(|area| (area.start, area.end)).collect())
}

/// A thread that is ending has none at all.
fn has_own_files(pid: i32, tid: i32) -> bool {
    process::same_files(procfs::living(pid), tid) == Some(false)
        && procfs::stat(tid).is_ok_and(|stat| !stat.exiting)
}

/// Whoever asks may be its tracer for the moment; and so may the warden that has started him, when the process makes another.
fn is_ours(tracer: i32) -> bool {
    // A mover that has said what became of its order is there for a moment yet.
    let started = procfs::stat(tracer).is_ok_and(|stat| stat.ppid == process::pid());
    started || tracer == process::pid() || tracer == process::parent()
}

fn shared_with_kin(pid: i32) -> Option<String> {
    let kin: Vec<i32> = kin(pid).collect();
    shared_memory(pid, &kin).or_else(|| shared_descriptors(pid, kin.into_iter()))
}

/// Between `vfork` and `exec` parent and child share their memory.
fn shared_memory(pid: i32, kin: &[i32]) -> Option<String> {
    let mut kin = kin.iter().copied();
    let lives = procfs::living(pid);
    let with = kin.find(|other| process::same_memory(lives, *other) == Some(true))?;
    let of = if with == parent(pid) {
        "its parent"
    } else {
        "a child"
    };
    Some(format!("it shares memory with {of} (vfork)"))
}

/// `clone` can make a process, and not only a thread, that has the same table of descriptors. Each of them would need a number in it for
/// its channel, which the other may close or take as well.
fn shared_descriptors(pid: i32, mut others: impl Iterator<Item = i32>) -> Option<String> {
    let lives = procfs::living(pid);
    let with = others.find(|other| process::same_files(lives, *other) == Some(true))?;
    Some(format!("it shares its descriptors with process {with}"))
}

/// 0: nobody.
fn parent(pid: i32) -> i32 {
    procfs::stat(pid).map_or(0, |stat| stat.ppid)
}

/// Parent and children.
fn kin(pid: i32) -> impl Iterator<Item = i32> {
    let parent = Some(parent(pid)).filter(|parent| *parent > 0);
    let children = std::iter::once_with(move || procfs::children(pid).unwrap_or_default());
    parent.into_iter().chain(children.flatten())
}

/// The other children of the parent.
fn siblings(pid: i32) -> impl Iterator<Item = i32> {
    let all = procfs::children(parent(pid)).unwrap_or_default();
    all.into_iter().filter(move |other| *other != pid)
}

fn timers(pid: i32) -> Option<String> {
    let timers = procfs::timers(pid).unwrap_or_default();
    let counts = |timer: &procfs::Timer| timer.clock < 0 || CPU_CLOCKS.contains(&timer.clock);
    timers.iter().any(counts).then(|| CPU_TIMER.to_owned())
}

fn descriptors(pid: i32, areas: &[Area]) -> Option<String> {
    let fds = procfs::fds(pid).unwrap_or_default();
    fds.iter().find_map(|(fd, target)| {
        let native = NATIVE_ONLY
            .iter()
            .find(|(name, _)| target.starts_with(name));
        if let Some((_, why)) = native {
            return Some((*why).to_owned());
        }
        if DEVICES.iter().any(|device| target.starts_with(device)) {
            return Some(format!("a device may use its memory: {target}"));
        }
        if own_files::is_for_home(target, pid) {
            return Some(format!("it inspects its own memory: {target}"));
        }
        let maps = |area: &Area| {
            let file = area.file.as_ref().filter(|_| area.kind != Kind::Common);
            file.is_some_and(|file| file.path == *target)
        };
        if is_for_monitors(target) || is_common(target) {
            // What is common is looked at apart.
            return None;
        }
        // A descriptor may be closed while we look.
        let both = areas.iter().any(maps) && procfs::writes(pid, *fd).unwrap_or(false);
        both.then(|| format!("it maps a file that it has open for writing: {target}"))
    })
}

/// In another network its deputy could not reach other nodes. By other pids and clocks it is not known here.
fn namespaces(pid: i32) -> Option<String> {
    let others = [("net", NETWORK), ("pid", PIDS), ("time", CLOCKS)];
    let of = |pid: i32, kind: &str| procfs::namespace(pid, kind).ok();
    let differ = |kind: &str| {
        let (its, ours) = (of(pid, kind), of(process::pid(), kind));
        its.is_some() && ours.is_some() && its != ours
    };
    let other = others.into_iter().find(|(kind, _)| differ(kind));
    other.map(|(_, why)| why.to_owned())
}

/// Whether another process has, or could get, any of its nameless shared memory.
pub(crate) fn shares_common(pid: i32, areas: &[Area], filters: u32) -> bool {
    common(pid, areas, filters).is_some()
        || shared_anonymous::open_elsewhere(pid, areas, filters).is_some()
}

/// Common memory that others map. Who shares it is most often next of kin: a family of a thousand must not look at each other a million
/// times.
fn common(pid: i32, areas: &[Area], filters: u32) -> Option<String> {
    shared_anonymous::mapped_elsewhere(pid, areas, filters, || kin(pid).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::FileArea;
    use crate::image::format::areas;
    use crate::sys::trial;

    /// Not of this very process: other tests do in it what hinders a move.
    #[test]
    fn a_simple_program_could_move() {
        let mut sleep = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = sleep.id() as i32;
        // It becomes its program by and by.
        let areas = loop {
            let areas = areas::areas(pid).unwrap();
            if areas.iter().any(|area| area.kind == Kind::Vdso) {
                break areas;
            }
        };
        let (all, strict) = (why_not(pid, &areas, 100), why_not(pid, &areas, 0));
        let descriptors = shared_descriptors(pid, kin(pid).chain(siblings(pid)));
        let memory = shared_memory(pid, &kin(pid).collect::<Vec<i32>>());
        let rest = [memory, descriptors, timers(pid), namespaces(pid)];
        sleep.kill().unwrap();
        sleep.wait().unwrap();
        assert_eq!(all, None);
        assert!(strict.is_none_or(|why| why.contains("filter")));
        assert_eq!(rest, [None, None, None, None]);
    }

    /// A process with our table of descriptors; it waits.
    fn sharing_descriptors() -> i32 {
        const CLONE: u64 = 56;
        const PAUSE: u64 = 34;
        const CLONE_FILES: u64 = 0x400;
        const SIGCHLD: u64 = 17;
        let pid = trial::call(CLONE, [CLONE_FILES | SIGCHLD, 0, 0, 0, 0, 0]) as i32;
        if pid == 0 {
            loop {
                trial::call(PAUSE, [0; 6]);
            }
        }
        pid
    }

    #[test]
    fn a_shared_table_of_descriptors_is_seen_from_every_side() {
        let us = process::pid();
        let kids = [sharing_descriptors(), sharing_descriptors()];
        let with = |pid: i32, others: &mut dyn Iterator<Item = i32>| {
            shared_descriptors(pid, others).unwrap_or_default()
        };
        let child = with(kids[0], &mut kin(kids[0]));
        let sibling = with(
            kids[0],
            &mut siblings(kids[0]).filter(|pid| *pid == kids[1]),
        );
        let parent = with(us, &mut kin(us));
        for pid in kids {
            process::kill(pid, process::SIGKILL).unwrap();
            crate::sys::ptrace::wait_for(pid).unwrap();
        }
        let words = |pid: i32| format!("it shares its descriptors with process {pid}");
        assert_eq!((child, sibling), (words(us), words(kids[1])));
        assert!(kids.map(words).contains(&parent), "{parent}");
    }

    #[test]
    fn shared_areas_are_named() {
        let file = |path: &str| FileArea {
            path: path.into(),
            ..FileArea::default()
        };
        let shared = |path, prot| Area {
            shared: true,
            prot,
            file: Some(file(path)),
            ..Area::default()
        };
        assert_eq!(
            area(&shared("/a/b", 3)).as_deref(),
            Some("it shares memory: /a/b")
        );
        assert_eq!(area(&shared("/a/b", 1)), None);
        assert!(
            area(&shared("/SYSV00000000 (deleted)", 1))
                .unwrap()
                .contains("System V")
        );
        assert!(area(&shared("/dev/zero (deleted)", 3)).is_some());
        let high = Area {
            start: HIGHEST,
            end: HIGHEST + 1,
            ..Area::default()
        };
        assert!(area(&high).is_some());
    }
}
