//! Keeps a task log valid when home discards its copy of the worker's memory. A new point would do that
//! too, but the worker may have rewritten far too much by then.

use std::io;

use crate::guest::mm::Memory;
use crate::guest::recovery::{Protection, journal};
use crate::guest::task::Current;
use crate::image::format::ranges::total;
use crate::image::store::home_copy::{END, HomeCopy, PAGES, START};
use crate::migrate::deputy::journal::Records;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::POINTS;
use crate::wire::channel::{INLINE_IN, PARKING};
use crate::wire::warden::JournalMayGrow;

/// The free space at home is checked before each piece.
const PIECE: u64 = 16 << 20;

pub(super) fn free(current: &mut Current) -> io::Result<()> {
    match current.journal() {
        Some(fd) => journal::free(current, fd, (START, END)),
        None => Ok(()),
    }
}

/// Returns false if the journal cannot take the copy.
fn store(current: &mut Current, journal: Fd, copy: &HomeCopy) -> io::Result<bool> {
    let record = copy.encode();
    if total(&copy.ranges) > END - PAGES || record.len() as u64 > PARKING - INLINE_IN {
        return Ok(false);
    }
    let mut unchecked = PIECE;
    for ((first, end), offset) in copy.extents() {
        for start in (first..end).step_by(PIECE as usize) {
            let pages = Records::AtHome((start, end.min(start + PIECE)));
            unchecked += pages.len();
            let deputy = current.deputy();
            if unchecked > PIECE {
                if deputy.call_warden(JournalMayGrow(journal))? == Ok(false) {
                    return Ok(false);
                }
                unchecked = pages.len();
            }
            if (deputy.append(Fd(0), pages, offset + (start - first), None)?).is_err() {
                return Ok(false);
            }
        }
    }
    Ok(current.deputy().write_journal(&record, START)?.is_ok())
}

impl Protection {
    /// Makes the last point independent of the deputy's pages. Returns false if that is impossible.
    pub fn complete_last_point(&mut self, current: &mut Current, mm: &Memory) -> io::Result<bool> {
        let log = &mut self.task_log;
        let Some(journal) = current.journal() else {
            return Ok(false);
        };
        if !current.needs_home_copy() {
            return Ok(true);
        } else if !log.recording.is_supported(current)? {
            return Ok(false);
        }
        let address = current.stub() + POINTS;
        let copy = HomeCopy {
            points: word64(&current.deputy().read_memory(address, 8)?, 0),
            ranges: mm.needed_home_copy(current),
        };
        log.may_have_home_copy = true;
        let is_stored = store(current, journal, &copy)?;
        if is_stored {
            log::debug!(target: "mos::recovery", "process {}: home copy of {} bytes", current.home_pid(), total(&copy.ranges));
            current.on_home_copy_saved();
        }
        Ok(is_stored)
    }
}
