//! Restores `/proc/PID/exe` without privileges.
//!
//! Only execve(2) can change that link for an ordinary user. The process therefore executes the
//! file under ptrace(2), and its address space is replaced before it runs any instruction of it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use crate::image::format::error::ImageError;
use crate::image::format::{areas, vdso};
use crate::sys::inject::Injector;
use crate::sys::ptrace::Stopped;
use crate::sys::{abi, credentials::Credentials, mem, procfs};

/// Makes `task` execute `path`, unless it may set the link with prctl(2). It stays stopped and
/// keeps all its file descriptors. It is unchanged if the file cannot be executed.
pub(super) fn load(task: Stopped, path: &str) -> io::Result<Stopped> {
    const FD_CLOEXEC: u64 = 1;
    const ARGV0: &[u8; 8] = b"mosrun\0\0";
    let pid = task.pid();
    if Credentials::of(pid)?.may_restore() || !is_plain_elf(path).unwrap_or(false) {
        return Ok(task);
    }
    let mut close_on_exec = Vec::new();
    for fd in procfs::descriptors(pid)? {
        let (flags, _) = procfs::how_open(&procfs::facts(pid, fd)?)?;
        if u64::from(flags) & abi::O_CLOEXEC != 0 {
            close_on_exec.push(fd as u64);
        }
    }
    let set_flags = |injector: &mut Injector, flags: u64| {
        close_on_exec.iter().try_for_each(|fd| {
            let args = [*fd, abi::F_SETFD, flags, 0, 0, 0];
            injector.call(abi::SYS_FCNTL, args).map(drop)
        })
    };
    let mut injector = Injector::new(task, syscall_instruction(pid)?)?;
    let prot = abi::PROT_READ | abi::PROT_WRITE;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS;
    let len = path.len() as u64 + 32;
    let argv = injector.call(abi::SYS_MMAP, [0, len, prot, flags, u64::MAX, 0])?;
    // The null pointer that ends argv is also the empty environment.
    let (envp, argv0, pathname) = (argv + 8, argv + 16, argv + 24);
    let data = [&argv0.to_ne_bytes(), &[0; 8], ARGV0, path.as_bytes()].concat();
    mem::write_all(pid, argv, &data)?;
    set_flags(&mut injector, 0)?;
    match injector.call(abi::SYS_EXECVE, [pathname, argv, envp, 0, 0, 0]) {
        Ok(_) => {
            *injector.saved_mut() = injector.stopped()?.regs()?;
            injector.set_gadget(syscall_instruction(pid)?);
        }
        Err(error) => log::info!("cannot execute {path}: {error}"),
    }
    set_flags(&mut injector, FD_CLOEXEC)?;
    injector.finish()
}

pub(super) fn syscall_instruction(pid: i32) -> io::Result<u64> {
    vdso::find_syscall(pid, &areas::areas(pid)?).ok_or_else(|| ImageError::NoSyscallInVdso.into())
}

/// Whether executing `path` leaves a process traceable, in 64-bit mode and with the same IDs.
fn is_plain_elf(path: &str) -> io::Result<bool> {
    const SET_ID: u32 = 0o6000;
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.mode() & SET_ID != 0 {
        return Ok(false);
    }
    let mut magic = [0; 5];
    File::open(path)?.read_exact(&mut magic)?;
    Ok(magic == *b"\x7fELF\x02")
}
