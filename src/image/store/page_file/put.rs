//! Memory on its way into a file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};

use super::growing::Growing;
use super::{Extent, Table, bad, sums};
use crate::image::format::pages::{self, HEADER, PIECE, Piece};
use crate::image::format::ranges::{Range, sorted};
use crate::sys::mem;
use crate::sys::pagemap::PAGE;

/// An earlier file, of which this one can have what is the same.
pub struct Earlier {
    pub file: File,
    pub table: Table,
}

/// The memory of one process as it comes, in one round or several. What comes again takes the place of what was there.
#[derive(Default)]
pub struct Intake {
    pub table: Table,
    earlier: Option<Earlier>,
    /// What this round is about, and what the one before was.
    mentioned: Vec<Range>,
    before: Vec<Range>,
    /// What has come of a batch's head.
    head: Vec<u8>,
    /// Pieces whose contents are still to come.
    awaited: VecDeque<Piece>,
}

impl Intake {
    pub fn new(earlier: Option<Earlier>) -> Intake {
        Intake {
            earlier,
            ..Intake::default()
        }
    }

    /// Where the memory is sent to, so that it goes to `file`, which ends at a whole page.
    pub fn through<'m>(&'m mut self, file: &'m mut Growing) -> Inlet<'m> {
        Inlet {
            intake: self,
            file,
            kin: Vec::new(),
        }
    }

    /// From now on nothing is looked for in the earlier file, which is given.
    pub fn share_no_more(&mut self) -> Option<Earlier> {
        self.earlier.take()
    }

    /// The round that is over was the last: what it has not mentioned is void.
    pub fn end_last(&mut self) {
        self.table.limit(&self.before);
    }

    /// Takes what there is of a batch's head, which says how long it is.
    fn take_head(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut taken = bytes.len().min(HEADER.saturating_sub(self.head.len()));
        self.head.extend_from_slice(&bytes[..taken]);
        let Some(count) = self
            .head
            .first_chunk()
            .filter(|_| self.head.len() >= HEADER)
        else {
            return Ok(taken);
        };
        let all = HEADER + u32::from_le_bytes(*count) as usize * PIECE;
        let more = (bytes.len() - taken).min(all - self.head.len());
        self.head.extend_from_slice(&bytes[taken..taken + more]);
        taken += more;
        if self.head.len() == all {
            let head = std::mem::take(&mut self.head);
            match pages::read_head(&mut &head[..])? {
                Some(head) => self.expect(head.pieces),
                None => self.before = sorted(std::mem::take(&mut self.mentioned)),
            }
        }
        Ok(taken)
    }

    fn expect(&mut self, pieces: Vec<Piece>) {
        for piece in pieces {
            let (start, end) = (piece.addr, piece.addr + u64::from(piece.len));
            self.mentioned.push((start, end));
            if piece.follows() {
                self.awaited.push_back(piece);
            } else if piece.zero {
                self.table.clear(start, end);
            }
        }
    }

    fn add(
        &mut self,
        (file, kin): (&mut Growing, &[Kin<'_>]),
        addr: u64,
        bytes: &[u8],
    ) -> io::Result<()> {
        let sums = sums(bytes);
        let mut at = 0;
        while at < sums.len() {
            let from = at * PAGE as usize;
            if let Some((offset, count)) = self.table.renew(addr + from as u64, &sums[at..]) {
                at += count;
                file.write_at(offset, &bytes[from..at * PAGE as usize])?;
                continue;
            }
            let (run, is_there) = self.run(
                file.end(),
                addr + from as u64,
                (&bytes[from..], &sums[at..]),
                kin,
            );
            at += run.sums.len();
            if !is_there {
                let pages = &bytes[from..at * PAGE as usize];
                file.write_at(run.offset, pages)?;
            }
            self.table.put(run);
        }
        Ok(())
    }

    /// Where the first of these pages are to be, and whether they are there already; `end`: that of the file.
    fn run(
        &self,
        end: u64,
        addr: u64,
        (bytes, sums): (&[u8], &[u32]),
        kin: &[Kin<'_>],
    ) -> (Extent, bool) {
        let run = |offset: u64, earlier: bool, count: usize| Extent {
            addr,
            offset,
            earlier,
            sums: sums[..count].to_vec(),
        };
        let (_, mut count) = self.table.own_at(addr, sums.len());
        if let Some(kin) = kin.iter().find(|kin| addr < kin.end) {
            let border = if addr < kin.start { kin.start } else { kin.end };
            count = count.min(((border - addr) / PAGE) as usize);
            if kin.start <= addr {
                let there = addr - kin.start + kin.at;
                let read =
                    |run: &Extent, there: &mut [u8]| mem::read_exact(kin.pid, run.addr, there);
                if let Some(found) = alike(kin.table, read, there, (bytes, sums), &mut count) {
                    return (Extent { addr, ..found }, true);
                }
            }
        }
        if let Some(earlier) = &self.earlier {
            let read = |run: &Extent, there: &mut [u8]| run.read(&earlier.file, there);
            if let Some(found) = alike(&earlier.table, read, addr, (bytes, sums), &mut count) {
                let earlier = true;
                return (Extent { earlier, ..found }, true);
            }
        }
        (run(end, false, count), false)
    }
}

/// Where a table has the first of these pages, at the same address, if `read` gives the same of it; else `count` becomes how many of them it cannot have.
fn alike(
    table: &Table,
    read: impl Fn(&Extent, &mut [u8]) -> io::Result<()>,
    addr: u64,
    (bytes, sums): (&[u8], &[u32]),
    count: &mut usize,
) -> Option<Extent> {
    let found;
    (found, *count) = table.own_at(addr, *count);
    let found = found?;
    let pairs = || found.sums.iter().zip(sums);
    let alike = pairs().take_while(|(one, other)| one == other).count();
    if alike == 0 {
        *count = pairs().take_while(|(one, other)| one != other).count();
        return None;
    }
    // Equal checksums alone prove nothing.
    *count = alike;
    let found = found.part(addr, addr + alike as u64 * PAGE);
    let mut there = vec![0; alike * PAGE as usize];
    (read(&found, &mut there).is_ok() && bytes.starts_with(&there)).then_some(found)
}

/// Memory from `start` to `end` that is likely to have the same as that of another process from `at` on, which stands still and of which all is in the
/// same file already.
#[derive(Clone, Copy)]
pub struct Kin<'k> {
    pub start: u64,
    pub end: u64,
    pub pid: i32,
    pub at: u64,
    pub table: &'k Table,
}

/// An [`Intake`] and its file.
pub struct Inlet<'m> {
    intake: &'m mut Intake,
    file: &'m mut Growing,
    kin: Vec<Kin<'m>>,
}

impl<'m> Inlet<'m> {
    /// With what others have, by ascending addresses.
    pub fn beside(self, kin: Vec<Kin<'m>>) -> Self {
        Inlet { kin, ..self }
    }
}

/// Here a [`Copier`](crate::image::transfer::copier::Copier) sends the memory.
impl Write for Inlet<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let intake = &mut *self.intake;
        let Some(piece) = intake.awaited.front_mut() else {
            return intake.take_head(bytes);
        };
        let taken = bytes.len().min(piece.len as usize);
        if !(taken as u64).is_multiple_of(PAGE) {
            return Err(bad());
        }
        let addr = piece.addr;
        piece.addr += taken as u64;
        piece.len -= taken as u32;
        if piece.len == 0 {
            intake.awaited.pop_front();
        }
        intake.add((self.file, &self.kin), addr, &bytes[..taken])?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
