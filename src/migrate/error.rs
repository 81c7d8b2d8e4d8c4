//! Failures of the migration protocol.

use std::io;

use crate::wire::refusal::Refusal;

/// The process continues on the source node after each of these.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("the image has too many parts")]
    TooManyParts,
    #[error("the image has an unexpected part")]
    UnexpectedPart,
    #[error("the image does not match the offered process")]
    WrongProcess,
    #[error("the channels do not match the threads")]
    ChannelMismatch,
    #[error("the target node sent an unexpected message")]
    UnexpectedMessage,
    #[error("the target node sent an invalid token")]
    InvalidToken,
    #[error("the target node expects a different number of threads")]
    ThreadMismatch,
    #[error("the target node aborted before the process resumed")]
    TargetAborted,
    #[error("the home process cannot switch its connection: {0}")]
    Switch(io::Error),
    #[error("{0} changed during the migration")]
    FileChanged(String),
}

impl From<ProtocolError> for io::Error {
    fn from(error: ProtocolError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

impl From<ProtocolError> for Refusal {
    fn from(error: ProtocolError) -> Self {
        match error {
            ProtocolError::FileChanged(..) => Refusal::passing(error),
            _ => Refusal::lasting(error),
        }
    }
}
