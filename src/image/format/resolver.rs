//! Makes the trampolines of glibc's dynamic linker independent of the CPU.
//!
//! Lazy binding and TLS descriptors save the registers on the stack. The linker chooses XSAVE or
//! XSAVEC, and the size of the area, when the program starts. Another CPU may lack the instruction
//! or overrun the area. No variable avoids this: `LD_BIND_NOW` breaks MKL, and hiding XSAVE also
//! hides AVX and FMA. So the instruction that allocates each area is replaced in memory.

use std::io;
use std::ops::Range;

use iced_x86::{Decoder, DecoderOptions, Mnemonic, OpKind, Register};

use crate::image::format::cpu_state::Syscall;
use crate::image::{Area, Thread};
use crate::sys::abi::{self, PAGE};
use crate::sys::mem::{self, ProcMem, word64};
use crate::sys::regs::Regs;

/// `and rsp, -64`, which precedes the allocation.
const ALIGN: [u8; 4] = [0x48, 0x83, 0xe4, 0xc0];
/// `sub rsp, [rip + disp32]`, and `sub rsp, imm32`.
const SUB_VARIABLE: [u8; 3] = [0x48, 0x2b, 0x25];
const SUB_CONSTANT: [u8; 3] = [0x48, 0x81, 0xec];
/// A two-byte `nop`, and `jmp rel32`.
const JUMP: [u8; 3] = [0x66, 0x90, 0xe9];
/// The length of each of these three with its operand.
const PATCH_LEN: usize = 7;
/// The XSAVE and XSAVEC variants of a trampoline share this much code after the allocation.
const SHARED_LEN: usize = 16;
/// Room for the general registers and the largest standard area, without and with AMX.
const AREA_LEN: u32 = 2688 + 256;
const AMX_AREA_LEN: u32 = 11008 + 256;
const TILE_DATA: u32 = 1 << 18;
const MAX_INSTRUCTIONS: usize = 64;
const MAX_CODE_LEN: u64 = 1 << 20;
/// The stack that a symbol lookup uses.
const LOOKUP_STACK: usize = 2048;

struct Trampoline {
    /// Offsets from the allocation to the end of the XRSTOR.
    span: Range<usize>,
    is_compacted: bool,
    saves_tiles: bool,
}

impl Trampoline {
    fn at(code: &[u8], start: usize) -> Option<Trampoline> {
        let (mut is_compacted, mut saves_tiles) = (None, false);
        let rest = code.get(start + PATCH_LEN..)?;
        let decoder = Decoder::with_ip(64, rest, (start + PATCH_LEN) as u64, DecoderOptions::NONE);
        for it in decoder.into_iter().take(MAX_INSTRUCTIONS) {
            match (it.mnemonic(), it.op0_register(), it.op1_kind()) {
                (Mnemonic::Mov, Register::EAX, OpKind::Immediate32) => {
                    saves_tiles = it.immediate32() & TILE_DATA != 0;
                }
                (Mnemonic::Xsave, ..) => is_compacted = Some(false),
                (Mnemonic::Xsavec, ..) => is_compacted = Some(true),
                (Mnemonic::Xrstor, ..) => {
                    return Some(Trampoline {
                        span: start..it.next_ip() as usize,
                        is_compacted: is_compacted?,
                        saves_tiles,
                    });
                }
                _ => {}
            }
        }
        None
    }
}

/// The code of a stopped process's dynamic linker.
pub(super) struct Linker {
    pid: i32,
    start: u64,
    code: Vec<u8>,
    trampolines: Vec<Trampoline>,
}

impl Linker {
    /// `None` if the process does not use glibc's.
    pub(super) fn of(pid: i32, vmas: &[Area]) -> io::Result<Option<Linker>> {
        let is_linker = |vma: &&Area| {
            let name = vma.file.as_ref().and_then(|it| it.path.rsplit('/').next());
            u64::from(vma.prot) == abi::PROT_READ | abi::PROT_EXEC
                && name
                    .is_some_and(|it| it.starts_with("ld-linux-x86-64") || it.starts_with("ld-2."))
        };
        let mut parts = vmas.iter().filter(is_linker);
        let Some(&Area { start, end, .. }) = parts.next() else {
            return Ok(None);
        };
        let end = parts.fold(end, |end, it| if it.start == end { it.end } else { end });
        let code = mem::read_vec(pid, start, (end - start).min(MAX_CODE_LEN) as usize)?;
        let allocates = |bytes: &[u8]| {
            let forms = [SUB_VARIABLE, SUB_CONSTANT, JUMP];
            bytes[3] == ALIGN[3] && bytes[..4] == ALIGN && forms.iter().any(|it| bytes[4..] == *it)
        };
        let sites = code.windows(ALIGN.len() + JUMP.len()).enumerate();
        let trampolines = (sites.filter(|it| allocates(it.1)))
            .filter_map(|it| Trampoline::at(&code, it.0 + ALIGN.len()))
            .collect();
        Ok(Some(Linker {
            pid,
            start,
            code,
            trampolines,
        }))
    }

    fn unpatched(&self) -> impl Iterator<Item = &Trampoline> {
        (self.trampolines.iter()).filter(|it| self.code[it.span.start..].starts_with(&SUB_VARIABLE))
    }

    pub(super) fn is_patched(&self) -> bool {
        self.unpatched().next().is_none()
    }

    /// An XSAVEC variant continues in its XSAVE variant, which allocates enough for any CPU.
    fn patch_for(&self, trampoline: &Trampoline) -> Vec<u8> {
        let shared = |it: &Trampoline| self.code[it.span.start + PATCH_LEN..].get(..SHARED_LEN);
        let is_twin = |it: &&Trampoline| !it.is_compacted && shared(it) == shared(trampoline);
        let twins = self.trampolines.iter().filter(is_twin);
        let start = trampoline.span.start;
        let (opcode, operand) = match twins.min_by_key(|it| it.span.start.abs_diff(start)) {
            Some(twin) if trampoline.is_compacted => {
                (JUMP, twin.span.start.wrapping_sub(start + PATCH_LEN) as u32)
            }
            _ if trampoline.saves_tiles => (SUB_CONSTANT, AMX_AREA_LEN),
            _ => (SUB_CONSTANT, AREA_LEN),
        };
        [&opcode[..], &operand.to_le_bytes()].concat()
    }

    pub(super) fn patch(&self, syscall: Syscall) -> io::Result<()> {
        for trampoline in self.unpatched() {
            let address = self.start + trampoline.span.start as u64;
            let patch = self.patch_for(trampoline);
            let forced = ProcMem::open(self.pid).and_then(|it| it.write_all(address, &patch));
            if forced.is_err() {
                // The kernel was booted with `proc_mem.force_override`.
                let (page, len) = (address & !(PAGE - 1), address % PAGE + PATCH_LEN as u64);
                let prot = abi::PROT_READ | abi::PROT_EXEC;
                syscall(
                    abi::SYS_MPROTECT,
                    [page, len, prot | abi::PROT_WRITE, 0, 0, 0],
                )?;
                mem::write_all(self.pid, address, &patch)?;
                syscall(abi::SYS_MPROTECT, [page, len, prot, 0, 0, 0])?;
            }
        }
        Ok(())
    }

    /// Whether a trampoline has registers of this thread on its stack.
    pub(super) fn is_resolving(&self, thread: &Thread) -> io::Result<bool> {
        let regs = Regs::from_array(thread.registers()?);
        let offset = |address: u64| address.wrapping_sub(self.start) as usize;
        let in_trampoline = |at| {
            self.trampolines
                .iter()
                .any(|it| it.span.contains(&offset(at)))
        };
        // A lookup makes no syscalls, so a return address on the stack is then a stale one.
        let around = offset(regs.rip).checked_sub(abi::SYSCALL.len());
        let around = around.and_then(|at| self.code.get(at..)?.get(..2 * abi::SYSCALL.len()));
        if around.is_none_or(|it| it.starts_with(&abi::SYSCALL) || it.ends_with(&abi::SYSCALL)) {
            return Ok(false);
        }
        // The trampolines make their call with the stack aligned to 64 bytes.
        let mut stack = [0; LOOKUP_STACK];
        let len = mem::read(self.pid, regs.rsp | 56, &mut stack).unwrap_or(0);
        let mut slots = stack[..len]
            .as_chunks::<64>()
            .0
            .iter()
            .map(|it| word64(it, 0));
        Ok(in_trampoline(regs.rip) || slots.any(in_trampoline))
    }
}
