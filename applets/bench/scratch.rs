//! A program that uses a temporary file of its own while it is away, against one that knows nothing of mos.

use std::fs;
use std::io;
use std::process::Command;

use super::blocks::directory;
use super::lab::{Lab, Worker};
use super::report::{About, Figure, Ratio};
use super::taking::placed;
use super::worker;

pub fn measure(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    fs::create_dir_all(directory())?;
    // File systems differ by more than is looked for: the other node keeps them in the same one.
    let store = lab.directory().join("store");
    fs::create_dir_all(&store)?;
    fs::write(lab.far().private(), format!("C {}\n", store.display()))?;
    placed(lab, |lab, placement| {
        let mut command = Command::new(lab.command("mosrun"));
        command.arg("-X").arg(directory());
        command.args(["-z", "/proc/self/exe", worker::NAME]);
        let (mut ours, mut theirs) = (Worker::start(command)?, lab.native()?);
        lab.send_out(ours.pid())?;
        let order = |count: u64| format!("scratch {count}");
        let pairs = lab.in_turns(&mut |count| ours.ask(&order(count)), &mut |count| {
            theirs.ask(&order(count))
        })?;
        let pairs = pairs.scaled(1e-3);
        Ok(Vec::from_iter(Figure::compared(
            about,
            placement,
            Ratio::Of,
            &pairs,
        )))
    })
}
