//! A job's choice of CPU features, as it is kept in the environment of its processes. No I/O.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::variables::{self, HWCAPS, Merge, TUNABLES, Variable};
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::{Limit, Needs};

/// Holds the features of all nodes under `--portable`.
pub(super) const PORTABLE: &str = "MOS_PORTABLE";
/// Holds the features of home and of all nodes, and then the names of the variables that mos has set.
pub(super) const SELECTION: &str = "MOS_CPU";

pub(super) type Environment = BTreeMap<OsString, OsString>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Selection {
    pub home: Cpu,
    pub shared: Cpu,
    pub limit: Limit,
}

fn text<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    environment.get(&OsString::from(name))?.to_str()
}

impl Selection {
    fn parse<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Option<Selection> {
        let mut parts = value(SELECTION)?.split('/').map(Cpu::from_text);
        Some(Selection {
            home: parts.next()??,
            shared: parts.next()??,
            limit: value(PORTABLE).map_or(Limit::Home, |_| Limit::Portable),
        })
    }

    /// `limits_libraries` is false in a cluster of equal CPUs.
    pub fn export(&self, limits_libraries: bool, environment: &mut Environment) {
        let mut record = vec![self.home.to_text(), self.shared.to_text()];
        let users = environment.clone();
        let is_set = |name: &str| users.contains_key(&OsString::from(name));
        if limits_libraries {
            for Variable { name, value, merge } in
                variables::all(&self.home, &self.shared, self.limit)
            {
                let mut value = OsString::from(value);
                match (merge, users.get(&OsString::from(name))) {
                    (Merge::Keep(related), _) if is_set(name) || related.is_some_and(is_set) => {
                        continue;
                    }
                    (Merge::Prepend(separator), Some(own)) => {
                        value.extend([separator.as_ref(), &**own])
                    }
                    _ => {}
                }
                environment.insert(name.into(), value);
                record.push(name.to_owned());
            }
            // glibc uses only the last list, so that repeats the user's.
            let own = text(&users, TUNABLES).unwrap_or_default();
            let own_list = own.rsplit(':').find_map(|it| it.strip_prefix(HWCAPS));
            let list = own_list.map_or(String::new(), |it| format!(",{it}"));
            let value = format!("{own}:{}{list}", self.tunable());
            environment.insert(TUNABLES.into(), value.trim_start_matches(':').into());
        }
        environment.insert(SELECTION.into(), record.join("/").into());
        if self.limit == Limit::Portable {
            environment.insert(PORTABLE.into(), self.shared.portable().to_text().into());
        }
    }

    fn tunable(&self) -> String {
        format!("{HWCAPS}{}", variables::hwcaps(&self.shared))
    }

    /// Reverses [`Selection::export`], except for variables that have been changed since.
    pub fn remove(environment: &mut Environment) {
        let before = environment.clone();
        let mut put = |name: &str, value: &str| match value {
            "" => environment.remove(&OsString::from(name)),
            _ => environment.insert(name.into(), value.into()),
        };
        put(SELECTION, "");
        put(PORTABLE, "");
        let Some(selection) = Selection::parse(|name| text(&before, name)) else {
            return;
        };
        let ours = Vec::from_iter(text(&before, SELECTION).unwrap_or_default().split('/'));
        for it in variables::all(&selection.home, &selection.shared, selection.limit) {
            let current = text(&before, it.name).filter(|_| ours.contains(&it.name));
            let own = match (
                current.and_then(|all| all.strip_prefix(&it.value)),
                it.merge,
            ) {
                (Some(""), _) => Some(""),
                (Some(rest), Merge::Prepend(separator)) => rest.strip_prefix(separator),
                _ => None,
            };
            own.and_then(|own| put(it.name, own));
        }
        if let Some(tunables) = text(&before, TUNABLES) {
            let own = tunables
                .split(':')
                .filter(|it| !it.starts_with(&selection.tunable()));
            put(TUNABLES, &Vec::from_iter(own).join(":"));
        }
    }
}

/// The environment with which a process was executed, as NUL-terminated strings.
pub(super) struct Block<'a>(pub &'a [u8]);

impl Block<'_> {
    pub fn value(&self, name: &str) -> Option<&str> {
        let mut variables = self.0.split(|byte| *byte == 0);
        let value = variables.find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        str::from_utf8(value?).ok()
    }

    /// The features to which glibc is limited, if they suit this home node.
    pub fn visible(&self, here: &Cpu) -> Option<(Cpu, Limit)> {
        // The dynamic linker may have replaced the colons between tunables by NULs.
        let list = (self.0.rsplit(|byte| matches!(byte, 0 | b':'))).find_map(|it| {
            let it = it.strip_prefix(b"GLIBC_TUNABLES=").unwrap_or(it);
            it.strip_prefix(HWCAPS.as_bytes())
        })?;
        let (visible, limit, hidden) = match Selection::parse(|name| self.value(name)) {
            Some(it) => (it.shared, it.limit, variables::hwcaps(&it.shared)),
            // An earlier release has started the process, or written its checkpoint.
            None => {
                self.value("LD_BIND_NOW").filter(|it| !it.is_empty())?;
                let visible = Cpu::from_text(self.value(PORTABLE)?)?;
                (visible, Limit::Portable, here.hidden_for(&visible))
            }
        };
        let is_valid =
            list.starts_with(hidden.as_bytes()) && here.lacks_features(&visible).is_none();
        is_valid.then_some((visible, limit))
    }

    pub fn needs(&self, here: &Cpu) -> Needs {
        match self.visible(here) {
            Some((visible, limit)) => Needs::subset(here, &visible, limit),
            None if self.value(SELECTION).is_some() => Needs::deferred(here),
            None => Needs::superset(here),
        }
    }
}

pub(super) fn to_block(environment: &Environment) -> Vec<u8> {
    let parts = environment.iter();
    let parts = parts.flat_map(|(name, value)| {
        [
            name.as_encoded_bytes(),
            b"=",
            value.as_encoded_bytes(),
            b"\0",
        ]
    });
    parts.flatten().copied().collect()
}
