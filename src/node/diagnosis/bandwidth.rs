//! Measures the bandwidth to another mosd, on the connection of a finished diagnosis.
//!
//! The caller sends growing bursts of blocks, and the callee acknowledges each block with one byte.
//! Only these acknowledgments are timed, because a socket may lead to a local relay. An older mosd
//! closes the connection instead.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use crate::config::{Paths, link_tests};
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::unix;
use crate::wire::client::Client;
use crate::wire::diagnosis::Diagnosis;
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use crate::wire::node::Opening;

/// Larger than the window of ssh's compression.
const BLOCK: usize = 64 << 10;
/// Each burst is twice as long as the previous one.
const BURSTS: u32 = 8;
/// A burst that takes this long, and several round trips, is the last.
const SUFFICIENT_S: f64 = 0.2;
/// A shorter burst may have passed a traffic shaper at once.
const MIN_CONCLUSIVE_BLOCKS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(20);

fn prepare(stream: &TcpStream) -> io::Result<()> {
    // A relayed stream need not be a TCP socket.
    let _ = stream.set_nodelay(true);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bandwidth {
    pub mb_per_s: f64,
    pub accuracy: Accuracy,
    /// What the test has sent.
    pub megabytes: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Accuracy {
    Exact,
    /// A lower bound, because other traffic has used part of the link.
    Disturbed,
    /// A lower bound that is high enough for the caller.
    Sufficient,
}

/// The bytes that this node has sent and received, except over loopback.
fn network_bytes() -> u64 {
    let table = std::fs::read_to_string("/proc/net/dev").unwrap_or_default();
    let interfaces = table.lines().filter_map(|line| line.split_once(':'));
    let counters = interfaces.filter(|it| it.0.trim() != "lo");
    // Each direction has eight counters.
    let bytes = counters.flat_map(|it| it.1.split_whitespace().step_by(8));
    bytes.filter_map(|it| it.parse::<u64>().ok()).sum()
}

/// Ends early at `sufficient_mb_per_s`. Blocks, and must not be called on mosd's main thread.
pub(crate) fn measure(
    paths: &Paths,
    node: Ipv4Addr,
    round_trip_s: f64,
    sufficient_mb_per_s: f64,
) -> io::Result<Bandwidth> {
    let mut stream = Client::connect(paths)?.connect_node(node)?;
    let result = send_bursts(&mut stream, round_trip_s, sufficient_mb_per_s);
    record_traffic(paths, &stream);
    result
}

/// Call when a test has ended.
pub(super) fn record_traffic(paths: &Paths, stream: &TcpStream) {
    // A diagnosis alone is smaller.
    let traffic = TcpCounters::of(stream).filter(|it| it.sent.max(it.received) >= BLOCK as u64);
    if let Some(Err(error)) = traffic.map(|it| link_tests::add(paths, it)) {
        log::debug!("cannot record the traffic of a bandwidth test: {error}");
    }
}

fn send_bursts(
    stream: &mut TcpStream,
    round_trip_s: f64,
    sufficient_mb_per_s: f64,
) -> io::Result<Bandwidth> {
    prepare(stream)?;
    write_frame(stream, &Opening::Diagnose)?;
    let _: Diagnosis = read_frame(stream, LIMIT)?;
    let mut block = vec![0; BLOCK];
    unix::random(&mut block);
    let (mut rate, mut accuracy, mut megabytes) = (0.0, Accuracy::Exact, 0.0);
    for blocks in (0..BURSTS).map(|burst| 1usize << burst) {
        let (before, started) = (network_bytes(), Instant::now());
        (0..blocks).try_for_each(|_| stream.write_all(&block))?;
        stream.read_exact(&mut vec![0; blocks])?;
        let elapsed = started.elapsed().as_secs_f64();
        rate = (blocks * BLOCK) as f64 / 1e6 / (elapsed - round_trip_s).max(elapsed / 2.0);
        megabytes += (blocks * BLOCK) as f64 / 1e6;
        accuracy = match network_bytes().saturating_sub(before) > (blocks * BLOCK * 3 / 2) as u64 {
            true => Accuracy::Disturbed,
            false => Accuracy::Exact,
        };
        if elapsed > SUFFICIENT_S + 4.0 * round_trip_s {
            break;
        }
        if blocks >= MIN_CONCLUSIVE_BLOCKS && rate >= sufficient_mb_per_s {
            accuracy = Accuracy::Sufficient;
            break;
        }
    }
    Ok(Bandwidth {
        mb_per_s: rate,
        accuracy,
        megabytes,
    })
}

/// Fails when the caller closes the connection, which is the usual end.
pub(super) fn acknowledge(stream: &mut TcpStream) -> io::Result<()> {
    prepare(stream)?;
    let mut block = vec![0; BLOCK];
    for _ in 0..1u32 << BURSTS {
        stream.read_exact(&mut block)?;
        stream.write_all(&[0])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_test_ends_once_the_rate_suffices() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut callee = listener.accept().unwrap().0;
        write_frame(&mut callee, &Diagnosis::default()).unwrap();
        let callee = std::thread::spawn(move || {
            let _: Opening = read_frame(&mut callee, LIMIT).unwrap();
            let _ = acknowledge(&mut callee);
        });
        let result = send_bursts(&mut caller, 0.0, 0.001).unwrap();
        drop(caller);
        callee.join().unwrap();
        assert!(result.megabytes < 2.1, "{result:?}");
    }
}
