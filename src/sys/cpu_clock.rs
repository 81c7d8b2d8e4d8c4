//! Code by which a program reads its own CPU clocks, those of its process and of its threads, when other kernels than the one that it
//! asks have counted a part of them. It makes the call and adds that part.

use std::arch::global_asm;

/// Bytes of a thread in the list behind the code: its number, and nanoseconds.
const ENTRY: usize = 16;

unsafe extern "C" {
    static mos_clock_begin: u8;
    static mos_clock_own: u8;
    static mos_clock_thread: u8;
    static mos_clock_data: u8;
    static mos_clock_process: u8;
    static mos_clock_end: u8;
}

global_asm!(
    include_str!("cpu_clock.s"),
    own = const libc::CLOCK_PROCESS_CPUTIME_ID,
    thread = const libc::CLOCK_THREAD_CPUTIME_ID,
    clock_gettime = const libc::SYS_clock_gettime,
    getpid = const libc::SYS_getpid,
    gettid = const libc::SYS_gettid,
    entry = const ENTRY,
    red_zone = const 128,
    second = const 1_000_000_000,
);

/// What other kernels have counted, in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Elsewhere {
    /// The process whose time it is, as it sees its number itself: a child that it forks has the code too. 0: whoever asks.
    pub pid: i32,
    pub process: u64,
    /// Threads, as they see their numbers themselves.
    pub threads: Vec<(i32, u64)>,
}

/// Offset in the code of one of its symbols.
fn offset(symbol: *const u8) -> usize {
    symbol as usize - &raw const mos_clock_begin as usize
}

/// Bytes of the code without its list of threads.
pub fn len() -> usize {
    offset(&raw const mos_clock_end)
}

/// Where in the code the calls end that ask for clocks.
pub fn calls() -> [usize; 2] {
    [&raw const mos_clock_own, &raw const mos_clock_thread].map(offset)
}

/// Where in the code the word is that holds [`Elsewhere::process`]. While it is 0, the vDSO's own call is made.
pub fn process_word() -> usize {
    offset(&raw const mos_clock_process)
}

/// The code, which runs wherever it is put, for a vDSO whose own call is at address `call`. It has room for `most` bytes: threads that
/// have used the least are left out.
pub fn code(call: u64, elsewhere: &Elsewhere, most: usize) -> Vec<u8> {
    const SYSCALL_LEN: u64 = 2;
    let begin = &raw const mos_clock_begin;
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    let mut code = unsafe { std::slice::from_raw_parts(begin, len()) }.to_vec();
    let mut threads = elsewhere.threads.clone();
    threads.retain(|(_, ns)| *ns > 0);
    threads.sort_by_key(|(_, ns)| std::cmp::Reverse(*ns));
    threads.truncate(most.saturating_sub(len()) / ENTRY);
    let numbers = u64::from(elsewhere.pid as u32) | (threads.len() as u64) << 32;
    let words = [call, call + SYSCALL_LEN, numbers, elsewhere.process];
    let at = offset(&raw const mos_clock_data);
    for (place, word) in code[at..].as_chunks_mut::<8>().0.iter_mut().zip(words) {
        *place = word.to_le_bytes();
    }
    for (tid, ns) in threads {
        code.extend_from_slice(&u64::from(tid as u32).to_le_bytes());
        code.extend_from_slice(&ns.to_le_bytes());
    }
    code
}
