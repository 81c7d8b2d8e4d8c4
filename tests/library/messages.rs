//! Each type of message, decoded from 100,000 spoilt frames: no panic, and no memory that the bytes do not account for.

use std::net::Ipv4Addr;

use mos::home::mover::{FromMover, Job, OutJob};
use mos::image::digest::Key;
use mos::image::template::Shape;
use mos::image::young::Young;
use mos::image::{
    Area, FileArea, HomeId, Kind, Logbook, Meta, Program, Seat, Thread, areas, layout, pages,
};
use mos::syscall::Resume;
use mos::wire::auth::Handshake;
use mos::wire::bridge::{Crossing, Invitation};
use mos::wire::channel::{ANSWER_LEN, AnswerHeader, TOKEN_LEN};
use mos::wire::codec;
use mos::wire::control::{
    self, Begins, Expected, Figures, FromMosd, Frozen, HomeFile, Outcome, ProcInfo, Returns,
    Target, ToMosd,
};
use mos::wire::cpu::Cpu;
use mos::wire::ctl::{FromHost, ToHost};
use mos::wire::frame::{FrameBuffer, LIMIT, to_frame};
use mos::wire::mail::Doorway;
use mos::wire::mail::{Address, Plug, Sender};
use mos::wire::node::{Built, Offer, Opening, Started, Switching, Verdict};
use mos::wire::refusal::Refusal;
use mos::wire::release::Release;
use mos::wire::shortcut::{Note, Remark, Says};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::support::random::{self, Random};
use crate::support::spoilt::{noise, spoil};

pub const FRAMES: usize = 100_000;

fn address() -> Address {
    Address { home: NODE, pid: 7 }
}

pub fn sender() -> Sender {
    Sender {
        address: address(),
        uid: 1,
        gid: 2,
    }
}

/// As a receiver does it: in pieces, through a buffer.
pub fn decodes<T: Serialize + DeserializeOwned>(random: &mut Random, examples: &[T]) {
    let good: Vec<Vec<u8>> = examples.iter().map(to_frame).collect();
    for _ in 0..FRAMES / 10 / good.len() {
        for good in &good {
            let bytes = match random.below(8) {
                0 => noise(random, 300),
                _ => spoil(random, good),
            };
            let mut buffer = FrameBuffer::new(LIMIT);
            for piece in bytes.chunks(1 + random.below(200) as usize) {
                buffer.feed(piece);
            }
            while let Ok(Some(value)) = buffer.next::<T>() {
                // What was understood can be said again.
                drop(codec::encode(&value));
            }
        }
    }
    for good in good {
        let mut buffer = FrameBuffer::new(LIMIT);
        buffer.feed(&good);
        assert!(buffer.next::<T>().unwrap().is_some());
    }
}

pub fn offer() -> Offer {
    Offer {
        home: Ipv4Addr::LOCALHOST,
        home_pid: 4711,
        tree: 12345,
        uid: 0,
        gid: 0,
        bytes: 1 << 30,
        needs: Cpu::here(),
        begins: true,
        nmigs: 3,
    }
}

pub fn meta() -> Meta {
    let area = |start: u64, len: u64, kind| Area {
        start,
        end: start + len,
        prot: 3,
        kind,
        shared: false,
        file: Some(FileArea {
            path: "/bin/true".into(),
            offset: 4096,
            dev: 1,
            inode: 2,
        }),
    };
    Meta {
        program: Program {
            stub: 0x2f00_0000_0000,
            threads: vec![Thread {
                tid: 4711,
                stub: 0x2f00_0000_0000,
                channel_fd: 1023,
                regs: vec![0; 27],
                xsave: vec![0; 2696],
                pending: vec![{
                    let mut info = vec![0; 128];
                    info[0] = 10;
                    info
                }],
                resume: Resume::TimeLeft { nr: 35, until: 7 },
                ..Thread::default()
            }],
            areas: vec![
                area(0x40_0000, 0x1000, Kind::Normal),
                area(0x60_0000, 0x20_0000, Kind::Heap),
                area(0x7ffc_0000_0000, 0x2_1000, Kind::Stack),
            ],
            actions: vec![[0; 4]; 64],
            vdso_hash: "0".repeat(64),
            comm: "true".into(),
            ..Program::default()
        },
        seat: Seat {
            home: HomeId {
                node: Ipv4Addr::LOCALHOST,
                pid: 4711,
                tree: 12345,
                uid: 0,
                gid: 0,
            },
            ..Seat::default()
        },
        journey: Logbook::default(),
    }
}

pub const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

fn procs() -> Vec<ProcInfo> {
    vec![ProcInfo {
        pid: 1,
        uid: 2,
        place: control::Place::Away(NODE),
        from: Some(NODE),
        origpid: Some(3),
        frozen: Frozen::No,
        nmigs: 4,
        stays: Some("because".into()),
        locked: false,
        cpu_away_ns: 5,
        returns: Some(Returns {
            times: 6,
            why: "forks".into(),
        }),
        expected: Some(Expected {
            milliseconds: Some(1),
            begins: Begins::There,
        }),
        unsaved: Some("no room".into()),
    }]
}

#[test]
fn between_nodes() {
    let random = &mut Random::new(random::seed());
    decodes(
        random,
        &[
            Opening::Migrate(offer()),
            Opening::Ctl { tree: 1, pid: 2 },
            Opening::Follow { tree: 1, pid: 2 },
            Opening::Bridge(Invitation {
                key: 1,
                doorway: Doorway {
                    node: [10, 0, 0, 1].into(),
                    door: Default::default(),
                },
                from: "10.0.0.2:3".parse().unwrap(),
                to: "10.0.0.4:5".parse().unwrap(),
                uid: 6,
            }),
            Opening::Letters {
                pid: 1,
                stream: 2,
                from: sender(),
            },
            Opening::Return {
                tree: 1,
                pid: 2,
                offer: offer(),
            },
            Opening::Evacuated {
                tree: 1,
                pid: 2,
                offer: offer(),
            },
        ],
    );
    decodes(
        random,
        &[
            Crossing::Remark(Remark::Gone),
            Crossing::Puts(vec![1, 2]),
            Crossing::Done,
        ],
    );
    decodes(random, &[Verdict::Accept, Verdict::Refuse("no".into())]);
    decodes(
        random,
        &[
            Built::Ready {
                port: 1,
                tokens: vec!["ab".repeat(24)],
            },
            Built::Failed("no".into()),
        ],
    );
    decodes(random, &[Started::Yes, Started::No("no".into())]);
    decodes(
        random,
        &[Switching {
            fds: vec![5],
            spares: vec![6],
            figures: Figures::default(),
        }],
    );
}

#[test]
fn between_hosts_and_wardens() {
    let note = |says| Note {
        from: 1,
        to: 2,
        key: 3,
        says,
    };
    let random = &mut Random::new(random::seed());
    decodes(
        random,
        &[
            FromHost::Running {
                pid: 1,
                node: NODE,
                nmigs: 2,
                halted: false,
            },
            FromHost::Moved {
                pid: 1,
                id: 2,
                outcome: Outcome::Stayed(Refusal::lasting("no")),
            },
            FromHost::Cpu { pid: 1, ns: 2 },
            FromHost::Note(note(Says::Remark(Remark::Gone))),
            FromHost::Suspended { pid: 7 },
            FromHost::Knows {
                pid: 1,
                stream: 2,
                door: Some([3; TOKEN_LEN]),
            },
            FromHost::View {
                pid: 1,
                tid: 2,
                fd: 3,
            },
        ],
    );
    decodes(
        random,
        &[
            ToHost::Move {
                pid: 1,
                id: 2,
                to: Target::Node(NODE),
                patient: true,
            },
            ToHost::Stop { pid: 1 },
            ToHost::Note(note(Says::Remark(Remark::Read(1)))),
            ToHost::Letters {
                pid: 1,
                stream: 2,
                from: sender(),
            },
            ToHost::View {
                pid: 1,
                tid: 2,
                lent: true,
            },
        ],
    );
}

fn home_file() -> HomeFile {
    HomeFile {
        home: NODE,
        name: (1, 2),
        size: 3,
        changed: [4, 5],
    }
}

#[test]
fn with_the_daemon() {
    let random = &mut Random::new(random::seed());
    decodes(
        random,
        &[
            ToMosd::Mine {
                id: 1,
                procs: procs(),
            },
            ToMosd::Expect {
                token: "ab".repeat(24),
            },
            ToMosd::Move {
                pid: 1,
                to: Target::Node(NODE),
                wait: true,
            },
            ToMosd::Move {
                pid: 1,
                to: Target::Freeze {
                    why: Frozen::Manual,
                    kill: Some(1),
                },
                wait: true,
            },
            ToMosd::Lasts,
            ToMosd::Keep {
                file: home_file(),
                fd: 7,
            },
            ToMosd::Starts {
                id: 8,
                pid: 9,
                forecast: Default::default(),
            },
            ToMosd::FreezeFile {
                tried: vec!["/freeze".into()],
            },
        ],
    );
    decodes(
        random,
        &[
            FromMosd::Procs {
                procs: procs(),
                silent: 0,
            },
            FromMosd::Arrived {
                opening: Opening::Ctl { tree: 1, pid: 2 },
            },
            FromMosd::Shake {
                nodes: vec![NODE; 3],
            },
            FromMosd::Contents { file: home_file() },
            FromMosd::StartsAt { id: 1, node: NODE },
        ],
    );
}

#[test]
fn of_movers_and_images() {
    let random = &mut Random::new(random::seed());
    decodes(
        random,
        &[FromMover::Seized(7), FromMover::Result(Outcome::Gone)],
    );
    let out = OutJob {
        survives: true,
        pid: 1,
        node: NODE,
        tree: 2,
        nmigs: 3,
        cpu_away_ns: 4,
        threads_away: vec![(1, 4)],
        unsupported: 5,
        filters: 6,
        start: Some(false),
        executes: true,
        executor: None,
        portable: Some(Cpu::here()),
        saw_more: true,
        private: true,
        plugs: vec![(7, Plug::Mailbox(1)), (8, Plug::To(address()))],
        parked: true,
        is_young: false,
        has_place: false,
    };
    decodes(random, &[Job::Out(out), Job::Back { pid: 1, tree: 2 }]);
    decodes(random, &[meta()]);
}

#[test]
fn images_are_checked_before_anything_is_done() {
    let mut random = Random::new(random::seed());
    let good = codec::encode(&meta());
    assert!(layout::places(&meta().program).is_ok() && meta().check().is_ok());
    for _ in 0..FRAMES / 5 {
        let Ok(meta) = codec::decode::<Meta>(&spoil(&mut random, &good)) else {
            continue;
        };
        if let (Ok(()), Ok(places)) = (meta.check(), layout::places(&meta.program)) {
            // Whatever was accepted lies in order, in the program's part, and not on what is the host's.
            let mut end = 0;
            for place in places {
                assert!(
                    place.start >= end && place.end > place.start && place.end <= areas::TASK_END
                );
                assert!(
                    place.end <= meta.program.stub || place.start >= meta.program.stub + 0x8_0000
                );
                end = place.end;
            }
        }
    }
}

#[test]
fn so_are_those_of_young_processes() {
    let mut random = Random::new(random::seed());
    let good = Young {
        meta: meta(),
        files: vec![HomeFile {
            home: NODE,
            name: (1, 2),
            size: 3,
            changed: [4, 5],
        }],
        key: Key::new().unwrap(),
        own: vec![(0x60_0000, 0x60_2000)],
        digests: vec![7; 32],
    };
    assert!(Shape::of(&good).is_ok());
    let bytes = codec::encode(&good);
    for _ in 0..FRAMES / 5 {
        if let Ok(young) = codec::decode::<Young>(&spoil(&mut random, &bytes)) {
            let pages = young.own.iter().map(|(start, end)| (end - start) / 4096);
            assert!(
                Shape::of(&young).is_err() || pages.sum::<u64>() * 16 <= young.digests.len() as u64
            );
        }
    }
    for own in [
        (0x7f_f000, 0x80_1000),
        (0x60_0800, 0x60_2800),
        (0x60_2000, 0x60_0000),
    ] {
        let own = vec![own];
        assert!(
            Shape::of(&Young {
                own,
                ..good.clone()
            })
            .is_err()
        );
    }
}

#[test]
fn contents_handshakes_and_answers() {
    let mut random = Random::new(random::seed());
    let mut stream = Vec::new();
    stream.extend(3u32.to_le_bytes());
    stream.extend(4096u32.to_le_bytes());
    for (addr, len, what) in [
        (0x40_0000u64, 4096u32, 0u32),
        (0x60_0000, 8192, 1),
        (0x80_0000, 4096, 4),
    ] {
        stream.extend(addr.to_le_bytes());
        stream.extend(len.to_le_bytes());
        stream.extend(what.to_le_bytes());
    }
    stream.extend([7; 4096]);
    stream.extend([0; 8]);
    for _ in 0..FRAMES / 5 {
        let bytes = spoil(&mut random, &stream);
        let mut given = 0;
        let _ = pages::receive(&mut &bytes[..], &mut |_, got| {
            given += match got {
                pages::Got::Contents(data) => data.len(),
                pages::Got::Kept(len) => len as usize,
            };
            // A receiver has areas of a certain size; a piece of zeros may claim 4 GiB.
            if given > 1 << 20 {
                Err(std::io::ErrorKind::InvalidData.into())
            } else {
                Ok(())
            }
        });
    }
    let (_, hello) = Handshake::initiator(b"secret", 5, Release::This);
    for _ in 0..FRAMES / 5 {
        let mut responder = Handshake::responder(b"secret");
        let mut bytes = &spoil(&mut random, &hello)[..];
        bytes = &bytes[..bytes.len().min(responder.wanted())];
        let _ = responder.feed(bytes);
        assert!(!responder.done(), "nobody is let in without a proof");
    }
    for _ in 0..FRAMES / 5 {
        let mut bytes = [0; ANSWER_LEN];
        bytes.fill_with(|| random.next() as u8);
        assert_eq!(AnswerHeader::decode(&bytes).len.to_le_bytes(), bytes[4..8]);
    }
}
