//! epoll on direct streams. The instance stays at home, and the host substitutes their readiness.

use std::io;
use std::time::{Duration, Instant};

use super::{HOME_POLL_INTERVAL, READABLE};
use crate::guest::fastpath::{FastPath, IoOutcome, PollSet};
use crate::guest::host::Syscall;
use crate::guest::ipc::stream::Streams;
use crate::guest::ipc::stream::link::DirectStream;
use crate::guest::ipc::stream::poll_wait::{finish_wait, remaining_timeout};
use crate::guest::ipc::{Revealed, Served, served};
use crate::guest::task::{Action, Current, padded};
use crate::migrate::deputy::Deputy;
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::ids::Fd;
use crate::syscall::epoll::{self, EDGE, ListWait, Readiness, UNUSUAL};
use crate::syscall::streams::{POLLIN, POLLOUT};
use crate::wire::channel::{INLINE_IN, OUT_BY_RESULT, Request, UNIT_SHIFT};
use crate::wire::shortcut::{Key, Promise, Watch};

impl Streams {
    pub(super) fn epoll_wait(
        &self,
        current: &mut Current,
        call: &Syscall,
        keys: &[Key],
        fastpath: &mut FastPath,
    ) -> io::Result<Served> {
        let memory = current.memory();
        let Some(wait) = ListWait::of(call.nr, &call.args, &memory) else {
            return self.fall_back(current, keys);
        };
        let is_member = |stream: &DirectStream| {
            stream
                .ends
                .watch
                .as_ref()
                .is_some_and(|watch| watch.list == wait.list)
        };
        self.end(
            current,
            &self.keys(|stream| keys.contains(&stream.key) && !is_member(stream)),
        )?;
        if !self.advance_all(current, &self.keys(is_member))? {
            return Ok(None);
        }
        if let Some(action) = current.deliver_before(call)? {
            return Ok(served(action));
        }
        if wait.time != Some(Duration::ZERO) {
            fastpath.end_burst();
        }
        let began = current.thread_mut().first_seen(call);
        let has_expired = remaining_timeout(current, call, wait.time) == Some(Duration::ZERO);
        let keys =
            self.keys(|stream| is_member(stream) && stream.flow.promised() == Promise::Drained);
        // Events are consumed here, so signals must not be collected until they are returned.
        let (events, revealed) = self.take_events(current, &wait, &keys, began)?;
        if events.is_empty() {
            if !has_expired {
                return Ok(self.block(-ERESTARTNOHAND, Some(HOME_POLL_INTERVAL)));
            }
            let mut is_fresh = true;
            for key in keys {
                is_fresh &= self.is_fresh_for_poll(current, key, began, fastpath)?;
            }
            if !is_fresh {
                return Ok(self.block(-ERESTARTNOINTR, Some(HOME_POLL_INTERVAL)));
            }
        }
        let result = finish_wait(current, wait.store(&memory, &events).map(|()| events.len()));
        Ok(Some((
            IoOutcome::Poll(result, self.delegable_epoll(call.nr, &wait)),
            revealed,
        )))
    }

    fn delegable_epoll(&self, nr: u64, wait: &ListWait) -> Option<PollSet> {
        wait.time.filter(Duration::is_zero)?;
        let mut set = PollSet {
            nr,
            epoll: Fd(wait.list),
            entries: Vec::new(),
            as_of: Instant::now(),
        };
        for stream in &self.links().all {
            if let Some(watch) = &stream.ends.watch
                && watch.list == wait.list
            {
                let (at, was_empty) = stream.epoll_checked;
                if !was_empty
                    || !stream.allows_spinning()
                    || watch.events as u16 & POLLIN != READABLE
                {
                    return None;
                }
                set.as_of = set.as_of.min(at);
                set.entries.push((watch.data, Some(Fd(watch.fd))));
            }
        }
        Some(set)
    }

    /// Home and the streams take turns, so that a small event buffer starves none of them.
    fn take_events(
        &self,
        current: &mut Current,
        wait: &ListWait,
        keys: &[Key],
        began: Instant,
    ) -> io::Result<(Vec<Readiness>, Revealed)> {
        let was_checked = |test: &dyn Fn((Instant, bool)) -> bool| {
            self.links()
                .all
                .iter()
                .any(|stream| keys.contains(&stream.key) && test(stream.epoll_checked))
        };
        let home_is_first = !was_checked(&|(at, _)| at.elapsed() < HOME_POLL_INTERVAL);
        let home_is_idle = was_checked(&|(at, was_empty)| {
            was_empty && at >= current.freshness().required(None, began)
        });
        let mut events = match home_is_first {
            true => self.take_home_events(current.deputy(), wait, keys)?,
            false => Vec::new(),
        };
        let mut revealed = if events.is_empty() {
            Revealed::Nothing
        } else {
            Revealed::Anything
        };
        for &key in keys {
            let mut links = self.links();
            let stream = links.get(key).ok_or(io::ErrorKind::NotFound)?;
            let data = stream.epoll_data().unwrap_or_default();
            if let Some(same) = events.iter_mut().find(|event| event.data == data) {
                same.events |= stream.take_epoll_events();
            } else if events.len() < wait.most
                && let ready @ 1.. = stream.take_epoll_events()
            {
                events.push(Readiness {
                    events: ready,
                    data,
                });
                revealed = revealed.and(Some(key));
                links.move_to_back(key);
            }
        }
        if events.is_empty() && !home_is_first && !home_is_idle {
            events = self.take_home_events(current.deputy(), wait, keys)?;
            if !events.is_empty() {
                revealed = Revealed::Anything;
            }
        }
        Ok((events, revealed))
    }

    /// Omits `EPOLLOUT` of the streams, whose kernel objects are always empty.
    fn take_home_events(
        &self,
        deputy: &mut Deputy,
        wait: &ListWait,
        keys: &[Key],
    ) -> io::Result<Vec<Readiness>> {
        let (now, buffer) = (Instant::now(), deputy.base + INLINE_IN);
        let request = Request {
            flags: OUT_BY_RESULT | (Readiness::LEN as u64) << UNIT_SHIFT,
            nr: abi::SYS_EPOLL_WAIT,
            args: padded([wait.list as u64, buffer, wait.most as u64]),
            out_ptr: buffer,
            out_max: (wait.most * Readiness::LEN) as u64,
            ..Request::default()
        };
        let mut events = Vec::from_iter(Readiness::all(&deputy.rpc(&request, &[])?.1));
        let is_complete = events.len() < wait.most;
        let mut links = self.links();
        let members = Vec::from_iter(
            links
                .all
                .iter_mut()
                .filter(|stream| keys.contains(&stream.key)),
        );
        events.retain_mut(|event| {
            if members
                .iter()
                .any(|stream| stream.epoll_data() == Some(event.data))
            {
                event.events &= !u32::from(POLLOUT);
            }
            event.events != 0
        });
        for stream in members {
            stream.epoll_checked = (now, is_complete && events.is_empty());
        }
        Ok(events)
    }

    /// A stream survives a change of its event mask only.
    pub(super) fn epoll_ctl(
        &self,
        current: &mut Current,
        call: &Syscall,
        keys: &[Key],
    ) -> io::Result<Served> {
        let [instance, operation, fd, address, ..] = call.args;
        let (instance, fd) = (instance as i32, fd as i32);
        let removes = u64::from(operation as u32) == epoll::REMOVES;
        let wanted = if removes {
            None
        } else {
            Readiness::at(&current.memory(), address)
        };
        let changes_mask = |watch: &Watch| {
            (watch.list, watch.fd) == (instance, fd)
                && wanted.map_or(removes, |wanted| {
                    wanted.data == watch.data && wanted.events & UNUSUAL == 0
                })
        };
        let survives = |stream: &DirectStream| stream.ends.watch.as_ref().is_some_and(changes_mask);
        // Another fd with the same data would be mistaken for the stream.
        let collides = |watch: &Watch| {
            watch.list == instance && wanted.is_some_and(|wanted| wanted.data == watch.data)
        };
        let must_end = |stream: &DirectStream| {
            keys.contains(&stream.key)
                && (stream.ends.concerning().contains(&fd)
                    || stream.ends.watch.as_ref().is_some_and(collides))
                && !survives(stream)
        };
        self.end(current, &self.keys(must_end))?;
        let [key] = self.keys(survives)[..] else {
            return Ok(None);
        };
        let event = wanted.map(Readiness::bytes).unwrap_or_default();
        let result = current
            .deputy()
            .try_call_with(abi::SYS_EPOLL_CTL, call.args, 3, &event)?;
        if result == 0 {
            self.with(key, |stream| {
                stream.set_epoll_events(wanted.map_or(0, |wanted| wanted.events))
            })?;
            self.links().has_events = true;
        }
        Ok(served(Action::Reply(result)))
    }
}

/// Rearms an edge-triggered entry: the program may await an `EPOLLOUT` edge that home never saw.
pub(super) fn rearm_epoll(deputy: &mut Deputy, watch: &Watch) -> io::Result<()> {
    let Watch {
        list,
        fd,
        events,
        data,
        ..
    } = *watch;
    if events & EDGE != 0 {
        let args = padded([list as u64, epoll::CHANGES, fd as u64]);
        deputy.try_call_with(
            abi::SYS_EPOLL_CTL,
            args,
            3,
            &Readiness { events, data }.bytes(),
        )?;
    }
    Ok(())
}
