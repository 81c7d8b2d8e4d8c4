//! Replaces a journal's committed records by one record for each page, while its host appends more.
//!
//! The host ends a point with a skip record, whose space no later record can occupy:
//!
//! ```text
//! before   | records              | skip: empty space       | skip | later records
//! after    | skip: freed records ...      | pages | skip    | skip | later records
//!          ^ start                        ^ space                  ^ end
//! ```
//!
//! Only the header at `start` decides which of the two a reader sees. So a compaction may be abandoned
//! at any time, and the stub's offsets stay valid. The file's modification time stays that of a write
//! by the host.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};

use super::damaged;
use super::records::{HEADER, PAGE, Reader, encode_whole, skip_header};
use crate::image::format::ranges::Range;

const HEADER_LEN: u64 = HEADER as u64;
const BUFFER_LEN: usize = 256 << 10;

pub(crate) struct Compaction {
    file: File,
    start: u64,
    space: Range,
}

impl Compaction {
    /// The committed records must end with a space of `len` bytes from
    /// [`Writer::reserve`](super::Writer::reserve).
    pub fn new(file: File, (start, end): Range, len: u64) -> io::Result<Compaction> {
        let header_at = (end.checked_sub(len.saturating_add(2 * HEADER_LEN)))
            .filter(|at| *at > start)
            .ok_or_else(damaged)?;
        let space = (header_at + HEADER_LEN, end - HEADER_LEN);
        let compaction = Compaction { file, start, space };
        let is_reserved = compaction.header_at(header_at)? == skip_header(len);
        is_reserved.then_some(compaction).ok_or_else(damaged)
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn start(&self) -> u64 {
        self.start
    }

    /// Calls `permit` before each change of the file, and keeps its result during the change. It must
    /// fail if another thread or process may have a [`Reader`].
    pub fn run<T>(&self, permit: impl Fn() -> io::Result<T>) -> io::Result<()> {
        let change = |change: &dyn Fn() -> io::Result<()>| {
            let (_permit, time) = (permit()?, self.file.metadata()?.modified()?);
            change().and(self.file.set_modified(time))
        };
        let write = |bytes: &[u8], offset| change(&|| self.file.write_all_at(bytes, offset));
        let free = |range| change(&|| self.free(range));
        // This fails unless the caller may set the file's time.
        change(&|| Ok(()))?;
        // This fails if the space is in use already, because the first record then leads into it.
        let old = (self.start, self.space.0 - HEADER_LEN);
        let reader = Reader::new(self.file.try_clone()?, old)?;
        // On a filesystem without holes, a compaction would only add to the journal.
        free(self.space)?;
        if let Err(error) = self.copy_pages(&reader, write) {
            return free(self.space).and(Err(error));
        }
        let first_data = self.start + HEADER_LEN;
        write(&skip_header(self.space.0 - first_data), self.start)?;
        free((first_data, self.space.0))
    }

    fn copy_pages(
        &self,
        reader: &Reader,
        write: impl Fn(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut buffer, mut offset) = (Vec::new(), self.space.0);
        let rest = |offset: u64, buffer: &[u8]| {
            let end = offset + buffer.len() as u64 + HEADER_LEN;
            self.space.1.checked_sub(end).ok_or_else(damaged)
        };
        for address in needed_pages(reader)? {
            encode_whole(address, &reader.page(address)?, &mut buffer);
            if buffer.len() >= BUFFER_LEN {
                rest(offset, &buffer)?;
                write(&buffer, offset)?;
                offset += buffer.len() as u64;
                buffer.clear();
            }
        }
        buffer.extend(skip_header(rest(offset, &buffer)?));
        write(&buffer, offset)?;
        match self.header_at(self.start)? == [0; HEADER] {
            true => Err(io::Error::other("its records have been freed meanwhile")),
            false => Ok(()),
        }
    }

    fn header_at(&self, offset: u64) -> io::Result<[u8; HEADER]> {
        let mut header = [0; HEADER];
        self.file.read_exact_at(&mut header, offset)?;
        Ok(header)
    }

    fn free(&self, (start, end): Range) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.file, flags, start, end - start)?)
    }
}

/// The pages that the last point needs, or that later records may change.
fn needed_pages(reader: &Reader) -> io::Result<impl Iterator<Item = u64>> {
    let saved = reader.point()?.saved.into_iter();
    let memory = saved.flat_map(|(start, end)| (start..end).step_by(PAGE));
    Ok(memory.chain(reader.point_pages()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::os::unix::fs::MetadataExt;
    use std::time::SystemTime;

    use super::super::{Point, Writer};
    use super::*;
    use crate::image::{Meta, Thread};
    use crate::sys::nameless;
    use crate::sys::regs::REGS;

    const ADDRESS: u64 = 1 << 20;
    const START: u64 = 1 << 30;

    /// A host, its guest's memory, and the journal.
    struct Bed {
        file: File,
        end: u64,
        writer: Writer,
        memory: Vec<u8>,
        points: usize,
    }

    impl Bed {
        fn new() -> Bed {
            Bed {
                file: nameless::create(&std::env::temp_dir()).unwrap(),
                end: START,
                writer: Writer::new().unwrap(),
                memory: Vec::from_iter((0..80 * PAGE).map(|it| (it % 251) as u8)),
                points: 0,
            }
        }

        fn saved(&self) -> Vec<Range> {
            vec![(ADDRESS, ADDRESS + self.memory.len() as u64)]
        }

        fn flush(&mut self) {
            let output = std::mem::take(&mut self.writer.output);
            self.file.write_all_at(&output, self.end).unwrap();
            self.end += output.len() as u64;
        }

        /// Before each point, some lines of each page but the first change.
        fn take_points(&mut self, count: usize) {
            for _ in 0..count {
                self.points += 1;
                for byte in self.memory[PAGE + self.points..].iter_mut().step_by(150) {
                    *byte = byte.wrapping_add(1);
                }
                let mut image = Meta::default();
                image.program.actions.resize(64, Default::default());
                image.program.threads.push(Thread {
                    regs: vec![self.points as u64; REGS],
                    ..Thread::default()
                });
                self.writer.compresses = self.points.is_multiple_of(3);
                self.writer.add_pages(ADDRESS, &self.memory);
                self.writer.add_point(Point {
                    image,
                    threads: vec![(0, None)],
                    replaced: (0, 0),
                    unchanged: Vec::new(),
                    saved: self.saved(),
                });
                self.flush();
            }
        }

        fn reserve(&mut self) -> Compaction {
            self.writer.retain(&self.saved());
            let len = self.writer.compacted_len(self.memory.len() as u64);
            self.writer.reserve(len);
            self.flush();
            self.end += len;
            self.writer.reserve(0);
            self.flush();
            let new = |len| Compaction::new(self.file.try_clone()?, (START, self.end), len);
            assert!(new(len - 1).is_err() && new(u64::MAX).is_err());
            new(len).unwrap()
        }

        fn allocated_pages(&self) -> usize {
            self.file.metadata().unwrap().blocks() as usize * 512 / PAGE
        }

        fn assert_contents(&self) {
            let reader = Reader::new(self.file.try_clone().unwrap(), (START, self.end)).unwrap();
            let threads = reader.point().unwrap().image.program.threads;
            assert_eq!(threads[0].regs[0], self.points as u64);
            for (address, page) in (ADDRESS..).step_by(PAGE).zip(self.memory.chunks(PAGE)) {
                assert!(reader.page(address).unwrap() == page, "{address:#x}");
            }
        }
    }

    #[test]
    fn later_records_apply_to_compacted_pages_and_unmapped_ones_are_freed() {
        let mut bed = Bed::new();
        let original = bed.memory.clone();
        for pages in [80, 4, 80, 80] {
            let len = bed.memory.len();
            bed.memory.extend(&original[len..]);
            bed.memory.truncate(pages * PAGE);
            bed.take_points(20);
            let compaction = bed.reserve();
            bed.take_points(1);
            compaction.run(|| Ok(())).unwrap();
            bed.assert_contents();
            assert!(bed.allocated_pages() < 2 * pages + 8, "{pages}");
        }
    }

    /// Runs `event` before the change with this number. Returns the result, and whether it has run.
    fn run_with(
        compaction: &Compaction,
        number: usize,
        event: impl Fn() -> io::Result<()>,
    ) -> (io::Result<()>, bool) {
        let count = Cell::new(0);
        let result = compaction.run(|| match count.replace(count.get() + 1) == number {
            true => event(),
            false => Ok(()),
        });
        (result, count.get() > number)
    }

    #[test]
    fn the_contents_and_the_time_are_right_between_all_changes() {
        let mut bed = Bed::new();
        bed.take_points(5);
        let compaction = bed.reserve();
        bed.file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let check = || {
            bed.assert_contents();
            assert_eq!(bed.file.metadata()?.mtime(), 0);
            Ok(())
        };
        compaction.run(check).unwrap();
        assert!(compaction.run(check).is_err());
        check().unwrap();
    }

    #[test]
    fn the_next_compaction_completes_one_that_has_failed_at_any_change() {
        for number in 0.. {
            let mut bed = Bed::new();
            bed.take_points(5);
            let full = || Err(io::ErrorKind::StorageFull.into());
            let (result, has_failed) = run_with(&bed.reserve(), number, full);
            assert_eq!(result.is_err(), has_failed);
            bed.take_points(1);
            bed.assert_contents();
            bed.reserve().run(|| Ok(())).unwrap();
            bed.assert_contents();
            assert!(bed.allocated_pages() < 90, "{number}");
            if !has_failed {
                break;
            }
        }
    }

    #[test]
    fn nothing_is_left_of_records_that_the_next_host_has_freed() {
        for number in 0.. {
            let mut bed = Bed::new();
            bed.take_points(5);
            let compaction = bed.reserve();
            let free = || compaction.free((START, bed.end));
            if !run_with(&compaction, number, free).1 {
                break;
            }
            assert!(bed.allocated_pages() < 4, "{number}");
        }
    }
}
