//! The multicast memberships of a socket.
//!
//! The kernel lists groups only by interface, so each is looked up on the socket.

use std::ffi::CString;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::RawFd;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::set_option;
use crate::sys::errno::check;
use crate::sys::mem::word32;

const ADDRESS_LEN: usize = size_of::<libc::sockaddr_storage>();
/// The size of `struct group_req`, with which `struct group_filter` also begins.
const REQUEST_LEN: usize = 8 + ADDRESS_LEN;
/// Offsets of `gf_numsrc` and `gf_slist` in `struct group_filter`.
const COUNT: usize = REQUEST_LEN + 4;
const SOURCES: usize = REQUEST_LEN + 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    /// By name, because indexes differ between boots.
    interface: String,
    group: IpAddr,
    /// `struct group_filter` from `gf_fmode` on.
    filter: Vec<u8>,
}

impl Membership {
    pub(super) fn all_of(socket: RawFd) -> Vec<Membership> {
        let lookup = |(interface, group): (String, IpAddr)| {
            let request = request(&interface, group).ok()?;
            let filter = |sources| source_filter(socket, group, &request, sources).ok();
            let filter = filter(word32(&filter(0)?, COUNT))?.split_off(REQUEST_LEN);
            Some(Membership {
                interface,
                group,
                filter,
            })
        };
        groups().into_iter().filter_map(lookup).collect()
    }

    pub(super) fn join(&self, socket: RawFd) -> io::Result<()> {
        let Membership {
            interface,
            group,
            filter,
        } = self;
        let joined = request(interface, *group).and_then(|mut request| {
            set_option(socket, (level(*group), libc::MCAST_JOIN_GROUP), &request)?;
            request.extend(filter);
            set_option(socket, (level(*group), libc::MCAST_MSFILTER), &request)
        });
        joined.map_err(|error| {
            io::Error::other(format!("multicast group {group} on {interface:?}: {error}"))
        })
    }
}

fn level(group: IpAddr) -> i32 {
    match group {
        IpAddr::V4(_) => libc::IPPROTO_IP,
        IpAddr::V6(_) => libc::IPPROTO_IPV6,
    }
}

/// Encodes a `struct group_req`.
fn request(interface: &str, group: IpAddr) -> io::Result<Vec<u8>> {
    let name = CString::new(interface)?;
    // SAFETY: `name` is a live C string.
    let index = unsafe { libc::if_nametoindex(name.as_ptr()) };
    if index == 0 {
        return Err(io::Error::last_os_error());
    }
    let (family, offset, octets) = match group {
        IpAddr::V4(group) => (libc::AF_INET, 4, group.octets().to_vec()),
        IpAddr::V6(group) => (libc::AF_INET6, 8, group.octets().to_vec()),
    };
    let mut address = [0; ADDRESS_LEN];
    address[..2].copy_from_slice(&(family as u16).to_ne_bytes());
    address[offset..][..octets.len()].copy_from_slice(&octets);
    Ok([&index.to_ne_bytes()[..], &[0; 4], &address].concat())
}

/// Reads a `struct group_filter` with up to `sources` addresses. Fails for a nonmember.
fn source_filter(
    socket: RawFd,
    group: IpAddr,
    request: &[u8],
    sources: u32,
) -> io::Result<Vec<u8>> {
    let mut filter = request.to_vec();
    filter.resize(SOURCES + sources as usize * ADDRESS_LEN, 0);
    filter[COUNT..SOURCES].copy_from_slice(&sources.to_ne_bytes());
    let (mut len, value) = (filter.len() as libc::socklen_t, filter.as_mut_ptr().cast());
    let (level, name) = (level(group), libc::MCAST_MSFILTER);
    // SAFETY: the buffer has room for the header and for the number of sources that it states.
    let result = unsafe { libc::getsockopt(socket, level, name, value, &raw mut len) };
    check(i64::from(result)).map(|_| filter)
}

/// The groups that any socket has joined, with their interfaces.
fn groups() -> Vec<(String, IpAddr)> {
    let read = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let (mut found, mut interface) = (Vec::new(), String::new());
    for line in read("igmp").lines().skip(1) {
        let mut words = line.split_whitespace();
        if !line.starts_with('\t') {
            interface = words.nth(1).unwrap_or_default().replace(':', "");
        } else if let Ok(group) = u32::from_str_radix(words.next().unwrap_or_default(), 16) {
            found.push((interface.clone(), group.to_ne_bytes().into()));
        }
    }
    found.extend(read("igmp6").lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let interface = words.nth(1)?.to_owned();
        let group = u128::from_str_radix(words.next()?, 16).ok()?;
        Some((interface, Ipv6Addr::from(group).into()))
    }));
    found
}
