//! Waits for children. What a child has done is told by a signal, too; but a wait looks at the children once more before any signal interrupts
//! it, so that it never fails because of the very child that it finds.

use crate::syscall::nr;

const P_ALL: u64 = 0;
const P_PID: u64 = 1;
const P_PGID: u64 = 2;
const WNOHANG: u64 = 1;
const WEXITED: u64 = 4;
const WNOWAIT: u64 = 0x0100_0000;

/// Whether a call waits for children.
pub fn waits_for_child(nr: u64) -> bool {
    matches!(nr, nr::WAIT4 | nr::WAITID)
}

/// The first, second and fourth argument of a `waitid` that tells whether this wait would find a child now, and leaves it there.
pub fn look_for_child(nr: u64, args: &[u64; 6]) -> Option<[u64; 3]> {
    const LOOK: u64 = WNOHANG | WNOWAIT;
    match (nr, args[0] as i32) {
        (nr::WAITID, _) => Some([args[0], args[1], args[3] | LOOK]),
        (nr::WAIT4, whom) => {
            let kind = match whom {
                -1 => P_ALL,
                1.. => P_PID,
                _ => P_PGID,
            };
            Some([
                kind,
                u64::from(whom.unsigned_abs()),
                args[2] | WEXITED | LOOK,
            ])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_concerns_the_same_children() {
        let of = |whom: i32, options| {
            let args = [whom as u64, 0, options, 0, 0, 0];
            look_for_child(nr::WAIT4, &args).unwrap()
        };
        const LOOK: u64 = 0x0100_0005;
        assert_eq!(of(-1, 0), [0, 1, LOOK]);
        assert_eq!(of(77, 2), [1, 77, LOOK | 2]);
        assert_eq!(of(0, 0), [2, 0, LOOK]);
        assert_eq!(of(-9, 0x4000_0000), [2, 9, LOOK | 0x4000_0000]);
        let waitid = look_for_child(nr::WAITID, &[3, 5, 0x1000, 4, 0, 0]);
        assert_eq!(waitid, Some([3, 5, LOOK]));
        assert_eq!(look_for_child(nr::READ, &[0; 6]), None);
    }
}
