//! Each program of `tests/data/guests` migrates itself along a fixed route, and behaves as it does natively.

use crate::support::guests::{self, Guest, follows_route};
use crate::support::{check_all, require};

/// Guests that take seconds of CPU time. The stress suite runs them along the route.
const SLOW: &str = "bigio cputimer descriptors dirs interrupts itimer late live needed rusage sequence sigwaits stamps stops trapno";

#[test]
fn guests_behave_as_they_do_natively() {
    let mut names = guests::names();
    names.retain(|name| !SLOW.split(' ').any(|slow| slow == name));
    check_all(names, |name| follows_route(&Guest::new(&name, "pie"), &[]));
}

#[test]
fn every_way_of_linking_migrates() {
    check_all(Guest::variants("memory"), |guest| {
        follows_route(&guest, &[])
    });
}

#[test]
fn post_copy_delivers_all_memory() {
    if require::userfaultfd() {
        check_all(["late", "memory"], |name| {
            follows_route(&Guest::new(name, "pie"), &[("MOS_LATE", "always")])
        });
    }
}
