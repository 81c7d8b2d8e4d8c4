//! What another host says: to a mailbox, and on the link of a shortcut.

use std::io::Read;

use mos::mail::MOST_BYTES;
use mos::mail::carried::Carried;
use mos::mail::flow::Flow;
use mos::mail::mailbox::{Flags, Mailbox};
use mos::mail::reception::Reception;
use mos::mail::words::{WORD_LEN, Word};
use mos::wire::channel::TOKEN_LEN;
use mos::wire::mail::{Doorway, Lead, Plug};
use mos::wire::shortcut::{MOST_ROOM, Promise, REMARK_LEN, Remark};

use crate::messages::{FRAMES, NODE, decodes, sender};
use crate::support::random::{self, Random};
use crate::support::spoilt::spoil;

/// What comes of messages: spoilt words end their connection, and a mailbox never takes more than twice what it may hold.
#[test]
fn of_mailboxes() {
    let random = &mut Random::new(random::seed());
    let mailbox = Mailbox::new(sender(), Flags::default());
    let carried = Carried {
        fds: vec![(3, 7)],
        plugs: vec![(7, Plug::Mailbox(1))],
        mailbox: Some(mailbox.clone()),
        ..Carried::default()
    };
    decodes(random, &[carried]);
    let place = Doorway {
        node: NODE,
        door: [3; TOKEN_LEN],
    };
    decodes(random, &[Lead::There(place), Lead::Nobody { errno: 3 }]);
    let mut reception = Reception::new(Some(mailbox), Vec::new());
    reception.introduce(5, sender());
    let (bytes, location, len) = (1 << 40, NODE, 1 << 20);
    let begins = Word::Begins {
        stream: 5,
        next: 1 << 40,
        bytes,
    };
    for id in 0..FRAMES as u64 / 10 {
        reception.connected(id);
        for (word, len) in [
            begins,
            Word::Text {
                number: id,
                location,
                len,
            },
        ]
        .into_iter()
        .zip([0, len])
        {
            let mut good = Vec::new();
            word.encode(&mut good);
            let mut bytes = spoil(random, &good);
            bytes.resize(WORD_LEN, 0);
            let Ok(word) = Word::decode(&bytes.try_into().unwrap()) else {
                continue;
            };
            let _ = reception.hear(id, word, vec![0; len]);
            reception.confirm(id);
            reception.take_words(id);
        }
        reception.disconnected(id);
    }
    let mailbox = reception.mailbox.unwrap();
    assert!(mailbox.bytes() <= 2 * MOST_BYTES);
}

#[test]
fn no_remark_takes_more_memory_than_a_shortcut_has() {
    let mut random = Random::new(random::seed());
    let (what, room, read, returns) = (Promise::Drained, u64::MAX, 3, true);
    let remarks = [
        Remark::Promises { what, room },
        Remark::Text { len: 99_000, read },
        Remark::Read(5),
        Remark::Answers { read },
        Remark::Stops { read, returns },
        Remark::Over { received: 4 },
    ];
    for _ in 0..300 {
        let mut flow = Flow::new(true, 100);
        flow.promise(what);
        flow.write(10, |place| (&b"some bytes"[..]).read_exact(place))
            .unwrap();
        for remark in remarks.into_iter().flat_map(|remark| [remark; 20]) {
            let mut good = Vec::new();
            remark.encode(&mut good);
            let mut bytes = spoil(&mut random, &good);
            bytes.resize(REMARK_LEN, 0);
            if let Some((remark, len)) = Remark::decode(&bytes.try_into().unwrap()) {
                let _ = flow.hear(remark, &vec![0; len]);
            }
            flow.has_read(0);
        }
        flow.end();
        assert!(flow.readable(usize::MAX).len() as u64 <= MOST_ROOM);
        assert!(flow.rest().is_none_or(|rest| rest.outgoing.len() <= 10));
    }
}
