//! The enumerations in requests to the warden and in its replies.

use super::Word;

/// Defines enums that are sent as numbers. An unknown number is read as the last variant.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $code:literal),* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$about])* $variant = $code),* }

        impl Word for $name {
            fn pack(self) -> u64 {
                self as u64
            }
            fn unpack(word: u64) -> Self {
                let [known @ .., last] = [$(Self::$variant),*];
                known.into_iter().find(|it| *it as u64 == word).unwrap_or(last)
            }
        }
    )*};
}

codes! {
    /// Any process, the caller's reaped children, or one child with its descendants.
    Subject { Process = 0, Children = 1, Child = 2 }
    /// A file is lent if no other process can see it, as long as the guest creates none.
    Lending { Lent = 1, Shared = 2, NotPrivate = 0 }
    /// For what a host fetches pages on demand. After `All`, an older warden would also send forked workers.
    Fetches { All = 1, Programs = 2, Nothing = 0 }
    /// Whether the warden keeps an idle host.
    Reuse { Never = 0, Kept = 1, NotNow = 2 }
    /// What a pool says about a worker: its role, that its task was repeated, or how many files it flushes.
    WorkerOp { Exempt = 0, Revoke = 1, Watch = 2, Repeated = 3, Ask = 4, New = 5, Flushes = 6, Unknown = 7 }
    /// What a process tells its warden about pools.
    Announcement {
        /// The job runs under `--workers`.
        Job = 0,
        /// Those of its children that are workers will say so.
        Parent = 1,
        /// It is a worker, and waits until it is placed.
        Forked = 2,
        Spawned = 3,
        /// Its pool has no more tasks.
        Finished = 4,
        /// It serves workers, as a manager or fork server does, and stays at home.
        Helper = 5,
        /// The job is to survive the loss of nodes, as far as that is cheap.
        Survive = 6,
        /// It may be short-lived, and waits only if home is short of memory.
        Child = 7,
        Unknown = 8
    }
}

#[derive(Default)]
pub(crate) struct Protection {
    pub mode: Option<Mode>,
    /// Bits of `tasks::ROLES`. They are sent only with a mode.
    pub roles: i64,
}

/// Why a process is protected.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    /// By `--survive`. Protection comes before speed.
    Requested = 1,
    /// By `--workers`, as far as that is cheap.
    Implied = 2,
}

impl Mode {
    pub fn of(value: i64) -> Option<Mode> {
        [Mode::Requested, Mode::Implied]
            .into_iter()
            .find(|it| *it as i64 == value)
    }
}
