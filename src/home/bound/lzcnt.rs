//! Finds `lzcnt`, which a CPU without it executes as `bsr`: with another result, and no fault.

use iced_x86::{Decoder, DecoderOptions, Mnemonic};

use crate::image::Area;
use crate::sys::{abi, mem};
use crate::wire::cpu::libraries::{Control, Library};

/// Less anonymous code than this holds only callback thunks.
const MIN_JIT_LEN: u64 = 64 << 10;
/// JIT compilers that `variables` keeps from emitting the instruction.
const LIMITED_JITS: [&str; 3] = ["libjvm.", "libllvmlite", "libtorch_cpu"];
/// The greatest distance from a vector comparison to the `lzcnt` of its result.
const VECTOR_DISTANCE: usize = 1024;
const CHUNK_LEN: usize = 16 << 20;

/// Whether the process may execute it, or generate code that does.
pub(super) fn is_used(pid: i32, vmas: &[Area]) -> bool {
    let mut paths = vmas.iter().filter_map(|it| Some(&it.file.as_ref()?.path));
    let jit_is_limited = paths.any(|path| LIMITED_JITS.iter().any(|it| path.contains(it)));
    let is_code = |vma: &&Area| vma.is_program() && u64::from(vma.prot) & abi::PROT_EXEC != 0;
    let is_limited = |it: &Library| !matches!(it.control, Control::None | Control::Unneeded);
    vmas.iter().filter(is_code).any(|vma| match &vma.file {
        None => vma.len() >= MIN_JIT_LEN && !jit_is_limited,
        Some(file) if Library::at(&file.path).is_some_and(is_limited) => false,
        Some(_) => (vma.start..vma.end).step_by(CHUNK_LEN).any(|start| {
            let mut code = vec![0; (CHUNK_LEN + 4).min((vma.end - start) as usize)];
            mem::read(pid, start, &mut code).is_ok_and(|len| is_in(&code[..len]))
        }),
    })
}

fn is_in(code: &[u8]) -> bool {
    let may_be = |at| {
        matches!(
            code[at..],
            [0xf3, 0x0f, 0xbd, ..] | [0xf3, 0x40..=0x4f, 0x0f, 0xbd, ..]
        )
    };
    (0..code.len()).any(|at| code[at] == 0xf3 && may_be(at) && is_reachable(code, at))
}

/// Decoding from an arbitrary byte soon finds the instruction boundaries. String functions for AVX2
/// and AVX-512 do not count, because they would fault first.
fn is_reachable(code: &[u8], at: usize) -> bool {
    let start = at.saturating_sub(VECTOR_DISTANCE);
    let moves_mask = |it| matches!(it, Mnemonic::Vpmovmskb | Mnemonic::Kmovd | Mnemonic::Kmovq);
    (Decoder::with_ip(64, &code[start..], start as u64, DecoderOptions::NONE).into_iter())
        .find(|it| it.next_ip() > at as u64 || moves_mask(it.mnemonic()))
        .is_some_and(|it| it.mnemonic() == Mnemonic::Lzcnt)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_scalar_instructions_count() {
        assert!(super::is_in(b"\x90\xf3\x48\x0f\xbd\xc7"));
        // `mov ebx, esi`, or `vpmovmskb eax, ymm0`, precedes.
        assert!(!super::is_in(b"\x89\xf3\x48\x0f\xbd\xc7"));
        assert!(!super::is_in(b"\xc5\xfd\xd7\xc0\xf3\x0f\xbd\xc0"));
    }
}
