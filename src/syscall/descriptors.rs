//! Which descriptors a call names, and what it does to their numbers.

use std::ops::RangeInclusive;

use crate::sys::abi;

use super::shape::{Arg, Own, Shape};
use super::{nr, table};

/// All arguments of a call that may be descriptors.
pub fn descriptors(call: u64, args: &[u64; 6]) -> impl Iterator<Item = i32> {
    let places: [bool; 6] = match table::find(call).map(|row| row.shape) {
        _ if call == nr::MMAP => std::array::from_fn(|at| at == 4),
        Some(Shape::Args(shapes)) => std::array::from_fn(|at| shapes.get(at) == Some(&Arg::Fd)),
        Some(Shape::Own(Own::Transfer)) => std::array::from_fn(|at| at < 3),
        Some(Shape::Own(_)) => std::array::from_fn(|at| at == 0),
        _ => [false; 6],
    };
    let args = *args;
    let named = places.into_iter().zip(args).filter(|(is_one, _)| *is_one);
    named.map(|(_, arg)| arg as i32)
}

/// What a call that has succeeded did to the numbers of descriptors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Closed(RangeInclusive<i32>),
    /// Both have the same open file now, and its position.
    Copied {
        from: i32,
        to: i32,
    },
    /// Of a name: what had the number before is closed.
    Opened(i32),
    /// Others may have any of them, too.
    Sent,
}

impl Change {
    /// What a call will do to descriptors that are open now, if it succeeds.
    pub fn intended(nr: u64, args: &[u64; 6]) -> Option<Change> {
        match Change::of(nr, args, args[1] as i64)? {
            Change::Opened(_) => None,
            Change::Copied { .. } if !matches!(nr, abi::SYS_DUP2 | abi::SYS_DUP3) => None,
            change => Some(change),
        }
    }

    /// `None`: nothing that is known of any has changed.
    pub fn of(nr: u64, args: &[u64; 6], result: i64) -> Option<Change> {
        const F_DUPFD: u64 = 0;
        /// They are closed when a program is executed.
        const LATER: u64 = 4;
        let (first, result) = (args[0] as i32, result as i32);
        let copied = Change::Copied {
            from: first,
            to: result,
        };
        match nr {
            abi::SYS_CLOSE => Some(Change::Closed(first..=first)),
            abi::SYS_CLOSE_RANGE if args[2] & LATER == 0 => {
                // Numbers end where signed ones do.
                let [first, last] =
                    [args[0], args[1]].map(|it| i32::try_from(it as u32).unwrap_or(i32::MAX));
                Some(Change::Closed(first..=last))
            }
            abi::SYS_DUP | abi::SYS_DUP2 | abi::SYS_DUP3 => Some(copied),
            abi::SYS_FCNTL if matches!(args[1], F_DUPFD | abi::F_DUPFD_CLOEXEC) => Some(copied),
            abi::SYS_OPEN | abi::SYS_CREAT | abi::SYS_OPENAT | abi::SYS_OPENAT2 => {
                Some(Change::Opened(result))
            }
            abi::SYS_SENDMSG | abi::SYS_SENDMMSG => Some(Change::Sent),
            _ => None,
        }
        .filter(|change| !matches!(change, Change::Copied { from, to } if from == to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_calls_do_to_numbers_is_known() {
        let of = |nr, [a, b, c]: [u64; 3], result| Change::of(nr, &[a, b, c, 0, 0, 0], result);
        let copied = |from, to| Some(Change::Copied { from, to });
        assert_eq!(of(abi::SYS_DUP, [3, 0, 0], 5), copied(3, 5));
        assert_eq!(of(abi::SYS_DUP2, [4, 5, 0], 5), copied(4, 5));
        assert_eq!(of(abi::SYS_DUP2, [3, 3, 0], 3), None);
        assert_eq!(of(abi::SYS_FCNTL, [3, 0, 9], 9), copied(3, 9));
        assert_eq!(of(abi::SYS_FCNTL, [3, 1, 0], 0), None);
        let all = u64::from(u32::MAX);
        assert_eq!(of(abi::SYS_CLOSE_RANGE, [4, all, 4], 0), None);
        let closed = Some(Change::Closed(4..=i32::MAX));
        assert_eq!(of(abi::SYS_CLOSE_RANGE, [4, all, 0], 0), closed);
        let beyond = Some(Change::Closed(i32::MAX..=i32::MAX));
        assert_eq!(of(abi::SYS_CLOSE_RANGE, [all, all, 0], 0), beyond);
        assert_eq!(
            of(abi::SYS_CLOSE, [4, 0, 0], 0),
            Some(Change::Closed(4..=4))
        );
        assert_eq!(of(abi::SYS_OPENAT, [0; 3], 7), Some(Change::Opened(7)));
    }

    #[test]
    fn descriptors_are_found_among_arguments() {
        let of = |nr| descriptors(nr, &[10, 11, 12, 13, 14, 15]).collect::<Vec<_>>();
        assert_eq!(of(nr::MMAP), [14]);
        // renameat, getpid, getdents64
        assert_eq!(of(264), [10, 12]);
        assert!(of(39).is_empty());
        assert_eq!(of(217), [10]);
    }
}
