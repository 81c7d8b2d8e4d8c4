//! Notifications of the tree: opens that may be of the program interface, and new sessions; `usage` has the rest.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::net::Ipv4Addr;

use crate::config::{Disabled, Paths};
use crate::home::interface::{self, Ask, DONE_AT_HOME, INSIDE, KILLS, PRIVATE, REPORTED, Wanted};
use crate::home::warden::proc::{Moving, OwnRequest};
use crate::home::warden::received::REPEATED;
use crate::home::warden::state::Warden;
use crate::home::warden::{alone, births, lineage, saver};
use crate::mail::names;
use crate::sys::abi::{self, ECONNREFUSED, EINVAL, EMFILE, ENOSYS, EPERM, SIGKILL};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, stub, tracked, unix};
use crate::syscall::{strict, table};
use crate::wire::client::Client;
use crate::wire::control::{After, FromMosd, Outcome, Place, Target, ToMosd};
use crate::wire::ctl::{
    ADDRESS_OF, AWAY_TIME, BRIDGE, DEVICE, DISABLED, ENDS, EXECUTES, HAS_ALONE, LEGACY, LENDS,
    MAIL_FILL, MAIL_PARK, MAIL_PLUG, MOVES_IN, ONLOOKERS, OTHER_END, SUCCEEDS, USED, VACANT, WHOLE,
};
use crate::wire::system_time::Account;

/// Longer paths than this are not of the interface.
const LONGEST: usize = 64;
/// Names that mean something only where a deputy opens them.
const OF_DEPUTIES: [&str; 20] = [
    AWAY_TIME, ADDRESS_OF, HAS_ALONE, DEVICE, ONLOOKERS, EXECUTES, SUCCEEDS, USED, LENDS, VACANT,
    WHOLE, MAIL_PLUG, MAIL_FILL, MAIL_PARK, ENDS, OTHER_END, BRIDGE, MOVES_IN, LEGACY, DISABLED,
];

/// Whether a call may be more than the open of an ordinary file, which goes on natively.
pub fn concerns_warden(notification: &Notification) -> bool {
    let path = match notification.nr as u64 {
        abi::SYS_OPEN => notification.args[0],
        abi::SYS_OPENAT => notification.args[1],
        _ => return true,
    };
    let may_name = |text: Vec<u8>| interface::may_name(&text) || names::parse(&text).is_some();
    mem::read_string(notification.pid, path, LONGEST).is_ok_and(may_name)
}

impl Warden {
    pub fn notification(&mut self) -> io::Result<()> {
        let Some(notification) = self.listener.recv()? else {
            return Ok(());
        };
        if self.has_mapped(&notification)
            || self.gets_stub(&notification)
            || self.private_call(&notification)?
        {
            return Ok(());
        }
        let response = match notification.nr as u64 {
            abi::SYS_OPEN => self.opened(&notification, notification.args),
            abi::SYS_OPENAT => {
                let [_, path, flags, mode, ..] = notification.args;
                self.opened(&notification, [path, flags, mode, 0, 0, 0])
            }
            abi::SYS_EXECVE => self.program_begins(&notification),
            abi::SYS_SETSID => {
                self.session_begins(&notification)?;
                Some(Response::Continue)
            }
            nr if births::is_birth(nr) => {
                let pid = tracked::tgid(notification.pid).unwrap_or_default();
                return self.birth(notification, pid);
            }
            nr if strict::is_looked_at(nr) => {
                Some(match strict::unsupported(nr, &notification.args) {
                    Some(what) => self.unsupported(&notification, &what),
                    None => Response::Continue,
                })
            }
            nr => match table::find(nr).filter(table::is_only_at_home) {
                Some(row) => {
                    Some(self.unsupported(&notification, &format!("system call {}", row.name)))
                }
                None => return self.time_asked(notification),
            },
        };
        match response {
            Some(response) => self.listener.send(notification.id, response).map(drop),
            None => Ok(()),
        }
    }

    /// A call that only home can make, in a tree that began with `mosrun -e`, `-w` or `-u`.
    fn unsupported(&mut self, notification: &Notification, what: &str) -> Response {
        let Ok(pid) = tracked::tgid(notification.pid) else {
            return Response::Continue;
        };
        self.know(pid);
        let how = self.procs.get(&pid).filter(|proc| !proc.native);
        let how = how.map_or(DONE_AT_HOME, |proc| proc.settings.unsupported);
        if how == DONE_AT_HOME {
            return Response::Continue;
        }
        if how == KILLS {
            let then = format!("killing process {pid}, which was started with -u");
            tracked::say(pid, &format!("mosrun: {what} is not supported: {then}\n"));
            if unix::kill(pid, SIGKILL).is_err() {
                log::debug!("{pid} has ended");
            }
        } else if how == REPORTED {
            let then = format!("returning an error to process {pid}");
            tracked::say(pid, &format!("mosrun: {what} is not supported: {then}\n"));
        }
        Response::Error(ENOSYS)
    }

    /// An open with the interface's flags; most are of ordinary files and go on natively.
    fn opened(
        &mut self,
        notification: &Notification,
        [path, flags, value, ..]: [u64; 6],
    ) -> Option<Response> {
        let Ok(text) = mem::read_string(notification.pid, path, LONGEST) else {
            return Some(Response::Continue);
        };
        if text == interface::PRIORITY {
            self.listener.open_later(notification.id, priority);
            return None;
        }
        let Ok(pid) = tracked::tgid(notification.pid) else {
            return Some(Response::Continue);
        };
        let Some(name) = interface::name_of(&text, pid) else {
            return self.opens_mail(notification, pid, &text);
        };
        let mode = (flags & 3) as u32;
        let deputy = stub::is_inside(notification.ip);
        if deputy && OF_DEPUTIES.contains(&name) {
            return self.deputy_asks(notification, pid, name, (mode, value));
        }
        if deputy && let Some(account) = Account::parse(name) {
            return Some(self.system_time(pid, account, value));
        }
        if name == "moskeepnode" && mode == 0 {
            return Some(Response::Value(
                lineage::keeps_node(&self.procs, pid).into(),
            ));
        }
        self.know(pid);
        self.seen_at(pid, deputy);
        if name != INSIDE && self.procs.get(&pid).is_some_and(|proc| proc.native) {
            // For it the names do not exist, as the kernel will say.
            return Some(Response::Continue);
        }
        let whereami = match self.procs.get(&pid).map(|proc| proc.place) {
            Some(Place::Away(node)) if name == "whereami" && node != self.me => self.told_of(node),
            _ => 0,
        };
        if name == "in_cluster" {
            return Some(match mode {
                0 => Response::Value(self.in_cluster(value as u32).into()),
                _ => Response::Error(EINVAL),
            });
        }
        if name == PRIVATE {
            return Some(self.is_private(pid, value));
        }
        if let Some(forced) = match name {
            "mosstart" => Some(false),
            "mosstartf" => Some(true),
            _ => None,
        } {
            return self.asks_to_start(notification, pid, (Ipv4Addr::from(value as u32), forced));
        }
        let Some(proc) = self.procs.get_mut(&pid) else {
            return Some(Response::Continue);
        };
        let before = proc.settings.clone();
        let answer = interface::serve(&mut proc.settings, name, mode, value as i64, whereami);
        if before.checkpoint_interval != proc.settings.checkpoint_interval {
            proc.saves.every(proc.settings.checkpoint_interval);
        }
        if before != proc.settings {
            self.tell_settings(pid);
        }
        match answer {
            Some(ask) => self.does(notification, pid, ask),
            None => Some(Response::Continue),
        }
    }

    /// What a program has asked for by the interface.
    fn does(&mut self, notification: &Notification, pid: i32, ask: Ask) -> Option<Response> {
        match ask {
            Ask::Value(value) => Some(Response::Value(value)),
            Ask::Fail(errno) => Some(Response::Error(errno)),
            // Nobody would serve its messages.
            Ask::Native(true) if !self.mail_of(pid).is_empty() => Some(Response::Error(EMFILE)),
            Ask::Native(native) => {
                if let Some(proc) = self.procs.get_mut(&pid) {
                    proc.native = native;
                }
                Some(Response::Value(0))
            }
            Ask::CheckpointExit(child) => Some(Response::Value(
                self.checkpoint_exits.take(pid, child).into(),
            )),
            Ask::CannotMove => Some(self.cannot_move(notification, pid)),
            Ask::Migrate(wanted) => self.asks_to_move(notification, pid, wanted),
            Ask::Save => self.asks_for(notification, pid, Target::Save(After::GoesOn)),
            Ask::NextSave => Some(Response::Value(self.next_save(pid).into())),
            Ask::NameSaves(at) => Some(self.name_saves(pid, at)),
            Ask::Restart { file, answer } => Some(self.restart(pid, file, answer)),
            Ask::RestartAt(node) => Some(self.restart_at(pid, node)),
        }
    }

    /// What only a deputy asks, by a name of `OF_DEPUTIES`.
    fn deputy_asks(
        &mut self,
        notification: &Notification,
        pid: i32,
        name: &str,
        (mode, value): (u32, u64),
    ) -> Option<Response> {
        Some(match name {
            AWAY_TIME => return self.host_asks(notification, pid, mode, value as i32),
            ADDRESS_OF => {
                let address = self.address_of(Ipv4Addr::from(value as u32));
                Response::Value(u32::from(address).into())
            }
            HAS_ALONE => Response::Value(alone::has_alone(pid, value as i32).into()),
            LENDS => self.lends_private(pid, value as i32),
            MAIL_PLUG | MAIL_FILL | MAIL_PARK => {
                self.know(pid);
                self.host_of_mail_asks(notification, (pid, name), (mode, value))
            }
            ENDS | OTHER_END | BRIDGE => self.host_asks_of_ends(notification, (pid, name), value),
            DEVICE => self.lend_device(notification),
            USED => {
                self.used_away(pid, value);
                Response::Value(0)
            }
            LEGACY => self.has_legacy(pid, value),
            WHOLE => {
                let is = self.runs.as_ref().is_some_and(|runs| runs.is_whole(pid));
                Response::Value(is.into())
            }
            DISABLED => Response::Value(Disabled::current().unwrap_or_default().0.into()),
            VACANT => self.keeps_place(pid, mode, value),
            MOVES_IN => return self.moves_in(notification, pid, value),
            SUCCEEDS if value == 0 => self.succeeds_not(pid),
            SUCCEEDS => self.succeeds(notification, pid, (mode, value as i32)),
            EXECUTES if value == 0 => self.executes_not(pid),
            EXECUTES => return self.executes(notification, pid, Ipv4Addr::from(value as u32)),
            _ => {
                self.know(pid);
                self.seen_at(pid, true);
                Response::Value(self.watch_memory(pid, notification.ip, value as i32))
            }
        })
    }

    /// A call shows whether its process is away, by its deputy: what movers and hosts say of that may still be on its way.
    pub(super) fn seen_at(&mut self, pid: i32, deputy: bool) {
        match self.procs.get(&pid).map(|proc| proc.place) {
            Some(Place::Away(_)) if !deputy => {
                self.at_home(pid);
                // Nobody elsewhere has what it was ordered meanwhile.
                self.order_again(pid);
            }
            Some(Place::Home) if deputy => {
                let out = self.movers_of(pid).find_map(|mover| mover.out);
                if let Some((node, nmigs)) = out {
                    self.departed(pid, node, nmigs);
                }
            }
            _ => {}
        }
    }

    /// A descriptor from which the reason can be read; empty when it can move.
    fn cannot_move(&self, notification: &Notification, pid: i32) -> Response {
        let why = self.why_not(pid).map_or(String::new(), |why| why + "\n");
        let made = unix::memfd(c"cantmove").and_then(|mut file| {
            file.write_all(why.as_bytes())?;
            file.rewind()?;
            self.listener
                .add_fd(notification.id, std::os::fd::AsFd::as_fd(&file))
        });
        match made {
            Ok(fd) => Response::Value(i64::from(fd)),
            Err(error) => Response::Error(error.raw_os_error().unwrap_or(EPERM)),
        }
    }

    /// A program asks to be moved. Its call is repeated after the move and then answered with the outcome.
    fn asks_to_move(
        &mut self,
        notification: &Notification,
        pid: i32,
        wanted: Wanted,
    ) -> Option<Response> {
        let to = match wanted {
            Wanted::Known(to) => to,
            Wanted::Number(number) => match self.node_of(number) {
                Some(node) if node == self.me => Target::Home,
                Some(node) => Target::Node(node),
                None => return Some(Response::Error(abi::ESRCH)),
            },
        };
        self.forget_station(pid);
        self.asks_for(notification, pid, to)
    }

    /// The same for anything that is done to a process: its call is repeated afterwards.
    pub(super) fn asks_for(
        &mut self,
        notification: &Notification,
        pid: i32,
        to: Target,
    ) -> Option<Response> {
        if self.is_awaited(pid, notification) {
            return Some(REPEATED);
        }
        // Another thread's waiting call must stay recorded, or it would never be answered.
        let pending = &mut self.procs.get_mut(&pid)?.asked;
        let asked =
            pending.take_if(|asked| asked.waiter().is_none_or(|tid| tid == notification.pid));
        if let Some(OwnRequest::Done { to: asked, result }) = asked
            && asked == to
        {
            if result == 0 {
                self.signal_migration(pid);
            }
            if matches!(to, Target::Save(_)) {
                self.order_next(pid);
            }
            return Some(self.outcome_of(notification, pid, (to, result)));
        }
        let proc = self.procs.get_mut(&pid)?;
        if proc.native {
            return Some(Response::Error(EPERM));
        }
        // A call of the program itself: its mover may not have said yet that it is at home.
        let home = !stub::is_inside(notification.ip);
        let there = match (to, proc.place) {
            (Target::Best, _) => true,
            (Target::Home, _) => home,
            (Target::Node(node), Place::Away(at)) => node == at && !home,
            _ => false,
        };
        if there {
            // It has asked before it moved, and its mover has not said yet that this is over.
            if matches!(asked, Some(OwnRequest::Moving { .. })) {
                self.signal_migration(pid);
            }
            return Some(Response::Value(0));
        }
        if proc.asked.is_some() {
            return Some(Response::Error(abi::EBUSY));
        }
        proc.asked = Some(OwnRequest::Waiting {
            notification: *notification,
            home,
            to,
        });
        self.order(pid, Moving::new(None, to));
        if home {
            // Answered when the mover has asked it to stop, so that it stops on its way out of the call.
            return None;
        }
        Some(self.release(pid))
    }

    /// What makes the waiting call be repeated: natively the kernel does it, away the host does when the stub says "aborted".
    pub fn release(&mut self, pid: i32) -> Response {
        let asked = self.procs.get_mut(&pid).and_then(|proc| match proc.asked {
            Some(OwnRequest::Waiting { home, to, .. }) => {
                proc.asked = Some(OwnRequest::Moving { to });
                Some(home)
            }
            // Asked again when it is at home.
            Some(OwnRequest::Start { .. }) => {
                proc.asked = None;
                Some(true)
            }
            _ => None,
        });
        match asked {
            Some(false) => Response::Value(crate::wire::channel::ABORTED),
            _ => REPEATED,
        }
    }

    /// The mover has seized a process whose call waits here.
    pub fn seized(&mut self, pid: i32) {
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.seized = proc.moving.is_some();
        }
        self.repeat_held(pid);
        self.begins_later(pid);
        let waiting = match self.procs.get(&pid).and_then(|proc| proc.asked.as_ref()) {
            Some(
                OwnRequest::Waiting {
                    notification,
                    home: true,
                    ..
                }
                | OwnRequest::Start {
                    notification,
                    later: Some(_),
                },
            ) => Some(*notification),
            _ => None,
        };
        if let Some(notification) = waiting {
            let response = self.release(pid);
            self.answer_late(&notification, response);
        }
    }

    /// The mover lets the process run for a while: nobody has told it to stop any more.
    pub fn runs_on(&mut self, pid: i32) {
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.seized = false;
        }
    }

    /// A move to `to` is over: the outcome of a program's own request, if that is what it asked for. If not, its own turn comes now; a
    /// program that is away asks again by itself.
    pub fn asked_outcome(&mut self, pid: i32, to: Target, outcome: &Outcome) {
        let result = if outcome.is_done() { 0 } else { -1 };
        let hosted = to == Target::Hosted && result == 0;
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        match proc.asked {
            Some(OwnRequest::Start { .. }) => self.start_asked(pid),
            Some(OwnRequest::Waiting {
                notification,
                to: asked,
                ..
            }) if asked == to => {
                proc.asked = None;
                let answer = self.outcome_of(&notification, pid, (to, result));
                self.answer_late(&notification, answer);
            }
            // Its host makes the call now.
            Some(OwnRequest::Moving { to: asked }) if asked == to && hosted => proc.asked = None,
            Some(OwnRequest::Moving { to: asked }) if asked == to => {
                proc.asked = Some(OwnRequest::Done { to, result });
            }
            Some(OwnRequest::Waiting { to, .. }) => self.order(pid, Moving::new(None, to)),
            _ => {}
        }
    }

    /// What a program is told of what it has asked for.
    fn outcome_of(&self, notification: &Notification, pid: i32, asked: (Target, i64)) -> Response {
        match asked {
            (Target::Save(_), 0) => {
                Response::Value(saver::answer(notification, self.last_save(pid)))
            }
            (_, 0) => Response::Value(0),
            (Target::Hosted, _) => Response::Error(ECONNREFUSED),
            _ => Response::Error(EPERM),
        }
    }

    pub fn answer_late(&mut self, notification: &Notification, response: Response) {
        if let Err(error) = self.listener.send(notification.id, response) {
            log::warn!(
                "cannot reply to a syscall of process {}: {error}",
                notification.pid
            );
        }
    }
}

/// The text of [`interface::PRIORITY`].
fn priority() -> io::Result<File> {
    let mut client = Client::connect(&Paths::from_env())?;
    let FromMosd::Report(report) = client.ask(&ToMosd::Report)? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let mut file = unix::memfd(c"priority")?;
    writeln!(file, "{}", report.availability)?;
    file.rewind()?;
    Ok(file)
}
