//! Which pages of a process are there.

mod inherited;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::thread::{self, ScopedJoinHandle};

use super::affinity::allowed;
use super::errno::check;
use super::looks::Looking;
use super::procfs::living;
use super::{abi, advice};

pub use super::abi::PAGE;
pub(crate) use inherited::{MIN_INHERITED, estimate_inherited};

/// Which pages are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// All that have contents: in memory or swapped out, other than the shared page of zeros.
    Contents,
    /// Of those, only the process's own: not those of a mapped file.
    Own,
    /// All that are there, also where the shared page of zeros is.
    Any,
}

/// `struct pm_scan_arg`.
#[repr(C)]
struct ScanArg {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    vec: u64,
    vec_len: u64,
    max_pages: u64,
    category_inverted: u64,
    category_mask: u64,
    category_anyof_mask: u64,
    return_mask: u64,
}

/// Pages are looked for whose categories, those of `inverted` turned round, are all of `all` and one of `any`.
#[derive(Clone, Copy)]
struct Kind {
    inverted: u64,
    all: u64,
    any: u64,
}

/// Addresses (start, end) of pages, ascending and merged.
pub type Ranges = Vec<(u64, u64)>;

/// `struct page_region`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Region {
    start: u64,
    end: u64,
    categories: u64,
}

const PAGEMAP_SCAN: u64 = 0xc060_6610;
const PROTECT_MATCHING: u64 = 1 << 0;
const CHECK_WATCHED: u64 = 1 << 1;
const IS_WATCHED: u64 = 1 << 0;
const IS_WRITTEN: u64 = 1 << 1;
const IS_FILE: u64 = 1 << 2;
const IS_PRESENT: u64 = 1 << 3;
const IS_SWAPPED: u64 = 1 << 4;
const IS_PFNZERO: u64 = 1 << 5;
const IS_HUGE: u64 = 1 << 6;
const IS_GUARD: u64 = 1 << 8;
/// Memory is looked at by several threads if each has so many bytes.
const SHARE: u64 = 512 << 20;
/// Regions of one scan. The kernel allocates and clears a buffer for them each time.
const REGIONS: usize = 128;

/// Bits of a word of `/proc/PID/pagemap`.
const MAP_PRESENT: u64 = 1 << 63;
const MAP_SWAPPED: u64 = 1 << 62;
const MAP_FILE: u64 = 1 << 61;
const MAP_EXCLUSIVE: u64 = 1 << 56;

/// `/proc/PID/pagemap`, open; and of which process.
pub struct Pagemap(File, i32);

/// Whether the kernel has the request at all: it has no argument to read here.
pub fn finds_changes() -> bool {
    File::open("/proc/self/pagemap").is_ok_and(|file| {
        // SAFETY: the kernel reads the argument from a null pointer, and fails.
        let tried = unsafe { libc::ioctl(file.as_raw_fd(), PAGEMAP_SCAN, std::ptr::null::<u8>()) };
        let tried = check(i64::from(tried));
        tried.is_err_and(|error| error.raw_os_error() == Some(libc::EFAULT))
    })
}

impl Pagemap {
    pub fn open(pid: i32) -> io::Result<Pagemap> {
        let living = living(pid);
        let map = File::open(format!("/proc/{living}/pagemap"))?;
        Ok(Pagemap(map, living))
    }

    /// Whether any page between two addresses is the same as another process's since a fork.
    pub fn has_inherited(&self, start: u64, end: u64) -> io::Result<bool> {
        let mut words = vec![[0; 8]; (end.div_ceil(PAGE) - start / PAGE) as usize];
        self.0
            .read_exact_at(words.as_flattened_mut(), start / PAGE * 8)?;
        let kind =
            |word: &[u8; 8]| u64::from_le_bytes(*word) & (MAP_PRESENT | MAP_FILE | MAP_EXCLUSIVE);
        Ok(words.iter().any(|word| kind(word) == MAP_PRESENT))
    }

    /// Ranges (start, end) of wanted pages between two addresses, ascending and merged. Where nothing is mapped, there may seem to be
    /// contents.
    pub fn ranges(&self, start: u64, end: u64, want: Want) -> io::Result<Vec<(u64, u64)>> {
        match self.scan(start, end, want) {
            // Kernels before 6.7 do not know the request.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTTY | libc::EINVAL)) => {
                self.read(start, end, want)
            }
            result => result,
        }
    }

    /// What [`Pagemap::take_written`] gives, and the pages that have contents, by one look; it is not noted that anybody has looked. As a
    /// process stands still for it, all processors look at much memory.
    pub fn written_and_present(
        &self,
        start: u64,
        end: u64,
    ) -> io::Result<Option<(Ranges, Ranges)>> {
        let lookers = match (end - start) / SHARE {
            ..=1 => 1,
            shares => shares.min(allowed().map_or(1, |cpus| cpus.len() as u64)),
        };
        if lookers == 1 {
            return self.written_and_present_in(start, end);
        }
        let share = ((end - start) / lookers).next_multiple_of(PAGE);
        let looks = thread::scope(|scope| {
            let look = |from: u64| {
                let to = end.min(from + share);
                let scan = move || self.written_and_present_in(from, to);
                // At a limit on processes, this thread does the work.
                (thread::Builder::new().spawn_scoped(scope, scan)).map_err(|_| scan())
            };
            let looks: Vec<_> = (start..end).step_by(share as usize).map(look).collect();
            looks
                .into_iter()
                .map(|look| look.map_or_else(Ok, ScopedJoinHandle::join))
                .collect::<Vec<_>>()
        });
        let (mut written, mut present) = (Vec::new(), Vec::new());
        for look in looks {
            let Some(found) = look.map_err(|_| io::Error::other("page table scan failed"))?? else {
                return Ok(None);
            };
            for (all, found) in [(&mut written, found.0), (&mut present, found.1)] {
                found.into_iter().for_each(|(from, to)| push(all, from, to));
            }
        }
        Ok(Some((written, present)))
    }

    fn written_and_present_in(&self, start: u64, end: u64) -> io::Result<Option<(Ranges, Ranges)>> {
        let kind = Kind {
            inverted: IS_PRESENT,
            all: 0,
            any: IS_PRESENT | IS_WRITTEN | IS_PFNZERO,
        };
        let returned = IS_PRESENT | IS_SWAPPED | IS_WRITTEN | IS_PFNZERO;
        let (mut written, mut empty) = (Vec::new(), Vec::new());
        let looked = self.each_region((start, end), kind, (returned, CHECK_WATCHED), |region| {
            let is = |what: u64| region.categories & what != 0;
            if !is(IS_PRESENT | IS_SWAPPED) || is(IS_PFNZERO) {
                push(&mut empty, region.start, region.end);
            } else if is(IS_WRITTEN) {
                push(&mut written, region.start, region.end);
            }
        });
        match looked {
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(None),
            result => result.map(|()| Some((written, between(&empty, start, end)))),
        }
    }

    /// Pages with contents between two addresses of watched memory that were written since this was last asked; from now on they
    /// count as not written. `None`: not all of it is watched (see [`WriteWatch`](super::writes::WriteWatch)).
    pub fn take_written(&self, start: u64, end: u64) -> io::Result<Option<Vec<(u64, u64)>>> {
        let _looking = Looking::begin();
        let flags = PROTECT_MATCHING | CHECK_WATCHED;
        match self.scan_for(start, end, (IS_WRITTEN, IS_PFNZERO), flags) {
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(None),
            result => result.map(Some),
        }
    }

    /// The private pages of file mappings, and those of them that may have been written since
    /// [`Pagemap::protect_own`].
    pub(crate) fn own_and_changed(&self, start: u64, end: u64) -> io::Result<(Ranges, Ranges)> {
        let kind = Kind {
            inverted: IS_FILE | IS_PFNZERO,
            all: IS_FILE | IS_PFNZERO,
            any: IS_PRESENT | IS_SWAPPED,
        };
        let (mut own, mut changed) = (Vec::new(), Vec::new());
        let returned = IS_WATCHED | IS_PRESENT | IS_WRITTEN;
        self.each_region((start, end), kind, (returned, 0), |region| {
            push(&mut own, region.start, region.end);
            if region.categories != IS_WATCHED | IS_PRESENT {
                push(&mut changed, region.start, region.end);
            }
        })?;
        Ok((own, changed))
    }

    /// Makes the private pages of watched file mappings count as not written. Skips other mappings.
    pub(crate) fn protect_own(&self, start: u64, end: u64) -> io::Result<()> {
        let (_looking, kind) = (
            Looking::begin(),
            (IS_WRITTEN | IS_PRESENT, IS_FILE | IS_PFNZERO),
        );
        self.scan_for(start, end, kind, PROTECT_MATCHING).map(drop)
    }

    /// Whether the area that a page is in is watched, or there is none.
    pub fn is_watched(&self, page: u64) -> io::Result<bool> {
        match self.scan_for(page, page + PAGE, (IS_WRITTEN, 0), CHECK_WATCHED) {
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Whether there is a huge page between two addresses.
    pub fn has_huge(&self, start: u64, end: u64) -> io::Result<bool> {
        Ok(!self.scan_for(start, end, (IS_HUGE, 0), 0)?.is_empty())
    }

    /// Pages between two addresses that are guarded (`MADV_GUARD_INSTALL`).
    pub fn guards(&self, start: u64, end: u64) -> io::Result<Ranges> {
        match self.scan_for(start, end, (IS_GUARD, 0), 0) {
            // Kernels before 6.16 do not tell, and those before 6.13 have none.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTTY | libc::EINVAL)) => {
                match advice::is_known(abi::MADV_GUARD_INSTALL) {
                    true => self.closed(start, end),
                    false => Ok(Vec::new()),
                }
            }
            result => result,
        }
    }

    /// Pages that seem to be swapped out, but which nobody can read.
    fn closed(&self, start: u64, end: u64) -> io::Result<Ranges> {
        let memory = File::open(format!("/proc/{}/mem", self.1))?;
        let mut found = Vec::new();
        for (from, to) in self.scan_for(start, end, (IS_SWAPPED, 0), 0)? {
            for page in (from..to).step_by(PAGE as usize) {
                if memory.read_exact_at(&mut [0], page).is_err() {
                    push(&mut found, page, page + PAGE);
                }
            }
        }
        Ok(found)
    }

    fn scan(&self, start: u64, end: u64, want: Want) -> io::Result<Vec<(u64, u64)>> {
        match want {
            // The kernel takes its time for each page that it names, and most have contents.
            Want::Contents => Ok(between(&self.scan_empty(start, end)?, start, end)),
            Want::Own => self.scan_for(start, end, (0, IS_PFNZERO | IS_FILE), 0),
            Want::Any => self.scan_for(start, end, (0, 0), 0),
        }
    }

    /// Pages of mapped memory that have no contents: neither swapped out nor in memory, or there the page of zeros.
    fn scan_empty(&self, start: u64, end: u64) -> io::Result<Vec<(u64, u64)>> {
        let kind = Kind {
            inverted: IS_PRESENT | IS_SWAPPED,
            all: IS_SWAPPED,
            any: IS_PRESENT | IS_PFNZERO,
        };
        self.scan_kind(start, end, kind, 0)
    }

    /// Pages in memory or swapped out that are all of `with` and nothing of `without`.
    fn scan_for(
        &self,
        start: u64,
        end: u64,
        (with, without): (u64, u64),
        flags: u64,
    ) -> io::Result<Vec<(u64, u64)>> {
        let kind = Kind {
            inverted: without,
            all: with | without,
            any: IS_PRESENT | IS_SWAPPED,
        };
        self.scan_kind(start, end, kind, flags)
    }

    fn scan_kind(
        &self,
        start: u64,
        end: u64,
        kind: Kind,
        flags: u64,
    ) -> io::Result<Vec<(u64, u64)>> {
        let mut found = Vec::new();
        // What is returned is of no interest, and the same of all.
        let returned = kind.all & !kind.inverted;
        self.each_region((start, end), kind, (returned, flags), |region| {
            push(&mut found, region.start, region.end);
        })?;
        Ok(found)
    }

    /// Gives every region of pages of a kind, ascending, with those of the `returned` categories that it has.
    fn each_region(
        &self,
        (start, end): (u64, u64),
        kind: Kind,
        (returned, flags): (u64, u64),
        mut give: impl FnMut(&Region),
    ) -> io::Result<()> {
        let mut regions = [Region::default(); REGIONS];
        let mut at = start;
        while at < end {
            let mut arg = ScanArg {
                size: size_of::<ScanArg>() as u64,
                flags,
                start: at,
                end,
                walk_end: 0,
                vec: regions.as_mut_ptr() as u64,
                vec_len: REGIONS as u64,
                max_pages: 0,
                category_inverted: kind.inverted,
                category_mask: kind.all,
                category_anyof_mask: kind.any,
                return_mask: returned,
            };
            // SAFETY: the request reads and writes one `ScanArg`, and writes at most `vec_len` regions to `vec`.
            let result = unsafe { libc::ioctl(self.0.as_raw_fd(), PAGEMAP_SCAN, &raw mut arg) };
            let count = check(i64::from(result))? as usize;
            regions.iter().take(count).for_each(&mut give);
            if arg.walk_end <= at {
                break;
            }
            at = arg.walk_end;
        }
        Ok(())
    }

    fn read(&self, start: u64, end: u64, want: Want) -> io::Result<Vec<(u64, u64)>> {
        let mut words = [0u8; 8192];
        let mut found = Vec::new();
        let mut at = start;
        while at < end {
            let pages = ((end - at) / PAGE).min(words.len() as u64 / 8) as usize;
            if pages == 0 {
                break;
            }
            self.0
                .read_exact_at(&mut words[..pages * 8], at / PAGE * 8)?;
            for word in words[..pages * 8].as_chunks::<8>().0 {
                let word = u64::from_le_bytes(*word);
                let there = word & (MAP_PRESENT | MAP_SWAPPED) != 0;
                if there && (want != Want::Own || word & MAP_FILE == 0) {
                    push(&mut found, at, at + PAGE);
                }
                at += PAGE;
            }
        }
        Ok(found)
    }
}

/// What of the addresses from `start` to `end` is in none of these ranges, which are sorted.
fn between(ranges: &[(u64, u64)], start: u64, end: u64) -> Vec<(u64, u64)> {
    let ends = ranges.iter().map(|range| range.1);
    let starts = ranges.iter().map(|range| range.0);
    [start]
        .into_iter()
        .chain(ends)
        .zip(starts.chain([end]))
        .filter(|(from, to)| from < to)
        .collect()
}

fn push(found: &mut Vec<(u64, u64)>, start: u64, end: u64) {
    match found.last_mut() {
        Some(last) if last.1 == start => last.1 = end,
        _ => found.push((start, end)),
    }
}

/// Pages of a process that have contents between two addresses.
pub fn present(pid: i32, start: u64, end: u64) -> io::Result<Vec<(u64, u64)>> {
    Pagemap::open(pid)?.ranges(start, end, Want::Contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn touched_pages_are_found() {
        const LEN: usize = 64 * PAGE as usize;
        let (prot, flags) = (
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
        );
        // SAFETY: a new mapping wherever the kernel likes.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), LEN, prot, flags, -1, 0) } as u64;
        let pid = std::process::id() as i32;
        for page in [3, 4, 9] {
            crate::sys::mem::write_all(pid, base + page * PAGE, &[7]).unwrap();
        }
        // Read only: the page of zeros has no contents.
        crate::sys::mem::read_exact(pid, base + 20 * PAGE, &mut [0]).unwrap();
        let range = |from, to| (base + from * PAGE, base + to * PAGE);
        let map = Pagemap::open(pid).unwrap();
        let (start, end) = range(1, 40);
        let wanted = [range(3, 5), range(9, 10)];
        assert_eq!(map.ranges(start, end, Want::Contents).unwrap(), wanted);
        let (from, to) = range(4, 9);
        assert_eq!(map.ranges(from, to, Want::Contents).unwrap(), [range(4, 5)]);
        assert_eq!(map.ranges(start, end, Want::Own).unwrap(), wanted);
        let any = [wanted[0], wanted[1], range(20, 21)];
        assert_eq!(map.ranges(start, end, Want::Any).unwrap(), any);
        let slow = map.read(start, end, Want::Own).unwrap();
        assert!(wanted.iter().all(|range| slow.contains(range)));
        // SAFETY: nothing refers to the mapping.
        unsafe { libc::munmap(base as *mut _, LEN) };
    }
}
