//! Kernels without `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`, under random migration and stops.

use crate::support::fixtures::old_kernel::{compare, playground};
use crate::support::{check_all, guests, random};

#[test]
fn every_guest_follows_the_route() {
    check_all(guests::names(), |name| {
        compare(&name, &["--no-balance"], ["twice", "route"])
    });
}

#[test]
fn every_guest_migrates_at_random() {
    let seed = random::seed().to_string();
    check_all(guests::names(), |name| {
        compare(&name, &["--shake", "50", "--seed", &seed], ["0.2", "0.6"])
    });
}

#[test]
fn nothing_runs_twice_during_migrations_and_stops() {
    playground(
        &["-n", "3", "--shake", "20"],
        r#"
        mosrun -2 $once 2000 >out & pid=$!
        until_ok sh -c "[ -s out ] || grep -q once /proc/$pid/comm"
        while kill -STOP $pid && sleep 0.01 && kill -CONT $pid; do sleep 0.05; done 2>/dev/null
        wait $pid || fail "status $?"
        prints "ok once" cat out
        "#,
    );
}
