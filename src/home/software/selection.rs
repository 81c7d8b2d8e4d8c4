//! Decides what a request adds to the manifest.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::index::{Index, Piece, Role, has_extension, is_library, is_metadata, package_of};
use super::installed::{is_installed, is_installed_with, is_private_directory};
use super::recent::{List, Recent};
use super::survey::{Contents, End, Survey};
use crate::cache::software::is_software;

const MAX_PATH_FILES: usize = 64;

pub(super) struct Wanted {
    pub path: PathBuf,
    /// See [`crate::cache::software::OpenedFile`].
    pub opened: Vec<(PathBuf, [u64; 5])>,
}

#[derive(Default)]
pub(super) struct Selection {
    index: Index,
    recent: Recent,
    /// That of the last piece. What the job wants next is taken for its dependency.
    last_package: Option<PathBuf>,
}

impl Selection {
    pub(super) fn add(&mut self, survey: &mut Survey, wanted: &Wanted) {
        // Python only examines a compiled source, unless it asks again.
        let is_first = |survey: &Survey, file: &Path| {
            file.extension() == Some(OsStr::new("py")) && !survey.has(file)
        };
        let (end, mut piece) = (survey.resolve(&wanted.path), None);
        match &end {
            Some(End::Directory(directory)) => {
                add_directory(survey, directory);
                // Python is about to import this package.
                let init = directory.join("__init__.py");
                if is_metadata(directory) {
                    piece = self.add_piece_of(survey, directory);
                } else if !survey.has(&init) && init.symlink_metadata().is_ok() {
                    piece = self.add_piece_of(survey, &init);
                }
            }
            Some(End::File(file)) if is_software(wanted.path.as_os_str().as_bytes()) => {
                let directory = file.parent().unwrap_or(file);
                survey.add_listing(directory);
                if is_installed(directory) {
                    let is_examined = is_first(survey, file);
                    piece = self.add_piece_of(survey, file);
                    if !(is_examined && survey.has(file)) {
                        survey.add_file(file, Contents::Installed);
                    }
                } else {
                    survey.add_file(file, Contents::Omitted);
                    survey.add_compiled_sources(directory);
                }
            }
            Some(End::File(_)) | None => {}
        }
        if let Some(end) = end.filter(|_| piece.is_none()) {
            self.record_dependency(&wanted.path, &end);
        }
        for (path, version) in &wanted.opened {
            if let Some(End::File(file)) = survey.resolve(path) {
                self.add_piece_of(survey, &file);
                survey.add_file(&file, Contents::Opened(*version));
            }
        }
    }

    fn record_dependency(&mut self, path: &Path, end: &End) {
        if let Some(package) = package_of(end.directory()).or(self.last_package.as_deref())
            && is_installed_with(path, package)
            && may_be_dependency(end, package)
        {
            self.recent.record(package, List::Dependencies, path);
        }
    }

    /// Returns the piece that it has added.
    fn add_piece_of(&mut self, survey: &mut Survey, path: &Path) -> Option<Arc<Piece>> {
        let directory = path.parent().filter(|it| is_installed(it))?;
        if survey.has_contents(path) {
            return None;
        }
        let piece = self.index.piece_of(path)?;
        add_piece(survey, &piece);
        self.add_recent(survey, directory, &piece);
        Some(piece)
    }

    /// The first piece of a package brings what recent jobs have used with the package.
    fn add_recent(&mut self, survey: &mut Survey, directory: &Path, piece: &Piece) -> Option<()> {
        let first = &piece.members.first()?.0;
        let package = package_of(directory)?;
        let mut inside = directory.ancestors().take_while(|it| *it != package);
        if inside.any(is_private_directory) {
            return None;
        }
        self.last_package = Some(package.to_owned());
        let earlier = self.recent.recall(package, List::Pieces);
        self.recent.record(package, List::Pieces, first);
        for member in earlier {
            // It may be behind a link by now.
            if let Some(piece) = (member.parent())
                .filter(|it| survey.is_directory(it))
                .and_then(|_| self.index.piece_of(&member))
            {
                add_piece(survey, &piece);
            }
        }
        for path in self.recent.recall(package, List::Dependencies) {
            match (survey.resolve(&path)).filter(|it| may_be_dependency(it, package)) {
                Some(End::Directory(directory)) => add_directory(survey, &directory),
                Some(End::File(library)) => {
                    survey.add_listing(library.parent()?);
                    survey.add_file(&library, Contents::Installed);
                }
                None => {}
            }
        }
        Some(())
    }
}

/// Whether a job may get this directory or file because another has used it with `package`.
fn may_be_dependency(end: &End, package: &Path) -> bool {
    let directory = end.directory();
    let mut installed = directory.ancestors().take_while(|it| is_installed(it));
    !matches!(end, End::File(file) if !file.file_name().is_some_and(is_library))
        && is_installed_with(directory, package)
        && !installed.any(is_private_directory)
}

/// Adds a listing. Python goes on to read all `.pth` files of a directory such as `site-packages`.
fn add_directory(survey: &mut Survey, directory: &Path) {
    let is_new = survey.add_listing(directory).is_some();
    if is_new && directory.as_os_str().as_bytes().ends_with(b"-packages") {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let files = entries.filter(|it| {
            has_extension(it.file_name(), "pth") && it.file_type().is_ok_and(|it| it.is_file())
        });
        for file in files.take(MAX_PATH_FILES) {
            survey.add_file(&file.path(), Contents::Installed);
        }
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
