//! Tests of a running cluster.

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::node::read_report;
use crate::ssh::timed;
use crate::sys::terminal::printable;
use crate::sys::{socket, timeout};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Outcome, Target, ToMosd};
use crate::wire::cpu::needs::{AVX512_CORE, Needs};
use crate::wire::frame::write_frame;
use crate::wire::node::Opening;

use crate::applets::cluster;

const TIMEOUT: Duration = Duration::from_secs(30);
/// It waits for nodes that do not respond.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A connection to the mosd of `paths`.
pub fn client(paths: &Paths) -> io::Result<Client> {
    let client = Client::connect(paths)?;
    client.set_timeout(Some(timeout::scaled(TIMEOUT)))?;
    Ok(client)
}

/// Returns whether `condition` became true before the timeout.
pub fn wait_until(condition: &mut dyn FnMut() -> io::Result<bool>) -> io::Result<bool> {
    let deadline = Instant::now() + timeout::scaled(TIMEOUT);
    while !condition()? {
        if Instant::now() > deadline {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

/// Fails unless the node of `paths` can connect to `node` and receives its load reports.
pub fn reach(paths: &Paths, node: Ipv4Addr) -> io::Result<()> {
    let mut client = client(paths)?;
    let report = client.connect_node(node).and_then(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        write_frame(&mut stream, &Opening::Ask)?;
        read_report(&mut stream)
    });
    report?;
    let heard = wait_until(&mut || {
        let nodes = cluster::status(&mut client)?.nodes;
        Ok(nodes.iter().any(|it| it.address == node && it.alive))
    })?;
    heard
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("no load reports arrive from {node}")))
}

fn command(paths: &Paths, name: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(name).env("MOSIX_ROOT", paths.root());
    command
}

/// Prints the faults that `mosctl doctor` finds, and returns whether there are none. A cluster
/// works without encryption, so that is left to [`super::encryption::summary`].
pub fn doctor(paths: &Paths) -> io::Result<bool> {
    let mut mosctl = command(paths, "mosctl");
    mosctl.args(["doctor", "--json"]);
    let output = timed::output(&mut mosctl, DOCTOR_TIMEOUT)
        .map_err(|error| io::Error::other(format!("mosctl doctor failed: {error}")))?;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let faults: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout)
        .map_err(|_| io::Error::other(format!("mosctl doctor failed ({})", output.status)))?;
    let mut healthy = true;
    for fault in faults {
        let field = |name| printable(fault[name].as_str().unwrap_or_default());
        let [node, what, cure] = ["node", "what", "cure"].map(field);
        if !what.starts_with(crate::applets::mosctl::NOT_ENCRYPTED) {
            let node = node.replace("here", "1");
            eprintln!("mos up: node {node}: {what}; {cure}");
            healthy = false;
        }
    }
    if healthy {
        println!("No fault found in connectivity or configuration.");
    }
    Ok(healthy)
}

/// Which jobs need `--portable` to use a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CpuLack {
    Baseline,
    Avx512,
}

impl CpuLack {
    /// `option` is how the user asks for portability.
    pub fn advice(self, option: &str) -> String {
        let cause = match self {
            CpuLack::Baseline => "its CPU lacks basic features of this one, so all jobs",
            CpuLack::Avx512 => "its CPU lacks AVX-512, so jobs with numpy, BLAS or PyTorch",
        };
        format!("{cause} need \"{option}\", which may change rounding")
    }
}

pub fn cpu_lack(paths: &Paths, node: Ipv4Addr) -> io::Result<Option<CpuLack>> {
    let mut client = client(paths)?;
    let FromMosd::Common { here, .. } = client.ask(&ToMosd::Common)? else {
        return Err(cluster::unexpected());
    };
    let (baseline, mut numerical) = (Needs::baseline(&here), Needs::baseline(&here));
    numerical.require_if_relevant(AVX512_CORE);
    for (needs, lack) in [(baseline, CpuLack::Baseline), (numerical, CpuLack::Avx512)] {
        if client.nodes_lacking(needs)?.iter().any(|it| it.0 == node) {
            return Ok(Some(lack));
        }
    }
    Ok(None)
}

/// Migrates a `cat` process to `node` and back, and checks that it works in both places.
pub fn migration(paths: &Paths, node: Ipv4Addr) -> io::Result<()> {
    let mut mosrun = command(paths, "mosrun");
    mosrun
        .args(["-h", "-L", "--portable", "cat"])
        .current_dir("/");
    // This keeps the Python hook out of the user's cache.
    mosrun.env("MOS_DISABLE", "pool-queues");
    let mut cat = mosrun
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let result = round_trip(paths, node, &mut cat);
    if result.is_err() {
        let _ = cat.kill();
    }
    result.and(timed::wait(&mut cat, TIMEOUT).map(drop))
}

fn round_trip(paths: &Paths, node: Ipv4Addr, cat: &mut Child) -> io::Result<()> {
    let (mut client, pid) = (client(paths)?, cat.id() as i32);
    echo(cat)?;
    for to in [Target::Node(node), Target::Home] {
        match client.ask(&ToMosd::Move {
            pid,
            to,
            wait: true,
        })? {
            FromMosd::Result(Outcome::Stayed(why)) => return Err(io::Error::other(why)),
            FromMosd::Result(_) => echo(cat)?,
            _ => return Err(cluster::unexpected()),
        }
    }
    Ok(())
}

fn echo(cat: &mut Child) -> io::Result<()> {
    let stdin = cat.stdin.as_mut().expect("stdin is piped");
    let stdout = cat.stdout.as_mut().expect("stdout is piped");
    let mut echoed = [0; 4];
    let responds = stdin.write_all(b"mos\n").is_ok()
        && socket::wait_readable(stdout, TIMEOUT)?
        && stdout.read_exact(&mut echoed).is_ok();
    match responds && echoed == *b"mos\n" {
        true => Ok(()),
        false => Err(io::Error::other(
            "the test process, \"mosrun cat\", does not respond",
        )),
    }
}
