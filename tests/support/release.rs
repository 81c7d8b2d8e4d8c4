//! Earlier releases, taken from the git history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use mos::sys::spawn::fresh;

use super::require;

/// cargo without the variables that it sets for a test. The build script of ring depends on them, so
/// the next ordinary build would compile it and mos again.
pub fn cargo() -> Command {
    let mut cargo = fresh(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        let is_for_test = |it| name.to_string_lossy().starts_with(it);
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .into_iter()
            .any(is_for_test)
        {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// The stdout of a command that must succeed.
pub fn output(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{command:?}: {errors}");
    String::from_utf8(out.stdout).unwrap()
}

/// The source of `commit`, kept below `target`. Its package and binary are renamed to `mos-COMMIT`,
/// so that it can share compiled dependencies with this revision. `None` if the test is skipped.
pub fn package(commit: &str) -> Option<PathBuf> {
    static UNPACKING: Mutex<()> = Mutex::new(());
    let _guard = UNPACKING.lock().unwrap();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("mos-{commit}"));
    if dir.exists() {
        return Some(dir);
    }
    require::tools(&["git", "tar"]).then_some(())?;
    let (new, archive) = (dir.with_extension("new"), dir.with_extension("tar"));
    fs::create_dir_all(&new).unwrap();
    let mut git = fresh("git");
    git.args(["-C", env!("CARGO_MANIFEST_DIR"), "archive", commit, "-o"]);
    if !git.arg(&archive).output().unwrap().status.success() {
        require::report(&format!("a clone that has commit {commit}"));
        return None;
    }
    output(fresh("tar").current_dir(&new).arg("xf").arg(&archive));
    fs::remove_file(archive).unwrap();
    for (file, from) in [
        ("Cargo.toml", "[package]\nname = \"mos"),
        ("Cargo.toml", "[[bin]]\nname = \"mos"),
        ("Cargo.toml", "[profile.dev.package.mos"),
        ("Cargo.lock", "name = \"mos"),
    ] {
        let to = format!("{from}-{commit}");
        let text = fs::read_to_string(new.join(file)).unwrap();
        assert!(text.contains(from), "{file} has no {from}");
        fs::write(new.join(file), text.replace(from, &to)).unwrap();
    }
    fs::rename(new, &dir).unwrap();
    Some(dir)
}

/// `MOS_PREVIOUS`, or else a development build of `commit`.
pub fn binary(commit: &str) -> Option<PathBuf> {
    if let Some(binary) = std::env::var_os("MOS_PREVIOUS") {
        return Some(binary.into());
    }
    let (package, name) = (package(commit)?, format!("mos-{commit}"));
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let mut cargo = cargo();
    cargo.current_dir(&package).env("CARGO_TARGET_DIR", target);
    cargo.env("CARGO_INCREMENTAL", "0");
    cargo.arg(format!("--config=profile.dev.package.{name}.debug=0"));
    output(cargo.args(["build", "--locked", "--bin", &name]));
    // The name of the binary selects the command.
    let binary = package.join("mos");
    output(
        fresh("ln")
            .arg("-f")
            .arg(target.join("debug").join(name))
            .arg(&binary),
    );
    Some(binary)
}
