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

fn is_up(client: &mut Client, node: Ipv4Addr) -> io::Result<bool> {
    let nodes = cluster::status(client)?.nodes;
    Ok(nodes.iter().any(|it| it.address == node && it.alive))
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
    wait_until(&mut || is_up(&mut client, node))?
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
    migrate_to_node(&mut client, pid, node)?;
    echo(cat)?;
    migrate(&mut client, pid, Target::Home)?;
    echo(cat)
}

/// A host that has just been reconnected tells mosd that the other hosts are down, until their
/// next load reports arrive. A migration that fails in that time says nothing about `node`.
fn migrate_to_node(client: &mut Client, pid: i32, node: Ipv4Addr) -> io::Result<()> {
    let result = migrate(client, pid, Target::Node(node));
    let was_down = result.is_err() && matches!(is_up(client, node), Ok(false));
    if was_down && wait_until(&mut || is_up(client, node)).unwrap_or(false) {
        return migrate(client, pid, Target::Node(node));
    }
    result
}

fn migrate(client: &mut Client, pid: i32, to: Target) -> io::Result<()> {
    let wait = true;
    match client.ask(&ToMosd::Move { pid, to, wait })? {
        FromMosd::Result(Outcome::Stayed(why)) => Err(io::Error::other(why)),
        FromMosd::Result(_) => Ok(()),
        _ => Err(cluster::unexpected()),
    }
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::wire::control::NodeInfo;
    use crate::wire::refusal::Refusal;

    const NODE: Ipv4Addr = Ipv4Addr::new(127, 0, 64, 4);

    fn status(alive: bool) -> FromMosd {
        let node = NodeInfo {
            address: NODE,
            name: NODE,
            number: None,
            alive,
            load: None,
            trouble: None,
        };
        FromMosd::Status {
            me: node.clone(),
            nodes: vec![node],
            port: 0,
            version: String::new(),
        }
    }

    fn refusal(why: &str) -> FromMosd {
        FromMosd::Result(Outcome::Stayed(Refusal::lasting(why)))
    }

    /// The outcome of a migration while mosd gives these answers.
    fn migrate_with(answers: &[FromMosd]) -> Result<(), String> {
        let (ours, mut mosd) = UnixStream::pair().unwrap();
        for answer in answers {
            write_frame(&mut mosd, answer).unwrap();
        }
        mosd.shutdown(std::net::Shutdown::Write).unwrap();
        let mut client = Client::from_stream(ours, Paths::under("/nonexistent"));
        migrate_to_node(&mut client, 1, NODE).map_err(|error| error.to_string())
    }

    #[test]
    fn a_migration_is_repeated_after_its_node_was_briefly_down() {
        let answers = [
            refusal("no response"),
            status(false),
            status(false),
            status(true),
            FromMosd::Result(Outcome::Done),
        ];
        assert_eq!(migrate_with(&answers), Ok(()));
    }

    #[test]
    fn a_migration_to_a_node_that_is_up_fails_at_once() {
        let answers = [
            refusal("no ptrace"),
            status(true),
            status(true),
            FromMosd::Result(Outcome::Done),
        ];
        assert_eq!(migrate_with(&answers), Err("no ptrace".into()));
    }
}
