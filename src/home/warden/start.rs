//! Programs that start on another node: mosrun gets leave to become its program when the mover that takes it there waits for it.

use std::io;
use std::net::Ipv4Addr;

use crate::home::launch::Ready;
use crate::home::mover::start::{no_way, refuse};
use crate::home::warden::proc::{Moving, OwnRequest};
use crate::home::warden::received::REPEATED;
use crate::home::warden::state::{Mover, Warden};
use crate::sys::abi::{EBUSY, EHOSTDOWN, SYS_EXECVE};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{procfs, stub, tracked};
use crate::wire::control::{Outcome, Place, Target};
use crate::wire::frame::write_frame;
use crate::wire::refusal::{Refusal, Retry};

impl Warden {
    /// mosrun has become its program.
    pub fn launched(&mut self) {
        self.launch = None;
        // What was ordered before; a start is under way by itself.
        let early = self.procs.iter_mut().filter_map(|(pid, proc)| {
            Some((*pid, proc.moving.take_if(|moving| moving.start.is_none())?))
        });
        for (pid, moving) in early.collect::<Vec<_>>() {
            self.order(self.meant(pid), moving);
        }
    }

    /// mosrun inside mosrun asks for another node. Its call is answered by [`Warden::may_start`].
    pub fn asks_to_start(
        &mut self,
        notification: &Notification,
        pid: i32,
        start: (Ipv4Addr, bool),
    ) -> Option<Response> {
        if self.is_awaited(pid, notification) {
            return Some(REPEATED);
        }
        self.forget_station(pid);
        let held = self.is_held(pid);
        let proc = self.procs.get_mut(&pid)?;
        if stub::is_inside(notification.ip) {
            // It starts from home. The call is repeated there.
            proc.asked = Some(OwnRequest::Waiting {
                notification: *notification,
                home: false,
                to: Target::Home,
            });
            if proc.moving.is_none() {
                self.order(pid, Moving::new(None, Target::Home));
            }
            return Some(self.release(pid));
        }
        if held || proc.moving.is_some() || proc.place != Place::Home {
            proc.asked = Some(OwnRequest::Start {
                notification: *notification,
                later: Some(start),
            });
            return None;
        }
        self.start_now(notification, pid, start);
        None
    }

    /// A process that is away is about to execute a program, which is to start on `node`: a mover waits for that.
    pub fn executes(
        &mut self,
        notification: &Notification,
        pid: i32,
        node: Ipv4Addr,
    ) -> Option<Response> {
        self.know(pid);
        // It may also be at home, in the very call that executes the program.
        let asks = notification.nr as u64 != SYS_EXECVE;
        if asks && self.has_its_mover(pid, notification.pid) {
            return Some(Response::Value(0));
        }
        let proc = self.procs.get_mut(&pid)?;
        if let Some(OwnRequest::Start {
            notification: earlier,
            later: None,
        }) = &mut proc.asked
        {
            // A signal has come, and it asks again.
            *earlier = *notification;
            return None;
        }
        if proc.is_busy() {
            return Some(Response::Error(EBUSY));
        }
        proc.asked = Some(OwnRequest::Start {
            notification: *notification,
            later: None,
        });
        proc.moving = Some(Moving::start(node, true));
        if let Err(error) = self.send_out(pid, node, Some(true)) {
            let why = format!("cannot start mos-mover: {error}");
            self.moved(pid, Outcome::Stayed(Refusal::lasting(why)));
        }
        None
    }

    /// Whether a mover waits for its program already: a signal may have come before that could be said.
    fn has_its_mover(&self, pid: i32, thread: i32) -> bool {
        let tracer = procfs::status(thread).map_or(0, |status| status.tracer);
        let waits = |mover: &Mover| mover.out.is_some() && mover.child.id() as i32 == tracer;
        self.movers_of(pid).any(waits)
    }

    /// It has not: its mover waits for nothing. That is gone before the process can try another program.
    pub fn executes_not(&mut self, pid: i32) -> Response {
        let waits = |mover: &Mover| mover.pid == pid && mover.out.is_some();
        while let Some((&id, mover)) = self.movers.iter_mut().find(|(_, mover)| waits(mover)) {
            // It may have ended.
            let _ = mover.child.kill();
            self.mover_ended(id);
        }
        Response::Value(0)
    }

    /// A start that had to wait until the process is at home and no other move is under way.
    pub fn start_asked(&mut self, pid: i32) {
        if self.is_held(pid) {
            return;
        }
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let waits =
            |asked: &mut OwnRequest| matches!(asked, OwnRequest::Start { later: Some(_), .. });
        if proc.place == Place::Home
            && proc.moving.is_none()
            && let Some(OwnRequest::Start {
                notification,
                later: Some(start),
            }) = proc.asked.take_if(waits)
        {
            self.start_now(&notification, pid, start);
        }
    }

    fn start_now(&mut self, notification: &Notification, pid: i32, start: (Ipv4Addr, bool)) {
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.asked = Some(OwnRequest::Start {
                notification: *notification,
                later: None,
            });
        }
        self.order(pid, Moving::start(start.0, start.1));
    }

    /// The mover of a start is there, or there is none and the program may run here, or the reason why it may not. False: mosrun has
    /// had its answer before.
    pub fn may_start(&mut self, pid: i32, leave: Result<(), &str>) -> bool {
        if pid == self.root && self.launch_waits {
            self.launch_waits = false;
            let answer = match leave {
                Ok(()) => Ready::Yes,
                Err(why) => Ready::No(why.to_owned()),
            };
            let told = match &mut self.launch {
                Some(launch) => write_frame(launch, &answer),
                None => Err(io::ErrorKind::NotConnected.into()),
            };
            if let Err(error) = told {
                log::info!("lost the connection to mosrun {pid}: {error}");
            }
            return true;
        }
        let waits = |asked: &mut OwnRequest| matches!(asked, OwnRequest::Start { later: None, .. });
        let asked = self
            .procs
            .get_mut(&pid)
            .map(|proc| proc.asked.take_if(waits));
        let Some(Some(OwnRequest::Start { notification, .. })) = asked else {
            return false;
        };
        let response = match leave {
            _ if notification.nr as u64 == SYS_EXECVE => Response::Continue,
            Ok(()) => Response::Value(0),
            Err(why) => {
                tracked::say(pid, &format!("mosrun: {why}\n"));
                Response::Error(EHOSTDOWN)
            }
        };
        self.answer_late(&notification, response);
        true
    }

    /// What became of a start; a program that is not to run here ends if it is none that mosrun can still refuse.
    pub fn start_over(&mut self, pid: i32, to: Target, forced: bool, outcome: &Outcome) {
        let (Target::Node(node), Outcome::Stayed(Refusal { why, retry })) = (to, outcome) else {
            self.may_start(pid, Ok(()));
            return;
        };
        if forced {
            // One that still waits has not been looked at: the reason is the node's, and each further program would wait for it as well.
            let waited = self.may_start(pid, Ok(()));
            if waited && *retry == Retry::AfterChange && !tracked::ends(pid) {
                self.give_up_stations(|station| station == node);
            }
        } else if !self.may_start(pid, Err(&no_way(node, why))) {
            refuse(pid, node, why);
        }
    }
}
