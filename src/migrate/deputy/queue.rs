//! The syscalls that a deputy has yet to make, in the program's order. No I/O.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::listed::{Given, ListedCall};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::stub::file_state::FileState;
use crate::sys::stub::stage::list::{END, RECORD_HEADER, REQUIRED, RETRIED};
use crate::wire::channel::LISTED_LEN;

/// How long the queue waits for a request: usually, if another process may be waiting, and with writes.
const DELAY: Duration = Duration::from_millis(10);
const URGENT_DELAY: Duration = Duration::from_millis(2);
const WRITE_DELAY: Duration = Duration::from_millis(50);
/// What a write can add to [`Queue::size`], apart from its data.
pub(crate) const WRITE_OVERHEAD: usize = LISTED_LEN + RECORD_HEADER + FILE_LEN;
const FILE_LEN: usize = size_of::<u64>() + FileState::LEN;

/// A syscall on a file that is being written. The program relies on its success.
#[derive(Clone, Copy)]
pub(crate) enum Output<'a> {
    Write(Write<'a>),
    Seek(u64),
    Close,
}

#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub data: &'a [u8],
    /// `None` for the file offset.
    pub offset: Option<u64>,
    /// The stub that counts these bytes, so that a recovery can remove them.
    pub counted_by: Option<u64>,
    /// Where in the file it lands. `None` if that depends on other writers.
    pub position: Option<u64>,
}

impl Write<'_> {
    /// Whether it may share a syscall with its neighbours. A fatal signal cuts a syscall at a page
    /// boundary, so a write that crosses one has its own, and is no likelier to be cut than natively.
    fn may_merge(&self) -> bool {
        (self.position).is_some_and(|at| at % abi::PAGE + self.data.len() as u64 <= abi::PAGE)
    }
}

#[derive(Debug)]
struct Entry {
    /// With the flags of a list.
    nr: u64,
    args: [u64; 6],
    /// An argument, and the part of [`Queue::data`] to which it is to point.
    input: Option<(usize, Range<usize>)>,
}

impl Entry {
    fn is_seek_of(&self, fd: u64) -> bool {
        (self.nr, self.args[0], self.args[2]) == (abi::SYS_LSEEK, fd, abi::SEEK_SET)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: Vec<Entry>,
    data: Vec<u8>,
    /// The position in `data` of the last write's record, and whether the next write may join it.
    last_record: usize,
    may_extend_record: bool,
    /// Fds that home has opened ahead, of which the program does not know.
    spares: Vec<i32>,
    /// The open files that have an [`Output`].
    outputs: Vec<Fd>,
    due: Option<Instant>,
    /// Replaces `due` while there is an [`Output`].
    output_due: Option<Instant>,
    /// [`DELAY`] starts no earlier than this.
    held_until: Option<Instant>,
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// With a close for each spare.
    pub fn len(&self) -> usize {
        self.entries() + self.spares.len()
    }

    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// The bytes that it takes at home, with the states of its files.
    pub fn size(&self) -> usize {
        (self.len() + 1) * LISTED_LEN + self.data.len() + self.outputs.len() * FILE_LEN
    }

    pub fn due(&self) -> Option<Instant> {
        self.output_due.or(self.due).filter(|_| !self.is_empty())
    }

    pub fn hold_until(&mut self, time: Instant) {
        self.held_until = Some(time);
    }

    pub fn has(&self, nr: u64) -> bool {
        self.entries.iter().any(|it| it.nr == nr)
    }

    pub fn has_output(&self) -> bool {
        self.output_due.is_some()
    }

    pub fn outputs(&self) -> &[Fd] {
        &self.outputs
    }

    /// `input` is an argument, and the bytes to which it is to point.
    pub fn push(&mut self, nr: u64, args: [u64; 6], input: Option<(usize, &[u8])>) {
        self.start_delay();
        let input = input.map(|(index, bytes)| {
            self.data.extend_from_slice(bytes);
            (index, self.data.len() - bytes.len()..self.data.len())
        });
        let entry = Entry { nr, args, input };
        if entry.is_seek_of(args[0])
            && let Some(earlier) = self.replaceable_seek(args[0])
        {
            *earlier = entry;
        } else {
            self.entries.push(entry);
        }
    }

    /// A seek that only output to other files has followed. A new entry would keep writes from merging.
    fn replaceable_seek(&mut self, fd: u64) -> Option<&mut Entry> {
        const MAX_DISTANCE: usize = 16;
        let mut recent = self.entries.iter_mut().rev().take(MAX_DISTANCE);
        (recent.find(|it| it.nr & REQUIRED == 0 || it.args[0] == fd)).filter(|it| it.is_seek_of(fd))
    }

    /// For a syscall that another process may be waiting for, and that may use any fd number.
    pub fn push_urgent(&mut self, nr: u64, args: [u64; 6], input: Option<(usize, &[u8])>) {
        self.close_spares();
        self.push(nr, args, input);
        self.due = self.due.min(Some(Instant::now() + URGENT_DELAY));
    }

    pub fn push_output(&mut self, fd: Fd, output: Output) {
        if !self.outputs.contains(&fd) {
            self.outputs.push(fd);
        }
        (self.output_due).get_or_insert_with(|| Instant::now() + WRITE_DELAY);
        match output {
            Output::Write(write) => self.push_write(fd, write),
            Output::Seek(to) => self.push_plain(abi::SYS_LSEEK | REQUIRED, [fd.arg(), to, 0]),
            Output::Close => {
                self.push_plain(abi::SYS_CLOSE | REQUIRED, [fd.arg(), 0, 0]);
                self.outputs.retain(|it| *it != fd);
            }
        }
    }

    fn push_write(&mut self, fd: Fd, write: Write) {
        let nr = write.offset.map_or(abi::SYS_WRITE, |_| abi::SYS_PWRITE64) | REQUIRED;
        let (fd, counter) = (fd.arg(), write.counted_by.unwrap_or(0));
        let continues = self.entries.last().is_some_and(|last| {
            let [last_fd, _, len, start, last_counter, _] = last.args;
            (last.nr, last_fd, last_counter) == (nr, fd, counter)
                && write.offset.is_none_or(|it| it == start + len)
        });
        if !continues {
            let args = [fd, 0, 0, write.offset.unwrap_or(0), counter, 0];
            self.push(nr, args, Some((1, &[])));
        }
        let may_extend = std::mem::replace(&mut self.may_extend_record, write.may_merge());
        if !(continues && may_extend && write.may_merge()) {
            self.last_record = self.data.len();
            self.data.extend([0; RECORD_HEADER]);
        }
        self.data.extend_from_slice(write.data);
        let (header, record) = self.data[self.last_record..].split_at_mut(RECORD_HEADER);
        header.copy_from_slice(&(record.len() as u32).to_le_bytes());
        self.entries.last_mut().expect("it was added").args[2] += write.data.len() as u64;
    }

    fn push_plain(&mut self, nr: u64, [a, b, c]: [u64; 3]) {
        self.push(nr, [a, b, c, 0, 0, 0], None);
    }

    fn push_close(&mut self, fd: u64) {
        self.push_plain(abi::SYS_CLOSE, [fd, 0, 0]);
    }

    /// Closes an fd, or withdraws the [`Queue::use_spare`] that would create it.
    pub fn close(&mut self, fd: u64) {
        let creates = |it: &mut Entry| it.nr == abi::SYS_DUP3 && it.args[1] == fd;
        if self.entries.pop_if(creates).is_none() {
            self.push_close(fd);
        }
    }

    /// Adds an open that yields `fd`, of the first of two paths that works. `fd` and `next` must be the
    /// lowest free numbers, and closing the file must have no effect.
    pub fn open(&mut self, paths: [Vec<u8>; 2], flags: u64, [fd, next]: [u64; 2]) {
        // The second path may lead to a FIFO by now.
        let extras = [0, abi::O_NONBLOCK | abi::O_NOCTTY];
        for (mut path, extra) in paths.into_iter().zip(extras) {
            path.push(0);
            let args = [0, flags | extra, 0, 0, 0, fd];
            self.push(abi::SYS_OPEN, args, Some((0, &path)));
        }
        self.push_close(next);
        // If both have failed, this keeps a later open from taking the number. Its use fails with `EBADF`.
        let args = [0, abi::O_PATH | flags & abi::O_CLOEXEC, 0, 0, 0, 0];
        self.push(abi::SYS_OPEN, args, Some((0, b"/\0")));
        self.push_close(next);
        self.push_plain(abi::SYS_FCNTL, [fd, abi::F_SETFL, flags]);
    }

    /// Withdraws the [`Queue::open`] of `fd` if nothing but a seek has followed it.
    pub fn cancel_open(&mut self, fd: u64) -> bool {
        const ENTRIES: usize = 6;
        let has_seek = self.entries.last().is_some_and(|it| it.is_seek_of(fd));
        let is_open = |it: &Entry| (it.nr, it.args[5]) == (abi::SYS_OPEN, fd);
        if let Some(start) = (self.entries.len()).checked_sub(ENTRIES + usize::from(has_seek))
            && self.entries[start..][..2].iter().all(is_open)
            && let Some((_, path)) = &self.entries[start].input
        {
            self.data.truncate(path.start);
            self.entries.truncate(start);
            return true;
        }
        false
    }

    pub fn cancel_seek(&mut self, fd: u64) -> bool {
        let index = self.entries.iter().rposition(|it| it.is_seek_of(fd));
        index.map(|index| self.entries.remove(index)).is_some()
    }

    pub fn set_spares(&mut self, fds: Vec<i32>) {
        self.start_delay();
        self.spares = fds;
    }

    pub fn has_spare(&self, fd: i32) -> bool {
        self.spares.contains(&fd)
    }

    /// Gives the program a spare's file as `fd`, which may be the number of another spare.
    pub fn use_spare(&mut self, spare: i32, fd: i32, cloexec: u64) {
        if spare != fd {
            if self.has_spare(fd) {
                self.push_close(fd as u64);
            }
            self.push_plain(abi::SYS_DUP3, [spare as u64, fd as u64, cloexec]);
        }
        self.spares.retain(|it| *it != fd);
    }

    pub fn close_spares(&mut self) {
        for fd in self.spares.clone() {
            self.push_close(fd as u64);
        }
        self.spares.clear();
    }

    fn start_delay(&mut self) {
        if self.is_empty() {
            self.due = (self.held_until.max(Some(Instant::now()))).map(|start| start + DELAY);
        }
    }

    /// For the start of a longer list. There must be no [`Output`].
    pub fn calls(&self) -> impl Iterator<Item = ListedCall<'_>> {
        self.entries.iter().map(|entry| {
            let mut args = entry.args.map(Given::Word);
            if let Some((index, range)) = &entry.input {
                args[*index] = Given::Text(&self.data[range.clone()]);
            }
            (entry.nr, args)
        })
    }

    /// Removes all entries, but no spares. Returns them as a list for `address`, and the data that follows it.
    pub fn take(&mut self, address: u64) -> [Vec<u8>; 2] {
        let len = self.entries.len() * LISTED_LEN + size_of_val(&END);
        let (mut list, has_output) = (Vec::with_capacity(len), self.has_output());
        for mut entry in self.entries.drain(..) {
            if let Some((index, range)) = entry.input {
                entry.args[index] = address + (len + range.start) as u64;
            }
            // The warden must learn of a new file before its first write.
            if has_output && entry.nr == abi::SYS_OPEN {
                entry.nr |= RETRIED;
            }
            list.extend(entry.nr.to_le_bytes());
            list.extend(entry.args.map(u64::to_le_bytes).as_flattened());
            list.resize(list.len().next_multiple_of(LISTED_LEN), 0);
        }
        list.extend(END.to_le_bytes());
        self.outputs.clear();
        self.output_due = None;
        [list, std::mem::take(&mut self.data)]
    }

    /// Takes back the buffer of the last [`Queue::take`], before any new entry.
    pub fn reuse(&mut self, mut data: Vec<u8>) {
        data.clear();
        self.data = data;
    }

    pub fn shrink(&mut self) {
        self.data.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(queue: &Queue) -> Vec<[u64; 3]> {
        let entries = queue.entries.iter();
        Vec::from_iter(entries.map(|it| [it.nr & !REQUIRED, it.args[0], it.args[1]]))
    }

    fn write(queue: &mut Queue, fd: i32, offset: Option<u64>, position: Option<u64>) {
        let before = queue.size();
        let write = Write {
            data: b"abc",
            offset,
            counted_by: None,
            position,
        };
        queue.push_output(Fd(fd), Output::Write(write));
        assert!(queue.size() <= before + 3 + WRITE_OVERHEAD);
    }

    #[test]
    fn an_empty_queue_is_never_due() {
        let mut queue = Queue::default();
        queue.set_spares(vec![5]);
        assert!(queue.due().is_some());
        queue.use_spare(5, 5, 0);
        assert!(queue.is_empty() && queue.due().is_none());
        queue.set_spares(vec![6]);
        queue.use_spare(6, 4, 0);
        queue.close(4);
        queue.close_spares();
        assert_eq!(summary(&queue), [[abi::SYS_CLOSE, 6, 0]]);
        queue.take(0);
        assert!(queue.due().is_none());
    }

    #[test]
    fn an_urgent_syscall_is_not_held() {
        let mut queue = Queue::default();
        queue.hold_until(Instant::now() + Duration::from_secs(3600));
        queue.set_spares(vec![5]);
        assert!(queue.due() > queue.held_until);
        queue.push_urgent(abi::SYS_CLOSE, [3; 6], None);
        assert!(queue.due() < queue.held_until);
    }

    #[test]
    fn a_number_is_free_before_the_program_takes_it() {
        let (copy, seek) = ([abi::SYS_DUP2, 3, 5], |fd, to| [abi::SYS_LSEEK, fd, to]);
        let mut queue = Queue::default();
        queue.set_spares(vec![5]);
        for [nr, a, b] in [copy, seek(3, 1), seek(4, 2), seek(4, 3)] {
            queue.push_urgent(nr, [a, b, 0, 0, 0, 0], None);
        }
        assert!(!queue.has_spare(5));
        let close = [abi::SYS_CLOSE, 5, 0];
        assert_eq!(summary(&queue), [close, copy, seek(3, 1), seek(4, 3)]);
    }

    /// The length of each syscall for writes with these fds, offsets and positions.
    fn lengths(writes: &[(i32, Option<u64>, Option<u64>)]) -> Vec<u8> {
        let mut queue = Queue::default();
        for &(fd, offset, position) in writes {
            write(&mut queue, fd, offset, position);
        }
        Vec::from_iter(queue.data.into_iter().filter(|it| (1..b'a').contains(it)))
    }

    #[test]
    fn only_adjacent_writes_are_merged() {
        let next = |fd, position| (fd, None, Some(position));
        assert_eq!(lengths(&[next(3, 0), next(3, 3), next(3, 6)]), [9]);
        assert_eq!(lengths(&[(3, None, None); 2]), [3, 3]);
        assert_eq!(lengths(&[next(3, 0), next(4, 3)]), [3, 3]);
        let at = |offset| (3, Some(offset), Some(offset));
        assert_eq!(lengths(&[at(5), at(8), at(0), next(3, 3)]), [6, 3, 3]);
    }

    #[test]
    fn a_write_that_crosses_a_page_is_not_merged() {
        let from = |start: u64| [0, 3, 6, 9, 12].map(|it| (3, None, Some(start + it)));
        assert_eq!(lengths(&from(abi::PAGE - 7)), [6, 3, 6]);
        assert_eq!(lengths(&from(abi::PAGE - 6)), [15]);
    }

    #[test]
    fn reading_another_file_does_not_split_a_write() {
        let mut queue = Queue::default();
        for offset in 1..=3 {
            queue.push_plain(abi::SYS_LSEEK, [3, offset, 0]);
            queue.open([b"a".into(), b"b".into()], 0, [5, 6]);
            assert!(queue.cancel_open(5));
            write(&mut queue, 4, None, Some(3 * offset));
        }
        let expected = [[abi::SYS_LSEEK, 3, 3], [abi::SYS_WRITE, 4, 0]];
        assert_eq!(summary(&queue), expected);
        assert_eq!(queue.data, b"\x09\0\0\0abcabcabc");
    }
}
