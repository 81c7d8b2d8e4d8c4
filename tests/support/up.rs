//! Runs the scenarios `tests/data/beds/up_*.sh`.

use std::path::Path;
use std::time::Duration;

use super::bed::{Bed, TWO_MACHINES};
use super::require;

fn bed() -> Option<Bed> {
    let has_ssh =
        require::tools(&["ssh"]) && require::that(Path::new("/usr/sbin/sshd").exists(), "sshd");
    has_ssh.then_some(Bed {
        network: "sshd",
        ..TWO_MACHINES
    })
}

pub fn expect(scenario: &str, lines: &[&str]) {
    if let Some(bed) = bed() {
        bed.expect(&format!("up_{scenario}"), lines);
    }
}

/// For a scenario that waits for time limits.
pub fn expect_long(scenario: &str, variables: &[(&str, &str)], lines: &[&str]) {
    if let Some(bed) = bed() {
        let limit = Duration::from_secs(1200);
        bed.expect_with(&format!("up_{scenario}"), variables, limit, lines);
    }
}
