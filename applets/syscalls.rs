//! mos syscalls: what each system call of a migrated program means.

use std::ffi::OsString;

use clap::Command;

use crate::common::parse;

pub fn command() -> Command {
    Command::new("syscalls")
        .about("lists every system call and where it is done for a process that is away")
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    print!("{}", mos::syscall::print::table());
    0
}
