//! What mosd says, and the movers that carry out the moves which touch home.

use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::home::mover::{FromMover, Job, OutJob, stubs};
use crate::home::warden::crowd::next_look;
use crate::home::warden::proc::{Moving, OwnRequest};
use crate::home::warden::state::{Mover, Warden};
use crate::sys::looks::Looking;
use crate::sys::{spawn, tracked};
use crate::wire::control::{FromMosd, ON_ITS_WAY, Outcome, Place, ToMosd};
use crate::wire::frame::FrameBuffer;
use crate::wire::refusal::Refusal;

impl Warden {
    pub fn mosd_readable(&mut self) {
        loop {
            let Some(client) = &mut self.client else {
                return;
            };
            match client.try_recv() {
                Ok(Some((message, fd))) => self.mosd_says(message, fd),
                Ok(None) => return,
                Err(error) => {
                    log::info!("lost the connection to mosd: {error}");
                    self.client = None;
                    return;
                }
            }
        }
    }

    pub fn to_mosd(&mut self, message: &ToMosd) {
        // When mosd is gone nobody waits for this any more; the loop connects again.
        if let Some(client) = &mut self.client
            && client.send(message).is_err()
        {
            self.client = None;
        }
    }

    fn mosd_says(&mut self, message: FromMosd, fd: Option<OwnedFd>) {
        match (message, fd) {
            (FromMosd::ListYours { id }, _) => {
                let procs = self.infos();
                self.to_mosd(&ToMosd::Mine { id, procs });
            }
            (
                FromMosd::Move {
                    id,
                    pid,
                    to,
                    patient,
                },
                _,
            ) => {
                let pid = self.meant(pid);
                self.is_ordered_to(pid, to);
                let moving = Moving::new(Some(id), self.with_host(pid, to));
                self.order(pid, Moving { patient, ..moving });
            }
            (FromMosd::Shake { nodes }, _) => self.shake(nodes),
            // To mosd, one that says nothing is as it was.
            (FromMosd::Weigh { id }, _) if Instant::now() >= self.weighs_at => {
                let begun = Instant::now();
                let procs = self.weights();
                self.weighs_at = next_look(begun, Duration::ZERO);
                self.to_mosd(&ToMosd::Weights { id, procs });
            }
            (FromMosd::Arrived { opening }, Some(fd)) => self.arrived(&opening, fd),
            (FromMosd::Wanted { file }, _) => self.hear_wanted(file),
            (FromMosd::StartsAt { id, node }, _) => self.starts_at(id, node),
            (FromMosd::Note(note), _) => self.take_note(note),
            _ => {}
        }
    }

    pub fn send_out(&mut self, pid: i32, node: Ipv4Addr, start: Option<bool>) -> io::Result<()> {
        let Some(mut job) = self.out_job(pid, node, start) else {
            return Ok(());
        };
        let place = self.place_for_young(&job);
        job.has_place = place.is_some();
        let out = Some((node, job.nmigs));
        self.set_away(pid, true);
        let parked = self.post.parked.get(&pid);
        let parked = parked.map(|file| file.try_clone()).transpose()?;
        self.start_mover(pid, &Job::Out(job), out, parked.map(OwnedFd::from))?;
        // It has the latest number.
        if let Some(mover) = self.movers.get_mut(&self.next) {
            mover.place = place;
        }
        Ok(())
    }

    /// What a mover must know of a process at home.
    pub fn out_job(&self, pid: i32, node: Ipv4Addr, start: Option<bool>) -> Option<OutJob> {
        let proc = self.procs.get(&pid)?;
        Some(OutJob {
            pid,
            node,
            tree: self.tree,
            nmigs: proc.settings.nmigs,
            cpu_away_ns: self.ledger.own(pid),
            threads_away: self.ledger.threads(pid),
            unsupported: proc.settings.unsupported,
            filters: self.filters,
            start,
            executes: proc.asked.as_ref().is_some_and(OwnRequest::is_execution),
            executor: proc.asked.as_ref().and_then(OwnRequest::executor),
            portable: self.portable.filter(|_| pid == self.root),
            saw_more: proc.saw_more,
            survives: proc.settings.survives,
            private: self.private.is_some(),
            plugs: self.mail_of(pid),
            parked: self.post.parked.contains_key(&pid),
            is_young: proc.moving.as_ref().is_some_and(|moving| moving.is_young),
            has_place: false,
        })
    }

    pub fn coming_home(&mut self, pid: i32, fd: OwnedFd) {
        if !self.alive(pid) {
            return;
        }
        if self.is_held(pid) {
            // Its host has given up another move home, whose mover may still be writing.
            self.returning.push((pid, fd));
            return;
        }
        let job = Job::Back {
            pid,
            tree: self.tree,
        };
        if let Err(error) = self.start_mover(pid, &job, None, Some(fd)) {
            log::warn!("process {pid} cannot migrate home: {error}");
        }
    }

    pub fn start_mover(
        &mut self,
        pid: i32,
        job: &Job,
        out: Option<(Ipv4Addr, u32)>,
        connection: Option<OwnedFd>,
    ) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let text = ron::to_string(job).map_err(io::Error::other)?;
        let mut fds = vec![OwnedFd::from(theirs)];
        fds.extend(connection);
        let _looking = Looking::begin();
        let child = spawn::same_binary("mos-mover", &[&text], fds)?;
        // Such a one never has the process, and has nothing to say of it.
        let done = matches!(job, Job::Follow { .. });
        let id = self.number();
        self.movers.insert(
            id,
            Mover {
                stream: ours,
                buffer: FrameBuffer::new(1 << 16),
                child,
                _looking,
                pid,
                others: match job {
                    Job::SaveTree(.., others) => others.iter().map(|other| other.pid).collect(),
                    _ => Vec::new(),
                },
                out,
                freezes: matches!(
                    job,
                    Job::Freeze(..) | Job::Thaw { .. } | Job::Save(..) | Job::SaveTree(..)
                ),
                done,
                brought: done,
                leases: Vec::new(),
                place: None,
            },
        );
        Ok(())
    }

    pub fn mover_readable(&mut self, id: u64) {
        let Some(mover) = self.movers.get_mut(&id) else {
            return;
        };
        let pid = mover.pid;
        let mut bytes = [0; 4096];
        let mut open = match mover.stream.read(&mut bytes) {
            Ok(0) => false,
            Ok(n) => {
                mover.buffer.feed(&bytes[..n]);
                true
            }
            Err(error) => matches!(
                error.kind(),
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
            ),
        };
        let mut messages = Vec::new();
        loop {
            match mover.buffer.next::<FromMover>() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => {
                    log::warn!("mover of {pid}: {error}");
                    open = false;
                    break;
                }
            }
        }
        for message in messages {
            match message {
                FromMover::Attached => {
                    let waits = self.may_start(pid, Ok(()));
                    if !waits && stubs::is_deputy(pid).unwrap_or(false) {
                        // Its program has begun elsewhere without it.
                        self.executes_not(pid);
                    }
                }
                FromMover::Views(views) => self.lend(id, &views),
                FromMover::Key => self.tell_key(id),
                FromMover::Seized(pid) => self.seized(pid),
                FromMover::RunsOn(pid) => self.runs_on(pid),
                FromMover::Home {
                    cpu_ns,
                    threads,
                    nmigs,
                } => {
                    self.used_away(pid, cpu_ns);
                    self.ledger.used_by_threads(pid, threads);
                    self.comes_home(pid, nmigs);
                }
                FromMover::Becomes { pid, settings } => self.becomes(id, pid, settings),
                FromMover::Attends { pid, first } => self.attends(pid, first),
                FromMover::Result(outcome) => {
                    self.mover_result(id, outcome);
                    self.let_return(pid);
                }
            }
        }
        if !open {
            self.mover_ended(id);
        }
    }

    fn mover_result(&mut self, id: u64, outcome: Outcome) {
        let Some(mover) = self.movers.get_mut(&id) else {
            return;
        };
        mover.done = true;
        mover.brought = outcome.is_done();
        if mover.freezes {
            let pid = mover.pid;
            return self.froze(pid, outcome);
        }
        let (pid, out) = (mover.pid, mover.out.take());
        match (out, &outcome) {
            (Some(_), done) if done.is_done() => self.hand_on(id),
            (None, done) if done.is_done() => self.give_back(pid),
            _ => {}
        }
        if let Some((node, nmigs)) = out {
            if outcome.is_done() {
                self.departed(pid, node, nmigs);
            }
            return self.moved(pid, outcome);
        }
        if !outcome.is_done() {
            return self.order_again(pid);
        }
        let me = self.me;
        self.at_home(pid);
        // An order to come home is answered by the host, or here if the host is gone before it can. Another order is still to be
        // obeyed: the process came home by itself, for a call that can be made here only.
        let moving = self.procs.get(&pid).and_then(|proc| proc.moving.as_ref());
        if moving.is_some_and(|moving| moving.goes_home(me)) {
            self.moved(pid, outcome);
        } else {
            self.order_again(pid);
        }
    }

    /// How far a process has come that is on its way, if that takes long.
    pub fn progress(&self, pid: i32) -> Option<String> {
        const LONG: u64 = 10_000_000;
        let mover = self
            .movers
            .values()
            .find(|mover| mover.pid == pid && !mover.done)?;
        let (received, sent) = tracked::carried(mover.child.id() as i32).ok()?;
        let bytes = if mover.out.is_some() { sent } else { received };
        (bytes >= LONG).then(|| format!("{ON_ITS_WAY}, {} MB so far", bytes / 1_000_000))
    }

    /// The mover of a process has ended, or is done: who waits for that begins.
    pub fn let_return(&mut self, pid: i32) {
        while !self.is_held(pid)
            && let Some(at) = self.returning.iter().position(|waits| waits.0 == pid)
        {
            let (_, fd) = self.returning.remove(at);
            self.coming_home(pid, fd);
        }
        self.start_asked(pid);
        self.let_depart();
    }

    /// A deputy whose mover has ended without getting it home may wait in a call, which that has it make or that its host did, which may
    /// be gone as well; and does not notice.
    pub fn wake_deputy(&mut self, pid: i32) {
        if !self.is_held(pid) && stubs::serving(pid).is_ok_and(|base| base.is_some()) {
            self.interrupt(0, pid);
        }
    }

    /// A process has left home. Its host may have said so before; it may even have moved on.
    pub fn departed(&mut self, pid: i32, node: Ipv4Addr, nmigs: u32) {
        if let Some(proc) = self.procs.get_mut(&pid)
            && proc.settings.nmigs == nmigs
        {
            proc.place = Place::Away(node);
            proc.ctl = None;
            proc.settings.nmigs = nmigs + 1;
        }
    }

    /// A mover has all of `pid`, which goes on here right now.
    fn comes_home(&mut self, pid: i32, nmigs: u32) {
        self.set_away(pid, false);
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.settings.nmigs = nmigs;
            self.notify_migration(pid);
        }
    }

    /// A mover ended; if it said nothing before, it was killed.
    pub fn mover_ended(&mut self, id: u64) {
        let killed = |mover: &Mover| mover.out.is_some() && !mover.leases.is_empty();
        if self.movers.get(&id).is_some_and(killed) {
            self.hand_on(id);
        }
        let Some(mut mover) = self.movers.remove(&id) else {
            return;
        };
        self.vacancies.extend(mover.place.take());
        if let Err(error) = mover.child.wait() {
            log::warn!("mover of {}: {error}", mover.pid);
        }
        if mover.freezes && !mover.done {
            self.freezer_killed(mover.pid);
        }
        let proc = self.procs.get(&mover.pid);
        let left = proc.is_some_and(|proc| proc.place != Place::Home);
        if mover.out.is_some() {
            let killed = || Outcome::Stayed(Refusal::passing("mos-mover was killed"));
            self.moved(mover.pid, if left { Outcome::Done } else { killed() });
        }
        self.release_held(mover.pid);
        self.wake_waiter(mover.pid);
        // One that was let alone is at home, whatever its memory says.
        if !mover.brought && (left || !mover.done) {
            self.wake_deputy(mover.pid);
        }
        self.order_again(mover.pid);
        self.let_return(mover.pid);
        if !mover.freezes {
            // It has restarted them.
            mover.others.iter().for_each(|pid| self.order_again(*pid));
        }
    }

    /// A move is over.
    pub fn moved(&mut self, pid: i32, outcome: Outcome) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            if !outcome.is_done() {
                // It has ended, on its way out or before.
                self.set_away(pid, false);
            }
            return;
        };
        let Some(moving) = proc.moving.take() else {
            return;
        };
        proc.stays = match &outcome {
            Outcome::Stayed(why) => Some(why.to_string()),
            _ => None,
        };
        proc.seized = false;
        if !outcome.is_done() {
            proc.survival.stays();
            if proc.place == Place::Home {
                self.set_away(pid, false);
            }
        }
        self.asked_outcome(pid, moving.to, &outcome);
        self.outcome(pid, &moving, outcome);
        self.recall_one(pid);
        self.release_held(pid);
        self.wake_waiter(pid);
        self.order_next(pid);
    }

    pub fn outcome(&mut self, pid: i32, moving: &Moving, outcome: Outcome) {
        self.has_not_come(moving, &outcome);
        self.note_failure(pid, moving, &outcome);
        if let Some(forced) = moving.start {
            self.start_over(pid, moving.to, forced, &outcome);
        }
        if let Some(id) = moving.id {
            self.to_mosd(&ToMosd::Moved { id, outcome });
        }
    }
}
