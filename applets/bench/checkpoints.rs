//! Figures of checkpoints, on the file system on which the playground is.

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Command;

use super::lab::{Lab, Worker, progress, warm};
use super::pauses::{RATE, begin_writing, longest_pause};
use super::report::{About, Figure, Placement};
use super::stats::{Pairs, Spread};
use super::taking::{anywhere, memory_to_move, one, timed};

/// What is written at once by who writes plainly.
const PART: usize = 1 << 20;

/// A worker whose checkpoints are files of their own; they end with it.
struct Saved {
    worker: Worker,
    dir: PathBuf,
    taken: u32,
}

impl Saved {
    fn start(lab: &Lab) -> io::Result<Saved> {
        let dir = lab.directory().join("checkpoints");
        fs::create_dir_all(&dir)?;
        let mut command = lab.under_mosrun();
        command.current_dir(&dir);
        Ok(Saved {
            worker: Worker::start(command)?,
            dir,
            taken: 0,
        })
    }

    /// Takes one.
    fn save(&mut self, lab: &mut Lab) -> io::Result<PathBuf> {
        lab.save(self.worker.pid())?;
        self.taken += 1;
        let name = format!("ckpt.{}.{}", self.worker.pid(), self.taken);
        Ok(self.dir.join(name))
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        // The playground ends with all that it has.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Until it is on the disk, as the plain file is.
pub fn speed(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = memory_to_move(lab);
    lab.place(Placement::Any)?;
    let mut pairs = Pairs::default();
    for round in lab.few_rounds() {
        progress(round);
        let mut ours = Saved::start(lab)?;
        ours.worker.ask(&format!("fill {bytes}"))?;
        warm(bytes as usize * 5 / 4);
        let time = timed(|| ours.save(lab).map(drop))?;
        let plain = ours.dir.join("plain");
        let part = vec![7; PART];
        warm(bytes as usize * 5 / 4);
        let theirs = timed(|| {
            let mut file = File::create(&plain)?;
            (0..bytes / PART as u64).try_for_each(|_| file.write_all(&part))?;
            file.sync_all()
        })?;
        pairs.add(time, theirs);
    }
    Ok(anywhere(about, &pairs.speeds(bytes as f64)))
}

/// How long a writer does not get on.
pub fn pause(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = memory_to_move(lab);
    lab.place(Placement::Any)?;
    let mut pauses = Vec::new();
    for round in lab.few_rounds() {
        progress(round);
        pauses.push(one_pause(lab, bytes)?);
    }
    let figure = |pause| Figure::alone(about, Placement::Any, pause);
    Ok(one(Spread::of(pauses).map(figure)))
}

/// Of one checkpoint, in milliseconds.
pub fn one_pause(lab: &mut Lab, bytes: u64) -> io::Result<f64> {
    let mut ours = Saved::start(lab)?;
    begin_writing(&mut ours.worker, bytes, RATE)?;
    ours.save(lab)?;
    longest_pause(&mut ours.worker)
}

/// Until the program answers, compared with the same file read into memory.
pub fn restart(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = memory_to_move(lab);
    lab.place(Placement::Any)?;
    let mut ours = Saved::start(lab)?;
    let sum = ours.worker.ask(&format!("fill {bytes}"))?;
    let file = ours.save(lab)?;
    let mut pairs = Pairs::default();
    for round in lab.few_rounds() {
        progress(round);
        warm(bytes as usize * 5 / 4);
        let mut again = None;
        let time = timed(|| {
            let mut command = Command::new(lab.command("mosrun"));
            command.arg("-R").arg(&file);
            again = Some(Worker::start(command)?);
            Ok(())
        })?;
        if again.as_mut().map(|again| again.ask("sum")).transpose()? != Some(sum) {
            return Err(io::Error::other("memory checksum mismatch after restart"));
        }
        drop(again);
        warm(bytes as usize * 5 / 4);
        let theirs = timed(|| fs::read(&file).map(|read| drop(black_box(read))))?;
        pairs.add(time, theirs);
    }
    Ok(anywhere(about, &pairs.scaled(1e-6)))
}

/// Bytes of the second one, compared with the first.
pub fn again(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = memory_to_move(lab);
    lab.place(Placement::Any)?;
    let mut ours = Saved::start(lab)?;
    ours.worker.ask(&format!("fill {bytes}"))?;
    let mut size = |ours: &mut Saved| -> io::Result<f64> {
        let file = ours.save(lab)?;
        Ok(fs::metadata(file)?.len() as f64 * 1e-6)
    };
    let first = size(&mut ours)?;
    ours.worker.ask("touch 1 100")?;
    let mut pairs = Pairs::default();
    pairs.add(size(&mut ours)?, first);
    Ok(anywhere(about, &pairs))
}
