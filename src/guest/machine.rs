//! What the guests of a host have in common: their kernel tells of all of them by one listener and one signal. Each guest has a thread. Those whose
//! guests run listen themselves, and pass on what is for another; where many run, one more thread hands out what comes.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use crate::guest::inbox::Inbox;
use crate::guest::mutex::lock;
use crate::guest::openings::Openings;
use crate::guest::shelf::Shelf;
use crate::guest::trail::Trails;
use crate::image::sandbox::Numbers;
use crate::sys::abi::ENOSYS;
use crate::sys::inject::{Injector, Notified};
use crate::sys::poll::{self, Interest, Source};
use crate::sys::ptrace;
use crate::sys::seccomp::{Listener, Notification, Response};
use crate::sys::unix::SignalFd;
use crate::wire::client::Welcome;
use crate::wire::cpu::Cpu;

/// How long a guest's notification is waited for before it is seen whether another thread has taken it.
const SOON: Duration = Duration::from_millis(2);
/// How often those that wait are looked at while another guest runs.
const LOOK: Duration = Duration::from_millis(20);
/// So many guests that run listen themselves, though each call wakes all of them. Most of a pipeline waits for home at any time.
const FEW: usize = 4;

/// What a guest does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Does {
    Run,
    /// All of its threads are in calls.
    Wait,
    /// And nothing has come for it for a while.
    WaitLong,
}

pub struct Machine {
    pub listener: Listener,
    /// What a guest watches that is alone.
    sources: [Source; 2],
    /// This node, and the port of its mosd.
    pub me: Ipv4Addr,
    pub port: u16,
    /// Numbers new threads and processes.
    numbers: Mutex<Option<Numbers>>,
    pub shelf: Shelf,
    pub openings: Openings,
    pub trails: Trails,
    cpu: Cpu,
    /// With which guests begin that become other programs ([`seed`](crate::image::seed)); `None`: they cannot here.
    pub seed: Option<File>,
    crowd: Mutex<Crowd>,
    /// Home may have programs begin where others have ended.
    pub has_followers: AtomicBool,
    /// Whether parents may keep what their children have used, once the warden has said that.
    pub keeps_legacies: OnceLock<bool>,
    /// Held by who receives from the listener.
    reads: Mutex<()>,
    /// Some guest has left.
    left: Condvar,
}

struct Crowd {
    /// Tells of stops and ends.
    children: SignalFd,
    /// By the numbers here of all threads.
    inboxes: HashMap<i32, Arc<Inbox>>,
    /// How many guests there are, and how many of them run: of the others, all threads are in calls.
    guests: usize,
    running: usize,
    /// A byte has the thread that hands out what comes look whether it is to.
    post: Option<UnixStream>,
    /// It hands out what comes.
    hands_out: bool,
    /// When those that wait were last looked at, and whether one may have stopped or ended since: then whoever was told of that is to look again.
    looked_at: Instant,
    unseen: bool,
}

impl Crowd {
    /// Looks who has stopped or ended.
    fn look(&mut self) {
        (self.looked_at, self.unseen) = (Instant::now(), false);
        self.look_at(|_| true);
    }

    fn look_at(&self, is_meant: impl Fn(&Inbox) -> bool) {
        for (tid, inbox) in &self.inboxes {
            if is_meant(inbox) && ptrace::stop_is_there(*tid).unwrap_or(true) {
                inbox.ring_for_stop();
            }
        }
    }

    /// Some thread has stopped or ended: `own` is told, and sees for itself. Those that only wait are looked at now and then.
    fn is_told(&mut self, own: &Inbox) {
        if self.guests == 1 {
            return;
        }
        self.unseen = true;
        if self.running > usize::from(own.runs()) {
            self.look_at(|other| other.runs() && !std::ptr::eq(own, other));
        }
    }

    /// Looks at those who were not looked at then: also at the one who does this now.
    fn look_again(&mut self) {
        if self.patience().is_zero() {
            self.look();
        }
    }

    /// How long nobody need look again.
    fn patience(&self) -> Duration {
        match self.unseen {
            true => LOOK.saturating_sub(self.looked_at.elapsed()),
            false => Duration::MAX,
        }
    }
}

impl Machine {
    pub fn new(
        (listener, children): (Listener, SignalFd),
        here: &Welcome,
        numbers: Option<Numbers>,
    ) -> Machine {
        Machine {
            sources: [Source::new(&listener), Source::new(&children)],
            listener,
            me: here.address,
            port: here.port,
            cpu: here.cpu,
            seed: None,
            numbers: Mutex::new(numbers),
            shelf: Shelf::default(),
            openings: Openings::default(),
            trails: Trails::default(),
            crowd: Mutex::new(Crowd {
                children,
                inboxes: HashMap::new(),
                guests: 0,
                running: 0,
                post: None,
                hands_out: false,
                looked_at: Instant::now(),
                unseen: false,
            }),
            has_followers: AtomicBool::new(true),
            keeps_legacies: OnceLock::new(),
            reads: Mutex::new(()),
            left: Condvar::new(),
        }
    }

    /// As [`unfit`], of this node.
    pub fn unfit(&self, needs: &Cpu, begins: bool) -> Option<String> {
        unfit(&self.cpu, self.me, (needs, begins))
    }

    /// The next thread or process that is made here gets this number, if the kernel allows that, and nobody else is numbered before `make` is over.
    pub fn numbered<T>(&self, number: i32, make: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut numbers = lock(&self.numbers);
        if let Some(numbers) = &mut *numbers {
            numbers.next(number)?;
        }
        make()
    }

    /// A thread of a guest: what is told of it is for this inbox.
    pub fn add(&self, tid: i32, inbox: &Arc<Inbox>) {
        let mut crowd = lock(&self.crowd);
        crowd.guests += usize::from(!inbox.set_here(true));
        crowd.inboxes.insert(tid, Arc::clone(inbox));
    }

    pub fn remove(&self, tid: i32) {
        lock(&self.crowd).inboxes.remove(&tid);
    }

    /// Gives who makes call `id` a copy of a file, as descriptor `at`.
    ///
    /// # Errors
    ///
    /// When it can have no such descriptor.
    pub fn give(&self, id: u64, file: BorrowedFd<'_>, at: i32) -> io::Result<()> {
        let at = Some(at as u32);
        let given = self.listener.add_fd(id, file, at, false, false);
        given.map(drop)
    }

    /// A guest is here no longer.
    pub fn leaves(&self, inbox: &Arc<Inbox>) {
        self.rests(inbox);
        let mut crowd = lock(&self.crowd);
        crowd.inboxes.retain(|_, other| !Arc::ptr_eq(other, inbox));
        crowd.guests -= usize::from(inbox.set_here(false));
        if crowd.guests == 0 {
            self.left.notify_all();
        }
    }

    /// Waits until no guest is left.
    pub fn wait_for_all(&self) {
        let some = |crowd: &mut Crowd| crowd.guests > 0;
        let waited = self.left.wait_while(lock(&self.crowd), some);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Whether others are here.
    pub fn is_crowded(&self) -> bool {
        lock(&self.crowd).guests > 1
    }

    /// The guest of this inbox is about to run: it may make calls from now on.
    ///
    /// # Errors
    ///
    /// When there can be no thread that hands out what comes.
    pub fn runs(self: &Arc<Self>, inbox: &Inbox) -> io::Result<()> {
        if inbox.set_running(true) {
            return Ok(());
        }
        let mut crowd = lock(&self.crowd);
        crowd.running += 1;
        if crowd.running > FEW && !crowd.hands_out {
            crowd.hands_out = true;
            match crowd.post.as_ref() {
                // One that is full looks as well.
                Some(mut post) => drop(post.write(&[0])),
                None => crowd.post = Some(self.post()?),
            }
        }
        Ok(())
    }

    /// All of its threads are in calls.
    pub fn rests(&self, inbox: &Inbox) {
        if inbox.set_running(false) {
            lock(&self.crowd).running -= 1;
        }
    }

    /// What the guest of this inbox watches beside what is its own, and for how long at most.
    pub fn sources(&self, inbox: &Inbox, does: Does) -> ([Source; 3], Duration) {
        if does != Does::Run {
            self.rests(inbox);
        }
        let [listener, children] = self.sources;
        let mut crowd = lock(&self.crowd);
        crowd.look_again();
        let patience = match inbox.is_hushed() {
            true => Duration::ZERO,
            false => crowd.patience(),
        };
        let others_rest = crowd.running == usize::from(inbox.runs());
        // Others that run would not notice that they are to listen again.
        crowd.hands_out &= !others_rest;
        let (watched, most) = match does {
            _ if crowd.guests == 1 => ([listener, children], Duration::MAX),
            Does::Run if !crowd.hands_out => ([listener, children], Duration::MAX),
            Does::Run => ([Source::NONE; 2], Duration::MAX),
            // All that can happen to it is to be killed, and most waits are short.
            Does::Wait => ([Source::NONE; 2], LOOK),
            Does::WaitLong if others_rest => ([Source::NONE, children], Duration::MAX),
            Does::WaitLong => ([Source::NONE; 2], Duration::MAX),
        };
        ([watched[0], watched[1], inbox.source()], patience.min(most))
    }

    /// Takes what [`Machine::sources`] tell of. Whether a thread of the guest may have stopped or ended.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn receive(&self, inbox: &Inbox, [told, stopped, rang]: [bool; 3]) -> io::Result<bool> {
        if told {
            self.take(Some(inbox))?;
        }
        let stopped_before = match rang {
            true => inbox.hush(),
            false => inbox.was_hushed(),
        };
        if stopped {
            self.children_changed(Some(inbox));
        }
        Ok(stopped || stopped_before)
    }

    /// Takes the notifications that are there, to be served later.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn receive_all(&self, inbox: &Inbox) -> io::Result<()> {
        while self.take(Some(inbox))? {}
        Ok(())
    }

    /// Takes a notification, if one is there, for whom it is; `own` need not be woken.
    fn take(&self, own: Option<&Inbox>) -> io::Result<bool> {
        let only = lock(&self.reads);
        if !self.listener.wait_readable(0)? {
            return Ok(false);
        }
        let received = self.listener.recv()?;
        drop(only);
        let Some(notification) = received else {
            return Ok(true);
        };
        let inbox = lock(&self.crowd).inboxes.get(&notification.pid).cloned();
        let Some(inbox) = inbox else {
            let nobody = Response::Error(ENOSYS);
            return self.listener.send(notification.id, nobody).map(|_| true);
        };
        inbox.put(notification);
        if !own.is_some_and(|own| std::ptr::eq(own, &*inbox)) {
            inbox.ring();
        }
        Ok(true)
    }

    /// Some thread has stopped or ended.
    fn children_changed(&self, own: Option<&Inbox>) {
        let mut crowd = lock(&self.crowd);
        while crowd.children.take().is_some() {}
        match own {
            Some(own) => crowd.is_told(own),
            None => crowd.look(),
        }
    }

    fn post(self: &Arc<Self>) -> io::Result<UnixStream> {
        let (bell, rings) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        let machine = Arc::clone(self);
        let thread = std::thread::Builder::new().name("post".to_owned());
        thread.spawn(move || {
            if let Err(error) = machine.hand_out(rings) {
                log::error!("guest processes lost: {error}");
                std::process::exit(1);
            }
        })?;
        Ok(bell)
    }

    fn hand_out(&self, mut rings: UnixStream) -> io::Result<()> {
        let fds = [
            rings.as_raw_fd(),
            self.listener.as_raw_fd(),
            lock(&self.crowd).children.as_raw_fd(),
        ];
        let fds = fds.map(|fd| (fd, Interest::Read));
        loop {
            let watched = if lock(&self.crowd).hands_out { 3 } else { 1 };
            let ready = poll::wait(&fds[..watched], None)?;
            if ready[0] && rings.read(&mut [0; 64])? == 0 {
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

    /// A call injected into a stopped thread of the guest of this inbox, which its filter may notify.
    ///
    /// # Errors
    ///
    /// As [`Injector::call`].
    pub fn call_through(
        &self,
        inbox: &Inbox,
        injector: &mut Injector,
        nr: u64,
        args: [u64; 6],
    ) -> io::Result<u64> {
        injector.call_through(nr, args, &Own(self, inbox))
    }

    /// The next notification of a thread of the guest of this inbox, if it comes soon.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn next_of(&self, inbox: &Inbox, tid: i32) -> io::Result<Option<Notification>> {
        Own(self, inbox).next_of(tid, SOON)
    }
}

/// Why a process cannot run on a node with this processor, or would not be able to go home: what it may depend on, and whether it will on what it sees
/// here, where it begins.
pub fn unfit(here: &Cpu, node: Ipv4Addr, (needs, begins): (&Cpu, bool)) -> Option<String> {
    if let Some(lacking) = here.lacks(needs) {
        return Some(format!(
            "node {node} {lacking}, which the process may depend on"
        ));
    }
    let more = here.shows_more(needs).filter(|_| begins)?;
    Some(format!(
        "it could start using {more} on node {node}, which its home node lacks"
    ))
}

/// What is told of one guest.
struct Own<'a>(&'a Machine, &'a Inbox);

impl Notified for Own<'_> {
    fn next_of(&self, tid: i32, limit: Duration) -> io::Result<Option<Notification>> {
        let Own(machine, inbox) = self;
        if lock(&machine.crowd).hands_out {
            return Ok(inbox.wait_for(tid, limit));
        }
        if let Some(taken) = inbox.wait_for(tid, Duration::ZERO) {
            return Ok(Some(taken));
        }
        // Another guest's thread may take it first.
        let [listener, _] = machine.sources;
        let ready = poll::wait(
            &[listener, inbox.source()].map(Source::to_read),
            Some(limit),
        )?;
        if ready[1] {
            inbox.hush_for_now();
        }
        if ready[0] {
            machine.take(Some(inbox))?;
        }
        Ok(inbox.wait_for(tid, Duration::ZERO))
    }

    fn answer(&self, id: u64, response: Response) -> io::Result<()> {
        self.0.listener.send(id, response).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{process, trial};

    /// Whoever is told, and whoever looks again: the one that has stopped may be the same.
    #[test]
    fn a_stop_that_another_was_told_of_is_seen_soon() {
        let [own, other] = [(); 2].map(|()| Arc::new(Inbox::new().unwrap()));
        let pid = trial::child(|| {
            loop {
                std::thread::park();
            }
        });
        let mut crowd = Crowd {
            children: SignalFd::new(&[libc::SIGCHLD]).unwrap(),
            inboxes: HashMap::from([(pid, other.clone())]),
            guests: 2,
            running: 0,
            post: None,
            hands_out: false,
            looked_at: Instant::now(),
            unseen: false,
        };
        process::kill(pid, libc::SIGSTOP).unwrap();
        while !ptrace::stop_is_there(pid).unwrap() {
            std::thread::yield_now();
        }
        crowd.looked_at = Instant::now() + LOOK;
        crowd.is_told(&own);
        crowd.look_again();
        assert!(!other.hush() && crowd.patience() <= LOOK);
        crowd.looked_at = Instant::now() - LOOK;
        crowd.look_again();
        assert!(other.hush());
        assert_eq!(crowd.patience(), Duration::MAX);
        other.set_running(true);
        crowd.running = 1;
        crowd.is_told(&other);
        assert!(!other.hush(), "it sees for itself");
        crowd.is_told(&own);
        assert!(other.hush(), "one that runs is told at once");
        process::kill(pid, libc::SIGKILL).unwrap();
    }
}
