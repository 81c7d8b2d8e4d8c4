//! Finds or starts the user's `mos-software`, and passes it the connections of hosts.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::Child;

use crate::home::software::{JOB_ENDED, NEW_HOST, service_name};
use crate::sys::{lease, process, same_user, socket, spawn};

#[derive(Default)]
pub(crate) struct SoftwareService {
    socket: Option<UnixStream>,
    /// The services that this warden has started. Other jobs may use them beyond its end.
    children: Vec<Child>,
}

impl SoftwareService {
    /// After a failure, the host does without the service and asks again later.
    pub(crate) fn pass(&mut self, conn: &TcpStream) -> io::Result<()> {
        self.children
            .retain_mut(|it| matches!(it.try_wait(), Ok(None)));
        let pass = |socket: &UnixStream| {
            socket::send_with_fd(socket, &[NEW_HOST], Some(conn.as_fd())).map(drop)
        };
        match self.socket.as_ref().map(pass) {
            Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {}
            Some(result) => return result,
            None => {}
        }
        let name = service_name()?;
        // Another user may have taken the name.
        let socket = (self.connect(&name))
            .or_else(|_| self.connect(&format!("{name}-{}", process::pid())))?;
        pass(self.socket.insert(socket))
    }

    /// Call when the job has ended. The service keeps its files open until then.
    pub(crate) fn stop(&mut self) {
        if let Some(socket) = self.socket.take() {
            // The service may have been killed.
            let _ = socket::send_with_fd(&socket, &[JOB_ENDED], None);
        }
    }

    /// Starts the service if nobody has its name. The socket does not block.
    fn connect(&mut self, name: &str) -> io::Result<UnixStream> {
        let address = SocketAddr::from_abstract_name(name)?;
        let listener = UnixListener::bind_addr(&address);
        let socket = same_user::connect(&address)?;
        if let Ok(listener) = listener {
            self.children.push(start(listener)?);
        }
        Ok(socket)
    }
}

fn start(listener: UnixListener) -> io::Result<Child> {
    let mut command = spawn::same_binary_command("mos-software", &[], vec![listener.into()]);
    // It holds leases for a moment, and its files in memory are not the job's output.
    spawn::with_ignored(&mut command, &[lease::WANTED, libc::SIGXFSZ]);
    command.current_dir("/").spawn()
}
