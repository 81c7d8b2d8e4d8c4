//! Validation of the tools' requests, and the messages that result from them.

use std::time::{Duration, Instant};

use super::{Listing, Purpose, Requests, not_found};
use crate::node::clients::{Client, ClientId, Clients, IfBusy, Message, is_trusted};
use crate::node::cluster::{Cluster, Context};
use crate::sys::ids::Pid;
use crate::sys::{ancestry, process, procfs};
use crate::wire::control::{FromMosd, Outcome, Place, ProcInfo, Target};
use crate::wire::hints;

/// A process up to this age may be a mosrun whose warden has not registered yet.
const STARTUP_TIME: Duration = Duration::from_secs(3);

impl Requests {
    /// Asks the clients that `filter` selects for their processes.
    fn query(
        &mut self,
        clients: &Clients,
        filter: impl Fn(&Client) -> bool,
        (requester, purpose): (ClientId, Purpose),
        now: Instant,
    ) -> Vec<Message> {
        let owners: Vec<ClientId> = clients.select(filter).collect();
        let id = self.open(requester, purpose, &owners, now);
        let query = |owner| {
            let id = match (purpose, clients.get(owner).and_then(Client::root)) {
                (Purpose::Move { pid, .. }, Some(_)) => hints::with_pid(id, pid),
                _ => id,
            };
            Message::new(owner, FromMosd::ListYours { id })
        };
        owners.into_iter().map(query).collect()
    }

    fn search(&mut self, clients: &Clients, client: ClientId, purpose: Purpose) -> Vec<Message> {
        self.query(clients, Client::is_owner, (client, purpose), Instant::now())
    }

    /// Lists all processes for mosd itself, which needs only their locations. Every probe by another
    /// node causes this, so replies that are still valid are reused.
    pub fn scan(&mut self, clients: &Clients, now: Instant) -> Vec<Message> {
        let valid_reply = |owner: &ClientId| {
            let (client, (at, procs)) = (clients.get(*owner)?, self.last_reply.get(owner)?);
            let is_valid = |info: &ProcInfo| {
                let is_settled =
                    matches!(info.place, Place::Away(_) | Place::Home) && client.is_idle_since(*at);
                (client.is_host() || is_settled) && process::exists(info.pid)
            };
            (!procs.is_empty() && procs.iter().all(is_valid)).then(|| procs.clone())
        };
        let (mut asked, mut known) = (Vec::new(), Vec::new());
        for owner in clients.owners() {
            match valid_reply(&owner) {
                Some(procs) => known.push((owner, procs)),
                None => asked.push(owner),
            }
        }
        let id = self.open(ClientId::MOSD, Purpose::Scan, &asked, now);
        for (owner, procs) in known {
            self.listings
                .entry(id)
                .and_modify(|it| it.add(owner, procs));
        }
        let query = |owner| Message::new(owner, FromMosd::ListYours { id });
        asked.into_iter().map(query).collect()
    }

    /// Lists the processes whose home is this node, for monitors.
    pub fn list_for_monitors(&mut self, clients: &Clients) -> Vec<Message> {
        let request = (ClientId::MOSD, Purpose::Monitor);
        self.query(clients, Client::is_warden, request, Instant::now())
    }

    /// Lists local processes, guests or both for a tool. `unplaced` programs have no owner yet.
    pub fn list(
        &mut self,
        clients: &Clients,
        tool: ClientId,
        (local, guests): (bool, bool),
        unplaced: Vec<ProcInfo>,
    ) -> Vec<Message> {
        let filter = |it: &Client| local && it.is_warden() || guests && it.is_host();
        let queries = self.query(clients, filter, (tool, Purpose::List), Instant::now());
        if local && let Some(listing) = self.listings.get_mut(&self.last) {
            listing.add(tool, unplaced);
        }
        queries
    }

    /// Takes an owner's reply to listing `id`.
    pub fn on_processes(
        &mut self,
        cx: Context,
        owner: ClientId,
        id: u64,
        mut procs: Vec<ProcInfo>,
    ) {
        // A user's warden cannot report processes of other users.
        let forced_uid = cx.clients.uid(owner).filter(|uid| !is_trusted(*uid));
        for info in &mut procs {
            if let Place::Away(node) = &mut info.place {
                *node = cx.cluster.map_address(*node);
            }
            info.from = info.from.map(|home| cx.cluster.map_address(home));
            info.uid = forced_uid.unwrap_or(info.uid);
            if cx.clients.is_outdated(owner) {
                info.stays
                    .get_or_insert_with(|| "started by an earlier version of mos".into());
            }
        }
        self.record_reply(id, owner, procs);
    }

    /// Starts a migration request by searching for the owner of the process.
    pub fn migrate(
        &mut self,
        cx: Context,
        requester: ClientId,
        (pid, to): (Pid, Target),
        wait: bool,
    ) -> Vec<Message> {
        let purpose = match check_target(cx.cluster, to) {
            Ok(to) => Purpose::Move { pid, to, wait },
            Err(why) => return vec![Message::refused(requester, why)],
        };
        // Most processes descend from their host, or from the first process of their job.
        let lineage = Vec::from_iter(ancestry::lineage(pid.0).map(Pid));
        let user = procfs::status(pid.0).ok().map(|status| status.uid);
        let is_likely = |it: &Client| {
            it.is_owner()
                && lineage.contains(&it.root().unwrap_or(Pid(it.peer().pid)))
                && (Some(it.peer().uid) == user || is_trusted(it.peer().uid))
        };
        if cx.clients.select(is_likely).next().is_none() {
            return self.search(cx.clients, requester, purpose);
        }
        let queries = self.query(cx.clients, is_likely, (requester, purpose), Instant::now());
        self.listings
            .entry(self.last)
            .and_modify(|it| it.is_partial = true);
        queries
    }

    /// Relays a migration request once its search has finished. Also returns whether it relayed a freeze.
    pub fn relay(&mut self, cx: Context, listing: &Listing) -> (Vec<Message>, bool) {
        let Context { cluster, clients } = cx;
        let (requester, purpose) = (listing.requester, listing.purpose);
        let (Some(uid), Purpose::Move { pid, mut to, wait }) = (clients.uid(requester), purpose)
        else {
            return (Vec::new(), false);
        };
        let Some((owner, info)) = listing.processes().find(|(_, info)| info.pid == pid.0) else {
            return (self.on_not_found(clients, listing, pid), false);
        };
        if let Err(why) = authorize(uid, info, to) {
            return (vec![Message::error(requester, why)], false);
        }
        let freezes = matches!(to, Target::Freeze { .. });
        if let Target::Node(node) = &mut to {
            *node = cluster.primary_address(*node);
        }
        let id = clients.new_request_id();
        let mut messages = vec![Message::migrate(owner, id, pid, to, IfBusy::Wait)];
        // Without a configured directory, freezing fails unless the user has one: report the result.
        if wait || freezes && !cluster.config().freeze.has_place() {
            self.track(id, requester, owner, pid);
        } else {
            messages.push(Message::done(requester));
        }
        (messages, freezes)
    }

    fn on_not_found(&mut self, clients: &Clients, listing: &Listing, pid: Pid) -> Vec<Message> {
        let (requester, purpose) = (listing.requester, listing.purpose);
        if self.is_stale(listing) || listing.is_partial && listing.is_complete() {
            self.search(clients, requester, purpose)
        } else if let Some(deadline) = startup_deadline(pid, Instant::now()) {
            self.defer(requester, purpose, deadline);
            Vec::new()
        } else {
            let why = not_found(pid, listing.is_complete());
            vec![Message::error(requester, why)]
        }
    }

    /// Retries the deferred requests.
    pub fn on_warden(&mut self, clients: &Clients) -> Vec<Message> {
        self.take_deferred()
            .into_iter()
            .flat_map(|it| self.search(clients, it.requester, it.purpose))
            .collect()
    }

    /// Fails the deferred requests for which no warden has registered in time.
    pub fn expire(&mut self, now: Instant) -> Vec<Message> {
        let overdue = self.overdue(now).into_iter();
        let errors = overdue.filter_map(|it| match it.purpose {
            Purpose::Move { pid, .. } => Some(Message::error(it.requester, not_found(pid, true))),
            _ => None,
        });
        errors.collect()
    }

    pub fn on_result(&mut self, owner: ClientId, id: u64, outcome: Outcome) -> Option<Message> {
        let requester = self.take_requester(id, owner)?;
        Some(Message::new(requester, FromMosd::Result(outcome)))
    }

    pub fn on_disconnect(&mut self, client: ClientId) -> Vec<Message> {
        self.remove_client(client)
            .into_iter()
            .map(|it| Message::new(it.requester, FromMosd::Result(it.outcome_without_reply())))
            .collect()
    }
}

impl Listing {
    pub fn into_reply(self, cluster: &Cluster, clients: &Clients) -> Message {
        let silent = self.silent();
        let mut procs: Vec<ProcInfo> = self.procs.into_iter().map(|owned| owned.info).collect();
        procs.sort_by_key(|info| info.pid);
        cluster.explain_isolation(&mut procs);
        // Usage history is private to its user.
        let uid = clients.uid(self.requester);
        for info in &mut procs {
            if uid != Some(0) && uid != Some(info.uid) {
                info.expected = None;
            }
        }
        Message::new(self.requester, FromMosd::Procs { procs, silent })
    }
}

fn authorize(uid: u32, info: &ProcInfo, to: Target) -> Result<(), String> {
    let (pid, is_guest) = (info.pid, info.from.is_some());
    if !is_trusted(uid) && is_guest {
        return Err(format!("process {pid}: only root can migrate guests"));
    }
    if !is_trusted(uid) && uid != info.uid {
        return Err(format!("process {pid}: it belongs to another user"));
    }
    let what = match to {
        Target::Save(_) if is_guest => "checkpointed",
        Target::Freeze { .. } | Target::Continue if is_guest => "frozen",
        _ => return Ok(()),
    };
    Err(format!(
        "process {pid} is a guest: it can be {what} only on its home node"
    ))
}

/// Refuses targets that are certain to fail.
fn check_target(cluster: &Cluster, to: Target) -> Result<Target, String> {
    match to {
        Target::Home
        | Target::Hosted
        | Target::Freeze { .. }
        | Target::Continue
        | Target::Save(_) => Ok(to),
        Target::Gather => Err("this request is valid only as part of a tree checkpoint".into()),
        Target::Best => Err("no placement policy is available: specify a node".into()),
        Target::Node(node) => {
            let address = cluster
                .config()
                .canonical(node)
                .ok_or_else(|| format!("{node}: not in map"))?;
            if let Some(why) = cluster.forbidden(address) {
                return Err(format!("{address}: {why}"));
            }
            if !cluster.is_alive(address) {
                let why = cluster.link_error(address, false);
                return Err(why.map_or_else(|| format!("{address}: no response"), |why| why.what));
            }
            Ok(Target::Node(address))
        }
    }
}

/// Asks the wardens that `uid` controls to migrate their processes at random.
pub fn shake(cluster: &Cluster, clients: &Clients, uid: u32) -> Vec<Message> {
    if !cluster.modes().may_migrate().0 {
        return Vec::new();
    }
    let nodes = cluster
        .live_peers()
        .filter(|node| cluster.forbidden(*node).is_none())
        .map(|node| cluster.primary_address(node))
        .collect();
    let (body, trusted) = (FromMosd::Shake { nodes }, is_trusted(uid));
    let wardens = clients.select(|it| it.is_warden() && (trusted || it.peer().uid == uid));
    wardens.map(|to| Message::new(to, body.clone())).collect()
}

/// Until when `pid` may be a starting mosrun. A shell can name a background job immediately.
fn startup_deadline(pid: Pid, now: Instant) -> Option<Instant> {
    const TICKS_PER_SECOND: u64 = 100;
    let stat = procfs::stat(pid.0).ok()?;
    let started = Duration::from_millis(stat.start_time * 1000 / TICKS_PER_SECOND);
    let age = Duration::from_nanos(process::boottime_ns().max(0) as u64).saturating_sub(started);
    let left = STARTUP_TIME.checked_sub(age)?;
    (!stat.is_over() && !stat.exiting).then(|| now + left)
}
