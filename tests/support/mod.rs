//! Test harness shared by all suites. `docs/testing.md` describes the suites.
#![allow(dead_code, reason = "each suite uses a part of it")]

pub mod arrivals;
pub mod bed;
pub mod cluster;
pub mod compile;
pub mod counter;
pub mod fixtures;
pub mod guests;
pub mod isolation;
pub mod parts;
pub mod process;
pub mod random;
pub mod release;
pub mod require;
mod scratch;
pub mod scripts;
pub mod spoilt;
pub mod up;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

pub use scratch::Scratch;

/// The binary under test.
pub const MOS: &str = env!("CARGO_BIN_EXE_mos");

/// Whether this is the stress suite, which runs some shared tests with more cases.
pub const STRESS: bool = matches!(env!("CARGO_CRATE_NAME").as_bytes(), b"stress");

/// The absolute path of a file below `tests/data`.
pub fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/data")
        .join(path)
}

/// Runs `check` on every case, two at a time, and fails at the end if any of them panicked.
pub fn check_all<T>(cases: impl IntoIterator<Item = T, IntoIter: Send>, check: impl Fn(T) + Sync) {
    let cases = Mutex::new(cases.into_iter());
    let next = || cases.lock().unwrap().next();
    let work = || {
        let fails = |case| catch_unwind(AssertUnwindSafe(|| check(case))).is_err();
        std::iter::from_fn(next)
            .map(fails)
            .filter(|failed| *failed)
            .count()
    };
    let failed = std::thread::scope(|scope| {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        let other = std::thread::Builder::new()
            .name(name)
            .spawn_scoped(scope, work);
        work() + other.unwrap().join().unwrap()
    });
    assert!(failed == 0, "{failed} cases failed");
}
