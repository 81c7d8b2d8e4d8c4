//! The way of a program's own CPU clocks: in a process that has used CPU time at several nodes, the vDSO's function for clocks is led
//! through code of ours (`sys::cpu_clock`), which lies behind all that the vDSO has.

use crate::image::format::vdso::elf::{self, CLOCK_GETTIME, entry};
use crate::sys::abi::SYSCALL;
use crate::sys::cpu_clock::{self, Elsewhere};

/// `mov eax, imm32` and `jmp rel32` are equally long: a thread that has stopped at any instruction finds one there afterwards.
const MOVE_LEN: usize = 5;
const JUMP: u8 = 0xe9;

/// Where the way branches off in a vDSO, and where it leads. Offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detour {
    from: usize,
    room: (usize, usize),
}

impl Detour {
    /// That of a vDSO as [`super::read`] gives it, or as [`super::patch`] has changed it. `None` where its function asks the kernel in some
    /// other way than usual, or where there is no room.
    pub fn find(code: &[u8]) -> Option<Detour> {
        let call = &entry(CLOCK_GETTIME)[..MOVE_LEN + SYSCALL.len()];
        let mut functions = elf::symbols(code)?.into_iter();
        let (_, function) = functions.find(|(name, _)| name == "__vdso_clock_gettime")?;
        let from = match code.get(function..)?.starts_with(call) {
            true => function,
            false => {
                let mut calls = (0..code.len()).filter(|at| code[*at..].starts_with(call));
                calls.next().filter(|_| calls.next().is_none())?
            }
        };
        let at = elf::end(code)?.next_multiple_of(16);
        // Errands have their place behind it, if there is room for both.
        let ends = [elf::errands_at(code)?, code.len()];
        let end = ends.into_iter().find(|end| at + cpu_clock::len() <= *end)?;
        let room = (at, end);
        Some(Detour { from, room })
    }

    /// Where the room ends that its code and its threads take.
    pub fn end(&self) -> usize {
        self.room.1
    }

    /// Where calls end by which a program reads its own clocks in this way or, where nothing is to be added, without it.
    pub fn calls(&self) -> [usize; 3] {
        let [own, thread] = cpu_clock::calls().map(|at| self.room.0 + at);
        [self.from + MOVE_LEN + SYSCALL.len(), own, thread]
    }

    /// Where the call for the clock of the process ends that adds something.
    pub fn own_call(&self) -> usize {
        self.calls()[1]
    }

    /// Where the word is of what is added to the clock of the process.
    pub fn process_word(&self) -> usize {
        self.room.0 + cpu_clock::process_word()
    }

    /// What is to be written into the vDSO that begins at `start`, in this order: addresses and bytes.
    pub fn pieces(&self, start: u64, elsewhere: &Elsewhere) -> [(u64, Vec<u8>); 2] {
        let (at, end) = self.room;
        let call = start + (self.from + MOVE_LEN) as u64;
        let distance = (at - self.from - MOVE_LEN) as u32;
        let jump = [&[JUMP][..], &distance.to_le_bytes()].concat();
        let code = cpu_clock::code(call, elsewhere, end - at);
        [(start + at as u64, code), (start + self.from as u64, jump)]
    }
}

/// Makes the vDSO's function as it was. `end`: where the vDSO ends. Gives whether it was another.
pub(super) fn undo(code: &mut [u8], end: usize) -> bool {
    let mut was_led = false;
    let (call, room) = (entry(CLOCK_GETTIME), end.next_multiple_of(16));
    let leads_there = |jump: &[u8], at: usize| {
        let distance = u32::from_le_bytes([jump[1], jump[2], jump[3], jump[4]]);
        jump[0] == JUMP && at + MOVE_LEN + distance as usize == room
    };
    for at in 0..end.saturating_sub(call.len()) {
        let (jump, next) = code[at..].split_at(MOVE_LEN);
        if next.starts_with(&SYSCALL) && leads_there(jump, at) {
            code[at..at + MOVE_LEN].copy_from_slice(&call[..MOVE_LEN]);
            was_led = true;
        }
    }
    was_led
}

/// The offset from which a thread begins again that has come to `at`, a call for a clock in the vDSO. Where the vDSO differs there is no
/// call in that place: one that makes plain calls has them at the beginnings of its functions, and an ordinary one has the instruction in
/// front of it everywhere.
pub fn begin_of_call(code: &[u8], at: usize) -> Option<usize> {
    let begin = at.checked_sub(MOVE_LEN)?;
    let here = code.get(begin..begin + entry(0).len())?;
    let nr = u32::from_le_bytes([here[1], here[2], here[3], here[4]]);
    let plain = here == entry(nr);
    let usual = here.starts_with(&entry(CLOCK_GETTIME)[..MOVE_LEN + SYSCALL.len()]);
    (plain || usual).then_some(begin)
}

/// Like [`begin_of_call`], if `at` is the syscall `nr` by which a detour reads the process's clock.
pub(crate) fn begin_of_detoured_call(code: &[u8], at: usize, nr: u64) -> Option<usize> {
    let detour = (nr == u64::from(CLOCK_GETTIME)).then(|| Detour::find(code))??;
    (at + SYSCALL.len() == detour.own_call()).then_some(detour.from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::capture;
    use crate::image::format::{areas, vdso};
    use crate::sys::{mem, process, ptrace, regs::Regs, status::Status, trial};

    fn here() -> (u64, Vec<u8>) {
        let pid = std::process::id() as i32;
        vdso::read(pid, &areas::areas(pid).unwrap()).unwrap()
    }

    #[test]
    fn a_detour_is_found_and_undone() {
        let (start, whole) = here();
        let mut plain = whole.clone();
        vdso::patch(&mut plain).unwrap();
        for mut code in [whole, plain] {
            let (detour, before) = (Detour::find(&code).unwrap(), code.clone());
            for (addr, bytes) in detour.pieces(start, &Elsewhere::default()) {
                let at = (addr - start) as usize;
                code[at..at + bytes.len()].copy_from_slice(&bytes);
            }
            assert_ne!(code, before);
            let end = elf::end(&code).unwrap();
            undo(&mut code, end);
            assert_eq!(code[..end], before[..end]);
            let call = detour.calls()[0] - SYSCALL.len();
            assert_eq!(begin_of_call(&code, call), Some(call - MOVE_LEN));
            assert_eq!(begin_of_call(&code, call + 1), None);
        }
    }

    /// Nanoseconds by the C library's function, which is the vDSO's.
    fn clock(id: i32) -> u64 {
        crate::sys::tracked::clock_ns(id).unwrap()
    }

    /// With its buffer in forwarded memory, the syscall would wait for the host that steps the thread.
    #[test]
    fn a_captured_thread_reads_the_cpu_clock_when_it_resumes() {
        let (start, code) = here();
        let detour = Detour::find(&code).unwrap();
        let pid = trial::child(|| {
            loop {
                clock(libc::CLOCK_PROCESS_CPUTIME_ID);
            }
        });
        let stop = ptrace::Running::seize(pid, 0).unwrap().stop_past_signals();
        let mut task = stop.unwrap().unwrap();
        let elsewhere = Elsewhere {
            process: 1,
            ..Elsewhere::default()
        };
        for (addr, bytes) in detour.pieces(start, &elsewhere) {
            ptrace::poke(pid, addr, &bytes).unwrap();
        }
        while task.regs().unwrap().rip != start + detour.room.0 as u64 {
            task.step().unwrap();
            ptrace::wait_stop(pid).unwrap();
            task = ptrace::Stopped::known(pid);
        }
        let thread = capture::thread_state(pid, &areas::areas(pid).unwrap()).unwrap();
        let rip = Regs::from_array(thread.regs.try_into().unwrap()).rip;
        process::kill(pid, libc::SIGKILL).unwrap();
        ptrace::wait_for(pid).unwrap();
        assert_eq!(rip, start + detour.from as u64);
    }

    #[test]
    fn clocks_show_what_was_counted_elsewhere() {
        const SECOND: u64 = 1_000_000_000;
        let pid = trial::child(|| {
            let (start, code) = here();
            let me = std::process::id() as i32;
            let elsewhere = Elsewhere {
                pid: me,
                process: 1_000 * SECOND + 999_999_999,
                threads: vec![(1, 7), (me, 2_000 * SECOND)],
            };
            let memory = mem::ProcMem::open(me).unwrap();
            for (addr, bytes) in Detour::find(&code).unwrap().pieces(start, &elsewhere) {
                memory.write_all(addr, &bytes).unwrap();
            }
            let told = [clock(2) / SECOND, clock(3) / SECOND, clock(1)];
            let right = told[..2] == [1_001, 2_000] || told[..2] == [1_000, 2_000];
            let child = process::fork(|| i32::from(clock(2) > SECOND || clock(3) > SECOND));
            let child = ptrace::wait_for(child.unwrap()).unwrap();
            i32::from(!right || told[2] == 0 || child != Status::Exited(0))
        });
        assert_eq!(ptrace::wait_for(pid).unwrap(), Status::Exited(0));
    }
}
