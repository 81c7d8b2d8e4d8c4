//! Makes the commands with which scripts count CPUs report the job's count.

use std::env;
use std::ffi::OsString;
use std::io::{self, Seek, Write};
use std::os::fd::IntoRawFd;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::home::program::CPUINFO;

/// R has 128 connections, and needs one for each worker of a socket cluster.
const MAX_R_WORKERS: u32 = 120;

/// Gives grep a list of `count` processors in place of the kernel's.
pub fn replace_cpuinfo(arguments: &mut [OsString], count: u32) -> io::Result<()> {
    let count = match env::var_os("R_SESSION_TMPDIR") {
        Some(_) => count.min(MAX_R_WORKERS),
        None => count,
    };
    let lines = String::from_iter((0..count).map(|cpu| format!("processor\t: {cpu}\n")));
    let mut file = std::fs::File::from(memfd_create("cpuinfo", MemfdFlags::empty())?);
    file.write_all(lines.as_bytes())?;
    file.rewind()?;
    let path = format!("/proc/self/fd/{}", file.into_raw_fd());
    for argument in arguments.iter_mut().filter(|it| *it == CPUINFO) {
        *argument = path.clone().into();
    }
    Ok(())
}

/// The value of `PARALLEL_CPUINFO`. Unlike `-j` in `PARALLEL`, it also applies to `-j50%`, and leaves
/// `sem` and other hosts alone.
pub fn for_gnu_parallel(count: u32) -> String {
    // execve(2) rejects a variable of 128 KiB.
    const MAX_CPUS: u32 = 4096;
    "processor:0\n".repeat(count.min(MAX_CPUS) as usize)
}
