//! The sending end, from the offer to the switch of the channel; the same for a mover at home and for a host.

use crate::image::format::ranges::{self, Range};
use crate::image::transfer::push;
use crate::migrate::deputy::hand_over::Handed;
use crate::migrate::deputy::ticket::Ticket;
use crate::migrate::deputy::{Deputy, Spare};
use crate::migrate::error::ProtocolError;
use crate::migrate::fault;
use crate::sys::poll::Interest;
use crate::wire::channel::Token;
use crate::wire::control::Figures;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::{Built, Opening, Started, Switching, Verdict};
use crate::wire::refusal::Refusal;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Instant;

/// The most that a frame of a migration other than pages may take.
pub const FRAME_LIMIT: usize = 16 << 20;

/// What a move takes, as it goes on.
#[derive(Clone, Copy, Debug)]
pub struct Toll {
    so_far: Figures,
    /// When the process was told to stop.
    since: Instant,
}

impl Toll {
    /// Of a process that has been told to stop at `since`, or had taken `so_far` by then.
    pub fn new(so_far: Figures, since: Instant) -> Toll {
        Toll { so_far, since }
    }

    /// What it has taken until now.
    pub fn figures(&self) -> Figures {
        let stopped = self.since.elapsed().as_nanos() as u64;
        Figures {
            stopped_ns: self.so_far.stopped_ns.saturating_add(stopped),
            ..self.so_far
        }
    }
}

/// What may come to a receiver when the process runs there already.
#[derive(Clone, Copy, Debug, Default)]
pub struct Takes {
    pub late: bool,
    /// Contents of files that the process maps.
    pub files: bool,
}

impl Takes {
    pub(super) fn of(verdict: Verdict) -> Result<Takes, Refusal> {
        match verdict {
            Verdict::Accept => Ok(Takes::default()),
            Verdict::AcceptLate { files } => Ok(Takes { late: true, files }),
            Verdict::Refuse(why) => Err(Refusal::lasting(why)),
        }
    }
}

/// Asks whether the receiver takes the process; nothing has been stopped yet.
pub fn offer(conn: &mut TcpStream, opening: &Opening) -> Result<Takes, Refusal> {
    fault::point("source.offer")?;
    write_frame(conn, opening)?;
    Takes::of(read_frame(conn, FRAME_LIMIT)?)
}

/// Waits until the receiver has built the process and gives it the deputies of all threads. On failure the sender still owns them,
/// or owns them again: the deputies themselves see to it that there is one owner, and say who it is. `node`: where home reaches the
/// receiver. `first`: base of the process's first stub. `toll`: what the move has taken so far. Gives what it took in all, and whether the receiver has said already
/// that the process runs.
pub fn hand_over(
    conn: &mut TcpStream,
    deputies: &mut [&mut Deputy],
    (node, first): (Ipv4Addr, u64),
    toll: Toll,
) -> Result<(Figures, bool), Refusal> {
    let fds = prepare(conn, deputies, node)?;
    deputies[0].begin_hand_over(first)?;
    let mut spares = Vec::with_capacity(deputies.len());
    for deputy in deputies.iter_mut() {
        spares.push(deputy.keep_spare()?);
    }
    let switching = Switching {
        fds: fds.clone(),
        spares: spares.clone(),
        figures: toll.figures(),
    };
    let numbers = spares.into_iter().zip(fds);
    let spares: Vec<Spare> = numbers
        .map(|(former, opened)| Spare { former, opened })
        .collect();
    if let Err(why) = announce(conn, switching) {
        for (deputy, spare) in deputies.iter_mut().zip(spares) {
            deputy.drop_spare(spare)?;
        }
        return Err(why);
    }
    for (deputy, spare) in deputies.iter_mut().zip(&spares) {
        deputy.switch(spare.opened)?;
    }
    let mut why = Refusal::from(ProtocolError::TargetAborted);
    let mut heard = false;
    match await_word(conn, deputies[0]) {
        Ok(None) => {}
        Ok(Some(Started::Yes)) => heard = true,
        Ok(Some(Started::No(reason))) => why = Refusal::lasting(reason),
        Err(error) => why = error,
    }
    let (all, error) = all_handed_over(deputies, &spares)?;
    if let Some(error) = error {
        why = Refusal::from(ProtocolError::Switch(error));
    }
    if all {
        Ok((toll.figures(), heard))
    } else {
        log::info!("the deputy reverted to its previous channel: {why}");
        Err(why)
    }
}

/// Waits until it is known of every deputy what became of its hand-over: whether all have gone, and why one could not. None is waited
/// for before the others, for what becomes of one may hang on another.
fn all_handed_over(
    deputies: &mut [&mut Deputy],
    spares: &[Spare],
) -> io::Result<(bool, Option<io::Error>)> {
    let (mut all, mut error) = (true, None);
    let mut waiting: Vec<usize> = (0..deputies.len()).collect();
    while !waiting.is_empty() {
        let mut later = Vec::with_capacity(waiting.len());
        for (at, ready) in waiting.iter().copied().zip(ready(deputies, &waiting)?) {
            let became = match ready {
                true => deputies[at].handed_over(spares[at])?,
                false => None,
            };
            match became {
                None => later.push(at),
                Some(Handed::Over) => {}
                Some(Handed::Back) => all = false,
                Some(Handed::Never(why)) => (all, error) = (false, Some(why)),
            }
        }
        waiting = later;
    }
    Ok((all, error))
}

/// Which of the deputies at `which` have said something; waits until one has.
fn ready(deputies: &[&mut Deputy], which: &[usize]) -> io::Result<Vec<bool>> {
    let begun = which.iter().map(|at| deputies[*at].has_begun());
    let begun: Vec<bool> = begun.collect();
    if begun.contains(&true) {
        return Ok(begun);
    }
    let ends = which.iter().map(|at| deputies[*at].raw_fd());
    let ends: Vec<_> = ends.map(|fd| (fd, Interest::Read)).collect();
    deputies[0].wait_for(&ends)
}

/// What the receiver says, until the deputy says more.
fn await_word(conn: &mut TcpStream, deputy: &Deputy) -> Result<Option<Started>, Refusal> {
    fault::point("source.started")?;
    if deputy.has_begun() {
        return Ok(None);
    }
    let fds = [conn.as_raw_fd(), deputy.raw_fd()].map(|fd| (fd, Interest::Read));
    let ready = deputy.wait_for(&fds)?;
    match ready[0] && !ready[1] {
        true => Ok(Some(read_frame(conn, FRAME_LIMIT)?)),
        false => Ok(None),
    }
}

/// Memory of a process that runs at the receiver, where it has been handed over; here it is whole until it has been sent, and nothing
/// changes it.
pub struct Rest {
    pub conn: TcpStream,
    pub ranges: Vec<Range>,
    /// The receiver has said that the process runs.
    pub heard: bool,
    /// It may take long to hear of it.
    pub distant: bool,
}

impl Rest {
    /// Sends it; the process is `pid` here. If that fails, the process is lost, unless it has ended.
    pub fn send(mut self, pid: i32) {
        let (bytes, began) = (ranges::total(&self.ranges), Instant::now());
        match self.try_send(pid) {
            Ok(()) => log::info!(
                "process {pid}: post-copy sent the last {bytes} bytes in {} ms",
                began.elapsed().as_millis()
            ),
            Err(why) => log::warn!("process {pid}: post-copy failed: {why}"),
        }
    }

    fn try_send(&mut self, pid: i32) -> Result<(), Refusal> {
        fault::point("source.late")?;
        if !self.heard
            && let Started::No(why) = read_frame(&mut self.conn, FRAME_LIMIT)?
        {
            return Err(Refusal::lasting(why));
        }
        fault::point("source.push")?;
        push::push(pid, &self.ranges, &self.conn, self.distant)?;
        Ok(())
    }
}

/// Why the receiver does not read on: it may have said so before it closed.
pub fn reason(conn: &mut TcpStream, error: io::Error) -> Refusal {
    let closed = matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    match closed.then(|| read_frame(conn, FRAME_LIMIT)) {
        Some(Ok(Built::Failed(why))) => Refusal::lasting(why),
        _ => error.into(),
    }
}

/// Has every deputy open a channel to the receiver.
fn prepare(
    conn: &mut TcpStream,
    deputies: &mut [&mut Deputy],
    node: Ipv4Addr,
) -> Result<Vec<u64>, Refusal> {
    fault::point("source.built")?;
    let (port, tokens) = match read_frame(conn, FRAME_LIMIT)? {
        Built::Ready { port, tokens } if tokens.len() == deputies.len() => (port, tokens),
        Built::Ready { .. } => {
            return Err(ProtocolError::ThreadMismatch.into());
        }
        Built::Failed(why) => return Err(Refusal::lasting(why)),
    };
    fault::point("source.channel")?;
    let mut fds = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.iter().enumerate() {
        let opened = Ticket::parse(token)
            .map_err(Refusal::lasting)
            .and_then(|ticket| Ok(deputies[at].open_next(node, port, ticket)?));
        match opened {
            Ok(fd) => fds.push(fd),
            Err(why) => {
                close_all(deputies, &fds)?;
                return Err(why);
            }
        }
    }
    Ok(fds)
}

fn close_all(deputies: &mut [&mut Deputy], fds: &[u64]) -> io::Result<()> {
    let mut opened = deputies.iter_mut().zip(fds);
    opened.try_for_each(|(deputy, fd)| deputy.close_next(*fd))
}

fn announce(conn: &mut TcpStream, switching: Switching) -> Result<(), Refusal> {
    fault::point("source.switch")?;
    write_frame(conn, &switching)?;
    Ok(())
}

/// A token travels as hexadecimal text.
pub fn parse_token(text: &str) -> Result<Token, Refusal> {
    Ok(Ticket::parse(text).map_err(Refusal::lasting)?.token)
}

// Paths of earlier releases.
#[doc(hidden)]
pub use crate::wire::refusal::Refusal as Stayed;
