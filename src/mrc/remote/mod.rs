//! The two processes on the target.
//!
//! ssh starts the agent, which owns the connection and serves the mounts. Its child is the batch
//! relay. A process that both served and used a FUSE mount could deadlock when it is killed. Each of
//! the two cleans up if the other dies.

mod leftovers;
mod mounts;
mod node;
mod scratch;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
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
use crate::sys::{process, spawn, timeout, unix};
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use node::Node;
use scratch::Scratch;

/// The first argument of `mrc` that selects [`agent`].
pub const AGENT: &str = "--internal-agent";
/// The first argument of `mrc` that selects [`relay`].
pub const RELAY: &str = "--internal-relay";
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The exit status of a relay that had to kill a process with an exported file open for writing.
const KILLED_WRITER: i32 = 3;
/// The relay's `MOSIX_ROOT` if an export hides the node, whose root is then passed as this fd.
const PASSED_ROOT: &str = "/proc/self/fd/4";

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
        .or_else(|error| sender.send(Channel::Failure, plain(&error).as_bytes()))?;
    sender.send(Channel::Done, &[])
}

fn serve(setup: &Setup, reader: File, sender: &Sender) -> io::Result<()> {
    unix::heed_children();
    unix::become_subreaper()?;
    let binary = std::env::current_exe()?;
    let scratch = mounts::prepare(setup)?;
    let node = Node::find();
    let connection = Arc::new(Connection::new(sender.clone()));
    let (mut link, far_end) = UnixStream::pair()?;
    write_frame(&mut link, setup)?;
    let pings = start_keepalive(sender.clone())?;
    start_receiver(reader, link.try_clone()?, Arc::clone(&connection), pings)?;
    mounts::mount_all(setup, &scratch, &connection)?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0("mrc").arg(RELAY).args(scratch.to_args());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.env("MRC_BINARY", binary);
    let node_root = node.as_ref().and_then(Node::hidden_root);
    if node_root.is_some() {
        command.env("MOSIX_ROOT", PASSED_ROOT);
    }
    let fds = [far_end.into()]
        .into_iter()
        .chain(node_root.map(Into::into));
    spawn::pass_fds(&mut command, fds.collect());
    spawn::in_new_session(&mut command);
    let mut relay = command.spawn()?;
    drop(command);
    sender.forward_job(link)?;
    let result = relay.wait();
    leftovers::kill();
    match result?.code() {
        Some(KILLED_WRITER) => Err(io::Error::other(
            "a killed background process had an exported file open for writing, which may be \
             incomplete; make the job wait for its processes",
        )),
        _ => Ok(()),
    }
}

fn start_receiver(
    reader: File,
    mut link: UnixStream,
    files: Arc<Connection>,
    pings: mpsc::Sender<()>,
) -> io::Result<()> {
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
                Channel::Keepalive => pings.send(()).unwrap_or_default(),
                Channel::Failure | Channel::Done => {}
            }
        }
        files.close();
    }))
}

/// Silence from the launcher proves nothing, because it may be stopped. Unacknowledged data does.
/// A message on the returned channel causes a packet at once.
fn start_keepalive(sender: Sender) -> io::Result<mpsc::Sender<()>> {
    let (pings, requests) = mpsc::channel();
    let interval = timeout::scaled(KEEPALIVE_INTERVAL);
    background(Box::new(move || {
        while requests.recv_timeout(interval) != Err(mpsc::RecvTimeoutError::Disconnected) {
            let _ = sender.send(Channel::Keepalive, &[]);
        }
    }))?;
    Ok(pings)
}

/// Runs the job for the agent. `commands` are the names under which the job finds this binary.
///
/// # Errors
///
/// If the job cannot be received.
pub fn relay(args: &[OsString], commands: &[&str]) -> io::Result<()> {
    let scratch = Scratch::from_args(args).ok_or(io::ErrorKind::InvalidInput)?;
    let is_passed = std::env::var_os("MOSIX_ROOT").is_some_and(|root| root == PASSED_ROOT);
    let node_root = is_passed.then(|| unix::inherited_fd(4)).transpose()?;
    let mut link = UnixStream::from(unix::inherited_fd(3)?);
    let mut relay = Relay::new(Link::new(&link, &link)?)?;
    let mut devices = Vec::new();
    // Until the kernel knows who owns a mount's root, it refuses changes to that directory.
    for (target, _) in read_frame::<Setup>(&mut link, LIMIT)?.mounts {
        devices.push(scratch.locate(Path::new(&target)).metadata()?.dev());
    }
    if let Some(modes) = read_frame(&mut link, LIMIT)? {
        relay.use_terminal(modes);
    }
    let mut request = relay.read_request()?;
    if let Some(root) = &node_root {
        // Not the agent's fd: the job may lack the capabilities to access that process.
        let path = format!("/proc/{}/fd/{}", process::pid(), root.as_raw_fd());
        request
            .environment
            .insert(0, ("MOSIX_ROOT".into(), path.into()));
    }
    adapt(&mut request, &scratch, &scratch.link_commands(commands)?);
    // The launcher reports a lost connection.
    let has_writer = relay.run(request).is_ok() && leftovers::wait(&devices);
    leftovers::kill();
    drop(scratch);
    if has_writer {
        std::process::exit(KILLED_WRITER);
    }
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
