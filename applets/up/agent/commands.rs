//! Installs the binary and the links for its commands.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::config::Paths;
use crate::ssh::{build_id, build_id_of};
use crate::sys::unix;

use super::daemon::run;
use super::manifest::{self, Manifest};
use crate::applets::common::named;
use crate::applets::install;
use crate::applets::up::Scope;

pub const SYSTEM_BIN: &str = "/usr/local/bin";

/// Returns the directory of the commands.
pub fn install(scope: Scope, paths: &Paths, manifest: &mut Manifest) -> io::Result<PathBuf> {
    if scope == Scope::System {
        return install_for_all(paths, manifest).map(|()| SYSTEM_BIN.into());
    }
    let bin = paths.root().join("bin");
    manifest.add(&bin)?;
    fs::create_dir_all(&bin).map_err(|error| named(&bin, error))?;
    let own = std::env::current_exe()?;
    // After an upgrade, a temporary node that restarts its mosd needs a copy too.
    if scope == Scope::Temporary && own.exists() {
        return install::links(&own, &bin).map(|_| bin);
    }
    let installed = install_into(&fs::canonicalize(&bin)?).map_err(|error| named(&bin, error));
    manifest::tree(&bin)?
        .iter()
        .try_for_each(|path| manifest.add(path))?;
    installed.map(|()| bin)
}

/// A command that runs mos in a login on this machine, whatever its `PATH`.
pub fn for_login(scope: Scope, paths: &Paths) -> io::Result<String> {
    let installed = match scope {
        Scope::Personal | Scope::Temporary => paths.root().join("bin/mos"),
        Scope::System => Path::new(SYSTEM_BIN).join("mos"),
    };
    let program = match installed.exists() {
        true => installed,
        false => std::env::current_exe()?,
    };
    // A login starts in the home directory, whose name might need quoting.
    let home = std::env::var_os("HOME").unwrap_or_default();
    Ok(program
        .strip_prefix(home)
        .unwrap_or(&program)
        .display()
        .to_string())
}

fn install_into(bin: &Path) -> io::Result<()> {
    let (own, new, program) = (
        std::env::current_exe()?,
        bin.join(".mos-new"),
        bin.join("mos"),
    );
    let build = build_id()?;
    if build_id_of(&program).ok().as_ref() != Some(&build) {
        manifest::remove(&new)?;
        // A cached binary never changes, so nodes that share a home can share the file.
        let is_cached = own.to_string_lossy().ends_with(&build);
        if !is_cached || fs::hard_link(&own, &new).is_err() {
            fs::copy("/proc/self/exe", &new)?;
        }
        // On a noexec mount, refer to the copy that is running.
        if run(Command::new(&new).arg("--version")).is_err() {
            fs::remove_file(&new)?;
            symlink(&own, &new)?;
        }
        fs::rename(&new, &program)?;
    }
    install::links(&program, bin).map(drop)
}

fn install_for_all(paths: &Paths, manifest: &mut Manifest) -> io::Result<()> {
    let install = |root: &Path| {
        let mut mos = Command::new("/proc/self/exe");
        run(mos
            .arg0("mos")
            .args(["--install", SYSTEM_BIN, "--root"])
            .arg(root))
    };
    // A trial installation shows which paths the real one creates.
    let trial = paths.var().join("up.trial");
    install(&trial)?;
    for path in manifest::tree(&trial)? {
        let relative = path.strip_prefix(&trial).map_err(io::Error::other)?;
        manifest.add_if_missing(&paths.root().join(relative))?;
    }
    manifest::remove_tree(&trial)?;
    install(paths.root())
}

/// Links a personal node's commands into the user's `PATH`, unless `mosrun` is there already.
/// Returns instructions for the user.
pub fn link_into_path(paths: &Paths) -> io::Result<String> {
    let bin = paths.root().join("bin");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let mosrun = || {
        path.iter()
            .map(|dir| dir.join("mosrun"))
            .find(|file| file.exists())
    };
    let is_usable = |dir: &&PathBuf| path.contains(dir) && dir.is_dir();
    if let (None, Some(dir)) = (mosrun(), user_dirs().iter().find(is_usable)) {
        for entry in fs::read_dir(&bin)? {
            let link = dir.join(entry?.file_name());
            if link.symlink_metadata().is_err() {
                symlink(bin.join("mos"), &link).map_err(|error| named(&link, error))?;
            }
        }
    }
    let build = build_id()?;
    let is_current = |file: &Path| build_id_of(file).is_ok_and(|it| it == build);
    // The mosrun of a wheel executes the mos in its directory.
    let mosrun = mosrun().and_then(|file| fs::canonicalize(file).ok());
    Ok(
        match mosrun.is_some_and(|it| is_current(&it) || is_current(&it.with_file_name("mos"))) {
            true => "Start programs with: mosrun PROGRAM".into(),
            false => format!(
                "Start programs with \"mos run PROGRAM\", or with mosrun after: export PATH=\"{}:$PATH\"",
                bin.display()
            ),
        },
    )
}

/// Removes the links that [`link_into_path`] made, but not what the user has put in their place.
pub fn unlink_from_path(paths: &Paths) -> io::Result<()> {
    let program = paths.root().join("bin/mos");
    for entry in user_dirs()
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten()
    {
        if fs::read_link(entry.path()).is_ok_and(|target| target == program) {
            manifest::remove(&entry.path())?;
        }
    }
    Ok(())
}

/// The binaries that [`crate::ssh`] has stored outside the home directory, each directory after its
/// files. A temporary cluster leaves them for the next one, so they need not be in the manifest.
pub fn stray_binaries() -> Vec<PathBuf> {
    let user = std::env::var("LOGNAME").unwrap_or_default();
    let shared = ["/var/tmp", "/tmp", "/dev/shm"].map(|it| format!("{it}/mos-bin-{user}").into());
    let private = std::env::var_os("XDG_RUNTIME_DIR").map(|it| Path::new(&it).join("mos-bin"));
    let is_own = |dir: &PathBuf| {
        (dir.symlink_metadata()).is_ok_and(|it| it.is_dir() && it.uid() == unix::euid())
    };
    let is_binary = |file: &PathBuf| {
        let build = file
            .file_name()
            .and_then(|it| it.to_str()?.strip_prefix("mos-"));
        build.is_some_and(|it| it.bytes().all(|it| it.is_ascii_hexdigit()))
    };
    let mut found = Vec::new();
    for dir in shared.into_iter().chain(private).filter(is_own) {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        found.extend(entries.map(|it| it.path()).filter(is_binary));
        found.push(dir);
    }
    found
}

fn user_dirs() -> [PathBuf; 3] {
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    [".local/bin", "bin", ".cargo/bin"].map(|dir| home.join(dir))
}
