//! What a warden knows of one process of its tree.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::home::checkpoint::saved::series::Series;
use crate::home::interface::Settings;
use crate::home::warden::safe::Lease;
use crate::home::warden::station::Station;
use crate::home::warden::survival::Survival;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::sys::writes::WriteWatch;
use crate::wire::control::{Frozen, Place, Returns, Target};

/// One process of the tree.
pub struct Proc {
    /// Start time in `/proc/PID/stat`: tells a new process of the same pid.
    pub born: u64,
    pub settings: Settings,
    pub place: Place,
    /// Why it could not move when it was last asked to.
    pub stays: Option<String>,
    /// Why it cannot move on for now, as its host has said by this control connection.
    pub held_away: Option<(u64, String)>,
    /// Left MOSIX's care (mosnative): not listed, not moved.
    pub native: bool,
    /// It has used more of the processor than it was to see: it is bound to all that there is.
    pub saw_more: bool,
    /// The move under way, and whether its mover has told the process to stop.
    pub moving: Option<Moving>,
    pub seized: bool,
    /// An order to freeze or to go on that came meanwhile.
    pub next: Option<Moving>,
    /// The host's control connection, while away.
    pub ctl: Option<u64>,
    /// Whether and why it is frozen; then it is at home.
    pub frozen: Frozen,
    /// The host was told that the home process is stopped.
    pub halted: bool,
    /// A notification of `/proc/self/migrate` that waits for the move's outcome, or its outcome once the call is repeated.
    pub asked: Option<OwnRequest>,
    /// On the files of which it has shared views, while it is away or about to leave.
    pub leases: Vec<Lease>,
    /// The second of CPU time in which it was last told that it has used too much.
    pub warned_at: u64,
    /// It was at home when leases were last looked through.
    pub seen_home: bool,
    /// The migration of which it has had its signal.
    pub signalled: u32,
    /// How often it came home for what it did.
    pub returns: Option<Returns>,
    /// Where it belongs, since it or its parent has had to come home.
    pub station: Option<Station>,
    /// Who reads its memory here while that is elsewhere.
    pub onlookers: Onlookers,
    pub saves: Saves,
    pub survival: Survival,
    /// It is a mosrun that waits for the end of this process, which it has had go on, and stands for it.
    pub attends: Option<i32>,
}

impl Proc {
    /// It cannot be taken elsewhere now: something is done with it already, or it is none of ours.
    pub fn is_busy(&self) -> bool {
        self.moving.is_some() || self.asked.is_some() || self.native
    }

    /// An order to go where it was when it had to come home to be saved.
    pub fn way_back(&mut self) -> Option<Moving> {
        // It must first collect the result of its own request, which it can do only at home.
        if let Some(OwnRequest::Done {
            to: Target::Save(_),
            ..
        }) = self.asked
        {
            return None;
        }
        let node = self.saves.from.take()?;
        (self.place == Place::Home).then(|| Moving::new(None, Target::Node(node)))
    }

    /// It comes home for what it does.
    pub fn returned(&mut self, why: String) {
        let times = self.returns.as_ref().map_or(0, |returns| returns.times);
        let times = times.saturating_add(1);
        self.returns = Some(Returns { times, why });
    }
}

pub struct Moving {
    /// mosd's number for the order, if somebody waits.
    pub id: Option<u64>,
    pub to: Target,
    /// What the host of the process was told; `None` while none was, or the one that was is gone.
    pub told: Option<Told>,
    /// A start on another node (`mosrun -r`): whether the program may run here if that fails.
    pub start: Option<bool>,
    /// Whether it is obeyed after another move that is under way.
    pub patient: bool,
    /// The process has just begun, and is to do its work elsewhere.
    pub is_young: bool,
}

impl Moving {
    /// An order to move; `id` is mosd's number for it, if somebody waits.
    pub fn new(id: Option<u64>, to: Target) -> Moving {
        Moving {
            id,
            to,
            told: None,
            start: None,
            patient: false,
            is_young: false,
        }
    }

    /// Whether it is an order to come home, to node `me`.
    pub fn goes_home(&self, me: Ipv4Addr) -> bool {
        self.to == Target::Home || self.to == Target::Node(me)
    }

    /// An order to start a program on a node.
    pub fn start(node: Ipv4Addr, forced: bool) -> Moving {
        Moving {
            start: Some(forced),
            ..Moving::new(None, Target::Node(node))
        }
    }
}

/// An order that was passed on to a host.
#[derive(Clone, Copy)]
pub struct Told {
    /// The warden's number for it.
    pub number: u64,
    /// The control connection of the host.
    pub ctl: u64,
}

/// A program's own request to move, and where to.
pub enum OwnRequest {
    /// mosrun inside mosrun, which waits for leave to become its program. The node, and whether it may run here otherwise; `None`
    /// when it is waited for already.
    Start {
        notification: Notification,
        later: Option<(Ipv4Addr, bool)>,
    },
    Waiting {
        notification: Notification,
        home: bool,
        to: Target,
    },
    Moving {
        to: Target,
    },
    Done {
        to: Target,
        result: i64,
    },
}

impl OwnRequest {
    /// The thread whose call has not been answered yet.
    pub fn waiter(&self) -> Option<i32> {
        match self {
            OwnRequest::Waiting { notification, .. } => Some(notification.pid),
            _ => self.executor(),
        }
    }

    /// The thread that is about to execute a program.
    pub fn executor(&self) -> Option<i32> {
        match self {
            OwnRequest::Start { notification, .. } => Some(notification.pid),
            _ => None,
        }
    }

    /// It waits in the very call that executes the program.
    pub fn is_execution(&self) -> bool {
        let starts = |nr: i32| nr as u64 == abi::SYS_EXECVE;
        matches!(self, OwnRequest::Start { notification, .. } if starts(notification.nr))
    }
}

/// Who reads its memory at home while it is away.
#[derive(Debug, Default)]
pub struct Onlookers {
    /// Of places where they would find nothing.
    pub watch: Option<WriteWatch>,
    /// Pages for which some wait, and how often the process was called home for them.
    pub waiting: Vec<u64>,
    /// Of how many of them its host has been asked what is there, how many it has shown, and since when it owes an answer.
    pub asked: usize,
    pub shown: usize,
    pub owes_since: Option<Instant>,
    pub calls: u32,
    /// How often it came, and until when it is to stay.
    pub times: u32,
    pub stays_until: Option<Instant>,
}

/// Its checkpoints.
pub struct Saves {
    pub series: Series,
    /// When the next one is due.
    pub due: Option<Instant>,
    /// Why the last one could not be taken.
    pub failed: Option<String>,
    /// From where the process has come home for one.
    pub from: Option<Ipv4Addr>,
    /// The node that it left for a syscall, if no request has been carried out since.
    pub left: Option<Place>,
    /// Where the process goes when it has become what a checkpoint holds.
    pub then_at: Option<Ipv4Addr>,
}
