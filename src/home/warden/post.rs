//! What a warden knows of messages between processes (`direct_communication(7)`): hosts have all that counts.

use std::collections::HashMap;
use std::fs::File;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::wire::mail::{Plug, Sender, Stream};

/// How often processes are looked for that need a host. While all have one, the warden hears when that changes, and looks ever more rarely.
const LOOK: Duration = Duration::from_millis(20);
const RARELY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Post {
    /// What pipes stand for that processes of the tree may have, by inode.
    pub plugs: HashMap<u64, Plug>,
    /// How often each has been filled, the last bits.
    pub turns: HashMap<u64, u16>,
    /// What those have of messages that have no host now.
    pub parked: HashMap<i32, File>,
    /// Senders that look for a mailbox.
    pub letters: Vec<Letter>,
    /// When it is next looked for processes that need a host.
    pub look_at: Option<Instant>,
    /// How long it was waited for the last look, if that has found nothing to do.
    calm: Duration,
    /// Since when a process without a host has had such pipes.
    pub since: HashMap<i32, Instant>,
}

impl Post {
    /// A process may have come to need a host.
    pub fn looks_soon(&mut self) {
        if !self.plugs.is_empty() {
            let soon = Instant::now() + LOOK;
            self.look_at = Some(self.look_at.map_or(soon, |at| at.min(soon)));
            self.calm = Duration::ZERO;
        }
    }

    /// The time until the next look, after one that has found all with a host, or not.
    pub fn period(&mut self, all_have_hosts: bool) -> Duration {
        self.calm = match all_have_hosts && self.letters.is_empty() {
            true => (2 * self.calm).clamp(LOOK, RARELY),
            false => Duration::ZERO,
        };
        self.calm.max(LOOK)
    }
}

pub struct Letter {
    pub asker: TcpStream,
    pub pid: i32,
    pub stream: Stream,
    pub from: Sender,
    /// The host that was told of it.
    pub told: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_are_rare_while_nobody_needs_a_host() {
        let mut post = Post::default();
        post.looks_soon();
        assert_eq!(post.look_at, None);
        post.plugs.insert(7, Plug::Mailbox(1));
        let periods = [(); 8].map(|()| post.period(true).as_millis());
        assert_eq!(periods, [20, 40, 80, 160, 320, 640, 1000, 1000]);
        post.look_at = Some(Instant::now() + RARELY);
        post.looks_soon();
        assert!(post.look_at.is_some_and(|at| at <= Instant::now() + LOOK));
        let periods = [true, true, false].map(|all| post.period(all).as_millis());
        assert_eq!(periods, [20, 40, 20]);
    }
}
