//! What the tools ask mosd for, and how nodes are shown.

use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::config::{HostNames, Hosts, Paths, temporary};
use crate::sys::{procfs, unix};
use crate::wire::client::Client;
use crate::wire::control::{
    FromMosd, NodeInfo, ON_ITS_WAY, Outcome, ProcInfo, Starter, Target, ToMosd,
};
use crate::wire::report::Report;

use crate::applets::common::announce;

/// How long mosd may take for an answer that it gives without waiting for other nodes.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// How long another node that has proved the password may take to tell of itself: one that has just begun finds out first what runs there.
pub const REPORT_WAIT: Duration = Duration::from_secs(10);

/// How often it is looked how far a move has come.
const LOOK_EVERY: Duration = Duration::from_millis(500);

static MAY_FOLLOW: AtomicBool = AtomicBool::new(false);

/// A connection to the mosd that the environment means.
pub fn connect() -> io::Result<Client> {
    connect_to(&Paths::from_env())
}

pub fn connect_to(paths: &Paths) -> io::Result<Client> {
    let client = Client::connect(paths)?;
    client.set_timeout(Some(ANSWER_WAIT))?;
    Ok(client)
}

/// Call if the user has not selected a cluster.
pub fn allow_following() {
    MAY_FOLLOW.store(true, Ordering::Relaxed);
}

/// For a viewer whose mosd does not answer: the other node that a new viewer would show, if any.
pub fn successor(viewed: &Paths) -> Option<Paths> {
    if !MAY_FOLLOW.load(Ordering::Relaxed) {
        return None;
    }
    let temporary = || {
        let [only] = <[_; 1]>::try_from(temporary::homes()).ok()?;
        Some(only.paths)
    };
    let kept = Some(Paths::default_node()).filter(Paths::has_node);
    kept.or_else(temporary).filter(|it| it != viewed)
}

/// Makes sure that mosd would obey: what it follows is not written first by somebody whom it does not.
///
/// # Errors
///
/// In words, for anybody but the super-user and the user as whom mosd runs.
pub fn must_administer() -> io::Result<()> {
    let me = unix::euid();
    let mosd = std::fs::metadata(Paths::from_env().socket())?.uid();
    if me == 0 || me == mosd {
        return Ok(());
    }
    let what = "permission denied: only the super-user of this node can do that";
    Err(io::Error::new(io::ErrorKind::PermissionDenied, what))
}

/// Whether another program is in the place of the one that mosd runs, as after an upgrade.
pub fn mosd_is_replaced() -> bool {
    let pid = std::fs::read_to_string(Paths::from_env().lock()).unwrap_or_default();
    let runs = std::fs::read_link(format!("/proc/{}/exe", pid.trim()));
    connect().is_ok() && runs.is_ok_and(|file| file.as_os_str().as_bytes().ends_with(b" (deleted)"))
}

/// The processes of this node; says if some may be missing.
pub fn list(client: &mut Client, local: bool, guests: bool) -> io::Result<Vec<ProcInfo>> {
    match client.ask(&ToMosd::List { local, guests })? {
        FromMosd::Procs { mut procs, silent } => {
            // A warden in another user namespace reports the uid that is valid there.
            for info in procs.iter_mut().filter(|info| info.from.is_none()) {
                info.uid = procfs::status(info.pid).map_or(info.uid, |status| status.uid);
            }
            if silent > 0 {
                eprintln!(
                    "warning: the process list is incomplete: {silent} recently started program(s) did not respond; try again"
                );
            }
            Ok(procs)
        }
        _ => Err(unexpected()),
    }
}

/// What mosd knows of the cluster.
pub struct Status {
    pub me: NodeInfo,
    pub nodes: Vec<NodeInfo>,
    pub port: u16,
    pub version: String,
}

pub fn status(client: &mut Client) -> io::Result<Status> {
    match client.ask(&ToMosd::Status)? {
        FromMosd::Status {
            me,
            nodes,
            port,
            version,
        } => Ok(Status {
            me,
            nodes,
            port,
            version,
        }),
        _ => Err(unexpected()),
    }
}

/// What this node says of itself.
pub fn report(client: &mut Client) -> io::Result<Report> {
    match client.ask(&ToMosd::Report)? {
        FromMosd::Report(report) => Ok(*report),
        _ => Err(unexpected()),
    }
}

/// The best node for a program that needs so many megabytes; with `wait`, as soon as there is one. It `starts` there soon.
pub fn best(
    client: &mut Client,
    memory: u32,
    wait: bool,
    starts: bool,
) -> io::Result<Option<NodeInfo>> {
    if wait {
        client.set_timeout(None)?;
    }
    match client.ask(&ToMosd::Best {
        memory,
        wait,
        starts: match starts {
            true => Starter::Another,
            false => Starter::Nobody,
        },
        needs: None,
    })? {
        FromMosd::Node(node) => Ok(node),
        _ => Err(unexpected()),
    }
}

/// Gives the order to move; waits for the outcome if `wait`, as long as it takes.
pub fn order_move(client: &mut Client, pid: i32, to: Target, wait: bool) -> io::Result<Outcome> {
    // Freezing may be waited for all the same, where it is likely to fail.
    if wait || matches!(to, Target::Freeze { .. }) {
        client.set_timeout(None)?;
    }
    client.send(&ToMosd::Move { pid, to, wait })?;
    if wait && io::stderr().is_terminal() {
        show_progress(client, pid);
    }
    match client.answer()? {
        FromMosd::Result(outcome) => Ok(outcome),
        _ => Err(unexpected()),
    }
}

/// Says how far a move has come, for as long as it takes; those that are over soon are not spoken of.
fn show_progress(client: &Client, pid: i32) {
    let both = ToMosd::List {
        local: true,
        guests: true,
    };
    let begun = Instant::now();
    let mut shown = false;
    while let Err(error) = client.wait_readable(LOOK_EVERY)
        && error.kind() == io::ErrorKind::TimedOut
    {
        let procs = match connect().and_then(|mut other| other.ask(&both)) {
            Ok(FromMosd::Procs { procs, .. }) => procs,
            _ => Vec::new(),
        };
        let info = procs.into_iter().find(|info| info.pid == pid);
        let how = info.and_then(|info| info.stays);
        let (how, since) = (how.as_deref().unwrap_or(ON_ITS_WAY), begun.elapsed());
        announce(&format!("{pid}: {how}, {} s", since.as_secs()));
        shown = true;
    }
    if shown {
        announce("");
    }
}

pub fn unexpected() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "unexpected reply from mosd; check that it is the same version as this command",
    )
}

/// How nodes are named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Naming {
    /// Numbers, or addresses where there is none.
    #[default]
    Numbers,
    Addresses,
    Hosts,
    /// The first component of host names.
    ShortHosts,
}

/// Names nodes for display.
pub struct Names {
    naming: Naming,
    nodes: Vec<NodeInfo>,
    hosts: Option<Hosts>,
    /// These take precedence.
    given: Option<HostNames>,
}

impl Names {
    pub fn new(naming: Naming, nodes: Vec<NodeInfo>) -> Names {
        let hosts = matches!(naming, Naming::Hosts | Naming::ShortHosts)
            .then(|| Hosts::of(&Paths::from_env()));
        Names {
            naming,
            nodes,
            hosts,
            given: None,
        }
    }

    /// On a terminal, the names that were given to `mos up`. Otherwise numbers, which scripts expect.
    pub fn familiar(nodes: Vec<NodeInfo>) -> Names {
        Names {
            given: (io::stdout().is_terminal()).then(|| HostNames::of(&Paths::from_env())),
            ..Names::new(Naming::Numbers, nodes)
        }
    }

    pub fn name(&self, address: Ipv4Addr) -> String {
        if let Some(name) = self.given.as_ref().and_then(|it| it.of_address(address)) {
            return name;
        }
        let host = || self.hosts.as_ref().and_then(|hosts| hosts.name(address));
        let number = || {
            self.nodes
                .iter()
                .find(|node| node.address == address)
                .and_then(|node| node.number)
        };
        match self.naming {
            Naming::Numbers => {
                number().map_or_else(|| address.to_string(), |number| number.to_string())
            }
            Naming::Addresses => address.to_string(),
            Naming::Hosts => host().unwrap_or_else(|| address.to_string()),
            Naming::ShortHosts => host()
                .and_then(|name| name.split('.').next().map(str::to_string))
                .unwrap_or_else(|| address.to_string()),
        }
    }
}
