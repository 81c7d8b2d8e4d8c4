//! `--web`: runs the web monitor on node 1.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use crate::sys::spawn;
use crate::sys::unix::SignalMask;

use super::cluster::Cluster;
use crate::applets::mosmon::web::ANNOUNCEMENT;

/// The environment variable that gives the command the dashboard's URL.
pub const URL_VARIABLE: &str = "MOS_DASHBOARD";

/// The command that runs if the user gives none.
pub fn workload(nodes: u32) -> Vec<OsString> {
    let words = [
        "sh",
        "-c",
        include_str!("workload.sh"),
        "workload",
        &nodes.to_string(),
    ];
    words.map(OsString::from).into()
}

/// Starts the monitor, which ends with the playground, and returns its URL.
pub fn start(cluster: &Cluster, address: SocketAddr, mask: SignalMask) -> io::Result<String> {
    let (reader, writer) = io::pipe()?;
    let mut command = Command::new(cluster.bin().join("mosmon"));
    command.arg(format!("--web={address}"));
    cluster.lead(&mut command);
    spawn::with_signal_mask(&mut command, mask);
    // Ctrl-C is for the user's command.
    spawn::in_new_session(&mut command);
    command.stdin(Stdio::null()).stdout(writer).spawn()?;
    // Closes our copy of the writer, so that a failure of the monitor ends the read.
    drop(command);
    let mut line = String::new();
    BufReader::new(reader).read_line(&mut line)?;
    let url = line.trim_end().strip_prefix(ANNOUNCEMENT);
    let url = url.ok_or_else(|| io::Error::other("the web monitor did not start"))?;
    eprint!("{line}");
    Ok(url.to_owned())
}
