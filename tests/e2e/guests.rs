//! Each program of `tests/guests` migrates itself along a fixed route, and behaves as it does natively.

use crate::support::arrivals::Arrivals;
use crate::support::guests::{self, CHECK_MEMORY, Guest};
use crate::support::{check_all, require};

/// How often the route in `t.h` leads to a node other than home.
const REMOTE_STOPS: usize = 3;

fn follows_route(guest: &Guest, variables: &[(&str, &str)]) {
    let mut command = guest.in_playground(&["--no-balance"], "route");
    command.envs(variables.iter().copied());
    let arrivals = Arrivals::of(&mut command);
    guest.assert_same(&guest.run_natively("0"), command);
    assert!(
        arrivals.count() >= REMOTE_STOPS,
        "{guest}: {}",
        arrivals.log()
    );
}

#[test]
fn every_guest_behaves_as_it_does_natively() {
    check_all(guests::names(), |name| {
        follows_route(&Guest::new(&name, "pie"), &[])
    });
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
        check_all(CHECK_MEMORY, |name| {
            follows_route(&Guest::new(name, "pie"), &[("MOS_LATE", "always")])
        });
    }
}
