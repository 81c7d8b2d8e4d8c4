//! Translates the XSAVE areas of the signal frames on a process's stacks.
//!
//! `rt_sigreturn` silently restores only the SSE registers from an area that is not in the kernel's
//! own format. That format may need more room than the frame has, and a frame cannot be told from
//! the remains of an earlier one among live variables. So the translation goes into a new mapping,
//! and only the frame's pointer is changed.

use std::io;
use std::mem::offset_of;

use libc::{REG_CSGSFS, REG_RSP, ucontext_t};

use crate::image::Program;
use crate::image::format::cpu_state::Syscall;
use crate::image::format::signal_frames::stacks;
use crate::sys::abi::{self, PAGE};
use crate::sys::mem::{self, word64};
use crate::sys::regs::index::RSP;
use crate::sys::stub::frame;
use crate::sys::xsave;

const REGISTERS: usize = offset_of!(ucontext_t, uc_mcontext.gregs);
const POINTER: usize = offset_of!(ucontext_t, uc_mcontext.fpregs);
const USER_CS: u16 = 0x33;
/// The kernel places the area at most this far above the context.
const MAX_DISTANCE: u64 = 1024;
/// The size of a mapping for a translated area, and the mark at its end.
const MAPPING_LEN: u64 = 4 * PAGE;
const MARK: [u8; 8] = *b"mosxsave";
const MARK_AT: u64 = MAPPING_LEN - MARK.len() as u64;
/// The limit on the stacks of one thread that frames lead to.
const MAX_STACKS: usize = 16;

pub(super) struct SavedRegisters {
    /// The address of the frame's pointer to the area.
    pointer: u64,
    /// The mapping that an earlier translation has created.
    mapping: Option<u64>,
    area: Vec<u8>,
    /// The stack pointer of the interrupted code.
    rsp: u64,
}

impl SavedRegisters {
    pub(super) fn find(pid: i32, program: &Program) -> Vec<SavedRegisters> {
        let (mut found, mut searched) = (Vec::new(), Vec::<(u64, u64)>::new());
        for thread in &program.threads {
            let rsp = thread.regs.get(RSP).copied().unwrap_or(0);
            let mut pending = stacks(rsp, thread.altstack, &program.areas);
            searched.clear();
            while let Some((start, end)) = pending.pop().filter(|_| searched.len() < MAX_STACKS) {
                if searched.iter().any(|it| it.0 <= start && end <= it.1) {
                    continue;
                }
                searched.push((start, end));
                for frame in Self::on_stack(pid, start, end) {
                    // A handler on the alternate stack may have interrupted one on another stack.
                    pending.extend(stacks(frame.rsp, (0, libc::SS_DISABLE, 0), &program.areas));
                    found.push(frame);
                }
            }
        }
        found.sort_by_key(|it| it.pointer);
        found.dedup_by_key(|it| it.pointer);
        found
    }

    fn on_stack(pid: i32, start: u64, end: u64) -> Vec<SavedRegisters> {
        let mut stack = vec![0; (end - start) as usize];
        let len = mem::read(pid, start, &mut stack).unwrap_or(0);
        let contexts = stack[..len].windows(POINTER + 8).enumerate().step_by(16);
        Vec::from_iter(contexts.filter_map(|(at, it)| Self::of_context(pid, start + at as u64, it)))
    }

    fn of_context(pid: i32, address: u64, context: &[u8]) -> Option<SavedRegisters> {
        let register = |index: i32| word64(context, REGISTERS + 8 * index as usize);
        if !frame::is_context_flags(word64(context, 0)) || register(REG_CSGSFS) as u16 != USER_CS {
            return None;
        }
        let target = word64(context, POINTER);
        let has_mark = || mem::read_vec(pid, target.wrapping_add(MARK_AT), MARK.len());
        let mapping = match target.wrapping_sub(address) {
            ..=MAX_DISTANCE => None,
            _ => Some((has_mark().ok()? == MARK).then_some(target)?),
        };
        let mut bytes = vec![0; MAPPING_LEN as usize];
        let len = mem::read(pid, target, &mut bytes).ok()?;
        Some(SavedRegisters {
            pointer: address + POINTER as u64,
            mapping,
            area: frame::area_of(&bytes[..len])?,
            rsp: register(REG_RSP),
        })
    }

    pub(super) fn live(&self) -> u64 {
        xsave::live(&self.area)
    }

    pub(super) fn translate(&self, pid: i32, syscall: Syscall) -> io::Result<()> {
        if frame::is_native(&self.area) {
            return Ok(());
        }
        let state = frame::xstate(&xsave::to_local(&self.area)?);
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS;
        let mapping = match self.mapping {
            Some(mapping) => mapping,
            None => syscall(abi::SYS_MMAP, [0, MAPPING_LEN, prot, flags, u64::MAX, 0])?,
        };
        mem::write_all(pid, mapping, &state)?;
        mem::write_all(pid, mapping + MARK_AT, &MARK)?;
        mem::write_all(pid, self.pointer, &mapping.to_le_bytes())
    }
}
