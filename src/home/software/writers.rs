//! Finds out whether a local file is open for writing, since inotify does not report stores through
//! a mapping.

use std::fs::File;
use std::io::ErrorKind;

use rustix::fs::{Access, access};

use crate::sys::lease;
use crate::sys::openers::own_path;

/// How a file is checked for writers. It holds until the file's owner or permissions change.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum WriterCheck {
    Lease,
    /// Another user's file has no lease, and passes because this user cannot write it.
    Unwritable,
}

impl WriterCheck {
    /// The check that `file` passes, if any.
    pub(super) fn passed_by(file: &File) -> Option<WriterCheck> {
        match lease::take(file) {
            Ok(()) => lease::give_back(file).ok().map(|()| WriterCheck::Lease),
            Err(error) => (error.kind() == ErrorKind::PermissionDenied
                && access(own_path(file), Access::WRITE_OK).is_err())
            .then_some(WriterCheck::Unwritable),
        }
    }

    /// Repeats the check.
    pub(super) fn passes(self, file: &File) -> bool {
        self == WriterCheck::Unwritable || WriterCheck::passed_by(file).is_some()
    }
}
