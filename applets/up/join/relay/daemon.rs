//! Starts the relay on the login node. It outlives the ssh session, and acts as the mosd of its link
//! process. The machine is no node, and gets no guests.

use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use super::service::{Hub, Service};
use super::{Ready, Setup};
use crate::allocations::channel;
use crate::allocations::file::JoinFile;
use crate::allocations::relay::Stream;
use crate::applets::up::agent::{self, temporary};
use crate::applets::up::doubts::quoted;
use crate::applets::up::join::{home, script};
use crate::applets::up::protocol::{Facts, LIMIT};
use crate::applets::up::{is_program, job};
use crate::config::{Paths, Secret, host_name};
use crate::link::attach;
use crate::link::control::{Control, Event};
use crate::sys::unix::{self, Fork, SignalFd};
use crate::sys::{process, socket};
use crate::wire::frame::{read_frame, write_frame};

/// How long node 1 may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(
        "{0} is not in the PATH of commands that ssh starts; if this is a login node of Slurm, \
         extend PATH at the top of its ~/.bashrc"
    )]
    NoSlurm(&'static str),
    #[error("node 1 has not connected")]
    NoHome,
}

/// The command of the ssh session.
pub fn run() -> io::Result<()> {
    let setup: Setup = read_frame(&mut io::stdin(), LIMIT)?;
    let _ = process::close_range(3, u32::MAX);
    let (daemon, session) = UnixStream::pair()?;
    if let Fork::Child = unix::fork()? {
        drop(daemon);
        let report = |why: io::Error| write_frame(&mut &session, &Err::<Ready, _>(why.to_string()));
        return serve(setup, &session).or_else(report);
    }
    drop(session);
    let ready: Result<Ready, String> = read_frame(&mut &daemon, LIMIT)?;
    write_frame(&mut io::stdout(), &ready)?;
    io::stdout().flush()?;
    let paths = Paths::under(ready.map_err(io::Error::other)?.root);
    // The link process allows only seconds for a handshake.
    socket::wait_readable(&io::stdin(), START_TIMEOUT)?;
    attach::over_stdio(&paths)
}

fn serve(setup: Setup, mut session: &UnixStream) -> io::Result<()> {
    let is_missing = |it: &&str| setup.sbatch.is_some() && !is_program(it);
    if let Some(name) = ["sbatch", "squeue", "scancel"].into_iter().find(is_missing) {
        return Err(io::Error::other(Error::NoSlurm(name)));
    }
    unix::new_session()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    (0..=2).try_for_each(|fd| unix::dup_onto(null.as_raw_fd(), fd))?;
    let _ = unix::raise_file_limit();
    // As on node 1, SIGTERM must leave time to cancel the jobs.
    let node = temporary::Node::create(true)?;
    let signals = SignalFd::new(&job::SIGNALS)?;
    let mut facts = Facts {
        hostname: host_name()?,
        addresses: agent::addresses()?,
        interfaces: unix::interface_addresses()?,
        ..Facts::default()
    };
    let addresses = home::addresses(&mut facts, setup.interfaces.as_ref())?;
    let (port, sockets) = home::listen(&addresses, &setup.ports)?;
    let file = JoinFile {
        addresses,
        port,
        home_timeout: setup.home_timeout,
        is_relayed: true,
        secret: Secret(setup.secret),
    };
    let written = file.write(&home::file_path(setup.file)?)?;
    let program = std::env::current_exe()?;
    let prepared = script::prepare(&written.0, file.home_timeout, setup.sbatch)?;
    // Compute nodes need to share only the directory of the join file.
    let join_command =
        script::join_command(prepared.binary.as_ref().unwrap_or(&program), &written.0);
    let hub = Hub::start(&node.paths, &file)?;
    let root = node.paths.root();
    let [program, quoted_root] = [&program, root].map(|it| quoted(&it.into()));
    let warnings = [
        prepared.warning(),
        crate::applets::up::limits::relay_warning(),
    ];
    let ready = Ready {
        port,
        warning: (warnings.into_iter().flatten()).reduce(|first, it| format!("{first}; {it}")),
        join_command,
        root: root.into(),
        carrier_command: format!("{program} mosd --root {quoted_root} --stdio"),
    };
    write_frame(&mut session, &Ok::<_, String>(ready))?;
    let socket = await_home(&hub.control, session, setup.token)?;
    let service = Service {
        stream: Stream::new(socket, &node.paths, file.home_timeout)?,
        files: Some((written, prepared.directory)),
        file,
        signals,
    };
    service.run(hub, sockets, prepared.request)
}

/// Returns the manager's stream, unless the ssh session ends first.
fn await_home(control: &Control, session: &UnixStream, token: u64) -> io::Result<TcpStream> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline && !socket::has_ended(session)? {
        if socket::wait_readable(control, POLL_INTERVAL)?
            && let (Event::Stream(_), Some(fd)) = control.receive()?
        {
            let mut socket = TcpStream::from(fd);
            socket.set_nonblocking(false)?;
            socket.set_read_timeout(Some(channel::TIMEOUT))?;
            if read_frame(&mut socket, LIMIT).is_ok_and(|it: u64| it == token) {
                return socket.set_read_timeout(None).map(|()| socket);
            }
        }
    }
    Err(io::Error::other(Error::NoHome))
}
