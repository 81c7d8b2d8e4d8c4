//! Without a command, node 1 is the user's personal node, and the manager runs in the background.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use super::home::{Home, Options};
use super::relay::client::{self, Login};
use crate::allocations::manager::INTERRUPTED;
use crate::applets::common::fail;
use crate::applets::up::link::Link;
use crate::applets::up::protocol::Request;
use crate::applets::up::{Scope, job, refuse_in_mrc_job, verify};
use crate::config::{Paths, joining, temporary};
use crate::sys::unix::{self, Fork, SIGINT, SIGTERM};
use crate::sys::{process, socket};

const STARTED: u8 = 0;

/// Locked by the manager, and holds its pid.
fn lock_file(paths: &Paths) -> PathBuf {
    paths.var().join("up.pid")
}

fn log_file(paths: &Paths) -> PathBuf {
    paths.var().join("up.log")
}

/// The pid of the manager, if it is running.
fn manager(paths: &Paths) -> Option<i32> {
    let file = File::options()
        .read(true)
        .write(true)
        .open(lock_file(paths))
        .ok()?;
    if unix::try_lock(&file).ok()? {
        return None;
    }
    io::read_to_string(file).ok()?.trim().parse().ok()
}

pub fn start(options: Options) -> io::Result<()> {
    refuse_in_mrc_job()?;
    job::leave_job()?;
    let (mut reader, writer) = io::pipe()?;
    if let Fork::Parent { .. } = unix::fork()? {
        drop(writer);
        let mut status = [0];
        // The child has reported its error.
        if reader.read_exact(&mut status).is_err() || status != [STARTED] {
            std::process::exit(1);
        }
        return Ok(());
    }
    let served = serve(options, writer.try_clone()?);
    std::process::exit(served.map_or_else(|error| fail("mos up", error), |()| 0))
}

/// Stays in the caller's process group until the cluster has started, so that Ctrl-C undoes it.
fn serve(options: Options, mut parent: io::PipeWriter) -> io::Result<()> {
    let scope_lock = Scope::Personal.lock()?;
    let agent = Link::detached(Scope::Personal)?;
    if agent.facts.identity.is_some() {
        return Err(io::Error::other(
            "you already keep a cluster on this machine; remove it first with \"mos down\"",
        ));
    }
    let login = options.via.as_deref().map(Login::open).transpose()?;
    let mut signals = job::block_signals()?;
    let started = Home::start(agent, login, options).and_then(|home| {
        match home.await_start(&mut signals)? {
            Some(_) => Err(io::ErrorKind::Interrupted.into()),
            None => Ok((detach(&home.paths)?, home)),
        }
    });
    // The lock is released last.
    let (_lock, _home) = started.inspect_err(|_| {
        let _ = Link::local(Scope::Personal).and_then(|it| it.ask(&Request::Remove));
    })?;
    drop(scope_lock);
    let _ = parent.write_all(&[STARTED]);
    while !matches!(signals.take(), Some(SIGINT | SIGTERM)) {
        let _ = socket::wait_readable(&signals, Duration::from_secs(3600));
    }
    Ok(())
}

/// Tells the user how to continue, and leaves the terminal. Returns the locked file.
fn detach(paths: &Paths) -> io::Result<File> {
    let mut lock = File::create(lock_file(paths))?;
    unix::try_lock(&lock)?;
    writeln!(lock, "{}", process::pid())?;
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_file(paths))?;
    println!(
        "{}",
        Link::local(Scope::Personal)?.ask(&Request::LinkCommands)?
    );
    println!("\"mos up\" shows the nodes and the pending jobs, and \"mos down\" ends them.");
    if Paths::from_env() != *paths {
        let root = paths.root().display();
        println!(
            "Commands use another node by default. For this one: export MOSIX_ROOT=\"{root}\""
        );
    }
    unix::new_session()?;
    unix::dup_onto(File::open("/dev/null")?.as_raw_fd(), 0)?;
    (1..=2).try_for_each(|fd| unix::dup_onto(log.as_raw_fd(), fd))?;
    Ok(lock)
}

fn status(paths: &Paths) -> String {
    fs::read_to_string(joining::status_file(paths)).unwrap_or_default()
}

/// Logs in to the host of `--via` if the connection is interrupted.
fn reconnect(paths: &Paths) -> io::Result<()> {
    let is_interrupted = || status(paths).contains(INTERRUPTED) && manager(paths).is_some();
    if is_interrupted() {
        client::log_in_again(paths)?;
        verify::wait_until(&mut || Ok(!is_interrupted()))?;
    }
    Ok(())
}

/// What a later `mos up` does. `None` if the node of `paths` belongs to another kind of cluster.
pub fn describe(paths: &Paths, hosts: &[String]) -> Option<io::Result<()>> {
    joining::planned_cpus(paths)?;
    let problem = if !hosts.is_empty() {
        "hosts cannot be added to a cluster of --sbatch or --listen"
    } else if manager(paths).is_none() {
        "the process that managed this cluster has ended"
    } else {
        if let Err(error) = reconnect(paths) {
            eprintln!("mos up: {error}");
        }
        status(paths).lines().for_each(|line| println!("{line}"));
        println!("The log is {}", log_file(paths).display());
        return Some(Ok(()));
    };
    let advice = "remove the cluster with \"mos down\", and create a new one";
    Some(Err(io::Error::other(format!("{problem}; {advice}"))))
}

/// Has each of the user's managers on this machine submit jobs again, if failures have stopped it.
pub fn resume() -> io::Result<()> {
    let kept = Scope::Personal
        .paths()
        .into_iter()
        .filter(|it| manager(it).is_some());
    let mut all = Vec::from_iter(kept.chain(temporary::homes().into_iter().map(|it| it.paths)));
    all.retain(|it| joining::halt_file(it).exists());
    if all.is_empty() {
        return Err(io::Error::other(
            "none of your clusters on this machine has stopped its submissions after failures",
        ));
    }
    all.iter()
        .try_for_each(|it| fs::remove_file(joining::halt_file(it)))
}

/// Ends the manager, if there is one, which cancels its jobs.
pub fn stop(paths: &Paths, force: bool) -> io::Result<()> {
    let Some(pid) = manager(paths) else {
        return Ok(());
    };
    unix::kill(pid, SIGTERM)?;
    match verify::wait_until(&mut || Ok(manager(paths).is_none()))? || force {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "process {pid} is still ending the cluster's jobs; repeat this command"
        ))),
    }
}
