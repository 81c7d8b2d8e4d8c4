//! Both ends of a batch job's node connection.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use super::relay::Relay;
use super::{Link, account};
use crate::config;
use crate::sys::errno::is_cut;
use crate::sys::launch::plain;
use crate::sys::{outage, socket, timeout, unix, watchdog};
use crate::wire::again::with_mosd;
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame, write_frame};
use crate::wire::node::{Opening, Verdict};

/// How long a node may take to look up the user.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(45);

/// Has `node` start a relay for this process's user.
///
/// # Errors
///
/// If the node is unreachable or refuses. Nothing has run then, so another node may be tried.
pub fn connect(node: Ipv4Addr) -> io::Result<Link> {
    let mut stream = with_mosd(|client| client.connect_node(node))?;
    let why = match request_admission(&mut stream) {
        Ok(Verdict::Refuse(why)) => why,
        Ok(_) => {
            outage::set_timeout(&stream, outage::at_home(config::outage::timeout()))?;
            return Link::new(&stream, &stream);
        }
        Err(error) if is_cut(&error) => {
            "it closed the connection; its version of mos may not support batch jobs".into()
        }
        Err(error) => plain(&error),
    };
    Err(io::Error::other(format!("{node}: {why}")))
}

fn request_admission(stream: &mut TcpStream) -> io::Result<Verdict> {
    write_frame(stream, &Opening::Batch)?;
    if !socket::wait_readable(stream, timeout::scaled(ADMISSION_TIMEOUT))? {
        return Err(io::ErrorKind::TimedOut.into());
    }
    read_frame(stream, LIMIT_BEFORE_AUTH)
}

/// Runs the job of a connection that mosd has admitted for `uid`.
///
/// # Errors
///
/// If the connection fails.
pub fn serve(mut stream: TcpStream, uid: u32) -> io::Result<()> {
    if uid != unix::euid()
        && let Err(error) = account::switch_to(uid)
    {
        let why = format!("cannot run as user {uid}: {}", plain(&error));
        return write_frame(&mut stream, &Verdict::Refuse(why));
    }
    write_frame(&mut stream, &Verdict::Accept)?;
    let mut relay = Relay::new(Link::new(&stream, &stream)?)?;
    // A stopped caller does not read, and may stay stopped for any length of time.
    let _kept = watchdog::keep(&stream, config::outage::timeout())?;
    let mut request = relay.read_request()?;
    // mos commands in the job must use this node's mosd.
    let root = std::env::var_os("MOSIX_ROOT").and_then(|root| std::path::absolute(root).ok());
    request.set_variable("MOSIX_ROOT", root.map(Into::into));
    relay.run(request)
}
