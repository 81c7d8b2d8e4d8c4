//! Programs of other releases, as after an upgrade.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use mos::wire::control::{FromMosd, ToMosd};
use mos::wire::frame::{LIMIT, read_frame, to_frame_for, write_frame};
use mos::wire::node::{Opening, VERSION};
use mos::wire::release::Release;

use super::control::info;
use crate::support::cluster::Cluster;
use crate::support::isolation::isolate;

fn connect(cluster: &Cluster) -> UnixStream {
    let stream = UnixStream::connect(cluster.paths(1).socket()).unwrap();
    let patience = Some(Duration::from_secs(20));
    stream.set_read_timeout(patience).unwrap();
    stream
}

/// A warden that an upgrade has left speaks as it did.
#[test]
fn a_warden_of_the_release_before_is_heard() {
    isolate!();
    let cluster = Cluster::start(1);
    let mut old = connect(&cluster);
    let say = |old: &mut UnixStream, message: &ToMosd| {
        std::io::Write::write_all(old, &to_frame_for(Release::Before, message)).unwrap();
    };
    say(
        &mut old,
        &ToMosd::Speaks {
            version: VERSION - 1,
        },
    );
    say(
        &mut old,
        &ToMosd::Warden {
            tree: 1,
            log: false,
        },
    );
    let welcome: FromMosd = read_frame(&mut old, LIMIT).unwrap();
    assert!(matches!(welcome, FromMosd::Welcome { .. }), "{welcome:?}");
    let mut tool = cluster.client(1);
    let (local, guests) = (true, false);
    tool.send(&ToMosd::List { local, guests }).unwrap();
    // mosd itself may ask as well.
    let answers = std::thread::spawn(move || {
        while let Ok(message) = read_frame::<FromMosd>(&mut old, LIMIT) {
            if let FromMosd::ListYours { id } = message {
                let procs = vec![info(4711)];
                say(&mut old, &ToMosd::Mine { id, procs });
            }
        }
    });
    let FromMosd::Procs { procs, .. } = tool.recv().unwrap().0 else {
        panic!()
    };
    assert_eq!(procs.len(), 1);
    assert_eq!(procs[0].pid, 4711);
    let stays = procs[0].stays.as_deref().unwrap_or_default();
    assert!(stays.contains("earlier version"), "{stays}");
    drop(cluster);
    answers.join().unwrap();
}

#[test]
fn one_that_is_too_far_away_is_told_both_versions() {
    isolate!();
    let cluster = Cluster::start(1);
    let mut stream = connect(&cluster);
    let version = VERSION + 1;
    write_frame(&mut stream, &ToMosd::Speaks { version }).unwrap();
    let FromMosd::Error(why) = read_frame(&mut stream, LIMIT).unwrap() else {
        panic!()
    };
    for version in [VERSION, VERSION + 1] {
        assert!(why.contains(&version.to_string()), "{why}");
    }
    // Its connection ends.
    assert!(read_frame::<FromMosd>(&mut stream, LIMIT).is_err());
}

#[test]
fn the_user_of_mos_up_is_told_to_upgrade_with_it() {
    isolate!();
    let cluster = Cluster::start(1);
    let advice = || {
        let (mut stream, version) = (connect(&cluster), VERSION + 1);
        write_frame(&mut stream, &ToMosd::Speaks { version }).unwrap();
        format!("{:?}", read_frame::<FromMosd>(&mut stream, LIMIT).unwrap())
    };
    assert!(advice().contains("restart mosd"));
    std::fs::write(cluster.paths(1).etc().join("up.node"), "").unwrap();
    let advice = advice();
    assert!(
        advice.contains("mos up") && !advice.contains("restart"),
        "{advice}"
    );
}

/// Between nodes a connection is of the release of the program for which it was opened.
#[test]
fn a_node_is_asked_by_the_release_before() {
    isolate!();
    let cluster = Cluster::start(2);
    let mut stream = connect(&cluster);
    let node = cluster.address(2);
    let by = Release::Before;
    let question = ToMosd::Connect { id: 1, node };
    let version = by.version();
    write_frame(&mut stream, &ToMosd::Speaks { version }).unwrap();
    write_frame(&mut stream, &question).unwrap();
    let mut bytes = [0; 64];
    let (_, there) = mos::sys::socket::recv_with_fd(&stream, &mut bytes).unwrap();
    let mut there = std::net::TcpStream::from(there.expect("a connection"));
    write_frame(&mut there, &Opening::Ask).unwrap();
    let report: Vec<u8> = {
        use std::io::Read;
        let mut length = [0; 4];
        there.read_exact(&mut length).unwrap();
        let mut report = vec![0; u32::from_le_bytes(length) as usize];
        there.read_exact(&mut report).unwrap();
        report
    };
    let report: mos::wire::report::Report = mos::wire::codec::decode_from(by, &report).unwrap();
    assert!(report.cpus > 0);
}
