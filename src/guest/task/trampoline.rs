//! The jumps from one syscall site to distant code.
//!
//! The first replaces the instruction before `syscall`. It is too short for an address, so the
//! others go into alignment padding. Each piece of padding starts with a jump to its end and so
//! remains a no-op. No instruction boundary moves.

use std::ops::Range;

use crate::sys::abi::SYSCALL;

const SHORT_JUMP: u8 = 0xeb;
const JUMP: u8 = 0xe9;
const JUMP_BY_WORD: [u8; 2] = [0xff, 0x25];
/// The length of a short jump.
const SKIP: usize = 2;
/// The long NOPs that assemblers emit.
const PADDINGS: [&[u8]; 5] = [
    &[0x66, 0x66, 0x2e, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x66, 0x2e, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x66, 0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x0f, 0x1f, 0x84, 0, 0, 0, 0, 0],
    &[0x0f, 0x1f, 0x80, 0, 0, 0, 0],
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    pub(super) at: u64,
    pub(super) original: Vec<u8>,
    pub(super) patched: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trampoline {
    /// In the order of application: the last one activates the others.
    pub(super) patches: Vec<Patch>,
}

impl Trampoline {
    /// `code` is whole pages around the site, from address `start`. Returns `None` for an unknown
    /// instruction or too little padding.
    pub fn find(
        (code, start): (&[u8], u64),
        (site, nr): (u64, u64),
        target: u64,
    ) -> Option<Trampoline> {
        let site = (site - start) as usize;
        let first = displaced(code, site, nr)?;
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
        let is_near = |to: usize| i8::try_from(to as i32 - site as i32).is_ok();
        let is_short = first.len() == SKIP;
        let near = match is_short {
            true => Some(take(5, &is_near)?),
            false => None,
        };
        let (word, far) = (take(8, &|_| true)?, take(6, &|_| true)?);
        let jump = |from: usize| [&[JUMP][..], &distance(from + 5, &far).to_le_bytes()].concat();
        let by_word = distance(far.start + SKIP + 6, &word).to_le_bytes();
        let mut pieces = vec![
            within(&word, &target.to_le_bytes()),
            within(&far, &[&JUMP_BY_WORD[..], &by_word].concat()),
        ];
        match near {
            Some(near) => pieces.extend([
                within(&near, &jump(near.start + SKIP)),
                (first.start, vec![SHORT_JUMP, distance(site, &near) as u8]),
            ]),
            None => pieces.push((first.start, jump(first.start))),
        }
        let patch = |(at, patched): (usize, Vec<u8>)| Patch {
            at: start + at as u64,
            original: code[at..at + patched.len()].to_vec(),
            patched,
        };
        let patches = pieces.into_iter().map(patch).collect();
        Some(Trampoline { patches })
    }

    /// The patch of the instruction before `syscall`.
    pub fn first(&self) -> &Patch {
        &self.patches[self.patches.len() - 1]
    }

    pub fn site(&self) -> u64 {
        self.first().at + self.first().patched.len() as u64
    }

    /// Whether this address lies between two of the jumps.
    pub fn contains(&self, address: u64) -> bool {
        let inside = |patch: &Patch| {
            (patch.at + 1..patch.at + patch.patched.len() as u64).contains(&address)
        };
        self.patches.iter().any(inside)
    }
}

/// Finds the instruction that loads the syscall number, which can run anywhere and twice.
fn displaced(page: &[u8], site: usize, nr: u64) -> Option<Range<usize>> {
    let named = [&[0xb8][..], &(nr as u32).to_le_bytes()].concat(); // mov eax, nr
    let cleared = [0x31, 0xc0]; // xor eax, eax
    let passed = [0x48, 0x8b, 0x44, 0x24, 0x10]; // mov rax, [rsp + 16]
    let known = [
        Some(&named[..]),
        (nr == 0).then_some(&cleared[..]),
        Some(&passed[..]),
    ];
    let (before, rest) = page.split_at_checked(site)?;
    let found = known
        .into_iter()
        .flatten()
        .find(|one| before.ends_with(one))?;
    rest.starts_with(&SYSCALL).then(|| site - found.len()..site)
}

fn paddings(page: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < page.len() {
        let len = PADDINGS
            .iter()
            .find(|one| page[at] == one[0] && page[at..].starts_with(one))
            .map(|one| one.len());
        // The longest NOPs are followed by short ones. Anything else unaligned only resembles
        // padding.
        let aligns = |len: &usize| (at + len).is_multiple_of(8) || *len >= 10 && at % 16 + len < 16;
        // A NOP at the very start may be the tail of another instruction.
        if let Some(len) = len.filter(|len| aligns(len) && at > 0) {
            found.push(at..at + len);
        }
        at += len.unwrap_or(1);
    }
    found
}

/// The offset and bytes of padding that contains `bytes`.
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

    fn page(parts: &[(usize, &[u8])]) -> Vec<u8> {
        let mut page = vec![0xc3; PAGE as usize];
        for (at, bytes) in parts {
            page[*at..at + bytes.len()].copy_from_slice(bytes);
        }
        page
    }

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
    fn sites_are_redirected_and_padding_stays_a_no_op() {
        let (read, write) = ([0x31, 0xc0, 0x0f, 0x05], [0xb8, 1, 0, 0, 0, 0x0f, 0x05]);
        let pads = [(0x99, 4), (0x21, 0), (0x806, 1), (0x908, 3), (0xa07, 2)];
        let mut parts = vec![(0x100, &read[..]), (0x200, &write[..])];
        parts.extend(pads.map(|(at, kind)| (at, PADDINGS[kind])));
        let mut code = page(&parts);
        for (first, site, nr) in [(0x100, 0x102, 0), (0x200, 0x205, 1)] {
            let trampoline =
                Trampoline::find((&code, START), (START + site, nr), GOAL + nr).unwrap();
            for patch in &trampoline.patches {
                let at = (patch.at - START) as usize;
                assert_eq!(code[at..at + patch.original.len()], patch.original);
                code[at..at + patch.patched.len()].copy_from_slice(&patch.patched);
            }
            let (target, way) = follow(&code, first);
            assert_eq!((target, trampoline.site()), (GOAL + nr, START + site));
            assert!(
                way[1..]
                    .iter()
                    .all(|at| trampoline.contains(START + *at as u64))
            );
            assert!(
                !trampoline.contains(START + first as u64)
                    && !trampoline.contains(trampoline.site())
            );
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
        let trampoline = Trampoline::find((&code, START), (START + 0x205, 1), GOAL).unwrap();
        for patch in &trampoline.patches {
            code[(patch.at - START) as usize..][..patch.patched.len()]
                .copy_from_slice(&patch.patched);
        }
        assert_eq!(follow(&code, 0x200).0, GOAL);
    }

    #[test]
    fn unrecognized_code_is_not_patched() {
        let pads = [
            (0x806, PADDINGS[1]),
            (0x908, PADDINGS[3]),
            (0xa09, PADDINGS[4]),
        ];
        let finds = |site: &[u8], nr, pads: &[(usize, &[u8])]| {
            let code = page(&[&[(0x200, site)], pads].concat());
            Trampoline::find(
                (&code, START),
                (START + 0x200 + site.len() as u64 - 2, nr),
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
        assert!(Trampoline::find((&page(&pads), START), (START, 0), GOAL).is_none());
    }
}
