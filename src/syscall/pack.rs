//! Collects the inputs and outputs of a call, lays them out in the deputy's memory and sets the pointers to them.
//!
//! The picture in the deputy, one range: inputs, then what is both, then outputs, then the stream of which the result says the
//! length. So the input of a request and its output are contiguous each:
//!
//! ```text
//! | input | input and output | output | stream |
//! |<------ in_len ---------->|
//!         |<-------- out_fixed ------->|<-max-->|
//! ```

mod fence;
mod places;

use std::cell::Cell;
use std::ops::Range;

use super::memory::{BAD, GuestMemory, Home, LOWEST, PAGE, StrError, TASK_END, bytes};
use super::unpack::{Copy, Count, Unpack, When};
use super::{Forward, Plan, Portion};
use crate::sys::own_files;
use crate::syscall::Fds;
use crate::wire::channel::{
    INLINE_IN, OUT_BY_RESULT, REQUEST_LEN, Request, STAGING_SIZE, UNIT_SHIFT,
};

/// Stands for memory that cannot be used from its first byte on: the home kernel finds that when it comes to it.
pub(super) const UNUSABLE: u64 = LOWEST / 2;
/// Most bytes of data that one request moves. Longer transfers are made in pieces of this size: no pipe, socket or terminal
/// gives or takes as much at once, so that a full piece means a file, where the next piece follows without waiting.
pub const PIECE: u64 = 16 << 20;

/// Many processors copy three times slower to an address that lies up to so many bytes behind the source's, both counted in their pages. Behind the
/// header of an answer that begins a page, data would lie so: what a long answer carries begins that much before its data.
const LEAD: u64 = 64;
/// A long answer carries so much or more.
const LONG: u64 = 4096;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    In,
    InOut,
    Out,
    Stream,
}

struct Piece {
    kind: Kind,
    bytes: Vec<u8>,
    len: u64,
    /// Offset in the range, known after the layout.
    at: u64,
}

impl Piece {
    /// Whole blocks may go to a device directly (`O_DIRECT`), which asks for memory aligned to blocks of 512 bytes at most.
    fn alignment(&self) -> u64 {
        const BLOCK: u64 = 512;
        if self.len > 0 && self.len.is_multiple_of(BLOCK) {
            BLOCK
        } else {
            1
        }
    }
}

/// Names a piece.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Id(usize);

/// Where a pointer stands.
enum PointerAt {
    Arg(usize),
    Inside(Id, usize),
}

struct Link {
    place: PointerAt,
    to: Id,
    offset: u64,
}

/// An output before the layout is known: as [`Copy`], with offsets relative to pieces.
struct PendingCopy {
    from: Id,
    copy: Copy,
    counter: Option<Id>,
}

pub(super) struct Pack<'a> {
    pub mem: &'a dyn GuestMemory,
    pub home: &'a Home,
    pub nr: u64,
    pub args: [u64; 6],
    /// Bytes that earlier requests of the same call have moved.
    pub done: u64,
    /// Bytes that are read beyond those that were asked for.
    pub ahead: u64,
    pub step: Portion,
    pub hide: Option<Box<Fds>>,
    /// The kernel goes on reading the data when the call is over.
    pub lent: bool,
    /// The guest's memory ends before what the call is given of it, with this piece.
    pub fenced: Option<Id>,
    /// It concerns a descriptor of [`Home::held`].
    held: Cell<bool>,
    /// A word of the answer that becomes the value of a successful call.
    pub value_at: Option<(Id, usize)>,
    /// Bytes of the stream for each unit of the result.
    unit: u32,
    pieces: Vec<Piece>,
    links: Vec<Link>,
    wanted: Vec<PendingCopy>,
}

/// Can this be an address that the guest may use? All others go to the home kernel as they are.
pub(super) fn plausible(addr: u64) -> bool {
    (LOWEST..TASK_END).contains(&addr)
}

impl<'a> Pack<'a> {
    pub fn new(nr: u64, args: [u64; 6], mem: &'a dyn GuestMemory, home: &'a Home) -> Pack<'a> {
        Pack {
            mem,
            home,
            nr,
            args,
            done: 0,
            ahead: 0,
            step: Portion::Only,
            hide: None,
            lent: false,
            fenced: None,
            held: Cell::new(false),
            value_at: None,
            unit: 1,
            pieces: Vec::new(),
            links: Vec::new(),
            wanted: Vec::new(),
        }
    }

    fn add(&mut self, kind: Kind, bytes: Vec<u8>, len: u64) -> Id {
        self.pieces.push(Piece {
            kind,
            bytes,
            len,
            at: 0,
        });
        Id(self.pieces.len() - 1)
    }

    /// Bytes for the call to read.
    pub fn input(&mut self, bytes: Vec<u8>) -> Id {
        let len = bytes.len() as u64;
        self.add(Kind::In, bytes, len)
    }

    /// Bytes for the call to read and change.
    pub fn in_out(&mut self, bytes: Vec<u8>) -> Id {
        let len = bytes.len() as u64;
        self.add(Kind::InOut, bytes, len)
    }

    /// Room for the call to fill.
    pub fn output(&mut self, len: u64) -> Id {
        self.add(Kind::Out, Vec::new(), len)
    }

    /// Room of which the call fills as many bytes as its result says; one a call at most.
    pub fn stream(&mut self, len: u64) -> Id {
        debug_assert!(self.pieces.iter().all(|piece| piece.kind != Kind::Stream));
        self.add(Kind::Stream, Vec::new(), len)
    }

    /// As [`Pack::stream`], when the result counts units of `unit` bytes.
    pub fn stream_of(&mut self, len: u64, unit: u32) -> Id {
        self.unit = unit;
        self.stream(len)
    }

    pub fn point_arg(&mut self, arg: usize, to: Id) {
        self.links.push(Link {
            place: PointerAt::Arg(arg),
            to,
            offset: 0,
        });
    }

    /// Sets the pointer at `at` inside of piece `holder` to `offset` in piece `to`.
    pub fn point_inside(&mut self, holder: Id, at: usize, to: Id, offset: u64) {
        self.links.push(Link {
            place: PointerAt::Inside(holder, at),
            to,
            offset,
        });
    }

    /// Changes eight bytes inside of an input.
    pub fn set_word(&mut self, holder: Id, at: usize, word: u64) {
        self.pieces[holder.0].bytes[at..at + 8].copy_from_slice(&word.to_le_bytes());
    }

    /// Four bytes inside of an input.
    pub fn word(&self, holder: Id, at: usize) -> u32 {
        super::memory::word32(&self.pieces[holder.0].bytes, at)
    }

    /// Bytes `offset..offset + max` of a piece go to `to` when `when` holds.
    pub fn give(&mut self, from: Id, offset: usize, to: u64, max: u64, when: When) {
        self.give_counted(from, offset, to, max, (Count::All, 0), when);
    }

    /// As [`Pack::give`], of which a count says how many are valid, `skip` of them having gone elsewhere before.
    pub fn give_counted(
        &mut self,
        from: Id,
        offset: usize,
        to: u64,
        max: u64,
        count: (Count, u64),
        when: When,
    ) {
        let copy = Copy {
            from: offset,
            to,
            max,
            count: count.0,
            skip: count.1,
            when,
            lenient: false,
        };
        self.wanted.push(PendingCopy {
            from,
            copy,
            counter: None,
        });
    }

    /// As [`Pack::give_counted`], the count being the word at `at` of width `width` in piece `counter`.
    pub fn give_by(
        &mut self,
        from: Id,
        to: u64,
        max: u64,
        skip: u64,
        counter: (Id, usize, usize),
        when: When,
    ) {
        let count = Count::At {
            offset: counter.1,
            width: counter.2,
        };
        let copy = Copy {
            from: skip as usize,
            to,
            max,
            count,
            skip,
            when,
            lenient: false,
        };
        self.wanted.push(PendingCopy {
            from,
            copy,
            counter: Some(counter.0),
        });
    }

    /// The output added last may fail to be stored without harm.
    pub fn lenient(&mut self) {
        if let Some(last) = self.wanted.last_mut() {
            last.copy.lenient = true;
        }
    }

    /// Argument `arg` is an address that goes to the home kernel as it is (NULL, or what it will refuse).
    fn passes(&mut self, arg: usize) -> bool {
        !plausible(self.args[arg])
    }

    /// Argument `arg` points to `len` bytes of input.
    pub fn arg_in(&mut self, arg: usize, len: u64) -> Option<Id> {
        let bytes = self.arg_bytes(arg, len)?;
        let id = self.input(bytes);
        self.point_arg(arg, id);
        Some(id)
    }

    /// The `len` bytes to which argument `arg` points; `None` when it does not (the argument is then settled).
    pub fn arg_bytes(&mut self, arg: usize, len: u64) -> Option<Vec<u8>> {
        if self.passes(arg) {
            return None;
        }
        if len > PIECE {
            self.args[arg] = BAD;
            return None;
        }
        match bytes(self.mem, self.args[arg], len as usize) {
            Ok(bytes) => Some(bytes),
            Err(_) => {
                self.args[arg] = BAD;
                None
            }
        }
    }

    /// Argument `arg` points to `len` bytes that the call fills.
    pub fn arg_out(&mut self, arg: usize, len: u64, when: When) -> Option<Id> {
        if self.passes(arg) {
            return None;
        }
        let id = self.output(len);
        self.point_arg(arg, id);
        self.give(id, 0, self.args[arg], len, when);
        Some(id)
    }

    /// Argument `arg` points to `len` bytes that the call reads and changes.
    pub fn arg_in_out(&mut self, arg: usize, len: u64, when: When) -> Option<Id> {
        let to = self.args[arg];
        let bytes = self.arg_bytes(arg, len)?;
        let id = self.in_out(bytes);
        self.point_arg(arg, id);
        self.give(id, 0, to, len, when);
        Some(id)
    }

    /// Argument `arg` points to `len` bytes of which the call fills as many as its result says.
    pub fn arg_stream(&mut self, arg: usize, len: u64) -> Option<Id> {
        if self.passes(arg) {
            return None;
        }
        let id = self.stream(len + self.ahead);
        self.point_arg(arg, id);
        self.give_counted(
            id,
            0,
            self.args[arg],
            len,
            (Count::Result(1), 0),
            When::Success,
        );
        Some(id)
    }

    /// Argument `arg` points to a string of at most `max` bytes with its NUL; a longer one goes cut, for the kernel to find.
    pub fn arg_str(&mut self, arg: usize, max: usize) -> Option<Id> {
        if self.passes(arg) {
            return None;
        }
        let string = match self.mem.read_cstr(self.args[arg], max) {
            Ok(string) => string,
            Err(StrError::TooLong) => vec![b'x'; max + 1],
            Err(StrError::Fault) => {
                self.args[arg] = BAD;
                return None;
            }
        };
        if !self.home.held.is_empty()
            && let Some(fd) = own_files::descriptor_in(&string)
        {
            self.concerns(fd);
        }
        let id = self.input(string);
        self.point_arg(arg, id);
        Some(id)
    }

    /// Argument `arg` is a descriptor: the channel's is not there for the program.
    pub fn fd(&mut self, arg: usize) {
        if self.concerns(self.args[arg] as i32) {
            self.args[arg] = NO_FD;
        }
    }

    /// The call concerns a descriptor; whether it is a channel's, which is not there for the program.
    pub fn concerns(&self, fd: i32) -> bool {
        self.held
            .set(self.held.get() || self.home.held.contains(fd));
        self.home.channels.contains(fd)
    }

    /// Lays all out and makes the request.
    pub fn finish(mut self) -> Plan {
        if self.held.get() {
            return Plan::GoHome("uses the descriptor of mapped shared memory");
        }
        let mut writable = 0..0;
        self.fence_stream(&mut writable);
        let (total, in_len, out_at, stream_at) = self.lay_out();
        let apart = self.lent || self.fenced.is_some();
        let inline = total <= STAGING_SIZE - REQUEST_LEN as u64 && !apart;
        let base = match self.home.big {
            _ if inline => self.home.stub + INLINE_IN,
            Some((addr, len)) if len >= PAGE + total && self.fenced.is_some() => addr + len - total,
            Some((addr, len)) if len >= PAGE + total => addr + PAGE,
            _ => return Plan::NeedBig(PAGE + total),
        };
        let stream = self
            .pieces
            .iter()
            .find(|piece| piece.kind == Kind::Stream)
            .map(|piece| piece.len);
        let input = self.link_and_join(base, in_len as usize, writable);
        let leads = out_at == 0 && self.hide.is_none() && stream.is_some_and(|len| len >= LONG);
        let lead = if leads { LEAD } else { 0 };
        let out_fixed = lead + stream_at - out_at;
        let has_out = out_fixed > 0 || stream.is_some();
        let request = Request {
            flags: stream.map_or(0, |_| OUT_BY_RESULT | u64::from(self.unit) << UNIT_SHIFT),
            nr: self.nr,
            args: self.args,
            in_len,
            in_ptr: if inline { 0 } else { base },
            out_ptr: if has_out { base + out_at - lead } else { 0 },
            out_fixed,
            out_max: stream.unwrap_or(0),
            mask: 0,
        };
        let answered = |id: Id| (lead + self.pieces[id.0].at - out_at) as usize;
        let copies = self.copies(answered);
        let value_at = self.value_at.map(|(id, offset)| answered(id) + offset);
        let unpack = Unpack {
            copies,
            hide: self.hide,
            value_at,
        };
        Plan::Forward(Forward {
            request,
            input,
            base,
            unpack,
            step: self.step,
        })
    }

    /// Sets all pointers and joins the bytes of input.
    fn link_and_join(&mut self, base: u64, in_len: usize, mut writable: Range<u64>) -> Vec<u8> {
        for link in &self.links {
            let addr = match self.is_unwritable(link, &mut writable) {
                true => UNUSABLE,
                false => base + self.pieces[link.to.0].at + link.offset,
            };
            match link.place {
                PointerAt::Arg(arg) => self.args[arg] = addr,
                PointerAt::Inside(holder, at) => {
                    self.pieces[holder.0].bytes[at..at + 8].copy_from_slice(&addr.to_le_bytes());
                }
            }
        }
        // The piece at the start, usually the data of a write, is not copied.
        let first = self
            .pieces
            .iter_mut()
            .find(|piece| piece.at == 0 && !piece.bytes.is_empty());
        let mut input = first.map_or_else(Vec::new, |piece| std::mem::take(&mut piece.bytes));
        input.reserve_exact(in_len.saturating_sub(input.len()));
        input.resize(in_len, 0);
        for piece in self.pieces.iter().filter(|piece| !piece.bytes.is_empty()) {
            let at = piece.at as usize;
            input[at..at + piece.bytes.len()].copy_from_slice(&piece.bytes);
        }
        input
    }

    /// The outputs with offsets in the answer, where `offset` says that pieces are.
    fn copies(&self, offset: impl Fn(Id) -> usize) -> Vec<Copy> {
        let place = |wanted: &PendingCopy| {
            let mut copy = wanted.copy.clone();
            copy.from += offset(wanted.from);
            if let (Some(id), Count::At { offset: at, width }) = (wanted.counter, copy.count) {
                copy.count = Count::At {
                    offset: at + offset(id),
                    width,
                };
            }
            copy
        };
        self.wanted.iter().map(place).collect()
    }
}

/// A descriptor that no process has.
pub(super) const NO_FD: u64 = 0x7fff_ffff;
