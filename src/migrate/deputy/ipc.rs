//! Messages and semaphores of System V that are removed while a process that waits for them is on its way. Its call, made again, would only
//! find a number that means nothing, and say so.

use std::io;

use crate::image::format::calls::Calls;
use crate::migrate::deputy::Deputy;
use crate::sys::abi;
use crate::wire::channel::INLINE_IN;

/// Whether call `nr`, which waits, waits for something of that kind, with this number, that is no longer there.
///
/// # Errors
///
/// Those of the channel.
pub fn is_removed(deputy: &mut Deputy, nr: u64, id: u64) -> io::Result<bool> {
    const IPC_STAT: u64 = 2;
    let place = deputy.base + INLINE_IN;
    let (look, args) = match nr {
        abi::SYS_SEMOP | abi::SYS_SEMTIMEDOP => (abi::SYS_SEMCTL, [id, 0, IPC_STAT, place, 0, 0]),
        abi::SYS_MSGSND | abi::SYS_MSGRCV => (abi::SYS_MSGCTL, [id, IPC_STAT, place, 0, 0, 0]),
        _ => return Ok(false),
    };
    let found = deputy.raw_call(look, args)?;
    Ok([abi::EINVAL, abi::EIDRM]
        .map(|error| -i64::from(error))
        .contains(&found))
}
