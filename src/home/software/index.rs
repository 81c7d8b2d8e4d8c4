//! Divides installed packages into *pieces*, the sets of files that are sent together.
//!
//! A piece has files of one kind from one directory, and from its small subdirectories. The division
//! depends only on the package's names and sizes, so every job gets the same pieces in any order of requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, FileType};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::installed::{holds_packages, is_installed, is_private_directory};
use super::survey::MAX_FILE;

const BYTECODE: &str = "__pycache__";
/// These are divided on their own, however small.
const SEPARATE: [&str; 3] = [BYTECODE, "test", "tests"];
/// The limits on the cost of a piece.
const CODE_PIECE: u64 = 2 << 20;
const OTHER_PIECE: u64 = 512 << 10;
/// A subdirectory is small if it takes at most this part of a piece.
const SMALL_DIVISOR: u64 = 8;
/// What an entry and its watch cost, in addition to the size of the contents.
const ENTRY_COST: u64 = 1 << 10;
/// A library costs this part of its size, since it is cached apart from its piece.
const LIBRARY_DIVISOR: u64 = 4;
/// The subdirectories that the division of one directory examines.
const MAX_DIRECTORIES: usize = 512;
const MAX_NAMES: usize = 16 << 10;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Kind {
    /// Python modules and shared libraries.
    Code,
    /// The other files with this extension.
    Extension(OsString),
    /// The metadata directories of Python distributions, and their files of this name.
    Metadata(Option<OsString>),
}

/// What the manifest gets of a member of a piece.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Contents,
    Status,
    Link,
    Listing,
}

/// Members in the order of their contents in a pack.
#[derive(Clone, Default)]
pub(super) struct Piece {
    pub members: Vec<(PathBuf, Role)>,
    cost: u64,
}

type Names = BTreeMap<OsString, FileType>;

#[derive(Default)]
pub(super) struct Index {
    names: HashMap<PathBuf, Arc<Names>>,
    /// The files of each directory, in groups that are not divided.
    groups: HashMap<(PathBuf, Kind), Arc<[Piece]>>,
    divided: HashSet<(PathBuf, Kind)>,
    pieces: HashMap<(OsString, Kind), Arc<Piece>>,
}

pub(super) fn has_extension(path: impl AsRef<Path>, extension: &str) -> bool {
    path.as_ref().extension() == Some(OsStr::new(extension))
}

pub(super) fn is_library(name: &OsStr) -> bool {
    has_extension(name, "so") || name.as_bytes().windows(4).any(|it| it == b".so.")
}

pub(super) fn is_metadata(directory: impl AsRef<Path>) -> bool {
    has_extension(&directory, "dist-info") || has_extension(&directory, "egg-info")
}

/// Whether `directory` has Python's bytecode, so that its sources are only examined.
pub(super) fn is_compiled(directory: &Path) -> bool {
    directory.join(BYTECODE).symlink_metadata().is_ok()
}

/// Whether Python reads the source to validate this bytecode (PEP 552), as in conda's packages.
fn checks_source(compiled: &Path) -> bool {
    const CHECKED_HASH: [u8; 4] = 3u32.to_le_bytes();
    // It does not wait if a FIFO has replaced the file.
    let (flags, mut word) = (libc::O_NONBLOCK | libc::O_NOFOLLOW, [0; 4]);
    let file = File::options()
        .read(true)
        .custom_flags(flags)
        .open(compiled);
    file.is_ok_and(|it| it.read_exact_at(&mut word, 4).is_ok()) && word == CHECKED_HASH
}

/// The outermost directory of the package that has an installed `directory`.
pub(super) fn package_of(directory: &Path) -> Option<&Path> {
    let is_inside = |it: &&Path| !holds_packages(it) && is_installed(it);
    directory.ancestors().take_while(is_inside).last()
}

impl Kind {
    fn of(name: &OsStr) -> Kind {
        match Path::new(name).extension().unwrap_or_default() {
            extension if extension == "py" || is_library(name) => Kind::Code,
            extension => Kind::Extension(extension.to_owned()),
        }
    }

    fn limit(&self) -> u64 {
        match self {
            Kind::Code => CODE_PIECE,
            Kind::Extension(_) | Kind::Metadata(_) => OTHER_PIECE,
        }
    }
}

impl Piece {
    /// Leaves out a large file, which is worth a request of its own.
    fn add(&mut self, path: PathBuf, role: Role) {
        let size = match role {
            Role::Contents => path.symlink_metadata().map_or(0, |it| it.len()),
            Role::Status | Role::Link | Role::Listing => 0,
        };
        let is_apart = path.file_name().is_some_and(is_library);
        if size <= MAX_FILE {
            self.cost += ENTRY_COST + size / if is_apart { LIBRARY_DIVISOR } else { 1 };
            self.members.push((path, role));
        }
    }

    fn append(&mut self, other: &Piece) {
        self.members.extend_from_slice(&other.members);
        self.cost += other.cost;
    }
}

impl Index {
    /// The piece of an installed file or metadata directory, whose path has no symbolic links.
    pub(super) fn piece_of(&mut self, path: &Path) -> Option<Arc<Piece>> {
        let (parent, name) = (path.parent()?, path.file_name()?);
        let (directory, kind) = if is_metadata(name) && holds_packages(parent) {
            (parent, Kind::Metadata(None))
        } else if is_metadata(parent) && holds_packages(parent.parent()?) {
            (parent.parent()?, Kind::Metadata(Some(name.to_owned())))
        } else if parent.ends_with(BYTECODE) {
            (parent.parent()?, Kind::Code)
        } else {
            (parent, Kind::of(name))
        };
        let outermost = match kind {
            Kind::Metadata(_) => directory,
            _ => package_of(directory)?,
        };
        let key = (path.into(), kind);
        let inside = directory
            .ancestors()
            .take_while(|it| it.starts_with(outermost));
        for directory in Vec::from_iter(inside).into_iter().rev() {
            if !self.pieces.contains_key(&key) {
                self.divide(directory, &key.1);
            }
        }
        self.pieces.get(&key).cloned()
    }

    fn divide(&mut self, directory: &Path, kind: &Kind) {
        if !self.divided.insert((directory.to_owned(), kind.clone())) {
            return;
        }
        let (mut groups, mut left) = (self.groups(directory, kind).to_vec(), MAX_DIRECTORIES);
        if !matches!(kind, Kind::Metadata(_)) {
            for path in self.subdirectories(directory) {
                let mut tree = Piece::default();
                groups.extend(
                    self.gather(&path, kind, &mut tree, &mut left)
                        .map(|()| tree),
                );
            }
        }
        let mut pieces = Vec::<Piece>::new();
        for group in groups {
            match pieces.last_mut() {
                Some(last) if last.cost + group.cost <= kind.limit() => last.append(&group),
                _ => pieces.push(group),
            }
        }
        for piece in pieces.into_iter().map(Arc::new) {
            for (path, _) in &piece.members {
                (self.pieces).insert((path.into(), kind.clone()), Arc::clone(&piece));
            }
        }
    }

    /// Adds the files below `directory` to `tree`. Fails once that is not small, or no directories are `left`.
    fn gather(
        &mut self,
        directory: &Path,
        kind: &Kind,
        tree: &mut Piece,
        left: &mut usize,
    ) -> Option<()> {
        *left = left.checked_sub(1)?;
        for group in self.groups(directory, kind).iter() {
            (tree.cost + group.cost <= kind.limit() / SMALL_DIVISOR).then(|| tree.append(group))?;
        }
        let mut below = self.subdirectories(directory).into_iter();
        below.try_for_each(|it| self.gather(&it, kind, tree, left))
    }

    fn names(&mut self, directory: &Path) -> Arc<Names> {
        let read = || {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let names = entries.filter_map(|it| Some((it.file_name(), it.file_type().ok()?)));
            Arc::new(names.take(MAX_NAMES).collect())
        };
        Arc::clone(self.names.entry(directory.to_owned()).or_insert_with(read))
    }

    fn subdirectories(&mut self, directory: &Path) -> Vec<PathBuf> {
        let names = self.names(directory);
        let merged = names
            .iter()
            .filter(|(name, it)| it.is_dir() && !SEPARATE.iter().any(|it| name == it));
        let paths = merged.map(|(name, _)| directory.join(name));
        paths
            .filter(|it| !holds_packages(it) && !is_private_directory(it))
            .collect()
    }

    fn groups(&mut self, directory: &Path, kind: &Kind) -> Arc<[Piece]> {
        let key = (directory.to_owned(), kind.clone());
        if let Some(known) = self.groups.get(&key) {
            return Arc::clone(known);
        }
        let (mut groups, mut checks_sources) = (Vec::new(), None);
        for (name, file_type) in self.names(directory).iter() {
            let (path, mut group) = (directory.join(name), Piece::default());
            match kind {
                Kind::Metadata(file) if file_type.is_dir() && is_metadata(name) => match file {
                    Some(file) => group.add(path.join(file), Role::Contents),
                    None => group.add(path, Role::Listing),
                },
                _ if Kind::of(name) != *kind => continue,
                _ if file_type.is_symlink() => group.add(path, Role::Link),
                _ if !file_type.is_file() => continue,
                _ => {
                    let compiled = self.bytecode(&path);
                    let is_read = (compiled.first())
                        .is_none_or(|it| *checks_sources.get_or_insert_with(|| checks_source(it)));
                    group.add(
                        path,
                        if is_read {
                            Role::Contents
                        } else {
                            Role::Status
                        },
                    );
                    for path in compiled {
                        group.add(path, Role::Contents);
                    }
                }
            }
            groups.push(group);
        }
        Arc::clone(self.groups.entry(key).or_insert(groups.into()))
    }

    /// The files into which Python has compiled `source`, without optimization.
    fn bytecode(&mut self, source: &Path) -> Vec<PathBuf> {
        let Some(stem) = source.file_stem().filter(|_| has_extension(source, "py")) else {
            return Vec::new();
        };
        let (directory, mut start) = (source.with_file_name(BYTECODE), stem.to_owned());
        start.push(".");
        let names = self.names(&directory);
        let later = names.range(start.clone()..);
        let variants = later.take_while(|it| it.0.as_bytes().starts_with(start.as_bytes()));
        let plain = variants.filter(|(name, it)| {
            it.is_file() && has_extension(name, "pyc") && !name.to_string_lossy().contains(".opt-")
        });
        plain.map(|(name, _)| directory.join(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `site-packages` with sparse files of these sizes in kB.
    struct Packages(PathBuf);

    impl Packages {
        fn new(test: &str, files: &[(impl AsRef<Path>, u64)]) -> Packages {
            let scratch = format!("mos-index-{test}-{}", std::process::id());
            let root = std::env::temp_dir().join(scratch).join("site-packages");
            for (name, kilobytes) in files {
                let path = root.join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                File::create(path)
                    .unwrap()
                    .set_len(kilobytes << 10)
                    .unwrap();
            }
            Packages(root)
        }

        /// The files with contents in the piece of `name`.
        fn piece(&self, index: &mut Index, name: &str) -> String {
            let piece = index.piece_of(&self.0.join(name)).unwrap_or_default();
            let sent = piece.members.iter().filter(|it| it.1 == Role::Contents);
            let names = sent.map(|it| it.0.strip_prefix(&self.0).unwrap().to_str().unwrap());
            Vec::from_iter(names).join(" ")
        }
    }

    impl Drop for Packages {
        fn drop(&mut self) {
            fs::remove_dir_all(self.0.parent().unwrap()).unwrap();
        }
    }

    #[test]
    fn a_piece_has_one_kind_of_one_package() {
        let files = [
            ("a/__pycache__/m.cp.opt-1.pyc", 1),
            ("a/__pycache__/m.cp.pyc", 1),
            ("a/large/m.py", 300),
            ("a/large/small/m.py", 1),
            ("a/m.py", 1),
            ("a/small/m.py", 1),
            ("a/table.dat", 1),
            ("a/tests/m.py", 1),
            ("a/w.cp.so", 3000),
            ("a/x.cp.so", 900),
            ("a.dist-info/METADATA", 1),
            ("b/m.py", 1),
            ("b.dist-info/METADATA", 1),
            ("b.dist-info/RECORD", 1),
            ("single.py", 1),
        ];
        let (packages, mut index) = (Packages::new("kinds", &files), Index::default());
        let code = "a/__pycache__/m.cp.pyc a/x.cp.so a/small/m.py";
        for (name, expected) in [
            ("a/large/small/m.py", "a/large/m.py a/large/small/m.py"),
            ("a/small/m.py", code),
            ("a/m.py", code),
            ("a/__pycache__/m.cp.pyc", code),
            ("a/table.dat", "a/table.dat"),
            ("a/tests/m.py", "a/tests/m.py"),
            (
                "b.dist-info/METADATA",
                "a.dist-info/METADATA b.dist-info/METADATA",
            ),
            ("a/w.cp.so", ""),
            ("single.py", ""),
        ] {
            assert_eq!(packages.piece(&mut index, name), expected, "{name}");
        }
    }

    #[test]
    fn pieces_are_bounded_and_the_same_in_any_order() {
        let name = |n: u64| format!("a/{}/{}/{n}.py", n % 7, n % 3 * (n % 2));
        let files = Vec::from_iter((0..200).map(|n| (name(n), n * n % 500 / (1 + n % 7 * 9))));
        let packages = Packages::new("order", &files);
        let (mut forward, mut backward) = (Index::default(), Index::default());
        let first = Vec::from_iter((0..200).map(|n| packages.piece(&mut forward, &name(n))));
        for n in (0..200).rev() {
            assert_eq!(packages.piece(&mut backward, &name(n)), first[n as usize]);
        }
        let pieces = HashSet::<&String>::from_iter(&first);
        let members = pieces.iter().flat_map(|it| it.split(' '));
        assert_eq!(members.count(), 200, "each file is in one piece");
        assert!(forward.pieces.values().all(|it| it.cost <= CODE_PIECE));
        assert!((5..30).contains(&pieces.len()), "{}", pieces.len());
    }
}
