//! Keeps a TCP connection alive while its peer is reachable but does not read.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use super::watchdog::{self, Peer};

/// Watches a connection until it is dropped. Repeated calls have no effect.
///
/// # Errors
///
/// If the thread cannot be created.
pub fn tolerate(stream: &Arc<TcpStream>) -> io::Result<()> {
    watchdog::watch(stream, Peer::Other)
}
