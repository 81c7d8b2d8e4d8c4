//! What a thread has that its kernel tells nobody but its tracer, and that works at home only. It is looked at before any code of ours runs
//! in the thread: that would be interrupted as well, or its calls would go to the program's handler.

use crate::image::format::attributes::table::{
    BREAKPOINTS, CORES, DISPATCH, PORTS, SEGMENTS, TRAPS,
};
use crate::sys::ptrace::Stopped;
use crate::sys::scheduling::chooses_neighbours;
use crate::wire::refusal::Refusal;

/// Whether stopped threads can be taken anywhere.
pub fn check(tids: &[i32]) -> Result<(), Refusal> {
    for tid in tids {
        let task = Stopped::known(*tid);
        let held = [
            (task.regs()?.traps(), TRAPS),
            (task.dispatches_calls(), DISPATCH),
            (task.has_breakpoints()?, BREAKPOINTS),
            (task.has_ports(), PORTS),
            (task.has_segments(), SEGMENTS),
            (chooses_neighbours(*tid), CORES),
        ];
        if let Some((_, why)) = held.iter().find(|(held, _)| *held) {
            return Err(Refusal::lasting(why));
        }
    }
    Ok(())
}
