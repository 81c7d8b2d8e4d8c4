//! Predicts which installed files a job will read, from those that it has asked for.
//!
//! A Python module leads to those that it imports. Where that has not been enough, and in other
//! languages, a request leads to nearby files of the same kind: twice as many each time.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::imports::{self, Import};
use super::installed::holds_packages;
use super::survey::Survey;

const BYTECODE: &str = "__pycache__";
const INIT: &str = "__init__.py";
/// How much of a source is searched for imports.
const MAX_SOURCE: u64 = 256 << 10;
const MAX_METADATA: u64 = 64 << 10;
const MAX_NAMES: usize = 16 << 10;
const MAX_ROOTS: usize = 32;
/// The directories of a package that one guess examines.
const MAX_DIRECTORIES: usize = 256;
/// The size of the first guess among Python modules and among other files, and of the largest.
const FIRST_MODULES: u64 = 128 << 10;
const FIRST_FILES: u64 = 512 << 10;
const MAX_GUESS: u64 = 4 << 20;
/// What an entry and its watch count for in a guess.
const ENTRY_COST: u64 = 1 << 10;

#[derive(Default)]
pub(super) struct Selection {
    /// The installed directories in which the job has looked for top-level modules.
    roots: Vec<PathBuf>,
    /// The requests for each extension in a Python package, or in another directory.
    requests: HashMap<(PathBuf, OsString), u32>,
}

/// The state of one selection.
struct Search<'a, 'b> {
    survey: &'a mut Survey<'b>,
    listings: HashMap<PathBuf, Rc<BTreeSet<String>>>,
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension() == Some(OsStr::new(extension))
}

fn is_metadata(directory: &Path) -> bool {
    has_extension(directory, "dist-info") || has_extension(directory, "egg-info")
}

/// Does not wait if a FIFO has replaced the file.
fn open(path: &Path) -> Option<File> {
    let mut options = File::options();
    let options = options.read(true).custom_flags(libc::O_NONBLOCK);
    let is_file = path.metadata().ok()?.is_file();
    is_file.then(|| options.open(path).ok())?
}

/// Whether Python reads the source to validate this bytecode (PEP 552), as in conda's packages.
fn checks_source(compiled: &Path) -> bool {
    const CHECKED_HASH: [u8; 4] = 3u32.to_le_bytes();
    let mut flags = [0; 4];
    open(compiled).is_some_and(|it| it.read_exact_at(&mut flags, 4).is_ok())
        && flags == CHECKED_HASH
}

/// The source of a Python module, given that or its bytecode.
fn source_of(file: &Path) -> Option<PathBuf> {
    if has_extension(file, "py") {
        return Some(file.to_owned());
    }
    let directory = file.parent().filter(|it| it.ends_with(BYTECODE))?;
    let name = file.file_name()?.to_str()?.split('.').next()?;
    Some(directory.with_file_name(format!("{name}.py")))
}

/// The outermost Python package that contains `file`.
fn package_of(file: &Path) -> Option<&Path> {
    let is_package = |it: &&Path| it.join(INIT).symlink_metadata().is_ok();
    file.ancestors().skip(1).take_while(is_package).last()
}

/// Whether `directory` has Python's bytecode, so that its sources are only examined.
pub(super) fn is_compiled(directory: &Path) -> bool {
    directory.join(BYTECODE).symlink_metadata().is_ok()
}

impl Selection {
    /// The job has looked for a name in an installed directory.
    pub(super) fn on_directory(&mut self, survey: &mut Survey, directory: &Path) {
        let init = directory.join(INIT);
        if is_metadata(directory) {
            self.on_metadata(survey, directory, None);
        } else if !init.is_file() {
            self.add_root(directory);
        } else if !survey.has(&init) {
            self.on_file(survey, &init);
        }
    }

    /// A job that keeps asking for the metadata of distributions is reading that of all.
    fn on_metadata(
        &mut self,
        survey: &mut Survey,
        directory: &Path,
        name: Option<&OsStr>,
    ) -> Option<()> {
        let collection = directory.parent()?;
        self.count(collection, "info".as_ref()).checked_sub(2)?;
        let entries = fs::read_dir(collection).ok()?.flatten().take(MAX_NAMES);
        for other in entries.map(|it| it.path()).filter(|it| is_metadata(it)) {
            survey.add_installed_listing(&other);
            let is_small = |it: &PathBuf| cost(it).is_some_and(|it| it < MAX_METADATA);
            if let Some(file) = name.map(|it| other.join(it)).filter(is_small) {
                survey.add_installed(&file, true);
            }
        }
        Some(())
    }

    fn add_root(&mut self, directory: &Path) {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        if (name.ends_with("-packages") || name.starts_with("python") || name == "lib-dynload")
            && self.roots.len() < MAX_ROOTS
            && self.roots.iter().all(|it| it != directory)
        {
            self.roots.push(directory.to_owned());
        }
    }

    /// The job has asked for an installed file.
    pub(super) fn on_file(&mut self, survey: &mut Survey, file: &Path) -> Option<()> {
        let (source, directory) = (source_of(file), file.parent()?);
        // Python only examines a source, unless it asks again.
        if source.as_deref() != Some(file) || survey.has(file) {
            survey.add_installed(file, true);
        }
        if is_metadata(directory) {
            return self.on_metadata(survey, directory, file.file_name());
        }
        let listings = HashMap::new();
        let mut search = Search { survey, listings };
        let Some(source) = source else {
            let extension = file.extension().unwrap_or_default();
            let budget = FIRST_FILES << self.count(directory, extension);
            return (!holds_packages(directory)).then(|| search.guess_files(file, budget))?;
        };
        let package = package_of(&source);
        self.add_root(package.unwrap_or(&source).parent()?);
        // If the job has imported the package without the manifest, it has most of these modules.
        let init = package.map(|it| it.join(INIT));
        let is_loaded = init.is_some_and(|it| it != source && !search.survey.has(&it));
        let within = source.parent().filter(|_| is_loaded);
        search.follow(&source, &self.roots, within.unwrap_or("/".as_ref()));
        let earlier = self.count(package?, "py".as_ref()).checked_sub(1)?;
        search.guess_modules([source.parent()?, package?], FIRST_MODULES << earlier)
    }

    /// Counts a request. Returns the number of earlier ones, as far as that matters.
    fn count(&mut self, scope: &Path, extension: &OsStr) -> u32 {
        let key = (scope.to_owned(), extension.to_owned());
        let count = self.requests.entry(key).or_default();
        std::mem::replace(count, (*count + 1).min(MAX_GUESS.ilog2()))
    }
}

impl Search<'_, '_> {
    fn names(&mut self, directory: &Path) -> Rc<BTreeSet<String>> {
        let read = || {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let names = entries.filter_map(|it| it.file_name().into_string().ok());
            Rc::new(names.take(MAX_NAMES).collect())
        };
        Rc::clone((self.listings.entry(directory.to_owned())).or_insert_with(read))
    }

    /// The files in `directory` whose names are `stem`, a dot, and anything with this ending.
    fn variants(&mut self, directory: &Path, stem: &str, ending: &str) -> Vec<PathBuf> {
        let (names, start) = (self.names(directory), format!("{stem}."));
        let later = names.range(start.clone()..);
        let found = later.take_while(|it| it.starts_with(&start));
        let found = found.filter(|it| it.ends_with(ending) && !it.contains(".opt-"));
        found.map(|it| directory.join(it)).collect()
    }

    fn bytecode(&mut self, source: &Path) -> Vec<PathBuf> {
        let stem = source.file_stem().unwrap_or_default().to_string_lossy();
        self.variants(&source.with_file_name(BYTECODE), &stem, ".pyc")
    }

    /// Adds what Python reads to load a module. Returns false if the manifest cannot have it.
    fn add_module(&mut self, file: &Path) -> bool {
        let compiled = match has_extension(file, "py") {
            true => self.bytecode(file),
            false => Vec::new(),
        };
        let is_read = compiled.first().is_none_or(|it| checks_source(it));
        let is_added = self.survey.add_installed(file, is_read);
        for path in compiled.iter().filter(|_| is_added) {
            self.survey.add_installed(path, true);
        }
        is_added
    }

    /// Adds a module, and those below `within` that it imports directly or indirectly.
    fn follow(&mut self, first: &Path, roots: &[PathBuf], within: &Path) {
        let (mut queue, mut seen) = (VecDeque::from([first.to_owned()]), HashSet::new());
        while let Some(module) = queue.pop_front() {
            if module != first && self.survey.has(&module) || !module.starts_with(within) {
                continue;
            }
            // A read after the entry is made would revoke it.
            let mut text = Vec::new();
            if has_extension(&module, "py") && !self.survey.has(&module) {
                open(&module).map(|it| it.take(MAX_SOURCE).read_to_end(&mut text));
            }
            if self.add_module(&module) {
                for import in imports::of(&String::from_utf8_lossy(&text)) {
                    let files = self.resolve(&module, &import, roots).into_iter();
                    queue.extend(files.filter(|it| seen.insert(it.clone())));
                }
            }
        }
    }

    /// The files of the modules that an import names, outermost first.
    fn resolve(&mut self, importer: &Path, import: &Import, roots: &[PathBuf]) -> Vec<PathBuf> {
        let bases = match import.level {
            0 => Vec::from_iter(roots.iter().map(PathBuf::as_path)),
            level => Vec::from_iter(importer.ancestors().nth(level)),
        };
        for base in bases {
            let (mut directory, mut files) = (base.to_owned(), Vec::new());
            for name in &import.names {
                if !self.names(&directory).contains(name) {
                    let libraries = self.variants(&directory, name, ".so");
                    let source = || self.variants(&directory, name, ".py").pop();
                    files.extend(libraries.into_iter().next().or_else(source));
                    break;
                }
                directory.push(name);
                let is_package = self.names(&directory).contains(INIT);
                files.extend(is_package.then(|| directory.join(INIT)));
            }
            if !files.is_empty() {
                return files;
            }
        }
        Vec::new()
    }

    /// Adds further files with the directory and extension of `wanted`.
    fn guess_files(&mut self, wanted: &Path, budget: u64) -> Option<()> {
        let (directory, mut left) = (wanted.parent()?, budget.min(MAX_GUESS));
        for path in self.names(directory).iter().map(|it| directory.join(it)) {
            if path.extension() == wanted.extension()
                && !self.survey.has(&path)
                && let Some(rest) = cost(&path).and_then(|it| left.checked_sub(it))
            {
                self.survey.add_installed(&path, true);
                left = rest;
            }
        }
        Some(())
    }

    /// Adds further modules in and below these directories, apart from tests.
    fn guess_modules(&mut self, starts: [&Path; 2], budget: u64) -> Option<()> {
        let (mut queue, mut left) = (
            VecDeque::from(starts.map(Path::to_owned)),
            budget.min(MAX_GUESS),
        );
        for _ in 0..MAX_DIRECTORIES {
            let directory = queue.pop_front()?;
            for name in self.names(&directory).iter() {
                let path = directory.join(name);
                if !name.contains('.') && ![BYTECODE, "test", "tests"].contains(&&**name) {
                    queue.push_back(path);
                } else if has_extension(&path, "py") {
                    let read = self.bytecode(&path).pop().unwrap_or_else(|| path.clone());
                    if !self.survey.has(&read) {
                        left = left.checked_sub(cost(&read).unwrap_or(ENTRY_COST))?;
                        self.add_module(&path);
                    }
                }
            }
        }
        Some(())
    }
}

/// What a regular file takes of a guess.
/// An absolute link is not followed, since it may well lead to another filesystem.
fn cost(path: &Path) -> Option<u64> {
    if fs::read_link(path).is_ok_and(|it| it.is_absolute()) {
        return None;
    }
    let status = path.metadata().ok().filter(|it| it.is_file())?;
    Some(status.len().saturating_add(ENTRY_COST))
}
