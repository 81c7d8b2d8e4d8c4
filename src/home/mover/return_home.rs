//! Receives a process that returns home. `guest::lifecycle::leave` is the sender.

use std::io;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::{FromMover, Leases, register};
use crate::image::capture::copies;
use crate::image::{Meta, Moment};
use crate::migrate::error::ProtocolError;
use crate::migrate::incoming::{Incoming, Part};
use crate::migrate::source::FRAME_LIMIT;
use crate::migrate::{fault, limit_silence, target};
use crate::sys::{socket, tracked};
use crate::wire::client::Client;
use crate::wire::control::{Figures, Outcome};
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::{Built, Started, Verdict};
use crate::wire::refusal::Refusal;

/// Receives process `pid`; on failure it runs on where it was.
pub fn back(
    pid: i32,
    mut conn: TcpStream,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    outcome(pid, try_back(pid, &mut conn, warden, client), &mut conn)
}

/// Also tells the sender of a failure.
pub(super) fn outcome(pid: i32, result: io::Result<Figures>, conn: &mut TcpStream) -> Outcome {
    match result {
        Ok(figures) => Outcome::Moved(figures),
        Err(error) if tracked::ends(pid) => {
            log::info!("process {pid} exited while migrating home: {error}");
            Outcome::Gone
        }
        Err(error) => {
            // The sender learns why; if it cannot be told, it sees the connection end.
            let _ = write_frame(conn, &Built::Failed(error.to_string()));
            Outcome::Stayed(Refusal::lasting(error))
        }
    }
}

fn try_back(
    pid: i32,
    conn: &mut TcpStream,
    warden: &mut UnixStream,
    client: &mut Client,
) -> io::Result<Figures> {
    let port = check_offer(pid, conn, client)?;
    write_frame(conn, &Verdict::Accept)?;
    let mut arrival = receive(pid, conn)?;
    // Wait if the monotonic clock would otherwise go backwards.
    std::thread::sleep(arrival.meta.arrived(Moment::now(0)));
    let (mut deputies, cost) =
        target::take_deputies(conn, client, port, &arrival.meta.program.threads)?;
    arrival.restore(&mut deputies, Vdso::Unchanged)?;
    // The process resumes even if its warden was killed.
    let _ = report_return(&arrival.meta, warden);
    arrival.resume(deputies)?;
    let figures = cost.figures();
    // The handover is final even if the sender is gone.
    let _ = write_frame(conn, &Started::Yes);
    Ok(figures)
}

/// Returns the port to which the deputies will connect.
pub(super) fn check_offer(pid: i32, conn: &mut TcpStream, client: &mut Client) -> io::Result<u16> {
    limit_silence(conn)?;
    if !stubs::is_deputy(pid)? {
        return Err(MoverError::AlreadyAtHome.into());
    }
    let port = register(client)?.port;
    fault::point("target.verdict")?;
    Ok(port)
}

/// Receives all rounds of memory.
fn receive(pid: i32, conn: &mut TcpStream) -> io::Result<Arrival> {
    let (mut incoming, mut previous) = (Incoming::default(), None);
    loop {
        // Home already has the mapped files and the mailbox.
        let Part::Round { image, is_last } = incoming.next(conn)? else {
            return Err(ProtocolError::UnexpectedPart.into());
        };
        let mut arrival = Arrival::new(pid, *image, previous)?;
        if is_last {
            arrival.check_files()?;
        }
        fault::point("target.pages")?;
        arrival.receive(conn)?;
        if is_last {
            return Ok(arrival);
        }
        previous = Some(arrival);
    }
}

pub(super) fn report_return(image: &Meta, warden: &mut UnixStream) -> io::Result<()> {
    let threads = image.program.threads.iter();
    let report = FromMover::Home {
        cpu_ns: image.journey.cpu_away_ns,
        threads: threads.map(|it| (it.tid, it.cpu_away_ns)).collect(),
        nmigs: image.journey.nmigs.saturating_add(1),
    };
    write_frame(warden, &report)?;
    if copies::to_lease(&image.program.areas, |_| false).is_empty() {
        return Ok(());
    }
    await_lease_release(warden)
}

/// The process must not meet its own leases. The warden handles messages in order, so any reply
/// shows that it has released them.
fn await_lease_release(warden: &mut UnixStream) -> io::Result<()> {
    write_frame(warden, &FromMover::Views(Vec::new()))?;
    if socket::wait_readable(warden, Duration::from_secs(5))? {
        let _: Leases = read_frame(warden, FRAME_LIMIT)?;
    }
    Ok(())
}
