//! Enforces where processes may run: admits and evicts guests, recalls local processes from forbidden
//! nodes, and replies to administrators once that is done.
//!
//! A guest counts from the start of its host until the host disconnects. Local processes are found by
//! scans, one at a time; only a scan that began after a request can complete it. A restart of mosd
//! loses the waiters and the retained priorities; guests count again when their hosts register.

mod activity;
mod admission;
mod report;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::node::clients::{ClientId, Clients, IfBusy, Message, Role, is_trusted};
use crate::node::cluster::{Cluster, Context};
use crate::node::net::Opener;
use crate::node::requests::Listing;
use crate::sys::ids::Pid;
use crate::sys::{limits, probe};
use crate::wire::control::{FromMosd, Place, Target};
use crate::wire::hints;
use crate::wire::node::{Offer, VERSION};
use crate::wire::release::Release;
use activity::Activity;
pub use admission::Origin;
use admission::{Occupancy, Recent, Rules};
pub use report::{ReportRequest, read_report};

/// The interval between enforcement passes, without and with waiting clients.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// The condition that an administrator's request waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    NoGuests,
    AllHome,
    NoneMisplaced,
    /// Like `NoneMisplaced`, but stopped guests are made to leave.
    Evacuated,
}

struct Waiter {
    client: ClientId,
    goal: Goal,
    /// The number of scans that began before the request.
    since: u64,
    /// The local processes meet the goal.
    local_done: bool,
}

/// The result of the last scan.
#[derive(Default)]
struct Scan {
    local: u32,
    away: u32,
    frozen: u32,
    /// The host and local pid of each guest.
    guests: Vec<(ClientId, Pid)>,
    local_work: bool,
    /// A local process is, or may soon be, on a forbidden node.
    any_misplaced: bool,
    /// A local process is, or may soon be, on another node.
    any_remote: bool,
}

pub struct Policy {
    /// Hosts that have not registered yet, with the homes of their guests.
    arriving: HashMap<Pid, Ipv4Addr>,
    recent: Recent,
    waiters: Vec<Waiter>,
    report_requests: Vec<ReportRequest>,
    next_pass: Instant,
    scans: u64,
    scanning: bool,
    /// The first scan that reflects the last change of the rules.
    first_valid_scan: u64,
    scan: Scan,
    activity: Activity,
}

impl Policy {
    pub fn new() -> Policy {
        Policy {
            arriving: HashMap::new(),
            recent: Recent::default(),
            waiters: Vec::new(),
            report_requests: Vec::new(),
            next_pass: Instant::now(),
            scans: 0,
            scanning: false,
            first_valid_scan: 0,
            scan: Scan::default(),
            activity: Activity::default(),
        }
    }

    pub fn next_deadline(&self) -> Instant {
        self.next_pass
    }

    /// Forces a new scan. Call this when the rules have changed.
    pub fn invalidate(&mut self) {
        self.first_valid_scan = self.scans + 1;
        self.wake();
    }

    fn wake(&mut self) {
        self.next_pass = Instant::now();
    }

    fn is_settled(&self) -> bool {
        self.scans >= self.first_valid_scan && !self.scanning && !self.scan.any_misplaced
    }

    fn has_goal(&self, goal: Goal) -> bool {
        self.waiters.iter().any(|waiter| waiter.goal == goal)
    }

    fn is_awaited(&self) -> bool {
        !self.waiters.is_empty() || !self.report_requests.is_empty()
    }

    pub fn has_frozen(&self) -> bool {
        self.scan.frozen > 0
    }

    pub fn has_processes(&self, clients: &Clients) -> bool {
        clients.owners().next().is_some() || !self.arriving.is_empty()
    }

    pub fn is_blocked(&self, cluster: &Cluster) -> bool {
        cluster.modes().off || cluster.modes().block || self.has_goal(Goal::NoGuests)
    }

    /// Whether all guests are being evicted, or all local processes recalled.
    pub fn is_draining(&self, cluster: &Cluster) -> bool {
        cluster.modes().off || self.has_goal(Goal::NoGuests) || self.has_goal(Goal::AllHome)
    }

    /// All guests in order of arrival, each with its host if that has registered.
    pub fn guests(&self, cx: Context) -> Vec<(Option<ClientId>, Origin)> {
        let hosts = cx.clients.iter().filter_map(|(id, it)| match it.role() {
            Role::Host { home } if it.has_host_credentials() && home != cx.cluster.address() => {
                Some((Some(id), home))
            }
            _ => None,
        });
        let mut hosts: Vec<_> = hosts.collect();
        hosts.sort_unstable();
        hosts.extend(self.arriving.values().map(|home| (None, *home)));
        let classify = |(host, home)| (host, Origin::of(cx.cluster.config(), home));
        hosts.into_iter().map(classify).collect()
    }

    /// Applies an admission function to the current rules and occupancy.
    fn evaluate<T>(&self, cx: Context, function: impl FnOnce(&Rules, Occupancy) -> T) -> T {
        let (modes, config) = (cx.cluster.modes(), cx.cluster.config());
        let rules = Rules {
            off: modes.off,
            block: modes.block,
            expelling: self.has_goal(Goal::NoGuests),
            isolated: modes.isolated,
            max_guests: config.max_guests.now,
            retain: Duration::from_secs(config.retain_priority.into()),
        };
        let origins: Vec<Origin> = self.guests(cx).iter().map(|(_, origin)| *origin).collect();
        let (guests, local_work) = (&origins[..], self.scan.local_work);
        function(&rules, Occupancy { guests, local_work })
    }

    /// Why processes from `home` are refused, if they are.
    pub fn refusal(&self, cx: Context, home: Ipv4Addr) -> Option<String> {
        let (origin, now) = (Origin::of(cx.cluster.config(), home), Instant::now());
        self.evaluate(cx, |rules, occupancy| {
            admission::refusal(rules, origin, occupancy, &self.recent, now)
        })
        .or_else(|| cx.cluster.unreachable_home(home))
        .or_else(|| self.fd_shortage(cx.clients))
    }

    /// Keeps enough fds for the guests that are here to fork and to leave.
    fn fd_shortage(&self, clients: &Clients) -> Option<String> {
        let limit = limits::max_fds();
        (clients.owners().count() + self.arriving.len() >= limit / 2).then(|| {
            format!("mosd on that node is near its limit of {limit} open files (ulimit -Hn)")
        })
    }

    /// Decides on a migration offer. Untrusted users may send only their own processes.
    pub fn admit(
        &self,
        cx: Context,
        offer: &Offer,
        from: Ipv4Addr,
        opener: Opener,
    ) -> Result<(), String> {
        let Opener { uid, release } = opener;
        if release != Release::This {
            return Err(format!(
                "it was started by an earlier version of mos (protocol {}, the target node has {VERSION}) and can run only at home or on nodes of that version",
                release.version()
            ));
        }
        if !is_trusted(uid) && uid != offer.uid {
            return Err(format!(
                "user {uid} of {from} cannot send a process of user {}",
                offer.uid
            ));
        }
        if Origin::of(cx.cluster.config(), offer.home) == Origin::Unknown {
            return Err(format!("its home node {} is not in map", offer.home));
        }
        if let Some(why) = probe::obstacle("that node") {
            return Err(why);
        }
        match self.refusal(cx, offer.home) {
            // A local process that only needs a host is not a guest.
            _ if offer.home == cx.cluster.address() => Ok(()),
            refusal => refusal.map_or(Ok(()), Err),
        }
    }

    pub fn on_host_started(&mut self, host: Pid, home: Ipv4Addr) {
        self.arriving.insert(host, home);
        self.wake();
    }

    pub fn on_host_registered(&mut self, host: Pid) {
        self.arriving.remove(&host);
        self.wake();
    }

    pub fn on_child_exit(&mut self, pid: Pid) {
        self.arriving.remove(&pid);
    }

    /// A new warden's processes may be misplaced, or may outrank guests.
    pub fn on_warden(&mut self, cluster: &Cluster) {
        let modes = cluster.modes();
        if modes.off || modes.isolated || !cluster.config().partners.is_empty() {
            self.invalidate();
        }
    }

    pub fn on_disconnect(&mut self, config: &Config, client: ClientId, role: Role) {
        self.waiters.retain(|waiter| waiter.client != client);
        self.report_requests
            .retain(|it| !matches!(it, ReportRequest::Tool(id) if *id == client));
        if let Role::Host { home } = role {
            self.recent
                .record(Origin::of(config, home).priority(), Instant::now());
            self.wake();
        }
    }

    /// Pursues `goal` until it is reached or `client` disconnects.
    pub fn wait_for(&mut self, client: ClientId, goal: Goal) {
        self.waiters.push(Waiter {
            client,
            goal,
            since: self.scans,
            local_done: false,
        });
        self.wake();
    }

    /// Begins an enforcement pass: records the priorities present, and evicts guests.
    pub fn begin_pass(&mut self, cx: Context, now: Instant) -> Vec<Message> {
        for (_, origin) in self.guests(cx) {
            self.recent.record(origin.priority(), now);
        }
        if self.scan.local_work {
            self.recent.record(0, now);
        }
        self.evictions(cx)
    }

    pub fn end_pass(&mut self, now: Instant) {
        self.next_pass = match self.is_awaited() {
            true => now + BUSY_INTERVAL,
            false => now + IDLE_INTERVAL,
        };
    }

    /// Repeated in every pass: a departing guest ignores it, and one that failed to leave retries.
    fn evictions(&self, cx: Context) -> Vec<Message> {
        let guests = self.guests(cx);
        let evicted = self.evaluate(cx, admission::to_evict).into_iter();
        let mut messages = Vec::new();
        for host in evicted.filter_map(|index| guests[index].0) {
            messages.push(Message::new(host, FromMosd::Evacuate));
            if self.has_goal(Goal::Evacuated) && !cx.clients.is_outdated(host) {
                messages.push(Message::new(host, FromMosd::EvacuateStopped));
            }
        }
        messages
    }

    /// Whether the caller must list all processes now, and pass the result to [`Policy::on_scan`].
    pub fn begin_scan(&mut self, cx: Context) -> bool {
        let partners = &cx.cluster.config().partners;
        let shares = partners.iter().any(|partner| partner.can_take);
        let may_change = match cx.clients.iter().any(|(_, client)| client.is_warden()) {
            true => !partners.is_empty() && (shares || self.scan.any_remote),
            false => self.scan.local_work,
        };
        let begins = !self.scanning && (self.is_awaited() || !self.is_settled() || may_change);
        if begins {
            self.scans += 1;
            self.scanning = true;
        }
        begins
    }

    /// Takes the result of a scan, and returns the recalls and evictions that follow from it.
    pub fn on_scan(&mut self, cx: Context, listing: &Listing) -> Vec<Message> {
        self.scanning = false;
        let (mut scan, mut messages, now) = (Scan::default(), Vec::new(), Instant::now());
        for (owner, info) in listing.processes() {
            let pid = Pid(info.pid);
            if info.from.is_some() {
                scan.guests.push((owner, pid));
                continue;
            }
            scan.local += 1;
            scan.any_remote |= info.place != Place::Home;
            match info.place {
                Place::Away(node) => {
                    scan.away += 1;
                    let misplaced = cx.cluster.forbidden(node).is_some();
                    scan.any_misplaced |= misplaced;
                    if misplaced || self.has_goal(Goal::AllHome) {
                        let id = cx.clients.new_request_id() | hints::RECALL;
                        messages.push(Message::migrate(owner, id, pid, Target::Home, IfBusy::Wait));
                    }
                }
                Place::Leaving | Place::Starting => {
                    scan.any_misplaced |=
                        cx.cluster.settings().has_previous() || cx.cluster.modes().off;
                }
                Place::Home => {
                    scan.frozen += u32::from(info.frozen.is_frozen());
                    scan.local_work |= self.activity.is_busy(pid, now);
                }
            }
        }
        // An owner that did not reply may have processes anywhere.
        scan.any_remote |= !listing.is_complete();
        self.activity.retain_sampled(now);
        for waiter in self.waiters.iter_mut().filter(|it| self.scans > it.since) {
            waiter.local_done = match waiter.goal {
                Goal::NoGuests => true,
                Goal::AllHome => !scan.any_remote,
                Goal::NoneMisplaced | Goal::Evacuated => {
                    listing.is_complete() && !scan.any_misplaced
                }
            };
        }
        let became_busy = scan.local_work && !self.scan.local_work;
        self.scan = scan;
        if became_busy {
            messages.extend(self.evictions(cx));
        }
        messages
    }

    /// Replies to the waiters whose goal is reached, and returns whether every process is where it
    /// may be. After a restart, call this only once wardens and hosts have had time to register.
    pub fn finish_waiters(&mut self, cx: Context) -> (Vec<Message>, bool) {
        let no_guests = self.guests(cx).is_empty();
        let none_to_evict = self.evaluate(cx, admission::to_evict).is_empty();
        let done = self.waiters.extract_if(.., |waiter| match waiter.goal {
            Goal::NoGuests => no_guests,
            Goal::AllHome => waiter.local_done,
            Goal::NoneMisplaced | Goal::Evacuated => none_to_evict && waiter.local_done,
        });
        let replies = done.map(|waiter| Message::done(waiter.client)).collect();
        (replies, none_to_evict && self.is_settled())
    }
}
