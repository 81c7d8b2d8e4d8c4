//! Builds [scripts](crate::sys::stub::script) and reads their results.
//!
//! The buffer at home holds the deferred syscalls, the inputs, the entries, the key, and the reply.

use std::io;
use std::ops::Range;
use std::sync::LazyLock;

use super::Deputy;
use crate::sys::abi;
use crate::sys::stub::script::{
    CONFIRMS, COUNTED, Call, ENTRY_LEN, Entry, Key, OPENS_FD, PROBES_MAPPING, RECORD_LEN, Record,
    SLACK, Test, USES_FD,
};
use crate::sys::stub::stage::lz77;
use crate::sys::stub::stage::request::Operation;
use crate::wire::channel::{self, Request};

/// Shorter requests take only a few packets.
const MIN_COMPRESSED: usize = 4 << 10;

static KEY: LazyLock<Key> = LazyLock::new(Key::random);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Arg {
    Word(u64),
    /// From [`Script::input`].
    Input(usize),
    /// A buffer of this size, which a successful syscall fills.
    Output(usize),
    /// A buffer of this size, of which the syscall returns the used length.
    Counted(usize),
    /// As the first argument: the result of the last [`Script::open`].
    Opened,
}

/// A syscall or test of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Step(usize);

#[derive(Default)]
pub(crate) struct Script {
    inputs: Vec<u8>,
    entries: Vec<Entry>,
    /// The steps and arguments that are offsets in `inputs`.
    pointers: Vec<(Step, usize)>,
    max_reply: usize,
    needs_key: bool,
    flags: u64,
}

#[derive(Clone)]
struct Outcome {
    value: i64,
    /// `None` if the output was as expected.
    sent: Option<Range<usize>>,
}

pub(crate) struct Results {
    bytes: Vec<u8>,
    outcomes: Vec<Option<Outcome>>,
    /// The size of the request and the reply.
    pub(crate) traffic: usize,
}

impl Script {
    /// More than any script has.
    const ALL_ENTRIES: usize = 1 << 20;

    /// Makes the stub discard its rollback state.
    pub(crate) fn commit(&mut self) {
        self.flags |= channel::COMMIT;
    }

    /// In bytes.
    pub(crate) fn size(&self) -> usize {
        self.inputs.len() + self.entries.len() * ENTRY_LEN
    }

    /// Adds `bytes` and a terminating NUL.
    pub(crate) fn input(&mut self, bytes: &[u8]) -> Arg {
        let start = self.inputs.len();
        self.inputs.extend_from_slice(bytes);
        self.inputs.push(0);
        Arg::Input(start)
    }

    pub(crate) fn call(&mut self, nr: u64, args: &[Arg]) -> Step {
        self.add(nr, args, 0)
    }

    pub(crate) fn open(&mut self, nr: u64, args: &[Arg]) -> Step {
        self.commit();
        self.add(nr, args, OPENS_FD)
    }

    /// An open that the script closes again, so that the stub may keep its rollback state.
    pub(crate) fn open_briefly(&mut self, nr: u64, args: &[Arg]) -> Step {
        self.add(nr, args, OPENS_FD)
    }

    /// Returns 0 if the file that was opened last can be mapped privately with `prot`.
    pub(crate) fn probe_mapping(&mut self, prot: u64) -> Step {
        let args = [0, abi::PAGE, prot, abi::MAP_PRIVATE, u64::MAX];
        self.add(abi::SYS_MMAP, &args.map(Arg::Word), PROBES_MAPPING)
    }

    fn add(&mut self, nr: u64, args: &[Arg], flags: u8) -> Step {
        let step = Step(self.entries.len());
        let mut call = Call {
            nr,
            flags,
            ..Call::default()
        };
        for (index, arg) in args.iter().enumerate() {
            match *arg {
                Arg::Word(word) => call.args[index] = word,
                Arg::Input(offset) => {
                    call.args[index] = offset as u64;
                    self.pointers.push((step, index));
                }
                Arg::Output(size) => call.output = Some((index, size as u32)),
                Arg::Counted(size) => {
                    call.output = Some((index, size as u32));
                    call.flags |= COUNTED;
                }
                Arg::Opened => call.flags |= USES_FD,
            }
        }
        self.max_reply += RECORD_LEN + call.output.map_or(0, |(_, size)| size as usize);
        self.entries.push(Entry::Call(call));
        step
    }

    /// Has home omit the output of `step` if it equals `output`.
    pub(crate) fn expect(&mut self, step: Step, output: &[u8]) {
        if let (Entry::Call(call), [_, ..]) = (&mut self.entries[step.0], output) {
            call.cached = Some((output.len() as u32, KEY.digest(output)));
            self.needs_key = true;
        }
    }

    /// Makes `step` fail instead of sending an output other than the expected one.
    pub(crate) fn confirm_only(&mut self, step: Step) {
        if let Entry::Call(call) = &mut self.entries[step.0] {
            call.flags |= CONFIRMS;
        }
    }

    /// If the last syscall fails the test, skips to [`Script::resume`], or else to the end.
    pub(crate) fn require(&mut self, test: Test) -> Step {
        self.entries
            .push(Entry::SkipUnless(test, Script::ALL_ENTRIES));
        Step(self.entries.len() - 1)
    }

    pub(crate) fn resume(&mut self, test: Step) {
        if let [Entry::SkipUnless(_, count), rest @ ..] = &mut self.entries[test.0..] {
            *count = rest.len();
        }
    }

    /// Appends the script to `input`, which starts the `buffer`.
    fn encode(&mut self, buffer: &Range<u64>, input: &mut Vec<u8>) -> Request {
        let end = |input: &[u8]| buffer.start + input.len() as u64;
        for (step, index) in self.pointers.drain(..) {
            if let Entry::Call(call) = &mut self.entries[step.0] {
                call.args[index] += end(input);
            }
        }
        input.extend_from_slice(&self.inputs);
        input.resize(input.len().next_multiple_of(8), 0);
        let first = end(input);
        for entry in &self.entries {
            input.extend_from_slice(entry.encode().map(u64::to_le_bytes).as_flattened());
        }
        let key = end(input);
        if self.needs_key {
            input.extend(KEY.encode().flat_map(u64::to_le_bytes));
        }
        let limit = buffer.end - SLACK as u64;
        let request = Request::of(Operation::Script { first, key, limit });
        Request {
            flags: request.flags | self.flags | channel::LIST,
            in_len: input.len() as u64,
            out_ptr: end(input),
            out_max: (buffer.end - end(input)).min(self.max_reply as u64),
            ..request
        }
    }

    /// `first` is the address of the entries. Returns `None` if the reply does not fit them.
    fn decode(&self, first: u64, reply: &[u8]) -> Option<Vec<Option<Outcome>>> {
        let (mut outcomes, mut offset) = (vec![None; self.entries.len()], 0);
        while offset != reply.len() {
            let Record { entry, len, value } = Record::decode(reply.get(offset..)?.first_chunk()?);
            let index = entry.wrapping_sub(first as u32) as usize / ENTRY_LEN;
            let Entry::Call(call) = self.entries.get(index)? else {
                return None;
            };
            let size = i64::from(call.output.map_or(0, |(_, size)| size));
            let filled = match value {
                0.. if call.flags & COUNTED == 0 => size,
                _ => value.max(0),
            };
            if filled > size || filled != i64::from(len.or(call.cached.map(|(len, _)| len))?) {
                return None;
            }
            let start = offset + RECORD_LEN;
            offset = start + len.unwrap_or(0) as usize;
            let sent = len.map(|_| start..offset);
            outcomes[index] = Some(Outcome { value, sent });
        }
        Some(outcomes)
    }
}

impl Results {
    /// Whether the stub is too old for scripts.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The result or `-errno`, unless the syscall was skipped.
    pub(crate) fn value(&self, step: Step) -> Option<i64> {
        Some(self.outcomes[step.0].as_ref()?.value)
    }

    /// The output, unless it was as expected.
    pub(crate) fn sent(&self, step: Step) -> Option<&[u8]> {
        Some(&self.bytes[self.outcomes[step.0].as_ref()?.sent.clone()?])
    }

    /// For [`Deputy::reuse`].
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }
}

impl Deputy {
    /// Runs a script, which starts with a syscall, in the stub's staging buffer or in a larger `area`.
    /// It ends early if the buffer is full.
    pub(crate) fn run(
        &mut self,
        mut script: Script,
        area: Option<Range<u64>>,
    ) -> io::Result<Results> {
        if self.is_protected {
            script.flags &= !channel::COMMIT;
        }
        let in_ptr = area.as_ref().map_or(0, |area| area.start);
        let buffer = area.unwrap_or(self.base + channel::INLINE_IN..self.base + channel::PARKING);
        let mut input = self.take_deferred(buffer.start)?;
        let request = Request {
            in_ptr,
            ..script.encode(&buffer, &mut input)
        };
        let (sent, bytes) = match self.run_compressed(&request, &input, buffer.start)? {
            Some(done) => done,
            None => (input.len(), self.rpc(&request, &input)?.1),
        };
        let outcomes = script.decode(request.args[0], &bytes).ok_or_else(|| {
            let what = "the home process sent an invalid reply";
            io::Error::new(io::ErrorKind::InvalidData, what)
        })?;
        Ok(Results {
            traffic: sent + bytes.len(),
            bytes,
            outcomes,
        })
    }

    /// Like [`Deputy::run`], for a deputy on this machine.
    pub(crate) fn run_uncompressed(&mut self, script: Script) -> io::Result<Results> {
        self.may_compress = false;
        self.run(script, None)
    }

    /// Returns the number of bytes sent and the reply, or `None` if nothing was executed. `list` is the
    /// address of the input.
    fn run_compressed(
        &mut self,
        plain: &Request,
        input: &[u8],
        list: u64,
    ) -> io::Result<Option<(usize, Vec<u8>)>> {
        if !self.may_compress || input.len() < MIN_COMPRESSED {
            return Ok(None);
        }
        let ([first, key, limit, ..], input) = (plain.args, lz77::compress(input));
        // It is received in the buffer of the reply.
        if plain.out_ptr + input.len() as u64 > limit {
            return Ok(None);
        }
        let request = Request::of(Operation::CompressedScript {
            first,
            key,
            limit,
            list,
        });
        let request = Request {
            flags: request.flags | plain.flags & channel::COMMIT,
            in_ptr: plain.out_ptr,
            in_len: input.len() as u64,
            out_ptr: plain.out_ptr,
            out_max: plain.out_max,
            ..request
        };
        let (_, reply) = self.rpc(&request, &input)?;
        self.may_compress = !reply.is_empty();
        Ok(self.may_compress.then_some((input.len(), reply)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_that_do_not_fit_the_script_are_rejected() {
        let mut script = Script::default();
        script.call(0, &[Arg::Counted(8)]);
        let is_valid = |words: &[u32]| {
            let reply = Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
            script.decode(64, &reply).is_some()
        };
        assert!(is_valid(&[]) && is_valid(&[64, 4, 4, 0, 7]));
        assert!(!is_valid(&[64, 4, 4, 0]) && !is_valid(&[64, 4]));
        assert!(!is_valid(&[128, 0, 0, 0]) && !is_valid(&[64, 0, 4, 0]));
        assert!(!is_valid(&[64, 12, 12, 0, 7, 7, 7]) && !is_valid(&[64, u32::MAX, 4, 0]));
    }
}
