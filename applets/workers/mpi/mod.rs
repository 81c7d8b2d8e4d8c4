//! Selects TCP for an MPI job that has more ranks than its home has CPUs. Ranks poll their shared
//! memory, which would keep them all at home.

mod policy;
mod settings;

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use self::settings::{Settings, Source};
use super::{cache, inherited};
use crate::applets::nproc;
use crate::home::program::find;
use crate::sys::launch::set_variable;

/// Built from `src/sys/mpich_progress.c`.
const MPICH_PROGRESS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/mpich_progress.so"));

/// Changes the environment of the launcher `file`. Returns the number of ranks to add to its
/// arguments, if `--workers` decides it.
pub fn export(file: &OsStr, arguments: &[OsString]) -> io::Result<Option<u32>> {
    let Some(launcher) = find(file).and_then(|path| path.canonicalize().ok()) else {
        return Ok(None);
    };
    let mut settings = Settings::default();
    for (name, value) in env::vars_os() {
        settings.set(
            &name.to_string_lossy(),
            &value.to_string_lossy(),
            Source::Environment,
        );
    }
    let words: Vec<_> = arguments.iter().map(|it| it.to_string_lossy()).collect();
    settings.read_arguments(&words, |word| find(word.as_ref()).is_some());
    if settings.ranks() < 2 && inherited().is_none() {
        return Ok(None);
    }
    let is_hydra = launcher.ends_with("mpiexec.hydra");
    if !is_hydra {
        if !launcher.with_file_name("ompi_info").exists() {
            return Ok(None);
        }
        read_mca_files(&mut settings, &launcher);
    }
    let ranks = inherited()
        .map(u32::from)
        .filter(|_| policy::lacks_count(&settings));
    settings.set_ranks(ranks.unwrap_or(settings.ranks()));
    // mosrun has not applied --portable yet, so all nodes count.
    let spreads =
        settings.ranks() > 1 && policy::spreads(&settings, nproc::count(None, Some(true))?);
    if !is_hydra && (spreads || ranks.is_some()) {
        set_all(policy::oversubscription(&settings));
    }
    if !spreads || is_hydra && arguments.iter().any(|it| imports_shared_windows(it)) {
        return Ok(ranks);
    }
    let variables = match is_hydra {
        true => policy::mpich(&settings),
        false => policy::open_mpi(&settings),
    };
    if is_hydra && policy::mpich_uses_tcp(&settings) {
        let mut preload = env::var_os("LD_PRELOAD").unwrap_or_default();
        if !preload.is_empty() {
            preload.push(":");
        }
        let name = "mpich_progress.so";
        preload.push(cache::store(&[(name, MPICH_PROGRESS)])?.join(name));
        set_variable("LD_PRELOAD", Some(&preload));
    }
    set_all(variables);
    Ok(ranks)
}

fn set_all(variables: policy::Variables) {
    for (name, value) in variables {
        set_variable(name, Some(value.as_ref()));
    }
}

/// Whether a word names a program that calls `MPI_Win_allocate_shared`. The preloaded library catches
/// calls that this misses.
fn imports_shared_windows(word: &OsStr) -> bool {
    const SYMBOL: &[u8] = b"in_allocate_shared";
    /// Dynamic symbols come before the code.
    const HEAD_LEN: u64 = 4 << 20;
    let mut head = Vec::new();
    let file = find(word)
        .filter(|path| path.is_file())
        .and_then(|path| fs::File::open(path).ok());
    file.is_some_and(|file| file.take(HEAD_LEN).read_to_end(&mut head).is_ok())
        && head.windows(SYMBOL.len()).any(|bytes| bytes == SYMBOL)
}

/// Open MPI prefers the environment to these files, so mos must not set what they set.
fn read_mca_files(settings: &mut Settings, launcher: &Path) {
    let home = PathBuf::from(env::var_os("HOME").unwrap_or_default());
    let prefix = launcher.ancestors().nth(2).unwrap_or(launcher);
    let system = match (env::var_os("OPAL_SYSCONFDIR"), prefix.to_str()) {
        (Some(directory), _) => directory.into(),
        (None, Some("/usr")) => "/etc/openmpi".into(),
        (None, Some("/usr/lib64/openmpi")) => "/etc/openmpi-x86_64".into(),
        (None, _) => prefix.join("etc"),
    };
    let usual = [
        (
            "OMPI",
            system.join("openmpi-mca-params.conf"),
            Source::SystemFile,
        ),
        (
            "PMIX",
            system.join("pmix-mca-params.conf"),
            Source::SystemFile,
        ),
        (
            "PMIX",
            "/etc/pmix-mca-params.conf".into(),
            Source::SystemFile,
        ),
        (
            "OMPI",
            home.join(".openmpi/mca-params.conf"),
            Source::UserFile,
        ),
        ("PMIX", home.join(".pmix/mca-params.conf"), Source::UserFile),
        ("PRTE", home.join(".prte/mca-params.conf"), Source::UserFile),
    ];
    let named = settings.named_files().into_iter().rev();
    let named = named.map(|file| ("OMPI", file, Source::UserFile));
    for (project, file, source) in usual.into_iter().chain(named) {
        if let Ok(bytes) = fs::read(file) {
            settings.read_file(project, &String::from_utf8_lossy(&bytes), source);
        }
    }
}
