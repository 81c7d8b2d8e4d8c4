//! The kernel's code in every process: recognising it, and a copy of another kernel's that makes plain system calls.

pub mod clock;
mod elf;
pub(crate) mod getcpu;

use std::io;

use sha2::{Digest, Sha256};

use self::elf::{CLOCK_GETTIME, end, entry, errands_at, symbols};
use crate::image::format::error::ImageError;
use crate::image::format::error::InvalidImage;
use crate::image::{Area, Kind};
use crate::sys::abi::SYSCALL;
use crate::sys::mem;
use crate::sys::regs::{NO_CALL, Regs};

/// No vDSO is larger.
const MAX_LEN: u64 = 1 << 20;
/// Functions that a vDSO exports and the calls that they stand for.
const FUNCTIONS: [(&str, u32); 6] = [
    ("clock_gettime", CLOCK_GETTIME),
    ("gettimeofday", 96),
    ("clock_getres", 229),
    ("getcpu", GETCPU),
    ("time", 201),
    ("getrandom", GETRANDOM),
];

/// The bytes of a process's vDSO and where they are, as its kernel made them: without a [`clock::Detour`], and what is behind all that
/// programs look for in it reads as zeros ([`room`]).
pub fn read(pid: i32, areas: &[Area]) -> io::Result<(u64, Vec<u8>)> {
    let area = areas
        .iter()
        .find(|area| area.kind == Kind::Vdso && area.len() <= MAX_LEN)
        .ok_or(ImageError::NoVdso)?;
    Ok((area.start, read_at(pid, area.start, area.len() as usize)?))
}

/// The same of the one that begins at `start` and is `len` bytes long.
pub fn read_at(pid: i32, start: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut code = vec![0; len];
    mem::read_exact(pid, start, &mut code)?;
    let end = end(&code).unwrap_or(code.len());
    clock::undo(&mut code, end);
    code[end..].fill(0);
    Ok(code)
}

/// The address of room for an errand that nobody uses in a process's vDSO, at the end of its last page. `None` also where a
/// [`clock::Detour`] needs that.
pub fn room(pid: i32, areas: &[Area]) -> Option<u64> {
    let (start, code) = read(pid, areas).ok()?;
    let end = end(&code)?;
    let mut as_it_is = vec![0; code.len()];
    mem::read_exact(pid, start, &mut as_it_is).ok()?;
    let at = errands_at(&code)?;
    let taken = match clock::undo(&mut as_it_is, end) {
        true => clock::Detour::find(&code)?.end(),
        false => end,
    };
    (taken <= at).then_some(start + at as u64)
}

/// SHA-256 of a process's vDSO, as hexadecimal text. Equal ones are of the same kernel.
pub fn hash(pid: i32, areas: &[Area]) -> io::Result<String> {
    Ok(hash_of(&read(pid, areas)?.1))
}

/// SHA-256 of the bytes of a vDSO.
pub fn hash_of(code: &[u8]) -> String {
    Sha256::digest(code)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The address of a `syscall` instruction in a process's vDSO.
pub fn find_syscall(pid: i32, areas: &[Area]) -> Option<u64> {
    let (start, code) = read(pid, areas).ok()?;
    let at = code
        .windows(SYSCALL.len())
        .position(|bytes| bytes == SYSCALL)?;
    Some(start + at as u64)
}

/// Replaces the exported functions of a vDSO, mostly by syscalls, so that it runs with any kernel.
pub fn patch(code: &mut [u8]) -> io::Result<()> {
    for (offset, entry) in replacements(code).ok_or(InvalidImage::DamagedVdso)? {
        if let Some(place) = code.get_mut(offset..offset + entry.len()) {
            place.copy_from_slice(&entry);
        }
    }
    Ok(())
}

/// The offsets of the functions that [`patch`] replaces, and their new code.
fn replacements(code: &[u8]) -> Option<Vec<(usize, Vec<u8>)>> {
    let replacement = |(name, offset): (String, usize)| {
        let plain = name.strip_prefix("__vdso_").unwrap_or(&name);
        let (_, nr) = FUNCTIONS.iter().find(|(known, _)| *known == plain)?;
        let code = match *nr {
            // Asked about the state that it wants to be given, it says that it wants none.
            GETRANDOM => [&NO_STATE[..], &entry(*nr)].concat(),
            // A guest's host would intercept the syscall.
            GETCPU => getcpu::PORTABLE.to_vec(),
            _ => entry(*nr).to_vec(),
        };
        Some((offset, code))
    };
    Some(symbols(code)?.into_iter().filter_map(replacement).collect())
}

/// The entry point of the function, if `rip` is past it in code that mos has put in its place. Other
/// nodes may have other code there.
pub(crate) fn replaced_around(pid: i32, areas: &[Area], rip: u64) -> Option<u64> {
    let area = areas.iter().rfind(|area| area.kind == Kind::Vdso)?;
    let offset = rip.checked_sub(area.start).filter(|_| rip < area.end)? as usize;
    let (start, code) = read(pid, std::slice::from_ref(area)).ok()?;
    let is_in_detour = offset >= end(&code)?;
    let contains = |(at, new): &(usize, Vec<u8>)| {
        let is_inside = (at + 1..at + new.len()).contains(&offset)
            || is_in_detour && *new == entry(CLOCK_GETTIME);
        is_inside && code.get(*at..).is_some_and(|it| it.starts_with(new))
    };
    let patched = || Some(replacements(&code)?.into_iter().find(contains)?.0);
    Some(start + getcpu::replacement_around(&code, offset).or_else(patched)? as u64)
}

/// Makes a thread call a replaced function again, in a way that the original accepts too.
pub(crate) fn restart(regs: &mut Regs, entry: u64) {
    (regs.rip, regs.orig_rax) = (entry, NO_CALL);
    // A syscall overwrites the pointer to the state of getrandom. Without a length, it is not used.
    if regs.r8 != u64::MAX {
        (regs.rcx, regs.r8) = (0, 0);
    }
}

const GETCPU: u32 = 309;
const GETRANDOM: u32 = 318;
/// `cmp r8, -1; jne +8; mov rax, -ENOSYS; ret`: a fifth argument of -1 is a question.
const NO_STATE: [u8; 14] = [
    0x49, 0x83, 0xf8, 0xff, 0x75, 0x08, 0x48, 0xc7, 0xc0, 0xda, 0xff, 0xff, 0xff, 0xc3,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::format::areas;

    #[test]
    fn this_kernels_functions_are_found_and_patched() {
        let pid = std::process::id() as i32;
        let areas = areas::areas(pid).unwrap();
        let (start, mut code) = read(pid, &areas).unwrap();
        assert!(find_syscall(pid, &areas).unwrap() > start);
        let room = room(pid, &areas).unwrap();
        assert!(
            room > start && room + crate::sys::errand::len() as u64 <= start + code.len() as u64
        );
        let symbols = symbols(&code).unwrap();
        let (_, at) = symbols
            .iter()
            .find(|(name, _)| name == "__vdso_clock_gettime")
            .unwrap();
        let before = hash_of(&code);
        patch(&mut code).unwrap();
        assert_eq!(code[*at..*at + 8], entry(CLOCK_GETTIME));
        assert_ne!(hash_of(&code), before);
        assert!(patch(&mut code[..100].to_vec()).is_err());
    }
}
