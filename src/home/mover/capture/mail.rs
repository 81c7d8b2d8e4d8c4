//! Messages of a process that leaves home: its next host has them from now on.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::net::TcpStream;

use crate::home::mover::OutJob;
use crate::mail::carried::Carried;
use crate::migrate::outgoing::send_mail;
use crate::sys::{plug, unix};
use crate::wire::codec;

/// Sends what the process has of them. Without any, nothing is said.
///
/// # Errors
///
/// Those of the connection, or when what was kept of them cannot be read.
pub fn carry(job: &OutJob, conn: &mut TcpStream) -> io::Result<()> {
    if job.plugs.is_empty() {
        return Ok(());
    }
    let mut carried = match job.parked {
        true => parked()?,
        false => Carried::default(),
    };
    let pipes = plug::pipes(job.pid)?;
    let known = |inode: u64| job.plugs.iter().any(|(other, _)| *other == inode);
    carried.fds = pipes.filter(|(_, inode)| known(*inode)).collect();
    carried.plugs.clone_from(&job.plugs);
    send_mail(&codec::encode(&carried), conn)
}

/// What its last host has left here: descriptor 4 has it.
fn parked() -> io::Result<Carried> {
    let mut file = File::from(unix::inherited_fd(4)?);
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(codec::decode(&bytes)?)
}
