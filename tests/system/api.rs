//! The library's public interface neither shrinks, changes nor grows by accident.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use mos::sys::spawn::fresh;

use crate::support::release::{self, output};
use crate::support::{Scratch, check_all, source};

/// The release whose interface is stored in `tests/data/api/snapshot.txt`.
const LATEST: &str = "097d6fa3";
const RELEASES: [&str; 4] = ["05a173a", "6e22cbd", "f1c443a3", LATEST];
const JSON: [&str; 3] = [
    "-Zunstable-options",
    "--output-format=json",
    "--document-hidden-items",
];

/// Writes the rustdoc JSON of `package` to `file`.
fn document(package: &Path, file: &Path) {
    static OUTPUT_FILE: Mutex<()> = Mutex::new(());
    let _guard = OUTPUT_FILE.lock().unwrap();
    // The dependencies that clippy has checked are reused.
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let mut cargo = release::cargo();
    cargo.current_dir(package).env("CARGO_TARGET_DIR", target);
    cargo.env("RUSTDOC", source("api/rustdoc"));
    cargo
        .args(["rustdoc", "--locked", "--lib", "--"])
        .args(JSON);
    output(cargo.arg("--cap-lints=allow"));
    // All revisions write this file. Removing it keeps one from passing for another.
    let json = target.join("doc/mos.json");
    fs::copy(&json, file).unwrap();
    fs::remove_file(json).unwrap();
}

/// Each argument is a JSON file and the directory of its source.
fn compare(old: [&Path; 2], new: [&Path; 2]) -> String {
    output(
        fresh("python3")
            .arg(source("api/compare.py"))
            .args(old)
            .args(new),
    )
}

fn snapshot(args: &[&Path]) -> String {
    let script = source("api/snapshot.py");
    output(fresh("python3").arg("-B").arg(script).args(args))
}

/// Asserts that the differences from `commit` are exactly the intended ones.
fn assert_accepted(commit: &str, found: &str) {
    let found: BTreeSet<&str> = found.lines().collect();
    let accepted = fs::read_to_string(source(&format!("api/{commit}.txt"))).unwrap();
    let accepted = accepted.lines().filter(|line| line.starts_with(['+', '-']));
    let accepted: BTreeSet<&str> = accepted.collect();
    assert!(
        found == accepted,
        "restore what is marked \"-\", and make what is marked \"+\" pub(crate): {:#?}\n\
             in tests/data/api/{commit}.txt, but no longer found: {:#?}",
        &found - &accepted,
        &accepted - &found,
    );
}

#[test]
fn the_public_interface_is_that_of_the_snapshot() {
    let (scratch, top) = (Scratch::new("api"), Path::new(env!("CARGO_MANIFEST_DIR")));
    let json = scratch.path().join("new.json");
    document(top, &json);
    let found = snapshot(&[&json, top, &source("api/snapshot.txt")]);
    assert_accepted(LATEST, &found);
}

#[test]
fn the_releases_in_git_have_the_same_interface() {
    let (scratch, top) = (Scratch::new("api"), Path::new(env!("CARGO_MANIFEST_DIR")));
    let [old, new] = ["old.json", "new.json"].map(|name| scratch.path().join(name));
    document(top, &new);
    let differences = RELEASES.map(|commit| {
        let package = release::package(commit)?;
        document(&package, &old);
        Some((commit, compare([&old, &package], [&new, top])))
    });
    check_all(differences.into_iter().flatten(), |(commit, found)| {
        assert_accepted(commit, &found);
    });
}

#[test]
fn changes_outside_signatures_are_detected() {
    let scratch = Scratch::new("api-sample");
    let sample = fs::read_to_string(source("api/sample.rs")).unwrap();
    let [old, new] = [("old", "= false"), ("new", "= true")].map(|(name, value)| {
        let file = scratch.path().join(format!("{name}.rs"));
        fs::write(&file, sample.replace("= false", value)).unwrap();
        let mut rustdoc = fresh(source("api/rustdoc"));
        rustdoc.args(JSON).arg(&file);
        output(rustdoc.args(["--cfg", name, "-o"]).arg(scratch.path()));
        file.with_extension("json")
    });
    let found = compare([&old, scratch.path()], [&new, scratch.path()]);
    let stored = scratch.path().join("snapshot.txt");
    fs::write(&stored, snapshot(&[&old, scratch.path()])).unwrap();
    assert_eq!(snapshot(&[&new, scratch.path(), &stored]), found);
    let paths = found.lines().filter_map(|it| it.split(' ').nth(1));
    let paths = BTreeSet::from_iter(paths.map(|it| it.trim_end_matches(':')));
    let expected = "Bounded::Item Closed Closed::Variant Code::First Derived Flags::BIT Items NUMBER TEXT TIME";
    assert_eq!(paths, expected.split(' ').collect(), "{found}");
}
