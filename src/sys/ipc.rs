//! Messages, semaphores and shared memory of System V.

pub(crate) const SHM_RDONLY: u64 = libc::SHM_RDONLY as u64;
pub(crate) const SHM_REMAP: u64 = libc::SHM_REMAP as u64;
pub(crate) const SHM_STATUS: u64 = libc::IPC_STAT as u64;
pub(crate) const SHMID_DS_LEN: u64 = size_of::<libc::shmid_ds>() as u64;
pub(crate) const SHM_SEGSZ: usize = std::mem::offset_of!(libc::shmid_ds, shm_segsz);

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
