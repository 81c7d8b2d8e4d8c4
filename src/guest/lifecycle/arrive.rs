//! Receives a migrating process: admits it, restores it, and takes over its deputies.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::guest::control::Control;
use crate::guest::host::{Host, Inbox, cpu_mismatch, filter};
use crate::guest::ipc::Ipc;
use crate::guest::lifecycle::libraries::Libraries;
use crate::guest::lifecycle::start::{StartAt, StartFrom, start_threads};
use crate::guest::mm::{Memory, Paging};
use crate::guest::task::{Task, Thread};
use crate::guest::{Guest, rollback};
use crate::image::format::clocks::Clocks;
use crate::image::restore::backing::AtHand;
use crate::image::restore::seed;
use crate::image::restore::{Built, GuestBuilder};
use crate::image::transfer::inherited::Store;
use crate::image::transfer::{cached_files, layout};
use crate::image::{FileArea, HomeId, Meta, Moment};
use crate::migrate::error::ProtocolError;
use crate::migrate::incoming::{Incoming, Part};
use crate::migrate::inherited::Locks;
use crate::migrate::{fault, limit_silence, target};
use crate::sys::backing::Backing;
use crate::sys::errno::is_gone;
use crate::sys::ids::Pid;
use crate::sys::missing::Device;
use crate::sys::process_limit::{self, ProcessLimit};
use crate::sys::unix::{SIGCHLD, SignalFd};
use crate::sys::{holes, namespace, process};
use crate::wire::client::{Client, Welcome};
use crate::wire::control::ToMosd;
use crate::wire::frame::write_frame;
use crate::wire::node::{Built as BuildResult, HOST_GID, Offer, Started, Verdict};
use crate::wire::offer::Terms;
use crate::wire::unreached;

/// Drops root for the user who sent the process. Groups are not authenticated, so the host gets
/// none.
pub fn become_user(uid: u32) -> io::Result<()> {
    if namespace::is_root() && uid != 0 {
        process::set_user(uid, HOST_GID)?;
    }
    Ok(())
}

/// A process that has been restored, but has not been handed over.
struct Received {
    image: Meta,
    built: Built,
    mail: Vec<u8>,
    locks: Locks,
}

/// `cached_files` gets the mapped files that this node already has.
fn receive_image(
    conn: &mut TcpStream,
    (offer, node): (&Offer, &Welcome),
    device: Option<&Device>,
    control: &Mutex<Control>,
    cached_files: &mut Vec<(FileArea, Backing)>,
    forked: Option<Forked>,
    replied_at: Instant,
) -> io::Result<Received> {
    let (mut restored, mut mail) = (None, Vec::new());
    let has_siblings = forked.as_ref().is_some_and(|it| it.has_siblings);
    let mut store = forked.map(|it| it.store);
    let mut incoming = Incoming::default();
    loop {
        target::await_word(conn, control)?;
        match incoming.next(conn)? {
            Part::Round { image, is_last } => {
                let builder = receive_round(
                    restored,
                    store.take(),
                    (conn, device, cached_files),
                    offer,
                    &image,
                    is_last,
                    replied_at,
                )?;
                if is_last {
                    // Its requirements may have grown since the offer.
                    let needs = (&image.program.needs, false);
                    if let Some(why) = cpu_mismatch(&node.cpu, node.address, needs) {
                        return Err(io::Error::other(why));
                    }
                    image.program.check_altstacks()?;
                    let emulates_clocks = !builder.has_home_clocks();
                    let built = builder
                        .finish(|clock| filter::program_for(&image, clock, emulates_clocks))?;
                    return Ok(Received {
                        image: *image,
                        built,
                        mail,
                        locks: incoming.locks,
                    });
                }
                restored = Some((builder, image));
            }
            Part::Mail(part) => mail.extend(part),
            Part::Files(asked) if restored.is_none() && cached_files.is_empty() => {
                let (home, can_page) = (offer.home, device.is_some() && holes::stay());
                let cache = Libraries {
                    control,
                    home,
                    can_page,
                    has_siblings,
                };
                *cached_files = match Terms::of(offer).has_libraries {
                    true => cache.obtain(conn, asked)?,
                    false => cached_files::take(conn, (asked, home), &mut &*control)?,
                };
            }
            Part::Files(_) => return Err(ProtocolError::UnexpectedPart.into()),
        }
    }
}

fn offer_home(offer: &Offer) -> HomeId {
    HomeId {
        node: offer.home,
        pid: offer.home_pid,
        tree: offer.tree,
        uid: offer.uid,
        gid: offer.gid,
    }
}

fn takes_points(offer: &Offer, image: &Meta) -> bool {
    image.journey.way_back.is_some() || Terms::of(offer).wants_points
}

fn receive_round(
    restored: Option<(GuestBuilder, Box<Meta>)>,
    store: Option<Store>,
    (conn, device, cached_files): (&mut TcpStream, Option<&Device>, &AtHand),
    offer: &Offer,
    meta: &Meta,
    last: bool,
    replied_at: Instant,
) -> io::Result<GuestBuilder> {
    if meta.seat.home != offer_home(offer) {
        return Err(ProtocolError::WrongProcess.into());
    }
    let mut builder = match restored {
        Some((mut builder, before)) if layout::continues(&before, meta) => {
            builder.adopt(&meta.program, last, cached_files)?;
            builder
        }
        other => {
            drop(other);
            fault::point("target.build")?;
            let ahead = meta.ahead_within(&Clocks::here(), replied_at.elapsed());
            GuestBuilder::for_arrival(
                store,
                (meta, last),
                ahead,
                conn.as_fd(),
                device,
                cached_files,
            )?
        }
    };
    fault::point("target.pages")?;
    builder.receive(conn)?;
    Ok(builder)
}

/// An offered process whose source waits for the verdict.
pub struct Arrival {
    pub(super) conn: TcpStream,
    pub(super) offer: Offer,
    pub(super) client: Client,
    pub(super) node: Welcome,
    pub(super) forked: Option<Forked>,
}

/// What a host has from its fork server.
pub(super) struct Forked {
    pub(super) store: Store,
    pub(super) has_siblings: bool,
}

impl Arrival {
    /// Registers the host with mosd, and refuses a process that this CPU cannot run.
    pub fn register(mut conn: TcpStream, offer: Offer, mut client: Client) -> io::Result<Arrival> {
        limit_silence(&conn)?;
        let node = client.register(&ToMosd::Host { home: offer.home })?;
        fault::point("target.verdict")?;
        if let Some(why) = cpu_mismatch(&node.cpu, node.address, (&offer.needs, offer.begins)) {
            return refuse(&mut conn, why);
        }
        // After the handover, a host that lacks a thread could only end its guest.
        if let Some(limit) = ProcessLimit::reached() {
            return refuse(&mut conn, format!("on that node, {}", limit.shortage()));
        }
        Ok(Arrival {
            conn,
            offer,
            client,
            node,
            forked: None,
        })
    }
}

/// Returns the running guest. With a `device`, memory can follow by post-copy.
pub fn receive_guest(arrival: Arrival, device: Option<&Device>) -> io::Result<Guest> {
    let Arrival {
        mut conn,
        ref offer,
        client,
        node,
        forked,
    } = arrival;
    let sender = conn.peer_addr()?.ip();
    let sigchld = SignalFd::new(&[SIGCHLD])?;
    fault::point("target.ctl")?;
    let ipc = Ipc::default();
    let control = match Control::new(client, offer_home(offer), ipc.streams().peers()) {
        Ok(control) => Arc::new(Mutex::new(control)),
        Err(error) => return refuse(&mut conn, unreached::home(&error)),
    };
    let verdict = match device {
        Some(_) => Verdict::AcceptLate {
            files: holes::stay(),
        },
        None => Verdict::Accept,
    };
    // The source makes its image after this reply.
    let replied_at = Instant::now();
    write_frame(&mut conn, &verdict)?;
    // mosd finds these by their fds, which must stay open until it has passed on the channels.
    let mut cached_files = Vec::new();
    let Received {
        image,
        built,
        mail,
        locks,
    } = match receive_image(
        &mut conn,
        (offer, &node),
        device,
        &control,
        &mut cached_files,
        forked,
        replied_at,
    ) {
        Ok(received) => received,
        Err(error) => {
            let why = match is_gone(&error) {
                true => "it was killed, possibly for lack of memory".to_owned(),
                false => process_limit::explain(&error),
            };
            let why = format!("cannot restore the process on the target node: {why}");
            write_frame(&mut conn, &BuildResult::Failed(why))?;
            return Err(error);
        }
    };
    if !built.late.is_empty() {
        Memory::expect_post_copy(&conn, sender, offer.home)?;
    }
    let (task, origin) = create_task(&mut conn, control, (offer, &node), image, built, sigchld)?;
    drop(cached_files);
    let mut guest = Guest::assemble(task, ipc, origin);
    let task = &mut guest.task;
    if let Err(error) = guest
        .ipc
        .mailboxes()
        .restore(task, &mail)
        .and_then(|()| take_ownership(task, sender != offer.home))
    {
        guest.cpu.report_end(task);
        write_frame(&mut conn, &Started::No(error.to_string()))?;
        return Err(error);
    }
    // The process is ours even if the sender is gone.
    let _ = write_frame(&mut conn, &Started::Yes);
    let started = guest.mm.start_paging(task, conn, sender);
    started
        .and_then(|()| guest.fs.procfs().join_duplicates(&mut guest.task.first()))
        .and_then(|()| guest.protect_arrival(locks))
        .and_then(|()| guest.task.first().adapt_to_cpu())
        .and_then(|()| start_threads(&mut guest.task, StartAt::Snapshot))
        .inspect_err(|_| guest.cpu.report_end(&guest.task))?;
    Ok(guest)
}

pub(super) fn refuse<T>(conn: &mut TcpStream, why: String) -> io::Result<T> {
    write_frame(conn, &Verdict::Refuse(why.clone()))?;
    Err(io::Error::other(why))
}

fn create_task(
    conn: &mut TcpStream,
    mut control: Arc<Mutex<Control>>,
    (offer, node): (&Offer, &Welcome),
    mut image: Meta,
    built: Built,
    sigchld: SignalFd,
) -> io::Result<(Task, StartFrom<'static>)> {
    // Wait if the monotonic clock would otherwise go backwards.
    std::thread::sleep(image.arrived(Moment::now(built.ahead.0)));
    let (deputies, _) =
        target::take_deputies(conn, &mut control, node.port, &image.program.threads)?;
    let tids = std::iter::once(built.pid).chain(built.others).map(Pid);
    let threads = image.program.threads.iter().zip(tids).zip(deputies);
    let threads = threads
        .map(|((image, tid), deputy)| Thread::new(image, tid, deputy))
        .collect();
    image.journey.nmigs += 1;
    let elf = built
        .has_own_vdso
        .then(|| seed::program(image.program.stub))
        .transpose()?;
    let host = Arc::new(
        Host::new((built.listener, sigchld), node, built.numbers, elf)
            .with_points(takes_points(offer, &image)),
    );
    let task = Task::new(
        host,
        Arc::new(Inbox::new()?),
        control,
        image,
        threads,
        built.ahead,
    )?;
    task.control()
        .set_guest(task.pid(), node.address, task.image().journey.nmigs);
    let paging = Paging {
        files: built.missing,
        dirty: built.watch,
        post_copy: built.puller,
        missing: built.late,
    };
    let origin = StartFrom::Migration {
        mm: Box::new(Memory::new(&task, built.files, paging)),
        vdso_offset: built.clock,
        pids_match: built.numbered,
    };
    Ok((task, origin))
}

/// Makes the handover final. Until now, the sender would have resumed the process if this host had
/// died.
fn take_ownership(task: &mut Task, is_onward: bool) -> io::Result<()> {
    fault::point("target.start")?;
    let can_roll_back = task.can_roll_back();
    if !can_roll_back {
        rollback::extend_timeouts(&mut task.first())?;
    }
    // The stubs remember their spare fds, and close them if this host dies first.
    task.first().deputy().settle_all()?;
    if can_roll_back {
        rollback::on_arrival(task)?;
    } else if !task.is_single_threaded() {
        // Some threads must never roll back without the others.
        task.first().deputy().commit()?;
    }
    fault::point(fault::OWNED_POINT)?;
    if is_onward {
        rollback::on_onward_migration(&mut task.first())?;
    }
    // The warden must know this host before the previous one exits, because `SIGSTOP` can delay
    // any reply of a deputy indefinitely.
    task.control().report_running();
    for thread in task.threads_mut() {
        thread.deputy_mut().release_previous_owner()?;
    }
    fault::point(fault::RELEASED_POINT)
}
