//! A move of the guest that begins while it runs on: a thread sends its memory, round by round, and the host goes on serving it.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::desk::STOPPED;
use crate::guest::files::FileMaps;
use crate::guest::journey::{Live, Order};
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::guest::thread::{self, Phase};
use crate::image::Moment;
use crate::image::copier::watched;
use crate::image::gadget::ours;
use crate::image::{Area, Logbook, Meta, Program, Thread, areas};
use crate::migrate::outgoing::worthwhile;
use crate::sys::poll::Source;
use crate::sys::writes::WriteWatch;
use crate::sys::{abi, procfs};
use crate::syscall::Resume;
use crate::wire::channel::BIG_AREAS;
use crate::wire::control::{Outcome, Target};
use crate::wire::refusal::Refusal;

/// How long threads are given to stop for a moment. One that takes longer waits in the kernel or for a processor, and makes no further call.
const TO_STOP: Duration = Duration::from_millis(5);
const A_MOMENT: Duration = Duration::from_micros(20);

impl Guest {
    /// Begins a move while the guest runs on, if that is worth while. False: it is to be stopped at once.
    pub fn begin_live(&mut self, order: Order) -> io::Result<bool> {
        let guest = self.guest();
        let to_home = self.comes_home(order.to);
        let can = lock(&self.outgoing).is_watched()
            && !(to_home && (self.home_is_in_use() || self.is_stuck_aside()));
        if !can || !worthwhile(guest).unwrap_or(false) {
            return Ok(false);
        }
        match self.try_begin(order, guest) {
            Ok(live) => self.journey.runs_on(live),
            Err(why) => self.report(&order, Outcome::Stayed(why)),
        }
        Ok(true)
    }

    /// Whether the deputies use the program's own memory at home, which would be written meanwhile: for a call that began there, or
    /// because there is not room for all behind the stubs.
    pub fn home_is_in_use(&self) -> bool {
        let began_there = |thread: &thread::Thread| match thread.phase() {
            Phase::InCall(call) => call.forward.request.nr == abi::SYS_RESTART_SYSCALL,
            _ => matches!(thread.resume, Resume::RestartBlock { .. }),
        };
        self.threads.len() as u64 > BIG_AREAS || self.threads.iter().any(began_there)
    }

    /// Whether the guest's memory is on its way home while it runs.
    pub fn comes_home_live(&self) -> bool {
        let home = |live: &Live| self.comes_home(live.order.to);
        self.journey.live().is_some_and(home)
    }

    fn try_begin(&mut self, order: Order, guest: i32) -> Result<Live, Refusal> {
        let (conn, distant, takes) = self.connect(order.to)?;
        let late = self.late_at(takes);
        let to_home = self.comes_home(order.to);
        let mut theirs = conn.try_clone()?;
        let outgoing = Arc::clone(&self.outgoing);
        let (meta, files, ahead) = (self.meta.clone(), self.files.clone(), self.ahead.0);
        let (end, till_then) = UnixStream::pair()?;
        let thread = std::thread::Builder::new().name("live".to_owned());
        let thread = thread.spawn(move || {
            let mut outgoing = lock(&outgoing);
            outgoing.begin(guest, to_home);
            let told = outgoing.set_distant(&theirs, distant);
            outgoing.set_fetches(takes.files);
            outgoing.set_late(late);
            let sketch = || {
                let sent = Moment::now(ahead);
                let mut sketch = sketch(guest, &meta, &files)?;
                sketch.program.sent = sent;
                Ok(sketch)
            };
            // Only the host can stop the guest. It says nothing when it has given the move up.
            let widen = |_: &WriteWatch| {
                let asked = (&till_then).write_all(&[0]);
                let _ = asked.and_then(|()| (&till_then).read_exact(&mut [0]));
            };
            let rounds = |()| outgoing.rounds(&mut theirs, sketch, widen);
            let sent = told.map_err(Refusal::from).and_then(rounds);
            drop((outgoing, till_then));
            sent
        })?;
        let source = Source::new(&end);
        Ok(Live {
            order,
            conn,
            thread,
            end,
            source,
        })
    }

    /// The thread that sends memory asks for more to be watched, or has ended.
    pub fn hear_live(&mut self) -> io::Result<()> {
        let asks = |live: &Live| (&live.end).read_exact(&mut [0]).is_ok();
        if self.journey.is_leaving() || !self.journey.live().is_some_and(asks) {
            return self.live_over();
        }
        if let Err(error) = self.widen_watch() {
            log::debug!(
                "process {} has memory that is not watched: {error}",
                self.home_pid()
            );
        }
        let answer = |live: &Live| (&live.end).write_all(&[0]);
        self.journey.live().map_or(Ok(()), answer)
    }

    /// Watches new areas while no thread runs. Each goes on when the loop sees its stop.
    fn widen_watch(&mut self) -> io::Result<()> {
        let mut running = Vec::new();
        for t in 0..self.threads.len() {
            if matches!(self.threads[t].phase(), Phase::Running) {
                self.interrupt(t)?;
                running.push(self.threads[t].tid);
            }
        }
        let until = Instant::now() + TO_STOP;
        for tid in running {
            while procfs::stat(tid)?.state != b't' && Instant::now() < until {
                std::thread::sleep(A_MOMENT);
            }
        }
        let areas = own_areas(self.guest(), &self.meta)?;
        let widen = |watch| watched::widen(watch, self.guest(), &areas);
        self.written.as_deref().map_or(Ok(()), widen)
    }

    /// The memory has been sent, as far as it can be of a guest that runs: it stops now. Or it stays.
    fn live_over(&mut self) -> io::Result<()> {
        let Some(live) = self.journey.take_live() else {
            return Ok(());
        };
        match live.sent() {
            Ok((order, _)) if self.is_halted() => {
                self.report(&order, Outcome::Stayed(Refusal::lasting(STOPPED)));
            }
            Ok((order, conn)) => {
                self.journey.stops_for(order, conn);
                return self.stop_all(None);
            }
            Err((order, why)) => {
                if order.to == Target::Home {
                    self.home_copy.give_up();
                }
                self.report(&order, Outcome::Stayed(why));
            }
        }
        Ok(())
    }
}

/// The areas that the guest's program has now.
fn own_areas(guest: i32, came: &Meta) -> io::Result<Vec<Area>> {
    let ours = ours(came.program.stub);
    let mut areas = areas::ascending(areas::of_guest(guest, &came.program.areas)?);
    areas.retain(|area| !ours.contains(&area.start));
    Ok(areas)
}

/// The image of the guest that runs on.
fn sketch(guest: i32, came: &Meta, files: &FileMaps) -> Result<Meta, Refusal> {
    let mut areas = own_areas(guest, came)?;
    files.label_known(&mut areas);
    let first = Thread {
        tid: came.program.threads[0].tid,
        ..Thread::default()
    };
    Ok(Meta {
        program: Program {
            threads: vec![first],
            areas,
            ..came.program.clone()
        },
        seat: came.seat.clone(),
        journey: Logbook {
            home_has: None,
            ..came.journey.clone()
        },
    })
}
