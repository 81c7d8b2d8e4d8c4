//! The format of lists of syscalls, which carry all deferred work. `layout::LIST` describes an entry.
//!
//! Only a stub that serves `Operation::FileStates` knows the flags.

/// In place of a syscall number.
pub(crate) const END: u64 = u64::MAX;
/// A flag of the number: the syscall is repeated after `EINTR`.
pub(crate) const RETRIED: u64 = 1 << 32;
/// A flag of the number: an error ends the list and its request, which is answered with a [`Failure`].
///
/// The buffer of such a `write` or `pwrite64` consists of records, each of which is written completely
/// before the next. Its length omits their headers. The fifth argument is 0, or the base of the stub that
/// counts these bytes for a recovery.
pub(crate) const REQUIRED: u64 = 1 << 33;
/// A record starts with the length of its data, as a `u32`.
pub(crate) const RECORD_HEADER: usize = size_of::<u32>();

#[derive(Clone, Copy)]
pub(crate) struct Failure {
    pub fd: i32,
    pub errno: u16,
}

impl Failure {
    /// The top 16 bits of its encoding, which no result or address has.
    const TAG: i64 = -0x7fff;

    #[cfg(any(stage, test))]
    pub fn encode(self) -> i64 {
        Failure::TAG << 48 | i64::from(self.fd as u32) << 16 | i64::from(self.errno)
    }

    pub fn decode(value: i64) -> Option<Failure> {
        let (fd, errno) = ((value >> 16) as i32, value as u16);
        (value >> 48 == Failure::TAG).then_some(Failure { fd, errno })
    }
}
