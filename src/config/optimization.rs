//! `MOS_DISABLE`: optimizations that a user can turn off to rule them out as the cause of a problem.
//!
//! The setting belongs to a tree. Its warden has mosrun's environment, and each host asks the
//! warden. Both serve a single tree, so the setting is global within a process.

use std::str::FromStr;
use std::sync::OnceLock;

const VARIABLE: &str = "MOS_DISABLE";

static DISABLED: OnceLock<Disabled> = OnceLock::new();

/// The discriminants are sent between nodes as bit numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Optimization {
    Readahead = 0,
    LookupCache = 1,
    OpenBatching = 2,
    DeferredSyscalls = 3,
    DirectStreams = 4,
    SyscallPatching = 5,
    HostReuse = 6,
    ExecInPlace = 7,
    WorkerTemplates = 8,
    EarlyLoading = 9,
    LookupPrefetch = 10,
    BusyPolling = 11,
}

const NAMES: &[(&str, Optimization)] = &[
    ("readahead", Optimization::Readahead),
    ("lookup-cache", Optimization::LookupCache),
    ("open-batching", Optimization::OpenBatching),
    ("deferred-syscalls", Optimization::DeferredSyscalls),
    ("direct-streams", Optimization::DirectStreams),
    ("syscall-patching", Optimization::SyscallPatching),
    ("host-reuse", Optimization::HostReuse),
    ("exec-in-place", Optimization::ExecInPlace),
    ("worker-templates", Optimization::WorkerTemplates),
    ("early-loading", Optimization::EarlyLoading),
    ("lookup-prefetch", Optimization::LookupPrefetch),
    ("busy-polling", Optimization::BusyPolling),
];

/// Further bits of the same set. [`Optimization`] is public, and cannot gain variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    RemoteShm = 12,
    ShmRateLimit = 13,
    PoolQueues = 14,
    SharedReads = 15,
}

const FEATURES: &[(&str, Feature)] = &[
    ("remote-shm", Feature::RemoteShm),
    ("shm-rate-limit", Feature::ShmRateLimit),
    ("pool-queues", Feature::PoolQueues),
    ("shared-reads", Feature::SharedReads),
];

impl Feature {
    pub(crate) fn is_enabled(self) -> bool {
        Disabled::current().unwrap_or_default().allows(self)
    }
}

fn bits_by_name() -> impl Iterator<Item = (&'static str, u16)> {
    let features = FEATURES.iter().map(|(name, it)| (*name, 1 << *it as u16));
    NAMES
        .iter()
        .map(|(name, it)| (*name, it.bit()))
        .chain(features)
}

impl Optimization {
    /// Everything is enabled until [`Disabled::apply`] is called.
    pub fn is_enabled(self) -> bool {
        !Disabled::current().unwrap_or_default().contains(self)
    }

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// A set of disabled optimizations, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disabled(pub u16);

impl Disabled {
    /// # Errors
    ///
    /// A message for the user if the variable has an unknown name.
    pub fn from_env() -> Result<Disabled, String> {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();
        value.to_string_lossy().parse()
    }

    /// Makes this the setting of the calling process. Only the first call has an effect.
    pub fn apply(self) {
        DISABLED.get_or_init(|| self);
    }

    pub fn current() -> Option<Disabled> {
        DISABLED.get().copied()
    }

    pub(crate) fn allows(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u16 == 0
    }

    fn contains(self, optimization: Optimization) -> bool {
        self.0 & optimization.bit() != 0
    }
}

impl FromStr for Disabled {
    type Err = String;

    fn from_str(text: &str) -> Result<Disabled, String> {
        let mut bits = 0;
        for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
            bits |= match bits_by_name().find(|(name, _)| *name == word) {
                Some((_, bit)) => bit,
                None if word == "all" => u16::MAX,
                None => {
                    let names: Vec<&str> = bits_by_name().map(|(name, _)| name).collect();
                    return Err(format!(
                        "{VARIABLE}: unknown optimization {word:?}; expected all, {}",
                        names.join(", ")
                    ));
                }
            };
        }
        Ok(Disabled(bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disabled(text: &str) -> Vec<&'static str> {
        let set: Disabled = text.parse().unwrap();
        let names = NAMES.iter().filter(|(_, one)| set.contains(*one));
        names.map(|(name, _)| *name).collect()
    }

    #[test]
    fn only_the_named_optimizations_are_disabled() {
        assert!(disabled("").is_empty());
        assert_eq!(
            disabled("host-reuse, readahead"),
            ["readahead", "host-reuse"]
        );
        assert_eq!(disabled("all").len(), NAMES.len());
    }

    #[test]
    fn an_unknown_name_is_an_error() {
        let error = "readahead,typo".parse::<Disabled>().unwrap_err();
        assert!(
            error.contains("\"typo\"; expected all, readahead"),
            "{error}"
        );
    }
}
