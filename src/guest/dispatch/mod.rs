//! The event loop, and the routing of syscalls and replies to the subsystems.
//!
//! This module has no state. It alone decides the order in which subsystems see an event, which
//! `docs/internals/guest.md` explains.

mod events;
mod gate;
mod points;
mod replies;
mod syscalls;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use crate::guest::control::loss;
use crate::guest::lifecycle::{Arrival, fork_server};
use crate::guest::task::{Ending, ThreadIndex};
use crate::guest::{Guest, lifecycle};
use crate::sys::missing::Device;
use crate::sys::tracked;
use crate::wire::client::Client;
use crate::wire::node::Offer;

/// The entry point of `mos-host`: receives the process offered on `conn`, and serves it and its
/// descendants.
///
/// # Errors
///
/// If the process is refused, or cannot be restored or served.
pub fn run(
    conn: TcpStream,
    offer: Offer,
    client: Client,
    device: Option<Device>,
) -> io::Result<Ending> {
    let (arrival, device) = (Arrival::register(conn, offer, client)?, device.as_ref());
    match fork_server::delegate(arrival, &|arrival| {
        receive_and_serve(arrival, device).map(drop)
    })? {
        Some(arrival) => receive_and_serve(arrival, device),
        None => Ok(Ending::Moved),
    }
}

fn receive_and_serve(arrival: Arrival, device: Option<&Device>) -> io::Result<Ending> {
    loss::count_oom_kills();
    let guest = lifecycle::receive_guest(arrival, device)?;
    let host = Arc::clone(guest.task.host());
    let ending = serve(guest);
    host.wait_for_all();
    ending
}

/// `None` if the process is not lost, or if a connection has failed.
fn cause_of_loss(guest: &Guest, ending: &io::Result<Ending>) -> Option<String> {
    let on_killed = || {
        guest.cpu.on_killed(&guest.task);
        Some(loss::cause_of_death().into())
    };
    match ending {
        Ok(Ending::GuestDied) => on_killed(),
        Err(_) if tracked::ends(guest.task.pid().0) => on_killed(),
        Err(error) if error.kind() == io::ErrorKind::Other => Some(error.to_string()),
        _ => None,
    }
}

/// Serves a guest and those that reuse its host. Returns how the last one ended.
///
/// # Errors
///
/// If a guest can no longer be served. It is killed.
pub fn serve(mut guest: Guest) -> io::Result<Ending> {
    loop {
        let ending = guest.event_loop();
        if let Some(cause) = cause_of_loss(&guest, &ending) {
            // The last lines of a log may explain the loss.
            let _ = guest.end_write_burst(ThreadIndex::FIRST);
            let _ = guest.task.finish_writes();
            // Home notices the loss in any case.
            let _ = loss::report(&guest.task.shared_control(), cause);
        }
        match guest.finish(ending.as_ref().ok()) {
            Some(next) => guest = next,
            None => return ending,
        }
    }
}
