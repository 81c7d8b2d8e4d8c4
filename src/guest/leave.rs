//! The guest moves on, or home: it is stopped, captured and sent; if that fails it runs on here.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use crate::guest::journey::Order;
use crate::guest::mutex::lock;
use crate::guest::process::{Ending, Guest};
use crate::guest::stop::alive;
use crate::guest::thread::Thread;
use crate::image::Moment;
use crate::image::calls::{Calls, Injected};
use crate::image::commons::{self, Present};
use crate::image::ranges::Range;
use crate::image::{self, Area, Logbook, Meta, Program, Seat, areas, capture, gadget, restore};
use crate::migrate::deputy::{Deputy, Meanwhile};
use crate::migrate::mirror::mirrored_all;
use crate::migrate::outgoing::{Late, send_mail};
use crate::migrate::rounds::PATIENCE_AWAY;
use crate::migrate::source::{self, Rest, Takes};
use crate::migrate::{limit_silence, tracee};
use crate::sys::inject::Injector;
use crate::sys::ptrace::Stopped;
use crate::wire::channel::DATA;
use crate::wire::control::{Figures, Outcome, Target};
use crate::wire::node::{Offer, Opening};
use crate::wire::refusal::Refusal;

/// How soon a guest that has to go home tries again, at first and at last: home may be busy, or its mosd about to be restarted.
const AGAIN: Duration = Duration::from_millis(5);
const AGAIN_AT_LEAST: Duration = Duration::from_secs(1);

impl Guest {
    /// Leaves if every thread is stopped, and no interruption is under way at home, which would meet the program there.
    pub fn leave_if_stopped(&mut self) -> io::Result<()> {
        let ready = |thread: &Thread| thread.stopped && !thread.interrupting && !thread.lends();
        if self.ending.is_none() && self.threads.iter().all(ready) {
            self.leave()
        } else {
            Ok(())
        }
    }

    /// The guest is stopped on its way out of the kernel (or at a fault) and leaves now.
    fn leave(&mut self) -> io::Result<()> {
        let Some((order, _)) = self.journey.order() else {
            return Ok(());
        };
        // Memory must be here before it can be taken from here.
        self.await_memory();
        let mut left = self.try_leave(order.to);
        if order.must {
            // Without home it cannot go on. A guest that has made itself unmovable is given up.
            let mut pause = AGAIN;
            while left.is_err() && self.home_is_there() {
                let threads = self.threads.len();
                if !super::fd_reserve::can_migrate(&mut self.threads[0].deputy, threads)? {
                    // All threads are stopped, so waiting would not free a descriptor.
                    let why = "it cannot return home: too many open files";
                    return match self.journey.is_sent_away {
                        true => self.stay(&order, Refusal::passing(why)),
                        false => Err(io::Error::other(why)),
                    };
                }
                // Others may be on their way home, too, and none would get there if all kept what has come of them.
                self.free_home_now()?;
                self.capture().map_err(io::Error::other)?;
                self.desk.wait(&[], Some(pause))?;
                pause = (pause * 2).min(AGAIN_AT_LEAST);
                left = self.try_leave(order.to);
            }
        }
        match left {
            Ok(figures) => {
                log::info!(
                    "process {} left after {} ms of CPU time",
                    self.home_pid(),
                    self.cpu.nanoseconds() / 1_000_000
                );
                // The warden may already have closed: that it moved is known at home from the receiver too.
                self.report(&order, Outcome::Moved(figures));
                self.journey.left(self.goal(order.to));
                self.ending = Some(Ending::Moved);
                Ok(())
            }
            Err(why) => self.stay(&order, why),
        }
    }

    fn home_is_there(&mut self) -> bool {
        let t = self.any();
        self.threads[t]
            .deputy
            .raw_call(crate::sys::abi::SYS_GETPID, [0; 6])
            .is_ok()
    }

    fn stay(&mut self, order: &Order, why: Refusal) -> io::Result<()> {
        self.journey.stays();
        self.report(order, Outcome::Stayed(why));
        if order.to == Target::Home {
            // Home may have got as far as making the program's own actions its own again.
            let mirrored = mirrored_all(&self.meta.program.actions, self.meta.program.stub);
            let t = self.any();
            self.threads[t].deputy.set_actions(&mirrored)?;
            self.place_looks(t, false)?;
            self.meta.journey.home_marks = None;
            // Nor is what has come there of any use.
            self.home_copy.give_up();
        }
        self.mail_stays(self.any())?;
        for t in 0..self.threads.len() {
            self.stay_thread(t)?;
        }
        self.obey_postponed()
    }

    fn stay_thread(&mut self, t: usize) -> io::Result<()> {
        if !self.holds_all_back(t)? {
            self.sync_mask(t)?;
            self.take_queued_signals(t)?;
            // Some were only taken down for the image.
            self.send_pending(t)?;
        }
        if self.is_halted() {
            Ok(())
        } else {
            self.go_on(t, 0)
        }
    }

    fn try_leave(&mut self, to: Target) -> Result<Figures, Refusal> {
        let (node, to_home) = (self.goal(to), self.comes_home(to));
        let mut conn = match self.journey.take_sent() {
            Some(conn) => conn,
            None => {
                let (conn, distant, takes) = self.connect(to)?;
                let late = self.late_at(takes);
                let guest = self.guest();
                let mut outgoing = lock(&self.outgoing);
                outgoing.begin(guest, to_home);
                outgoing.set_distant(&conn, distant)?;
                outgoing.set_fetches(takes.files);
                outgoing.set_late(late);
                drop(outgoing);
                conn
            }
        };
        // Whoever receives the process finds home as it was.
        self.put_back(self.any())?;
        self.end_all_shortcuts(self.any())?;
        self.tell_legacies(self.any())?;
        self.report_system_time(self.any())?;
        self.save_position(self.any())?;
        self.place_looks(self.any(), to_home)?;
        self.give_back_private(self.any())?;
        let mail = match to_home {
            true => {
                self.settle_mail()?;
                self.park_mail(self.any(), false)?;
                Vec::new()
            }
            false => self.mail_leaves(),
        };
        let mut meta = self.capture()?;
        meta.program.fit_frames(self.guest(), !to_home)?;
        match to_home {
            true => meta.program.cut_state(),
            false => meta.program.fit_state()?,
        }
        // It may have been told to leave since it was connected.
        let lasts = || {
            !self.journey.is_sent_away
                && self.desk().client().is_ok_and(|client| client.node_lasts())
        };
        send_mail(&mail, &mut conn)?;
        let (_, late) = lock(&self.outgoing).last(&mut conn, meta, lasts)?;
        self.give(conn, node, late)
    }

    /// The node that an order means.
    pub fn goal(&self, to: Target) -> Ipv4Addr {
        match to {
            Target::Node(node) => node,
            _ => self.meta.seat.home.node,
        }
    }

    /// Whether that means that it runs without a host. One that has to do with messages can have one at its home, too.
    pub fn comes_home(&self, to: Target) -> bool {
        let hosted = matches!(to, Target::Node(_)) && !self.post.is_empty();
        self.goal(to) == self.meta.seat.home.node && !hosted
    }

    /// When memory comes late at a node that `takes` such.
    pub fn late_at(&self, takes: Takes) -> Late {
        Late::beyond(PATIENCE_AWAY).only_if(takes.late && !self.journey.is_sent_away)
    }

    /// A connection to a node that takes the guest, whether that is distant, and what may come late there.
    pub fn connect(&mut self, to: Target) -> Result<(TcpStream, bool, Takes), Refusal> {
        let (node, to_home) = (self.goal(to), self.comes_home(to));
        if to_home {
            // Pre-copy writes to the memory at home.
            self.put_back(self.idle().unwrap_or(self.any()))?;
        }
        let home = self.meta.seat.home.node;
        let connected = match self.desk().client()? {
            client if to_home => client.connect_to_return(node),
            client => client.connect_to_send(node, home),
        };
        let (mut conn, distant) = connected?;
        limit_silence(&conn)?;
        let takes = source::offer(&mut conn, &self.opening(to_home)?)?;
        // From now on the memory at home is written: there is no way back to the state at departure. If all threads are in calls,
        // there was none before.
        if to_home && let Some(t) = self.idle() {
            self.has_no_way_back(t, Some("it was migrating home"))?;
            self.take_queued_signals(t)?;
        }
        Ok((conn, distant, takes))
    }

    fn opening(&self, to_home: bool) -> io::Result<Opening> {
        let offer = Offer {
            home: self.meta.seat.home.node,
            home_pid: self.meta.seat.home.pid,
            tree: self.meta.seat.home.tree,
            uid: self.meta.seat.home.uid,
            gid: self.meta.seat.home.gid,
            bytes: areas::areas(self.guest())?
                .iter()
                .map(|area| area.end - area.start)
                .sum(),
            needs: self.meta.program.needs,
            begins: false,
            nmigs: self.meta.journey.nmigs,
        };
        let (tree, pid) = (offer.tree, offer.home_pid);
        Ok(if !to_home {
            Opening::Migrate(offer)
        } else if self.journey.is_sent_away {
            Opening::Evacuated { tree, pid, offer }
        } else {
            Opening::Return { tree, pid, offer }
        })
    }

    /// The image of the stopped guest. Signals that home delivers from now on wait there.
    fn capture(&mut self) -> Result<Meta, Refusal> {
        self.give_back_window(self.any())?;
        for thread in &mut self.threads {
            thread.deputy.set_mask(!0)?;
            thread.home_mask = !0;
            while let Some(info) = thread.deputy.signals.pop_front() {
                thread.pending.push_back(info);
            }
        }
        let mut areas = areas::of_guest(self.guest(), &self.meta.program.areas)?;
        let ours = gadget::ours(self.meta.program.stub);
        areas.retain(|area| !ours.contains(&area.start));
        let mut brk = 0;
        let mut threads = Vec::with_capacity(self.threads.len());
        for thread in &mut self.threads {
            let (image, inner) = thread.capture(self.meta.program.stub, &areas)?;
            brk = inner.brk;
            threads.push(image);
        }
        let marks = self.marks(&mut areas)?;
        self.files.label(&mut areas)?;
        let common = self.common_memory(&areas)?;
        // To be captured takes time, too.
        for (image, thread) in threads.iter_mut().zip(&self.threads) {
            image.cpu_away_ns = thread.cpu_away();
        }
        Ok(Meta {
            program: Program {
                threads,
                areas,
                marks,
                common,
                locked: self.locked()?,
                mm: crate::image::MmLayout {
                    brk,
                    ..self.meta.program.mm
                },
                sent: Moment::now(self.ahead.0),
                ..self.meta.program.clone()
            },
            seat: Seat {
                looks: self
                    .descriptors
                    .looks()
                    .map(|(fd, look)| look.image(fd))
                    .collect(),
                ..self.meta.seat.clone()
            },
            journey: Logbook {
                cpu_away_ns: self.cpu_away(),
                ..self.meta.journey.clone()
            },
        })
    }

    fn common_memory(&self, areas: &[Area]) -> io::Result<Present> {
        let tid = self.threads[0].tid;
        let injector = Injector::new(Stopped::known(tid), restore::gadget(self.meta.program.stub))?;
        let mut calls = Injected::new(injector, self.meta.program.stub + DATA);
        commons::present(&mut calls, tid, areas)
    }

    fn give(
        &mut self,
        mut conn: TcpStream,
        node: Ipv4Addr,
        late: Vec<Range>,
    ) -> Result<Figures, Refusal> {
        let since = self.journey.order().map(|(_, since)| since);
        let toll = lock(&self.outgoing).toll(since.unwrap_or_else(Instant::now));
        let there = if node == self.meta.seat.home.node {
            node
        } else {
            self.threads[0].deputy.reaches(node)?
        };
        let mut deputies: Vec<&mut Deputy> = self
            .threads
            .iter_mut()
            .map(|thread| &mut thread.deputy)
            .collect();
        let first = self.meta.program.stub;
        let (figures, heard) = source::hand_over(&mut conn, &mut deputies, (there, first), toll)?;
        if !late.is_empty() {
            let distant = lock(&self.outgoing).is_distant();
            self.late.rest = Some(Rest {
                conn,
                ranges: late,
                heard,
                distant,
            });
            return Ok(figures);
        }
        // The receiver has the deputies: this copy must never run again.
        alive(tracee::kill(self.group))?;
        Ok(figures)
    }
}

impl Thread {
    /// The stopped thread's image; and what its calls tell.
    fn capture(
        &mut self,
        stub: u64,
        areas: &[Area],
    ) -> io::Result<(image::Thread, capture::Inner)> {
        let mut captured = capture::thread_state(self.tid, areas)?;
        let resume = self.leaves_futex(stub, &mut captured)?;
        let injector = Injector::new(Stopped::known(self.tid), restore::gadget(stub))?;
        let inner = capture::local_state(&mut Injected::new(injector, stub + DATA))?;
        // Sizes are not compared: the kernel here may know a smaller one only.
        if (captured.rseq.0, captured.rseq.2) != (self.rseq.0, self.rseq.2) {
            // The program has changed its registration here, so the one at home is stale.
            self.deputy.unregister_rseq(self.rseq)?;
            (self.rseq, self.rseq_at_home) = (captured.rseq, false);
        }
        let image = image::Thread {
            tid: self.home_tid,
            stub: self.deputy.base,
            channel_fd: self.deputy.channel_fd,
            rseq: self.rseq,
            rseq_at_home: self.rseq_at_home,
            altstack: inner.altstack,
            clear_tid: self.clear_tid,
            words: self.words.clone(),
            interrupted: self.interrupted_call(&captured)?,
            mask: self.mask,
            pending: self.pending.iter().map(|info| info.to_vec()).collect(),
            resume,
            ..captured
        };
        Ok((image, inner))
    }
}
