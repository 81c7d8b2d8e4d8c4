//! `epoll` of descriptors of which some have shortcuts. The list stays at home, and has them all. Home knows all of them but what there is to read, and
//! whether there is room to write: that the host says in its place.

use std::io;
use std::time::{Duration, Instant};

use super::{News, READABLE, SOON};
use crate::guest::desk::shortcuts::Shortcut;
use crate::guest::lanes::spin::Glance;
use crate::guest::process::Guest;
use crate::migrate::deputy::Deputy;
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::seccomp::Notification;
use crate::syscall::epoll::{self, EDGE, ListWait, Readiness, UNUSUAL};
use crate::syscall::streams::{POLLIN, POLLOUT};
use crate::wire::channel::{INLINE_IN, OUT_BY_RESULT, Request, UNIT_SHIFT};
use crate::wire::shortcut::{Key, Promise, Watch};

impl Guest {
    /// A wait for a list that concerns these shortcuts. False: it is for home.
    pub(super) fn list_wait_by(
        &mut self,
        t: usize,
        notification: &Notification,
        keys: &[Key],
    ) -> io::Result<bool> {
        let (nr, memory) = (notification.nr as u64, self.memory(t));
        let Some(wait) = ListWait::of(nr, &notification.args, &memory) else {
            return self.end_shortcuts(t, keys).map(|()| false);
        };
        let is_its = |one: &Shortcut| {
            one.ends
                .watch
                .as_ref()
                .is_some_and(|watch| watch.list == wait.list)
        };
        let others = self.keys_of_shortcuts(|one| keys.contains(&one.key) && !is_its(one));
        self.end_shortcuts(t, &others)?;
        if !self.have_promised(t, &self.keys_of_shortcuts(is_its))? {
            return Ok(false);
        }
        if self.signals_first(t, notification)? {
            return Ok(true);
        }
        if wait.time != Some(Duration::ZERO) {
            self.lanes.flurry_ends();
        }
        let since = self.has_call_since(t, notification);
        let left = self.time_left_of(t, nr, wait.time);
        let keys =
            self.keys_of_shortcuts(|one| is_its(one) && one.flow.promised() == Promise::Drained);
        let is_over = left.is_some_and(|left| left.is_zero());
        let (happened, news) = self.look_at_list(t, &wait, &keys, since)?;
        let mut is_known = true;
        for key in keys.iter().filter(|_| is_over && happened.is_empty()) {
            is_known &= self.knows_enough(*key, since)?;
        }
        if happened.is_empty() && !(is_over && is_known) {
            let code = if is_over {
                -ERESTARTNOINTR
            } else {
                -ERESTARTNOHAND
            };
            self.await_shortcut(t, notification, (code, Some(Instant::now() + SOON)))?;
        } else {
            let stored = wait.store(&memory, &happened).map(|()| happened.len());
            let glance = self.glance_of_list(nr, &wait);
            self.ends_wait(t, notification, stored, (news, glance))?;
        }
        // They come behind what has been found: that cannot be found again.
        self.take_queued_signals(t).map(|()| true)
    }

    /// A wait for a list that the guest could make by itself.
    fn glance_of_list(&self, nr: u64, wait: &ListWait) -> Option<Glance> {
        wait.time.filter(Duration::is_zero)?;
        let (desk, mut as_of) = (self.desk(), Instant::now());
        let watched = desk
            .shortcuts
            .all
            .iter()
            .filter_map(|one| Some((one, one.ends.watch.as_ref()?)));
        let entry = |(one, watch): (&Shortcut, &Watch)| {
            let (asked, had_nothing) = one.list_asked;
            as_of = as_of.min(asked);
            let fits = one.may_be_spun_on() && watch.events as u16 & POLLIN == READABLE;
            (fits && had_nothing).then_some((watch.data, Some(watch.fd)))
        };
        let entries = watched
            .filter(|(_, watch)| watch.list == wait.list)
            .map(entry);
        let entries = entries.collect::<Option<_>>()?;
        Some(Glance {
            nr,
            list: wait.list,
            entries,
            as_of,
        })
    }

    /// What has happened to the list, for a call that began `since`.
    fn look_at_list(
        &mut self,
        t: usize,
        wait: &ListWait,
        keys: &[Key],
        since: Instant,
    ) -> io::Result<(Vec<Readiness>, News)> {
        let asked = |holds: &dyn Fn(Instant, bool) -> bool| {
            let holds = |one: &Shortcut| {
                keys.contains(&one.key) && holds(one.list_asked.0, one.list_asked.1)
            };
            self.desk().shortcuts.all.iter().any(holds)
        };
        // Where the program has room for few, the others get their turn: those of home, and the next shortcut.
        let is_homes_turn = !asked(&|at, _| at.elapsed() < SOON);
        let is_unchanged =
            asked(&|at, had_nothing| had_nothing && at >= self.informed.needs(None, since));
        let mut happened = match is_homes_turn {
            true => self.happened_at_home(t, wait, keys)?,
            false => Vec::new(),
        };
        let mut news = if happened.is_empty() {
            News::Nothing
        } else {
            News::Any
        };
        for key in keys {
            let mut desk = self.desk();
            let shortcut = desk.shortcuts.get(*key).ok_or(io::ErrorKind::NotFound)?;
            let data = shortcut.data().unwrap_or_default();
            if let Some(same) = happened.iter_mut().find(|one| one.data == data) {
                same.events |= shortcut.tell_list();
            } else if happened.len() < wait.most
                && let events @ 1.. = shortcut.tell_list()
            {
                happened.push(Readiness { events, data });
                news = news.and(Some(*key));
                desk.shortcuts.to_the_back(*key);
            }
        }
        if happened.is_empty() && !is_homes_turn && !is_unchanged {
            happened = self.happened_at_home(t, wait, keys)?;
            news = if happened.is_empty() { news } else { News::Any };
        }
        Ok((happened, news))
    }

    /// What home's list says, but for the room that it sees in these.
    fn happened_at_home(
        &mut self,
        t: usize,
        wait: &ListWait,
        keys: &[Key],
    ) -> io::Result<Vec<Readiness>> {
        let asked = Instant::now();
        let mut happened = list_at_home(&mut self.threads[t].deputy, wait)?;
        // What is left out may have taken the place of something else.
        let is_all = happened.len() < wait.most;
        let mut desk = self.desk();
        let all = desk.shortcuts.all.iter_mut();
        let mut theirs: Vec<&mut Shortcut> = all.filter(|one| keys.contains(&one.key)).collect();
        happened.retain_mut(|one| {
            if theirs
                .iter()
                .any(|shortcut| shortcut.data() == Some(one.data))
            {
                one.events &= !u32::from(POLLOUT);
            }
            one.events != 0
        });
        theirs
            .iter_mut()
            .for_each(|one| one.list_asked = (asked, is_all && happened.is_empty()));
        Ok(happened)
    }

    /// `epoll_ctl` that concerns these shortcuts: one goes on if only what is waited for changes. False: the call is for home.
    pub(super) fn list_change_by(
        &mut self,
        t: usize,
        notification: &Notification,
        keys: &[Key],
    ) -> io::Result<bool> {
        let [list, how, fd, at, ..] = notification.args;
        let (list, how, fd) = (list as i32, u64::from(how as u32), fd as i32);
        let wanted = match how {
            epoll::REMOVES => None,
            _ => Readiness::at(&self.memory(t), at),
        };
        let is_followed = |one: &Shortcut| {
            let is_plain = |watch: &Watch| match wanted {
                Some(wanted) => wanted.data == watch.data && wanted.events & UNUSUAL == 0,
                None => how == epoll::REMOVES,
            };
            let watch = one.ends.watch.as_ref();
            watch.is_some_and(|watch| (watch.list, watch.fd) == (list, fd) && is_plain(watch))
        };
        // What home tells of another descriptor must not be taken for that of a shortcut.
        let is_mistaken = |watch: &Watch| {
            watch.list == list && wanted.is_some_and(|wanted| wanted.data == watch.data)
        };
        let must_end = |one: &Shortcut| {
            let is_named = one.ends.concerning().contains(&fd)
                || one.ends.watch.as_ref().is_some_and(is_mistaken);
            keys.contains(&one.key) && is_named && !is_followed(one)
        };
        self.end_shortcuts(t, &self.keys_of_shortcuts(must_end))?;
        let [key] = self.keys_of_shortcuts(is_followed)[..] else {
            return Ok(false);
        };
        let event = wanted.map(Readiness::bytes).unwrap_or_default();
        let result = self.threads[t].deputy.try_call_with(
            abi::SYS_EPOLL_CTL,
            notification.args,
            3,
            &event,
        )?;
        if result == 0 {
            self.on_shortcut(key, |one| {
                one.is_watched_for(wanted.map_or(0, |wanted| wanted.events))
            })?;
            // Another thread may be waiting.
            self.desk().shortcuts.has_news = true;
        }
        self.complete(t, notification, result)?;
        self.take_queued_signals(t).map(|()| true)
    }
}

/// A wait that does not wait.
fn list_at_home(deputy: &mut Deputy, wait: &ListWait) -> io::Result<Vec<Readiness>> {
    let place = deputy.base + INLINE_IN;
    let request = Request {
        flags: OUT_BY_RESULT | (Readiness::LEN as u64) << UNIT_SHIFT,
        nr: abi::SYS_EPOLL_WAIT,
        args: [wait.list as u64, place, wait.most as u64, 0, 0, 0],
        out_ptr: place,
        out_max: (wait.most * Readiness::LEN) as u64,
        ..Request::default()
    };
    let (_, found) = deputy.rpc(&request, &[])?;
    Ok(Readiness::all(&found).collect())
}

/// A shortcut has ended. A program that has found no room in it waits for the news of room, which home, where there always was some, would not have.
pub(super) fn watch_anew(deputy: &mut Deputy, watch: &Watch) -> io::Result<()> {
    if watch.events & EDGE != 0 {
        let (events, data) = (watch.events, watch.data);
        let args = [watch.list as u64, epoll::CHANGES, watch.fd as u64, 0, 0, 0];
        deputy.try_call_with(
            abi::SYS_EPOLL_CTL,
            args,
            3,
            &Readiness { events, data }.bytes(),
        )?;
    }
    Ok(())
}
