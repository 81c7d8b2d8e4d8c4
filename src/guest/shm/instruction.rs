//! Decodes an instruction that has faulted on forwarded memory. No I/O.

use std::ops::RangeInclusive;

use iced_x86::{
    Code, Decoder, DecoderOptions, Encoder, FlowControl, Instruction, InstructionInfoFactory,
    Mnemonic, OpAccess, OpKind, Register,
};

use crate::migrate::deputy::access::Update;
use crate::sys::regs::Regs;

pub const MAX_INSTRUCTION: usize = 15;
const MAX_OPERAND: u64 = 64;
const INT3: u8 = 0xcc;
/// These have a 64-bit address and no other addressing form.
const ABSOLUTE: RangeInclusive<Code> = Code::Mov_AL_moffs8..=Code::Mov_moffs64_RAX;

pub enum Decoded {
    Operand(Operand),
    String(StringOp),
}

/// An instruction with an explicit memory operand.
pub struct Operand {
    pub address: u64,
    pub len: u64,
    pub effect: Effect,
    /// From [`relocate`].
    pub code: Vec<u8>,
    pub next_ip: u64,
    pub pops_x87: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Load,
    Store,
    /// Stores only some of the bytes.
    MaskedStore,
    /// A load and then a store, which need not be atomic.
    Modify,
    Atomic(Function),
}

/// How the new value of an operand depends on the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    Add,
    Negate,
    /// Each bit is kept, set, cleared or inverted.
    Bitwise,
    ReplaceIf(u64),
}

/// `movs` or `stos`.
pub struct StringOp {
    pub copies: bool,
    pub repeats: bool,
    pub element: u64,
    pub next_ip: u64,
}

/// Where a relocated instruction and its operand are placed.
#[derive(Clone, Copy)]
pub struct Scratch {
    pub code: u64,
    pub data: u64,
}

/// Returns `None` for an instruction that cannot be forwarded.
pub fn decode(bytes: &[u8], regs: &Regs, scratch: Scratch) -> Option<Decoded> {
    let instruction = Decoder::with_ip(64, bytes, regs.rip, DecoderOptions::NONE).decode();
    if instruction.flow_control() != FlowControl::Next || regs.traps() || !regs.is_64_bit() {
        return None;
    }
    match instruction.is_string_instruction() {
        true => string(&instruction).map(Decoded::String),
        false => operand(instruction, regs, scratch).map(Decoded::Operand),
    }
}

fn string(instruction: &Instruction) -> Option<StringOp> {
    use Mnemonic::{Movsb, Movsd, Movsq, Movsw, Stosb, Stosd, Stosq, Stosw};
    let copies = match instruction.mnemonic() {
        Movsb | Movsw | Movsd | Movsq => true,
        Stosb | Stosw | Stosd | Stosq => false,
        _ => return None,
    };
    let is_plain = instruction.op0_kind() == OpKind::MemoryESRDI
        && !instruction.has_segment_prefix()
        && !instruction.has_repne_prefix();
    is_plain.then(|| StringOp {
        copies,
        repeats: instruction.has_rep_prefix(),
        element: instruction.memory_size().size() as u64,
        next_ip: instruction.next_ip(),
    })
}

fn operand(instruction: Instruction, regs: &Regs, scratch: Scratch) -> Option<Operand> {
    use Mnemonic::{Clflush, Clflushopt, Clwb};
    let index = instruction.op_kinds().position(|it| it == OpKind::Memory)? as u32;
    let len = instruction.memory_size().size() as u64;
    if !(1..=MAX_OPERAND).contains(&len)
        || instruction.is_vsib()
        || instruction.memory_base() == Register::RSP && instruction.is_stack_instruction()
        || matches!(instruction.mnemonic(), Clflush | Clflushopt | Clwb)
    {
        return None;
    }
    let offset = bit_string_offset(&instruction, regs, len)?;
    let address = instruction
        .virtual_address(index, 0, |register, _, _| value(regs, register))?
        .wrapping_add_signed(offset);
    let mut factory = InstructionInfoFactory::new();
    let effect = match factory.info(&instruction).op_access(index) {
        OpAccess::Read | OpAccess::CondRead => Effect::Load,
        _ if is_masked(&instruction) => Effect::MaskedStore,
        OpAccess::Write => Effect::Store,
        OpAccess::ReadWrite | OpAccess::ReadCondWrite => {
            read_modify_write(&instruction, regs, Update::fits(address, len))?
        }
        _ => return None,
    };
    let pops_x87 = instruction.fpu_stack_increment_info().increment() > 0;
    let data = scratch.data.wrapping_add_signed(-offset);
    Some(Operand {
        address,
        len,
        effect,
        code: relocate(instruction, Scratch { data, ..scratch })?,
        next_ip: instruction.next_ip(),
        pops_x87,
    })
}

/// Encodes an instruction with its operand in the scratch buffer, followed by a trap.
pub fn relocate(mut instruction: Instruction, scratch: Scratch) -> Option<Vec<u8>> {
    instruction.set_segment_prefix(Register::None);
    if !ABSOLUTE.contains(&instruction.code()) {
        instruction.set_memory_base(Register::RIP);
    }
    instruction.set_memory_index(Register::None);
    instruction.set_memory_index_scale(1);
    instruction.set_memory_displ_size(8);
    instruction.set_memory_displacement64(scratch.data);
    let mut encoder = Encoder::new(64);
    encoder.encode(&instruction, scratch.code).ok()?;
    encoder.write_u8(INT3);
    Some(encoder.take_buffer())
}

fn is_masked(instruction: &Instruction) -> bool {
    use Mnemonic::{Vmaskmovpd, Vmaskmovps, Vpmaskmovd, Vpmaskmovq};
    instruction.has_op_mask()
        || [Vmaskmovpd, Vmaskmovps, Vpmaskmovd, Vpmaskmovq].contains(&instruction.mnemonic())
}

/// Unlocked instructions are made atomic too where possible, which saves a round trip.
fn read_modify_write(instruction: &Instruction, regs: &Regs, fits: bool) -> Option<Effect> {
    use Mnemonic as M;
    let function = match instruction.mnemonic() {
        M::Add | M::Adc | M::Sub | M::Sbb | M::Inc | M::Dec | M::Xadd => Function::Add,
        M::And | M::Or | M::Xor | M::Not | M::Bts | M::Btr | M::Btc | M::Xchg => Function::Bitwise,
        M::Neg => Function::Negate,
        M::Cmpxchg => Function::ReplaceIf(regs.rax),
        M::Cmpxchg8b => Function::ReplaceIf(regs.rdx << 32 | regs.rax & 0xffff_ffff),
        M::Shl | M::Sal | M::Shr | M::Sar | M::Shld | M::Shrd => return Some(Effect::Modify),
        M::Rol | M::Ror | M::Rcl | M::Rcr => return Some(Effect::Modify),
        _ => return None,
    };
    let is_locked = instruction.has_lock_prefix() || instruction.mnemonic() == M::Xchg;
    match fits {
        true => Some(Effect::Atomic(function)),
        false => (!is_locked).then_some(Effect::Modify),
    }
}

/// A bit number in a register can select a word before or after the operand.
fn bit_string_offset(instruction: &Instruction, regs: &Regs, len: u64) -> Option<i64> {
    use Mnemonic::{Bt, Btc, Btr, Bts};
    if !matches!(instruction.mnemonic(), Bt | Btc | Btr | Bts)
        || instruction.op1_kind() != OpKind::Register
    {
        return Some(0);
    }
    let unused = 64 - 8 * len;
    let bit = (value(regs, instruction.op1_register())? << unused) as i64 >> unused;
    Some(bit.div_euclid(8 * len as i64) * len as i64)
}

/// The value of an address register, or the base of a segment.
pub fn value(regs: &Regs, register: Register) -> Option<u64> {
    let general = [
        regs.rax, regs.rcx, regs.rdx, regs.rbx, regs.rsp, regs.rbp, regs.rsi, regs.rdi, regs.r8,
        regs.r9, regs.r10, regs.r11, regs.r12, regs.r13, regs.r14, regs.r15,
    ];
    match register {
        Register::FS => Some(regs.fs_base),
        Register::GS => Some(regs.gs_base),
        _ if register.is_segment_register() => Some(0),
        _ if register.is_gpr() && !register.is_gpr8() => {
            general.get(register.full_register().number()).copied()
        }
        _ => None,
    }
}
