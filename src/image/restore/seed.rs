//! The smallest program: a guest that is to become another program executes it first, so that nothing is left of its memory. It has the room by which its
//! host makes calls in it ([`gadget`](crate::image::format::gadget)), and stops.

use std::fs::File;
use std::io;

use crate::image::format::gadget::{self, SCRATCH};
use crate::sys::inject::Injector;
use crate::sys::{abi, mem, nameless};
use crate::wire::channel::STUB_SIZE;

/// Offset of its first instruction: the trap behind the call.
const ENTRY: u64 = 2;
const HEADER: u16 = 64;
const SEGMENT: u16 = 56;
const LOAD: u32 = 1;
const STACK: u32 = 0x6474_e551;
const READ_EXEC: u32 = 5;
const READ_WRITE: u32 = 6;

/// An ELF file with room at `stub`.
fn elf(stub: u64) -> Vec<u8> {
    let mut file = b"\x7fELF\x02\x01\x01".to_vec();
    file.resize(16, 0);
    let mut put = |bytes: &[u8]| file.extend_from_slice(bytes);
    // An executable for x86-64, its entry, where its segments are described, no sections, no flags.
    put(&[2, 0, 62, 0, 1, 0, 0, 0]);
    for word in [stub + ENTRY, HEADER.into(), 0] {
        put(&word.to_le_bytes());
    }
    put(&[0; 4]);
    for half in [HEADER, SEGMENT, 3, 0, 0, 0] {
        put(&half.to_le_bytes());
    }
    // Kind, protection, offset in the file, address, bytes there and in memory.
    for (kind, prot, offset, at, bytes, len) in [
        (LOAD, READ_EXEC, SCRATCH, stub, SCRATCH, SCRATCH),
        (LOAD, READ_WRITE, 0, stub + SCRATCH, 0, STUB_SIZE - SCRATCH),
        (STACK, READ_WRITE, 0, 0, 0, 0),
    ] {
        put(&[kind.to_le_bytes(), prot.to_le_bytes()].concat());
        for word in [offset, at, at, bytes, len, abi::PAGE] {
            put(&word.to_le_bytes());
        }
    }
    file.resize(SCRATCH as usize, 0);
    file.extend(gadget::code());
    file.resize(2 * SCRATCH as usize, 0);
    file
}

/// The program for guests whose room is at `stub`, ready to be executed by its descriptor.
///
/// # Errors
///
/// When memory or descriptors have run out.
pub fn program(stub: u64) -> io::Result<File> {
    nameless::program(c"mos-guest", &elf(stub))
}

/// Has a guest's thread execute it, which is its descriptor `seed`; it stops as the only one of its process.
pub(super) fn execute(injector: &mut Injector, stub: u64, seed: i32) -> io::Result<()> {
    const EMPTY_PATH: u64 = 0x1000;
    // The page of code ends with zeros: an empty name.
    let (name, names) = (stub + SCRATCH - 1, stub + SCRATCH);
    let list = [name, 0].map(u64::to_le_bytes).concat();
    mem::write_all(injector.pid()?, names, &list)?;
    let args = [seed as u64, name, names, 0, EMPTY_PATH, 0];
    let saved = *injector.saved_mut();
    let stopped = injector.run(&saved.with_call(stub, abi::SYS_EXECVEAT, args))?;
    crate::sys::errno::from_raw(stopped.rax).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::format::areas;
    use crate::sys::process::{kill, pause};
    use crate::sys::ptrace::{EXITKILL, Now, Running, wait_for};
    use crate::sys::{procfs, trial};

    #[test]
    fn nothing_is_left_but_the_room_for_calls() {
        let stub = 0x5500_0000_0000;
        let file = program(stub).unwrap();
        let pid = trial::child(|| {
            const PRIVATE_FIXED: u64 = 0x32;
            let args = [stub, SCRATCH * 2, 7, PRIVATE_FIXED, u64::MAX, 0];
            assert_eq!(trial::call(abi::SYS_MMAP, args), stub as i64);
            mem::write_all(std::process::id() as i32, stub, &gadget::code()).unwrap();
            mem::write_all(std::process::id() as i32, stub + SCRATCH, &[1]).unwrap();
            loop {
                pause();
            }
        });
        let mut there = [0];
        while mem::read_exact(pid, stub + SCRATCH, &mut there).is_err() || there == [0] {
            std::thread::yield_now();
        }
        let Now::Stopped(task, _) = Running::seize(pid, EXITKILL).unwrap().stop().unwrap() else {
            panic!("it ended")
        };
        let mut injector = Injector::new(task, stub).unwrap();
        let none = execute(&mut injector, stub, 999).unwrap_err();
        assert_eq!(none.raw_os_error(), Some(abi::EBADF));
        let fd = std::os::fd::AsRawFd::as_raw_fd(&file);
        execute(&mut injector, stub, fd).unwrap();
        let left: Vec<(u64, u64)> = areas::areas(pid)
            .unwrap()
            .iter()
            .filter(|area| area.is_program() && area.kind != areas::Kind::Stack)
            .map(|area| (area.start, area.end))
            .collect();
        let ours = [(stub, stub + SCRATCH), (stub + SCRATCH, stub + STUB_SIZE)];
        assert_eq!(left, ours);
        assert_eq!(procfs::threads(pid).unwrap(), [pid]);
        assert_eq!(injector.call(abi::SYS_GETPID, [0; 6]).unwrap(), pid as u64);
        kill(pid, abi::SIGKILL).unwrap();
        drop(injector);
        while !wait_for(pid).unwrap().is_end() {}
    }
}
