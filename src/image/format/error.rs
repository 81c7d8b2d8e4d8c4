//! Why an image cannot be captured or restored. Public functions wrap these in `io::Error`.

use std::io;

use crate::wire::refusal::Refusal;

/// An image is damaged, or asks for something that its receiver has not offered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidImage {
    #[error("the image is incomplete")]
    Incomplete,
    #[error("the register state in the image is incomplete")]
    IncompleteRegisters,
    #[error("not a process image")]
    NotAnImage,
    #[error("the memory mappings in the image are too numerous")]
    TooManyVmas,
    #[error("the memory mappings in the image have an invalid stub address")]
    InvalidStubAddress,
    #[error("the memory mappings in the image overlap or are empty")]
    OverlappingVmas,
    #[error("the memory mappings in the image overlap the stub")]
    VmaOverlapsStub,
    #[error("the memory mappings in the image have an invalid file offset")]
    InvalidFileOffset,
    #[error("the memory mappings in the image include shared memory without a backing file")]
    SharedWithoutFile,
    #[error("the memory mappings in the image include unsupported shared memory")]
    UnsupportedSharedVma,
    #[error("invalid page batch")]
    InvalidBatch,
    #[error("invalid page data")]
    InvalidPages,
    #[error("unexpected file or post-copy pages")]
    UnexpectedPages,
    #[error("page data for a second vDSO")]
    SecondVdso,
    #[error("private page data in a shared mapping")]
    PrivatePagesInSharedVma,
    #[error("page data for a file that is not mapped")]
    PagesOfUnmappedFile,
    #[error("page data outside any mapping")]
    PagesOutsideVmas,
    #[error("memory contents are missing")]
    MissingPages,
    #[error("the mapped files belong to another process")]
    ForeignFiles,
    #[error("no file is mapped at {0:#x} at home")]
    FileNotMappedAtHome(u64),
    #[error("pages not eligible for post-copy")]
    IneligibleForPostCopy,
    #[error("pages needed to resume were deferred to post-copy")]
    EssentialPagesDeferred,
    #[error("invalid post-copy data")]
    InvalidPostCopy,
    #[error("invalid list of memory ranges")]
    InvalidRanges,
    #[error("the image does not match the threads of the process")]
    ThreadMismatch,
    #[error("no connection")]
    NoConnection,
    #[error("no userfaultfd")]
    NoUserfaultfd,
    #[error("the seccomp filter is too long")]
    FilterTooLong,
    #[error("cannot pass a file to the guest")]
    FdNotPassed,
    #[error("the vDSO is damaged")]
    DamagedVdso,
}

impl From<InvalidImage> for io::Error {
    fn from(error: InvalidImage) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The cause is in the process or the node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageError {
    #[error("it has no vDSO")]
    NoVdso,
    #[error("no syscall instruction in the vDSO")]
    NoSyscallInVdso,
    #[error("not enough memory for the process")]
    OutOfMemory,
    #[error("not enough memory on its home node")]
    HomeOutOfMemory,
    #[error("the vDSO differs between the remote node and the home node")]
    DifferentVdso,
    #[error("it uses register state {0}, a CPU feature hidden from it")]
    HiddenRegisters(u32),
    #[error(
        "a signal handler interrupted it while it used register state {0}, a CPU feature hidden from it"
    )]
    HiddenRegistersInFrame(u32),
    #[error("it uses {0} registers, which its home node does not have")]
    RegistersMissingAtHome(String),
    #[error("the dynamic linker is resolving a symbol")]
    ResolvingSymbol,
    #[error("its alternate signal stack is too small for this CPU")]
    SmallAltstack,
    #[error("it has PROT_NONE memory")]
    ProtNone,
    #[error(
        "it has PROT_NONE memory, which this kernel does not allow mos to read (proc_mem.force_override)"
    )]
    UnreadableMemory,
    #[error("it holds a lock on a file that it maps")]
    MappedFileLocked,
    #[error("{0} has been replaced")]
    FileReplaced(String),
    #[error("process {0} changed its user or root directory, so it cannot be checkpointed")]
    ChangedCredentials(i32),
    #[error("its memory was not transferred completely")]
    PostCopyIncomplete,
    #[error("cannot restore the ID of a POSIX timer")]
    TimerId,
    #[error("cannot restore the core dump filter: {0}")]
    CoredumpFilter(io::Error),
    #[error("cannot create the guest process")]
    CreateGuest,
    #[error("cannot sandbox the guest process")]
    Sandbox,
}

impl From<ImageError> for io::Error {
    fn from(error: ImageError) -> Self {
        let kind = match error {
            ImageError::NoVdso | ImageError::NoSyscallInVdso => io::ErrorKind::NotFound,
            ImageError::OutOfMemory | ImageError::HomeOutOfMemory => io::ErrorKind::OutOfMemory,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

impl From<ImageError> for Refusal {
    fn from(error: ImageError) -> Self {
        Refusal::lasting(error)
    }
}
