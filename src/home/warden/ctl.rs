//! The hosts of this tree's away processes.

use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpStream};

use crate::home::interface::Settings;
use crate::home::warden::proc::{OwnRequest, Proc};
use crate::home::warden::state::{Ctl, Warden};
use crate::sys::{connections, procfs, tracked, unix};
use crate::wire::control::{Outcome, Place, Target};
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::frame::{FrameBuffer, write_frame};

impl Warden {
    pub fn add_ctl(&mut self, pid: i32, stream: TcpStream) {
        // The warden waits for nobody: a host that does not take what little it is told is given up.
        if let Err(error) = stream.set_nonblocking(true) {
            log::warn!("host of {pid}: {error}");
            return;
        }
        let id = self.number();
        self.ctls.insert(
            id,
            Ctl {
                stream,
                buffer: FrameBuffer::new(1 << 20),
                pid,
            },
        );
    }

    /// Says something to a host; false when it is gone.
    pub fn to_host(&mut self, id: u64, message: &ToHost) -> bool {
        let Some(ctl) = self.ctls.get_mut(&id) else {
            return false;
        };
        let written = write_frame(&mut ctl.stream, message);
        if let Err(error) = &written {
            log::info!("dropped the connection to the host of {}: {error}", ctl.pid);
            self.ctl_ended(id);
        }
        written.is_ok()
    }

    pub fn ctl_readable(&mut self, id: u64) {
        let Some(ctl) = self.ctls.get_mut(&id) else {
            return;
        };
        let mut bytes = [0; 4096];
        let mut open = match ctl.stream.read(&mut bytes) {
            Ok(0) => {
                // Its node would keep a port for each process that has been there.
                connections::end_at_once(&ctl.stream);
                false
            }
            Ok(n) => {
                ctl.buffer.feed(&bytes[..n]);
                true
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
                ) =>
            {
                true
            }
            Err(error) => {
                log::debug!("host of {}: {error}", ctl.pid);
                false
            }
        };
        let mut messages = Vec::new();
        loop {
            match ctl.buffer.next::<FromHost>() {
                Ok(Some(message)) if speaks_of(&message, ctl.pid) => messages.push(message),
                Ok(None) => break,
                Ok(Some(message)) => {
                    log::warn!(
                        "the host of {} sent a message about another process: {message:?}",
                        ctl.pid
                    );
                    open = false;
                    break;
                }
                Err(error) => {
                    log::warn!("host of {}: {error}", ctl.pid);
                    open = false;
                    break;
                }
            }
        }
        for message in messages {
            self.host_says(id, message);
        }
        if !open {
            self.ctl_ended(id);
        }
    }

    fn host_says(&mut self, id: u64, message: FromHost) {
        match message {
            FromHost::Running {
                pid,
                node,
                nmigs,
                halted,
            } => self.runs_away(id, pid, (node, nmigs, halted)),
            FromHost::Left {
                pid,
                cpu_ns,
                threads,
            } => {
                self.used_away(pid, cpu_ns);
                self.has_left(pid, id, threads);
            }
            FromHost::Interrupt { pid } => {
                if self.is_ours(pid) {
                    self.interrupt(id, pid);
                } else {
                    self.to_host(id, &ToHost::Interrupted { pid });
                }
            }
            FromHost::Moved {
                pid,
                id: order,
                outcome,
            } => {
                // Only the order that is under way: an earlier one may have been settled by its mover.
                if self.procs.get(&pid).is_some_and(|proc| {
                    let told = proc.moving.as_ref().and_then(|moving| moving.told);
                    told.is_some_and(|told| told.number == order)
                }) {
                    self.moved_on(pid, id, &outcome);
                    self.host_moved(pid, outcome);
                }
            }
            FromHost::Cpu { pid, ns } => {
                self.used_away(pid, ns);
                self.check_cpu_limit(pid, ns);
            }
            FromHost::Stays { pid, why } => {
                if let Some(proc) = self.procs.get_mut(&pid) {
                    proc.held_away = why.map(|why| (id, why));
                }
            }
            FromHost::View { pid, tid, fd } => {
                let lent = self.lend_view(id, pid, (tid, fd));
                self.to_host(id, &ToHost::View { pid, tid, lent });
            }
            FromHost::SawMore { pid } => {
                if let Some(proc) = self.procs.get_mut(&pid) {
                    proc.saw_more = true;
                }
            }
            FromHost::Returns { pid, why } => {
                self.notes_station(pid);
                if let Some(proc) = self.procs.get_mut(&pid) {
                    proc.saves.left = Some(proc.place);
                    proc.returned(why);
                }
            }
            FromHost::Seen { pid, why, bytes } => self.has_been_seen(pid, &why, bytes),
            FromHost::Note(note) => self.pass_note(note),
            FromHost::Shows { pid, at, page } => self.show(pid, at, &page),
            FromHost::Knows { pid, stream, door } => self.mailbox_knows(pid, (stream, door)),
            FromHost::Mail {
                pid,
                fd,
                turn,
                signal,
            } => self.mail_came(pid, (fd, turn), signal),
        }
    }

    /// Host `ctl` has process `pid`, which is `halted` there as far as it knows.
    fn runs_away(&mut self, ctl: u64, pid: i32, (node, nmigs, halted): (Ipv4Addr, u32, bool)) {
        // A warden that took over learns of away processes by this.
        if self.is_ours(pid) {
            self.know(pid);
        }
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        if nmigs < proc.settings.nmigs {
            // It has moved on since; whoever has it now has told that already.
            return;
        }
        proc.place = Place::Away(node);
        proc.settings.nmigs = nmigs;
        proc.ctl = Some(ctl);
        proc.halted = halted;
        self.set_away(pid, true);
        self.forget_station(pid);
        self.notify_migration(pid);
        self.tell_settings(pid);
        self.order_waits(pid);
        self.see_stop(pid);
        self.has_host(pid);
        self.survives_from_now(pid);
    }

    /// A host has its guest no longer. It may have left again meanwhile, for another one.
    fn has_left(&mut self, pid: i32, ctl: u64, threads: Vec<(i32, u64)>) {
        if self.may_be_elsewhere(pid, ctl) {
            return;
        }
        self.post.looks_soon();
        self.ledger.used_by_threads(pid, threads);
        self.set_away(pid, false);
        let proc = self.procs.get(&pid);
        if proc.is_some_and(|proc| proc.ctl == Some(ctl)) {
            self.at_home(pid);
            self.give_back(pid);
        }
    }

    /// A host has sent its guest on, whose next host may not have said yet that it has it.
    fn moved_on(&mut self, pid: i32, ctl: u64, outcome: &Outcome) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let to = match proc.moving.as_ref().map(|moving| moving.to) {
            Some(Target::Node(node)) if node != self.me => Some(node),
            Some(Target::Hosted) => Some(self.me),
            _ => None,
        };
        if let (true, Some(node)) = (outcome.is_done(), to)
            && proc.ctl == Some(ctl)
            && proc.place != Place::Away(node)
        {
            proc.place = Place::Away(node);
            proc.ctl = None;
            proc.settings.nmigs += 1;
        }
    }

    /// Whether a process that has left the host of connection `id` may be with another one.
    fn may_be_elsewhere(&self, pid: i32, id: u64) -> bool {
        let other = |proc: &Proc| proc.place != Place::Home && proc.ctl != Some(id);
        self.alive(pid) && (self.procs.get(&pid).is_some_and(other) || self.is_sent_out(pid))
    }

    /// Tells the host of an away process what concerns its moves.
    pub fn tell_settings(&mut self, pid: i32) {
        let Some(proc) = self.procs.get(&pid) else {
            return;
        };
        let settings = &proc.settings;
        let message = ToHost::Settings {
            pid,
            locked: settings.locked,
            needmem: settings.needmem,
            decay: settings.decay,
            cleared: settings.cleared,
            cpujob: settings.cpujob,
        };
        if let Some(ctl) = proc.ctl {
            self.to_host(ctl, &message);
        }
    }

    /// A process runs natively here (again).
    pub fn at_home(&mut self, pid: i32) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        proc.place = Place::Home;
        proc.ctl = None;
        proc.halted = false;
        proc.onlookers.let_go();
        self.post.looks_soon();
        self.start_asked(pid);
    }

    /// A process has moved. Where it has asked for that itself, its call is made again: the signal comes then, as it would interrupt the call.
    pub fn notify_migration(&mut self, pid: i32) {
        let asked = self.procs.get(&pid).and_then(|proc| proc.asked.as_ref());
        if !matches!(
            asked,
            Some(OwnRequest::Moving { .. } | OwnRequest::Done { .. })
        ) {
            self.signal_migration(pid);
        }
    }

    /// The signal that a program wants after each migration (`/proc/self/sigmig`).
    pub fn signal_migration(&mut self, pid: i32) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let Settings { sigmig, nmigs, .. } = proc.settings;
        let due = std::mem::replace(&mut proc.signalled, nmigs) != nmigs;
        if due && sigmig != 0 && unix::kill(pid, sigmig as i32).is_err() {
            log::debug!("{pid} ended before its signal");
        }
    }

    /// A host is gone. Where its process is now was said before, unless it died.
    fn ctl_ended(&mut self, id: u64) {
        let Some(ctl) = self.ctls.remove(&id) else {
            return;
        };
        let here = self
            .procs
            .get(&ctl.pid)
            .is_some_and(|proc| proc.ctl == Some(id));
        if let Some(moving) = self
            .procs
            .get_mut(&ctl.pid)
            .and_then(|proc| proc.moving.as_mut())
            && moving.told.is_some_and(|told| told.ctl == id)
        {
            moving.told = None;
        }
        if here {
            // In a call that waits it does not notice that nobody is left to be answered. A host that has only lost this
            // connection has the call made again.
            self.wake_deputy(ctl.pid);
            if let Some(proc) = self.procs.get_mut(&ctl.pid) {
                proc.ctl = None;
            }
            self.find(ctl.pid);
        }
        self.order_again(ctl.pid);
    }

    /// A process that is away as far as is known, and of which no host speaks, may have rolled back.
    fn find(&mut self, pid: i32) {
        let lost = |proc: &Proc| matches!(proc.place, Place::Away(_)) && proc.ctl.is_none();
        if !self.procs.get(&pid).is_some_and(lost) || self.is_deputy(pid) {
            return;
        }
        self.at_home(pid);
        self.order_again(pid);
    }

    /// Looks at all processes now and then.
    pub fn watch(&mut self) {
        let pids: Vec<i32> = self.procs.keys().copied().collect();
        for pid in pids {
            self.find(pid);
            self.see_stop(pid);
        }
    }

    /// Stop and continue act on both halves: the home half stops by itself, the guest is told. Whoever traces the home half is to have the process itself:
    /// it comes home as soon as he lets it go on.
    pub fn see_stop(&mut self, pid: i32) {
        let at = |proc: &Proc| proc.ctl.filter(|_| matches!(proc.place, Place::Away(_)));
        let Some(ctl) = self.procs.get(&pid).and_then(at) else {
            return;
        };
        let living = procfs::living(pid);
        let tracer = self.other_tracer(living);
        let stopped = procfs::stat(living).is_ok_and(|stat| match stat.state {
            b't' => tracer.is_some(),
            state => state == b'T',
        });
        if let Some(proc) = self.procs.get_mut(&pid)
            && proc.halted != stopped
        {
            proc.halted = stopped;
            let message = match stopped {
                true => ToHost::Stop { pid },
                false => ToHost::Continue { pid },
            };
            self.to_host(ctl, &message);
        }
        if stopped {
            self.refuse_next(pid);
        }
        if let Some(tracer) = tracer.filter(|_| !stopped) {
            self.call_home(pid, &format!("process {tracer} is tracing it"));
        }
    }
}

/// Whether a process is stopped by a signal, here and wherever else a part of it is.
pub fn is_stopped(pid: i32) -> bool {
    procfs::stat(procfs::living(pid)).is_ok_and(|stat| stat.state == b'T')
}

/// Whether a message is of this process; an interruption is of one of its threads, which may just have ended.
fn speaks_of(message: &FromHost, pid: i32) -> bool {
    let named = message.pid();
    let thread = matches!(message, FromHost::Interrupt { .. });
    named == pid || thread && tracked::tgid(named).map_or(true, |of| of == pid)
}
