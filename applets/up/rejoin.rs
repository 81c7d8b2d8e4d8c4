//! One attempt to restart the mosd of a host that is down. The mosd of node 1 schedules these.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::Scope;
use super::link::Link;
use super::protocol::{DaemonState, Request};
use super::roster::{Member, Roster};
use crate::config::Paths;
use crate::config::rejoin::{LOGGED_IN, NEEDS_USER, reboot_file};
use crate::ssh::is_refusal;
use crate::sys::terminal::printable;

const NOT_REACHED: i32 = 1;

/// Returns the exit status.
pub fn run(address: Ipv4Addr) -> io::Result<i32> {
    let paths = Paths::from_env();
    let roster = lock().and_then(|_lock| Roster::load(&paths, false))?;
    let Some(member) = roster.remote().find(|it| it.address == address) else {
        return Ok(NEEDS_USER);
    };
    // The user's commands must not wait for a host that does not respond.
    let (status, note) = match Link::remote(Scope::Personal, &member.host, false, false) {
        Ok(link) => {
            let _lock = lock()?;
            restart(&paths, member, link)
                .unwrap_or_else(|why| (LOGGED_IN, format!("cannot rejoin: {why}")))
        }
        Err(why) if is_refusal(&why.to_string()) => (
            NEEDS_USER,
            format!("cannot rejoin: {why}; run \"mos up\" to log in"),
        ),
        Err(why) => (NOT_REACHED, format!("cannot rejoin yet: {why}")),
    };
    println!("{member} {}", printable(&note));
    Ok(status)
}

/// Excludes `mos up` and `mos down`, but not the attempts for other hosts.
pub fn try_lock_shared(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockShared) != Err(Errno::WOULDBLOCK)
}

fn lock() -> io::Result<File> {
    let file = Some(Scope::Personal.lock_file()?).filter(try_lock_shared);
    file.ok_or(io::ErrorKind::WouldBlock.into())
}

fn restart(paths: &Paths, member: &Member, link: Link) -> io::Result<(i32, String)> {
    // The host may have been removed during the login.
    let roster = Roster::load(paths, false)?;
    link.adopt_binary()?;
    if roster.get(member.number) != Some(member)
        || link.facts.identity != Some(roster.identity(member.number))
    {
        return Ok((NEEDS_USER, "is no longer set up; run \"mos up\"".into()));
    }
    let cause = match link.facts.daemon {
        DaemonState::Running => return Ok((LOGGED_IN, "still runs mosd".into())),
        DaemonState::Stopped => return Ok((LOGGED_IN, "was stopped; \"mos up\" starts it".into())),
        DaemonState::Crashed => "has lost its mosd",
        DaemonState::Rebooted => {
            // It only improves a message.
            let _ = std::fs::write(reboot_file(paths, member.address), "\n");
            "has rebooted"
        }
    };
    link.ask(&Request::Update(roster.files(member)))?;
    let note = link.ask(&Request::Start)?;
    Ok((LOGGED_IN, format!("{cause}; mosd {note}")))
}
