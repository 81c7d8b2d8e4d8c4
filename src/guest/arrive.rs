//! A process arrives: verdict, build, take over the deputy, run. The entry of `mos-host`.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use crate::config::Disabled;
use crate::guest::desk::Desk;
use crate::guest::files::FileMaps;
use crate::guest::filter;
use crate::guest::heard::Heard;
use crate::guest::host;
use crate::guest::inbox::Inbox;
use crate::guest::machine::{Machine, unfit};
use crate::guest::memory::LateMemory;
use crate::guest::memory::Marked;
use crate::guest::process::{Beginning, Ending, Guest};
use crate::guest::thread::Thread;
use crate::image::Moment;
use crate::image::backing::AtHand;
use crate::image::restore::{Built, GuestBuilder};
use crate::image::{FileArea, HomeId, Meta, layout, seed, shelved};
use crate::migrate::outgoing::Stage;
use crate::migrate::rounds::MOST_STAGES;
use crate::migrate::source::FRAME_LIMIT;
use crate::migrate::{fault, limit_silence, target};
use crate::sys::backing::Backing;
use crate::sys::errno::is_gone;
use crate::sys::holes;
use crate::sys::missing::Device;
use crate::sys::procfs::Maps;
use crate::sys::unix::{SIGCHLD, SignalFd};
use crate::sys::{namespace, process};
use crate::wire::client::{Client, Welcome};
use crate::wire::control::ToMosd;
use crate::wire::ctl::DISABLED;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::{Built as BuiltWord, Offer, Started, Verdict};
use crate::wire::unreached;

/// The group that has no rights.
const NOBODY: u32 = 65534;

/// Serves one arriving process to its end. `conn` is the connection on which `offer` came.
/// With the `device`, memory may come when it runs.
pub fn run(
    mut conn: TcpStream,
    offer: Offer,
    mut client: Client,
    device: Option<Device>,
) -> io::Result<Ending> {
    limit_silence(&conn)?;
    // It may end before this is asked.
    let from = conn.peer_addr()?.ip();
    let children = SignalFd::new(&[SIGCHLD])?;
    let welcome = client.register(&ToMosd::Host { home: offer.home })?;
    fault::point("target.verdict")?;
    let unfit = unfit(&welcome.cpu, welcome.address, (&offer.needs, offer.begins));
    if let Some(why) = unfit {
        return refuse(&mut conn, why);
    }
    fault::point("target.ctl")?;
    let desk = match Desk::new(client, offer_home(&offer)) {
        Ok(desk) => Arc::new(Mutex::new(desk)),
        Err(error) => return refuse(&mut conn, unreached::home(&error)),
    };
    let verdict = match device {
        Some(_) => Verdict::AcceptLate {
            files: holes::stay(),
        },
        None => Verdict::Accept,
    };
    write_frame(&mut conn, &verdict)?;
    // mosd finds them by their descriptors, before it gives the channels.
    let mut ready = Vec::new();
    let built = build(&mut conn, &offer, device.as_ref(), &desk, &mut ready);
    let (meta, built, mail) = match built {
        Ok(all) => all,
        Err(error) => {
            let why = match is_gone(&error) {
                true => "it was killed, possibly for lack of memory".to_owned(),
                false => error.to_string(),
            };
            let why = format!("cannot restore the process on the target node: {why}");
            write_frame(&mut conn, &BuiltWord::Failed(why))?;
            return Err(error);
        }
    };
    let mut guest = assemble(&mut conn, desk, &welcome, meta, built, children)?;
    drop(ready);
    let (me, nmigs) = (guest.machine.me, guest.meta.journey.nmigs);
    guest.desk().receives(guest.group, me, nmigs);
    let owned = guest.mail_arrives(&mail).and_then(|()| own(&mut guest));
    if let Err(error) = owned {
        // The process may have ended on its way.
        guest.tell_left();
        write_frame(&mut conn, &Started::No(error.to_string()))?;
        return Err(error);
    }
    // The sender needs no word once the deputy is ours, unless it has more to send; it may be gone.
    let _ = write_frame(&mut conn, &Started::Yes);
    guest.desk().tell_running();
    if let Err(error) = guest.open_window(conn, from).and_then(|()| guest.start()) {
        guest.tell_left();
        return Err(error);
    }
    let machine = Arc::clone(&guest.machine);
    let ended = host::serve(guest);
    machine.wait_for_all();
    ended
}

/// A host of root's mosd is the user's who sent the process: whatever that user makes it do, mosd and other nodes know whom they
/// deal with. The group is nobody's, since groups are not vouched for.
///
/// # Errors
///
/// When the kernel does not allow it.
pub fn become_user(uid: u32) -> io::Result<()> {
    if namespace::is_root() && uid != 0 {
        process::set_user(uid, NOBODY)?;
    }
    Ok(())
}

/// The process runs on where it is.
fn refuse(conn: &mut TcpStream, why: String) -> io::Result<Ending> {
    write_frame(conn, &Verdict::Refuse(why.clone()))?;
    Err(io::Error::other(why))
}

/// Receives the process, stage by stage. `ready` gets the files that this node has of it.
fn build(
    conn: &mut TcpStream,
    offer: &Offer,
    device: Option<&Device>,
    mut desk: &Mutex<Desk>,
    ready: &mut Vec<(FileArea, Backing)>,
) -> io::Result<(Meta, Built, Vec<u8>)> {
    let (mut begun, mut mail) = (None, Vec::new());
    for _ in 0..MOST_STAGES {
        target::await_word(conn, desk)?;
        match read_frame(conn, FRAME_LIMIT)? {
            Stage::Early(meta) => {
                fault::point("target.round")?;
                meta.program.check_sketch()?;
                let builder = continued(begun, (conn, device, ready), offer, &meta, false)?;
                begun = Some((builder, meta));
            }
            Stage::Last(meta) => {
                fault::point("target.meta")?;
                meta.check()?;
                let builder = continued(begun, (conn, device, ready), offer, &meta, true)?;
                let built = builder.finish(|clock| filter::program(&meta, clock))?;
                return Ok((*meta, built, mail));
            }
            Stage::Mail(part) => mail.extend(part),
            Stage::Files(asked) if begun.is_none() && ready.is_empty() => {
                *ready = shelved::take(conn, (asked, offer.home), &mut desk)?;
            }
            Stage::Files(_) => return Err(invalid("mapped files received out of order")),
        }
    }
    Err(invalid("the image has too many parts"))
}

/// Whose process is offered.
fn offer_home(offer: &Offer) -> HomeId {
    HomeId {
        node: offer.home,
        pid: offer.home_pid,
        tree: offer.tree,
        uid: offer.uid,
        gid: offer.gid,
    }
}

/// The guest as one more stage makes it.
fn continued(
    begun: Option<(GuestBuilder, Box<Meta>)>,
    (conn, device, ready): (&mut TcpStream, Option<&Device>, &AtHand),
    offer: &Offer,
    meta: &Meta,
    last: bool,
) -> io::Result<GuestBuilder> {
    if meta.seat.home != offer_home(offer) {
        // What was admitted is the offer.
        return Err(invalid("the image does not match the offered process"));
    }
    let mut builder = match begun {
        Some((mut builder, before)) if layout::continues(&before, meta) => {
            builder.adopt(&meta.program, last, ready)?;
            builder
        }
        other => {
            drop(other);
            fault::point("target.build")?;
            match last {
                true => GuestBuilder::create(meta, Some(conn.as_fd()), device, ready)?,
                false => GuestBuilder::sketch(meta, Some(conn.as_fd()), device, ready)?,
            }
        }
    };
    fault::point("target.pages")?;
    builder.receive(conn)?;
    Ok(builder)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn assemble(
    conn: &mut TcpStream,
    mut desk: Arc<Mutex<Desk>>,
    here: &Welcome,
    mut meta: Meta,
    built: Built,
    children: SignalFd,
) -> io::Result<Guest> {
    // Its sender still has it: better late than back in time.
    std::thread::sleep(meta.arrived(Moment::now(built.ahead.0)));
    let (deputies, _) = target::take_deputies(conn, &mut desk, here.port, &meta.program.threads)?;

    let tids = std::iter::once(built.pid).chain(built.others);
    let threads = meta.program.threads.iter().zip(tids).zip(deputies);
    let arrived = |((image, tid), deputy)| Thread::arrived(image, tid, deputy);
    let threads: Vec<Thread> = threads.map(arrived).collect();
    meta.journey.nmigs += 1;
    // What its programs are followed by begins with that.
    let seed = built.has_own_vdso.then(|| seed::program(meta.program.stub));
    let mut machine = Machine::new((built.listener, children), here, built.numbers);
    machine.seed = seed.transpose()?;
    let (machine, inbox) = (Arc::new(machine), Arc::new(Inbox::new()?));
    for thread in &threads {
        machine.add(thread.tid, &inbox);
    }
    let beginning = Beginning {
        machine,
        inbox,
        desk,
        group: built.pid,
        threads,
        marked: Marked::new(&meta),
        numbered: built.numbered,
        ahead: built.ahead,
        maps: Arc::new(Maps::open(built.pid)?),
        files: FileMaps::new(built.files, &meta.program.areas),
        missing: built.missing,
        written: built.watch,
        heard: Heard::new(built.pid, built.clock),
        meta,
    };
    let mut guest = Guest::new(beginning);
    guest.late = LateMemory::new(built.puller, built.late);
    for fd in &guest.meta.seat.held {
        guest.descriptors.common.insert(*fd);
    }
    guest.looks_arrive();
    Ok(guest)
}

/// Makes the hand-over final.
fn own(guest: &mut Guest) -> io::Result<()> {
    fault::point("target.start")?;
    if guest.threads.len() > 1 {
        // Until now the sender would have gone on, had this host ended.
        guest.threads[0].deputy.settle_all()?;
        if !guest.has_way_back() {
            // A part of the threads must never go back alone: from here on none does.
            guest.threads[0].deputy.commit()?;
        }
    }
    if guest.has_way_back() {
        guest.hears_sooner()?;
    }
    // Final: until now the sender would have gone on, had this host ended.
    let mut threads = guest.threads.iter_mut();
    threads.try_for_each(|thread| thread.deputy.settle())
}

impl Guest {
    /// Lets one that has arrived run.
    pub fn start(&mut self) -> io::Result<()> {
        for t in 0..self.threads.len() {
            self.threads[t].finds_removed()?;
            let thread = &mut self.threads[t];
            if thread.rseq_at_home && thread.deputy.give_up_rseq(thread.rseq)? {
                thread.rseq_at_home = false;
            }
            self.give_time_left(t)?;
            if !self.holds_all_back(t)? {
                self.sync_mask(t)?;
            }
            for info in std::mem::take(&mut self.meta.program.threads[t].pending) {
                let info = Box::new(
                    info.try_into()
                        .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?,
                );
                self.signal_from_home(t, info)?;
            }
            if Disabled::current().is_none() {
                let bits = self.threads[t].deputy.ask_warden(DISABLED, 0, 0)?;
                Disabled(bits.try_into().unwrap_or_default()).apply();
            }
            self.take_queued_signals(t)?;
        }
        fault::point("target.running")?;
        log::debug!(target: "mos::arrivals", "process {} runs here", self.meta.seat.home.pid);
        (0..self.threads.len()).try_for_each(|t| self.go_on(t, 0))
    }
}
