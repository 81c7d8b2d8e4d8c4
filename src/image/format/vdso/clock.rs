//! The way of a program's own CPU clocks: in a process that has used CPU time at several nodes, the vDSO's function for clocks is led
//! through code of ours (`sys::cpu_clock`), which lies behind all that the vDSO has.

use crate::image::format::vdso::elf::{self, CLOCK_GETTIME, entry};
use crate::sys::abi::SYSCALL;
use crate::sys::cpu_clock::{self, Elsewhere};

/// `mov eax, imm32` and `jmp rel32` are equally long: a thread that has stopped at any instruction finds one there afterwards.
const MOVE_LEN: usize = 5;
const JUMP: u8 = 0xe9;
const NOP: u8 = 0x90;
/// The space for two moves of arguments. It keeps the words of the code that follows aligned.
const MOVES_SPACE: usize = 8;

/// Where the way branches off in a vDSO, and where it leads. Offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detour {
    from: usize,
    /// The vDSO's `syscall` instruction.
    call: usize,
    /// The instructions between these two, padded. The detour runs them first.
    moves: Option<[u8; MOVES_SPACE]>,
    room: (usize, usize),
}

/// The length of the instruction at the start of `code`, if it copies a register to `rdi` or `rsi`, and may be repeated after the syscall.
fn argument_move_len(code: &[u8]) -> Option<usize> {
    const MOV: u8 = 0x89;
    const MOVSXD: u8 = 0x63;
    const ARGUMENTS: [u8; 2] = [6, 7];
    // rax, rcx and r11.
    const CLOBBERED: [u8; 3] = [0, 1, 11];
    let (rex, opcode, modrm, len) = match *code {
        [rex @ 0x40..=0x4f, opcode, modrm @ 0xc0..=0xff, ..] => (rex, opcode, modrm, 3),
        [opcode, modrm @ 0xc0..=0xff, ..] => (0, opcode, modrm, 2),
        _ => return None,
    };
    let reg = ((modrm >> 3) & 7) | ((rex & 4) << 1);
    let rm = (modrm & 7) | ((rex & 1) << 3);
    let (target, source) = match opcode {
        MOV => (rm, reg),
        MOVSXD => (reg, rm),
        _ => return None,
    };
    let is_stable = source == target || !ARGUMENTS.contains(&source);
    (ARGUMENTS.contains(&target) && is_stable && !CLOBBERED.contains(&source)).then_some(len)
}

/// The offset of the `syscall` that follows the `mov eax, imm32` at `from`. The kernel's compiler may have put the arguments in between.
fn syscall_after(code: &[u8], from: usize) -> Option<usize> {
    let next = |at: &usize| Some(at + argument_move_len(code.get(*at..)?)?);
    let mut instructions = std::iter::successors(Some(from + MOVE_LEN), next).take(3);
    instructions.find(|at| code.get(*at..).is_some_and(|it| it.starts_with(&SYSCALL)))
}

/// Like [`syscall_after`], if the syscall is `clock_gettime`.
fn clock_syscall_after(code: &[u8], from: usize) -> Option<usize> {
    let number = &entry(CLOCK_GETTIME)[..MOVE_LEN];
    let is_clock = code.get(from..)?.starts_with(number);
    is_clock.then(|| syscall_after(code, from))?
}

impl Detour {
    /// That of a vDSO as [`super::read`] gives it, or as [`super::patch`] has changed it. `None` where its function asks the kernel in some
    /// other way than usual, or where there is no room.
    pub fn find(code: &[u8]) -> Option<Detour> {
        let mut functions = elf::symbols(code)?.into_iter();
        let (_, function) = functions.find(|(name, _)| name == "__vdso_clock_gettime")?;
        let call_at = |from| Some((from, clock_syscall_after(code, from)?));
        let (from, call) = call_at(function).or_else(|| {
            let mut calls = (0..code.len()).filter_map(call_at);
            calls.next().filter(|_| calls.next().is_none())
        })?;
        let between = &code[from + MOVE_LEN..call];
        let padded = || std::array::from_fn(|at| *between.get(at).unwrap_or(&NOP));
        let moves = (!between.is_empty()).then(padded);
        let len = moves.map_or(0, |it| it.len()) + cpu_clock::len();
        let at = elf::end(code)?.next_multiple_of(16);
        // Errands have their place behind it, if there is room for both.
        let ends = [elf::errands_at(code)?, code.len()];
        let end = ends.into_iter().find(|end| at + len <= *end)?;
        Some(Detour {
            from,
            call,
            moves,
            room: (at, end),
        })
    }

    /// The offset of the code of `sys::cpu_clock`.
    fn clock_code(&self) -> usize {
        self.room.0 + self.moves.map_or(0, |it| it.len())
    }

    /// Where the room ends that its code and its threads take.
    pub fn end(&self) -> usize {
        self.room.1
    }

    /// Where calls end by which a program reads its own clocks in this way or, where nothing is to be added, without it.
    pub fn calls(&self) -> [usize; 3] {
        let [own, thread] = cpu_clock::calls().map(|at| self.clock_code() + at);
        [self.call + SYSCALL.len(), own, thread]
    }

    /// Where the call for the clock of the process ends that adds something.
    pub fn own_call(&self) -> usize {
        self.calls()[1]
    }

    /// Where the word is of what is added to the clock of the process.
    pub fn process_word(&self) -> usize {
        self.clock_code() + cpu_clock::process_word()
    }

    /// What is to be written into the vDSO that begins at `start`, in this order: addresses and bytes.
    pub fn pieces(&self, start: u64, elsewhere: &Elsewhere) -> [(u64, Vec<u8>); 2] {
        let (at, end) = self.room;
        let call = start + self.call as u64;
        let distance = (at - self.from - MOVE_LEN) as u32;
        let jump = [&[JUMP][..], &distance.to_le_bytes()].concat();
        let mut code = self.moves.map_or(Vec::new(), Vec::from);
        code.extend(cpu_clock::code(call, elsewhere, end - self.clock_code()));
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
        if leads_there(&code[at..], at) && syscall_after(code, at).is_some() {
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
    let plain = (here == entry(nr)).then_some(begin);
    let mut before = begin.saturating_sub(MOVES_SPACE)..=begin;
    plain.or_else(|| before.find(|from| clock_syscall_after(code, *from) == Some(at)))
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

    /// This kernel's vDSO, its patched copy, and one that loads the arguments after the syscall's number.
    fn variants() -> [Vec<u8>; 3] {
        let (_, whole) = here();
        let mut plain = whole.clone();
        vdso::patch(&mut plain).unwrap();
        let mut late = whole.clone();
        let [original, function] = [&whole, &plain].map(|it| Detour::find(it).unwrap().from);
        late[original] = NOP;
        let entry = entry(CLOCK_GETTIME);
        let body = [
            // mov r10d, edi; mov r9, rsi; xor edi, edi; xor esi, esi
            &[0x41, 0x89, 0xfa, 0x49, 0x89, 0xf1, 0x31, 0xff, 0x31, 0xf6],
            &entry[..MOVE_LEN],
            // mov edi, r10d; mov rsi, r9
            &[0x44, 0x89, 0xd7, 0x4c, 0x89, 0xce],
            &entry[MOVE_LEN..],
        ]
        .concat();
        late[function..][..body.len()].copy_from_slice(&body);
        [whole, plain, late]
    }

    #[test]
    fn only_moves_that_can_be_repeated_may_precede_the_syscall() {
        let cases: [(&str, &[u8], bool); 9] = [
            ("nothing", &[], true),
            ("mov edi, ebx", &[0x89, 0xdf], true),
            ("movsxd rdi, edi", &[0x48, 0x63, 0xff], true),
            ("movsxd rdi, r10d", &[0x49, 0x63, 0xfa], true),
            ("mov rdi, r11", &[0x4c, 0x89, 0xdf], false),
            ("mov rdi, rsi", &[0x48, 0x89, 0xf7], false),
            ("mov r15, rbx", &[0x49, 0x89, 0xdf], false),
            ("mov [rdi], ebx", &[0x89, 0x1f], false),
            ("add edi, ebx", &[0x01, 0xdf], false),
        ];
        for (name, between, is_accepted) in cases {
            let entry = entry(CLOCK_GETTIME);
            let code = [&entry[..MOVE_LEN], between, &entry[MOVE_LEN..]].concat();
            let begin = begin_of_call(&code, MOVE_LEN + between.len());
            assert_eq!(begin, is_accepted.then_some(0), "{name}");
        }
    }

    #[test]
    fn a_detour_is_found_and_undone() {
        let (start, _) = here();
        for mut code in variants() {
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
            assert_eq!(begin_of_call(&code, call), Some(detour.from));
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
        let (start, _) = here();
        for code in variants() {
            let detour = Detour::find(&code).unwrap();
            let pid = trial::child(|| read_clocks_through(detour, start, &code));
            assert_eq!(ptrace::wait_for(pid).unwrap(), Status::Exited(0));
        }
    }

    /// Replaces the caller's vDSO, and returns 0 if its clocks and those of its child are right.
    fn read_clocks_through(detour: Detour, start: u64, code: &[u8]) -> i32 {
        const SECOND: u64 = 1_000_000_000;
        let me = std::process::id() as i32;
        let elsewhere = Elsewhere {
            pid: me,
            process: 1_000 * SECOND + 999_999_999,
            threads: vec![(1, 7), (me, 2_000 * SECOND)],
        };
        let memory = mem::ProcMem::open(me).unwrap();
        memory.write_all(start, code).unwrap();
        for (addr, bytes) in detour.pieces(start, &elsewhere) {
            memory.write_all(addr, &bytes).unwrap();
        }
        let told = [clock(2) / SECOND, clock(3) / SECOND, clock(1)];
        let right = told[..2] == [1_001, 2_000] || told[..2] == [1_000, 2_000];
        let child = process::fork(|| i32::from(clock(2) > SECOND || clock(3) > SECOND));
        let child = ptrace::wait_for(child.unwrap()).unwrap();
        i32::from(!right || told[2] == 0 || child != Status::Exited(0))
    }
}
