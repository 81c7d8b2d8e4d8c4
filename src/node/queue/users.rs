//! The uids of those users in `queue.conf` whom only the name service knows.
//!
//! Lookups run on a thread, because a directory server may not respond. Unknown names are retried,
//! because the server may start later than mosd.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use crate::sys::accounts;

/// How long the event loop waits for a new lookup, so that a change normally applies at once.
const WAIT: Duration = Duration::from_millis(300);
const RETRY: Duration = Duration::from_secs(30);

pub type Uids = BTreeMap<String, Option<u32>>;

#[derive(Default)]
pub struct Users {
    uids: Uids,
    pending: Option<Receiver<Uids>>,
    next_lookup: Option<Instant>,
}

impl Users {
    pub fn uid(&self, name: &str) -> Option<u32> {
        *self.uids.get(name)?
    }

    /// Sets the users that are needed, each with the uid known so far.
    pub fn set(&mut self, uids: Uids) {
        if uids != self.uids {
            *self = Users {
                uids,
                ..Users::default()
            };
        }
    }

    /// Starts a lookup if one is due. Returns whether more users are known now.
    pub fn poll(&mut self, now: Instant) -> bool {
        let is_due = self.pending.is_none() && self.next_lookup.is_none_or(|at| at <= now);
        let mut wait = Duration::ZERO;
        if is_due && self.uids.values().any(Option::is_none) {
            self.next_lookup = Some(now + RETRY);
            self.pending = look_up(self.uids.clone());
            wait = WAIT;
        }
        let Some(Ok(uids)) = self.pending.as_ref().map(|it| it.recv_timeout(wait)) else {
            return false;
        };
        self.pending = None;
        std::mem::replace(&mut self.uids, uids) != self.uids
    }
}

fn look_up(mut uids: Uids) -> Option<Receiver<Uids>> {
    let (sender, receiver) = mpsc::channel();
    let thread = std::thread::Builder::new().spawn(move || {
        for (name, uid) in &mut uids {
            *uid = uid.or_else(|| accounts::user_id(name));
        }
        // The file may have changed again meanwhile.
        let _ = sender.send(uids);
    });
    thread.ok().map(|_| receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_user_is_looked_up_again_later() {
        let now = Instant::now();
        let mut users = Users {
            uids: Uids::from([("root".into(), None)]),
            pending: None,
            next_lookup: Some(now + RETRY),
        };
        assert!(!users.poll(now) && users.pending.is_none());
        while !users.poll(now + RETRY) {
            assert!(users.pending.is_some());
        }
        assert_eq!(users.uid("root"), Some(0));
    }
}
