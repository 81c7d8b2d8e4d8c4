//! A *solo*: messages come from one sender alone, who does not wait for word of them. Then their reader may take them off the connection itself. Nobody
//! else looks there meanwhile, so that a sender who does ask is kept waiting.

use super::room::Amount;

/// So many messages are waited for at first; a long one counts as several.
const FIRST: u64 = 16;
const LONG: u64 = 16 << 10;
/// After each solo that was not twice as long as this, four times as many, up to this.
const WORTH: u64 = 256;

#[derive(Clone, Copy, Debug, Default)]
pub struct Solo {
    /// The number of the connection.
    sender: u64,
    length: u64,
    /// How often one was relied on in vain, and whether this one is.
    failures: u32,
    is_relied_on: bool,
}

impl Solo {
    /// These have come by a connection.
    pub fn count(&mut self, id: u64, amount: Amount) {
        if id != self.sender {
            self.ends();
            self.sender = id;
        }
        self.length += amount.messages + amount.bytes / LONG;
    }

    /// A sender wants to know what has come.
    pub fn asks(&mut self, id: u64) {
        if id == self.sender {
            self.ends();
        }
    }

    fn ends(&mut self) {
        if self.length >= 2 * WORTH {
            self.failures = 0;
        } else if self.is_relied_on && self.needed() < WORTH {
            self.failures += 1;
        }
        (self.length, self.is_relied_on) = (0, false);
    }

    fn needed(&self) -> u64 {
        FIRST << (2 * self.failures)
    }

    /// Whose it is, if it is long enough.
    pub fn sender(&self) -> Option<u64> {
        (self.length >= self.needed()).then_some(self.sender)
    }

    pub fn rely_on(&mut self) {
        self.is_relied_on = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many messages of so many bytes it takes.
    fn needs(solo: &mut Solo, bytes: u64) -> u64 {
        let is_long = |_: &u64| {
            solo.count(1, Amount::one(bytes));
            solo.sender() == Some(1)
        };
        (1..).find(is_long).unwrap()
    }

    #[test]
    fn a_sender_that_asks_often_is_relied_on_ever_later() {
        let mut solo = Solo::default();
        let needed = [0; 5].map(|bytes| {
            let needed = needs(&mut solo, bytes);
            solo.rely_on();
            solo.asks(1);
            needed
        });
        assert_eq!(needed, [16, 64, 256, 256, 256]);
        solo.count(1, Amount::one(2 * WORTH * LONG));
        solo.asks(1);
        assert_eq!(needs(&mut solo, 64 << 10), 4);
    }

    #[test]
    fn another_sender_ends_it() {
        let mut solo = Solo::default();
        needs(&mut solo, 0);
        solo.asks(2);
        assert_eq!(solo.sender(), Some(1));
        solo.count(2, Amount::one(0));
        assert_eq!((solo.sender(), needs(&mut solo, 0)), (None, 16));
    }
}
