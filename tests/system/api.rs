//! The library's public interface neither shrinks, changes nor grows by accident.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use mos::sys::spawn::fresh;

use crate::support::{Scratch, require, source};

const RELEASE: &str = "05a173ac";
const TOP: &str = env!("CARGO_MANIFEST_DIR");

fn output(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{command:?}: {errors}");
    String::from_utf8(out.stdout).unwrap()
}

/// Writes the rustdoc JSON of `package` to `file`.
fn document(package: &Path, file: &Path) {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("api");
    let cargo = || {
        let mut cargo = fresh(env!("CARGO"));
        cargo.current_dir(package).env("CARGO_TARGET_DIR", &target);
        cargo
    };
    // Cargo takes both revisions for one package, and would reuse the other's build script.
    output(cargo().args(["clean", "--locked", "--package", "mos"]));
    let mut cargo = cargo();
    // JSON output is an unstable feature.
    cargo.env("RUSTC_BOOTSTRAP", "mos");
    cargo.args(["rustdoc", "--locked", "--lib", "--", "-Zunstable-options"]);
    cargo.args(["--output-format=json", "--document-hidden-items"]);
    output(cargo.arg("--cap-lints=allow"));
    // Both packages write this file. Removing it keeps one from passing for the other.
    let json = target.join("doc/mos.json");
    fs::copy(&json, file).unwrap();
    fs::remove_file(json).unwrap();
}

#[test]
fn the_public_interface_is_that_of_the_release() {
    if !require::tools(&["git", "tar"]) {
        return;
    }
    let scratch = Scratch::new("api");
    let [archive, old, new] =
        ["old.tar", "old.json", "new.json"].map(|name| scratch.path().join(name));
    let mut git = fresh("git");
    git.args(["-C", TOP, "archive", RELEASE, "-o"])
        .arg(&archive);
    if !git.output().unwrap().status.success() {
        return require::report(&format!("a clone that has commit {RELEASE}"));
    }
    output(
        fresh("tar")
            .current_dir(scratch.path())
            .arg("xf")
            .arg(archive),
    );
    document(scratch.path(), &old);
    document(Path::new(TOP), &new);

    let found = output(fresh("python3").args([source("api/compare.py"), old, new]));
    let found: BTreeSet<&str> = found.lines().collect();
    let accepted = fs::read_to_string(source("api/accepted.txt")).unwrap();
    let accepted = accepted.lines().filter(|line| line.starts_with(['+', '-']));
    let accepted: BTreeSet<&str> = accepted.collect();
    assert!(
        found == accepted,
        "restore what is marked \"-\", and make what is marked \"+\" pub(crate): {:#?}\n\
         in tests/data/api/accepted.txt, but no longer found: {:#?}",
        &found - &accepted,
        &accepted - &found,
    );
}
