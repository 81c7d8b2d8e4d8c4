//! Receives large replies in advance while their owner is blocked on another deputy.
//!
//! A stopped process can keep its host waiting on one channel indefinitely. If the receive window of
//! another channel stayed closed for that long, the home kernel would drop that connection.

use std::cell::RefCell;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::migrate::deputy::answers::Answers;
use crate::sys::poll::Interest;

/// How often a blocked owner empties the other channels.
pub const INTERVAL: Duration = Duration::from_millis(500);

type Channel = (Weak<TcpStream>, Weak<Mutex<Answers>>);

thread_local! {
    /// The channels on which this thread has requested a large reply.
    static CHANNELS: RefCell<Vec<Channel>> = const { RefCell::new(Vec::new()) };
}

pub fn register(stream: &Arc<TcpStream>, answers: &Arc<Mutex<Answers>>) {
    let stream = Arc::downgrade(stream);
    CHANNELS.with_borrow_mut(|all| {
        all.retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(&stream));
        all.push((stream, Arc::downgrade(answers)));
    });
}

/// Empties the registered channels, other than those being waited for.
pub fn receive(awaited: &[(RawFd, Interest)], limit: usize) {
    CHANNELS.with_borrow(|all| {
        for (stream, answers) in all {
            if let Some((stream, answers)) = stream.upgrade().zip(answers.upgrade())
                && awaited.iter().all(|(fd, _)| *fd != stream.as_raw_fd())
                && let Ok(mut answers) = answers.try_lock()
            {
                answers.read_ahead(&stream, limit);
            }
        }
    });
}
