//! Attributes that are a word, which one call tells and another one sets. Those that are other than usual travel in the image, and the
//! guest gets them before it runs. Home has them all the time: what a guest sets is set there first ([`noted`]).

use crate::image::format::calls::{Question, Reply};
use crate::image::format::gadget::Chore;
use crate::sys::abi;
use crate::sys::scheduling::Scheduling;
use crate::sys::turn;

/// Numbers of attributes and their values, without those that are as usual.
pub type Words = Vec<(u8, u64)>;

/// Whose attribute it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Of {
    Thread,
    Process,
}

struct Word {
    /// Never used for another one.
    id: u8,
    of: Of,
    ask: Question,
    value: fn(Reply) -> u64,
    usual: u64,
    set: fn(u64) -> [u64; 6],
    /// What cannot be done where that fails, if the process may depend on it.
    must: Option<&'static str>,
}

const GET_TSC: u64 = 25;
const SET_TSC: u64 = 26;
const SET_TIMER_SLACK: u64 = 29;
const GET_TIMER_SLACK: u64 = 30;
const MACHINE_CHECKS: u64 = 33;
const GET_MACHINE_CHECKS: u64 = 34;
const SET_HUGE_PAGES_OFF: u64 = 41;
const GET_HUGE_PAGES_OFF: u64 = 42;
const GET_SPECULATION: u64 = 52;
const SET_SPECULATION: u64 = 53;
const SET_MERGE: u64 = 67;
const GET_MERGE: u64 = 68;
const GET_CPUID: u64 = 0x1011;
const SET_CPUID: u64 = 0x1012;
const GET_STATES: u64 = 0x1022;
const ASK_STATE: u64 = 0x1023;
/// The state of AMX, the only one that a program has to ask for.
const TILES: u64 = 18;
const ANY: u64 = 0xffff_ffff;
/// Nanoseconds.
const USUAL_SLACK: u64 = 50_000;

/// Of threads: policy, nice value, length of a turn, and clamps ([`Scheduling`]).
const SCHEDULING: [u8; 4] = [1, 2, 3, 4];
const USUAL_CLAMPS: u64 = 1024 << 32;
const RESET: u64 = 1 << 32;

/// The ID of [`super::coredump_filter`], which no syscall reads or sets.
pub(super) const COREDUMP_FILTER: u8 = 16;

const fn option(option: u64, about: u64) -> Question {
    Question {
        nr: abi::SYS_PRCTL,
        args: [option, about, 0, 0, 0, 0],
        at: None,
    }
}

const fn stored(nr: u64, option: u64) -> Question {
    Question {
        nr,
        args: [option, 0, 0, 0, 0, 0],
        at: Some(1),
    }
}

/// What a thread forbids its processor: the answer has a bit for whether it can choose.
fn forbidden((told, _): Reply) -> u64 {
    const CAN_CHOOSE: i64 = 1;
    const FORBIDDEN: i64 = 4 | 8 | 16;
    match told > 0 && told & CAN_CHOOSE != 0 {
        true => (told & FORBIDDEN) as u64,
        false => 0,
    }
}

fn flushes((told, _): Reply) -> u64 {
    // It can choose, and has chosen that.
    u64::from(told > 0 && told & 3 == 3) * 2
}

fn result((told, _): Reply) -> u64 {
    told as u64
}

#[rustfmt::skip]
const WORDS: &[Word] = &[
    Word { id: 5, of: Of::Thread, ask: option(GET_TIMER_SLACK, 0), value: result, usual: USUAL_SLACK, set: |to| [SET_TIMER_SLACK, to, 0, 0, 0, 0], must: None },
    Word { id: 6, of: Of::Thread, ask: stored(abi::SYS_PRCTL, GET_TSC), value: |(_, [word, ..])| word & ANY, usual: 1, set: |to| [SET_TSC, to, 0, 0, 0, 0], must: Some("enable RDTSC faulting") },
    Word { id: 7, of: Of::Thread, ask: Question { nr: abi::SYS_ARCH_PRCTL, ..option(GET_CPUID, 0) }, value: result, usual: 1, set: |to| [SET_CPUID, to, 0, 0, 0, 0], must: Some("enable CPUID faulting") },
    Word { id: 8, of: Of::Thread, ask: option(GET_SPECULATION, 0), value: forbidden, usual: 0, set: |to| [SET_SPECULATION, 0, to, 0, 0, 0], must: None },
    Word { id: 9, of: Of::Thread, ask: option(GET_SPECULATION, 1), value: forbidden, usual: 0, set: |to| [SET_SPECULATION, 1, to, 0, 0, 0], must: None },
    Word { id: 10, of: Of::Thread, ask: option(GET_SPECULATION, 2), value: flushes, usual: 0, set: |to| [SET_SPECULATION, 2, to, 0, 0, 0], must: None },
    Word { id: 11, of: Of::Thread, ask: option(GET_MACHINE_CHECKS, 0), value: result, usual: 2, set: |to| [MACHINE_CHECKS, 1, to, 0, 0, 0], must: None },
    Word { id: 12, of: Of::Process, ask: option(GET_HUGE_PAGES_OFF, 0), value: result, usual: 0, set: |to| [SET_HUGE_PAGES_OFF, 1, to & 2, 0, 0, 0], must: None },
    Word { id: 13, of: Of::Process, ask: option(GET_MERGE, 0), value: result, usual: 0, set: |to| [SET_MERGE, to, 0, 0, 0, 0], must: None },
    Word { id: 14, of: Of::Process, ask: stored(abi::SYS_ARCH_PRCTL, GET_STATES), value: |(_, [word, ..])| word & 1 << TILES, usual: 0, set: |_| [ASK_STATE, TILES, 0, 0, 0, 0], must: Some("enable AMX") },
    Word { id: 15, of: Of::Process, ask: Question { nr: abi::SYS_PERSONALITY, args: [ANY, 0, 0, 0, 0, 0], at: None }, value: result, usual: 0, set: |to| [to, 0, 0, 0, 0, 0], must: None },
];

/// What to ask a process, or one of its threads, for all its words.
pub fn questions(of: Of) -> Vec<Question> {
    words(of).map(|word| word.ask).collect()
}

fn words(of: Of) -> impl Iterator<Item = &'static Word> {
    WORDS.iter().filter(move |word| word.of == of)
}

/// What the answers say, in the order of the questions.
pub fn told(of: Of, replies: &[Reply]) -> Words {
    let answered = words(of).zip(replies).filter(|(_, reply)| reply.0 >= 0);
    let values = answered.map(|(word, reply)| (word, (word.value)(*reply)));
    values
        .filter(|(word, value)| *value != word.usual)
        .map(|(word, value)| (word.id, value))
        .collect()
}

/// The calls by which a guest, or a thread of one, gets them.
pub fn calls(given: &Words) -> impl Iterator<Item = Chore> {
    let known = |(id, value): &(u8, u64)| {
        let word = WORDS.iter().find(|word| word.id == *id)?;
        let (nr, args) = (word.ask.nr, (word.set)(*value));
        Some(Chore {
            nr,
            args,
            must: word.must,
        })
    };
    given.iter().filter_map(known)
}

/// A guest has made a call that sets a word: if it is one of these, it holds wherever the guest goes next. `process` and `thread` are what is
/// known of both.
pub fn noted(nr: u64, args: &[u64; 6], process: &mut Words, thread: &mut Words) {
    let (id, value) = match (nr, args[0] as u32 as u64) {
        (abi::SYS_PERSONALITY, to) => (15, to),
        (abi::SYS_ARCH_PRCTL, ASK_STATE) => (14, 1 << TILES),
        // 0 is what it began with.
        (abi::SYS_PRCTL, SET_TIMER_SLACK) if args[1] == 0 => (5, USUAL_SLACK),
        (abi::SYS_PRCTL, SET_TIMER_SLACK) => (5, args[1]),
        (abi::SYS_PRCTL, MACHINE_CHECKS) if args[1] == 0 => (11, 2),
        (abi::SYS_PRCTL, MACHINE_CHECKS) => (11, args[2]),
        (abi::SYS_PRCTL, SET_HUGE_PAGES_OFF) => (12, u64::from(args[1] != 0)),
        _ => return,
    };
    let Some(word) = WORDS.iter().find(|word| word.id == id) else {
        return;
    };
    let known = match word.of {
        Of::Thread => thread,
        Of::Process => process,
    };
    put(known, id, value, word.usual);
}

fn put(known: &mut Words, id: u8, value: u64, usual: u64) {
    known.retain(|(other, _)| *other != id);
    if value != usual {
        known.push((id, value));
    }
}

/// Those that calls of the process tell.
pub fn of_calls(words: &Words) -> Words {
    let told = words.iter().filter(|(id, _)| !SCHEDULING.contains(id));
    told.copied().collect()
}

/// How a thread is scheduled, as words; `ordinary` is how one of this node is that nobody has said anything about.
pub fn of_scheduling(its: &Scheduling, ordinary: &Scheduling) -> Words {
    let mut words = Words::new();
    note_scheduling(&mut words, its);
    let slice = if its.slice == ordinary.slice {
        0
    } else {
        its.slice
    };
    put(&mut words, SCHEDULING[2], slice, 0);
    let clamps = u64::from(its.clamps.0) | u64::from(its.clamps.1) << 32;
    // Kernels without them say 0.
    put(
        &mut words,
        SCHEDULING[3],
        clamps.max(u64::from(clamps == 0) * USUAL_CLAMPS),
        USUAL_CLAMPS,
    );
    words
}

/// Policy and nice value are these from now on.
pub fn note_scheduling(words: &mut Words, its: &Scheduling) {
    let policy = u64::from(its.policy) | (u64::from(its.reset_on_fork) * RESET);
    put(words, SCHEDULING[0], policy, 0);
    put(words, SCHEDULING[1], u64::from(its.nice as u32), 0);
}

/// How a guest's thread is to be scheduled, if anybody has said anything about that.
pub fn scheduling(words: &Words) -> Option<Scheduling> {
    let word = |at: usize| {
        let found = words.iter().find(|(id, _)| *id == SCHEDULING[at]);
        found.map(|(_, value)| *value)
    };
    if (0..SCHEDULING.len()).all(|at| word(at).is_none()) {
        return None;
    }
    let (policy, clamps) = (word(0).unwrap_or(0), word(3).unwrap_or(USUAL_CLAMPS));
    let its = Scheduling {
        policy: policy as u32,
        reset_on_fork: policy & RESET != 0,
        nice: word(1).unwrap_or(0) as i32,
        slice: word(2).unwrap_or(0),
        clamps: (clamps as u32, (clamps >> 32) as u32),
    };
    Some(its).filter(|its| !turn::is_real_time(its.policy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_usual_does_not_travel() {
        let reply = |(told, word): (i64, u64)| (told, [word, 0, 0, 0]);
        let usual = [(50_000, 0), (0, 1), (1, 0), (3, 0), (3, 0), (5, 0), (2, 0)];
        let replies = usual.map(reply);
        assert_eq!(questions(Of::Thread).len(), replies.len());
        assert_eq!(told(Of::Thread, &replies), []);
        // A kernel that does not know an attribute has none.
        assert_eq!(told(Of::Thread, &[(-22, [0; 4]); 7]), []);
        let other = [(7, 0), (0, 2), (0, 0), (9, 0), (5, 0), (3, 0), (1, 0)];
        let words = told(Of::Thread, &other.map(reply));
        let values: Vec<u64> = words.iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [7, 2, 0, 8, 4, 2, 1]);
        let calls: Vec<Chore> = calls(&words).collect();
        assert_eq!(calls.len(), words.len());
        assert_eq!(
            (calls[0].args[..2].to_vec(), calls[0].must),
            (vec![29, 7], None)
        );
        assert!(calls[1].must.is_some());
    }

    #[test]
    fn a_later_word_takes_the_place_of_an_earlier_one() {
        let (mut process, mut thread) = (Words::new(), Words::new());
        let mut set = |nr, args| noted(nr, &args, &mut process, &mut thread);
        set(abi::SYS_PRCTL, [29, 1, 0, 0, 0, 0]);
        set(abi::SYS_PRCTL, [29, 2, 0, 0, 0, 0]);
        set(abi::SYS_PERSONALITY, [0x40_0000, 0, 0, 0, 0, 0]);
        set(abi::SYS_PRCTL, [41, 1, 0, 0, 0, 0]);
        set(abi::SYS_PRCTL, [41, 0, 0, 0, 0, 0]);
        set(abi::SYS_PRCTL, [4, 1, 0, 0, 0, 0]);
        assert_eq!((process, thread), (vec![(15, 0x40_0000)], vec![(5, 2)]));
    }

    #[test]
    fn numbers_are_used_once() {
        let mut ids: Vec<u8> = WORDS.iter().map(|word| word.id).chain(SCHEDULING).collect();
        ids.push(COREDUMP_FILTER);
        ids.sort_unstable();
        assert!(ids.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn scheduling_is_four_words() {
        let ordinary = Scheduling {
            slice: 3,
            clamps: (0, 1024),
            ..Scheduling::default()
        };
        assert_eq!(scheduling(&of_scheduling(&ordinary, &ordinary)), None);
        let its = Scheduling {
            policy: 3,
            reset_on_fork: true,
            nice: -5,
            slice: 9,
            clamps: (1, 512),
        };
        assert_eq!(scheduling(&of_scheduling(&its, &ordinary)), Some(its));
        let real_time = Scheduling { policy: 1, ..its };
        assert_eq!(scheduling(&of_scheduling(&real_time, &ordinary)), None);
    }
}
