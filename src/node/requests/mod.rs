//! Requests that wardens and hosts must answer: process listings, and tools' migration requests.
//!
//! mosd keeps no process table, so fork, exec and migration need no bookkeeping here. Every listing has
//! a deadline, and only the owner of a process can answer for it. A restart of mosd closes the
//! requester's connection; a migration that was already relayed continues.

mod handlers;

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::node::clients::ClientId;
use crate::sys::ids::Pid;
use crate::sys::tracked;
use crate::wire::control::{Outcome, ProcInfo, Target};
use crate::wire::hints;
use crate::wire::refusal::Refusal;
pub use handlers::shake;

/// How long wardens and hosts may take to reply to a scan, which is repeated soon.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a tool's listing, which falls back on their previous reply.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for a migration request, which fails if no owner is found.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    List,
    /// mosd's own check of where processes run.
    Scan,
    /// This node's own processes, for monitors.
    Monitor,
    /// Finds the owner of a process in order to migrate it.
    Move {
        pid: Pid,
        to: Target,
        wait: bool,
    },
}

/// A process, and the warden or host that manages it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Owned {
    owner: ClientId,
    info: ProcInfo,
}

/// A process list that is being collected.
pub struct Listing {
    requester: ClientId,
    purpose: Purpose,
    missing: HashSet<ClientId>,
    procs: Vec<Owned>,
    deadline: Instant,
    /// The generation at which it was opened.
    generation: u64,
    /// Only the likely owners of a process were asked.
    is_partial: bool,
}

impl Listing {
    fn add(&mut self, owner: ClientId, procs: Vec<ProcInfo>) {
        let owned = procs.into_iter().map(|info| Owned { owner, info });
        self.procs.extend(owned);
    }

    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    pub fn processes(&self) -> impl Iterator<Item = (ClientId, &ProcInfo)> {
        self.procs.iter().map(|owned| (owned.owner, &owned.info))
    }

    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// The number of owners about which nothing is known.
    fn silent(&self) -> usize {
        self.missing.len()
    }
}

/// The error for a process without an owner.
fn not_found(pid: Pid, all_answered: bool) -> String {
    if tracked::ends(pid.0) {
        format!("process {pid} does not exist")
    } else if all_answered {
        format!("process {pid} was not started by mosrun on this node")
    } else {
        let seconds = MOVE_TIMEOUT.as_secs();
        format!("{pid}: a mos-warden did not respond within {seconds} seconds; try again")
    }
}

/// A migration request whose result `requester` waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Relayed {
    requester: ClientId,
    owner: ClientId,
    pid: Pid,
}

impl Relayed {
    /// The result if the owner disconnects first. A warden exits with its last process.
    fn outcome_without_reply(&self) -> Outcome {
        match tracked::ends(self.pid.0) {
            true => Outcome::Gone,
            false => Outcome::Stayed(Refusal::passing(
                "its mos-warden or mos-host was killed, or is too old for this request",
            )),
        }
    }
}

/// A request for a process whose warden has not registered yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Deferred {
    requester: ClientId,
    purpose: Purpose,
    deadline: Instant,
}

#[derive(Default)]
pub struct Requests {
    last: u64,
    deferred: Vec<Deferred>,
    /// Counts warden registrations.
    generation: u64,
    listings: HashMap<u64, Listing>,
    relayed: HashMap<u64, Relayed>,
    last_reply: HashMap<ClientId, (Instant, Vec<ProcInfo>)>,
}

impl Requests {
    /// Opens a listing that `owners` must reply to, and returns its ID.
    fn open(
        &mut self,
        requester: ClientId,
        purpose: Purpose,
        owners: &[ClientId],
        now: Instant,
    ) -> u64 {
        self.last += 1;
        let missing = owners.iter().copied().collect();
        let wait = match purpose {
            Purpose::List | Purpose::Monitor => LIST_TIMEOUT,
            Purpose::Scan => SCAN_TIMEOUT,
            Purpose::Move { .. } => MOVE_TIMEOUT,
        };
        let listing = Listing {
            requester,
            purpose,
            missing,
            procs: Vec::new(),
            deadline: now + wait,
            generation: self.generation,
            is_partial: false,
        };
        self.listings.insert(self.last, listing);
        self.last
    }

    fn record_reply(&mut self, id: u64, owner: ClientId, procs: Vec<ProcInfo>) {
        let (id, only) = hints::split(id);
        if only.is_none() {
            self.last_reply
                .insert(owner, (Instant::now(), procs.clone()));
        }
        if let Some(listing) = self.listings.get_mut(&id)
            && listing.missing.remove(&owner)
        {
            listing.add(owner, procs);
        }
    }

    /// Removes the listings that are complete, have found their process, or have timed out.
    pub fn finished(&mut self, now: Instant) -> Vec<Listing> {
        let done = |listing: &Listing| {
            let found = match listing.purpose {
                Purpose::List | Purpose::Scan | Purpose::Monitor => false,
                Purpose::Move { pid, .. } => listing.processes().any(|(_, it)| it.pid == pid.0),
            };
            listing.missing.is_empty() || listing.deadline <= now || found
        };
        let finished = self.listings.extract_if(|_, listing| done(listing));
        let mut finished: Vec<Listing> = finished.map(|(_, listing)| listing).collect();
        for listing in &mut finished {
            if matches!(listing.purpose, Purpose::List | Purpose::Monitor) {
                self.fill_from_cache(listing);
            }
        }
        finished
    }

    fn fill_from_cache(&self, listing: &mut Listing) {
        for (owner, (_, procs)) in &self.last_reply {
            if listing.missing.remove(owner) {
                listing.add(*owner, procs.clone());
            }
        }
    }

    /// Defers a request until a warden registers, at most until `deadline`.
    fn defer(&mut self, requester: ClientId, purpose: Purpose, deadline: Instant) {
        self.deferred.push(Deferred {
            requester,
            purpose,
            deadline,
        });
    }

    fn take_deferred(&mut self) -> Vec<Deferred> {
        self.generation += 1;
        std::mem::take(&mut self.deferred)
    }

    /// Whether a warden has registered since the listing was opened.
    fn is_stale(&self, listing: &Listing) -> bool {
        listing.generation != self.generation
    }

    fn overdue(&mut self, now: Instant) -> Vec<Deferred> {
        self.deferred
            .extract_if(.., |it| it.deadline <= now)
            .collect()
    }

    fn track(&mut self, id: u64, requester: ClientId, owner: ClientId, pid: Pid) {
        let request = Relayed {
            requester,
            owner,
            pid,
        };
        self.relayed.insert(id, request);
    }

    fn take_requester(&mut self, id: u64, owner: ClientId) -> Option<ClientId> {
        if self.relayed.get(&id)?.owner != owner {
            return None;
        }
        self.relayed.remove(&id).map(|request| request.requester)
    }

    /// Forgets a client, and returns the requests that it left unanswered.
    fn remove_client(&mut self, client: ClientId) -> Vec<Relayed> {
        self.last_reply.remove(&client);
        self.deferred.retain(|it| it.requester != client);
        self.listings.retain(|_, it| it.requester != client);
        for listing in self.listings.values_mut() {
            listing.missing.remove(&client);
            listing.procs.retain(|owned| owned.owner != client);
        }
        self.relayed.retain(|_, it| it.requester != client);
        let orphans = self.relayed.extract_if(|_, it| it.owner == client);
        orphans.map(|(_, request)| request).collect()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let listings = self.listings.values().map(|listing| listing.deadline);
        let deferred = self.deferred.iter().map(|it| it.deadline);
        listings.chain(deferred).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::control::{Frozen, Place};

    fn info(pid: i32) -> ProcInfo {
        ProcInfo {
            pid,
            uid: 0,
            place: Place::Home,
            from: None,
            origpid: None,
            frozen: Frozen::No,
            nmigs: 0,
            stays: None,
            locked: false,
            cpu_away_ns: 0,
            returns: None,
            expected: None,
            unsaved: None,
        }
    }

    #[test]
    fn a_list_is_whole_when_all_have_answered() {
        let now = Instant::now();
        let mut requests = Requests::default();
        let id = requests.open(ClientId(1), Purpose::List, &[ClientId(2), ClientId(3)], now);
        requests.record_reply(id, ClientId(2), vec![info(10)]);
        requests.record_reply(id, ClientId(2), vec![info(66)]);
        assert!(requests.finished(now).is_empty());
        requests.record_reply(id, ClientId(3), vec![info(11), info(12)]);
        let listing = requests.finished(now).pop().unwrap();
        assert_eq!(
            listing
                .procs
                .iter()
                .map(|owned| owned.info.pid)
                .collect::<Vec<_>>(),
            [10, 11, 12]
        );
    }

    #[test]
    fn a_slow_owner_is_listed_from_its_last_reply() {
        let now = Instant::now();
        let mut requests = Requests::default();
        let id = requests.open(ClientId(1), Purpose::List, &[ClientId(2), ClientId(3)], now);
        requests.record_reply(id, ClientId(2), vec![info(10)]);
        let listing = requests.finished(now + LIST_TIMEOUT).pop().unwrap();
        assert_eq!((listing.procs.len(), listing.silent()), (1, 1));
        requests.open(ClientId(1), Purpose::List, &[ClientId(2), ClientId(3)], now);
        let listing = requests.finished(now + LIST_TIMEOUT).pop().unwrap();
        assert_eq!((listing.procs[0].info.pid, listing.silent()), (10, 1));
        requests.open(ClientId(0), Purpose::Scan, &[ClientId(2)], now);
        let listing = requests.finished(now + SCAN_TIMEOUT).pop().unwrap();
        assert!(listing.procs.is_empty() && !listing.is_complete());
    }

    #[test]
    fn disconnected_clients_are_not_awaited() {
        let now = Instant::now();
        let mut requests = Requests::default();
        requests.open(ClientId(1), Purpose::List, &[ClientId(2), ClientId(3)], now);
        requests.remove_client(ClientId(3));
        assert!(requests.finished(now).is_empty());
        assert_eq!(requests.finished(now + LIST_TIMEOUT).len(), 1);
        requests.open(ClientId(1), Purpose::List, &[ClientId(2)], now);
        requests.remove_client(ClientId(1));
        assert_eq!(requests.next_deadline(), None);
    }

    #[test]
    fn a_search_ends_when_it_has_found() {
        let now = Instant::now();
        let mut requests = Requests::default();
        let id = requests.open(
            ClientId(1),
            Purpose::Move {
                pid: Pid(11),
                to: Target::Home,
                wait: true,
            },
            &[ClientId(2), ClientId(3)],
            now,
        );
        requests.record_reply(id, ClientId(3), vec![info(11)]);
        assert_eq!(requests.finished(now)[0].procs[0].owner, ClientId(3));
    }

    #[test]
    fn an_order_waits_for_a_slow_warden() {
        let now = Instant::now();
        let mut requests = Requests::default();
        let request = Purpose::Move {
            pid: Pid(11),
            to: Target::Home,
            wait: true,
        };
        requests.open(ClientId(1), request, &[ClientId(2)], now);
        assert!(requests.finished(now + LIST_TIMEOUT).is_empty());
        let listing = requests.finished(now + MOVE_TIMEOUT).pop().unwrap();
        assert!(!listing.is_complete());
    }

    #[test]
    fn an_early_order_waits_for_a_warden_or_its_time() {
        let now = Instant::now();
        let mut requests = Requests::default();
        requests.defer(ClientId(1), Purpose::List, now + LIST_TIMEOUT);
        requests.defer(ClientId(2), Purpose::List, now + LIST_TIMEOUT);
        assert!(requests.overdue(now).is_empty());
        assert_eq!(requests.next_deadline(), Some(now + LIST_TIMEOUT));
        requests.remove_client(ClientId(1));
        requests.open(ClientId(2), Purpose::List, &[], now);
        let deferred = requests.take_deferred();
        assert_eq!(deferred.len(), 1);
        assert_eq!(deferred[0].requester, ClientId(2));
        requests.open(ClientId(2), Purpose::List, &[], now);
        // The warden that has registered was not asked in the first listing.
        let listings = requests.finished(now);
        let old = listings.iter().filter(|one| requests.is_stale(one));
        assert_eq!((listings.len(), old.count()), (2, 1));
        assert!(requests.take_deferred().is_empty());
        requests.defer(ClientId(3), Purpose::List, now);
        assert_eq!(requests.overdue(now)[0].requester, ClientId(3));
        assert_eq!(requests.next_deadline(), None);
    }

    #[test]
    fn orders_are_answered_by_their_owner_only() {
        let mut requests = Requests::default();
        let id = 5;
        requests.track(id, ClientId(1), ClientId(2), Pid(7));
        assert_eq!(requests.take_requester(id, ClientId(3)), None);
        assert_eq!(requests.take_requester(id, ClientId(2)), Some(ClientId(1)));
        assert_eq!(requests.take_requester(id, ClientId(2)), None);
        requests.track(id, ClientId(1), ClientId(2), Pid(7));
        let left = requests.remove_client(ClientId(2));
        assert_eq!(
            (left.len(), left[0].requester, left[0].pid),
            (1, ClientId(1), Pid(7))
        );
    }
}
