//! A file that grows at its end, and is changed before. A thread of its own writes it, and what comes waits in memory for that: a process that stands
//! still, or changes its memory again meanwhile, is read as fast as it can be.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use crate::sys::pagemap::PAGE;
use crate::sys::reflink;

/// Bytes that are handed over at once.
const CHUNK: usize = 1 << 20;
/// Chunks that there are if nobody says more.
const ROOM: usize = 16;

/// Such a file.
pub struct Growing {
    file: File,
    end: u64,
    chunk: Chunk,
    queue: Arc<Queue>,
    writer: Option<JoinHandle<()>>,
}

/// Bytes one behind the other, and the offset in the file and length of each part of them, as they came.
#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    parts: Vec<(u64, usize)>,
}

impl Chunk {
    /// One for which the kernel has found the memory.
    fn new() -> Chunk {
        let mut bytes = vec![1; CHUNK];
        bytes.clear();
        let parts = Vec::new();
        Chunk { bytes, parts }
    }

    /// Takes what there is room for.
    fn add(&mut self, offset: u64, bytes: &[u8]) -> usize {
        let taken = bytes.len().min(CHUNK - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..taken]);
        match self.parts.last_mut() {
            Some((at, len)) if *at + *len as u64 == offset => *len += taken,
            _ => self.parts.push((offset, taken)),
        }
        taken
    }

    fn write(&mut self, file: &File) -> io::Result<()> {
        let mut bytes = &self.bytes[..];
        for (offset, len) in self.parts.drain(..) {
            let part;
            (part, bytes) = bytes.split_at(len);
            file.write_all_at(part, offset)?;
        }
        self.bytes.clear();
        Ok(())
    }
}

/// What waits for the writer.
#[derive(Default)]
struct Queue {
    kept: Mutex<Kept>,
    changed: Condvar,
}

#[derive(Default)]
struct Kept {
    full: VecDeque<Chunk>,
    /// Chunks that have been written, of which so many are of use.
    empty: Vec<Chunk>,
    spare: usize,
    /// How many there are, and may be.
    chunks: usize,
    room: usize,
    /// The writer has one.
    writes: bool,
    ends: bool,
    failed: Option<io::Error>,
}

impl Kept {
    /// Once it has failed, all that follows does.
    fn result(&self) -> io::Result<()> {
        let again = |error: &io::Error| match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => error.kind().into(),
        };
        self.failed.as_ref().map(again).map_or(Ok(()), Err)
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until something holds no longer.
    fn wait_while(&self, holds: impl Fn(&Kept) -> bool) -> MutexGuard<'_, Kept> {
        let waited = self
            .changed
            .wait_while(self.lock(), |kept| holds(kept) && kept.failed.is_none());
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes what comes until nothing does any more.
    fn serve(&self, file: &File) {
        loop {
            let mut kept = self.wait_while(|kept| kept.full.is_empty() && !kept.ends);
            let next = kept.full.pop_front();
            let Some(mut chunk) = next.filter(|_| !kept.ends && kept.failed.is_none()) else {
                return;
            };
            kept.writes = true;
            drop(kept);
            let written = chunk.write(file);
            let mut kept = self.lock();
            kept.writes = false;
            kept.failed = written.err();
            match kept.empty.len() < kept.spare {
                true => kept.empty.push(chunk),
                false => kept.chunks -= 1,
            }
            drop(kept);
            self.changed.notify_all();
        }
    }
}

impl Growing {
    /// An empty one.
    ///
    /// # Errors
    ///
    /// When there can be no thread for it.
    pub fn new(file: &File) -> io::Result<Growing> {
        let queue = Arc::new(Queue::default());
        (queue.lock().room, queue.lock().spare) = (ROOM, ROOM);
        let (ours, theirs) = (Arc::clone(&queue), file.try_clone()?);
        let writer = std::thread::Builder::new().name("writer".to_owned());
        Ok(Growing {
            file: file.try_clone()?,
            end: 0,
            chunk: Chunk::default(),
            queue,
            writer: Some(writer.spawn(move || ours.serve(&theirs))?),
        })
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    /// From now on, so many bytes may wait in memory. `soon`: as many are about to come, for which the kernel is to find the memory now.
    pub fn hold(&mut self, room: usize, soon: usize) {
        let mut kept = self.queue.lock();
        kept.room = kept.room.max(room / CHUNK);
        kept.spare = ROOM.max(soon.div_ceil(CHUNK));
        while kept.empty.len() * CHUNK < soon && kept.chunks < kept.room {
            kept.chunks += 1;
            drop(kept);
            let chunk = Chunk::new();
            kept = self.queue.lock();
            kept.empty.push(chunk);
        }
    }

    /// Waits until all is in the file.
    pub fn settle(&mut self) -> io::Result<()> {
        self.hand_over();
        let kept = self
            .queue
            .wait_while(|kept| kept.writes || !kept.full.is_empty());
        kept.result()
    }

    /// Has the writer take what has come.
    fn hand_over(&mut self) {
        let chunk = std::mem::take(&mut self.chunk);
        if chunk.bytes.capacity() > 0 {
            self.queue.lock().full.push_back(chunk);
            self.queue.changed.notify_all();
        }
    }

    /// Another chunk, as soon as there is one.
    fn next(&mut self) -> io::Result<()> {
        self.hand_over();
        let none = |kept: &Kept| kept.empty.is_empty() && kept.chunks >= kept.room;
        let mut kept = self.queue.wait_while(none);
        kept.result()?;
        self.chunk = match kept.empty.pop() {
            Some(chunk) => chunk,
            None => {
                kept.chunks += 1;
                drop(kept);
                Chunk::new()
            }
        };
        Ok(())
    }

    /// Writes there or, if it is the end, adds.
    pub fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            if self.chunk.bytes.len() == self.chunk.bytes.capacity() {
                self.next()?;
            }
            done += self.chunk.add(offset + done as u64, &bytes[done..]);
        }
        self.end = self.end.max(offset + bytes.len() as u64);
        Ok(())
    }

    /// Has it end at a whole page.
    pub fn align(&mut self) -> io::Result<()> {
        let wanted = self.end.next_multiple_of(PAGE) - self.end;
        self.write_all(&[0; PAGE as usize][..wanted as usize])
    }

    /// Adds a part of another file, which both have from then on. It ends at a whole page.
    ///
    /// # Errors
    ///
    /// Where the file system cannot do that.
    pub fn share(&mut self, other: &File, (offset, len): (u64, u64)) -> io::Result<u64> {
        self.settle()?;
        let at = self.end;
        reflink::share((other, offset), (&self.file, at), len)?;
        self.end += len;
        Ok(at)
    }
}

impl Write for Growing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(self.end, bytes)?;
        Ok(bytes.len())
    }

    /// What is written is in the file only when that is settled.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Growing {
    fn drop(&mut self) {
        self.queue.lock().ends = true;
        self.queue.changed.notify_all();
        // It has told of all that went wrong.
        let _ = self.writer.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi::EBADF;
    use crate::sys::unix::memfd;

    #[test]
    fn what_came_last_is_there_however_much_waited() {
        let file = memfd(c"growing").unwrap();
        let mut growing = Growing::new(&file).unwrap();
        let part = |value: u8| vec![value; CHUNK / 3];
        for value in 0..=255 {
            growing.write_all(&part(value)).unwrap();
            growing.write_at(5, &[value, 7]).unwrap();
        }
        growing.settle().unwrap();
        assert_eq!(growing.end(), 256 * (CHUNK as u64 / 3));
        let mut read = vec![0; growing.end() as usize];
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(read[..8], [0, 0, 0, 0, 0, 255, 7, 0]);
        let parts = read.chunks(CHUNK / 3).skip(1);
        assert!(
            parts
                .zip(1..=255)
                .all(|(found, value)| found == part(value))
        );
    }

    #[test]
    fn an_error_is_told_of_and_stays() {
        let file = File::open("/dev/null").unwrap();
        let mut growing = Growing::new(&file).unwrap();
        let part = vec![1; CHUNK];
        let written = (0..2 * ROOM).try_for_each(|_| growing.write_all(&part));
        for result in [written, growing.settle(), growing.settle()] {
            assert_eq!(result.unwrap_err().raw_os_error(), Some(EBADF));
        }
    }
}
