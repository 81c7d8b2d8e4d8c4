//! The directories that the user exports, and their paths on the target.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::identity_at;
use super::protocol::Alias;
use crate::sys::filesystems;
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
    /// The paths by which the user may know it. Empty if the user has chosen `target`.
    names: Vec<PathBuf>,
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
        let names = match target {
            Some(_) => Vec::new(),
            None => logical_path(name)
                .into_iter()
                .chain([source.clone()])
                .collect(),
        };
        let target = target.unwrap_or(if is_direct(name) { name } else { &source });
        let target: PathBuf = target.components().collect();
        if !is_direct(&target) {
            return Err(refusal(name, "TARGET_DIR must not contain \"..\""));
        }
        if is_essential(&target) {
            let why = format!("it would hide the target's {target:?}; use -d DIR=TARGET_DIR");
            return Err(refusal(name, &why));
        }
        Ok(Export {
            source,
            target,
            access,
            names,
        })
    }

    /// The relative path of `other` in this export. A bind mount may give it an unrelated pathname.
    fn path_to<'a>(&self, other: &'a Export) -> Option<&'a Path> {
        let own = identity_at(&self.source)?;
        let top = (other.source.ancestors()).find(|it| identity_at(it) == Some(own))?;
        other.source.strip_prefix(top).ok()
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
        for inner in with(Access::ReadOnly) {
            if let Some(outer) = with(Access::ReadWrite).find(|it| it.path_to(inner).is_some()) {
                let why = format!("it would be writable through the export {:?}", outer.source);
                return Err(refusal(&inner.source, &why));
            }
        }
        refuse_hidden_overlaps(&sorted)?;
        Ok(Exports(sorted))
    }

    /// The mounts that make each file belong to one export only. Otherwise, the job would take its
    /// two paths for two files.
    pub(super) fn overlaps(&self) -> Vec<Alias> {
        let mut aliases = Vec::new();
        for (index, inner) in self.0.iter().enumerate() {
            if (self.0[..index].iter()).any(|it| it.path_to(inner) == Some(Path::new(""))) {
                continue;
            }
            for outer in self.0.iter().filter(|it| it.target != inner.target) {
                let Some(rest) = outer.path_to(inner) else {
                    continue;
                };
                let path: PathBuf = outer.target.iter().chain(rest).collect();
                if self
                    .containing(&path)
                    .is_some_and(|it| it.target == outer.target)
                {
                    aliases.push(alias(&inner.target, &path, outer.access));
                }
            }
        }
        aliases.sort_by(|a, b| a.path.cmp(&b.path));
        aliases
    }

    /// The mounts that make both `$PWD/file` and its canonical path lead to an exported file.
    pub(super) fn synonyms(&self) -> Vec<Alias> {
        let current = std::env::current_dir()
            .ok()
            .zip(logical_path(Path::new(".")));
        let mut aliases = Vec::new();
        for export in self.0.iter().filter(|it| !it.names.is_empty()) {
            aliases.extend(
                (export.names.iter()).map(|name| alias(&export.target, name, export.access)),
            );
            if let Some((physical, logical)) = &current
                && let Ok(rest) = physical.strip_prefix(&export.source)
            {
                aliases.push(alias(&export.target.join(rest), logical, export.access));
            }
        }
        aliases.retain(|it| {
            self.containing(it.path.as_ref()).is_none() && !is_essential(it.path.as_ref())
        });
        aliases.sort_by(|a, b| a.path.cmp(&b.path));
        aliases
    }

    /// The innermost export that contains this path of the target.
    fn containing(&self, path: &Path) -> Option<&Export> {
        self.0.iter().rfind(|it| path.starts_with(&it.target))
    }

    /// Where the job finds a canonical path of this machine, if it is exported.
    pub fn on_target(&self, path: &Path) -> Option<PathBuf> {
        let (export, rest) = (self.0.iter())
            .filter_map(|export| Some((export, path.strip_prefix(&export.source).ok()?)))
            .min_by_key(|(_, rest)| rest.as_os_str().len())?;
        Some(export.target.iter().chain(rest).collect())
    }
}

/// Refuses exports that share files only through a bind mount. The job would take a file's two paths
/// for two files, and `mv` from one to the other would destroy it.
fn refuse_hidden_overlaps(exports: &[Export]) -> io::Result<()> {
    if exports.len() < 2 {
        return Ok(());
    }
    // The exports that have a part of a directory, each with the relative path of that part.
    let parts = |directory: &Path| {
        Vec::from_iter(exports.iter().filter_map(|export| {
            let whole = directory
                .starts_with(&export.source)
                .then_some(Path::new(""));
            Some((
                export,
                whole.or(export.source.strip_prefix(directory).ok())?,
            ))
        }))
    };
    for (point, original) in filesystems::bind_mounts() {
        for (one, its_part) in parts(&point) {
            for (other, part) in parts(&original) {
                if (part.starts_with(its_part) || its_part.starts_with(part))
                    && one.path_to(other).or(other.path_to(one)).is_none()
                    && identity_at(&point) == identity_at(&original)
                {
                    let why = format!(
                        "it shares files with the export {:?} through the mount {point:?}",
                        other.source
                    );
                    return Err(refusal(&one.source, &why));
                }
            }
        }
    }
    Ok(())
}

fn alias(original: &Path, path: &Path, access: Access) -> Alias {
    Alias {
        original: original.into(),
        path: path.into(),
        access,
    }
}

/// Whether a mount there would keep mrc itself from working.
fn is_essential(target: &Path) -> bool {
    target.starts_with("/proc") || Path::new("/dev/pts").starts_with(target)
}

/// The value that `$PWD` would have after `cd name`, if it leads to the same directory as `name`.
fn logical_path(name: &Path) -> Option<PathBuf> {
    let mut path = PathBuf::new();
    for part in Path::new(&std::env::var_os("PWD")?).join(name).components() {
        match part {
            Component::ParentDir => path = path.parent()?.into(),
            _ => path.push(part),
        }
    }
    (path.is_absolute() && identity_at(&path)? == identity_at(name)?).then_some(path)
}

pub(super) fn refusal(directory: &Path, why: &str) -> io::Error {
    io::Error::other(format!("cannot export {directory:?}: {why}"))
}
