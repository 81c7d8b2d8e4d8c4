//! Messages of a guest: what it has open for them, and its host's connections to senders and mailboxes.

pub mod connection;
pub mod lanes;
pub mod office;
pub mod seek;
pub mod serve;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::post::office::Office;
use crate::mail::Address;
use crate::wire::mail::Plug;

/// What a guest has open for messages.
#[derive(Default)]
pub struct Post {
    /// There from the first use on.
    pub office: Option<Arc<Office>>,
    /// By the inodes that the table of descriptors names.
    pub plugs: BTreeMap<u64, PlugState>,
    /// Where the program has the filter that its reads look at; 0: nowhere.
    pub filter: u64,
    /// Somebody may wait for messages at home, by `poll` or the like.
    pub is_polled: bool,
    /// An epoll may watch an end to send by.
    pub is_end_watched: bool,
    pub contact: Contact,
    /// What is under way has been left at home, where the process may go on.
    pub is_parked: bool,
}

/// A process that waits for another one does not move on before they have met, for a while: if both were always on their way, they never would.
#[derive(Clone, Copy, Debug, Default)]
pub enum Contact {
    /// It has not waited here.
    #[default]
    None,
    /// It stays until then at most.
    Sought(Instant),
    /// It has had a message, or sent one.
    Made(Instant),
}

impl Contact {
    const PATIENCE: Duration = Duration::from_millis(300);
    /// Where there is one message there may be more.
    const MORE: Duration = Duration::from_millis(10);

    pub fn seek(&mut self) {
        if let Contact::None = self {
            *self = Contact::Sought(Instant::now() + Contact::PATIENCE);
        }
    }

    pub fn make(&mut self) {
        if let Contact::Sought(_) = self {
            *self = Contact::Made(Instant::now() + Contact::MORE);
        }
    }

    /// Until when it is not to move on, if that is not over.
    pub fn holds_until(self) -> Option<Instant> {
        match self {
            Contact::Sought(until) | Contact::Made(until) => {
                Some(until).filter(|until| Instant::now() < *until)
            }
            Contact::None => None,
        }
    }
}

/// What home has for a descriptor.
#[derive(Clone, Copy, Debug)]
pub struct PlugState {
    pub what: Plug,
    /// Calls on it do not wait (`O_NONBLOCK`).
    pub impatient: bool,
    /// How many bytes it has at home, if that is certain, and how often it was filled.
    pub bytes: Option<u16>,
    pub turn: u16,
    /// Another process may have it, too.
    pub is_shared: bool,
}

impl Post {
    pub fn is_empty(&self) -> bool {
        self.plugs.is_empty()
    }

    /// Whether it still sends to this one.
    pub fn sends_to(&self, to: Address) -> bool {
        self.plugs.values().any(|held| held.what == Plug::To(to))
    }

    /// What a child has: no mailbox.
    #[must_use]
    pub fn inherited(&self) -> Post {
        let sends = |held: &PlugState| matches!(held.what, Plug::To(_));
        let plugs = self.plugs.iter().filter(|(_, held)| sends(held));
        let plugs: BTreeMap<u64, PlugState> = plugs.map(|(inode, held)| (*inode, *held)).collect();
        Post {
            plugs,
            ..Post::default()
        }
    }
}
