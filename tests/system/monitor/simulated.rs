//! A mock mosd that answers for 1,000 nodes in three clusters, without using the network.
//! Twenty nodes are the homes of 400 processes each, and ten are down. There is no queue.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use mos::config::Paths;
use mos::sys::process::realtime_ns;
use mos::sys::socket::send_with_fd;
use mos::wire::control::{FromMosd, Frozen, NodeInfo, Place, ProcInfo, ToMosd};
use mos::wire::diagnosis::Diagnosis;
use mos::wire::frame::{HEADER_LEN, LIMIT, WITH_FD, read_frame, to_frame, write_frame};
use mos::wire::load::Load;
use mos::wire::monitor::{Activity, Process};
use mos::wire::node::Opening;
use mos::wire::report::Report;

const BASE: u32 = Ipv4Addr::new(127, 1, 0, 0).to_bits();

/// Serves until it is dropped.
pub struct Mosd(Option<Arc<PathBuf>>);

impl Mosd {
    pub fn start(root: &Path) -> Mosd {
        let paths = Paths::under(root);
        std::fs::create_dir_all(paths.var()).unwrap();
        let listener = UnixListener::bind(paths.socket()).unwrap();
        let socket = Arc::new(paths.socket());
        let owner = Arc::downgrade(&socket);
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| owner.strong_count() > 0) {
                thread::spawn(|| serve(client?));
            }
        });
        Mosd(Some(socket))
    }
}

impl Drop for Mosd {
    fn drop(&mut self) {
        // Wakes the thread, which then finds that its owner is gone.
        let _ = self
            .0
            .take()
            .and_then(Arc::into_inner)
            .map(UnixStream::connect);
    }
}

fn address(number: u32) -> Ipv4Addr {
    (BASE + number).into()
}

fn node(number: u32) -> NodeInfo {
    let noise = number.pow(3).wrapping_mul(2_654_435_761) >> 16;
    let percent = [70, 82, 45, 5, 60][number as usize / 90 % 5] + noise % 48;
    let load = Load {
        speed: 10_000,
        cpus: 16,
        load: percent,
        mem_total: 65_536,
        mem_free: 60_000 - percent * 400,
        guests: (percent / 10) as u16,
        flags: if number % 150 == 77 { Load::BLOCKED } else { 0 },
        ..Load::default()
    };
    let age_ms = if number % 250 == 111 {
        300_000
    } else {
        noise % 20_000
    };
    let alive = !(420..430).contains(&number);
    NodeInfo {
        address: address(number),
        name: address(number),
        number: Some(number),
        alive,
        load: alive.then_some((load, age_ms.into())),
        trouble: None,
    }
}

fn report() -> Report {
    Report {
        clock_ns: realtime_ns(),
        ..Report::default()
    }
}

fn activity(number: u32) -> Activity {
    let count = if number <= 20 { 400 } else { 0 };
    let process = |index: u32| Process {
        command: "simulate".into(),
        info: ProcInfo {
            pid: 10_000 + index as i32,
            uid: 2000 + index % 7,
            place: Place::Away(address(21 + (number * 400 + index) % 980)),
            from: None,
            origpid: None,
            frozen: Frozen::No,
            nmigs: 1,
            stays: None,
            locked: false,
            cpu_away_ns: 0,
            returns: None,
            expected: None,
            unsaved: None,
        },
    };
    Activity {
        count,
        remote: count,
        processes: (0..count).map(process).collect(),
        ..Activity::default()
    }
}

fn serve(mut client: UnixStream) -> io::Result<()> {
    loop {
        let reply = match read_frame(&mut client, LIMIT)? {
            ToMosd::Speaks { .. } => continue,
            ToMosd::Status => FromMosd::Status {
                me: node(1),
                nodes: (1..=1000).map(node).collect(),
                port: 0,
                version: String::new(),
            },
            ToMosd::World => FromMosd::World {
                own: vec![(address(1), 700)],
                partners: vec![
                    ("physics".into(), vec![(address(701), 200)]),
                    ("biology".into(), vec![(address(901), 100)]),
                ],
            },
            ToMosd::Report => FromMosd::Report(Box::new(report())),
            ToMosd::Connect { id, node: target } => match target.to_bits() - BASE {
                number if node(number).alive => return serve_as_node(&client, id, number),
                _ => FromMosd::Error(format!("{target}: no response")),
            },
            _ => FromMosd::Error("not simulated".into()),
        };
        write_frame(&mut client, &reply)?;
    }
}

fn serve_as_node(client: &UnixStream, id: u64, number: u32) -> io::Result<()> {
    let (mut ours, theirs) = UnixStream::pair()?;
    let mut frame = to_frame(&FromMosd::Connected {
        id,
        error: None,
        distant: false,
    });
    frame[HEADER_LEN - 1] |= (WITH_FD >> 24) as u8;
    send_with_fd(client, &frame, Some(theirs.as_fd()))?;
    drop(theirs);
    match read_frame(&mut ours, LIMIT)? {
        Opening::Monitor => write_frame(&mut ours, &activity(number)),
        Opening::Ask => write_frame(&mut ours, &report()),
        Opening::Diagnose => write_frame(&mut ours, &Diagnosis::default()),
        _ => Ok(()),
    }
}
