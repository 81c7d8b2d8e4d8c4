//! Why a message cannot be read.

use std::fmt;

/// Why bytes are not a value of the wanted type (or, never for the messages of `wire`, why a value has no encoding).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CodecError {
    /// The input ends inside a value, or a length says more than there is.
    Short,
    /// Bytes are left after the value; how many.
    Trailing(usize),
    /// A byte that is neither 0 nor 1 where a `bool` or an `Option` begins.
    BadFlag(u8),
    /// A string that is not UTF-8, or a number that is no character.
    BadText,
    /// Values are nested too deep.
    TooDeep,
    /// The type asks for something that this format cannot give (it does not describe itself).
    Unsupported(&'static str),
    /// The type's own word, such as an unknown variant.
    Type(String),
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CodecError::Short => write!(f, "message is truncated"),
            CodecError::Trailing(n) => write!(f, "{n} trailing bytes in message"),
            CodecError::BadFlag(b) => write!(f, "invalid flag byte {b} (expected 0 or 1)"),
            CodecError::BadText => write!(f, "text in message is not UTF-8"),
            CodecError::TooDeep => write!(f, "message is nested too deeply"),
            CodecError::Unsupported(what) => write!(f, "{what} cannot be encoded"),
            CodecError::Type(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for CodecError {}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        std::io::Error::new(std::io::ErrorKind::InvalidData, error)
    }
}
