//! Transfers that are to be whole: a blocking call goes on until all is there, unless a signal is caught. A move must not cut it short.

use crate::syscall::memory::{GuestMemory, ProcessMemory, word64};
use crate::syscall::nr;
use crate::syscall::shapes::msghdr::{
    CONTROL, CONTROL_LEN, IOV, IOV_LEN, MSG_WAITALL, MSG_ZEROCOPY, MSGHDR, can_continue,
};
use crate::syscall::shapes::vectors::{self, IOV_MAX};

const MSG_DONTWAIT: u64 = 0x40;

/// Most bytes that one request of a `write` to a pipe moves: a signal that comes while data are on their way has the request made anew, so that
/// their way must be shorter than the time between two signals.
pub const SHORT_PIECE: u64 = 64 << 10;

/// Whether a call copies from one descriptor to another. Only what it copies to a file is sure to be whole, but where there is no more.
pub fn copies(nr: u64) -> bool {
    matches!(nr, nr::SENDFILE | nr::COPY_FILE_RANGE)
}

/// Whether a call writes data of the program to a pipe or a socket, its first argument.
pub fn sends(nr: u64) -> bool {
    matches!(nr, nr::WRITE | nr::WRITEV | nr::SENDTO | nr::SENDMSG)
}

/// Whether a call has `MSG_WAITALL`, and so may have received a part while it waits.
pub(crate) fn receives_all(nr: u64, args: &[u64; 6]) -> bool {
    match nr {
        nr::RECVFROM => args[3] & MSG_WAITALL != 0,
        nr::RECVMSG => args[2] & MSG_WAITALL != 0,
        _ => false,
    }
}

/// Whether a call writes data of the program to a descriptor, its first argument, that may be longer than [`SHORT_PIECE`].
pub fn is_long_write(nr: u64, args: &[u64; 6]) -> bool {
    match nr {
        nr::WRITE | nr::PWRITE64 => args[2] > SHORT_PIECE,
        nr::WRITEV | nr::PWRITEV | nr::PWRITEV2 => true,
        _ => false,
    }
}

/// Bytes that a call transfers if nothing interrupts it, on a descriptor that blocks. `None`: it may transfer fewer anyway.
pub fn whole_transfer(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<u64> {
    let flags = match nr {
        nr::SENDFILE => return Some(args[3]),
        nr::COPY_FILE_RANGE => return Some(args[4]),
        nr::WRITE | nr::WRITEV => 0,
        nr::SENDTO | nr::RECVFROM => args[3],
        nr::SENDMSG | nr::RECVMSG => args[2],
        _ => return None,
    };
    let receives = matches!(nr, nr::RECVFROM | nr::RECVMSG);
    if flags & MSG_DONTWAIT != 0 || receives && !can_continue(flags) {
        return None;
    }
    match nr {
        nr::WRITE | nr::SENDTO | nr::RECVFROM => Some(args[2]),
        nr::WRITEV => vector(mem, args[1], args[2]),
        _ => {
            let header = mem.read_vec(args[1], IOV_LEN + 8).ok()?;
            vector(mem, word64(&header, IOV), word64(&header, IOV_LEN))
        }
    }
}

fn vector(mem: &dyn GuestMemory, addr: u64, count: u64) -> Option<u64> {
    let list = vectors::vector(mem, addr, count.min(IOV_MAX))?;
    list.into_iter()
        .map(|(_, len)| len)
        .reduce(u64::saturating_add)
}

/// A call that makes the rest of a transfer where its memory is.
pub struct RestOfTransfer {
    pub args: [u64; 6],
    /// What must stand at the address that was given for it.
    pub input: Vec<u8>,
}

impl ProcessMemory {
    /// The call that makes the rest of transfer `nr` when `done` bytes have been made (more than none): `staging` is the address of room for
    /// 16.5 KiB. `None`: nothing is left, or that cannot be told to the kernel so that nobody notices.
    pub fn rest_of_transfer(
        &self,
        nr: u64,
        args: &[u64; 6],
        done: u64,
        staging: u64,
    ) -> Option<RestOfTransfer> {
        let whole = whole_transfer(nr, args, self)?;
        let mut rest = RestOfTransfer {
            args: *args,
            input: Vec::new(),
        };
        match nr {
            // The kernel says once a call that it no longer reads the caller's memory: the first part had it say so.
            nr::SENDTO => rest.args[3] &= !MSG_ZEROCOPY,
            nr::SENDMSG => rest.args[2] &= !MSG_ZEROCOPY,
            _ => {}
        }
        match nr {
            _ if done >= whole => return None,
            // The kernel has moved the positions on.
            nr::SENDFILE => rest.args[3] -= done,
            nr::COPY_FILE_RANGE => rest.args[4] -= done,
            nr::WRITE | nr::SENDTO | nr::RECVFROM => {
                rest.args[1] += done;
                rest.args[2] -= done;
            }
            nr::WRITEV => {
                let list = behind(vectors::vector(self, args[1], args[2].min(IOV_MAX))?, done);
                rest.args[1] = staging;
                rest.args[2] = list.len() as u64;
                rest.input = encoded(&list);
            }
            nr::SENDMSG | nr::RECVMSG => {
                let mut header = self.read_vec(args[1], MSGHDR).ok()?;
                if nr == nr::RECVMSG && word64(&header, CONTROL_LEN) > 0 {
                    // What comes along with the rest would have to be told in the program's own header.
                    return None;
                }
                let (at, count) = (word64(&header, IOV), word64(&header, IOV_LEN));
                let list = behind(vectors::vector(self, at, count.min(IOV_MAX))?, done);
                let mut word = |at: usize, value: u64| {
                    header[at..at + 8].copy_from_slice(&value.to_le_bytes())
                };
                word(IOV, staging + MSGHDR as u64);
                word(IOV_LEN, list.len() as u64);
                // What goes along has gone with the first part.
                word(CONTROL, 0);
                word(CONTROL_LEN, 0);
                rest.args[1] = staging;
                rest.input = [header, encoded(&list)].concat();
            }
            _ => return None,
        }
        Some(rest)
    }
}

/// What of a vector comes behind so many bytes.
fn behind(list: Vec<(u64, u64)>, done: u64) -> Vec<(u64, u64)> {
    let mut skip = done;
    let cut = list.into_iter().map(|(addr, len)| {
        let skipped = skip.min(len);
        skip -= skipped;
        (addr + skipped, len - skipped)
    });
    cut.filter(|(_, len)| *len > 0).collect()
}

fn encoded(list: &[(u64, u64)]) -> Vec<u8> {
    let words = list.iter().flat_map(|(addr, len)| [*addr, *len]);
    words.flat_map(u64::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_that_wait_for_all_are_known() {
        let mem = ProcessMemory(std::process::id() as i32);
        let segments: [[u64; 2]; 2] = [[0x1000, 7], [0x2000, 8]];
        let list = segments.as_ptr() as u64;
        let header = [0, 0, list, 2, 0, 0, 0];
        let header = header.as_ptr() as u64;
        let whole = |nr, args: [u64; 4]| {
            let [a, b, c, d] = args;
            whole_transfer(nr, &[a, b, c, d, 0, 0], &mem)
        };
        assert_eq!(whole(nr::WRITE, [1, 0, 9, 0]), Some(9));
        assert_eq!(whole(nr::WRITEV, [1, list, 2, 0]), Some(15));
        assert_eq!(whole(nr::SENDMSG, [1, header, 0, 0]), Some(15));
        assert_eq!(whole(nr::RECVMSG, [1, header, MSG_WAITALL, 0]), Some(15));
        assert_eq!(whole(nr::RECVFROM, [1, 0, 9, MSG_WAITALL]), Some(9));
        assert_eq!(whole(nr::SENDFILE, [1, 2, 0, 9]), Some(9));
        // These give what there is.
        assert_eq!(whole(nr::RECVFROM, [1, 0, 9, 0]), None);
        assert_eq!(whole(nr::SENDTO, [1, 0, 9, MSG_DONTWAIT]), None);
        assert_eq!(whole(nr::READ, [1, 0, 9, 0]), None);
        assert_eq!(whole(nr::WRITEV, [1, 8, 2, 0]), None);
    }

    #[test]
    fn the_rest_is_what_has_not_been_made() {
        let mem = ProcessMemory(std::process::id() as i32);
        let segments: [[u64; 2]; 3] = [[0x1000, 7], [0x2000, 8], [0x3000, 9]];
        let list = segments.as_ptr() as u64;
        let header = [9, 1, list, 3, 0x5000, 60, 0];
        let header = header.as_ptr() as u64;
        let rest = |nr, args: [u64; 4], done| {
            let [a, b, c, d] = args;
            let rest = mem.rest_of_transfer(nr, &[a, b, c, d, 0, 0], done, 0x9000)?;
            let words = rest
                .input
                .as_chunks::<8>()
                .0
                .iter()
                .map(|word| word64(word, 0));
            Some((rest.args[1], rest.args[2], words.collect::<Vec<u64>>()))
        };
        assert_eq!(
            rest(nr::WRITE, [1, 100, 9, 0], 4),
            Some((104, 5, Vec::new()))
        );
        assert_eq!(rest(nr::WRITE, [1, 100, 9, 0], 9), None);
        let copies = [
            (nr::SENDFILE, [1, 2, 0, 9, 0, 0], [1, 2, 0, 5, 0, 0]),
            (nr::COPY_FILE_RANGE, [1, 0, 2, 0, 9, 0], [1, 0, 2, 0, 5, 0]),
        ];
        for (nr, args, left) in copies {
            let rest = mem.rest_of_transfer(nr, &args, 4, 0x9000).unwrap();
            assert_eq!((rest.args, rest.input), (left, Vec::new()));
        }
        let words = vec![0x2001, 7, 0x3000, 9];
        assert_eq!(
            rest(nr::WRITEV, [1, list, 3, 0], 8),
            Some((0x9000, 2, words))
        );
        let words = vec![9, 1, 0x9000 + 56, 1, 0, 0, 0, 0x3002, 7];
        assert_eq!(
            rest(nr::SENDMSG, [1, header, 0, 0], 17),
            Some((0x9000, 0, words))
        );
        // What comes along with the rest has its place in the program's header.
        assert_eq!(rest(nr::RECVMSG, [1, header, MSG_WAITALL, 0], 17), None);
        let bare = [9, 1, list, 3, 0, 0, 0];
        let bare = bare.as_ptr() as u64;
        let received = rest(nr::RECVMSG, [1, bare, MSG_WAITALL, 0], 17);
        let sent = rest(nr::SENDMSG, [1, bare, MSG_WAITALL, 0], 17);
        assert!(sent.is_some() && received == sent);
    }
}
