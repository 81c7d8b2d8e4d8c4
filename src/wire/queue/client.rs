//! Blocking requests to the queue socket of the local mosd.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::ext::RequestExt;
use super::{Action, Job, Listing, MAX_MESSAGE, Query, Reply, Request, Selection};
use crate::config::Paths;
use crate::sys::errno::is_cut;
use crate::sys::{socket, unix};
use crate::wire::again::with_mosd;
use crate::wire::client::{Client, connect_unix};
use crate::wire::control::ToMosd;
use crate::wire::extension::{Features, Message};
use crate::wire::frame::read_frame;

/// Longer than mosd waits for the manager, so that mosd can report the cause.
const REPLY_TIMEOUT: Duration = Duration::from_secs(40);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(4);

/// All jobs of the cluster, and each user's share.
///
/// # Errors
///
/// If mosd does not run, has no queue (`Unsupported`), or cannot reach the manager within 30 s.
pub fn listing(paths: &Paths) -> io::Result<Listing> {
    match ask(paths, &Request::Query(Query::List))? {
        Reply::Listing(listing) => Ok(listing),
        other => Err(error_of(other)),
    }
}

/// Applies `action` to the selected jobs.
///
/// # Errors
///
/// As [`listing`], and if no job matches or the caller lacks permission.
pub fn control(paths: &Paths, action: Action, jobs: Selection) -> io::Result<()> {
    match ask(paths, &Request::Query(Query::Control(action, jobs)))? {
        Reply::Done => Ok(()),
        other => Err(error_of(other)),
    }
}

/// The jobs whose home is this node, with the pids of the caller's namespace. Needs no manager.
///
/// # Errors
///
/// If mosd does not respond.
pub fn local_jobs(paths: &Paths) -> io::Result<Vec<Job>> {
    match ask(paths, &Request::LocalJobs) {
        Ok(Reply::LocalJobs(jobs)) => Ok(jobs),
        Ok(other) => Err(error_of(other)),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The error that an unwanted reply stands for.
pub fn error_of(reply: Reply) -> io::Error {
    match reply {
        Reply::Failed(why) | Reply::Unavailable(why) => io::Error::other(why),
        _ => io::Error::new(io::ErrorKind::InvalidData, "unexpected reply from mosd"),
    }
}

fn connect(paths: &Paths) -> io::Result<UnixStream> {
    connect_unix(&paths.queue_socket()).or_else(|_| connect_after(Client::connect(paths)?, paths))
}

/// Connects once `mosd` has answered, and has therefore created all its sockets.
fn connect_after(mut mosd: Client, paths: &Paths) -> io::Result<UnixStream> {
    mosd.set_timeout(Some(REPLY_TIMEOUT))?;
    mosd.ask(&ToMosd::Lasts)?;
    connect_unix(&paths.queue_socket()).or_else(|_| {
        // Distinguishes a mosd that has exited in the meantime.
        mosd.ask(&ToMosd::Lasts)?;
        let how = paths.how_to_upgrade();
        let why = format!("this node's mosd is an earlier version without a queue: {how}");
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    })
}

fn send(stream: &mut UnixStream, request: &impl Message) -> io::Result<()> {
    match stream.write_all(&Features::EXTENSIONS.frame(request).unwrap_or_default()) {
        // mosd may have sent a refusal before it closed the connection.
        Err(error) if is_cut(&error) => Ok(()),
        result => result,
    }
}

/// Whether mosd answers with `Done`. Waits for a mosd that is being restarted.
pub(crate) fn confirms(request: &RequestExt) -> bool {
    let ask = || ask(&Paths::from_env(), request);
    matches!(ask().or_else(|_| with_mosd(|_| ask())), Ok(Reply::Done))
}

fn ask(paths: &Paths, request: &impl Message) -> io::Result<Reply> {
    let mut stream = connect(paths)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    send(&mut stream, request)?;
    read_frame(&mut stream, MAX_MESSAGE).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("mosd does not respond"),
        kind if is_cut(&error) => io::Error::new(kind, "mosd closed the connection"),
        _ => error,
    })
}

/// Makes requests that take any length of time, and repeats them if mosd is restarted.
pub struct Session {
    paths: Paths,
    unused: Option<UnixStream>,
}

impl Session {
    /// Connects to the mosd that the environment selects.
    ///
    /// # Errors
    ///
    /// If mosd does not run, or has no queue (`Unsupported`).
    pub fn open() -> io::Result<Session> {
        let paths = Paths::from_env();
        let stream = connect_unix(&paths.queue_socket())
            .or_else(|_| with_mosd(|mosd| connect_after(mosd, &paths)))?;
        let unused = Some(stream);
        Ok(Session { paths, unused })
    }

    /// Waits for the reply to `request`. Calls `on_delay` if it takes more than a second.
    ///
    /// # Errors
    ///
    /// If the node's directory has been removed, or the reply is malformed.
    pub fn ask(&mut self, request: &Request, on_delay: impl FnMut()) -> io::Result<Reply> {
        self.exchange(request, on_delay)
    }

    /// Like [`Session::ask`], also for extensions.
    pub(crate) fn exchange(
        &mut self,
        request: &impl Message,
        mut on_delay: impl FnMut(),
    ) -> io::Result<Reply> {
        let mut delay = FIRST_RETRY;
        loop {
            let reconnect = || connect_unix(&self.paths.queue_socket()).ok();
            if let Some(mut stream) = self.unused.take().or_else(reconnect) {
                send(&mut stream, request)?;
                if !socket::wait_readable(&stream, Duration::from_secs(1)).unwrap_or(true) {
                    on_delay();
                }
                match read_frame(&mut stream, MAX_MESSAGE) {
                    Err(error) if is_cut(&error) => delay = FIRST_RETRY,
                    result => return result,
                }
            } else if !self.paths.etc().exists() {
                let dir = self.paths.etc();
                let why = format!("mosd has exited and {} was removed", dir.display());
                return Err(io::Error::other(why));
            }
            // Randomized, because thousands of jobs lose their connections at the same time.
            std::thread::sleep(delay.mul_f64(0.5 + unix::chance()));
            delay = LONGEST_RETRY.min(delay * 2);
        }
    }
}
