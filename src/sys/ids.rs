//! Process IDs and file descriptor numbers as distinct types.
//!
//! Both are serialized as plain integers.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub i32);

        impl $name {
            /// Reads a syscall argument. Like the kernel, this ignores the upper 32 bits.
            pub const fn from_arg(arg: u64) -> Self {
                Self(arg as i32)
            }

            /// The value as a syscall argument.
            pub const fn arg(self) -> u64 {
                self.0 as u64
            }
        }

        // For public functions that earlier releases declared with `i32`.
        impl From<i32> for $name {
            fn from(number: i32) -> Self {
                Self(number)
            }
        }

        impl From<$name> for i32 {
            fn from(id: $name) -> i32 {
                id.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A process ID or thread ID.
    Pid
}

id! {
    /// An fd number in the table of a managed process, not in the caller's own.
    Fd
}
