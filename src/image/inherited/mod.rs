//! Inherited memory: anonymous pages that processes share copy-on-write since a `fork`.
//!
//! The source finds them ([`Inherited`]) and sends them to a node once. There they stay in a
//! [`Store`], from which each guest gets them by `fork`. The store is not a consistent snapshot of
//! any process: a guest keeps only the pages whose [`Digests`] match during its own migration.

mod adopt;
mod store;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use crate::image::copier::is_anonymous;
use crate::image::digest::{Digest, Key};
use crate::image::ranges::{self, Range};
use crate::image::send::{Provenance, Sender};
use crate::image::squeeze::Squeeze;
use crate::image::{Area, Kind, areas};
use crate::sys::mem::ProcMem;
use crate::sys::pagemap::{PAGE, Pagemap, Want};
use crate::sys::{locked, procfs};

pub(crate) use store::Store;

const SAMPLES: u64 = 64;

/// Addresses and CRCs of a few pages. They choose a store, but never decide a page's contents.
pub(crate) type Samples = Vec<(u64, u32)>;

/// What a target needs to find or create the store for a process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The address of the vDSO, which is equal in all forks of a program.
    pub(crate) address_space: u64,
    pub(crate) bytes: u64,
    pub(crate) samples: Samples,
    /// The VMAs that have inherited pages.
    vmas: Vec<Range>,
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
        let (mut pages, mut vmas) = (Vec::new(), Vec::new());
        let is_eligible = |area: &&Area| is_anonymous(area) && can_share(area.kind, area.prot);
        for area in areas.iter().filter(is_eligible) {
            let found = map.inherited(&map.ranges(area.start, area.end, Want::Contents)?)?;
            if !found.is_empty() {
                ranges::push(&mut vmas, (area.start, area.end));
                pages.extend(found);
            }
        }
        let bytes = ranges::total(&pages);
        if bytes < min_bytes {
            return Ok(None);
        }
        let vdso = areas.iter().find(|area| area.kind == Kind::Vdso);
        let summary = Summary {
            address_space: vdso.map_or(0, |area| area.start),
            bytes,
            samples: sample(pid, &pages)?,
            vmas,
            huge: ranges::sorted(locked::huge(pid)?),
        };
        Ok((!summary.samples.is_empty()).then_some(Inherited {
            pid,
            pages,
            summary,
        }))
    }

    /// Sends the pages for [`Store::receive`], and returns the number of bytes sent.
    pub(super) fn send(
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

fn can_share(kind: Kind, prot: u32) -> bool {
    matches!(kind, Kind::Normal | Kind::Heap) && prot != 0
}

fn addresses(pages: &[Range]) -> impl Iterator<Item = u64> {
    pages
        .iter()
        .flat_map(|(start, end)| (*start..*end).step_by(PAGE as usize))
}

/// Evenly spaced pages, except for zero pages, which are never stored.
fn sample(pid: i32, pages: &[Range]) -> io::Result<Samples> {
    // `process_vm_readv` would give the process its own copy of each page.
    let (memory, mut page) = (ProcMem::open(pid)?, [0; PAGE as usize]);
    let step = (ranges::total(pages) / PAGE / SAMPLES) as usize | 1;
    let samples = addresses(pages).step_by(step).filter_map(|address| {
        memory.read_exact(address, &mut page).ok()?;
        (page != [0; PAGE as usize]).then(|| (address, crc32fast::hash(&page)))
    });
    Ok(samples.collect())
}

/// The digests of all pages that a new guest has from a store. Its other memory is zero.
pub(crate) struct Digests {
    pub(crate) key: Key,
    /// Little-endian digests of consecutive pages, by the address of the first.
    pub(crate) runs: BTreeMap<u64, Vec<u8>>,
}

impl Digests {
    /// Whether the guest's page at `address` equals `contents`; `None` if it has no page there.
    pub(super) fn matches(&self, address: u64, contents: &[u8]) -> Option<bool> {
        let (start, run) = self.runs.range(..=address).next_back()?;
        let digest = run.as_chunks().0.get(((address - start) / PAGE) as usize)?;
        Some(self.key.digests(contents).next() == Some(Digest::from_le_bytes(*digest)))
    }
}
