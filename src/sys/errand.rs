//! An errand: system calls that a stopped thread makes by code of ours, which then puts all back as it was. Whenever its tracer ends, or
//! lets go of it, the thread comes to that end by itself. Extended registers are not touched, the thread's stack neither.

use std::arch::global_asm;

use super::regs::{REGS, Regs, index};

/// A call: number and arguments.
pub type RawCall = (u64, [u64; 6]);

/// An errand has no more calls than this.
pub const MOST_CALLS: usize = 2;
const CALL_LEN: usize = 7 * 8;

unsafe extern "C" {
    static mos_errand_begin: u8;
    static mos_errand_data: u8;
    static mos_errand_end: u8;
}

global_asm!(
    include_str!("errand.s"),
    sig_setmask = const libc::SIG_SETMASK,
    rt_sigprocmask = const libc::SYS_rt_sigprocmask,
    call_len = const CALL_LEN,
    most_calls = const MOST_CALLS,
);

/// Bytes of the code.
pub fn len() -> usize {
    &raw const mos_errand_end as usize - &raw const mos_errand_begin as usize
}

/// The code, which runs wherever it is put. `back`: the registers with which the thread goes on when the calls are made (see
/// [`Regs::restarted`]), and `mask` the signals that it blocks then. Of `calls`, only the first [`MOST_CALLS`] are made.
pub fn code(back: &Regs, mask: u64, calls: &[RawCall]) -> Vec<u8> {
    let (begin, data) = (&raw const mos_errand_begin, &raw const mos_errand_data);
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    let mut code = unsafe { std::slice::from_raw_parts(begin, len()) }.to_vec();
    let general = &back.to_array()[..15];
    let others = [back.rip, back.eflags, back.rsp, mask];
    let calls = calls.iter().take(MOST_CALLS);
    let calls = calls.flat_map(|(nr, args)| [&[*nr][..], args].concat());
    let words = general.iter().copied().chain(others).chain(calls);
    let at = data as usize - begin as usize;
    for (place, word) in code[at..].as_chunks_mut::<8>().0.iter_mut().zip(words) {
        *place = word.to_le_bytes();
    }
    code
}

/// Where an errand leads back to, if this is the code of one: general registers, stack pointer and flags of what [`code`] was given.
pub fn back(code: &[u8]) -> Option<Regs> {
    let (begin, data) = (&raw const mos_errand_begin, &raw const mos_errand_data);
    // The word in front of the data is constant as well.
    let at = data as usize - begin as usize;
    // SAFETY: as in `code`.
    let ours = unsafe { std::slice::from_raw_parts(begin, at) };
    let words = code.strip_prefix(ours)?.as_chunks::<8>().0.iter();
    let mut words = words.map(|word| u64::from_le_bytes(*word));
    let mut regs = [0; REGS];
    for place in (0..15).chain([index::RIP, index::EFLAGS, index::RSP]) {
        regs[place] = words.next()?;
    }
    Some(Regs::from_array(regs))
}

/// How many entries of calls and returns from them there are up to the end of call number `call` (from 0); in front of all is one that
/// blocks signals.
pub const fn stops(call: usize) -> usize {
    2 * (call + 2)
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::RawCall as Call;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::image::format::{areas, signal_frames};
    use crate::sys::process::kill;
    use crate::sys::ptrace::{Now, Running, wait_for};
    use crate::sys::regs::NO_CALL;
    use crate::sys::status::Status;
    use crate::sys::{mem, trial};

    /// Computes the same again and again, and sleeps in between, until the word at `end` is set; 1: something was not the same. A sleep may end
    /// with `interrupted`.
    fn steady(end: u64, interrupted: i64) -> i32 {
        let work = || {
            (0..20_000u64).fold(1u64, |sum, at| {
                sum.rotate_left(7)
                    .wrapping_mul(at | 1)
                    .wrapping_add(sum >> 3)
            })
        };
        let (once, millisecond) = (work(), [0u64, 1_000_000]);
        let mut word = [0];
        while word == [0] {
            let args = [(&raw const millisecond) as u64, 0, 0, 0, 0, 0];
            let same = std::hint::black_box(work)() == once;
            let slept = trial::call(libc::SYS_nanosleep as u64, args);
            if !same || slept != 0 && slept != interrupted {
                return 1;
            }
            mem::read_exact(std::process::id() as i32, end, &mut word).unwrap();
        }
        0
    }

    /// Runs `passes` entries and returns, sends `signo` (0: none), then lets go: when the thread is back from the last errand, and from the handler that
    /// has interrupted that.
    fn send(pid: i32, at: u64, passes: usize, signo: i32) {
        let (mut task, was, mask) = loop {
            let task = Running::seize(pid, 0).unwrap().stop_past_signals();
            let task = task.unwrap().unwrap();
            let (was, mask) = (task.regs().unwrap(), task.sigmask().unwrap());
            if !(at..at + 4096).contains(&was.rip) && mask == 0 {
                break (task, was, mask);
            }
            task.detach(0).unwrap();
            std::thread::yield_now();
        };
        let calls = [(libc::SYS_getpid as u64, [0; 6]); MOST_CALLS];
        let code = code(&was.restarted(), mask, &calls);
        mem::write_all(pid, at, &code).unwrap();
        let there = Regs {
            rip: at,
            orig_rax: NO_CALL,
            ..was
        };
        task.set_regs(&there).unwrap();
        for _ in 0..passes {
            task = match task.cont_to_syscall().unwrap().wait().unwrap() {
                Now::Stopped(task, Status::SyscallStop) => task,
                other => panic!("{other:?}"),
            };
        }
        if passes == stops(MOST_CALLS - 1) {
            assert_eq!(task.regs().unwrap().rax, pid as u64);
        }
        kill(pid, signo).unwrap();
        task.detach(0).unwrap();
    }

    #[test]
    fn a_thread_goes_on_as_it_was_wherever_its_tracer_leaves_it() {
        let (at, end) = (trial::map(4096, 7), trial::map(4096, 3));
        let pid = trial::child(|| steady(end, 0));
        for round in 0..60 {
            send(pid, at, round % (stops(MOST_CALLS - 1) + 3), 0);
        }
        mem::write_all(pid, end, &[1]).unwrap();
        assert_eq!(wait_for(pid).unwrap(), Status::Exited(0));
    }

    /// Words in the memory of the child: it is in its handler, and may return.
    static WORDS: AtomicU64 = AtomicU64::new(0);

    extern "C" fn handler(_: i32) {
        let (me, words) = (std::process::id() as i32, WORDS.load(Ordering::Relaxed));
        mem::write_all(me, words, &[1]).unwrap();
        while word(me, words + 8) == 0 {
            std::thread::yield_now();
        }
        mem::write_all(me, words, &[0; 16]).unwrap();
    }

    fn word(pid: i32, at: u64) -> u8 {
        let mut word = [0];
        mem::read_exact(pid, at, &mut word).unwrap();
        word[0]
    }

    fn await_word(pid: i32, at: u64, value: u8) {
        while word(pid, at) != value {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_handler_returns_though_the_errand_that_it_interrupted_is_gone() {
        let (at, end) = (trial::map(4096, 7), trial::map(4096, 3));
        WORDS.store(end + 64, Ordering::Relaxed);
        let pid = trial::child(|| {
            let caught: extern "C" fn(i32) = handler;
            // SAFETY: the handler makes system calls only.
            unsafe { libc::signal(libc::SIGUSR1, caught as libc::sighandler_t) };
            mem::write_all(std::process::id() as i32, end + 8, &[1]).unwrap();
            steady(end, -i64::from(libc::EINTR))
        });
        await_word(pid, end + 8, 1);
        let mut strayed = 0;
        for round in 0..60 {
            send(pid, at, round % stops(MOST_CALLS - 1), libc::SIGUSR1);
            await_word(pid, end + 64, 1);
            let task = Running::seize(pid, 0).unwrap().stop_past_signals();
            let task = task.unwrap().unwrap();
            let areas = areas::areas(pid).unwrap();
            strayed += signal_frames::lead_back(pid, task.regs().unwrap().rsp, &areas, at).unwrap();
            mem::write_all(pid, at, &vec![0xcc; len()]).unwrap();
            task.detach(0).unwrap();
            mem::write_all(pid, end + 72, &[1]).unwrap();
            await_word(pid, end + 64, 0);
        }
        assert_eq!(strayed, 60);
        mem::write_all(pid, end, &[1]).unwrap();
        assert_eq!(wait_for(pid).unwrap(), Status::Exited(0));
    }
}
