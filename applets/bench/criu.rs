//! Pauses beside those of CRIU, where that is installed. It writes the process to memory; in place of a move, it makes it anew from there.

use std::fs;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::sys::process::{SIGKILL, kill};
use crate::sys::unix;

use super::checkpoints;
use super::lab::{Lab, Worker, progress};
use super::pauses::{AROUND, RATE, begin_writing, longest_pause, pause};
use super::report::{About, Figure, Placement};
use super::stats::Pairs;
use super::taking::{anywhere, lacks, memory_to_move};
use super::worker;

const PROGRAM: &str = "criu";

pub fn measure(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&path).any(|dir| dir.join(PROGRAM).is_file()) {
        return Err(lacks("criu not found in PATH".to_owned()));
    }
    if unix::euid() != 0 {
        return Err(lacks("criu needs root".to_owned()));
    }
    let bytes = memory_to_move(lab);
    lab.place(Placement::Any)?;
    let mut pairs = Pairs::default();
    for round in lab.few_rounds() {
        progress(round);
        let moves = about.name == "freeze-criu";
        let ours = match moves {
            true => pause(lab, lab.at_home()?, bytes, RATE)?,
            false => checkpoints::one_pause(lab, bytes)?,
        };
        pairs.add(ours, theirs(bytes, moves)?);
    }
    Ok(anywhere(about, &pairs))
}

/// The longest pause of a writer that CRIU saves, and if it `moves` ends and brings back, in milliseconds.
fn theirs(bytes: u64, moves: bool) -> io::Result<f64> {
    let (orders, to_worker) = io::pipe()?;
    let (from_worker, answers) = io::pipe()?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0(worker::NAME).stderr(Stdio::null());
    command.stdin(orders.try_clone()?);
    let child = command.stdout(answers.try_clone()?).spawn()?;
    drop(command);
    let pid = child.id() as i32;
    let mut ours = Worker::between(to_worker, child, from_worker);
    begin_writing(&mut ours, bytes, RATE)?;
    std::thread::sleep(AROUND);
    let images = Images::new()?;
    if !moves {
        images.criu(&["dump", "--leave-running"], pid, &orders, &answers)?;
        return longest_pause(&mut ours);
    }
    images.criu(&["dump"], pid, &orders, &answers)?;
    // Its number must be free.
    ours.reap()?;
    images.criu(&["restore"], pid, &orders, &answers)?;
    let _restored = Restored(pid);
    drop((orders, answers));
    longest_pause(&mut ours)
}

/// Where CRIU puts what it writes: in memory. It goes with this.
struct Images(PathBuf);

impl Images {
    fn new() -> io::Result<Images> {
        let dir = PathBuf::from(format!("/dev/shm/mos-bench-{}", std::process::id()));
        fs::create_dir(&dir)?;
        Ok(Images(dir))
    }

    /// Has it do something with a process that has these pipes as input and output.
    fn criu(
        &self,
        words: &[&str],
        pid: i32,
        input: &PipeReader,
        output: &PipeWriter,
    ) -> io::Result<()> {
        // It wants its own input and output for itself.
        const MOVED: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null";
        let (what, mut command) = (words[0], Command::new("sh"));
        command.args(["-c", MOVED, PROGRAM]).args(words);
        command.arg("-D").arg(&self.0);
        command.args(["--shell-job", "-v1", "-o", "log"]);
        if what == "dump" {
            command.args(["-t", &pid.to_string()]);
        } else {
            command.arg("-d");
            for (number, pipe) in [(3, input.as_raw_fd()), (4, output.as_raw_fd())] {
                let inode = fs::read_link(format!("/proc/self/fd/{pipe}"))?;
                let inherited = format!("fd[{number}]:{}", inode.display());
                command.args(["--inherit-fd", &inherited]);
            }
        }
        command
            .stdin(input.try_clone()?)
            .stdout(output.try_clone()?);
        if command.stderr(Stdio::null()).status()?.success() {
            return Ok(());
        }
        let log = fs::read_to_string(self.0.join("log")).unwrap_or_default();
        let last = log.lines().last().unwrap_or("no reason given");
        Err(io::Error::other(format!("criu {what}: {last}")))
    }
}

impl Drop for Images {
    fn drop(&mut self) {
        // In memory, there is nothing that could keep it.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A process that is no child of ours any more.
struct Restored(i32);

impl Drop for Restored {
    fn drop(&mut self) {
        // It may have ended with its input.
        let _ = kill(self.0, SIGKILL);
    }
}
