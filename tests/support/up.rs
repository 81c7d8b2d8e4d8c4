//! Runs the scenarios `tests/data/beds/up_*.sh`.

use std::path::Path;

use super::bed::{Bed, TWO_MACHINES};
use super::require;

pub fn expect(scenario: &str, lines: &[&str]) {
    if require::tools(&["ssh"]) && require::that(Path::new("/usr/sbin/sshd").exists(), "sshd") {
        let bed = Bed {
            network: "sshd",
            ..TWO_MACHINES
        };
        bed.expect(&format!("up_{scenario}"), lines);
    }
}
