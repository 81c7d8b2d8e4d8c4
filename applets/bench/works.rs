//! Real programs at work, in a directory of their own. `works.sh` has their commands.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::sys::unix::random_u64;

use super::lab::Worker;
use super::taking::lacks;
use crate::applets::playground::spin;

pub struct Work {
    name: &'static str,
    dir: PathBuf,
    /// What `mos-spin` computes in a millisecond.
    rounds: u64,
}

impl Work {
    /// Makes the files for so many commands. `needs`: a command that succeeds where its programs are installed.
    pub fn prepare(name: &'static str, count: u32, needs: &str) -> io::Result<Work> {
        if !Command::new("sh")
            .args(["-c", needs])
            .output()?
            .status
            .success()
        {
            return Err(lacks(format!(
                "a required program is unavailable (`{needs}` failed)"
            )));
        }
        let dir = std::env::temp_dir().join(format!("mos-bench-{:x}", random_u64()));
        fs::create_dir(&dir)?;
        let rounds = spin::rounds_per_second() / 1000;
        let work = Work { name, dir, rounds };
        symlink(std::env::current_exe()?, work.dir.join(spin::NAME))?;
        fs::write(work.dir.join("works.sh"), include_str!("works.sh"))?;
        work.time(
            Command::new("env"),
            "",
            &format!("sh works.sh prepare_{name} {count}"),
        )?;
        Ok(work)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Seconds for so many commands, behind a few by which is learnt what they use. `by` runs the shell.
    pub fn seconds(&self, by: Command, few: u32, count: u32) -> io::Result<f64> {
        let line = |count| format!("sh works.sh {} {count}", self.name);
        let first = if few == 0 { String::new() } else { line(few) };
        self.time(by, &first, &line(count))
    }

    /// A shell that does so many commands as it is told, again and again, until it is told `end`. `by` runs it.
    pub fn shell(&self, mut by: Command) -> io::Result<Worker> {
        by.args(["sh", "works.sh", "asked", self.name]);
        by.current_dir(&self.dir);
        Worker::other(by)
    }

    /// Seconds that one command line takes behind another.
    pub fn time(&self, by: Command, first: &str, timed: &str) -> io::Result<f64> {
        let script = format!(
            "set -e; {first} >out; a=$(date +%s%N); {timed} >out; echo $(($(date +%s%N) - a))"
        );
        self.told(by, &script)
    }

    /// Seconds, of which a script tells the nanoseconds.
    pub fn told(&self, mut by: Command, script: &str) -> io::Result<f64> {
        by.args(["sh", "-c", script]).current_dir(&self.dir);
        by.env("SPIN", self.dir.join(spin::NAME));
        by.env("ROUNDS", self.rounds.to_string());
        let out = by.output()?;
        let taken = String::from_utf8_lossy(&out.stdout).trim().parse::<f64>();
        let failed = |_| io::Error::other(String::from_utf8_lossy(&out.stderr).into_owned());
        taken.map(|taken| taken / 1e9).map_err(failed)
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        // It is a temporary directory all the same.
        let _ = fs::remove_dir_all(&self.dir);
    }
}
