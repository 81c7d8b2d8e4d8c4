//! Guests that send and receive on their host's connections by themselves.

use crate::support::fixtures::lanes::run;

#[test]
fn busy_guests_send_and_receive_without_their_host() {
    let script = "with_lanes mosrun -L -2 ./busy pipe 1";
    run("short", &[], script);
}
