//! The live view of a job, which its warden sends to whoever connects to its socket.
//!
//! The socket is abstract and named after the job's first process, so a viewer need not know the cluster.
//! It is for the job's user and for root. The view is JSON, so that either side may gain fields.

use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::sys::{process, procfs, socket};

const PREFIX: &str = "mos-job-";
const MAX_LEN: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobView {
    pub pid: i32,
    /// Without arguments.
    pub command: String,
    /// Its script, or else its command. Empty if the viewer is not to learn any argument.
    pub name: String,
    /// The root directory of its home node.
    pub cluster: String,
    pub elapsed_seconds: f64,
    pub available_cpus: u32,
    /// The results that its Python pools have received, if any.
    pub tasks: Option<u64>,
    /// With those to come, if there are any and the pools know them all.
    pub total_tasks: Option<u64>,
    pub seconds_left: Option<f64>,
    pub tasks_per_second: f64,
    /// Empty for the first seconds after a viewer has appeared.
    pub hosts: Vec<HostView>,
    pub processes: Vec<ProcessView>,
    pub omitted: usize,
    /// The length of a step in `lanes`.
    pub step_seconds: f64,
    /// The job's timeline so far. Home is first, and the last may combine several hosts.
    pub lanes: Vec<LaneView>,
}

/// As in a report, the average numbers of workers in each step.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LaneView {
    pub name: String,
    pub workers: Vec<f32>,
    pub computing: Vec<f32>,
    pub waiting_for_cpu: Vec<f32>,
    pub waiting_for_home: Vec<f32>,
    /// The steps in which a process was lost.
    pub losses: Vec<usize>,
}

/// Averages over the last seconds.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostView {
    pub name: String,
    pub home: bool,
    pub busy_cpus: f64,
    pub workers: f64,
    pub waiting_for_home: f64,
    pub memory_bytes: u64,
    /// In bytes per second. For a server, only the traffic with home.
    pub sent: f64,
    pub received: f64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProcessView {
    pub pid: i32,
    pub command: String,
    pub host: String,
    pub cpu: f64,
    /// Whether the loss of its host would be harmless. `None` at home.
    pub survives: Option<bool>,
    /// The reason for that, or for its being at home.
    pub why: String,
}

fn address(pid: i32) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{PREFIX}{pid}"))
}

/// The listener does not block.
pub(crate) fn listen(pid: i32) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&address(pid)?)?;
    listener.set_nonblocking(true).map(|()| listener)
}

pub(crate) fn may_view(viewer: &UnixStream) -> bool {
    socket::peer(viewer).is_ok_and(|it| it.uid == 0 || it.uid == process::uid())
}

/// Does not block, so `view` must fit into the socket's buffer.
pub(crate) fn send(mut viewer: &UnixStream, view: &JobView) -> io::Result<()> {
    viewer.set_nonblocking(true)?;
    viewer.write_all(&serde_json::to_vec(view)?)
}

/// The first processes of all users' jobs on this machine.
pub(crate) fn all_jobs() -> Vec<i32> {
    let table = std::fs::read("/proc/net/unix").unwrap_or_default();
    let (table, prefix) = (String::from_utf8_lossy(&table), format!(" @{PREFIX}"));
    let pid = |line: &str| line.rsplit_once(&prefix)?.1.parse().ok();
    let mut all = Vec::from_iter(table.lines().filter_map(pid));
    all.sort_unstable();
    all.dedup();
    all
}

pub(crate) fn fetch(pid: i32) -> io::Result<JobView> {
    let mut warden = UnixStream::from(mio::net::UnixStream::connect_addr(&address(pid)?)?);
    // Any user can bind any abstract name.
    let (owner, viewer) = (socket::peer(&warden)?.uid, process::uid());
    let is_its_own = || procfs::status(pid).is_ok_and(|it| it.uid == owner);
    if owner != viewer && (viewer != 0 || !is_its_own()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let (mut text, deadline) = (Vec::new(), Instant::now() + TIMEOUT);
    let mut chunk = [0; 1 << 14];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || text.len() > MAX_LEN || !socket::wait_readable(&warden, left)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match warden.read(&mut chunk)? {
            0 => return Ok(serde_json::from_slice(&text)?),
            len => text.extend_from_slice(&chunk[..len]),
        }
    }
}
