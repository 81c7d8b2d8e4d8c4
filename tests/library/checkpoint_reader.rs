//! Property: a damaged checkpoint is either refused, or reads exactly as the intact one does.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use mos::home::saved::Checkpoint;

use crate::support::random::{self, Random};
use crate::support::spoilt::spoil;
use crate::support::{Scratch, source};

const CASES: usize = 200;
const EARLIER: &str = "version-2.2.earlier-10889205";

/// Everything that a restart takes from the file.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    match Checkpoint::open(File::open(path)?)? {
        Checkpoint::One(saved) => {
            all.extend(format!("{:?}{:?}", saved.head, saved.program).bytes());
            saved.memory()?.read_to_end(&mut all)?;
        }
        Checkpoint::Tree(saved) => {
            all.extend(format!("{:?}", saved.tree).bytes());
            saved.contents(|_, _, part| {
                all.extend(part);
                Ok(())
            })?;
            for (process, (program, _)) in saved.programs.iter().enumerate() {
                all.extend(format!("{program:?}").bytes());
                saved.memory(process)?.read_to_end(&mut all)?;
            }
        }
    }
    Ok(all)
}

/// Reads the sample `name` with random damage to the file `damaged`.
fn damage_is_detected(name: &str, damaged: &str) {
    let mut random = Random::new(random::seed());
    let scratch = Scratch::new("damaged");
    let path = |name| scratch.path().join(name);
    for name in [name, EARLIER] {
        fs::write(
            path(name),
            fs::read(source("checkpoints").join(name)).unwrap(),
        )
        .unwrap();
    }
    let intact = read(&path(name)).unwrap();
    let bytes = fs::read(path(damaged)).unwrap();
    let mut refused = 0;
    for case in 0..CASES {
        fs::write(path(damaged), spoil(&mut random, &bytes)).unwrap();
        match read(&path(name)) {
            Ok(contents) => assert!(contents == intact, "case {case}: damage was not detected"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > CASES / 4, "only {refused} were refused");
}

#[test]
fn version_1() {
    damage_is_detected("version-1", "version-1");
}

#[test]
fn version_2() {
    damage_is_detected("version-2.2", "version-2.2");
}

#[test]
fn the_base_of_an_incremental_checkpoint() {
    damage_is_detected("version-2.2", EARLIER);
}

#[test]
fn version_3() {
    damage_is_detected("version-3", "version-3");
}
