//! Starts the job's `mos-software`, and passes it the connections of hosts.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::Child;

use crate::sys::{lease, socket, spawn};

#[derive(Default)]
pub(crate) struct SoftwareService(Option<(Child, UnixStream)>);

impl SoftwareService {
    /// After a failure, the host does without the service and asks again later.
    pub(crate) fn pass(&mut self, conn: &TcpStream) -> io::Result<()> {
        self.0
            .take_if(|(child, _)| !matches!(child.try_wait(), Ok(None)));
        let (_, socket) = match &mut self.0 {
            Some(running) => running,
            vacant => vacant.insert(start()?),
        };
        socket::send_with_fd(socket, &[0], Some(conn.as_fd())).map(drop)
    }

    /// Call when the job has ended. The service keeps files open.
    pub(crate) fn stop(&mut self) -> io::Result<()> {
        self.0.take().map_or(Ok(()), |(mut child, _)| {
            child.kill()?;
            child.wait().map(drop)
        })
    }
}

fn start() -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut command = spawn::same_binary_command("mos-software", &[], vec![theirs.into()]);
    // It holds leases for a moment, and its files in memory are not the job's output.
    spawn::with_ignored(&mut command, &[lease::WANTED, libc::SIGXFSZ]);
    Ok((command.current_dir("/").spawn()?, ours))
}
