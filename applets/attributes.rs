//! mos attributes: what Linux keeps of a process, and where each of it is in force.

use std::ffi::OsString;

use clap::Command;

use crate::applets::common::parse;

pub fn command() -> Command {
    Command::new("attributes")
        .about("list process attributes and where each applies for a remote process")
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    print!("{}", crate::image::format::attributes::print());
    0
}
