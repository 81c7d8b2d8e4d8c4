//! mos syscalls: what each system call of a migrated program means.

use std::ffi::OsString;

use clap::Command;

use crate::applets::common::parse;

pub fn command() -> Command {
    Command::new("syscalls")
        .about("list all syscalls and where each is executed for a remote process")
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    print!("{}", crate::syscall::print::table());
    0
}
