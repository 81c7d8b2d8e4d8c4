//! Inherited memory: private pages that processes share copy-on-write since a `fork`.
//!
//! The source finds them ([`Inherited`]) and sends them to a node once. There they stay in a
//! [`Store`], from which each guest gets them by `fork`. The store is not a consistent snapshot of
//! any process: a guest keeps only the pages whose [`Digests`] match during its own migration.

mod store;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use crate::image::format::areas;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::ranges::{self, Range};
use crate::image::transfer::compression::Squeeze;
use crate::image::transfer::deputy_pages;
use crate::image::transfer::send::{Provenance, Sender};
use crate::image::{Area, Kind};
use crate::sys::mem::ProcMem;
use crate::sys::pagemap::{PAGE, Pagemap, Want};
use crate::sys::{locked, procfs};

pub(crate) use store::Store;

const SAMPLES: u64 = 64;
/// Workers modify much the same pages in the same way as they start, so up to this many bytes of
/// the first worker's own pages are stored too. More are probably its working data.
const MAX_MODIFIED: u64 = 4 << 20;
/// Reading `smaps` is slow, and less memory gains little from huge pages.
const MIN_FOR_HUGE_PAGES: u64 = 32 << 20;

/// Chooses a store, but never decides a page's contents.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    /// The addresses and CRCs of a few pages.
    samples: Vec<(u64, u32)>,
    /// The most digests that the source accepts.
    pub(crate) max_pages: u64,
}

/// What a target needs to find or create the store for a process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The address of the vDSO, which is equal in all forks of a program.
    pub(crate) address_space: u64,
    pub(crate) bytes: u64,
    pub(crate) fingerprint: Fingerprint,
    /// The VMAs whose pages guests share with the store.
    shared: Vec<Range>,
    /// The VMAs whose pages guests copy from it: file mappings and the stack.
    copied: Vec<Range>,
    /// The ranges with `MADV_HUGEPAGE`.
    huge: Vec<Range>,
}

/// The inherited pages of a process, which may be running.
pub(crate) struct Inherited {
    pid: i32,
    pages: Vec<Range>,
    pub(crate) summary: Summary,
}

impl Inherited {
    /// `None` if they have less than `min_bytes`.
    pub(crate) fn find(pid: i32, min_bytes: u64) -> io::Result<Option<Inherited>> {
        if procfs::own_bytes(pid)? < min_bytes {
            return Ok(None);
        }
        let (map, areas) = (Pagemap::open(pid)?, areas::ascending(areas::areas(pid)?));
        let (mut private, mut summary) = (Vec::new(), Summary::default());
        for area in areas.iter().filter(|area| can_store(area)) {
            let (want, vmas) = match area.file.is_none() && can_share(area.kind, area.prot) {
                true => (Want::Contents, &mut summary.shared),
                false => (Want::Own, &mut summary.copied),
            };
            let found = map.ranges(area.start, area.end, want)?;
            if !found.is_empty() {
                ranges::push(vmas, (area.start, area.end));
                private.extend(found);
            }
        }
        let private = ranges::sorted(private);
        let inherited = map.inherited(&private)?;
        if ranges::total(&inherited) < min_bytes {
            return Ok(None);
        }
        summary.fingerprint = Fingerprint {
            samples: sample(pid, &inherited)?,
            max_pages: 2 * ranges::total(&private) / PAGE,
        };
        let pages = match ranges::total(&private) - ranges::total(&inherited) {
            ..=MAX_MODIFIED => private,
            _ => inherited,
        };
        let vdso = areas.iter().find(|area| area.kind == Kind::Vdso);
        summary.address_space = vdso.map_or(0, |area| area.start);
        summary.bytes = ranges::total(&pages);
        if summary.bytes >= MIN_FOR_HUGE_PAGES {
            summary.huge = ranges::sorted(locked::huge(pid)?);
        }
        let has_data = !summary.fingerprint.samples.is_empty();
        Ok(has_data.then_some(Inherited {
            pid,
            pages,
            summary,
        }))
    }

    /// Whether another process had about as many pages, and nearly all sampled ones are equal.
    pub(crate) fn is_like(&self, other: &Summary) -> bool {
        let (Ok(memory), mut page) = (ProcMem::open(self.pid), [0; PAGE as usize]) else {
            return false;
        };
        let samples = &other.fingerprint.samples;
        let equal = samples.iter().filter(|(address, crc)| {
            memory.read_exact(*address, &mut page).is_ok() && crc32fast::hash(&page) == *crc
        });
        self.summary.bytes.abs_diff(other.bytes) <= self.summary.bytes / 4
            && equal.count() * 8 >= samples.len() * 7
    }

    /// Sends the pages for [`Store::receive`], and returns the number of bytes sent.
    pub(crate) fn send(
        &self,
        out: &mut impl Write,
        squeeze: Option<&mut Squeeze>,
    ) -> io::Result<u64> {
        let mut sender = Sender::new(self.pid, out, squeeze);
        for (start, end) in &self.pages {
            sender.range(*start, *end, Provenance::Anonymous)?;
        }
        sender.finish()?;
        Ok(sender.bytes)
    }
}

fn can_store(area: &Area) -> bool {
    matches!(area.kind, Kind::Normal | Kind::Heap | Kind::Stack) && area.prot != 0 && !area.shared
}

/// Whether an anonymous VMA can be replaced by a part of the store's.
pub(crate) fn can_share(kind: Kind, prot: u32) -> bool {
    matches!(kind, Kind::Normal | Kind::Heap) && prot != 0
}

/// Evenly spaced pages, except for zero pages, which are never stored.
fn sample(pid: i32, pages: &[Range]) -> io::Result<Vec<(u64, u32)>> {
    // `process_vm_readv` would give the process its own copy of each page.
    let (memory, mut page) = (ProcMem::open(pid)?, [0; PAGE as usize]);
    let step = (ranges::total(pages) / PAGE / SAMPLES) as usize | 1;
    let addresses = pages.iter().copied().flat_map(deputy_pages::addresses);
    let samples = addresses.step_by(step).filter_map(|address| {
        memory.read_exact(address, &mut page).ok()?;
        (page != [0; PAGE as usize]).then(|| (address, crc32fast::hash(&page)))
    });
    Ok(samples.collect())
}

/// The digests of all pages in a store.
pub(crate) struct Digests {
    pub(crate) key: Key,
    /// Little-endian digests of consecutive pages, by the address of the first.
    pub(crate) runs: BTreeMap<u64, Vec<u8>>,
}

impl Digests {
    /// Whether the store's page at `address` equals `contents`; `None` if it has no page there.
    pub(crate) fn matches(&self, address: u64, contents: &[u8]) -> Option<bool> {
        let (start, run) = self.runs.range(..=address).next_back()?;
        let digest = run.as_chunks().0.get(((address - start) / PAGE) as usize)?;
        Some(self.key.digests(contents).next() == Some(Digest::from_le_bytes(*digest)))
    }
}
