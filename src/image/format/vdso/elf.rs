//! What is where in a vDSO, which is an ELF image laid out as in memory, and the calls that its functions make.

use crate::sys::abi::SYSCALL;
use crate::sys::errand;

pub const CLOCK_GETTIME: u32 = 228;

const PT_DYNAMIC: u32 = 2;
const DT_STRTAB: u64 = 5;
const DT_SYMTAB: u64 = 6;
const SYMBOL_LEN: usize = 24;
const STT_FUNC: u8 = 2;

/// `mov eax, nr; syscall; ret`
pub fn entry(nr: u32) -> [u8; 8] {
    let [a, b, c, d] = nr.to_le_bytes();
    [0xb8, a, b, c, d, SYSCALL[0], SYSCALL[1], 0xc3]
}

/// Where the segments of an ELF image end that is laid out as in memory. `None` when it is not one.
pub fn end(image: &[u8]) -> Option<usize> {
    let word =
        |at: usize| Some(u64::from_le_bytes(image.get(at..at + 8)?.try_into().ok()?) as usize);
    let ends = segments(image)?.map(|at| word(at + 8)?.checked_add(word(at + 32)?));
    let end = ends.collect::<Option<Vec<usize>>>()?.into_iter().max()?;
    (end <= image.len()).then_some(end)
}

/// Where errands are put in a vDSO.
pub fn errands_at(code: &[u8]) -> Option<usize> {
    Some(code.len().checked_sub(errand::len())? / 16 * 16)
}

/// Where the program headers of an ELF image are. `None` when it is not one.
pub fn segments(image: &[u8]) -> Option<impl Iterator<Item = usize>> {
    let half = |at: usize| Some(u16::from_le_bytes(image.get(at..at + 2)?.try_into().ok()?));
    let headers = u64::from_le_bytes(image.get(32..40)?.try_into().ok()?) as usize;
    let (size, count) = (half(54)? as usize, half(56)? as usize);
    let is_elf = image.get(..4)? == b"\x7fELF" && headers < image.len();
    is_elf.then(|| (0..count).map(move |index| headers + index * size))
}

/// Names and offsets of the functions in an ELF image that is laid out as in memory. `None` when it is not one.
pub fn symbols(image: &[u8]) -> Option<Vec<(String, usize)>> {
    let word = |at: usize| Some(u32::from_le_bytes(image.get(at..at + 4)?.try_into().ok()?));
    let long = |at: usize| Some(u64::from_le_bytes(image.get(at..at + 8)?.try_into().ok()?));
    let mut dynamic = segments(image)?
        .find(|at| word(*at) == Some(PT_DYNAMIC))
        .and_then(|at| long(at + 8))? as usize;
    let (mut strings, mut table) = (None, None);
    loop {
        match (long(dynamic)?, long(dynamic + 8)? as usize) {
            (0, _) => break,
            (DT_STRTAB, at) => strings = Some(at),
            (DT_SYMTAB, at) => table = Some(at),
            _ => {}
        }
        dynamic += 16;
    }
    let (strings, table) = (strings?, table?);
    // The string table follows the symbol table in every vDSO.
    let entries = strings.checked_sub(table)? / SYMBOL_LEN;
    let mut found = Vec::new();
    for at in (0..entries).map(|index| table + index * SYMBOL_LEN) {
        if image.get(at + 4)? & 0xf != STT_FUNC {
            continue;
        }
        let name = image.get(strings + word(at)? as usize..)?;
        let end = name.iter().position(|byte| *byte == 0)?;
        found.push((
            String::from_utf8_lossy(&name[..end]).into_owned(),
            long(at + 8)? as usize,
        ));
    }
    Some(found)
}
