//! Decides what a request adds to the manifest.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::index::{Index, Piece, Role, is_metadata, package_of};
use super::installed::{is_installed, is_private_directory};
use super::recent::Recent;
use super::survey::{Contents, End, Survey};
use crate::cache::software::is_software;

pub(super) struct Wanted {
    pub path: PathBuf,
    /// See [`crate::cache::software::OpenedFile`].
    pub opened: Vec<(PathBuf, [u64; 5])>,
}

#[derive(Default)]
pub(super) struct Selection {
    index: Index,
    recent: Recent,
}

impl Selection {
    pub(super) fn add(&mut self, survey: &mut Survey, wanted: &Wanted) {
        // Python only examines a compiled source, unless it asks again.
        let is_first = |survey: &Survey, file: &Path| {
            file.extension() == Some(OsStr::new("py")) && !survey.has(file)
        };
        match survey.resolve(&wanted.path) {
            Some(End::Directory(directory)) => {
                survey.add_listing(&directory);
                // Python is about to import this package.
                let init = directory.join("__init__.py");
                if is_metadata(&directory) {
                    self.add_piece_of(survey, &directory);
                } else if !survey.has(&init) && init.symlink_metadata().is_ok() {
                    self.add_piece_of(survey, &init);
                }
            }
            Some(End::File(file)) if is_software(wanted.path.as_os_str().as_bytes()) => {
                let directory = file.parent().unwrap_or(&file);
                survey.add_listing(directory);
                if is_installed(directory) {
                    let is_examined = is_first(survey, &file);
                    self.add_piece_of(survey, &file);
                    if !(is_examined && survey.has(&file)) {
                        survey.add_file(&file, Contents::Installed);
                    }
                } else {
                    survey.add_file(&file, Contents::Omitted);
                    survey.add_compiled_sources(directory);
                }
            }
            Some(End::File(_)) | None => {}
        }
        for (path, version) in &wanted.opened {
            if let Some(End::File(file)) = survey.resolve(path) {
                self.add_piece_of(survey, &file);
                survey.add_file(&file, Contents::Opened(*version));
            }
        }
    }

    /// The first piece of a package brings those that recent jobs have used.
    fn add_piece_of(&mut self, survey: &mut Survey, path: &Path) -> Option<()> {
        let directory = path.parent().filter(|it| is_installed(it))?;
        if survey.has_contents(path) {
            return None;
        }
        let piece = self.index.piece_of(path)?;
        add_piece(survey, &piece);
        let first = &piece.members.first()?.0;
        let package = package_of(directory)?;
        let mut inside = directory.ancestors().take_while(|it| *it != package);
        if inside.any(is_private_directory) {
            return None;
        }
        for member in self.recent.on_use(package, first) {
            // It may be behind a link by now.
            if let Some(piece) = (member.parent())
                .filter(|it| survey.is_directory(it))
                .and_then(|_| self.index.piece_of(&member))
            {
                add_piece(survey, &piece);
            }
        }
        Some(())
    }
}

/// Its contents get a pack of their own, which then has the same digest in each job.
fn add_piece(survey: &mut Survey, piece: &Piece) {
    if !survey.begin_pack() {
        return;
    }
    // The directory of the previous member, and whether it is usable.
    let mut previous = (Path::new(""), false);
    for (path, role) in &piece.members {
        let directory = match role {
            Role::Listing => path,
            _ => path.parent().unwrap_or(path),
        };
        if previous.0.as_os_str() != directory.as_os_str() {
            previous = (directory, survey.is_directory(directory));
            // Python opens bytecode without a search.
            if previous.1 && !directory.ends_with("__pycache__") {
                survey.add_listing(directory);
            }
        }
        match role {
            _ if !previous.1 => None,
            Role::Contents => survey.add_file(path, Contents::Installed),
            Role::Status => survey.add_file(path, Contents::Omitted),
            Role::Link => survey.add_link(path),
            Role::Listing => None,
        };
    }
    survey.begin_pack();
}
