//! Decides whether a remote process may have a copy of a mapped file. This module does no I/O.
//!
//! Departure and `mmap` both ask [`treatment`], and for data the warden asks [`without_lease`] if it
//! gets no lease. What is not copied is forwarded if possible, and otherwise needs the process at
//! home. A lease covers one process and its `vfork` child: `fork`, `execve`
//! or an `open` for writing brings that process home.

use std::collections::HashMap;

use crate::image::format::{areas, ranges};
use crate::image::{Area, FileArea, Kind};
use crate::sys::abi::PROT_EXEC;

/// The file name under which a host records runtime data, whose path it does not keep.
pub(crate) const RUNTIME_DATA: &str = "[runtime]";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A segment of a program or library.
    Code,
    Private,
    SharedRead,
    SharedWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    Copy,
    /// Copy if the warden can exclude writers.
    Lease,
    Forward,
}

pub(crate) fn treatment(path: &str, access: Access) -> Treatment {
    match access {
        Access::Code => Treatment::Copy,
        _ if areas::is_for_monitors(path) => Treatment::Copy,
        Access::SharedWrite => Treatment::Forward,
        Access::SharedRead if areas::is_common(path) || path.starts_with("/SYSV") => {
            Treatment::Forward
        }
        _ if is_runtime_data(path) || areas::needs_no_lease(path) => Treatment::Copy,
        _ => Treatment::Lease,
    }
}

/// What is known about a file for which the kernel has no lease to offer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unleased {
    pub is_shared: bool,
    /// The job could open it for writing.
    pub is_writable: bool,
    /// Its mode lets nobody write.
    pub is_read_only: bool,
    /// It is an object file or the like, which build tools replace as a whole.
    pub is_built: bool,
}

/// Whether such a file is copied nevertheless. A private mapping cannot be forwarded, and POSIX
/// does not promise that it shows the writes of others.
pub(crate) fn without_lease(file: Unleased) -> bool {
    match file.is_shared {
        true => !file.is_writable && file.is_read_only,
        false => !file.is_writable || file.is_built,
    }
}

/// Whether glibc, Fontconfig or the JVM defines a file of this name. Like a library, it is mapped
/// into most programs, which do not expect it to change.
pub(crate) fn is_runtime_data(path: &str) -> bool {
    #[rustfmt::skip]
    const NAMES: [&str; 17] = [
        RUNTIME_DATA, "ld.so.cache", "gconv-modules.cache", "locale-archive", "classes.jsa",
        "LC_ADDRESS", "LC_COLLATE", "LC_CTYPE", "LC_IDENTIFICATION", "LC_MEASUREMENT", "LC_MONETARY",
        "LC_NAME", "LC_NUMERIC", "LC_PAPER", "LC_TELEPHONE", "LC_TIME", "SYS_LC_MESSAGES",
    ];
    let mut parts = path.trim_end_matches(areas::DELETED).rsplit('/');
    let name = parts.next().unwrap_or_default();
    NAMES.contains(&name)
        || match parts.next() {
            Some("LC_MESSAGES" | "LC_TIME") => name.ends_with(".mo"),
            Some("fontconfig") => name.contains(".cache-"),
            Some("lib") => name == "modules",
            _ => false,
        }
}

/// The file mappings of a process that are not forwarded, with their treatment.
pub(crate) fn classify(areas: &[Area]) -> impl Iterator<Item = (&Area, &FileArea, Treatment)> {
    let own = areas
        .iter()
        .filter(|it| it.is_program() && !it.is_forwarded());
    let mapped = own.filter_map(|area| Some((area, area.file.as_ref()?)));
    // The number of executable and of other private mappings of each file.
    let mut counts = HashMap::<_, [u32; 2]>::new();
    for (area, file) in mapped.clone().filter(|(area, _)| !area.is_shared()) {
        let index = usize::from(u64::from(area.prot) & PROT_EXEC == 0);
        counts.entry((file.dev, file.inode)).or_default()[index] += 1;
    }
    mapped.map(move |(area, file)| {
        let access = match counts.get(&(file.dev, file.inode)).map(|it| (it[0], it[1])) {
            _ if area.is_shared() => Access::shared(area.prot.into()),
            Some((1.., 1..)) => Access::Code,
            // A library may consist of data alone.
            Some((0, 2..)) if file.path.contains(".so.") => Access::Code,
            _ => Access::Private,
        };
        (area, file, treatment(&file.path, access))
    })
}

/// The copied mappings that can hold a lock or a lease at home.
pub(crate) fn data_ranges(areas: &[Area]) -> Vec<ranges::Range> {
    let data = classify(areas)
        .filter(|(_, file, it)| *it != Treatment::Copy && file.path != areas::ANONYMOUS);
    ranges::sorted(data.map(|(area, ..)| (area.start, area.end)).collect())
}

impl Access {
    pub(crate) fn shared(prot: u64) -> Access {
        match prot & crate::sys::abi::PROT_WRITE {
            0 => Access::SharedRead,
            _ => Access::SharedWrite,
        }
    }
}

/// The files that need the warden's consent. Unshared nameless memory needs it only if it `is_open`,
/// because others can then reach it through `/proc`, and unless it holds a JIT compiler's code.
pub(crate) fn to_lease(areas: &[Area], is_open: impl Fn(&FileArea) -> bool) -> Vec<FileArea> {
    let common = || areas.iter().filter(|area| area.kind == Kind::Common);
    let nameless = areas::files(common());
    let code = areas::files(common().filter(|area| u64::from(area.prot) & PROT_EXEC != 0));
    let wanted = classify(areas).filter(|(_, file, treatment)| {
        match nameless.iter().any(|it| it.is_of(file)) {
            true => !code.iter().any(|it| it.is_of(file)) && is_open(file),
            false => *treatment != Treatment::Copy,
        }
    });
    areas::files(wanted.map(|(area, ..)| area))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_needs_a_lease_in_any_directory() {
        let mappings = [
            ("/home/a/program", 1, false, 1),
            ("/home/a/program", 1, false, 5),
            ("/opt/locale/C.utf8/LC_CTYPE (deleted)", 2, false, 1),
            ("/usr/src/app/table", 3, false, 1),
            ("/usr/share/array", 4, true, 1),
            ("/tmp/generated", 5, false, 5),
        ];
        let areas = mappings.map(|(path, inode, shared, prot)| Area {
            shared,
            prot,
            file: Some(FileArea {
                path: path.into(),
                inode,
                ..FileArea::default()
            }),
            ..Area::default()
        });
        let leased = to_lease(&areas, |_| false);
        assert_eq!(Vec::from_iter(leased.iter().map(|it| it.inode)), [3, 4, 5]);
    }
}
