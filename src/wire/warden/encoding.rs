//! Converts between the rows of the request table and the arguments of open(2).

use std::borrow::Cow;
use std::io;
use std::net::Ipv4Addr;

use super::{Account, Address, Cost, Fd, Mode, Pid, Protection, Report, Request, Usage};
use crate::sys::{abi, launch};
use crate::wire::tasks::ROLES;

/// An open(2) of a name in `/proc/self`.
pub(crate) struct Open<'a> {
    pub name: Cow<'a, str>,
    /// The access mode, and the third and fifth arguments.
    pub words: [u64; 3],
}

impl<'a> Open<'a> {
    pub fn new(name: &'a str, words: [u64; 3]) -> Self {
        let name = name.into();
        Open { name, words }
    }

    /// Without a NUL.
    pub fn path(&self) -> String {
        format!("/proc/self/{}", self.name)
    }

    /// The syscall's arguments, with 0 for the path.
    pub fn args(&self) -> [u64; 6] {
        let [mode, value, peak] = self.words;
        let flags = if mode == 0 { 0 } else { mode | abi::O_CREAT };
        [0, flags, value, 0, peak, 0]
    }
}

/// One variant of [`Request`] as a type, which determines the type of the reply.
pub(crate) trait Call: Into<Request> {
    const NAME: &str;
    type Reply: Word;

    fn encode(self) -> Open<'static> {
        self.into().encode()
    }

    /// Decodes a syscall's result. The error is an errno.
    fn reply(result: i64) -> Result<Self::Reply, i32> {
        (u64::try_from(result).map(Word::unpack)).map_err(|_| result.wrapping_neg() as i32)
    }

    /// Asks the warden of the calling process.
    fn send(self) -> io::Result<Self::Reply> {
        let Open { name, words } = self.encode();
        let result = launch::interface_open(&name, words[0] as i32, words[1] as i64)?;
        Ok(Word::unpack(result as u64))
    }
}

/// An argument or a reply.
pub(crate) trait Word {
    fn pack(self) -> u64;
    fn unpack(word: u64) -> Self;
}

macro_rules! words {
    ($($type:ty: $pack:expr, $unpack:expr;)*) => {$(
        impl Word for $type {
            fn pack(self) -> u64 {
                ($pack as fn(Self) -> u64)(self)
            }
            fn unpack(word: u64) -> Self {
                ($unpack as fn(u64) -> Self)(word)
            }
        }
    )*};
}

words! {
    (): |()| 0, drop;
    bool: u64::from, |it| it == 1;
    u16: u64::from, |it| it as u16;
    u32: u64::from, |it| it as u32;
    u64: |it| it, |it| it;
    i64: |it| it as u64, |it| it as i64;
    Fd: Fd::arg, Fd::from_arg;
    Pid: Pid::arg, Pid::from_arg;
    Ipv4Addr: |it| it.to_bits().into(), |it| (it as u32).into();
    Address: u64::from, Address::from;
    Cost: Cost::pack, Cost::unpack;
    Usage: Usage::pack, Usage::unpack;
    Report: Report::pack, Report::unpack;
    Protection: |it| it.mode.map_or(0, |mode| mode as u64 | it.roles as u64),
        |it| Protection { mode: Mode::of(it as i64 & !ROLES), roles: it as i64 & ROLES };
}

/// The position of an argument.
pub(super) trait Field<T> {
    fn put(self, open: &mut Open<'_>, value: T);
    fn get(self, open: &Open<'_>) -> Option<T>;
}

/// An index into [`Open::words`], the lowest bit, and the number of bits.
pub(super) struct Bits(usize, u32, u32);

pub(super) const MODE: Bits = Bits(0, 0, 2);
pub(super) const ARG: Bits = bits(0, 64);
pub(super) const LOW: Bits = bits(0, 32);
pub(super) const HIGH: Bits = bits(32, 32);
/// An older warden ignores it, and an older host passes 0.
pub(super) const PEAK: Bits = Bits(2, 0, 64);

/// A part of the third argument.
pub(super) const fn bits(shift: u32, len: u32) -> Bits {
    Bits(1, shift, len)
}

impl<T: Word> Field<T> for Bits {
    fn put(self, open: &mut Open<'_>, value: T) {
        open.words[self.0] |= value.pack() << self.1;
    }

    fn get(self, open: &Open<'_>) -> Option<T> {
        let Bits(word, shift, len) = self;
        let mask = u64::MAX >> (64 - len);
        Some(T::unpack(open.words[word] >> shift & mask))
    }
}

/// The rest of a name whose row ends with a dot.
pub(super) struct InName;

impl Field<Account> for InName {
    fn put(self, open: &mut Open<'_>, account: Account) {
        open.name = account.name().into();
    }

    fn get(self, open: &Open<'_>) -> Option<Account> {
        Account::parse(&open.name)
    }
}

/// Defines [`Request`], and a [`Call`] for each of its variants.
macro_rules! requests {
    ($($(#[$doc:meta])* $name:literal, $mode:expr, $hold:expr =>
        $variant:ident $(($($arg:ident: $type:ty = $field:expr),*))? -> $reply:ty;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub(crate) enum Request {
            $($(#[$doc])* $variant $(($($type),*))?,)*
        }

        impl Request {
            pub fn encode(self) -> Open<'static> {
                let mut open;
                match self {$(Self::$variant $(($($arg),*))? => {
                    open = Open::new($name, [$mode, 0, 0]);
                    $($($field.put(&mut open, $arg);)*)?
                })*}
                open
            }

            /// The access mode only chooses between rows of the same name. The first is the default.
            pub fn decode(open: &Open<'_>) -> Option<Request> {
                let (name, mut found) = (open.name.split_inclusive('.').next()?, None);
                $(if name == $name && (found.is_none() || open.words[0] == $mode) {
                    found = Some(Self::$variant $(($($field.get(open)?),*))?);
                })*
                found
            }

            pub fn needs_hold(self) -> bool {
                match self {$(Self::$variant { .. } => $hold,)*}
            }
        }

        $(
            $(#[$doc])*
            #[allow(dead_code, reason = "only the stub or the hook sends some requests")]
            pub(crate) struct $variant $(($(pub $type),*))?;

            impl Call for $variant {
                const NAME: &str = $name;
                type Reply = $reply;
            }

            impl From<$variant> for Request {
                fn from($variant $(($($arg),*))?: $variant) -> Request {
                    Request::$variant $(($($arg),*))?
                }
            }
        )*
    };
}
pub(super) use requests;
