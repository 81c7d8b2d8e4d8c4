//! Where the board has what, and the terms that the record of a lane begins with.

use crate::sys::abi;

pub const HEAD_LEN: usize = 32;
/// A frame of so many bytes is not copied to the socket, which takes the pages of the log.
pub const LONG_FRAME: u64 = 16 << 10;
/// A wait looks at so many bytes, and keeps a frame that has no more.
pub const SHORT_FRAME: usize = 1024;
/// A longer text is left to the host, so that no count can overflow.
pub const LONGEST: u64 = 16 << 20;

/// Offsets in the board: the program's registers, and the address of its call.
pub const RAX: usize = 0;
pub const RDI: usize = 8;
pub const RSI: usize = 16;
pub const RDX: usize = 24;
pub const R8: usize = 32;
pub const R9: usize = 40;
pub const R10: usize = 48;
pub const CALL: usize = 56;
/// What that call is to return.
pub const RESULT: usize = 64;
/// Of the call that the code makes: [`GONE`], [`TAKEN`], [`TOLD`] or [`PEEKED`], for how many bytes it asks, and from where in the log.
pub const WAY: usize = 72;
pub const ASKED: usize = 80;
pub const OFFSET: usize = 88;
/// The program's parts, how many these are, how many bytes they have, and where what is received goes first.
pub const PARTS: usize = 96;
pub const PARTS_LEN: usize = 104;
pub const COUNT: usize = 112;
pub const TEXT: usize = 120;
/// Not 0 in a wait; and at which of its entries that is.
pub const LOOKS: usize = 128;
pub const ENTRY: usize = 136;
/// How many waits it has made.
pub const WAITS: usize = 144;
/// Not 0 in a write that waits for room.
pub const LACKS: usize = 152;
const RECORDS: usize = 192;
/// The wait that the program may make; then room for what is received in parts.
pub const WAIT: usize = 24 << 10;
pub const STAGING: usize = 28 << 10;
pub const STAGING_LEN: usize = 100 << 10;

/// Offsets in the wait, behind the number of its call.
pub const LIST: usize = 8;
pub const ENTRIES_LEN: usize = 16;
pub const ENTRIES: usize = 24;
pub const ENTRY_RECORDS: usize = ENTRIES + 8 * MOST_ENTRIES;
pub const MOST_ENTRIES: usize = 128;

/// Offsets in a record: the terms.
pub const MODEL: usize = 0;
pub const LEN_AT: usize = 32;
pub const KIND: usize = 40;
pub const FLAGS: usize = 48;
pub const LOG: usize = 56;
pub const LONG: usize = 64;
pub const FILE: usize = 72;
pub const SENDS: usize = 80;
pub const RECEIVES: usize = 88;
/// Frames whose calls are over, and bytes that the socket has taken.
pub const SENT: usize = 96;
pub const GONE: usize = 104;
/// Frames before the last one that has begun; bytes that calls have had which are over, heads included; and bytes that were taken off the socket.
pub const RECEIVED: usize = 112;
pub const GIVEN: usize = 120;
pub const TAKEN: usize = 128;
/// The length and the third word of the last of the [`RECEIVED`].
pub const LAST_LEN: usize = 136;
pub const LAST_NOTE: usize = 144;
/// A descriptor by which the guest has the socket.
pub const FD: usize = 152;
/// Of a [`Window`], in its order; the first word is 0 if there is none. Texts may have as many bytes as [`HEARD`] and [`CREDIT`] together.
pub const RECEIPT: usize = 160;
pub const READ_BEFORE: usize = RECEIPT + HEAD_LEN;
pub const EVERY: usize = READ_BEFORE + 8;
pub const HEARD: usize = EVERY + 8;
pub const CREDIT: usize = HEARD + 8;
pub const AWAITS: usize = CREDIT + 8;
/// Bytes of receipts that the socket has taken.
pub const TOLD: usize = AWAITS + 8;
/// Bytes that waits have looked at; and one more than [`TAKEN`] was when one has last seen a frame whole.
pub const PEEKED: usize = TOLD + 8;
pub const SEEN: usize = PEEKED + 8;
/// Added to [`FLAGS`] for sending.
pub const SEND_FLAGS: usize = SEEN + 8;
/// The head of the frame behind the [`RECEIVED`], and its text if that was seen.
pub const HEAD: usize = SEND_FLAGS + 8;
const RECORD_LEN: usize = HEAD + SHORT_FRAME;
const _: () = assert!(WAIT + ENTRY_RECORDS + 8 * MOST_ENTRIES <= STAGING);

/// Offset in the board of the record of a lane, and of the end of those before it.
pub const fn record(lane: usize) -> u64 {
    (RECORDS + lane * RECORD_LEN) as u64
}

/// Frames, and their bytes with the heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frames {
    pub count: u32,
    pub bytes: u32,
}

impl Frames {
    /// So many at most.
    pub fn up_to(count: u64, bytes: u64) -> Frames {
        let [count, bytes] = [count, bytes].map(|most| most.min(LONGEST) as u32);
        Frames { count, bytes }
    }

    /// Bytes of their texts.
    pub fn text(self) -> u64 {
        u64::from(self.bytes).saturating_sub(u64::from(self.count) * HEAD_LEN as u64)
    }

    fn word(self) -> u64 {
        u64::from(self.count) << 32 | u64::from(self.bytes)
    }

    pub(super) fn of(word: u64) -> Frames {
        let (count, bytes) = ((word >> 32) as u32, word as u32);
        Frames { count, bytes }
    }
}

/// What a program takes a lane for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Carriage {
    /// A text is read whole.
    #[default]
    Messages,
    Pipe,
    /// It has `send` and `recv`, too.
    Socket,
}

/// How the ends of a stream see to it by themselves that no more is unread than there is room for. A text's third word, too, says how much was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The last receipt; its second word counts the bytes that were read.
    pub receipt: [u8; HEAD_LEN],
    /// How many these are by now, and after how many the next one is sent.
    pub read: u64,
    pub every: u64,
    /// What the other end has said in the same way, and how much may be written until it says more.
    pub heard: u64,
    pub free: u64,
    /// A write of no more bytes than this waits for that.
    pub awaits: u64,
}

/// What a guest may do on a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    pub kind: Carriage,
    /// The head of the first frame that it sends; the second word counts up. What it receives has the same first word.
    pub model: [u8; HEAD_LEN],
    /// Where a head has the length of its text.
    pub len_at: usize,
    /// Calls do not wait for the socket.
    pub impatient: bool,
    pub sends: Frames,
    /// Where in the board these go.
    pub log: u64,
    /// It begins no frame after so many, or after so many bytes.
    pub receives: Frames,
    pub window: Option<Window>,
}

impl Terms {
    /// Whether they allow nothing.
    pub fn are_empty(&self) -> bool {
        [self.sends, self.receives] == [Frames::default(); 2]
    }

    /// The record of a lane with descriptor `fd`, on which nothing has happened yet. `file`: the guest's descriptor of the board, if long frames are to be sent by that; they
    /// must stay in the log until they have arrived.
    pub fn record(&self, fd: i32, file: Option<i32>) -> Vec<u8> {
        let flags = abi::MSG_NOSIGNAL | if self.impatient { abi::MSG_DONTWAIT } else { 0 };
        let (long, file) = match file {
            Some(file) if !self.impatient => (LONG_FRAME, file as u64),
            _ => (u64::MAX, 0),
        };
        let words = [
            self.len_at as u64,
            self.kind as u64,
            flags,
            self.log,
            long,
            file,
        ];
        let limits = [self.sends, self.receives].map(Frames::word);
        let mut record = self.model.to_vec();
        record.extend(words.into_iter().chain(limits).flat_map(u64::to_le_bytes));
        record.resize(FD, 0);
        record.extend((fd as u64).to_le_bytes());
        record.resize(RECEIPT, 0);
        let window = self.window.unwrap_or(Window {
            free: LONGEST,
            ..Window::default()
        });
        let credit = window.free.wrapping_sub(window.heard);
        let words = [
            window.read,
            window.every,
            window.heard,
            credit,
            window.awaits,
        ];
        record.extend(window.receipt);
        record.extend(words.into_iter().flat_map(u64::to_le_bytes));
        record.resize(RECORD_LEN, 0);
        record
    }
}

/// Describes a wait, by call `nr` and of an `epoll` by its `list`. Each entry has the program's `pollfd`, or its word for it in the list; and the address
/// of its lane's record, or 0 if nothing happens to it. `None` if they are too many.
pub fn wait(nr: u64, list: i32, entries: &[(u64, u64)]) -> Option<Vec<u8>> {
    let mut words = vec![0; ENTRY_RECORDS / 8 + MOST_ENTRIES];
    words[..ENTRIES / 8].copy_from_slice(&[nr, list as u64, entries.len() as u64]);
    for (at, (word, record)) in entries.iter().enumerate().take(MOST_ENTRIES) {
        (words[ENTRIES / 8 + at], words[ENTRY_RECORDS / 8 + at]) = (*word, *record);
    }
    (entries.len() <= MOST_ENTRIES).then(|| words.into_iter().flat_map(u64::to_le_bytes).collect())
}
