//! A network of 1 Gbit/s with a round trip of 0.2 ms, between the addresses of one machine. In a network namespace of its own, every packet is routed to a
//! relay that gives it back when it would have arrived.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::sys::poll::{self, Interest};
use crate::sys::{namespace, tunnel, turn};

use super::taking::lacks;

const ONE_WAY: Duration = Duration::from_micros(100);
const A_BYTE: Duration = Duration::from_nanos(8);
/// Where an IPv4 packet names its receiver.
const RECEIVER: std::ops::Range<usize> = 16..20;
/// Long packets leave the CPUs to those that are measured.
const ROUTES: &str = "set -e
    ip link set lo up
    ip link set relay mtu 60000 up
    cd /proc/sys/net/ipv4/conf
    echo 1 | tee relay/route_localnet relay/accept_local
    echo 0 | tee relay/rp_filter all/rp_filter
    ip route add 127.0.0.0/8 dev relay src 127.0.0.1 table 7
    ip rule add priority 2 lookup local
    ip rule add priority 1 iif lo lookup 7
    ip rule del priority 0";

/// Does some work, all of whose programs have such a network.
pub fn behind<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    // A namespace is its thread's.
    let apart = || {
        let device = lay().map_err(|why| {
            lacks(format!(
                "a slow link needs root, ip and /dev/net/tun: {why}"
            ))
        })?;
        let (over, _until_then) = io::pipe()?;
        std::thread::Builder::new().spawn(move || relay(&device, &over))?;
        work()
    };
    let done = std::thread::scope(|scope| scope.spawn(apart).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn lay() -> io::Result<File> {
    namespace::unshare(namespace::NEW_NET)?;
    let device = tunnel::create("relay")?;
    let out = Command::new("sh").args(["-c", ROUTES]).output()?;
    match out.status.success() {
        true => Ok(device),
        false => Err(io::Error::other(String::from_utf8_lossy(&out.stderr))),
    }
}

fn relay(mut device: &File, over: &PipeReader) -> io::Result<()> {
    turn::keep_first();
    let fds = [device.as_raw_fd(), over.as_raw_fd()].map(|fd| (fd, Interest::Read));
    // Packets by their arrival and receiver, and until when the cable to each receiver is busy.
    let mut under_way: BTreeMap<(Instant, Vec<u8>), Vec<u8>> = BTreeMap::new();
    let mut cables: HashMap<Vec<u8>, Instant> = HashMap::new();
    let mut packet = vec![0; 1 << 16];
    loop {
        let next = under_way.keys().next().map(|(at, _)| *at);
        let ready = poll::wait(&fds, next.map(|at| at - Instant::now()))?;
        if ready[1] {
            return Ok(());
        }
        let now = Instant::now();
        if ready[0] {
            let len = device.read(&mut packet)?;
            let to = packet[RECEIVER].to_vec();
            let busy = cables.entry(to.clone()).or_insert(now);
            *busy = now.max(*busy) + A_BYTE * len as u32;
            under_way.insert((*busy + ONE_WAY, to), packet[..len].to_vec());
        }
        while let Some(first) = under_way.first_entry().filter(|first| first.key().0 <= now) {
            device.write_all(&first.remove())?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn no_packet_is_faster_than_the_link() {
        let sent = behind(|| {
            let (from, to) = (
                UdpSocket::bind("127.0.0.2:0")?,
                UdpSocket::bind("127.0.0.3:0")?,
            );
            to.set_read_timeout(Some(Duration::from_secs(60)))?;
            let (mut bytes, begun) = ([7; 50_000], Instant::now());
            from.send_to(&bytes, to.local_addr()?)?;
            assert_eq!(to.recv(&mut bytes)?, bytes.len());
            Ok(begun.elapsed())
        });
        match sent {
            Ok(taken) => assert!(taken >= ONE_WAY + A_BYTE * 50_000),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
        }
    }
}
