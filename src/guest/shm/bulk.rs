//! Interprets the vector loops of `memcpy` and `memset`, so that one request carries many stores.
//!
//! It follows the program from a faulting store for as long as that only moves vectors from local to
//! forwarded memory, counts and branches. Such code cannot observe whether its stores are complete,
//! and home makes them in the same order. No I/O.

use std::collections::HashMap;

use iced_x86::{ConditionCode, Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};

use super::instruction::{MAX_INSTRUCTION, value};
use crate::migrate::deputy::access::MAX_ACCESS;
use crate::sys::abi::PAGE;
use crate::sys::regs::Regs;
use crate::sys::stub::stage::request::Extent;
use crate::syscall::GuestMemory;

/// A loop lies within this distance of its faulting store.
const REACH: u64 = 1024;
/// So many instructions without a store are no copy.
const MAX_GAP: u32 = 64;

const CARRY: u64 = 1;
const PARITY: u64 = 1 << 2;
const AUXILIARY: u64 = 1 << 4;
const ZERO: u64 = 1 << 6;
const SIGN: u64 = 1 << 7;
const OVERFLOW: u64 = 1 << 11;

/// The stopped thread.
pub trait Thread {
    /// Whether a range is forwarded and writable.
    fn may_store(&self, address: u64, len: u64) -> bool;
    /// What a store would write with the thread's real registers.
    fn stored_by(&mut self, store: &Instruction) -> Option<Vec<u8>>;
}

/// The known low bytes of a vector register, and the last instruction that loaded it.
#[derive(Default)]
pub struct Vector {
    pub bytes: Vec<u8>,
    pub load: Option<Instruction>,
}

/// The effects of the interpreted instructions.
#[derive(Default)]
pub struct Batch {
    pub regs: Regs,
    pub vectors: [Vector; 32],
    pub extents: Vec<Extent>,
    pub data: Vec<u8>,
}

struct Interpreter<'a> {
    batch: Batch,
    thread: &'a mut dyn Thread,
    /// Reads of forwarded memory fail.
    memory: &'a dyn GuestMemory,
    pages: HashMap<u64, Option<Vec<u8>>>,
}

/// Returns `None` unless there are several stores.
pub fn interpret(regs: Regs, memory: &dyn GuestMemory, thread: &mut dyn Thread) -> Option<Batch> {
    let batch = Batch {
        regs,
        ..Batch::default()
    };
    let mut it = Interpreter {
        batch,
        thread,
        memory,
        pages: HashMap::new(),
    };
    let (mut code, mut gap, mut stores) = (vec![None; 2 * REACH as usize], 0, 0);
    while gap < MAX_GAP
        && it.batch.data.len() + size_of_val(&it.batch.extents[..]) < MAX_ACCESS as usize
        && let offset = it.batch.regs.rip.wrapping_sub(regs.rip).wrapping_add(REACH)
        && let Some(slot) = code.get_mut(offset as usize)
    {
        let stored = it.batch.data.len();
        let Some(next) = it.step(slot.get_or_insert_with(|| decode(memory, it.batch.regs.rip)))
        else {
            break;
        };
        it.batch.regs.rip = next;
        match it.batch.data.len() == stored {
            true => gap += 1,
            false => (gap, stores) = (0, stores + 1),
        }
    }
    (stores > 1).then_some(it.batch)
}

fn decode(memory: &dyn GuestMemory, rip: u64) -> Instruction {
    let bytes = memory.read_vec(rip, MAX_INSTRUCTION).unwrap_or_default();
    Decoder::with_ip(64, &bytes, rip, DecoderOptions::NONE).decode()
}

impl Interpreter<'_> {
    /// Returns the next address, or `None` without any effect.
    fn step(&mut self, instruction: &Instruction) -> Option<u64> {
        use Mnemonic as M;
        match instruction.mnemonic() {
            M::Movups | M::Movdqu | M::Vmovups | M::Vmovdqu | M::Vmovdqu64 => {
                self.move_vector(instruction, false)?
            }
            M::Movaps | M::Movdqa | M::Vmovaps | M::Vmovdqa | M::Vmovdqa64 => {
                self.move_vector(instruction, true)?
            }
            M::Movntps | M::Movntdq | M::Vmovntps | M::Vmovntdq => {
                self.move_vector(instruction, true)?
            }
            M::Mov | M::Add | M::Sub | M::Cmp | M::Inc | M::Dec => {
                compute(instruction, &mut self.batch.regs)?
            }
            M::Nop | M::Prefetcht0 | M::Prefetcht1 | M::Prefetcht2 | M::Prefetchnta => {}
            _ if instruction.is_jcc_short_or_near() || instruction.is_jmp_short_or_near() => {
                if holds(instruction.condition_code(), self.batch.regs.eflags)? {
                    return Some(instruction.near_branch_target());
                }
            }
            _ => return None,
        }
        Some(instruction.next_ip())
    }

    fn move_vector(&mut self, instruction: &Instruction, is_aligned: bool) -> Option<()> {
        let operand = (0..2).find(|index| instruction.op_kind(*index) == OpKind::Memory)?;
        let register = instruction.op_register(1 - operand);
        let address =
            instruction.virtual_address(operand, 0, |it, _, _| value(&self.batch.regs, it))?;
        if instruction.has_op_mask()
            || is_aligned && !address.is_multiple_of(register.size() as u64)
        {
            return None;
        }
        match operand {
            0 => self.store(instruction, register, address),
            _ => self.load(instruction, register, address),
        }
    }

    fn load(&mut self, instruction: &Instruction, register: Register, address: u64) -> Option<()> {
        let vector = &mut self.batch.vectors[register.number()];
        // Only the last load is repeated on the real register, so it must replace all earlier ones.
        if vector
            .load
            .is_some_and(|load| load.code() != instruction.code())
        {
            return None;
        }
        let (mut bytes, mut done) = ([0; 64], 0);
        while done < register.size() {
            let at = address.checked_add(done as u64)?;
            let read = |start: &u64| self.memory.read_vec(*start, PAGE as usize).ok();
            let page = self.pages.entry(at - at % PAGE).or_insert_with_key(read);
            let rest = &page.as_ref()?[(at % PAGE) as usize..];
            let len = rest.len().min(register.size() - done);
            bytes[done..][..len].copy_from_slice(&rest[..len]);
            done += len;
        }
        bytes[..done].clone_into(&mut vector.bytes);
        vector.load = Some(*instruction);
        Some(())
    }

    fn store(&mut self, instruction: &Instruction, register: Register, address: u64) -> Option<()> {
        let (vector, len) = (&mut self.batch.vectors[register.number()], register.size());
        if !self.thread.may_store(address, len as u64) {
            return None;
        }
        if vector.load.is_none() && vector.bytes.len() < len {
            vector.bytes = self.thread.stored_by(instruction)?;
        }
        self.batch.data.extend_from_slice(vector.bytes.get(..len)?);
        match self.batch.extents.last_mut() {
            Some([start, total]) if *start + *total == address => *total += len as u64,
            _ => self.batch.extents.push([address, len as u64]),
        }
        Some(())
    }
}

/// Integer arithmetic on registers of 32 or 64 bits.
fn compute(instruction: &Instruction, regs: &mut Regs) -> Option<()> {
    use Mnemonic::{Cmp, Dec, Inc, Mov, Sub};
    let read = |it: Register| value(regs, it).filter(|_| it.is_gpr32() || it.is_gpr64());
    let (mnemonic, target) = (instruction.mnemonic(), instruction.op0_register());
    let left = read(target)?;
    let right = match (mnemonic, instruction.op1_kind()) {
        (Inc | Dec, _) => 1,
        (_, OpKind::Register) => read(instruction.op1_register())?,
        _ => instruction.try_immediate(1).ok()?,
    };
    // At the top of a word, 32-bit operands overflow like 64-bit ones.
    let shift = 64 - 8 * target.size();
    let (a, b) = (left << shift, right << shift);
    let ((top, carries), (_, overflows)) = match mnemonic {
        Mov => ((b, false), (0, false)),
        Sub | Cmp | Dec => (a.overflowing_sub(b), (a as i64).overflowing_sub(b as i64)),
        _ => (a.overflowing_add(b), (a as i64).overflowing_add(b as i64)),
    };
    let result = top >> shift;
    let flags = (CARRY * u64::from(carries))
        | (PARITY * u64::from((result as u8).count_ones().is_multiple_of(2)))
        | (AUXILIARY & (left ^ right ^ result))
        | (ZERO * u64::from(result == 0))
        | (SIGN * (top >> 63))
        | (OVERFLOW * u64::from(overflows));
    let changed = match mnemonic {
        Mov => 0,
        Inc | Dec => PARITY | AUXILIARY | ZERO | SIGN | OVERFLOW,
        _ => CARRY | PARITY | AUXILIARY | ZERO | SIGN | OVERFLOW,
    };
    regs.eflags = regs.eflags & !changed | flags & changed;
    if mnemonic != Cmp {
        let Regs {
            rax,
            rcx,
            rdx,
            rbx,
            rsp,
            rbp,
            rsi,
            rdi,
            r8,
            r9,
            r10,
            r11,
            r12,
            r13,
            r14,
            r15,
            ..
        } = regs;
        let general = [
            rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15,
        ];
        *general[target.number()] = result;
    }
    Some(())
}

fn holds(condition: ConditionCode, flags: u64) -> Option<bool> {
    let has = |any: u64| flags & any != 0;
    let is_less = has(SIGN) != has(OVERFLOW);
    Some(match condition {
        ConditionCode::None => true,
        ConditionCode::e => has(ZERO),
        ConditionCode::ne => !has(ZERO),
        ConditionCode::b => has(CARRY),
        ConditionCode::ae => !has(CARRY),
        ConditionCode::be => has(CARRY | ZERO),
        ConditionCode::a => !has(CARRY | ZERO),
        ConditionCode::l => is_less,
        ConditionCode::ge => !is_less,
        ConditionCode::le => is_less || has(ZERO),
        ConditionCode::g => !is_less && !has(ZERO),
        _ => return None,
    })
}
