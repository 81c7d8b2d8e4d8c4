//! A program that is to go on elsewhere has its libraries mapped at home first. Its loader does little but open and map files: away from home it would wait
//! for each, and home would have to map them all the same. It is stopped before it binds them, which takes long and needs nothing of home.
//!
//! The loader of the GNU C library calls `set_tid_address` just then, from version 2.34 on. A filter that notified this would hold up every program, and a
//! breakpoint would kill one whose warden is gone. So the instruction that names the call leads to a detour, which makes a call that is notified anyway.

use std::collections::HashMap;
use std::io;

use crate::image::ranges::Range;
use crate::image::{Area, areas};
use crate::migrate::tracee;
use crate::sys::abi::{self, PAGE, RED_ZONE, SYSCALL};
use crate::sys::mem::{self, ProcMem};

/// The call of the detour: `getrusage` of nobody, which fails where nobody hears it.
pub const HAS_MAPPED: (u64, u64) = crate::home::filter::LIBRARIES_MAPPED;

/// Names that such a loader defines, and how far behind the beginning of its file they are at most.
const NAMES: [&[u8]; 2] = [b"\0_rtld_global\0", b"\0GLIBC_2.34\0"];
const HEAD: u64 = 8 << 10;
/// No loader has more code.
const LONGEST: u64 = 1 << 20;
/// `mov eax, SYS_set_tid_address`; and the call, which is so near behind it.
const NAMED: [u8; 5] = [0xb8, abi::SYS_SET_TID_ADDRESS as u8, 0, 0, 0];
const NEAR: usize = 40;
/// Bytes for the detour, of the zeros that fill the loader's last page of code.
const ROOM: usize = 64;
/// Bytes that the detour keeps below the red zone.
const KEPT: usize = 24;
/// Files that are remembered: each static program is one.
const MANY: usize = 256;

/// Where that instruction is in the code with which programs begin, if that is of such a loader: by device, inode and length.
#[derive(Default)]
pub struct Loaders(HashMap<(u64, u64, u64), Option<u64>>);

/// Where that instruction is in a program, and where it leads.
#[derive(Clone, Copy)]
pub struct Detour {
    named: u64,
    room: u64,
}

impl Loaders {
    /// Lays the detour in a program that is stopped before its first instruction. `None`: it has no such loader.
    ///
    /// # Errors
    ///
    /// When it has ended, or its code cannot be changed.
    pub fn lay(&mut self, pid: i32) -> io::Result<Option<Detour>> {
        let (areas, first) = (areas::areas(pid)?, tracee::regs(pid)?.rip);
        let holds = |area: &&Area| (area.start..area.end).contains(&first);
        let code = areas
            .iter()
            .find(holds)
            .filter(|area| area.len() <= LONGEST);
        let Some((code, file)) = code.and_then(|area| Some((area, area.file.as_ref()?))) else {
            return Ok(None);
        };
        if self.0.len() == MANY {
            self.0.clear();
        }
        let known = self.0.entry((file.dev, file.inode, code.len()));
        let Some(offset) = *known.or_insert_with(|| find(pid, code, &areas)) else {
            return Ok(None);
        };
        let (named, room) = (code.start + offset, code.end - ROOM as u64);
        // Another file may have got the inode.
        if mem::read_vec(pid, named, NAMED.len())? != NAMED
            || mem::read_vec(pid, room, ROOM)? != [0; ROOM]
        {
            return Ok(None);
        }
        let (detour, memory) = (Detour { named, room }, ProcMem::open(pid)?);
        memory.write_all(room, &detour.code())?;
        memory.write_all(named, &jump(named, room))?;
        Ok(Some(detour))
    }
}

/// The offset of the instruction in the area with the first code of a program.
fn find(pid: i32, code: &Area, areas: &[Area]) -> Option<u64> {
    let begins = |area: &&Area| match (&area.file, &code.file) {
        (Some(file), Some(its)) => file.is_of(its) && file.offset == 0,
        _ => false,
    };
    let head = areas.iter().find(begins)?;
    let head = mem::read_vec(pid, head.start, head.len().min(HEAD) as usize).ok()?;
    if !NAMES
        .iter()
        .all(|name| places(&head, name).next().is_some())
    {
        return None;
    }
    only_call(&mem::read_vec(pid, code.start, code.len() as usize).ok()?)
}

fn only_call(code: &[u8]) -> Option<u64> {
    let [at] = places(code, &NAMED).collect::<Vec<usize>>()[..] else {
        return None;
    };
    places(code.get(at..at + NEAR)?, &SYSCALL)
        .next()
        .map(|_| at as u64)
}

/// Where some bytes are in others.
fn places<'a>(all: &'a [u8], wanted: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    (0..all.len()).filter(move |at| all[*at] == wanted[0] && all[*at..].starts_with(wanted))
}

fn jump(from: u64, to: u64) -> Vec<u8> {
    let distance = to.wrapping_sub(from + 5) as u32;
    [&[0xe9][..], &distance.to_le_bytes()].concat()
}

impl Detour {
    /// It changes no register but as that instruction does, and no flag.
    fn code(self) -> Vec<u8> {
        let mut code = vec![0x48, 0x8d, 0x64, 0x24, 0x80]; // lea rsp, [rsp - 128]
        code.extend([0x51, 0x41, 0x53, 0x57]); // push rcx, r11, rdi
        for (to, value) in [(0xb8, HAS_MAPPED.0), (0xbf, HAS_MAPPED.1)] {
            code.push(to); // mov eax, mov edi
            code.extend((value as u32).to_le_bytes());
        }
        code.extend(SYSCALL);
        code.extend([0x5f, 0x41, 0x5b, 0x59]); // pop rdi, r11, rcx
        code.extend([0x48, 0x8d, 0xa4, 0x24, 0x80, 0, 0, 0]); // lea rsp, [rsp + 128]
        code.extend(NAMED);
        let from = self.room + code.len() as u64;
        code.extend(jump(from, self.named + NAMED.len() as u64));
        code
    }

    /// The program has stopped at the end of its call: it is as if there had never been a detour, in front of that instruction.
    ///
    /// # Errors
    ///
    /// When it has ended.
    pub fn lift(self, pid: i32) -> io::Result<()> {
        let mut regs = tracee::regs(pid)?;
        (regs.rip, regs.orig_rax) = (self.named, u64::MAX);
        let kept = mem::read_vec(pid, regs.rsp, KEPT)?;
        [regs.rdi, regs.r11, regs.rcx] = [0, 8, 16].map(|at| mem::word64(&kept, at));
        regs.rsp += KEPT as u64 + RED_ZONE;
        // In this order it goes on well without its warden.
        tracee::set_regs(pid, &regs)?;
        let memory = ProcMem::open(pid)?;
        memory.write_all(self.named, &NAMED)?;
        memory.write_all(self.room, &[0; ROOM])
    }

    /// The pages that are the program's own since it was laid, and as in their file again when it has been lifted.
    pub fn pages(self) -> [Range; 2] {
        [(self.named, NAMED.len()), (self.room, ROOM)]
            .map(|(at, len)| (at / PAGE * PAGE, (at + len as u64).next_multiple_of(PAGE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_is_certain_is_led_aside() {
        let code = |parts: &[&[u8]]| [&parts.concat()[..], &[0x90; NEAR]].concat();
        assert_eq!(only_call(&code(&[&[1], &NAMED, &[2], &SYSCALL])), Some(1));
        assert_eq!(only_call(&code(&[&NAMED, &[2; NEAR], &SYSCALL])), None);
        assert_eq!(
            only_call(&code(&[&NAMED, &SYSCALL, &NAMED, &SYSCALL])),
            None
        );
        assert_eq!(only_call(&code(&[&SYSCALL])), None);
        assert!(
            Detour {
                named: 0,
                room: PAGE
            }
            .code()
            .len()
                <= ROOM
        );
    }
}
