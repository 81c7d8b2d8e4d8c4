//! Replacements for the vDSO's `getcpu`. None is longer than the kernel's function.

use crate::image::format::vdso::elf::{entry, symbols};
use crate::sys::abi::SYS_GETCPU;

/// Returns the real CPU and NUMA node on any kernel, without a syscall or `RDPID`.
#[rustfmt::skip]
pub(super) const PORTABLE: [u8; 36] = [
    0xb8, 0x7b, 0, 0, 0,          // mov eax, the selector whose segment limit holds both
    0x0f, 0x03, 0xc0,             // lsl eax, eax
    0x48, 0x85, 0xff, 0x74, 10,   // test rdi, rdi; jz 1f
    0x89, 0xc1,                   // mov ecx, eax
    0x81, 0xe1, 0xff, 0x0f, 0, 0, // and ecx, 0xfff
    0x89, 0x0f,                   // mov [rdi], ecx
    0x48, 0x85, 0xf6, 0x74, 5,    // 1: test rsi, rsi; jz 2f
    0xc1, 0xe8, 12,               // shr eax, 12
    0x89, 0x06,                   // mov [rsi], eax
    0x31, 0xc0, 0xc3,             // 2: xor eax, eax; ret
];

/// The length of the longest [`Emulation`].
pub const MAX_LEN: u64 = 32;

/// A `getcpu` that hides the real CPU. A constant can be replaced while threads execute it: only
/// one aligned word changes, and the instructions that they can reach keep their boundaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emulation {
    /// Returns this CPU and NUMA node 0.
    Constant(u16),
    Syscall,
}

impl Emulation {
    #[rustfmt::skip]
    pub fn code(self) -> Vec<u8> {
        let Emulation::Constant(cpu) = self else {
            return entry(SYS_GETCPU as u32).to_vec();
        };
        let [low, high] = cpu.to_le_bytes();
        vec![
            0xeb, 6, 0, 0, 0, 0, 0, 0, // jmp past the space for the syscall
            0xb8, low, high, 0, 0,     // mov eax, cpu
            0x48, 0x85, 0xff, 0x74, 2, // test rdi, rdi; jz 1f
            0x89, 0x07,                // mov [rdi], eax
            0x31, 0xc0,                // 1: xor eax, eax
            0x48, 0x85, 0xf6, 0x74, 2, // test rsi, rsi; jz 2f
            0x89, 0x06,                // mov [rsi], eax
            0xc3, 0xcc, 0xcc,          // 2: ret
        ]
    }
}

/// The offset of the function in a vDSO.
pub fn find(code: &[u8]) -> Option<usize> {
    let mut functions = symbols(code)?.into_iter();
    functions.find_map(|(name, offset)| (name == "__vdso_getcpu").then_some(offset))
}

/// The offset of the function, if it has been replaced and `at` is in it, past its entry point.
/// A replacement can be restarted there, because it changes neither its arguments nor the stack.
pub fn replacement_around(code: &[u8], at: usize) -> Option<usize> {
    let start = find(code)?;
    let function = code.get(start..)?;
    let starts_like = |it: Emulation| function.starts_with(&it.code()[..8]);
    let is_replaced = function.starts_with(&PORTABLE)
        || starts_like(Emulation::Constant(0))
        || starts_like(Emulation::Syscall);
    (is_replaced && (start + 1..start + PORTABLE.len()).contains(&at)).then_some(start)
}
