//! Why a mover cannot do its job. The warden receives these as a [`Refusal`].

use std::io;

use crate::wire::refusal::Refusal;

/// Each message follows the name of the process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MoverError {
    #[error("it has exited")]
    Exited,
    #[error("it is stopped")]
    Stopped,
    #[error("it is busy in the kernel and cannot be stopped now")]
    InKernel,
    #[error("it is already at home")]
    AlreadyAtHome,
    #[error("it did not execute a program")]
    NoProgram,
    #[error("it runs 32-bit code")]
    Code32Bit,
    #[error("it is in a signal handler that interrupted a syscall begun on a remote node")]
    InRemoteSyscall,
    #[error("cannot map the migration stub")]
    MapStub,
    #[error("its vDSO has no space for the migration code")]
    VdsoFull,
    #[error("its address space has no free range for the migration stub")]
    NoSpaceForStub,
    #[error("it has memory in the address range reserved for migration stubs")]
    StubRangeInUse,
    #[error("its CPU state is too large for the migration stub")]
    CpuStateTooLarge,
    #[error("it has no free file descriptor for the connection to the remote node")]
    NoFreeFd,
    #[error("it cannot connect to mos-mover (is it in another network namespace?): {0}")]
    Connect(io::Error),
    #[error("unexpected connection to mos-mover")]
    UnexpectedConnection,
    #[error("a thread did not connect to mos-mover")]
    ThreadNotConnected,
    #[error("resuming failed")]
    Resume,
    #[error("{0} is not an IPv4 address")]
    NotIpv4(std::net::SocketAddrV6),
    #[error("its mapped files need {0} MB, but the target node has {1} MB free")]
    FilesTooLarge(u64, u32),
    #[error("it has locked memory, which must not be written to disk")]
    LockedMemory,
    #[error("it has too many threads to be frozen")]
    TooManyThreads,
    #[error("it has too many open files to be frozen")]
    TooManyFiles,
    #[error("No space to freeze")]
    NoSpaceToFreeze,
    #[error("it is frozen, and can be thawed only at home")]
    ThawsAtHome,
    #[error("a file that it maps is being written")]
    NoLease,
    #[error("one of its files is not mapped at home")]
    MissingMapping,
}

impl From<MoverError> for io::Error {
    fn from(error: MoverError) -> Self {
        io::Error::other(error)
    }
}

impl From<MoverError> for Refusal {
    fn from(error: MoverError) -> Self {
        match error {
            MoverError::InKernel => Refusal::passing(error),
            _ => Refusal::lasting(error),
        }
    }
}
