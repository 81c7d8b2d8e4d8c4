//! A list of syscalls in one request, in which a syscall can depend on an earlier result.
//!
//! The stub has no branches or variables. Values are moved by `process_vm_writev` on the deputy
//! itself; where that is forbidden, the dependent syscalls fail on their invalid arguments.
//!
//! The buffer at home holds inputs, the list, outputs, and a tail. The request carries the first
//! two, and the reply the last three.

use std::io;

use super::Deputy;
use crate::sys::abi;
use crate::sys::ids::Pid;
use crate::sys::mem::word64;
use crate::wire::channel::{self, LISTED_LEN, Request};

/// A list entry has the syscall number, six arguments, the result, and room for two iovecs.
const WORDS: usize = LISTED_LEN / 8;
const RESULT: usize = 7;
const IOVECS: usize = 8;

/// An argument. Addresses are offsets in one part of the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arg {
    Word(u64),
    Input(usize),
    List(usize),
    Output(usize),
    Tail,
    /// The result of an earlier syscall.
    Result(Step),
}

/// A syscall of a script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step(usize);

impl Step {
    fn offset(self, word: usize) -> usize {
        self.0 * LISTED_LEN + word * 8
    }

    fn address(self, word: usize) -> Arg {
        Arg::List(self.offset(word))
    }
}

pub(crate) struct Script {
    tid: Pid,
    inputs: Vec<u8>,
    list: Vec<[Arg; WORDS]>,
    /// The list offsets of the highest bytes of arguments that start out invalid.
    disabled: Vec<usize>,
    outputs: usize,
    /// The iovec that describes the filled part of the tail, and the tail's size.
    tail: Option<(Arg, u64)>,
    flags: u64,
}

pub(crate) struct Results {
    bytes: Vec<u8>,
    outputs: usize,
    tail: usize,
    /// The size of the request and the reply.
    pub(crate) traffic: usize,
}

impl Script {
    /// `tid` is the deputy's.
    pub(crate) fn new(tid: Pid) -> Script {
        Script {
            tid,
            inputs: Vec::new(),
            list: Vec::new(),
            disabled: Vec::new(),
            outputs: 0,
            tail: None,
            flags: 0,
        }
    }

    /// Makes the stub discard its rollback state.
    pub(crate) fn commit(&mut self) {
        self.flags |= channel::COMMIT;
    }

    /// Adds `bytes` and a terminating NUL.
    pub(crate) fn input(&mut self, bytes: &[u8]) -> Arg {
        let start = self.inputs.len();
        self.inputs.extend_from_slice(bytes);
        self.inputs
            .resize((self.inputs.len() + 1).next_multiple_of(8), 0);
        Arg::Input(start)
    }

    /// Reserves an uninitialized output buffer, and returns its offset.
    pub(crate) fn output(&mut self, len: usize) -> usize {
        self.outputs += len;
        self.outputs - len
    }

    pub(crate) fn call(&mut self, nr: u64, args: &[Arg]) -> Step {
        let step = self.step_after(0, args);
        for (index, arg) in args.iter().enumerate() {
            if let Arg::Result(earlier) = arg {
                self.copy((earlier.address(RESULT), 8), (step.address(1 + index), 8));
            }
        }
        self.list.push(entry(nr, args));
        step
    }

    /// Unless the output word at offset `condition` is positive, argument `index` has its highest
    /// bit set. The kernel then rejects a pointer or file offset before it touches any file.
    pub(crate) fn call_if(
        &mut self,
        condition: usize,
        index: usize,
        nr: u64,
        args: &[Arg],
    ) -> Step {
        let (enable, zero) = (Step(self.list.len() + 1), self.input(&[]));
        let highest_byte = self.step_after(2, args).offset(1 + index) + 7;
        // The condition becomes the length of the source of the second copy.
        self.copy((Arg::Output(condition), 8), (enable.address(IOVECS + 1), 8));
        self.copy((zero, 0), (Arg::List(highest_byte), 1));
        self.disabled.push(highest_byte);
        self.call(nr, args)
    }

    /// Returns as many bytes of the tail as the result of `step` says, at most `len`.
    pub(crate) fn return_tail(&mut self, step: Step, len: u64) {
        self.list[step.0][IOVECS] = Arg::Tail;
        self.copy((step.address(RESULT), 8), (step.address(IOVECS + 1), 8));
        self.tail = Some((step.address(IOVECS), len));
    }

    /// The position of a syscall that follows `others` and the copies for its own arguments.
    fn step_after(&self, others: usize, args: &[Arg]) -> Step {
        let copies = args.iter().filter(|arg| matches!(arg, Arg::Result(_)));
        Step(self.list.len() + others + copies.count())
    }

    fn copy(&mut self, from: (Arg, u64), to: (Arg, u64)) {
        let step = Step(self.list.len());
        let mut entry = self.copy_entry(step.address(IOVECS), step.address(IOVECS + 2));
        entry[IOVECS..].copy_from_slice(&[from.0, Arg::Word(from.1), to.0, Arg::Word(to.1)]);
        self.list.push(entry);
    }

    fn copy_entry(&self, from: Arg, to: Arg) -> [Arg; WORDS] {
        let [tid, one] = [self.tid.arg(), 1].map(Arg::Word);
        entry(abi::SYS_PROCESS_VM_WRITEV, &[tid, from, one, to, one])
    }

    /// The request for a buffer at `base`. The `deferred` syscalls run first.
    fn encode(&self, base: u64, deferred: &[[Arg; WORDS]]) -> (Request, Vec<u8>) {
        let list = self.inputs.len() + deferred.len() * LISTED_LEN;
        let outputs = list + self.list.len() * LISTED_LEN + 8;
        let resolve = |arg: Arg| match arg {
            Arg::Word(word) => word,
            Arg::Input(offset) => base + offset as u64,
            Arg::List(offset) => base + (list + offset) as u64,
            Arg::Output(offset) => base + (outputs + offset) as u64,
            Arg::Tail => base + (outputs + self.outputs) as u64,
            Arg::Result(_) => u64::MAX,
        };
        let mut input = Vec::with_capacity(outputs);
        input.extend_from_slice(&self.inputs);
        for arg in deferred.iter().chain(&self.list).flatten() {
            input.extend_from_slice(&resolve(*arg).to_le_bytes());
        }
        input.extend_from_slice(&u64::MAX.to_le_bytes());
        for offset in &self.disabled {
            input[list + offset] = 0x80;
        }
        // The request's own result sizes the reply, so it copies the tail onto itself.
        let (own, out_max) = match self.tail {
            Some((iovec, len)) => (self.copy_entry(iovec, iovec), len),
            None => (entry(abi::SYS_GETPID, &[]), 0),
        };
        let request = Request {
            flags: self.flags | channel::LIST | channel::OUT_BY_RESULT,
            nr: resolve(own[0]),
            args: std::array::from_fn(|index| resolve(own[1 + index])),
            in_len: input.len() as u64,
            in_ptr: 0,
            out_ptr: base + list as u64,
            out_fixed: (outputs + self.outputs - list) as u64,
            out_max,
            mask: base + self.inputs.len() as u64,
        };
        (request, input)
    }
}

fn entry(nr: u64, args: &[Arg]) -> [Arg; WORDS] {
    let mut entry = [Arg::Word(0); WORDS];
    entry[0] = Arg::Word(nr);
    entry[1..=args.len()].copy_from_slice(args);
    entry
}

impl Results {
    /// The result or `-errno`.
    pub(crate) fn value(&self, step: Step) -> i64 {
        word64(&self.bytes, step.offset(RESULT)) as i64
    }

    pub(crate) fn output(&self, offset: usize, len: usize) -> &[u8] {
        &self.bytes[self.outputs + offset..][..len]
    }

    /// What `step` has stored in the tail, unless it has failed.
    pub(crate) fn tail(&self, step: Step) -> Option<&[u8]> {
        Some(&self.bytes[self.tail..]).filter(|tail| tail.len() as i64 == self.value(step))
    }

    /// For [`Deputy::reuse`].
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }
}

impl Deputy {
    /// Runs a script in the stub's staging buffer, or in a larger one at `area`. It must fit.
    pub(crate) fn run(&mut self, mut script: Script, area: Option<u64>) -> io::Result<Results> {
        let deferred = Vec::from_iter(self.later.take().into_iter().map(|call| {
            let mut args = call.args.map(Arg::Word);
            if let Some((index, input)) = &call.input {
                args[*index] = script.input(input);
            }
            entry(call.nr, &args)
        }));
        let base = area.unwrap_or(self.base + channel::INLINE_IN);
        let (mut request, input) = script.encode(base, &deferred);
        request.in_ptr = area.unwrap_or(0);
        let (bytes, tail) = (self.rpc(&request, &input)?.1, request.out_fixed as usize);
        if bytes.len() < tail {
            let what = "the home process sent a truncated reply";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(Results {
            traffic: input.len() + bytes.len(),
            bytes,
            outputs: tail - script.outputs,
            tail,
        })
    }
}
