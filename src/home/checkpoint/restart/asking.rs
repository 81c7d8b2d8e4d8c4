//! What mosrun asks of its warden, to have a checkpoint go on.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::home::checkpoint::saved::options::Overrides;
use crate::home::interface::RESTART;
use crate::sys::launch::interface_open;
use crate::sys::{numbers, socket};
use crate::wire::frame::write_frame;

const RETRY: Duration = Duration::from_millis(5);

/// Files in place of those that a program had by these descriptors.
pub type Others = BTreeMap<i32, String>;

/// Has the warden see to it, and waits for words of its mover. That writes them to `errors` when nobody waits any more.
pub fn ask(
    checkpoint: OwnedFd,
    aside: i32,
    errors: Option<BorrowedFd<'_>>,
    overrides: Overrides,
) -> io::Result<String> {
    let (mut answer, ours) = UnixStream::pair()?;
    // The mover of an older enclosing tree reads only the first byte.
    let has_overrides = overrides != Overrides::default();
    socket::send_with_fd(&answer, &[has_overrides.into()], errors)?;
    if has_overrides {
        write_frame(&mut answer, &overrides)?;
    }
    let theirs = numbers::above(&ours, aside)?;
    drop(ours);
    let both = checkpoint.as_raw_fd() as u64 | (theirs.as_raw_fd() as u64) << 32;
    // A migration or checkpoint of this mosrun has to end first.
    while let Err(error) = interface_open(RESTART, 1, both as i64) {
        if error.kind() != io::ErrorKind::ResourceBusy {
            return Err(error);
        }
        std::thread::sleep(RETRY);
    }
    let mut there = [0];
    // It has its own copy by then, and the end of that is the end of the mover.
    answer.read_exact(&mut there)?;
    drop(theirs);
    let mut why = String::new();
    answer.read_to_string(&mut why)?;
    match why.is_empty() {
        true => Ok("restoration failed: mos-mover was killed".to_owned()),
        false => Ok(why),
    }
}
