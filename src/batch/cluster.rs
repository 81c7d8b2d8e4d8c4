//! Both ends of a batch job's node connection.

mod setup;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use super::relay::Relay;
use super::{Link, Request, account};
use crate::config;
use crate::sys::errno::is_cut;
use crate::sys::launch::plain;
use crate::sys::limits::{self, RLIMIT_MEMLOCK};
use crate::sys::{job, outage, socket, timeout, unix, watchdog};
use crate::wire::again::with_mosd;
use crate::wire::extension::{Features, Incoming};
use crate::wire::frame::{
    FrameBuffer, LIMIT, LIMIT_BEFORE_AUTH, read_frame, to_frame, write_frame,
};
use crate::wire::node::{Opening, Verdict};
use setup::Resources;
pub(crate) use setup::{Refusal, Setup, Trailer};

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
        Ok(Verdict::Refuse(why)) => {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{node}: {why}"),
            ));
        }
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

/// A relay that is ready for a job. Dropping it runs nothing.
pub(crate) struct Prepared {
    pub node: Ipv4Addr,
    pub link: Link,
    /// A [`Trailer`] will follow the outcome.
    pub has_trailer: bool,
}

/// Like [`connect`], and checks that the node can start the job.
pub(crate) fn prepare(node: Ipv4Addr, setup: &Setup) -> Result<Prepared, Refusal> {
    let open = |has_trailer| match connect(node) {
        Ok(link) => Ok(Prepared {
            node,
            link,
            has_trailer,
        }),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(Refusal::lasting(plain(&error)))
        }
        Err(error) => Err(Refusal::temporary(plain(&error))),
    };
    let mut prepared = open(true)?;
    let refusal = match request_setup(&mut prepared.link, setup) {
        Ok(None) => return Ok(prepared),
        Ok(Some(refusal)) => refusal,
        Err(error) if is_cut(&error) && setup.gpus == 0 => return open(false),
        Err(error) => Refusal::temporary(plain(&error)),
    };
    Err(Refusal {
        why: format!("{node}: {}", refusal.why),
        ..refusal
    })
}

fn request_setup(link: &mut Link, setup: &Setup) -> io::Result<Option<Refusal>> {
    link.writer
        .write_all(&Features::EXTENSIONS.frame(setup).unwrap_or_default())?;
    if !socket::wait_readable(&link.reader, timeout::scaled(ADMISSION_TIMEOUT))? {
        return Ok(Some(Refusal::lasting(
            "timed out looking for the job's directory and program".into(),
        )));
    }
    read_frame(&mut link.reader, LIMIT_BEFORE_AUTH)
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
    let (mut resources, _session) = match log_in(uid) {
        Ok(login) => login,
        Err(error) => {
            let why = format!("cannot run as user {uid}: {}", plain(&error));
            return write_frame(&mut stream, &Verdict::Refuse(why));
        }
    };
    write_frame(&mut stream, &Verdict::Accept)?;
    let mut relay = Relay::new(Link::new(&stream, &stream)?)?;
    // A stopped caller does not read, and may stay stopped for any length of time.
    let _kept = watchdog::keep(&stream, config::outage::timeout())?;
    let (mut request, has_trailer) = match read_first(&stream)? {
        Incoming::Base(request) => (request, false),
        Incoming::Extension(setup) => {
            let refusal = resources.prepare(&setup).err();
            write_frame(&mut &stream, &refusal)?;
            match refusal.is_none().then(|| relay.read_request()) {
                None => return Ok(()),
                // The caller only wanted to know whether the job could start.
                Some(Err(error)) if is_cut(&error) => return Ok(()),
                Some(request) => (request?, true),
            }
        }
    };
    resources.adapt(&mut request);
    // mos commands in the job must use this node's mosd.
    let root = std::env::var_os("MOSIX_ROOT").and_then(|root| std::path::absolute(root).ok());
    request.set_variable("MOSIX_ROOT", root.map(Into::into));
    let outcome = relay.run_alone(request)?;
    let trailer = to_frame(&resources.finish());
    relay.conclude(outcome, if has_trailer { &trailer } else { &[] })
}

/// Does what needs mosd's privileges, and then gives them up.
fn log_in(uid: u32) -> io::Result<(Resources, Option<account::Session>)> {
    // Lets the job have its caller's limit. An ordinary user's mosd cannot raise it.
    let _ = limits::set_own(RLIMIT_MEMLOCK, (u64::MAX, u64::MAX));
    let resources = Resources::open(&config::Paths::from_env())?;
    let mosd_keyring = job::session_keyring();
    let session = (uid != unix::euid()).then(|| account::switch_to(uid));
    let session = session.transpose()?.flatten();
    job::attach_user_keyring(mosd_keyring);
    Ok((resources, session))
}

/// Reads one frame, and nothing beyond it.
fn read_first(mut stream: &TcpStream) -> io::Result<Incoming<Request, Setup>> {
    let mut buffer = FrameBuffer::new(LIMIT);
    loop {
        let mut bytes = vec![0; buffer.lacking()?];
        stream.read_exact(&mut bytes)?;
        buffer.feed(&bytes);
        if let Some(frame) = buffer.take()? {
            return Ok(Incoming::decode(&frame.payload)?);
        }
    }
}
