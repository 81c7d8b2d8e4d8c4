//! Decides which files may leave home before the job has opened them: those of installed packages.
//!
//! A name such as `lib` or `include` proves nothing, because projects have such directories too.

use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::cache::software;

#[rustfmt::skip]
const SYSTEM_DIRECTORIES: [&str; 16] = [
    "/lib", "/lib32", "/lib64", "/usr/lib", "/usr/lib32", "/usr/lib64", "/usr/libexec", "/usr/include",
    "/usr/share/perl", "/usr/share/perl5", "/usr/local/lib", "/usr/local/lib64", "/usr/local/include",
    "/usr/share/zoneinfo", "/nix/store", "/gnu/store",
];
/// What conda, Spack and EasyBuild leave in an installation prefix.
const PREFIX_MARKERS: [&str; 3] = ["conda-meta", ".spack/spec.json", "easybuild/reprod"];

/// Whether installers own `directory`, which must be absolute and without symbolic links.
pub(super) fn is_installed(directory: &Path) -> bool {
    is_in_system(directory) || directory.ancestors().any(is_installation)
}

fn is_in_system(path: &Path) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|it| path.starts_with(it))
}

/// Whether `path` is in the system's directories, or in the same installation as `package`.
pub(super) fn is_installed_with(path: &Path, package: &Path) -> bool {
    let outermost = || package.ancestors().filter(|it| is_installation(it)).last();
    is_in_system(path) || outermost().is_some_and(|it| path.starts_with(it))
}

fn is_installation(directory: &Path) -> bool {
    let has_sibling = |name: &&str| directory.with_file_name(name).symlink_metadata().is_ok();
    let has = |name| directory.join(name).symlink_metadata().is_ok();
    match directory.file_name().and_then(|it| it.to_str()) {
        Some("site-packages" | "dist-packages" | "node_modules" | "site-library") => true,
        Some("lib" | "lib64" | "libexec" | "include" | "x86_64-conda-linux-gnu") => {
            PREFIX_MARKERS.iter().any(has_sibling)
        }
        Some("R") => has("library/base/Meta"),
        Some("gems") => has_sibling(&"specifications"),
        Some(name) if name.starts_with("python") => has("os.py") && has("encodings"),
        _ => false,
    }
}

pub(super) fn holds_packages(directory: &Path) -> bool {
    software::holds_packages(directory.as_os_str().as_bytes())
}

/// Whether fewer users may read a directory than its parent.
pub(super) fn is_private_directory(path: &Path) -> bool {
    let statuses = || {
        Some((
            path.symlink_metadata().ok()?,
            path.parent()?.metadata().ok()?,
        ))
    };
    statuses().is_none_or(|(own, parent)| is_private(&own, &parent))
}

/// Whether fewer users may read a file than its directory. Installers create no such files.
pub(super) fn is_private(file: &Metadata, directory: &Metadata) -> bool {
    directory.mode() & !file.mode() & 0o044 != 0
}
