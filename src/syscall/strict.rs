//! Calls of which only some can be made at home alone, by their arguments: those that MOSIX's manual names (mosrun(1), LIMITATIONS). `mosrun
//! -e`, `-w` and `-u` take notice of them.

use super::nr;
use super::row::{Class, Test};
use super::shapes::{ioctl, prctl};

const fn low(arg: u8, mask: u32, value: u32) -> Test {
    Test { arg, mask, value }
}

const MAP_SHARED: u32 = 1;
const PROT_WRITE: u32 = 2;
/// The setting of a process that was started without `-e`, `-w` and `-u`.
pub(crate) const DONE_AT_HOME: u32 = 3;

/// Options of prctl by which a thread names itself or its memory, which some do all the time.
const NAMES: [u32; 2] = [15, 0x5356_4d41];
/// Requests to terminals and their like.
const TERMINALS: u32 = 0x5400;

/// What a filter does with these calls: the first line that fits says whether [`unsupported`] is to look at it.
pub const LOOKS: &[(u64, &[Test], bool)] = &[
    (
        nr::MMAP,
        &[
            low(3, MAP_SHARED, MAP_SHARED),
            low(2, PROT_WRITE, PROT_WRITE),
        ],
        true,
    ),
    (nr::PRCTL, &[low(0, !0, NAMES[0])], false),
    (nr::PRCTL, &[low(0, !0, NAMES[1])], false),
    (nr::PRCTL, &[], true),
    (nr::IOCTL, &[low(1, !0xff, TERMINALS)], false),
    (nr::IOCTL, &[], true),
];

/// Whether a call is one of these.
pub fn is_looked_at(nr: u64) -> bool {
    LOOKS.iter().any(|(of, ..)| *of == nr)
}

/// What it is that only home can do, in words.
pub fn unsupported(nr: u64, args: &[u64; 6]) -> Option<String> {
    match nr {
        // The filter has seen that it is shared.
        nr::MMAP if args[2] as u32 & PROT_WRITE != 0 => {
            Some("shared memory (MAP_SHARED)".to_owned())
        }
        nr::PRCTL => matches!(prctl::class(args), Some(Class::GoHome(_)))
            .then(|| format!("prctl option #{}", args[0] as u32)),
        nr::IOCTL => ioctl::is_for_home(args).then(|| format!("ioctl {:#x}", args[1] as u32)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_decide() {
        let of = |nr, args: [u64; 3]| unsupported(nr, &[args[0], args[1], args[2], 0, 0, 0]);
        // PR_SET_SECCOMP, PR_SET_PDEATHSIG.
        assert_eq!(of(nr::PRCTL, [22, 2, 0]).unwrap(), "prctl option #22");
        assert_eq!(of(nr::PRCTL, [1, 9, 0]), None);
        // SG_IO, FIONREAD, TCGETS.
        assert_eq!(of(nr::IOCTL, [0, 0x2285, 1 << 20]).unwrap(), "ioctl 0x2285");
        assert_eq!(of(nr::IOCTL, [0, 0x541b, 1 << 20]), None);
        assert!(is_looked_at(nr::MMAP) && !is_looked_at(nr::CLONE));
    }
}
