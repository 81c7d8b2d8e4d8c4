//! What calls mean for a pipe or a connection whose bytes are not at home: which only move bytes, and which need more than that.

use super::memory::{Fault, GuestMemory, word64};
use super::queue::{QueueCall, is_queue_call};
use super::shapes::msghdr::{CONTROL_LEN, FLAGS, IOV, IOV_LEN, MSGHDR};
use super::shapes::vectors::{MAX_RW, vector};
use super::{descriptors, fork};
use crate::sys::abi;

/// Something to read, and room to write, by both names that `poll` has for each.
pub const POLLIN: u16 = 0x41;
pub const POLLOUT: u16 = 0x104;
/// Bytes of a `pollfd`; longer lists of them are not looked at.
const POLLED: usize = 8;
pub const MOST_POLLED: u64 = 4096;

/// A call that does nothing but move bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub fd: i32,
    pub reads: bool,
    /// Only a socket takes it.
    pub is_of_socket: bool,
    /// It does not wait, whatever the descriptor does.
    pub is_impatient: bool,
    /// Where its bytes are and how many; or the same of a vector of such.
    place: (u64, u64),
    is_vector: bool,
    /// Where `recvmsg` says what was special.
    flags_at: Option<u64>,
}

impl Transfer {
    pub fn of(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<Transfer> {
        let (place, flags) = match nr {
            _ if is_queue_call(nr, args) => return None,
            abi::SYS_READ | abi::SYS_WRITE | abi::SYS_READV | abi::SYS_WRITEV => {
                ((args[1], args[2]), None)
            }
            abi::SYS_RECVFROM | abi::SYS_SENDTO if args[4] == 0 => {
                ((args[1], args[2]), Some(args[3]))
            }
            abi::SYS_RECVMSG | abi::SYS_SENDMSG => (plain_message(mem, args[1])?, Some(args[2])),
            _ => return None,
        };
        let has = |some: u64| flags.is_some_and(|flags| flags & some != 0);
        (!has(!(abi::MSG_NOSIGNAL | abi::MSG_DONTWAIT))).then_some(Transfer {
            fd: args[0] as i32,
            reads: matches!(
                nr,
                abi::SYS_READ | abi::SYS_READV | abi::SYS_RECVFROM | abi::SYS_RECVMSG
            ),
            is_of_socket: flags.is_some(),
            is_impatient: has(abi::MSG_DONTWAIT),
            place,
            is_vector: matches!(
                nr,
                abi::SYS_READV | abi::SYS_WRITEV | abi::SYS_RECVMSG | abi::SYS_SENDMSG
            ),
            flags_at: (nr == abi::SYS_RECVMSG).then(|| args[1] + FLAGS as u64),
        })
    }

    /// How many bytes it is for, if that can be told without a look at memory; else 0.
    pub fn known_len(&self) -> u64 {
        if self.is_vector { 0 } else { self.place.1 }
    }

    /// Where its bytes are; `None` if the kernel would not take that as it is.
    pub fn parts(&self, mem: &dyn GuestMemory) -> Option<Parts> {
        let parts = Parts(match self.is_vector {
            true => vector(mem, self.place.0, self.place.1)?,
            false => vec![self.place],
        });
        let can_tell = self.flags_at.is_none_or(|at| mem.writable(at).is_some());
        (parts.len() <= MAX_RW && can_tell).then_some(parts)
    }

    /// It has moved bytes, with which nothing was special.
    pub fn is_made(&self, mem: &dyn GuestMemory) {
        if let Some(at) = self.flags_at {
            // The bytes cannot be taken back.
            let _ = mem.write(at, &[0; 4]);
        }
    }
}

/// The vector of a `msghdr` that has neither an address nor control data, such as descriptors.
fn plain_message(mem: &dyn GuestMemory, at: u64) -> Option<(u64, u64)> {
    let header = mem.read_vec(at, MSGHDR).ok()?;
    let word = |at| word64(&header, at);
    (word(0) == 0 && word(CONTROL_LEN) == 0).then(|| (word(IOV), word(IOV_LEN)))
}

/// Addresses and lengths in a program's memory, which are read or written as one.
#[derive(Clone, Debug)]
pub struct Parts(pub Vec<(u64, u64)>);

impl Parts {
    pub fn len(&self) -> u64 {
        let lengths = self.0.iter().map(|(_, len)| *len);
        lengths.fold(0, u64::saturating_add)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `room` with their bytes behind the first `skip`.
    pub fn fetch(
        &self,
        mem: &dyn GuestMemory,
        mut skip: u64,
        mut room: &mut [u8],
    ) -> Result<(), Fault> {
        for (addr, has) in &self.0 {
            let skipped = skip.min(*has);
            skip -= skipped;
            let (part, rest) = room.split_at_mut(room.len().min((has - skipped) as usize));
            if !part.is_empty() {
                mem.read(addr.wrapping_add(skipped), part)?;
            }
            room = rest;
        }
        Ok(())
    }

    /// Stores what fits of `text`, from their beginning on.
    pub fn store(&self, mem: &dyn GuestMemory, mut text: &[u8]) -> Result<(), Fault> {
        for (addr, len) in &self.0 {
            let (part, rest) = text.split_at(text.len().min(*len as usize));
            if !part.is_empty() {
                mem.write(*addr, part)?;
            }
            text = rest;
        }
        Ok(())
    }
}

/// An entry of the list that `poll` is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Polled {
    pub fd: i32,
    pub wanted: u16,
    pub happened: u16,
}

impl Polled {
    /// `None`: it is very long, or cannot be read.
    pub fn list(mem: &dyn GuestMemory, at: u64, count: u64) -> Option<Vec<Polled>> {
        let len = (count <= MOST_POLLED).then(|| count as usize * POLLED)?;
        Some(Polled::of(&mem.read_vec(at, len).ok()?).collect())
    }

    pub fn of(bytes: &[u8]) -> impl Iterator<Item = Polled> {
        let (entries, _) = bytes.as_chunks::<POLLED>();
        entries.iter().map(|entry| {
            let word = u64::from_le_bytes(*entry);
            Polled {
                fd: word as i32,
                wanted: (word >> 32) as u16,
                happened: (word >> 48) as u16,
            }
        })
    }

    pub fn bytes(list: &[Polled]) -> Vec<u8> {
        let word = |one: &Polled| {
            u64::from(one.fd as u32) | u64::from(one.wanted) << 32 | u64::from(one.happened) << 48
        };
        list.iter().map(word).flat_map(u64::to_le_bytes).collect()
    }
}

/// The descriptors whose bytes a call may need, or that it may give to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Concerns {
    All,
    These(Vec<i32>),
}

impl Concerns {
    pub fn any_of(&self, fds: &[i32]) -> bool {
        match self {
            Concerns::All => true,
            Concerns::These(these) => these.iter().any(|fd| fds.contains(fd)),
        }
    }
}

pub fn concerns(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Concerns {
    let these = match nr {
        _ if is_queue_call(nr, args) => QueueCall::parse(args, mem).map(|it| it.fds().collect()),
        abi::SYS_FORK | abi::SYS_VFORK | abi::SYS_CLONE | abi::SYS_CLONE3 => {
            let asked = fork::parse(nr, args, mem);
            let is_thread = asked.is_ok_and(|asked| asked.flags & fork::CLONE_THREAD != 0);
            is_thread.then(Vec::new)
        }
        abi::SYS_SENDMSG if plain_message(mem, args[1]).is_some() => Some(vec![args[0] as i32]),
        abi::SYS_EXECVE
        | abi::SYS_EXECVEAT
        | abi::SYS_EXIT
        | abi::SYS_EXIT_GROUP
        | abi::SYS_SENDMSG
        | abi::SYS_SENDMMSG
        | abi::SYS_CLOSE_RANGE => None,
        abi::SYS_POLL | abi::SYS_PPOLL => {
            let list = Polled::list(mem, args[0], args[1]);
            list.map(|list| list.iter().map(|one| one.fd).collect())
        }
        abi::SYS_SELECT | abi::SYS_PSELECT6 => selected(mem, args[0], &args[1..=3]),
        abi::SYS_EPOLL_CTL => Some(vec![args[0] as i32, args[2] as i32]),
        abi::SYS_FSTAT | abi::SYS_NEWFSTATAT | abi::SYS_STATX | abi::SYS_LSEEK => Some(Vec::new()),
        abi::SYS_IOCTL if args[1] == abi::TCGETS => Some(Vec::new()),
        abi::SYS_FCNTL if matches!(args[1], abi::F_GETFD | abi::F_SETFD | abi::F_GETFL) => {
            Some(Vec::new())
        }
        _ => Some(descriptors(nr, args).collect()),
    };
    these.map_or(Concerns::All, Concerns::These)
}

/// The descriptors in these sets of a `select`; `None` as with [`Polled::list`].
pub fn selected(mem: &dyn GuestMemory, count: u64, sets: &[u64]) -> Option<Vec<i32>> {
    let count = u32::try_from(count as i32).ok()?;
    let count = (u64::from(count) <= MOST_POLLED).then_some(count as usize)?;
    let mut fds = Vec::new();
    for at in sets.iter().filter(|at| **at != 0) {
        let set = mem.read_vec(*at, count.div_ceil(8)).ok()?;
        let members = (0..count).filter(|fd| set[fd / 8] >> (fd % 8) & 1 == 1);
        fds.extend(members.map(|fd| fd as i32));
    }
    Some(fds)
}
