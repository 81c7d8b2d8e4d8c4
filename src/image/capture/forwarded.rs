//! Forwarded mappings: shared memory that stays at home while its process is remote.
//!
//! In an image, each is a shared mapping of one empty *placeholder* file. It has no contents to
//! transfer, and any access to it in a guest raises `SIGBUS`.

use std::cell::LazyCell;
use std::collections::HashSet;

use crate::image::capture::check;
use crate::image::capture::copies::{self, Access, Treatment};
use crate::image::format::areas::{ANONYMOUS, MEMORY_DIR, is_common};
use crate::image::{Area, FileArea, Kind, Thread};
use crate::sys::{abi, mem, procfs};

pub(crate) const PATH: &str = "[forwarded]";
/// The lowest file offset of a placeholder mapping. Releases that cannot forward accesses reject it,
/// and so refuse the process.
pub(crate) const OFFSET: u64 = 5 << 60;
/// The distance between the offsets of different files.
pub(crate) const FILE_SPAN: u64 = 1 << 40;
/// The kernel's limit on the length of a robust list.
const ROBUST_LIST_LIMIT: usize = 2048;

/// Where a mapping of the file with this inode number starts in the placeholder. The offset survives
/// `fork` and migration, and so records which files may be forwarded.
pub(crate) fn offset_of(inode: u64) -> u64 {
    OFFSET + inode % (1 << 20) * FILE_SPAN
}

pub(crate) fn placeholder() -> FileArea {
    FileArea {
        path: PATH.to_owned(),
        offset: OFFSET,
        ..FileArea::default()
    }
}

impl FileArea {
    pub(crate) fn is_placeholder(&self) -> bool {
        self.path == PATH
    }
}

impl Area {
    pub(crate) fn is_forwarded(&self) -> bool {
        self.file.as_ref().is_some_and(FileArea::is_placeholder)
    }

    /// Whether it was mapped with `MAP_SHARED`.
    pub(crate) fn is_shared(&self) -> bool {
        self.shared || self.kind == Kind::Common
    }
}

/// Whether a mapped file is ordinary memory, rather than an interface of a device or the kernel.
pub(crate) fn is_memory(path: &str) -> bool {
    const SPECIAL: [&str; 7] = [
        "/dev/",
        "/sys/",
        "/proc/",
        "/[aio]",
        "/anon_hugepage",
        "/dmabuf:",
        "/secretmem",
    ];
    path == ANONYMOUS
        || path.starts_with(MEMORY_DIR)
        || path.starts_with('/') && !SPECIAL.iter().any(|prefix| path.starts_with(prefix))
}

/// Marks the mappings of a process at home that cannot be copied, because others may write to
/// them or see its writes. `filters` is as for [`check::why_not`].
pub(crate) fn mark(pid: i32, areas: &mut [Area], filters: u32, fds: check::Fds) {
    let shares_common = check::shares_common(pid, areas, filters);
    let fds = LazyCell::new(|| match fds {
        check::Fds::Read => procfs::fds(pid).unwrap_or_default(),
        check::Fds::Skipped => Vec::new(),
    });
    let is_written = |file: &FileArea| {
        let mut open = fds.iter().filter(|(_, path)| *path == file.path);
        open.any(|(fd, _)| procfs::writes(pid, *fd).unwrap_or(false))
    };
    mark_files(areas, |area, file| match area.kind {
        Kind::Common => shares_common,
        _ => {
            copies::treatment(&file.path, Access::shared(area.prot.into())) == Treatment::Forward
                || is_written(file)
        }
    });
}

/// Marks all mappings of each file of which `selects` accepts a shared one. Files with a private
/// or executable mapping are skipped: the guest would need a copy too.
pub(crate) fn mark_files(areas: &mut [Area], selects: impl Fn(&Area, &FileArea) -> bool) {
    let id = |file: &FileArea| (file.dev, file.inode, is_common(&file.path));
    let (mut selected, mut copied) = (HashSet::new(), HashSet::new());
    for area in areas.iter() {
        let Some(file) = &area.file else { continue };
        if !area.is_shared() || u64::from(area.prot) & abi::PROT_EXEC != 0 {
            copied.insert(id(file));
        } else if is_memory(&file.path) && selects(area, file) {
            selected.insert(id(file));
        }
    }
    selected.retain(|file| !copied.contains(file));
    for area in areas {
        if let Some(file) = area.file.as_mut().filter(|it| selected.contains(&id(it))) {
            *file = FileArea {
                offset: offset_of(file.inode),
                ..placeholder()
            };
            (area.kind, area.shared) = (Kind::Normal, true);
        }
    }
}

/// Why a stopped thread cannot leave home: its kernel needs access to forwarded memory.
pub(crate) fn obstacle(thread: &Thread, areas: &[Area]) -> Option<&'static str> {
    let is_forwarded = |address: u64| {
        let area = areas.get(areas.partition_point(|area| area.end <= address));
        area.is_some_and(|area| area.start <= address && area.is_forwarded())
    };
    let stack = thread.regs[crate::sys::regs::index::RSP];
    let state = [stack, thread.altstack.0, thread.rseq.0, thread.clear_tid];
    if state.into_iter().any(is_forwarded) {
        return Some("it has a stack or thread state in shared memory");
    }
    has_robust_mutex(thread.tid, thread.robust.0, is_forwarded)
        .then_some("it holds a robust mutex in shared memory")
}

/// Whether a thread holds or is acquiring a robust mutex at a matching address. Only the home
/// kernel could release a forwarded one when the thread dies, and it does not have the list.
pub(crate) fn has_robust_mutex(tid: i32, head: u64, matches: impl Fn(u64) -> bool) -> bool {
    const OP_PENDING: u64 = 16;
    let follow = |address: &u64| {
        let word = mem::read_vec(tid, *address, 8).ok()?;
        // The lowest bit marks priority inheritance.
        Some(mem::word64(&word, 0) & !1).filter(|entry| *entry != head)
    };
    std::iter::successors(follow(&head), follow)
        .take(ROBUST_LIST_LIMIT)
        .chain(follow(&head.wrapping_add(OP_PENDING)))
        .any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_forwarded_in_all_its_mappings_or_none() {
        let area = |(path, inode, shared, prot): (&str, u64, bool, u32)| Area {
            shared,
            prot,
            file: Some(FileArea {
                path: path.into(),
                inode,
                ..FileArea::default()
            }),
            ..Area::default()
        };
        let cases = [
            (("/db", 1, true, 3), true),
            (("/db", 1, true, 1), true),
            (("/dev/shm/array", 2, true, 1), false),
            (("/also-private", 3, true, 3), false),
            (("/also-private", 3, false, 1), false),
            (("/code", 4, true, 7), false),
            (("/dev/fb0", 5, true, 3), false),
            (("/[aio] (deleted)", 6, true, 3), false),
            (("/SYSV00000000 (deleted)", 0, true, 1), true),
        ];
        let mut areas = cases.map(|(mapping, _)| area(mapping));
        mark(0, &mut areas, 0, check::Fds::Read);
        assert_eq!(areas.map(|it| it.is_forwarded()), cases.map(|it| it.1));
    }
}
