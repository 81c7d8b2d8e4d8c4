//! Lets the dynamic linker map libraries at home, where that needs no round trips, and stops it before
//! relocation. Since 2.34, glibc calls set_tid_address(2) at that point. Notifying that syscall would slow
//! every program, and a breakpoint would kill one whose warden is gone. So the instruction that loads the
//! syscall number is patched to jump to a detour, which makes a notified syscall: an invalid
//! getrusage(2), which just fails without a warden.

use std::collections::HashMap;
use std::io;

use crate::home::filter::LIBRARIES_MAPPED;
use crate::image::Area;
use crate::image::format::areas;
use crate::image::format::ranges::Range;
use crate::migrate::tracee;
use crate::sys::abi::{self, PAGE, RED_ZONE, SYSCALL};
use crate::sys::ids::Pid;
use crate::sys::mem::{self, ProcMem};

/// Symbols that identify a suitable linker, within the first `HEAD_LEN` bytes of its file.
const SYMBOLS: [&[u8]; 2] = [b"\0_rtld_global\0", b"\0GLIBC_2.34\0"];
const HEAD_LEN: u64 = 8 << 10;
/// The maximum size of a linker's code.
const MAX_CODE_LEN: u64 = 1 << 20;
/// `mov eax, SYS_set_tid_address`. The syscall follows within `MAX_DISTANCE` bytes.
const MOV_EAX: [u8; 5] = [0xb8, abi::SYS_SET_TID_ADDRESS as u8, 0, 0, 0];
const MAX_DISTANCE: usize = 40;
/// The space for the detour at the end of the linker's last code page.
const PADDING: usize = 64;
/// Bytes that the detour saves below the red zone.
const SAVED_LEN: usize = 24;
/// Each static program takes one entry.
const MAX_CACHED: usize = 256;

/// Caches the offset of the patch site by device, inode and length.
#[derive(Default)]
pub struct Loaders(HashMap<(u64, u64, u64), Option<u64>>);

/// The addresses of the patch site and of the detour.
#[derive(Clone, Copy)]
pub struct Detour {
    site: u64,
    padding: u64,
}

impl Loaders {
    /// Patches a program that is stopped at its entry point. `None` if its linker is unsuitable.
    pub fn patch(&mut self, pid: Pid) -> io::Result<Option<Detour>> {
        let (vmas, entry) = (areas::areas(pid.0)?, tracee::regs(pid.0)?.rip);
        let has_entry = |vma: &&Area| (vma.start..vma.end).contains(&entry);
        let code = vmas
            .iter()
            .find(has_entry)
            .filter(|vma| vma.len() <= MAX_CODE_LEN);
        let Some((code, file)) = code.and_then(|vma| Some((vma, vma.file.as_ref()?))) else {
            return Ok(None);
        };
        if self.0.len() == MAX_CACHED {
            self.0.clear();
        }
        let cached = self.0.entry((file.dev, file.inode, code.len()));
        let Some(offset) = *cached.or_insert_with(|| find_site(pid, code, &vmas)) else {
            return Ok(None);
        };
        let (site, padding) = (code.start + offset, code.end - PADDING as u64);
        // The inode may have been reused.
        if mem::read_vec(pid.0, site, MOV_EAX.len())? != MOV_EAX
            || mem::read_vec(pid.0, padding, PADDING)? != [0; PADDING]
        {
            return Ok(None);
        }
        let (detour, memory) = (Detour { site, padding }, ProcMem::open(pid.0)?);
        memory.write_all(padding, &detour.code())?;
        memory.write_all(site, &jump(site, padding))?;
        Ok(Some(detour))
    }
}

/// The offset of the patch site in `code`.
fn find_site(pid: Pid, code: &Area, vmas: &[Area]) -> Option<u64> {
    let is_file_start = |vma: &&Area| match (&vma.file, &code.file) {
        (Some(file), Some(linker)) => file.is_of(linker) && file.offset == 0,
        _ => false,
    };
    let head = vmas.iter().find(is_file_start)?;
    let head = mem::read_vec(pid.0, head.start, head.len().min(HEAD_LEN) as usize).ok()?;
    if !SYMBOLS
        .iter()
        .all(|name| offsets(&head, name).next().is_some())
    {
        return None;
    }
    unique_site(&mem::read_vec(pid.0, code.start, code.len() as usize).ok()?)
}

fn unique_site(code: &[u8]) -> Option<u64> {
    let [at] = offsets(code, &MOV_EAX).collect::<Vec<usize>>()[..] else {
        return None;
    };
    offsets(code.get(at..at + MAX_DISTANCE)?, &SYSCALL)
        .next()
        .map(|_| at as u64)
}

fn offsets<'a>(all: &'a [u8], wanted: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    (0..all.len()).filter(move |at| all[*at] == wanted[0] && all[*at..].starts_with(wanted))
}

fn jump(from: u64, to: u64) -> Vec<u8> {
    let distance = to.wrapping_sub(from + 5) as u32;
    [&[0xe9][..], &distance.to_le_bytes()].concat()
}

impl Detour {
    /// Has the same effect on registers and flags as the replaced instruction.
    fn code(self) -> Vec<u8> {
        let mut code = vec![0x48, 0x8d, 0x64, 0x24, 0x80]; // lea rsp, [rsp - 128]
        code.extend([0x51, 0x41, 0x53, 0x57]); // push rcx, r11, rdi
        for (to, value) in [(0xb8, LIBRARIES_MAPPED.0), (0xbf, LIBRARIES_MAPPED.1)] {
            code.push(to); // mov eax, mov edi
            code.extend((value as u32).to_le_bytes());
        }
        code.extend(SYSCALL);
        code.extend([0x5f, 0x41, 0x5b, 0x59]); // pop rdi, r11, rcx
        code.extend([0x48, 0x8d, 0xa4, 0x24, 0x80, 0, 0, 0]); // lea rsp, [rsp + 128]
        code.extend(MOV_EAX);
        let from = self.padding + code.len() as u64;
        code.extend(jump(from, self.site + MOV_EAX.len() as u64));
        code
    }

    /// Undoes the patch, and rewinds a program that is stopped after the detour's syscall.
    pub fn remove(self, pid: Pid) -> io::Result<()> {
        let mut regs = tracee::regs(pid.0)?;
        (regs.rip, regs.orig_rax) = (self.site, u64::MAX);
        let saved = mem::read_vec(pid.0, regs.rsp, SAVED_LEN)?;
        [regs.rdi, regs.r11, regs.rcx] = [0, 8, 16].map(|at| mem::word64(&saved, at));
        regs.rsp += SAVED_LEN as u64 + RED_ZONE;
        // In this order, the program survives if the warden is killed.
        tracee::set_regs(pid.0, &regs)?;
        let memory = ProcMem::open(pid.0)?;
        memory.write_all(self.site, &MOV_EAX)?;
        memory.write_all(self.padding, &[0; PADDING])
    }

    /// The pages that the patch has made private. After its removal they match the file again.
    pub fn pages(self) -> [Range; 2] {
        [(self.site, MOV_EAX.len()), (self.padding, PADDING)]
            .map(|(at, len)| (at / PAGE * PAGE, (at + len as u64).next_multiple_of(PAGE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unique_syscall_site_is_patched() {
        let code = |parts: &[&[u8]]| [&parts.concat()[..], &[0x90; MAX_DISTANCE]].concat();
        assert_eq!(
            unique_site(&code(&[&[1], &MOV_EAX, &[2], &SYSCALL])),
            Some(1)
        );
        assert_eq!(
            unique_site(&code(&[&MOV_EAX, &[2; MAX_DISTANCE], &SYSCALL])),
            None
        );
        assert_eq!(
            unique_site(&code(&[&MOV_EAX, &SYSCALL, &MOV_EAX, &SYSCALL])),
            None
        );
        assert_eq!(unique_site(&code(&[&SYSCALL])), None);
        assert!(
            Detour {
                site: 0,
                padding: PAGE
            }
            .code()
            .len()
                <= PADDING
        );
    }
}
