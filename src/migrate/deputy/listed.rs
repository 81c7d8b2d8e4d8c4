//! Several calls by one request, made one after the other.

use std::collections::BTreeMap;
use std::io;

use super::Deputy;
use crate::image::format::calls::{Calls, Question, Reply, words};
use crate::sys::abi;
use crate::wire::channel::{self, LISTED_LEN, Request};

/// Bytes of a [`Reply`]'s words.
const WORDS: usize = 32;
/// Where in an entry of the list the result stands: behind the number and six arguments.
const RESULT: usize = 7 * 8;

/// An argument of a call.
#[derive(Clone, Copy, Debug)]
pub enum Given<'a> {
    Word(u64),
    /// A pointer to these bytes.
    Text(&'a [u8]),
    /// A pointer to room for so many bytes, of which a call has one at most.
    Room(usize),
    /// What the last call before that has none of these has given.
    Opened,
}

/// A call: number and arguments.
pub type ListedCall<'a> = (u64, [Given<'a>; 6]);

/// What a call has given: its raw result, and all of its room.
pub type Done = (i64, Vec<u8>);

fn room(line: &ListedCall<'_>) -> usize {
    let room = |given: &Given<'_>| match given {
        Given::Room(len) => *len,
        _ => 0,
    };
    line.1.iter().map(room).sum()
}

/// By the number of each call that opens something: which others want that, and as which argument.
fn wants(lines: &[ListedCall<'_>]) -> BTreeMap<usize, Vec<(usize, usize)>> {
    let (mut wants, mut opens) = (BTreeMap::<usize, Vec<_>>::new(), 0);
    for (line, (_, given)) in lines.iter().enumerate() {
        let args = given.iter().enumerate();
        let args = args.filter(|(_, given)| matches!(given, Given::Opened));
        let mut args = args.map(|(arg, _)| (line, arg)).peekable();
        match args.peek() {
            Some(_) => wants.entry(opens).or_default().extend(args),
            None => opens = line,
        }
    }
    wants
}

/// Has the result of call number `opens` written to where others want it as an argument: those places (call and argument), in a list at `place`.
fn spread(
    pid: i32,
    wants: &[(usize, usize)],
    (place, opens): (u64, usize),
) -> (u64, [u64; 6], Vec<u8>) {
    let from = place + (opens * LISTED_LEN + RESULT) as u64;
    let to = |(call, arg): &(usize, usize)| place + (call * LISTED_LEN + 8 + arg * 8) as u64;
    let pieces = wants.iter().map(|_| from).chain(wants.iter().map(to));
    let pieces = pieces.flat_map(|at| [at, 8]).flat_map(u64::to_le_bytes);
    let many = wants.len() as u64;
    (
        abi::SYS_PROCESS_VM_WRITEV,
        [pid as u64, 0, many, 0, many, 0],
        pieces.collect(),
    )
}

/// The list as it lies at `place`, with what its calls point to; and how many bytes of it tell what they have done.
fn encode(lines: &[ListedCall<'_>], place: u64) -> (Vec<u8>, usize) {
    let rooms: usize = lines.iter().map(room).sum();
    let told = lines.len() * LISTED_LEN + 8 + rooms;
    let (mut list, mut texts) = (Vec::with_capacity(told), Vec::new());
    // The list's end, then rooms, then texts.
    let mut to = place + (lines.len() * LISTED_LEN + 8) as u64;
    let first = place + told as u64;
    for (nr, given) in lines {
        let mut entry = [0; LISTED_LEN / 8];
        entry[0] = *nr;
        for (word, given) in entry[1..].iter_mut().zip(given) {
            *word = match given {
                Given::Word(word) => *word,
                // Until that is there, no descriptor.
                Given::Opened => u64::MAX,
                Given::Text(text) => {
                    let at = first + texts.len() as u64;
                    texts.extend_from_slice(text);
                    at
                }
                Given::Room(len) => {
                    to += *len as u64;
                    to - *len as u64
                }
            };
        }
        list.extend(entry.into_iter().flat_map(u64::to_le_bytes));
    }
    list.extend(u64::MAX.to_le_bytes());
    list.resize(told, 0);
    list.extend(texts);
    (list, told)
}

impl Deputy {
    /// Has it make these calls.
    ///
    /// # Errors
    ///
    /// Those of the channel.
    pub fn list(&mut self, lines: &[ListedCall<'_>]) -> io::Result<Vec<Done>> {
        self.list_with(0, lines)
    }

    fn list_with(&mut self, flags: u64, lines: &[ListedCall<'_>]) -> io::Result<Vec<Done>> {
        self.finish_writes()?;
        let mut queue = std::mem::take(&mut self.queue);
        queue.close_spares();
        let mut all = Vec::from_iter(queue.calls());
        let before = all.len();
        all.extend_from_slice(lines);
        let lines = &all[..];
        let place = self.base + channel::INLINE_IN;
        let (input, told) = encode(lines, place);
        let request = Request {
            flags: flags | channel::LIST | channel::NO_CALL,
            in_len: input.len() as u64,
            out_ptr: place,
            out_fixed: told as u64,
            ..Request::default()
        };
        let (_, out) = self.rpc(&request, &input)?;
        let (results, mut rooms) = out.split_at(lines.len() * LISTED_LEN + 8);
        let done = results.as_chunks::<LISTED_LEN>().0.iter().zip(lines);
        let done = done.map(|(entry, line)| {
            let (own, rest) = rooms.split_at(room(line));
            rooms = rest;
            (words(&entry[RESULT..])[0] as i64, own.to_vec())
        });
        Ok(done.skip(before).collect())
    }

    /// The same for a list in which calls open something for others. `pid`: the deputy's process, for which there is no way back to its state at
    /// departure any more.
    ///
    /// # Errors
    ///
    /// Those of the channel; `Unsupported` where a process may not write its own memory by a call. Then what was opened is closed.
    pub fn list_by_opened(&mut self, pid: i32, lines: &[ListedCall<'_>]) -> io::Result<Vec<Done>> {
        self.finish_writes()?;
        // Others may come before all of them.
        let place = self.base + channel::INLINE_IN + (self.queue.len() * LISTED_LEN) as u64;
        let wants = wants(lines);
        // Behind each that opens something comes one more call.
        let at = |line: usize| line + wants.range(..line).count();
        let spreads: Vec<_> = wants
            .iter()
            .map(|(opens, wants)| {
                let wants: Vec<_> = wants.iter().map(|(line, arg)| (at(*line), *arg)).collect();
                spread(pid, &wants, (place, at(*opens)))
            })
            .collect();
        let mut next = spreads.iter();
        let mut all: Vec<ListedCall<'_>> = Vec::with_capacity(lines.len() + wants.len());
        for (line, call) in lines.iter().enumerate() {
            all.push(*call);
            if wants.contains_key(&line)
                && let Some((nr, args, pieces)) = next.next()
            {
                let (from, to) = pieces.split_at(pieces.len() / 2);
                let mut given = args.map(Given::Word);
                (given[1], given[3]) = (Given::Text(from), Given::Text(to));
                all.push((*nr, given));
            }
        }
        let flags = if self.is_protected {
            0
        } else {
            channel::COMMIT
        };
        let mut done = self.list_with(flags, &all)?;
        let mut fine = true;
        for (opens, wants) in wants.iter().rev() {
            let (written, _) = done.remove(at(*opens) + 1);
            fine &= written == wants.len() as i64 * 8;
        }
        if fine {
            return Ok(done);
        }
        for opened in wants.keys().map(|opens| done[*opens].0) {
            if let Ok(opened) = u64::try_from(opened) {
                self.raw_call(abi::SYS_CLOSE, [opened, 0, 0, 0, 0, 0])?;
            }
        }
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn ask_all(&mut self, questions: &[Question]) -> io::Result<Vec<Reply>> {
        let line = |question: &Question| {
            let mut given = question.args.map(Given::Word);
            if let Some(at) = question.at {
                given[at] = Given::Room(WORDS);
            }
            (question.nr, given)
        };
        let lines: Vec<ListedCall<'_>> = questions.iter().map(line).collect();
        let reply = |(value, stored): Done| match stored.is_empty() {
            true => (value, [0; 4]),
            false => (value, words(&stored)),
        };
        Ok(self.list(&lines)?.into_iter().map(reply).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointers_lead_to_rooms_and_texts_behind_the_list() {
        let none = Given::Word(0);
        let first = [Given::Text(b"a\0"), Given::Room(16), none, none, none, none];
        let second = [Given::Room(8), Given::Text(b"bc\0"), none, none, none, none];
        let place = 0x1000;
        let (list, told) = encode(&[(4, first), (5, second)], place);
        let word = |at: usize| words(&list[at..])[0];
        let behind = 2 * LISTED_LEN + 8;
        assert_eq!((told, list.len()), (behind + 24, behind + 29));
        assert_eq!(word(2 * LISTED_LEN), u64::MAX);
        assert_eq!([word(0), word(LISTED_LEN)], [4, 5]);
        assert_eq!(word(16), place + behind as u64);
        assert_eq!(word(LISTED_LEN + 8), place + behind as u64 + 16);
        let text = |pointer: u64| &list[(pointer - place) as usize..];
        assert!(text(word(8)).starts_with(b"a\0"));
        assert!(text(word(LISTED_LEN + 16)).starts_with(b"bc\0"));
    }
}
