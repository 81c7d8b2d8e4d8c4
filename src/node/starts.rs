//! Programs that are about to start, and where (`mosrun -b`, `mosbestnode`).

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::questions::Purpose;
use super::state::{Awaits, Beginning, Server, Start, Starts};
use crate::balance::{Bound, Choice, Granted, Process, Site};
use crate::sys::{process, procfs};
use crate::wire::control::{self, Forecast, FromMosd, Frozen, ProcInfo, Starter};

/// How old a process is at most that is taken for a mosrun which has not registered yet.
const STARTING: Duration = Duration::from_secs(3);

/// Other nodes that are looked at, chosen at random.
const LOOK_AT: usize = 64;
/// One that does not answer costs the time of so many who do.
const SILENT: u32 = 8;
/// Programs for which others are asked at once: more would all want the same nodes, and be refused again and again.
const AT_ONCE: usize = 8;
/// An answer that takes longer holds up no other program.
const PROMPT: Duration = Duration::from_millis(50);

impl Starts {
    /// Until when each question holds up others.
    fn holds(&self) -> impl Iterator<Item = Instant> {
        self.waiting
            .values()
            .filter_map(|start| match start.awaits {
                Awaits::Answer(_, asked) => Some(asked + PROMPT),
                _ => None,
            })
    }

    fn in_line(&self) -> impl Iterator<Item = u64> {
        let all = self.waiting.iter();
        all.filter_map(|(id, start)| (start.awaits == Awaits::Turn).then_some(*id))
    }

    /// A client is gone: nobody wants to know.
    pub fn client_gone(&mut self, client: usize) {
        self.waiting.retain(|_, start| start.asker != client);
    }
}

impl Server {
    /// Somebody asks for the best node: a tool, or a warden for a program that is `beginning`.
    pub(super) fn best(
        &mut self,
        asker: usize,
        (memory, bound): (u32, Bound),
        wait: bool,
        starts: Starter,
        beginning: Option<Beginning>,
    ) {
        self.balancing.starts.last += 1;
        let id = self.balancing.starts.last;
        let start = Start {
            asker,
            memory,
            bound,
            wait,
            starts,
            beginning,
            view: Vec::new(),
            questions: 0,
            awaits: Awaits::Turn,
        };
        self.balancing.starts.waiting.insert(id, start);
        self.take_turns(Instant::now());
    }

    /// Begins to place those whose turn it is.
    pub(super) fn take_turns(&mut self, now: Instant) {
        let starts = &mut self.balancing.starts;
        starts.next_turn = None;
        let mut holds: Vec<Instant> = starts.holds().filter(|until| *until > now).collect();
        for id in starts.in_line().collect::<Vec<u64>>() {
            if holds.len() >= AT_ONCE {
                self.balancing.starts.next_turn = holds.into_iter().min();
                return;
            }
            let view = self.view(LOOK_AT, now);
            if let Some(start) = self.balancing.starts.waiting.get_mut(&id) {
                (start.view, start.questions) = (view, 0);
            }
            self.place_start(id, now);
            let start = self.balancing.starts.waiting.get(&id);
            if start.is_some_and(|start| start.awaits != Awaits::Memory) {
                holds.push(now + PROMPT);
            }
        }
    }

    /// A program of a warden's tree is about to begin, or has just.
    pub(super) fn begins(&mut self, asker: usize, id: u64, (pid, forecast): (i32, Forecast)) {
        let runs = forecast.runs_with.is_some();
        if runs && !(self.balancing.moves && self.policy.modes.may_leave().0) {
            let node = self.config.address;
            return self.send(asker, &FromMosd::StartsAt { id, node }, None);
        }
        self.balancing.is_to_be_placed(asker, pid);
        let bound = Bound {
            needs: self.processors.own(),
            begins: !runs,
        };

        let beginning = Some(Beginning { id, pid, forecast });
        self.best(asker, (0, bound), false, Starter::Asker, beginning);
    }

    fn tell_best(&mut self, start: &Start, node: Option<Ipv4Addr>) {
        let Some(Beginning { id, pid, .. }) = start.beginning else {
            let info = node.map(|node| self.node_info(node));
            return self.send(start.asker, &FromMosd::Node(info), None);
        };
        let me = self.config.address;
        let node = node.unwrap_or(me);
        log::debug!(
            "program {pid} begins at {node}, after {} questions; here run {:.2}, by reports {}",
            start.questions,
            self.own_place().running,
            reported(&start.view)
        );
        let begun = &mut self.balancing.begun;
        if node == me {
            begun.away.remove(&pid);
            begun.own.insert(pid, (start.asker, Instant::now()));
        } else {
            begun.away.insert(pid, node);
        }
        self.send(start.asker, &FromMosd::StartsAt { id, node }, None);
    }

    fn place_start(&mut self, id: u64, now: Instant) {
        self.balancing.see_ends();
        let (here, time) = (self.own_place(), self.balancing.time(now));
        let Some(start) = self.balancing.starts.waiting.get_mut(&id) else {
            return;
        };
        let process = program(self.config.address, start, here.speed);
        if start.starts == Starter::Nobody {
            let best = self
                .balancing
                .balancer
                .best_for(&here, &process, &start.view);
            if best.is_some() || !start.wait {
                return self.start_at(id, best);
            }
            start.awaits = Awaits::Memory;
            return;
        }
        let choice = self.balancing.balancer.place(
            id,
            &here,
            &process,
            (&start.view, start.questions),
            time,
        );
        match choice {
            Choice::Ask(asking) => {
                start.awaits = Awaits::Answer(asking.to, now);
                start.questions += 1;
                self.ask_node(&asking, now);
            }
            Choice::Here => self.start_at(id, Some(self.config.address)),
            Choice::Nowhere if start.wait => start.awaits = Awaits::Memory,
            Choice::Nowhere => self.start_at(id, None),
        }
    }

    fn start_at(&mut self, id: u64, node: Option<Ipv4Addr>) {
        if let Some(start) = self.balancing.starts.waiting.remove(&id) {
            self.tell_best(&start, node);
        }
    }

    pub(super) fn start_answered(&mut self, id: u64, granted: &Granted, now: Instant) {
        match granted.yes {
            true => self.start_at(id, Some(granted.to)),
            false => self.place_start(id, now),
        }
        self.take_turns(now);
    }

    pub(super) fn start_unanswered(&mut self, id: u64, now: Instant) {
        if let Some(start) = self.balancing.starts.waiting.get_mut(&id)
            && let Awaits::Answer(silent, _) = start.awaits
        {
            start.view.retain(|place| place.node != silent);
            start.questions += SILENT;
            self.place_start(id, now);
        }
    }

    /// For a list of this node's processes (`local`): programs that are not told yet where to start.
    pub(super) fn starting(&self, purpose: &Purpose, local: bool) -> Vec<ProcInfo> {
        let wanted = local && *purpose == Purpose::List;
        let waiting = self.balancing.starts.waiting.values();
        let programs = waiting.filter(|start| wanted && start.is_mosrun());
        let info = |start: &Start| {
            let peer = self.clients.get(&start.asker)?.peer;
            let lacks = || format!("no node has {} MB of free memory", start.memory);
            Some(ProcInfo {
                pid: peer.pid,
                uid: peer.uid,
                place: control::Place::Starting,
                from: None,
                origpid: None,
                frozen: Frozen::No,
                nmigs: 0,
                stays: (start.awaits == Awaits::Memory).then(lacks),
                locked: false,
                cpu_away_ns: 0,
                returns: None,
                expected: None,
                unsaved: None,
            })
        };
        programs.filter_map(info).collect()
    }

    /// Those that wait for memory look again.
    pub(super) fn starts_again(&mut self, now: Instant) {
        for start in self.balancing.starts.waiting.values_mut() {
            if start.awaits == Awaits::Memory {
                start.awaits = Awaits::Turn;
            }
        }
        self.take_turns(now);
    }
}

impl Start {
    /// The asker is a mosrun that waits. (A warden's list has the processes of its tree.)
    fn is_mosrun(&self) -> bool {
        self.starts == Starter::Asker && self.beginning.is_none()
    }
}

/// How many run at each of these nodes, in words.
fn reported(view: &[Site]) -> String {
    let running = |place: &Site| format!("{} {:.2}", place.node, place.running);
    let all: Vec<String> = view.iter().map(running).collect();
    all.join(", ")
}

/// A program of which little is known yet; `speed` is that of its home.
fn program(home: Ipv4Addr, start: &Start, speed: f64) -> Process {
    let forecast = start.beginning.map(|beginning| beginning.forecast);
    let work = forecast.map(|it| f64::from(it.milliseconds.max(1)) / 1000.0 * speed);
    let forecast = forecast.unwrap_or_default();
    let rate = |sum: u32| work.map_or(0.0, |work| f64::from(sum) / work);
    Process {
        id: 0,
        home,
        cluster: 0,
        used: 0.0,
        demand: 1.0,
        memory: f64::from(forecast.runs_with.unwrap_or(0)) / 1000.0,
        needs: f64::from(start.memory),
        calls: rate(forecast.calls),
        call_mb: rate(forecast.kilobytes) / 1000.0,
        stayed: 0.0,
        movable: true,
        bound: Some(start.bound),
        work,
    }
}

/// Until when this process may still be a mosrun that has not registered: a shell that has it in its background gives orders at once.
pub(super) fn starting(pid: i32, now: Instant) -> Option<Instant> {
    const TICKS_PER_SECOND: u64 = 100;
    let stat = procfs::stat(pid).ok()?;
    let born = Duration::from_millis(stat.start_time * 1000 / TICKS_PER_SECOND);
    let age = Duration::from_nanos(process::boottime_ns().max(0) as u64).saturating_sub(born);
    let left = STARTING.checked_sub(age)?;
    (!stat.is_over() && !stat.exiting).then(|| now + left)
}
