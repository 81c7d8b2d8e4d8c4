//! A node that knows the secret and misbehaves: as the receiver of a process, as its sender, and as its host.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use mos::image::Meta;
use mos::image::pages::read_head;
use mos::image::shelved::{Candidate, Has};
use mos::migrate::outgoing::Stage;
use mos::wire::auth;
use mos::wire::codec;
use mos::wire::control::{Figures, FromMosd, Place, ToMosd};
use mos::wire::ctl::FromHost;
use mos::wire::frame::{LIMIT, read_frame, to_frame, write_frame};
use mos::wire::node::{Built, Offer, Opening, Switching, Verdict};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::kills::place;
use crate::support::isolation::isolate;
use crate::support::parts;
use crate::support::process::status_field;
use crate::support::random::{self, Random};
use crate::support::spoilt::spoil;

/// What a mover sent before it was disappointed.
struct Sent {
    offer: Offer,
    files: Vec<Candidate>,
    meta: Meta,
    pages: Vec<u8>,
}

/// Takes what a mover sends, up to the end of the pages. A mosd may also connect, to see whether it can.
fn receive(conn: &mut TcpStream) -> std::io::Result<Sent> {
    let offer = match read_frame(conn, LIMIT)? {
        Opening::Migrate(offer) => offer,
        Opening::Ask => return Err(std::io::ErrorKind::Unsupported.into()),
        opening => panic!("{opening:?}"),
    };
    write_frame(conn, &Verdict::Accept)?;
    let mut files = Vec::new();
    let meta = loop {
        match read_frame(conn, LIMIT)? {
            Stage::Files(asked) => {
                write_frame(conn, &vec![Has::No; asked.len()])?;
                files = asked;
            }
            Stage::Last(meta) => break meta,
            _ => panic!("a small process is moved at once"),
        }
    };
    let mut noted = Noted {
        conn,
        pages: Vec::new(),
    };
    while let Some(head) = read_head(&mut noted)? {
        head.read_contents(&mut noted, 0, &mut Vec::new())?;
    }
    Ok(Sent {
        offer,
        files,
        meta: *meta,
        pages: noted.pages,
    })
}

/// Keeps what is read.
struct Noted<'a> {
    conn: &'a mut TcpStream,
    pages: Vec<u8>,
}

impl Read for Noted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let got = self.conn.read(buffer)?;
        self.pages.extend(&buffer[..got]);
        Ok(got)
    }
}

/// Answers a mover with what it does not expect.
fn disappoint(random: &mut Random, conn: &mut TcpStream) {
    let token = "ab".repeat(24);
    let good = [
        to_frame(&Built::Ready {
            port: 1,
            tokens: vec![token.clone()],
        }),
        to_frame(&Built::Ready {
            port: 1,
            tokens: vec!["x".repeat(48)],
        }),
        to_frame(&Built::Failed("no reason".into())),
    ];
    let which = random.below(3) as usize;
    let bytes = spoil(random, &good[which]);
    let _ = conn.write_all(&bytes);
}

/// The peak, without the executable's pages, which depend on the page cache.
fn resident_kib(pid: u32) -> u64 {
    status_field(pid, "VmHWM").saturating_sub(status_field(pid, "RssFile"))
}

#[test]
fn a_node_that_knows_the_secret_breaks_nothing_but_its_own() {
    isolate!();
    let mut random = Random::new(random::seed());
    let mut cluster = Cluster::start(3);
    let counter = Counter::start(&cluster);
    let sent = as_receiver(&mut random, &mut cluster, &counter);
    as_sender(&mut random, &cluster, &sent);
    as_host(&mut random, &cluster, &counter, &sent);
    counter.wait_to_grow();
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
    // A host whose image was good waits for its channel a while.
    let begin = Instant::now();
    while !parts::find(&cluster, "mos-host").is_empty() {
        let long = begin.elapsed() > Duration::from_secs(50);
        assert!(!long, "hosts are left");
        std::thread::sleep(Duration::from_millis(50));
    }
    for node in 1..=2 {
        assert!(matches!(
            cluster.client(node).ask(&ToMosd::Status),
            Ok(FromMosd::Status { .. })
        ));
        assert!(resident_kib(cluster.pid(node)) < 16 << 10);
    }
}

/// Node 3 is taken for alive for a while after its mosd was killed; meanwhile this test is node 3.
fn as_receiver(random: &mut Random, cluster: &mut Cluster, counter: &Counter) -> Sent {
    cluster.kill_node(3);
    let listener = TcpListener::bind((cluster.address(3), cluster.port)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let until = Instant::now() + Duration::from_secs(4);
    let mut last = None;
    while Instant::now() < until {
        cluster.tool(1, &["mosmigrate", &counter.pid().to_string(), "3"]);
        let Ok((mut conn, _)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(1));
            continue;
        };
        conn.set_nonblocking(false).unwrap();
        conn.set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        auth::accept_with(&mut conn, &cluster.security(3)).unwrap();
        match random.below(4) {
            0 => {
                let refuse = to_frame(&Verdict::Refuse("no".into()));
                let _ = conn.write_all(&spoil(random, &refuse));
            }
            _ => {
                if let Ok(sent) = receive(&mut conn) {
                    last = Some(sent);
                    disappoint(random, &mut conn);
                }
            }
        }
        drop(conn);
        counter.wait_to_grow();
    }
    last.expect("no process was sent")
}

/// Sends spoilt images to node 2.
fn as_sender(random: &mut Random, cluster: &Cluster, sent: &Sent) {
    let whole = || Box::new(sent.meta.clone());
    let files = Stage::Files(sent.files.clone());
    let stages = [Stage::Early(whole()), Stage::Last(whole()), files];
    let stages = stages.map(|stage| codec::encode(&stage));
    for _ in 0..75 * stages.len() {
        let mut conn = cluster
            .client(3 - 2)
            .connect_node(cluster.address(2))
            .unwrap();
        conn.set_write_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        write_frame(&mut conn, &Opening::Migrate(sent.offer.clone())).unwrap();
        if read_frame::<Verdict>(&mut conn, LIMIT).is_err() {
            continue;
        }
        let mut bytes = stages[random.below(3) as usize].clone();
        if random.below(2) == 0 {
            bytes = spoil(random, &bytes);
        }
        let mut stream = (bytes.len() as u32).to_le_bytes().to_vec();
        stream.extend(bytes);
        let mut pages = sent.pages.clone();
        if random.below(2) == 0 {
            let head = spoil(random, &pages[..64]);
            pages.splice(..64, head);
            pages.truncate(random.below(pages.len() as u64) as usize);
        }
        stream.extend(pages);
        stream.extend(spoil(
            random,
            &to_frame(&Switching {
                fds: vec![5],
                spares: vec![6],
                figures: Figures::default(),
            }),
        ));
        let _ = conn.write_all(&stream);
    }
}

/// Says things to the warden, and sends a process home that is at home.
fn as_host(random: &mut Random, cluster: &Cluster, counter: &Counter, sent: &Sent) {
    let wardens = parts::find(cluster, "mos-warden");
    let (pid, node) = (counter.pid() as i32, cluster.address(3));
    let (tree, offer) = (sent.offer.tree, sent.offer.clone());
    let good = [
        to_frame(&FromHost::Interrupt { pid }),
        to_frame(&FromHost::Interrupt { pid: 1 }),
        to_frame(&FromHost::Running {
            pid: 1,
            node,
            nmigs: 1,
            halted: false,
        }),
        to_frame(&FromHost::Cpu { pid, ns: 1 }),
        to_frame(&FromHost::Left {
            pid,
            cpu_ns: 1,
            threads: vec![(pid, 1)],
        }),
        vec![0xff; 3000],
    ];
    for round in 0..400 {
        let mut conn = cluster.client(2).connect_node(cluster.address(1)).unwrap();
        let returns = round % 20 == 0;
        let opening = if returns {
            Opening::Return {
                tree,
                pid,
                offer: offer.clone(),
            }
        } else {
            Opening::Ctl { tree, pid }
        };
        write_frame(&mut conn, &opening).unwrap();
        if returns {
            let mut meta = sent.meta.clone();
            meta.program.threads[0].regs[16] = 0;
            let _ = write_frame(&mut conn, &Stage::Last(Box::new(meta)));
            let _ = conn.write_all(&sent.pages);
            let _ = write_frame(
                &mut conn,
                &Switching {
                    fds: vec![5],
                    spares: vec![6],
                    figures: Figures::default(),
                },
            );
            continue;
        }
        let which = random.below(good.len() as u64) as usize;
        let _ = conn.write_all(&spoil(random, &good[which]));
    }
    counter.wait_to_grow();
    wait_until("the process is known to be at home", || {
        place(cluster, counter.pid()) == Some(Place::Home)
    });
    assert_eq!(
        parts::find(cluster, "mos-warden"),
        wardens,
        "no warden was lost"
    );
    assert!(wardens.iter().all(|pid| resident_kib(*pid) < 16 << 10));
}
