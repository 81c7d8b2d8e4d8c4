//! Gets a file that a running guest maps through the node's cache. A mover at home offers it.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use crate::cache::content::{Kind, MIN_DATA};
use crate::cache::protocol::{OPEN_FILES, OpenFile};
use crate::cache::receiver::{self, MOMENT};
use crate::cache::service::{Reply, Request, Service};
use crate::guest::task::{Current, Task};
use crate::image::HomeId;
use crate::migrate::deputy::Meanwhile;
use crate::migrate::limit_silence;
use crate::migrate::route::{Delivery, Route};
use crate::sys::backing::Backing;
use crate::sys::poll::Interest;
use crate::sys::room;
use crate::wire::client::CONNECT_TIMEOUT;
use crate::wire::control::HomeFile;
use crate::wire::extension::Features;
use crate::wire::frame::write_frame;
use crate::wire::node::Opening;

/// The deputy sends a smaller program in less time than the extra round trips take.
pub(super) const MIN_PROGRAM: u64 = 256 << 10;
/// A smaller copy needs no reservation.
const NEGLIGIBLE: u64 = 16 << 20;
/// The mover exits when its connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The claims of one `mmap` in the node's cache. They end when this is dropped.
#[derive(Default)]
pub(super) struct Claims {
    service: Option<Service>,
    is_locked: bool,
}

impl Claims {
    fn ask(&mut self, request: &Request) -> Option<Reply> {
        let service = self.service.get_or_insert_with(Service::connect);
        Some(service.ask(request)?.0)
    }

    /// Waits until no other process is fetching `file`, and makes others wait for this one. Gives up at `deadline`.
    pub(super) fn lock(
        &mut self,
        task: &Task,
        file: &HomeFile,
        deadline: Option<Instant>,
    ) -> io::Result<()> {
        while let Some(Reply::Busy) = self.ask(&Request::Lock(file.clone())) {
            if deadline.is_some_and(|it| Instant::now() >= it) {
                return Ok(());
            }
            task.shared_control().wait(&[], Some(MOMENT))?;
        }
        self.is_locked = !self.has_failed();
        Ok(())
    }

    /// Whether others may be waiting for this process.
    pub(super) fn is_locked(&self) -> bool {
        self.is_locked
    }

    pub(super) fn has_failed(&self) -> bool {
        self.service.as_ref().is_some_and(Service::has_failed)
    }

    /// Whether a download can succeed. Home would otherwise compute the digest in vain.
    fn may_fit(&mut self, task: &Task, wanted: &OpenFile) -> io::Result<bool> {
        if wanted.end < NEGLIGIBLE {
            return Ok(true);
        }
        if let Some(Reply::Granted) = self.ask(&Request::Fits(wanted.end)) {
            return Ok(true);
        }
        self.lock(task, &wanted.file, None)?;
        Ok(matches!(
            self.ask(&Request::Get(wanted.file.clone())),
            Some(Reply::Found)
        ))
    }

    /// Returns whether the node has room for a copy, besides those that others are making.
    pub(super) fn reserve(&mut self, bytes: u64) -> bool {
        bytes < NEGLIGIBLE
            || !matches!(self.ask(&Request::Reserve(bytes)), Some(Reply::NoRoom))
                && !room::available().is_ok_and(|free| free < bytes)
    }
}

/// The connection to the mover, and the time of its last use.
#[derive(Default)]
pub(super) struct Downloads(Option<(TcpStream, Instant)>);

impl Downloads {
    /// Returns `None` if the file must be read through the deputy instead.
    pub(super) fn get(
        &mut self,
        current: &mut Current,
        claims: &mut Claims,
        wanted: &OpenFile,
    ) -> io::Result<Option<(Backing, Kind)>> {
        let is_large = wanted.may_be_program && wanted.end >= MIN_PROGRAM
            || wanted.may_be_data && wanted.end >= MIN_DATA;
        if !is_large
            || claims.has_failed()
            || !current.control().warden_has(Features::OPEN_FILES)
            || !claims.may_fit(current, wanted)?
        {
            return Ok(None);
        }
        // The syscall that creates the fd may have been deferred.
        current.deputy().make_later()?;
        let result = self.request(current, claims, wanted);
        let log = |error: &_| log::debug!("cannot get a file through the cache: {error}");
        Ok(result.inspect_err(log).unwrap_or_default())
    }

    fn request(
        &mut self,
        task: &Task,
        claims: &mut Claims,
        wanted: &OpenFile,
    ) -> io::Result<Option<(Backing, Kind)>> {
        self.expire();
        let mut conn = self.0.take().map_or_else(|| connect(task), |it| Ok(it.0))?;
        write_frame(&mut conn, wanted)?;
        let control = task.shared_control();
        let poll: receiver::Poll = &|fds, timeout| control.wait(fds, timeout);
        let received = receiver::receive(&conn, wanted.file.home, &mut claims.service, poll)?.pop();
        self.0 = Some((conn, Instant::now()));
        Ok(received.map(|(it, copy)| (copy, it.content.kind)))
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.as_ref().map(|it| it.1 + IDLE_TIMEOUT)
    }

    pub(super) fn expire(&mut self) {
        self.0.take_if(|it| it.1.elapsed() >= IDLE_TIMEOUT);
    }
}

fn connect(task: &Task) -> io::Result<TcpStream> {
    let (mut conn, route) = connect_to_warden(task, task.home().pid)?;
    write_frame(&mut conn, &OPEN_FILES[..])?;
    write_frame(&mut conn, &route)?;
    Ok(conn)
}

/// Opens a connection with `Opening::Follow`.
pub fn connect_to_warden(task: &Task, pid: i32) -> io::Result<(TcpStream, Delivery)> {
    let began = Instant::now();
    let HomeId { node, tree, .. } = *task.home();
    let mut connecting = task.control().client()?.begin_to_connect(node)?;
    let reply = [(connecting.as_raw_fd(), Interest::Read)];
    task.shared_control().wait(&reply, Some(CONNECT_TIMEOUT))?;
    let (mut conn, _) = connecting.wait(Duration::ZERO)?;
    limit_silence(&conn)?;
    write_frame(&mut conn, &Opening::Follow { tree, pid })?;
    let compressor = task.control().home_compressor();
    Ok((conn, Route::estimate(node, began).delivery(compressor)))
}
