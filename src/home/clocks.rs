//! A program's own CPU clocks at home: natively, and with what the process has used at other nodes.

use std::io;

use crate::home::mover::capture::unprotect::protect;
use crate::image::Meta;
use crate::image::format::areas;
use crate::image::format::vdso;
use crate::image::format::vdso::clock::Detour;
use crate::migrate::deputy::Deputy;
use crate::sys::cpu_clock::Elsewhere;
use crate::sys::{abi, mem};

const READ: u32 = 1;
const WRITE: u32 = 2;
const EXECUTE: u32 = 4;

/// Where in this kernel's vDSO the calls end by which programs read these clocks; none where they cannot be led through code of ours.
pub fn calls() -> Vec<usize> {
    let own = std::process::id() as i32;
    let code = areas::areas(own).and_then(|areas| vdso::read(own, &areas));
    let detour = code.ok().and_then(|(_, code)| Detour::find(&code));
    detour.map_or(Vec::new(), |detour| detour.calls().to_vec())
}

/// Has a process that comes home read them with what it and its threads have used elsewhere. All its threads are in their stubs.
///
/// # Errors
///
/// Those of its deputies, and when its vDSO cannot be written.
pub fn complete(pid: i32, meta: &Meta, deputies: &mut [Deputy]) -> io::Result<()> {
    let (start, code) = vdso::read(pid, &areas::areas(pid)?)?;
    let Some(detour) = Detour::find(&code) else {
        return Ok(());
    };
    let mut elsewhere = Elsewhere {
        pid: deputies[0].call(abi::SYS_GETPID, [0; 6])? as i32,
        process: meta.journey.cpu_away_ns,
        threads: Vec::with_capacity(deputies.len()),
    };
    for (deputy, thread) in deputies.iter_mut().zip(&meta.program.threads) {
        let tid = deputy.call(abi::SYS_GETTID, [0; 6])? as i32;
        elsewhere.threads.push((tid, thread.cpu_away_ns));
    }
    let memory = mem::ProcMem::open(pid)?;
    let pieces = detour.pieces(start, &elsewhere);
    let write_all = || {
        let mut pieces = pieces.iter();
        pieces.try_for_each(|(addr, bytes)| memory.write_all(*addr, bytes))
    };
    if mem::yields_to_force() {
        return write_all();
    }
    let (end, usual) = (start + code.len() as u64, READ | EXECUTE);
    // It stays executable: a process may have asked that nothing becomes so.
    protect(&mut deputies[0], start, end, usual | WRITE)?;
    let written = write_all();
    protect(&mut deputies[0], start, end, usual)?;
    written
}
