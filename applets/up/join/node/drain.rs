//! Empties a node: its guests go to other servers where they fit, and the rest are evicted.

use std::io;
use std::time::{Duration, Instant};

use crate::allocations::messages::Cause;
use crate::applets::up::link::Link;
use crate::applets::up::protocol::Request;
use crate::applets::up::verify::client;
use crate::config::Paths;
use crate::sys::{ancestry, process, procfs, socket};
use crate::wire::client::Client;
use crate::wire::control::{Admin, FromMosd, Mode, ToMosd};
use crate::wire::events::Event;

/// What is assumed to be left after a signal. It is the default of Slurm and Kubernetes.
const GRACE: Duration = Duration::from_secs(30);
/// The most that is spent on other servers without a time limit.
const MAX_DISPERSAL: Duration = Duration::from_secs(600);
/// How long mosd may need to learn of a server that has just joined.
const GOSSIP_DELAY: Duration = Duration::from_secs(4);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

enum Phase {
    Open,
    /// With the time at which a guest was last migrating.
    Dispersing(Instant),
    /// mosd replies here when all guests have left.
    Evicting(Client),
    /// A host may still be sending memory after its guest has left.
    Evicted,
}

pub struct Drain {
    cause: Cause,
    began: Instant,
    /// The other half of the time is kept for the guests that have to go home.
    disperse_until: Instant,
    phase: Phase,
}

impl Drain {
    pub fn new(cause: Cause, time_left: Option<Duration>) -> Drain {
        let limits = time_left
            .into_iter()
            .chain((cause == Cause::Signal).then_some(GRACE));
        Drain {
            cause,
            began: Instant::now(),
            disperse_until: Instant::now() + limits.min().map_or(MAX_DISPERSAL, |it| it / 2),
            phase: Phase::Open,
        }
    }

    /// Returns whether the last host has exited. It can be called again after an error.
    /// `alone_at` is when the last orders arrived, if they name no other server.
    pub fn step(
        &mut self,
        paths: &Paths,
        is_empty: bool,
        alone_at: Option<Instant>,
    ) -> io::Result<bool> {
        let now = Instant::now();
        // A server may have joined since earlier orders were sent.
        let has_others = alone_at.is_none_or(|it| it < self.began);
        if let Phase::Open = self.phase {
            let (mode, on) = (Mode::Block, true);
            client(paths)?.ask(&ToMosd::Admin(Admin::Set { mode, on }))?;
            self.phase = Phase::Dispersing(now);
        }
        match &mut self.phase {
            Phase::Dispersing(active)
                if has_others
                    && !is_empty
                    && now < self.disperse_until.min(*active + GOSSIP_DELAY) =>
            {
                let mut mosd = client(paths)?;
                mosd.send_event(&Event::Disperse)?;
                if mosd.answer()? == FromMosd::Lasts(true) {
                    *active = now;
                }
            }
            Phase::Open | Phase::Dispersing(_) => self.evict(paths)?,
            Phase::Evicting(mosd) if socket::wait_readable(mosd, Duration::ZERO)? => {
                match mosd.answer() {
                    Ok(_) => self.phase = Phase::Evicted,
                    // mosd has been restarted.
                    Err(_) => self.evict(paths)?,
                }
            }
            Phase::Evicting(_) | Phase::Evicted => {}
        }
        Ok(matches!(self.phase, Phase::Evicted) && !has_descendant("mos-host"))
    }

    fn evict(&mut self, paths: &Paths) -> io::Result<()> {
        let mut mosd = client(paths)?;
        mosd.send(&ToMosd::Admin(Admin::Evacuate))?;
        self.phase = Phase::Evicting(mosd);
        Ok(())
    }

    /// Lets the link process deliver what the last hosts have sent, such as an exit status.
    pub fn finish(&self, agent: &Link) -> io::Result<Cause> {
        agent.ask(&Request::Stop)?;
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while has_descendant("mos-link") && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(self.cause)
    }
}

fn has_descendant(name: &str) -> bool {
    procfs::processes().into_iter().flatten().any(|pid| {
        procfs::stat(pid).is_ok_and(|it| it.comm == name && !it.is_over())
            && ancestry::lineage(pid).any(|it| it == process::pid())
    })
}
