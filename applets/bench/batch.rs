//! Batch jobs on the other node: startup time, file access and output bandwidth.

use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::sys::affinity;

use super::lab::{Lab, progress};
use super::report::{About, Figure, Placement, Ratio};
use super::stats::Pairs;
use super::taking::{anywhere, lacks, one, placed, timed};

const BLOCK: usize = 128 << 10;
const TREE: &str = "/usr/include";

fn native(words: &[&str]) -> Command {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null());
    command
}

fn batch(lab: &Lab, words: &[&str]) -> Command {
    let mut command = Command::new(lab.command("mosbatch"));
    command.arg("-2").args(words).stdin(Stdio::null());
    command
}

/// Runs a command to its end and reads its output.
fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "{}: {}",
        output.status,
        errors.lines().last().unwrap_or_default()
    )))
}

/// Compares run times. The benchmark is skipped if `theirs` does not work.
fn compare(lab: &mut Lab, about: About, ours: &[&str], theirs: &[&str]) -> io::Result<Vec<Figure>> {
    lab.place(Placement::Any)?;
    run(&mut native(theirs))
        .map_err(|error| lacks(format!("cannot run {}: {error}", theirs[0])))?;
    let mut pairs = Pairs::default();
    for round in lab.all_rounds() {
        progress(round);
        pairs.add(
            timed(|| run(&mut batch(lab, ours)))?,
            timed(|| run(&mut native(theirs)))?,
        );
    }
    Ok(anywhere(about, &pairs.scaled(1e-6)))
}

pub fn start(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    // Without a configuration, srun would search for a controller in the DNS.
    let conf = std::env::var_os("SLURM_CONF").unwrap_or_else(|| "/etc/slurm/slurm.conf".into());
    if !Path::new(&conf).exists() {
        return Err(lacks("Slurm is not configured; set SLURM_CONF".into()));
    }
    compare(lab, about, &["true"], &["srun", "--immediate=10", "true"])
}

pub fn grep(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let words = ["grep", "-r", "mmap", TREE];
    compare(lab, about, &words, &words)
}

/// The same `dd` writes to a batch job's standard output, and directly to a TCP socket.
pub fn output(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes: usize = if lab.quick() { 16 << 20 } else { 1 << 30 };
    let (size, count) = (format!("bs={BLOCK}"), format!("count={}", bytes / BLOCK));
    let dd = ["dd", "if=/dev/zero", "status=none", &size, &count];
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    placed(lab, |lab, placement| {
        let mut pairs = Pairs::default();
        for round in lab.long_rounds() {
            progress(round);
            let ours = timed(|| {
                let (reader, writer) = io::pipe()?;
                let child = batch(lab, &dd).stdout(writer).spawn()?;
                receive(reader, child, bytes)
            })?;
            let theirs = timed(|| {
                let writer = OwnedFd::from(TcpStream::connect(listener.local_addr()?)?);
                let child = native(&dd).stdout(writer).spawn()?;
                affinity::pin(child.id() as i32, lab.far_cpus())?;
                receive(listener.accept()?.0, child, bytes)
            })?;
            pairs.add(ours, theirs);
        }
        Ok(one(Figure::compared(
            about,
            placement,
            Ratio::Of,
            &pairs.speeds(bytes as f64),
        )))
    })
}

fn receive(mut reader: impl Read, mut writer: Child, expected: usize) -> io::Result<()> {
    let (mut buffer, mut total) = (vec![0; BLOCK], 0);
    while let len @ 1.. = reader.read(&mut buffer)? {
        total += len;
    }
    match writer.wait()? {
        status if status.success() && total == expected => Ok(()),
        status => Err(io::Error::other(format!(
            "received {total} of {expected} bytes; {status}"
        ))),
    }
}
