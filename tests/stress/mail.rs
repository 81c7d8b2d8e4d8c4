//! Mailboxes with many senders, and under random migration.

use crate::support::fixtures::mail::programs;
use crate::support::process::alone;
use crate::support::scripts::{playground, shaken};

#[test]
fn two_hundred_send_to_one() {
    let path = programs();
    let script = format!(
        r#"{path}
mosrun -L -2 order 200 20 >$MOSIX_ROOT/said 2>&1 || fail "$(cat $MOSIX_ROOT/said)""#
    );
    playground(2, &script);
}

#[test]
fn nothing_is_lost_while_all_move() {
    let path = programs();
    let script = format!(
        r#"{path}
        for round in 1 2 3; do for program in "manual 50" "polls" "order 3 100"; do
            timeout 100 mosrun $program >$MOSIX_ROOT/said 2>&1 || fail "$program: $(cat $MOSIX_ROOT/said)"
        done; done
        "#
    );
    // When migrations outlast their interval, a program advances by only a few syscalls for each.
    alone(|| shaken(&script));
}
