//! Executes one instruction against memory at home.
//!
//! The guest's own CPU runs a copy of the instruction on a scratch operand, so results and flags
//! are native. The host transfers that operand.

use std::io;

use iced_x86::Instruction;

use super::bulk;
use super::instruction::{
    self, Decoded, Effect, Function, MAX_INSTRUCTION, Operand, Scratch, StringOp,
};
use crate::guest::task::{Current, ForwardedMaps};
use crate::image::capture::forwarded;
use crate::image::format::gadget;
use crate::migrate::deputy::access::{MAX_ACCESS, Update};
use crate::migrate::tracee;
use crate::sys::inject::Injector;
use crate::sys::mem::{self, word64};
use crate::sys::ptrace::{self, Stopped};
use crate::sys::regs::Regs;
use crate::sys::{abi, process};
use crate::syscall::{Fault, GuestMemory};

const DIRECTION_FLAG: u64 = 1 << 10;
const UNRECOVERABLE: AccessError = AccessError::Unsupported("a write that --survive cannot log");

/// Whether a store follows a recovery point, so that its reply must tell how the thread continues.
#[derive(Clone, Copy, PartialEq)]
pub enum Logging {
    Off,
    /// The home node is of a release that cannot log a copy loop.
    SingleStores,
    Batches,
}

/// Except after `Io`, the thread is still before the instruction, and can repeat it at home.
pub enum AccessError {
    /// Completes "uses … on shared memory".
    Unsupported(&'static str),
    Fault,
    Io(io::Error),
}

impl From<io::Error> for AccessError {
    fn from(error: io::Error) -> AccessError {
        match error.raw_os_error() {
            Some(abi::EFAULT) => AccessError::Fault,
            _ => AccessError::Io(error),
        }
    }
}

impl From<Fault> for AccessError {
    fn from(_: Fault) -> AccessError {
        AccessError::Fault
    }
}

/// Completes the instruction that has faulted at `address`. Returns the bytes transferred.
pub fn execute(current: &mut Current, address: u64, logging: Logging) -> Result<u64, AccessError> {
    let tid = current.tid().0;
    let regs = tracee::regs(tid)?;
    check_thread(current, &regs)?;
    let (decoded, scratch) = decode(current, &regs);
    match decoded {
        Some(Decoded::String(string)) => execute_string(current, &string, regs, logging),
        Some(Decoded::Operand(operand)) if address.wrapping_sub(operand.address) < operand.len => {
            let mut cpu = Cpu {
                injector: current.injector(current.tid())?,
                scratch,
                before: regs,
                after: regs,
            };
            let len = match execute_loop(current, &operand, &mut cpu, logging)? {
                Some(len) => len,
                None => {
                    ptrace::poke(tid, scratch.code, &operand.code)?;
                    match logging != Logging::Off && operand.effect != Effect::Load {
                        true => execute_logged(current, &operand, &mut cpu)?,
                        false => execute_operand(current, &operand, &mut cpu)?,
                    }
                    cpu.after.rip = operand.next_ip;
                    operand.len
                }
            };
            *cpu.injector.saved_mut() = cpu.after;
            cpu.injector.finish()?;
            Ok(len)
        }
        _ => Err(AccessError::Unsupported("an unsupported instruction")),
    }
}

fn decode(current: &Current, regs: &Regs) -> (Option<Decoded>, Scratch) {
    let mut bytes = [0; MAX_INSTRUCTION];
    let len = mem::read(current.tid().0, regs.rip, &mut bytes).unwrap_or(0);
    let scratch = Scratch {
        code: current.stub() + gadget::RELOCATED,
        data: current.stub() + gadget::OPERAND,
    };
    (instruction::decode(&bytes[..len], regs, scratch), scratch)
}

/// Whether the instruction that has faulted writes to forwarded memory.
pub fn is_store(current: &Current) -> io::Result<bool> {
    let regs = tracee::regs(current.tid().0)?;
    Ok(match decode(current, &regs).0 {
        Some(Decoded::Operand(operand)) => operand.effect != Effect::Load,
        Some(Decoded::String(_)) => current.forwarded_maps().contains(regs.rdi),
        _ => false,
    })
}

fn check_thread(current: &Current, regs: &Regs) -> Result<(), AccessError> {
    let (tid, maps) = (current.tid().0, current.forwarded_maps());
    let (robust_list, _) = process::robust_list(tid)?;
    let mut pending = current.thread().pending_signals();
    Err(AccessError::Unsupported(if maps.contains(regs.rsp) {
        "a stack"
    } else if forwarded::has_robust_mutex(tid, robust_list, |at| maps.contains(at)) {
        "a robust mutex"
    } else if is_in_critical_section(current, regs)? {
        "an rseq critical section"
    } else if resets_shared_handler(current) {
        "a thread that blocks SIGBUS"
    } else if pending.any(|signo| signo == abi::SIGTRAP) {
        "an instruction with SIGTRAP pending"
    } else {
        return Ok(());
    }))
}

/// Whether each fault removes the `SIGBUS` handler for a moment, which other threads could notice.
fn resets_shared_handler(current: &Current) -> bool {
    current.thread().mask() & abi::bit(abi::SIGBUS) != 0
        && current.sigaction(abi::SIGBUS)[0] != abi::SIG_DFL
        && !current.is_single_threaded()
}

/// Per-CPU data is not exclusive across nodes.
fn is_in_critical_section(current: &Current, regs: &Regs) -> io::Result<bool> {
    let word = |address: u64, index: u64| {
        let bytes = current
            .memory()
            .read_vec(address.wrapping_add(8 * index), 8);
        bytes.map_or(0, |bytes| word64(&bytes, 0))
    };
    Ok(match word(current.rseq_address()?, 1) {
        0 => false,
        section => regs.rip.wrapping_sub(word(section, 1)) < word(section, 2),
    })
}

/// Runs the relocated instruction, each time from the same general registers.
struct Cpu {
    injector: Injector,
    scratch: Scratch,
    before: Regs,
    after: Regs,
}

impl Cpu {
    /// Returns the operand as the instruction leaves it.
    fn run(&mut self, operand: &[u8]) -> io::Result<Vec<u8>> {
        let tid = self.injector.pid()?;
        mem::write_all(tid, self.scratch.data, operand)?;
        let start = Regs {
            rip: self.scratch.code,
            ..self.before
        };
        // A stale SIGTRAP stops the thread before the instruction.
        self.after = start;
        while self.after.rip == start.rip {
            self.after = self.injector.run(&start)?;
        }
        mem::read_vec(tid, self.scratch.data, operand.len())
    }

    fn run_on_word(&mut self, word: u64) -> io::Result<u64> {
        Ok(word64(&self.run(&word.to_le_bytes())?, 0))
    }

    fn run_other(&mut self, other: &Instruction, operand: &[u8]) -> io::Result<Vec<u8>> {
        let code = instruction::relocate(*other, self.scratch).ok_or(io::ErrorKind::InvalidData)?;
        ptrace::poke(self.injector.pid()?, self.scratch.code, &code)?;
        self.run(operand)
    }
}

impl bulk::Thread for (&ForwardedMaps, &mut Cpu) {
    fn may_store(&self, address: u64, len: u64) -> bool {
        let mapping = self.0.at(address);
        mapping.is_some_and(|it| it.prot & abi::PROT_WRITE != 0 && len <= it.range.end - address)
    }

    fn stored_by(&mut self, store: &Instruction) -> Option<Vec<u8>> {
        self.1
            .run_other(store, &vec![0; store.memory_size().size()])
            .ok()
    }
}

/// Executes some iterations if a store belongs to a copy loop. Returns the bytes stored.
fn execute_loop(
    current: &mut Current,
    first: &Operand,
    cpu: &mut Cpu,
    logging: Logging,
) -> Result<Option<u64>, AccessError> {
    if first.effect != Effect::Store
        || first.len < 16
        || logging == Logging::SingleStores
        || !current.deputy().may_scatter()
    {
        return Ok(None);
    }
    let (regs, mut thread) = (cpu.before, (current.forwarded_maps(), &mut *cpu));
    let Some(batch) = bulk::interpret(regs, &current.memory(), &mut thread) else {
        return Ok(None);
    };
    let thread = Stopped::known(current.tid().0);
    let before = thread.xsave()?;
    for vector in &batch.vectors {
        if let Some(load) = &vector.load {
            cpu.run_other(load, &vector.bytes)?;
        }
    }
    let (deputy, extents) = (current.deputy(), &batch.extents);
    let stored = match logging {
        Logging::Off => deputy.scatter(extents, &batch.data)?,
        _ => deputy.scatter_logged(extents, &batch.data, (&batch.regs, &thread.xsave()?))?,
    };
    if !matches!(stored, Ok(true)) {
        thread.set_xsave(&before)?;
        cpu.after = cpu.before;
        return Ok(stored.map(|_| None)?);
    }
    cpu.after = batch.regs;
    Ok(Some(batch.data.len() as u64))
}

fn execute_operand(
    current: &mut Current,
    operand: &Operand,
    cpu: &mut Cpu,
) -> Result<(), AccessError> {
    let (address, len) = (operand.address, operand.len as usize);
    let thread = Stopped::known(current.tid().0);
    let memory = current.full_memory();
    match operand.effect {
        Effect::Load => drop(cpu.run(&memory.read_vec(address, len)?)?),
        Effect::Modify => memory.write(address, &cpu.run(&memory.read_vec(address, len)?)?)?,
        Effect::Store => {
            let saved = operand.pops_x87.then(|| thread.xsave()).transpose()?;
            if memory.write(address, &cpu.run(&vec![0; len])?).is_err() {
                saved.map_or(Ok(()), |saved| thread.set_xsave(&saved))?;
                return Err(AccessError::Fault);
            }
        }
        Effect::MaskedStore => {
            // The stored bytes are those that do not depend on the old contents.
            let (data, other) = (cpu.run(&vec![0; len])?, cpu.run(&vec![!0; len])?);
            let stored = Vec::from_iter((0..len).filter(|at| data[*at] == other[*at]));
            for run in stored.chunk_by(|at, next| at + 1 == *next) {
                memory.write(address + run[0] as u64, &data[run[0]..][..run.len()])?;
            }
        }
        Effect::Atomic(function) => {
            let update = derive_update(function, cpu)?;
            let old = current.deputy().update(address, operand.len, update)??;
            if update.expected != Some(old) {
                cpu.run_on_word(old)?;
            }
        }
    }
    Ok(())
}

/// Executes a write as one request whose outcome is known beforehand, so that a recovery can complete
/// the instruction. An atomic one becomes a compare-and-swap.
fn execute_logged(
    current: &mut Current,
    operand: &Operand,
    cpu: &mut Cpu,
) -> Result<(), AccessError> {
    const MAX_ATTEMPTS: usize = 64;
    let (address, len) = (operand.address, operand.len as usize);
    if operand.pops_x87 {
        return Err(UNRECOVERABLE);
    }
    for _ in 0..MAX_ATTEMPTS {
        let old = match operand.effect {
            Effect::Store | Effect::MaskedStore => vec![0; len],
            _ => current.full_memory().read_vec(address, len)?,
        };
        let mut new = cpu.run(&old)?;
        if operand.effect == Effect::MaskedStore {
            let other = cpu.run(&vec![!0; len])?;
            new.truncate((0..len).filter(|at| new[*at] == other[*at]).count());
            if !other.starts_with(&new) {
                break;
            }
        }
        let expected = matches!(operand.effect, Effect::Atomic(_)).then_some(&old[..]);
        let after = Regs {
            rip: operand.next_ip,
            ..cpu.after
        };
        if store_logged(current, address, &new, expected, &after)? {
            return Ok(());
        }
    }
    Err(UNRECOVERABLE)
}

fn store_logged(
    current: &mut Current,
    address: u64,
    data: &[u8],
    expected: Option<&[u8]>,
    after: &Regs,
) -> Result<bool, AccessError> {
    if !current.forwarded_maps().covers(address, data.len() as u64) {
        return Err(UNRECOVERABLE);
    }
    Ok(current
        .deputy()
        .store_logged(address, data, expected, after)??)
}

/// Finds the constants of a function by running the instruction on known operands.
fn derive_update(function: Function, cpu: &mut Cpu) -> io::Result<Update> {
    let (expected, and, xor, add) = match function {
        Function::Add => (None, !0, 0, cpu.run_on_word(0)?),
        Function::Negate => (None, !0, !0, 1),
        Function::Bitwise => {
            let of_zeros = cpu.run_on_word(0)?;
            (None, of_zeros ^ cpu.run_on_word(!0)?, of_zeros, 0)
        }
        Function::ReplaceIf(old) => (Some(old), 0, cpu.run_on_word(old)?, 0),
    };
    Ok(Update {
        expected,
        and,
        xor,
        add,
    })
}

/// Executes some iterations. The thread faults again for the rest.
fn execute_string(
    current: &mut Current,
    string: &StringOp,
    mut regs: Regs,
    logging: Logging,
) -> Result<u64, AccessError> {
    let descends = regs.eflags & DIRECTION_FLAG != 0;
    let left = if string.repeats { regs.rcx } else { 1 };
    let room = match string.copies {
        true => MAX_ACCESS.min(regs.rdi.abs_diff(regs.rsi)),
        false => MAX_ACCESS,
    };
    let count = left.min(room / string.element).max(1);
    let len = count * string.element;
    let (below, step) = match descends {
        true => (len - string.element, len.wrapping_neg()),
        false => (0, len),
    };
    let memory = current.full_memory();
    let data = match string.copies {
        true => memory.read_vec(regs.rsi.wrapping_sub(below), len as usize)?,
        false => regs.rax.to_le_bytes()[..string.element as usize].repeat(count as usize),
    };
    let destination = regs.rdi.wrapping_sub(below);
    regs.rdi = regs.rdi.wrapping_add(step);
    if string.copies {
        regs.rsi = regs.rsi.wrapping_add(step);
    }
    if string.repeats {
        regs.rcx = left.wrapping_sub(count);
    }
    if count == left {
        regs.rip = string.next_ip;
    }
    if logging != Logging::Off && current.forwarded_maps().overlaps(destination, len) {
        store_logged(current, destination, &data, None, &regs)?;
    } else {
        current.full_memory().write(destination, &data)?;
    }
    tracee::set_regs(current.tid().0, &regs)?;
    Ok(len)
}
