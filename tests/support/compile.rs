//! Compiles the tests' C programs, once for each version of their source.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use mos::sys::spawn::fresh;

use super::source;

const HEADERS: [&str; 2] = ["guests/t.h", "../../conf/mosix.h"];

/// Compiles a file below `tests/data` with gcc, and returns the path of the program.
pub fn gcc(file: &str, options: &[&str]) -> PathBuf {
    with("gcc", file, options)
}

pub fn with(compiler: &str, file: &str, options: &[&str]) -> PathBuf {
    let read = |file| std::fs::read(source(file)).unwrap();
    let mut hasher = DefaultHasher::new();
    (compiler, options, read(file), HEADERS.map(read)).hash(&mut hasher);
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{:x}", hasher.finish()));
    let program = dir.join(Path::new(file).file_stem().unwrap());
    if program.exists() {
        return program;
    }
    std::fs::create_dir_all(&dir).unwrap();
    let temporary = dir.join(format!("{:x}", mos::sys::unix::random_u64()));
    let out = fresh(compiler)
        .args(["-O1", "-w", "-I"])
        .args([source("../../conf"), source(file)])
        .args(options)
        .arg("-o")
        .arg(&temporary)
        .output()
        .unwrap_or_else(|error| panic!("{compiler}: {error}"));
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&out.stderr)
    );
    // Unlike a rename, this leaves the program alone if another test has built it meanwhile and runs it.
    let linked = std::fs::hard_link(&temporary, &program);
    assert!(program.exists(), "{linked:?}");
    std::fs::remove_file(temporary).unwrap();
    program
}
