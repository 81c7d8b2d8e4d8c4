//! Routes seccomp notifications and ptrace stops to the guests' threads.
//!
//! The threads of running guests read the listener themselves and pass on what is for another
//! guest. If many guests run, a router thread reads it instead.

mod callers;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::callers::Caller;
use crate::guest::host::inbox::Inbox;
use crate::guest::host::{Origin, Syscall, lock, traced};
use crate::image::restore::sandbox::Numbers;
use crate::sys::abi::ENOSYS;
use crate::sys::ids::Pid;
use crate::sys::inject::{Injector, Notified};
use crate::sys::poll::{self, Interest, Source};
use crate::sys::ptrace;
use crate::sys::seccomp::{Listener, Notification, Response};
use crate::sys::unix::SignalFd;
use crate::wire::client::Welcome;
use crate::wire::cpu::Cpu;

/// How long to wait before checking whether another thread has received a notification.
const NOTIFICATION_WAIT: Duration = Duration::from_millis(2);
/// How often blocked guests are checked for stops while another guest runs.
const SCAN_INTERVAL: Duration = Duration::from_millis(20);
/// Up to this many running guests read the listener, although each syscall wakes them all.
const MAX_LISTENERS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Running,
    /// All threads are in syscalls.
    Blocked,
    /// Blocked, with no recent event.
    Idle,
}

pub struct Host {
    listener: Listener,
    /// The listener and `SIGCHLD`.
    sources: [Source; 2],
    node: Ipv4Addr,
    port: u16,
    /// Its filter was built for guests with recovery points.
    takes_points: bool,
    pids: Mutex<Option<Numbers>>,

    cpu: Cpu,
    /// Executed to clear an address space; `None` if in-place exec is impossible here.
    minimal_elf: Option<File>,
    registry: Mutex<Registry>,

    receiving: Mutex<()>,
    emptied: Condvar,
}

struct Registry {
    children: SignalFd,
    inboxes: HashMap<Pid, Arc<Inbox>>,
    callers: HashMap<Pid, Caller>,
    guests: usize,
    running: usize,
    /// Wakes the router thread.
    router: Option<UnixStream>,
    is_routing: bool,
    scanned_at: Instant,
    needs_scan: bool,
}

impl Registry {
    fn scan(&mut self) {
        (self.scanned_at, self.needs_scan) = (Instant::now(), false);
        self.scan_matching(|_| true);
    }

    fn scan_matching(&self, matches: impl Fn(&Inbox) -> bool) {
        for (tid, inbox) in &self.inboxes {
            if matches(inbox) && ptrace::stop_is_there(tid.0).unwrap_or(true) {
                inbox.wake_for_stop();
            }
        }
    }

    /// The receiver, `own`, checks itself. Running guests are checked now, and blocked ones later.
    fn on_sigchld(&mut self, own: &Inbox) {
        if self.guests == 1 {
            return;
        }
        self.needs_scan = true;
        if self.running > usize::from(own.is_running()) {
            self.scan_matching(|other| other.is_running() && !std::ptr::eq(own, other));
        }
    }

    fn scan_if_due(&mut self) {
        if self.timeout().is_zero() {
            self.scan();
        }
    }

    fn timeout(&self) -> Duration {
        match self.needs_scan {
            true => SCAN_INTERVAL.saturating_sub(self.scanned_at.elapsed()),
            false => Duration::MAX,
        }
    }
}

impl Host {
    pub fn new(
        (listener, children): (Listener, SignalFd),
        here: &Welcome,
        pids: Option<Numbers>,
        minimal_elf: Option<File>,
    ) -> Host {
        Host {
            sources: [Source::new(&listener), Source::new(&children)],
            listener,
            node: here.address,
            port: here.port,
            takes_points: false,
            cpu: here.cpu,
            minimal_elf,
            pids: Mutex::new(pids),

            registry: Mutex::new(Registry {
                children,
                inboxes: HashMap::new(),
                callers: HashMap::new(),
                guests: 0,
                running: 0,
                router: None,
                is_routing: false,
                scanned_at: Instant::now(),
                needs_scan: false,
            }),

            receiving: Mutex::new(()),
            emptied: Condvar::new(),
        }
    }

    pub(crate) fn cpu(&self) -> &Cpu {
        &self.cpu
    }

    pub fn cpu_mismatch(&self, needs: &Cpu, is_new: bool) -> Option<String> {
        cpu_mismatch(&self.cpu, self.node, (needs, is_new))
    }

    /// Gives the thread or process that `make` creates this pid, if the kernel allows it.
    pub fn with_next_pid<T>(
        &self,
        pid: Pid,
        make: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut pids = lock(&self.pids);
        if let Some(pids) = &mut *pids {
            pids.next(pid.0)?;
        }
        make()
    }

    pub fn add_thread(&self, tid: Pid, inbox: &Arc<Inbox>) {
        let mut registry = lock(&self.registry);
        registry.guests += usize::from(!inbox.set_registered(true));
        registry.inboxes.insert(tid, Arc::clone(inbox));
    }

    pub fn remove_thread(&self, tid: Pid) {
        let mut registry = lock(&self.registry);
        registry.inboxes.remove(&tid);
        registry.callers.remove(&tid);
    }

    pub fn remove_guest(&self, inbox: &Arc<Inbox>) {
        self.mark_blocked(inbox);
        let mut registry = lock(&self.registry);
        let Registry {
            inboxes, callers, ..
        } = &mut *registry;
        inboxes.retain(|_, other| !Arc::ptr_eq(other, inbox));
        callers.retain(|tid, _| inboxes.contains_key(tid));
        registry.guests -= usize::from(inbox.set_registered(false));
        if registry.guests == 0 {
            self.emptied.notify_all();
        }
    }

    pub fn wait_for_all(&self) {
        let some = |registry: &mut Registry| registry.guests > 0;
        let waited = self.emptied.wait_while(lock(&self.registry), some);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    pub(crate) fn count_guests(&self) -> usize {
        lock(&self.registry).guests
    }

    pub fn has_other_guests(&self) -> bool {
        lock(&self.registry).guests > 1
    }

    /// Must be called before a thread of the guest resumes.
    pub fn mark_running(self: &Arc<Self>, inbox: &Inbox) -> io::Result<()> {
        if inbox.set_running(true) {
            return Ok(());
        }
        let mut registry = lock(&self.registry);
        registry.running += 1;
        if registry.running > MAX_LISTENERS && !registry.is_routing {
            registry.is_routing = true;
            match registry.router.as_ref() {
                Some(mut router) => drop(router.write(&[0])),
                None => registry.router = Some(self.start_router()?),
            }
        }
        Ok(())
    }

    pub fn mark_blocked(&self, inbox: &Inbox) {
        if inbox.set_running(false) {
            lock(&self.registry).running -= 1;
        }
    }

    /// What a guest must poll for [`Host::receive`], and the longest timeout.
    pub fn sources(&self, inbox: &Inbox, activity: Activity) -> ([Source; 3], Duration) {
        if activity != Activity::Running {
            self.mark_blocked(inbox);
        }
        let [listener, children] = self.sources;
        let mut registry = lock(&self.registry);
        registry.scan_if_due();
        let timeout = match inbox.needs_check() {
            true => Duration::ZERO,
            false => registry.timeout(),
        };
        let others_blocked = registry.running == usize::from(inbox.is_running());
        // Other running guests would not notice that they have to listen again.
        registry.is_routing &= !others_blocked;
        let (watched, most) = match activity {
            _ if registry.guests == 1 => ([listener, children], Duration::MAX),
            Activity::Running if !registry.is_routing => ([listener, children], Duration::MAX),
            Activity::Running => ([Source::NONE; 2], Duration::MAX),
            // It can only be killed, and most waits are short.
            Activity::Blocked => ([Source::NONE; 2], SCAN_INTERVAL),
            Activity::Idle if others_blocked => ([Source::NONE, children], Duration::MAX),
            Activity::Idle => ([Source::NONE; 2], Duration::MAX),
        };
        ([watched[0], watched[1], inbox.source()], timeout.min(most))
    }

    /// Handles events on [`Host::sources`]. Returns whether a thread may have stopped or exited.
    pub fn receive(&self, inbox: &Inbox, is_ready: impl Fn(Source) -> bool) -> io::Result<bool> {
        let [notified, stopped] = self.sources.map(&is_ready);
        if notified {
            self.take(Some(inbox))?;
        }
        let stopped_before = match is_ready(inbox.source()) {
            true => inbox.acknowledge(),
            false => inbox.take_stop(),
        };
        if stopped {
            self.children_changed(Some(inbox));
        }
        Ok(stopped || stopped_before)
    }

    /// Moves all pending notifications to their inboxes.
    pub fn receive_all(&self, inbox: &Inbox) -> io::Result<()> {
        while self.take(Some(inbox))? {}
        Ok(())
    }

    fn take(&self, own: Option<&Inbox>) -> io::Result<bool> {
        let guard = lock(&self.receiving);
        if !self.listener.wait_readable(0)? {
            return Ok(false);
        }
        let received = self.listener.recv()?;
        drop(guard);
        let Some(notification) = received else {
            return Ok(true);
        };
        let Some(inbox) = self.register(&notification) else {
            let unknown = Response::Error(ENOSYS);
            return self.listener.send(notification.id, unknown).map(|_| true);
        };
        inbox.put(self.notified(notification));
        if !own.is_some_and(|own| std::ptr::eq(own, &*inbox)) {
            inbox.wake();
        }
        Ok(true)
    }

    /// Returns the inbox of the caller.
    fn register(&self, notification: &Notification) -> Option<Arc<Inbox>> {
        let (tid, mut registry) = (Pid(notification.pid), lock(&self.registry));
        let inbox = Arc::clone(registry.inboxes.get(&tid)?);
        if self.takes_points && !traced::is_enabled() {
            (registry.callers).insert(tid, Caller::Notified(notification.id));
        }
        Some(inbox)
    }

    fn children_changed(&self, own: Option<&Inbox>) {
        let mut registry = lock(&self.registry);
        // Instances of this signal merge, and a further one leaves the fd readable.
        registry.children.take();
        match own {
            Some(own) => registry.on_sigchld(own),
            None => registry.scan(),
        }
    }

    fn start_router(self: &Arc<Self>) -> io::Result<UnixStream> {
        let (waker, wakeups) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        let host = Arc::clone(self);
        let thread = std::thread::Builder::new().name("post".to_owned());
        thread.spawn(move || {
            if let Err(error) = host.route(wakeups) {
                log::error!("guest processes lost: {error}");
                std::process::exit(1);
            }
        })?;
        Ok(waker)
    }

    fn route(&self, mut wakeups: UnixStream) -> io::Result<()> {
        let fds = [
            wakeups.as_raw_fd(),
            self.listener.as_raw_fd(),
            lock(&self.registry).children.as_raw_fd(),
        ];
        let fds = fds.map(|fd| (fd, Interest::Read));
        loop {
            let watched = if lock(&self.registry).is_routing {
                3
            } else {
                1
            };
            let ready = poll::wait(&fds[..watched], None)?;
            if ready[0] && wakeups.read(&mut [0; 64])? == 0 {
                return Ok(());
            }
            if ready.get(1) == Some(&true) {
                self.take(None)?;
            }
            if ready.get(2) == Some(&true) {
                self.children_changed(None);
            }
        }
    }

    /// Injects a syscall that the guest's filter may intercept.
    pub fn call_through(
        &self,
        inbox: &Inbox,
        injector: &mut Injector,
        nr: u64,
        args: [u64; 6],
    ) -> io::Result<u64> {
        match traced::is_enabled() {
            true => injector.call_traced(nr, args),
            false => injector.call_through(nr, args, &GuestListener(self, inbox)),
        }
    }

    pub(crate) fn with_points(self, takes_points: bool) -> Host {
        Host {
            takes_points,
            ..self
        }
    }

    pub(crate) fn takes_points(&self) -> bool {
        self.takes_points
    }

    fn notified(&self, notification: Notification) -> Syscall {
        match traced::is_enabled() {
            true => Syscall::new(notification, Origin::Park),
            false => Syscall::new(notification, Origin::Notification),
        }
    }

    pub fn next_syscall(&self, inbox: &Inbox, tid: Pid) -> io::Result<Option<Syscall>> {
        Ok(GuestListener(self, inbox)
            .next_of(tid.0, NOTIFICATION_WAIT)?
            .map(|it| self.notified(it)))
    }
}

/// Why a process cannot run on this CPU. A new program must also see no features that its home node
/// lacks.
pub fn cpu_mismatch(here: &Cpu, node: Ipv4Addr, (needs, is_new): (&Cpu, bool)) -> Option<String> {
    if let Some(lacking) = here.lacks(needs) {
        return Some(format!(
            "node {node} {lacking}, which the process may depend on"
        ));
    }
    let more = here.shows_more(needs).filter(|_| is_new)?;
    Some(format!(
        "it could start using {more} on node {node}, which its home node lacks"
    ))
}

struct GuestListener<'a>(&'a Host, &'a Inbox);

impl Notified for GuestListener<'_> {
    fn next_of(&self, tid: i32, limit: Duration) -> io::Result<Option<Notification>> {
        let GuestListener(host, inbox) = self;
        if lock(&host.registry).is_routing {
            return Ok(inbox.wait_for(tid, limit));
        }
        if let Some(taken) = inbox.wait_for(tid, Duration::ZERO) {
            return Ok(Some(taken));
        }
        let [listener, _] = host.sources;
        let ready = poll::wait(
            &[listener, inbox.source()].map(Source::to_read),
            Some(limit),
        )?;
        if ready[1] {
            inbox.clear_wakeup();
        }
        if ready[0] {
            host.take(Some(inbox))?;
        }
        Ok(inbox.wait_for(tid, Duration::ZERO))
    }

    fn answer(&self, id: u64, response: Response) -> io::Result<()> {
        self.0.listener.send_reliably(id, response).map(drop)
    }
}

impl Host {
    pub fn node(&self) -> Ipv4Addr {
        self.node
    }

    /// The port of this node's mosd.
    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn minimal_elf(&self) -> Option<BorrowedFd<'_>> {
        self.minimal_elf.as_ref().map(|file| file.as_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{process, trial};

    #[test]
    fn a_stop_is_found_when_another_guest_consumes_sigchld() {
        let [own, other] = [(); 2].map(|()| Arc::new(Inbox::new().unwrap()));
        let pid = trial::child(|| {
            loop {
                std::thread::park();
            }
        });
        let mut registry = Registry {
            children: SignalFd::new(&[libc::SIGCHLD]).unwrap(),
            inboxes: HashMap::from([(Pid(pid), other.clone())]),
            callers: HashMap::new(),
            guests: 2,
            running: 0,
            router: None,
            is_routing: false,
            scanned_at: Instant::now(),
            needs_scan: false,
        };
        process::kill(pid, libc::SIGSTOP).unwrap();
        while !ptrace::stop_is_there(pid).unwrap() {
            std::thread::yield_now();
        }
        registry.scanned_at = Instant::now() + SCAN_INTERVAL;
        registry.on_sigchld(&own);
        registry.scan_if_due();
        assert!(!other.acknowledge() && registry.timeout() <= SCAN_INTERVAL);
        registry.scanned_at = Instant::now() - SCAN_INTERVAL;
        registry.scan_if_due();
        assert!(other.acknowledge());
        assert_eq!(registry.timeout(), Duration::MAX);
        other.set_running(true);
        registry.running = 1;
        registry.on_sigchld(&other);
        assert!(!other.acknowledge(), "it sees for itself");
        registry.on_sigchld(&own);
        assert!(other.acknowledge(), "one that runs is told at once");
        process::kill(pid, libc::SIGKILL).unwrap();
    }
}
