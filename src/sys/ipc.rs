//! Messages and semaphores of System V.

/// Whether a call may wait for something of that kind.
pub fn is_wait(nr: u64) -> bool {
    const WAITS: [i64; 4] = [
        libc::SYS_semop,
        libc::SYS_semtimedop,
        libc::SYS_msgsnd,
        libc::SYS_msgrcv,
    ];
    WAITS.contains(&(nr as i64))
}
