//! How figures are taken, whatever they are of.

use std::io;
use std::time::Instant;

use crate::sys::load;

use super::lab::{Lab, warm};
use super::report::{About, Figure, Placement, Ratio};
use super::stats::Pairs;

const MEMORY: u64 = 1 << 30;
const QUICK_MEMORY: u64 = 16 << 20;

/// What this machine lacks.
pub fn lacks(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, what)
}

pub fn one(figure: Option<Figure>) -> Vec<Figure> {
    figure.into_iter().collect()
}

/// What was compared wherever it ran.
pub fn anywhere(about: About, pairs: &Pairs) -> Vec<Figure> {
    one(Figure::compared(about, Placement::Any, Ratio::Of, pairs))
}

/// Does it for each placement that the machine has.
pub fn placed(
    lab: &mut Lab,
    mut measure: impl FnMut(&mut Lab, Placement) -> io::Result<Vec<Figure>>,
) -> io::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for placement in lab.placements() {
        lab.place(*placement)?;
        figures.extend(measure(lab, *placement)?);
    }
    Ok(figures)
}

/// Bytes that are moved: what there is room for several times over.
pub fn memory_to_move(lab: &Lab) -> u64 {
    let wanted = if lab.quick() { QUICK_MEMORY } else { MEMORY };
    let room = load::available_memory().unwrap_or(wanted * 8) / 8;
    wanted.min(room & !((1 << 20) - 1))
}

/// Sends as much random data to a process that takes it into memory which it has not touched; nanoseconds.
pub fn copy(lab: &Lab, bytes: u64) -> io::Result<f64> {
    let [mut home, mut far] = lab.connected()?;
    home.ask(&format!("fill {bytes}"))?;
    warm(bytes as usize * 5 / 4);
    far.tell(&format!("receive-fresh {bytes}"))?;
    let time = home.ask("send-memory")?;
    far.answer()?;
    Ok(time as f64)
}

/// Nanoseconds.
pub fn timed(what: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    let begin = Instant::now();
    what()?;
    Ok(begin.elapsed().as_nanos() as f64)
}
