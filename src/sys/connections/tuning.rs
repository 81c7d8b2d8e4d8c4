//! Socket options that can be restored after a socket has been connected and its queue refilled.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET};
use serde::{Deserialize, Serialize};

use super::multicast::Membership;
use super::{Choice, DATAGRAM, UNIX, kind, new, number, option, set_option};
use crate::sys::errno::check;

const SO_BUF_LOCK: i32 = 72;
/// The bits of `SO_BUF_LOCK`, each with the buffer size that it marks as set by the program.
const BUFFERS: [(i32, i32); 2] = [(1, libc::SO_SNDBUF), (2, libc::SO_RCVBUF)];

/// By level. `IP_TOS` precedes `SO_PRIORITY`, which it overwrites.
const OPTIONS: [(i32, &[i32]); 5] = [
    (
        libc::IPPROTO_UDP,
        &[libc::UDP_CORK, libc::UDP_SEGMENT, libc::UDP_GRO],
    ),
    (
        IPPROTO_IP,
        &[
            libc::IP_TOS,
            libc::IP_TTL,
            libc::IP_PKTINFO,
            libc::IP_RECVERR,
            libc::IP_RECVTOS,
            libc::IP_RECVTTL,
            libc::IP_MTU_DISCOVER,
            libc::IP_MULTICAST_TTL,
            libc::IP_MULTICAST_LOOP,
            libc::IP_MULTICAST_IF,
            libc::IP_MULTICAST_ALL,
            libc::IP_OPTIONS,
            libc::IP_RECVOPTS,
            libc::IP_RECVORIGDSTADDR,
            libc::IP_MINTTL,
            libc::IP_BIND_ADDRESS_NO_PORT,
        ],
    ),
    (
        IPPROTO_IPV6,
        &[
            libc::IPV6_TCLASS,
            libc::IPV6_UNICAST_HOPS,
            libc::IPV6_RECVPKTINFO,
            libc::IPV6_RECVERR,
            libc::IPV6_RECVTCLASS,
            libc::IPV6_RECVHOPLIMIT,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_MULTICAST_HOPS,
            libc::IPV6_MULTICAST_LOOP,
            libc::IPV6_MULTICAST_IF,
            libc::IPV6_MULTICAST_ALL,
            libc::IPV6_RECVORIGDSTADDR,
            libc::IPV6_DONTFRAG,
        ],
    ),
    (
        IPPROTO_TCP,
        &[
            libc::TCP_KEEPIDLE,
            libc::TCP_KEEPINTVL,
            libc::TCP_KEEPCNT,
            libc::TCP_USER_TIMEOUT,
            libc::TCP_SYNCNT,
            libc::TCP_LINGER2,
            libc::TCP_CORK,
            libc::TCP_DEFER_ACCEPT,
            libc::TCP_NOTSENT_LOWAT,
            libc::TCP_CONGESTION,
            libc::TCP_FASTOPEN,
            libc::TCP_INQ,
            libc::TCP_THIN_LINEAR_TIMEOUTS,
        ],
    ),
    (
        SOL_SOCKET,
        &[
            libc::SO_PRIORITY,
            libc::SO_MARK,
            libc::SO_DONTROUTE,
            libc::SO_RCVLOWAT,
            libc::SO_TIMESTAMP,
            libc::SO_TIMESTAMPNS,
            libc::SO_TIMESTAMPING,
            libc::SO_BINDTODEVICE,
            libc::SO_PASSSEC,
            libc::SO_NO_CHECK,
            libc::SO_RXQ_OVFL,
            libc::SO_BUSY_POLL,
            SO_BUF_LOCK,
        ],
    ),
];

/// The options of a socket that differ from those of a new one, and its filter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    options: Vec<Choice>,
    /// Classic BPF instructions, each a `struct sock_filter`.
    filter: Vec<u64>,
    memberships: Vec<Membership>,
    /// The pid in `SO_PEERCRED`.
    pub(crate) peer: Option<i32>,
}

impl Tuning {
    /// # Errors
    ///
    /// If the socket has an eBPF filter, or no socket of its type can be created.
    pub fn of(socket: &impl AsRawFd) -> io::Result<Tuning> {
        let (fd, pristine) = (socket.as_raw_fd(), new(kind(socket)?)?);
        let mut options = Vec::new();
        // Before Linux 5.15, a size that the kernel has tuned looks like one that the program set.
        let locked = number(socket, SO_BUF_LOCK).unwrap_or_else(|_| {
            let differs = |name| number(socket, name).ok() != number(&pristine, name).ok();
            let changed = BUFFERS.into_iter().filter(|(_, name)| differs(*name));
            changed.map(|(bit, _)| bit).sum()
        });
        for (_, name) in BUFFERS.into_iter().filter(|(bit, _)| locked & bit != 0) {
            // The kernel doubles the value that is set.
            let size = number(socket, name)? / 2;
            options.push((SOL_SOCKET, name, size.to_ne_bytes().to_vec()));
        }
        for (level, names) in OPTIONS {
            options.extend(names.iter().filter_map(|&name| {
                let value = option(fd, (level, name)).ok()?;
                let default = option(pristine.as_raw_fd(), (level, name)).ok()?;
                (value != default).then_some((level, name, value))
            }));
        }
        if kind(socket)?.1 == libc::SOCK_STREAM {
            // The kernel records properties of the peer's SYN in these, and refuses to set them.
            let recorded = [
                (IPPROTO_IP, libc::IP_MULTICAST_TTL),
                (IPPROTO_IPV6, libc::IPV6_MULTICAST_IF),
                (IPPROTO_IPV6, libc::IPV6_MULTICAST_HOPS),
            ];
            options.retain(|(level, name, _)| !recorded.contains(&(*level, *name)));
        }
        let filter = filter(fd)
            .map_err(|error| io::Error::other(format!("cannot read its filter: {error}")))?;
        let memberships = match kind(socket)? {
            (domain, DATAGRAM, _) if domain != UNIX => Membership::all_of(fd),
            _ => Vec::new(),
        };
        Ok(Tuning {
            options,
            filter,
            memberships,
            peer: crate::sys::socket::peer(socket)
                .ok()
                .map(|it| it.pid)
                .filter(|pid| *pid > 0),
        })
    }

    /// Sets the options and joins the multicast groups. Returns an error for each that was rejected.
    pub fn restore_options(&self, socket: &impl AsRawFd) -> Vec<io::Error> {
        let fd = socket.as_raw_fd();
        let options = self.options.iter().map(|(level, name, value)| {
            set_option(fd, (*level, *name), value).map_err(|error| {
                io::Error::other(format!("socket option {name} at level {level}: {error}"))
            })
        });
        let groups = self.memberships.iter().map(|group| group.join(fd));
        options.chain(groups).filter_map(Result::err).collect()
    }

    /// # Errors
    ///
    /// If the kernel rejects the filter.
    pub fn restore_filter(&self, socket: &impl AsRawFd) -> io::Result<()> {
        if self.filter.is_empty() {
            return Ok(());
        }
        let program = libc::sock_fprog {
            len: self.filter.len().try_into().map_err(io::Error::other)?,
            filter: self.filter.as_ptr().cast_mut().cast(),
        };
        let (fd, len) = (socket.as_raw_fd(), size_of_val(&program) as libc::socklen_t);
        let value = (&raw const program).cast();
        // SAFETY: the kernel only reads `program` and the live instructions that it points to.
        let result =
            unsafe { libc::setsockopt(fd, SOL_SOCKET, libc::SO_ATTACH_FILTER, value, len) };
        check(i64::from(result)).map(drop)
    }
}

/// A level, its highest option, and the options that are read-only, aliases, tuned by the kernel,
/// or unsafe to query. Higher ones are not tried, because getsockopt(2) can have side effects.
const SCANNED: [(i32, i32, &[i32]); 5] = [
    (
        SOL_SOCKET,
        76,
        &[
            3, 4, 7, 8, 17, 26, 28, 30, 31, 49, 55, 56, 57, 59, 62, 66, 67, 74,
        ],
    ),
    (IPPROTO_IP, 51, &[9, 14, 41, 48]),
    (
        IPPROTO_IPV6,
        77,
        &[1, 6, 24, 32, 48, 61, 64, 65, 68, 69, 75],
    ),
    (IPPROTO_TCP, 37, &[2, 10, 11, 12, 24, 26, 28, 29, 33, 35]),
    (libc::IPPROTO_UDP, 104, &[]),
];

/// The levels and names of the options that differ from a new socket's and are not saved.
pub(crate) fn unsaved_options(socket: &impl AsRawFd) -> Vec<(i32, i32)> {
    let Ok(pristine) = kind(socket).and_then(new) else {
        return Vec::new();
    };
    let is_saved = |(level, name): (i32, i32)| {
        super::OPTIONS.contains(&(level, name))
            || OPTIONS
                .iter()
                .any(|it| it.0 == level && it.1.contains(&name))
    };
    let is_changed = |id| {
        option(pristine.as_raw_fd(), id)
            .is_ok_and(|default| option(socket.as_raw_fd(), id).is_ok_and(|value| value != default))
    };
    let levels = match number(socket, libc::SO_DOMAIN) {
        Ok(UNIX) => &SCANNED[..1],
        _ => &SCANNED,
    };
    let all = levels.iter().flat_map(|&(level, last, skipped)| {
        (1..=last)
            .filter(|name| !skipped.contains(name))
            .map(move |name| (level, name))
    });
    all.filter(|id| !is_saved(*id) && is_changed(*id)).collect()
}

fn filter(fd: RawFd) -> io::Result<Vec<u64>> {
    let mut instructions = [0u64; libc::BPF_MAXINSNS as usize];
    let mut count = instructions.len() as libc::socklen_t;
    let value = instructions.as_mut_ptr().cast();
    // SAFETY: this option counts 8-byte instructions, and the buffer holds `count` of them.
    let result =
        unsafe { libc::getsockopt(fd, SOL_SOCKET, libc::SO_GET_FILTER, value, &raw mut count) };
    check(i64::from(result))?;
    Ok(instructions[..count as usize].to_vec())
}
