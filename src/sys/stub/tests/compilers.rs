//! The second stage works whatever the optimizer leaves in it.

use std::path::PathBuf;
use std::{fs, io};

use super::super::layout::{INLINE_IN, STAGE, STAGE_SIZE};
use super::super::stage::compile::{compile, link};
use super::super::stage::relocate::relocated;
use super::super::stage::request::{ACCESS_DONE, Operation};
use super::child::{BASE, Child, start, wait};
use crate::sys::mem;
use crate::wire::channel::Request;

const CHECKED: &[&str] = &["-Cdebug-assertions=on"];

struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Checks that relocation gives what the linker does.
fn build(options: &[&str], capacity: u64) -> io::Result<Vec<u8>> {
    let name = format!("mos-stage-{}", crate::sys::process::gettid());
    let out = Directory(std::env::temp_dir().join(name));
    fs::create_dir_all(&out.0)?;
    let stage = compile(env!("MOS_RUSTC"), options, &out.0, capacity)?;
    let code = relocated(&stage.code, &stage.pointers, BASE + STAGE);
    assert!(code == link(&out.0, BASE + STAGE)?, "{options:?}");
    Ok(code)
}

fn start_built(options: &[&str]) -> Child {
    let code = build(options, STAGE_SIZE).unwrap();
    let mut child = start();
    // The stub is mapped once it has answered.
    child.call(libc::SYS_getpid, [0; 6]);
    mem::write_all(child.pid, BASE + STAGE, &code).unwrap();
    child
}

#[test]
fn it_fits_and_runs_with_other_options() {
    for options in [
        CHECKED,
        &["-Copt-level=1"],
        &["-Copt-level=3"],
        &["-Clto=off"],
    ] {
        let mut child = start_built(options);
        let (from, to, mut copy) = (BASE + INLINE_IN, BASE + INLINE_IN + 64, [0; 3]);
        mem::write_all(child.pid, from, b"abc").unwrap();
        let request = Request::of(Operation::Copy { to, from, len: 3 });
        assert_eq!(child.ask(&request, &[]).0, ACCESS_DONE, "{options:?}");
        mem::read_exact(child.pid, to, &mut copy).unwrap();
        assert_eq!(&copy, b"abc");
        child.end();
    }
}

#[test]
fn it_links_without_optimization_and_excess_is_reported() {
    build(&["-Copt-level=0", "-Clto=off"], u64::MAX).unwrap();
    let error = build(&[], 1024).unwrap_err();
    assert!(error.to_string().contains("only 1024 fit"), "{error}");
}

#[test]
fn a_panic_kills_the_process() {
    let mut child = start_built(CHECKED);
    let (count, data) = (1, BASE + INLINE_IN);
    let unaligned = Request::of(Operation::Scatter {
        extents: data + 1,
        count,
        data,
    });
    child.send(&unaligned, &[]);
    let stderr = child.take_stderr();
    assert_eq!(wait(child.pid), libc::SIGKILL);
    assert!(
        io::read_to_string(stderr)
            .unwrap()
            .contains("internal error")
    );
}
