//! The two processes on the target.
//!
//! ssh starts the agent, which owns the connection and serves the mounts. Its child is the batch
//! relay. A process that both served and used a FUSE mount could deadlock when it is killed. Each of
//! the two cleans up if the other dies.

mod mounts;
mod scratch;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::background;
use super::client::Connection;
use super::mux::{self, Channel, Sender};
use super::protocol::Setup;
use crate::batch::relay::Relay;
use crate::batch::{Link, Request};
use crate::sys::launch::plain;
use crate::sys::{process, procfs, spawn, timeout, unix};
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use scratch::Scratch;

/// The first argument of `mrc` that selects [`agent`].
pub const AGENT: &str = "--internal-agent";
/// The first argument of `mrc` that selects [`relay`].
pub const RELAY: &str = "--internal-relay";
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Serves one job over standard input and output. The process must be single-threaded.
///
/// # Errors
///
/// If the connection fails. Other errors are reported to the launcher.
pub fn agent() -> io::Result<()> {
    let Link { mut reader, writer } = Link::new(io::stdin(), io::stdout())?;
    let setup = read_frame(&mut reader, LIMIT)?;
    let sender = Sender::new(writer);
    serve(&setup, reader, &sender)
        .or_else(|error| sender.send(Channel::Failure, plain(&error).as_bytes()))
}

fn serve(setup: &Setup, reader: File, sender: &Sender) -> io::Result<()> {
    unix::heed_children();
    unix::become_subreaper()?;
    let scratch = mounts::prepare(setup)?;
    let connection = Arc::new(Connection::new(sender.clone()));
    let (mut link, far_end) = UnixStream::pair()?;
    write_frame(&mut link, setup)?;
    start_receiver(reader, link.try_clone()?, Arc::clone(&connection))?;
    start_keepalive(sender.clone())?;
    mounts::mount_all(setup, &scratch, &connection)?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0("mrc").arg(RELAY).args(scratch.to_args());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    spawn::pass_fds(&mut command, vec![far_end.into()]);
    spawn::in_new_session(&mut command);
    let mut relay = command.spawn()?;
    drop(command);
    sender.forward_job(link)?;
    let result = relay.wait();
    kill_descendants();
    result.map(drop)
}

fn start_receiver(reader: File, mut link: UnixStream, files: Arc<Connection>) -> io::Result<()> {
    // The relay does not read while it waits for a file. Its flow control bounds this queue.
    let (queue, packets) = mpsc::channel::<Vec<u8>>();
    background(Box::new(move || {
        let mut data = packets.iter().take_while(|packet| !packet.is_empty());
        let _ = data.try_for_each(|packet| link.write_all(&packet));
        let _ = link.shutdown(Shutdown::Both);
    }))?;
    background(Box::new(move || {
        let mut reader = BufReader::new(reader);
        while let Ok((channel, payload)) = mux::receive(&mut reader, u32::MAX) {
            match channel {
                Channel::Files => files.deliver(&payload),
                Channel::Job => drop(queue.send(payload)),
                Channel::Failure | Channel::Keepalive => {}
            }
        }
        files.close();
    }))
}

/// Silence from the launcher proves nothing, because it may be stopped. Unacknowledged data does.
fn start_keepalive(sender: Sender) -> io::Result<()> {
    background(Box::new(move || {
        loop {
            std::thread::sleep(timeout::scaled(KEEPALIVE_INTERVAL));
            let _ = sender.send(Channel::Keepalive, &[]);
        }
    }))
}

/// Runs the job for the agent. `commands` are the names under which the job finds this binary.
///
/// # Errors
///
/// If the job cannot be received.
pub fn relay(args: &[OsString], commands: &[&str]) -> io::Result<()> {
    let scratch = Scratch::from_args(args).ok_or(io::ErrorKind::InvalidInput)?;
    let mut link = UnixStream::from(unix::inherited_fd(3)?);
    let mut relay = Relay::new(Link::new(&link, &link)?)?;
    // Until the kernel knows who owns a mount's root, it refuses changes to that directory.
    for (target, _) in read_frame::<Setup>(&mut link, LIMIT)?.mounts {
        scratch.locate(Path::new(&target)).metadata()?;
    }
    if let Some(modes) = read_frame(&mut link, LIMIT)? {
        relay.use_terminal(modes);
    }
    let mut request = relay.read_request()?;
    adapt(&mut request, &scratch, &scratch.link_commands(commands)?);
    // The launcher reports a lost connection.
    let _ = relay.run(request);
    kill_descendants();
    Ok(())
}

/// Bases the request on this login's environment and home directory.
fn adapt(request: &mut Request, scratch: &Scratch, commands: &Path) {
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_else(|| "/".into()));
    let directory: PathBuf = scratch
        .locate(&home.join(&request.directory))
        .iter()
        .collect();
    request.directory = directory.into();
    request.program = scratch.locate(Path::new(&request.program)).into();

    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":");
    path.push(commands);
    let requested = std::mem::replace(&mut request.environment, std::env::vars_os().collect());
    request.set_variable("PATH", Some(path));
    request.set_variable("PWD", Some(request.directory.clone()));
    request.set_variable("MRC_ROOT", scratch.mount_root().map(Into::into));
    // The last value of a name counts.
    request.environment.extend(requested);
}

/// Kills and reaps all descendants of this subreaper. Without the mounts they would only fail.
fn kill_descendants() {
    loop {
        let mut children = procfs::children(process::pid()).unwrap_or_default();
        children.retain(|child| unix::kill(*child, unix::SIGKILL).is_ok());
        if children.is_empty() || unix::reap(-1, true).is_err() {
            return;
        }
        while let Ok(Some(_)) = unix::reap(-1, false) {}
    }
}
