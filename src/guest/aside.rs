//! Who reads the memory of the home process is to see the guest's. When the guest has been here for a while, what home has of its memory is put aside, and
//! the warden watches the empty places: who touches one waits until the process is at home. It is put back before anybody uses or changes home's memory.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::memory::Aside;
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::guest::thread::{Phase, Thread};
use crate::image::calls::Calls;
use crate::migrate::deputy::Deputy;
use crate::sys::errno::is_cut;
use crate::sys::missing::Device;
use crate::sys::pagemap::PAGE;
use crate::sys::{abi, stub, writes};
use crate::wire::channel::{ASIDE, ASIDE_LIST, LIST, NO_CALL, PUT_BACK, Request};
use crate::wire::ctl::{DEVICE, ONLOOKERS};

/// How long the guest has been here, or left home's memory alone, before: short visits need not pay for it.
const SOON: Duration = Duration::from_millis(100);
/// After so long a call has made the descriptors that it makes, and takes none that home has for a moment.
const SETTLED: Duration = Duration::from_millis(100);
/// How soon it is tried again when home could not do it.
const AGAIN: Duration = Duration::from_secs(1);

/// Whether a thread's call, if it is in one, neither makes a descriptor nor ends the thread from now on.
fn is_settled(thread: &Thread) -> bool {
    match thread.phase() {
        Phase::InCall(call) => {
            let takes = matches!(
                call.notification.nr as u64,
                abi::SYS_RECVMSG | abi::SYS_RECVMMSG
            );
            !takes && call.issued.elapsed() >= SETTLED
        }
        Phase::Ending(_) => false,
        _ => true,
    }
}

/// Has the deputy open a watch of its memory that can hold back others: by its own right, or by the device that its warden may have for it.
fn open_watch(deputy: &mut Deputy) -> io::Result<i64> {
    let (nr, how) = writes::OPEN_FOR_ALL;
    let fd = deputy.raw_call(nr, [how, 0, 0, 0, 0, 0])?;
    if fd != -i64::from(abi::EPERM) {
        return Ok(fd);
    }
    let device = deputy.ask_warden(DEVICE, 0, 0)?;
    if device < 0 {
        return Ok(fd);
    }
    let (nr, args) = Device::call_by(device as i32);
    let fd = deputy.raw_call(nr, args)?;
    deputy.call(abi::SYS_CLOSE, [device as u64, 0, 0, 0, 0, 0])?;
    Ok(fd)
}

impl Default for Aside {
    fn default() -> Aside {
        Aside {
            at: Some(Instant::now() + SOON),
            is: false,
            unwatched: false,
        }
    }
}

impl Aside {
    /// The warden has ended, and with it whatever it watched.
    pub fn lose_watch(&mut self) {
        self.unwatched |= self.is;
    }
}

impl Guest {
    /// Puts it aside, if it is time and the process can spare its deputies.
    pub fn put_aside(&mut self) -> io::Result<()> {
        let there = self.desk().has_warden();
        if self.aside.unwatched {
            return match self.idle() {
                Some(t) => self.put_back(t),
                None => Ok(()),
            };
        }
        if self.aside.at.is_none_or(|at| Instant::now() < at) {
            return Ok(());
        }
        let busy = self.is_halted()
            || self.journey.has_begun()
            || self.late.window.is_some()
            || self.home_copy.at.is_some()
            || self.home_is_in_use()
            || !there;
        let Some(t) = self.idle().filter(|_| !busy) else {
            return Ok(());
        };
        if !self.threads.iter().all(is_settled) {
            self.aside.at = Some(Instant::now() + SETTLED);
            return Ok(());
        }
        match self.try_put_aside(t) {
            // That is found as soon as the channels are looked at.
            Err(error) if is_cut(&error) => Ok(()),
            result => result,
        }
    }

    fn try_put_aside(&mut self, t: usize) -> io::Result<()> {
        let began = Instant::now();
        self.aside.at = None;
        if self.meta.program.memory_limits != [u64::MAX; 2] {
            // It takes as many addresses again, which the program may need.
            return Ok(());
        }
        let first = self.meta.program.stub;
        let place = first + ASIDE;
        let stays = self.stays();
        let deputy = &mut self.threads[t].deputy;
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED | abi::MAP_NORESERVE;
        deputy.call(abi::SYS_MMAP, [place, ASIDE_LIST, prot, flags, u64::MAX, 0])?;
        deputy.write_memory(place, &stays)?;
        let fd = open_watch(deputy)?;
        let mut listed = 0;
        if fd >= 0 {
            listed = deputy.ask_warden(ONLOOKERS, 0, fd as u64)?;
            deputy.call(abi::SYS_CLOSE, [fd as u64, 0, 0, 0, 0, 0])?;
        }
        if listed <= 0 {
            deputy.call(abi::SYS_MUNMAP, [place, ASIDE_LIST, 0, 0, 0, 0])?;
            // Without the privilege it never can be.
            let again = fd != -i64::from(abi::EPERM);
            self.aside.at = again.then(|| Instant::now() + AGAIN);
            return Ok(());
        }
        // The way back leads by the list from here on, however far that has been carried out.
        deputy.write_memory(first + stub::ASIDE_AT, &place.to_le_bytes())?;
        self.aside.is = true;
        let calls = Request {
            flags: LIST | NO_CALL,
            in_ptr: place,
            ..Request::default()
        };
        deputy.rpc(&calls, &[])?;
        log::debug!(
            "{listed} areas at home are aside after {:?}",
            began.elapsed()
        );
        Ok(())
    }

    /// Puts it back, by the deputy of thread `t`, which serves no call.
    pub fn put_back(&mut self, t: usize) -> io::Result<()> {
        if !self.aside.is {
            // Who maps one file is likely to map more.
            self.aside.at = self.aside.at.map(|at| at.max(Instant::now() + SOON));
            return Ok(());
        }
        self.aside = Aside::default();
        let request = Request {
            flags: PUT_BACK | NO_CALL,
            ..Request::default()
        };
        let deputy = &mut self.threads[t].deputy;
        let (lacks, _) = deputy.rpc(&request, &[])?;
        if lacks != 0 {
            log::warn!(
                "the home node lost its copy of the memory of process {}",
                self.meta.seat.home.pid
            );
            self.has_no_way_back(t, Some("the home node was low on memory"))?;
            lock(&self.outgoing).forget_home();
        }
        Ok(())
    }

    /// Whether home's memory must be put back, and no deputy has time for that.
    pub fn is_stuck_aside(&self) -> bool {
        self.aside.is && self.idle().is_none()
    }

    /// What is to stay where it is, as the warden reads it: arguments and environment, which others look at, and what home's kernel writes whenever
    /// a thread has been off its processor.
    fn stays(&self) -> Vec<u8> {
        let mm = &self.meta.program.mm;
        let registered = self.threads.iter().filter(|thread| thread.rseq.0 != 0);
        let registered = registered.map(|thread| {
            let (address, size, _) = thread.rseq;
            (address, address + u64::from(size))
        });
        let ranges = registered.chain([(mm.arg_start, mm.env_end)]);
        let pages = ranges.map(|(start, end)| [start / PAGE * PAGE, end.next_multiple_of(PAGE)]);
        let words: Vec<u64> = pages.flatten().collect();
        let count = words.len() as u64 / 2;
        let all = [count].into_iter().chain(words);
        all.flat_map(u64::to_le_bytes).collect()
    }
}
