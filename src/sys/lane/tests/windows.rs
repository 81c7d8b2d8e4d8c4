//! The ends of a stream give each other room.

use super::*;

fn receipt(read: u64) -> Vec<u8> {
    [4, read, 0, 0].map(u64::to_le_bytes).concat()
}

/// With 100 bytes read here, of which the other knows, and 70 there.
fn terms_of_a_stream() -> Terms {
    let window = Window {
        receipt: receipt(100).try_into().unwrap(),
        read: 100,
        every: 5,
        heard: 70,
        free: 2,
        awaits: 9,
    };
    Terms {
        window: Some(window),
        ..terms(Carriage::Socket)
    }
}

/// The first receipt is not enough. No byte is sent before the second is noted.
#[test]
fn a_write_takes_receipts_until_it_has_room() {
    let (mut trial, terms) = (Trial::new(), terms_of_a_stream());
    mem::write_all(trial.child.pid(), TEXT, b"hello").unwrap();
    let (come, write) = ([72, 73, 74].map(receipt).concat(), (abi::SYS_WRITE, 5, 0));
    for steps in 0.. {
        trial.other.write_all(&come).unwrap();
        trial.open(&terms);
        let Outcome {
            spot,
            result,
            tally,
        } = trial.call(write, &terms, steps);
        let rest = [tally.head, drained(&trial.own)].concat();
        let (taken, sent) = (3 - rest.len() / HEAD_LEN, drained(&trial.other));
        assert!(come.ends_with(&rest) && tally.heard >= [70, 72, 73][taken]);
        assert_eq!(result.or(tally.written).is_some(), !sent.is_empty());
        assert!(sent.is_empty() || tally.heard == 73 && texts(&sent) == b"hello");
        if spot == Spot::Outside {
            assert_eq!(result, Some(5));
            break;
        }
    }
    // A text is for a read, and a write that is too long for the host.
    let text = [&head(2, 1, 2)[..], b"no"].concat();
    for len in [8, 10] {
        trial.other.write_all(&text).unwrap();
        trial.open(&terms);
        let outcome = trial.call((abi::SYS_WRITE, len, 0), &terms, usize::MAX);
        assert_eq!((outcome.result, trial.text(5)), (None, b"hello".to_vec()));
        assert_eq!(outcome.tally.head.is_empty(), len == 10);
        assert_eq!([outcome.tally.head, drained(&trial.own)].concat(), text);
    }
}

#[test]
fn a_read_sends_a_receipt_for_what_was_read_before() {
    let (mut trial, terms) = (Trial::new(), terms_of_a_stream());
    let last = [&head(2, 2, 3)[..], b"you"].concat();
    let come = [&head(2, 1, 5)[..], b"hello", &receipt(LOCATION), &last].concat();
    for steps in 0.. {
        trial.other.write_all(&come).unwrap();
        trial.open(&terms);
        let first = trial.call((abi::SYS_READ, 9, 0), &terms, usize::MAX);
        assert_eq!((first.result, first.tally.heard), (Some(5), LOCATION));
        assert!(drained(&trial.other).is_empty());
        let Outcome {
            spot,
            result,
            tally,
        } = trial.call((abi::SYS_READ, 9, 0), &terms, steps);
        let (told, (at, len)) = (drained(&trial.other), tally.taken);
        assert!(tally.untold.is_empty() && (told.is_empty() || told == receipt(105)));
        let taken = mem::read_vec(trial.child.pid(), at, len).unwrap_or_default();
        let rest = [tally.head, taken, drained(&trial.own)].concat();
        assert!(come.ends_with(&rest) && rest.ends_with(&last) == result.is_none());
        assert_eq!(tally.text, 5 + result.unwrap_or(0));
        if spot == Spot::Outside {
            assert_eq!((result, told), (Some(3), receipt(105)));
            break;
        }
    }
    trial.call((abi::SYS_WRITE, 1, 0), &terms, usize::MAX);
    assert_eq!(mem::word64(&drained(&trial.other), 16), 105);
}

#[test]
fn a_poll_tells_of_room_if_it_is_sure_of_it() {
    const ASKED: u64 = 1 << 32 | 60;
    let (trial, mut terms) = (Trial::new(), terms_of_a_stream());
    let (pid, lane) = (trial.child.pid(), STUB + BOARD + record(0));
    for (record, free, found) in [(lane, 4096, Some(1)), (lane, 4095, None), (0, 4096, None)] {
        terms
            .window
            .iter_mut()
            .for_each(|window| window.free = free);
        trial.open(&terms);
        let described = wait(abi::SYS_POLL, 0, &[(ASKED, record)]).unwrap();
        trial.board.write_all_at(&described, WAIT as u64).unwrap();
        mem::write_all(pid, TEXT, &(ASKED | 4 << 32).to_le_bytes()).unwrap();
        let outcome = trial.make(abi::SYS_POLL, [TEXT, 1, 0, 9], &terms, usize::MAX);
        assert_eq!(outcome.result, found);
        assert_eq!(trial.text(8)[6], if found.is_some() { 4 } else { 0 });
    }
}
