//! The directories that the user exports, and their paths on the target.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::sys::launch::plain;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

pub struct Export {
    /// Without symbolic links.
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    pub(super) access: Access,
}

impl Export {
    /// Parses `DIR[=TARGET_DIR]`. Only `=/` separates, so `DIR` may be a name such as `year=2020`.
    pub fn parse(text: &OsStr, access: Access) -> io::Result<Export> {
        let bytes = text.as_bytes();
        let path = |bytes| Path::new(OsStr::from_bytes(bytes));
        let (name, target) = match bytes.windows(2).rposition(|pair| pair == b"=/") {
            Some(at) => (path(&bytes[..at]), Some(path(&bytes[at + 1..]))),
            None => (path(bytes), None),
        };
        let source = name.canonicalize().map_err(|error| {
            let hint = match target {
                None if bytes.contains(&b'=') => " (TARGET_DIR must be an absolute path)",
                _ => "",
            };
            refusal(name, &(plain(&error) + hint))
        })?;
        if !source.is_dir() {
            return Err(refusal(name, "it is not a directory"));
        }
        let is_direct = |path: &Path| {
            path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
        };
        let target = target.unwrap_or(if is_direct(name) { name } else { &source });
        let target: PathBuf = target.components().collect();
        if !is_direct(&target) {
            return Err(refusal(name, "TARGET_DIR must not contain \"..\""));
        }
        if target.parent().is_none() || target.starts_with("/proc") || target == Path::new("/dev") {
            let why = format!("it would hide the target's {target:?}; use -d DIR=TARGET_DIR");
            return Err(refusal(name, &why));
        }
        Ok(Export {
            source,
            target,
            access,
        })
    }
}

/// Exports that do not contradict each other, in the order in which they are mounted.
pub struct Exports(pub(super) Vec<Export>);

impl Exports {
    pub fn new(exports: Vec<Export>) -> io::Result<Exports> {
        let mut sorted: Vec<Export> = Vec::new();
        for export in exports {
            match sorted.binary_search_by(|other| other.target.cmp(&export.target)) {
                Err(at) => sorted.insert(at, export),
                Ok(_) => {
                    let why = format!("another export is mounted at {:?}", export.target);
                    return Err(refusal(&export.source, &why));
                }
            }
        }
        let with = |access| sorted.iter().filter(move |it| it.access == access);
        for Export { source, .. } in with(Access::ReadOnly) {
            if let Some(outer) = with(Access::ReadWrite).find(|it| source.starts_with(&it.source)) {
                let why = format!("it would be writable through the export {:?}", outer.source);
                return Err(refusal(source, &why));
            }
        }
        Ok(Exports(sorted))
    }

    /// Where the job finds a canonical path of this machine, if it is exported.
    pub fn on_target(&self, path: &Path) -> Option<PathBuf> {
        let (export, rest) = (self.0.iter())
            .filter_map(|export| Some((export, path.strip_prefix(&export.source).ok()?)))
            .min_by_key(|(_, rest)| rest.as_os_str().len())?;
        Some(export.target.iter().chain(rest).collect())
    }
}

pub(super) fn refusal(directory: &Path, why: &str) -> io::Error {
    io::Error::other(format!("cannot export {directory:?}: {why}"))
}
