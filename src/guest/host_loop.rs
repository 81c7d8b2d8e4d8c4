//! The loop of a host: it waits for what concerns its guest, and has it done. A host of several guests has a thread for each.

use std::io;

use crate::guest::machine::Does;
use crate::guest::process::{Ending, Guest};
use crate::guest::thread::{Phase, Thread};
use crate::guest::wait::OWN;
use crate::migrate::tracee;
use crate::sys::poll::Watch;
use crate::sys::scheduling::Scheduling;

/// What comes by way of the machine.
const COMMON: usize = 3;
/// Nanoseconds. Who has a shorter one goes first.
const LONGEST_SLICE: u64 = 100_000_000;

/// Serves a guest until it is no longer here, and those that begin in its place; what became of the last one.
///
/// # Errors
///
/// When it cannot be served any more.
pub fn serve(mut guest: Guest) -> io::Result<Ending> {
    loop {
        let served = serve_until_end(&mut guest);
        if let Err(error) = guest.close_lanes_for_good() {
            log::warn!("direct socket I/O of process {}: {error}", guest.home_pid());
        }
        if !matches!(served, Ok(Ending::Moved)) {
            guest.tell_left();
        }
        guest.end_orders();
        guest.program_ends();
        let next = match served {
            Ok(Ending::Vacant) => guest.next_in_place(),
            _ => None,
        };
        if let Some(rest) = guest.late.rest.take() {
            let any = guest.guest();
            guest.desk().close();
            rest.send(any);
        }
        match next {
            // It may have ended by itself. The next one waits until it has.
            Some(_) => drop(tracee::kill(guest.group)),
            None => guest.kill_at_leisure(),
        }
        guest.reap();
        guest.machine.leaves(&guest.inbox);
        guest.desk().shortcuts.abandon();
        if let Some(office) = guest.post.office.take() {
            let moved = matches!(served, Ok(Ending::Moved));
            office.close(moved.then_some(guest.journey.went_to()).flatten());
        }
        match next {
            Some(next) => guest = next,
            None => return served,
        }
    }
}

fn serve_until_end(guest: &mut Guest) -> io::Result<Ending> {
    let mut watch = Watch::new()?;
    let (mut sources, mut ready) = (Vec::new(), Vec::new());
    let mut is_calm = false;
    loop {
        if let Some(ending) = guest.ending.take() {
            return Ok(ending);
        }
        ready.clear();
        let mut connections = Vec::new();
        if guest.is_answered_soon() {
            ready.extend([false; COMMON + OWN].into_iter().chain([true]));
        } else {
            sources.clear();
            let runs = |thread: &Thread| matches!(thread.phase(), Phase::Running);
            let does = match guest.threads.iter().any(runs) {
                true => Does::Run,
                false if is_calm => Does::WaitLong,
                false => Does::Wait,
            };
            let (common, patience) = guest.machine.sources(&guest.inbox, does);
            sources.extend(common);
            guest.add_sources(&mut sources);
            let (others, attended) = (sources.len(), guest.attended());
            sources.extend(attended.iter().map(|one| one.source));
            watch.wait(&sources, patience.min(guest.patience()), &mut ready)?;
            let with_news = ready.drain(others..).zip(attended).filter(|(is, _)| *is);
            connections.extend(with_news.map(|(_, one)| one.source));
            guest.add_begun(&mut ready[COMMON + OWN..]);
        }
        is_calm = !ready.contains(&true);
        let (common, own) = ready.split_at(COMMON);
        let (own, channels) = own.split_at(OWN);
        let (channels, links) = channels.split_at(guest.threads.len());
        guest.desk().serve_shortcuts(links.contains(&true));
        guest.hear_deputies(channels)?;
        let stopped = guest
            .machine
            .receive(&guest.inbox, [common[0], common[1], common[2]])?;
        guest.notified()?;
        if stopped {
            guest.tracee_events()?;
        }
        guest.have_memory_back()?;
        guest.serve([own[0], own[1], own[2], own[3]], &connections)?;
    }
}

impl Guest {
    /// Ends its process. To free its memory takes the kernel long, and whoever wakes meanwhile, as its parent does, is not to wait for that.
    pub fn kill_at_leisure(&self) {
        let patient = |is: Scheduling| Scheduling {
            slice: LONGEST_SLICE,
            ..is
        };
        // It may have ended by itself, and older kernels know no slices.
        let _ = Scheduling::of(self.group).and_then(|is| patient(is).give(self.group));
        let _ = tracee::kill(self.group);
    }

    /// Takes the ends of its threads, if this process goes on without it.
    fn reap(&mut self) {
        if !self.machine.is_crowded() {
            return;
        }
        let threads = self.threads.iter().map(|thread| thread.tid);
        let others = threads.chain(self.departed.drain(..));
        let others = others.filter(|tid| *tid != self.group);
        for tid in others.chain([self.group]) {
            while tracee::wait(tid).is_ok_and(|status| !status.is_end()) {}
        }
    }

    /// Children have given back what they were lent.
    fn have_memory_back(&mut self) -> io::Result<()> {
        if self.threads.iter().any(Thread::lends) {
            for child in self.inbox.take_given_back() {
                self.has_memory_back(child)?;
            }
        }
        Ok(())
    }
}
