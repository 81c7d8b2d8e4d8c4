//! Who may send how much. A sender sends only what it has been promised room for, so that a mailbox never has more than it may, and nobody waits for a
//! word about each message.

use serde::{Deserialize, Serialize};

use super::mailbox::Mailbox;
use super::{MOST_BYTES, MOST_MESSAGES};

/// What a mailbox holds.
pub const ALL: Amount = Amount {
    messages: MOST_MESSAGES,
    bytes: MOST_BYTES,
};
/// A sender is promised so much beforehand, as long as there is much room. More bytes on their way would not stay in a processor's cache.
const AHEAD: Amount = Amount {
    messages: 1024,
    bytes: 2 << 20,
};
/// Of what is left, one sender gets this part beforehand at most.
const PART: u64 = 4;

/// Messages, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub messages: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn one(bytes: u64) -> Amount {
        let messages = 1;
        Amount { messages, bytes }
    }

    pub fn is_nothing(self) -> bool {
        self == Amount::default()
    }

    pub fn holds(self, other: Amount) -> bool {
        self.messages >= other.messages && self.bytes >= other.bytes
    }

    #[must_use]
    pub fn plus(self, other: Amount) -> Amount {
        Amount {
            messages: self.messages.saturating_add(other.messages),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// Nothing where there would be less.
    #[must_use]
    pub fn minus(self, other: Amount) -> Amount {
        Amount {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    #[must_use]
    pub fn at_most(self, other: Amount) -> Amount {
        Amount {
            messages: self.messages.min(other.messages),
            bytes: self.bytes.min(other.bytes),
        }
    }
}

/// What a mailbox still has room for, of which so much is `promised`.
pub fn left(mailbox: &Mailbox, promised: Amount) -> Amount {
    let used = Amount {
        messages: mailbox.count(),
        bytes: mailbox.bytes(),
    };
    ALL.minus(used).minus(promised)
}

/// What is promised in addition to a sender that `has` so much, `needs` so much more for its next message, and finds so much `left`. Nothing if
/// that is not enough. It is one of so many `senders`.
pub fn promise(left: Amount, has: Amount, needs: Amount, senders: usize) -> Amount {
    if !left.holds(needs) {
        return Amount::default();
    }
    let parts = PART.max(senders as u64);
    let part = Amount {
        messages: left.messages / parts,
        bytes: left.bytes / parts,
    };
    let ahead = AHEAD.minus(has).at_most(part);
    Amount {
        messages: ahead.messages.max(needs.messages),
        bytes: ahead.bytes.max(needs.bytes),
    }
}
