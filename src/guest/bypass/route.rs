//! The jumps by which one call of a program is led to code of ours that is far away.
//!
//! The first takes the place of the instruction in front of the call. There is no room for an address, so the others lie in the padding that compilers
//! leave between functions and in front of loops. Each piece of padding begins with a jump to its end, and so still does nothing. No instruction
//! begins elsewhere than it did, and all is in one mapping.

use std::ops::Range;

use crate::sys::abi::SYSCALL;

const SHORT_JUMP: u8 = 0xeb;
const JUMP: u8 = 0xe9;
const JUMP_BY_WORD: [u8; 2] = [0xff, 0x25];
/// Bytes of a short jump.
const SKIP: usize = 2;
/// Long instructions that do nothing, as assemblers write them.
const PADDINGS: [&[u8]; 5] = [
    &[0x66, 0x66, 0x2e, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x66, 0x2e, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x66, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x0f, 0x1f, 0x80, 0, 0, 0, 0],
];

/// Bytes of the program's code that are others for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    pub at: u64,
    pub was: Vec<u8>,
    pub is: Vec<u8>,
}

/// How one call is led.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// In the order in which they are to be made: the last leads into the others.
    pub patches: Vec<Patch>,
}

impl Route {
    /// For the call of this number whose instruction is at address `call`, to address `goal`. `code`: whole pages around it, from address `start` on.
    /// `None` where the call is made in an unknown way, or where there is not enough padding.
    pub fn find((code, start): (&[u8], u64), (call, nr): (u64, u64), goal: u64) -> Option<Route> {
        let call = (call - start) as usize;
        let first = displaced(code, call, nr)?;
        let mut free = paddings(code);
        let mut take = |len: usize, fits: &dyn Fn(usize) -> bool| {
            let fit = |(_, one): &(usize, &Range<usize>)| {
                one.len() >= SKIP + len && fits(one.start + SKIP)
            };
            let (at, _) = free
                .iter()
                .enumerate()
                .filter(fit)
                .min_by_key(|(_, one)| one.len())?;
            Some(free.swap_remove(at))
        };
        let distance = |end: usize, to: &Range<usize>| (to.start + SKIP) as i32 - end as i32;
        let is_near = |to: usize| i8::try_from(to as i32 - call as i32).is_ok();
        let is_short = first.len() == SKIP;
        let near = match is_short {
            true => Some(take(5, &is_near)?),
            false => None,
        };
        let (word, far) = (take(8, &|_| true)?, take(6, &|_| true)?);
        let jump = |from: usize| [&[JUMP][..], &distance(from + 5, &far).to_le_bytes()].concat();
        let by_word = distance(far.start + SKIP + 6, &word).to_le_bytes();
        let mut pieces = vec![
            within(&word, &goal.to_le_bytes()),
            within(&far, &[&JUMP_BY_WORD[..], &by_word].concat()),
        ];
        match near {
            Some(near) => pieces.extend([
                within(&near, &jump(near.start + SKIP)),
                (first.start, vec![SHORT_JUMP, distance(call, &near) as u8]),
            ]),
            None => pieces.push((first.start, jump(first.start))),
        }
        let patch = |(at, is): (usize, Vec<u8>)| Patch {
            at: start + at as u64,
            was: code[at..at + is.len()].to_vec(),
            is,
        };
        let patches = pieces.into_iter().map(patch).collect();
        Some(Route { patches })
    }

    /// That of the instruction in front of the call.
    pub fn first(&self) -> &Patch {
        &self.patches[self.patches.len() - 1]
    }

    /// Where the call is.
    pub fn call(&self) -> u64 {
        self.first().at + self.first().is.len() as u64
    }

    /// Whether a thread at this address is between two of the jumps.
    pub fn has(&self, address: u64) -> bool {
        let inside =
            |patch: &Patch| (patch.at + 1..patch.at + patch.is.len() as u64).contains(&address);
        self.patches.iter().any(inside)
    }
}

/// Where the instruction in front of a call is, if it is one by which C libraries name the call: that can be executed anywhere, and twice.
fn displaced(page: &[u8], call: usize, nr: u64) -> Option<Range<usize>> {
    let named = [&[0xb8][..], &(nr as u32).to_le_bytes()].concat(); // mov eax, nr
    let cleared = [0x31, 0xc0]; // xor eax, eax
    let passed = [0x48, 0x8b, 0x44, 0x24, 0x10]; // mov rax, [rsp + 16]
    let known = [
        Some(&named[..]),
        (nr == 0).then_some(&cleared[..]),
        Some(&passed[..]),
    ];
    let (before, rest) = page.split_at_checked(call)?;
    let found = known
        .into_iter()
        .flatten()
        .find(|one| before.ends_with(one))?;
    rest.starts_with(&SYSCALL).then(|| call - found.len()..call)
}

/// The long pieces of padding in a page.
fn paddings(page: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < page.len() {
        let len = PADDINGS
            .iter()
            .find(|one| page[at] == one[0] && page[at..].starts_with(one))
            .map(|one| one.len());
        // The longest are followed by short ones. What ends elsewhere only looks like padding.
        let aligns = |len: &usize| (at + len).is_multiple_of(8) || *len >= 10 && at % 16 + len < 16;
        // One that the page begins with may have begun before.
        if let Some(len) = len.filter(|len| aligns(len) && at > 0) {
            found.push(at..at + len);
        }
        at += len.unwrap_or(1);
    }
    found
}

/// Padding that has these bytes in it: where it begins, and how.
fn within(padding: &Range<usize>, bytes: &[u8]) -> (usize, Vec<u8>) {
    let skip = [SHORT_JUMP, (padding.len() - SKIP) as u8];
    (padding.start, [&skip[..], bytes].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi::PAGE;

    const START: u64 = 0x7000;
    const GOAL: u64 = 0x5500_0000_0100;

    /// A page with these bytes at these offsets.
    fn page(parts: &[(usize, &[u8])]) -> Vec<u8> {
        let mut page = vec![0xc3; PAGE as usize];
        for (at, bytes) in parts {
            page[*at..at + bytes.len()].copy_from_slice(bytes);
        }
        page
    }

    /// Where jumps lead from this offset on, and all offsets on the way.
    fn follow(page: &[u8], mut at: usize) -> (u64, Vec<usize>) {
        let word = |at: usize| i32::from_le_bytes(page[at..at + 4].try_into().unwrap()) as isize;
        let mut way = Vec::new();
        loop {
            way.push(at);
            at = match page[at] {
                SHORT_JUMP => (at + 2).wrapping_add_signed(page[at + 1] as i8 as isize),
                JUMP => (at + 5).wrapping_add_signed(word(at + 1)),
                0xff => {
                    let at = (at + 6).wrapping_add_signed(word(at + 2));
                    return (crate::sys::mem::word64(page, at), way);
                }
                _ => return (START + at as u64, way),
            };
        }
    }

    #[test]
    fn calls_are_led_and_padding_still_does_nothing() {
        let (read, write) = ([0x31, 0xc0, 0x0f, 0x05], [0xb8, 1, 0, 0, 0, 0x0f, 0x05]);
        let pads = [(0x99, 4), (0x21, 0), (0x806, 1), (0x908, 3), (0xa07, 2)];
        let mut parts = vec![(0x100, &read[..]), (0x200, &write[..])];
        parts.extend(pads.map(|(at, kind)| (at, PADDINGS[kind])));
        let mut code = page(&parts);
        for (first, call, nr) in [(0x100, 0x102, 0), (0x200, 0x205, 1)] {
            let route = Route::find((&code, START), (START + call, nr), GOAL + nr).unwrap();
            for patch in &route.patches {
                let at = (patch.at - START) as usize;
                assert_eq!(code[at..at + patch.was.len()], patch.was);
                code[at..at + patch.is.len()].copy_from_slice(&patch.is);
            }
            let (goal, way) = follow(&code, first);
            assert_eq!((goal, route.call()), (GOAL + nr, START + call));
            assert!(way[1..].iter().all(|at| route.has(START + *at as u64)));
            assert!(!route.has(START + first as u64) && !route.has(route.call()));
        }
        for (at, kind) in pads {
            assert_eq!(
                follow(&code, at).0,
                START + (at + PADDINGS[kind].len()) as u64
            );
        }
    }

    #[test]
    fn padding_of_the_next_page_serves_too() {
        let own = page(&[(0x200, &[0xb8, 1, 0, 0, 0, 0x0f, 0x05])]);
        let mut code = [own, page(&[(0x806, PADDINGS[1]), (0x908, PADDINGS[3])])].concat();
        let route = Route::find((&code, START), (START + 0x205, 1), GOAL).unwrap();
        for patch in &route.patches {
            code[(patch.at - START) as usize..][..patch.is.len()].copy_from_slice(&patch.is);
        }
        assert_eq!(follow(&code, 0x200).0, GOAL);
    }

    #[test]
    fn what_is_not_certain_is_left_alone() {
        let pads = [
            (0x806, PADDINGS[1]),
            (0x908, PADDINGS[3]),
            (0xa09, PADDINGS[4]),
        ];
        let finds = |call: &[u8], nr, pads: &[(usize, &[u8])]| {
            let code = page(&[&[(0x200, call)], pads].concat());
            Route::find(
                (&code, START),
                (START + 0x200 + call.len() as u64 - 2, nr),
                GOAL,
            )
            .is_some()
        };
        let write = [0xb8, 1, 0, 0, 0, 0x0f, 0x05];
        assert!(finds(&write, 1, &pads));
        assert!(!finds(&write, 18, &pads), "another number");
        assert!(!finds(&[0x89, 0xd8, 0x0f, 0x05], 1, &pads), "another way");
        assert!(!finds(&write, 1, &pads[1..]), "no room for the address");
        assert!(
            !finds(&write, 1, &[pads[0], (0x903, PADDINGS[3])]),
            "it aligns nothing"
        );
        assert!(!finds(&[0x31, 0xc0, 0x0f, 0x05], 0, &pads), "none is near");
        assert!(Route::find((&page(&pads), START), (START, 0), GOAL).is_none());
    }
}
