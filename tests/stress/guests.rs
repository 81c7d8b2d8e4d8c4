//! Every variant of each program of `tests/data/guests`: natively, at home, and under random migration.

use std::process::Output;

use crate::support::arrivals::Arrivals;
use crate::support::guests::{self, Guest};
use crate::support::isolation::isolated;
use crate::support::{MOS, check_all, random, require, scripts};

/// Guests that check all of their memory.
const CHECK_MEMORY: [&str; 6] = ["itself", "late", "live", "memory", "remaps", "stamps"];

const NATIVE_SECONDS: &str = "0.2";

const SECONDS: &str = "0.6";

/// Migrates the guest every 50 ms, or at each of the intervals in `MOS_SHAKE`.
fn shake(guest: &Guest, native: &Output, variables: &[(&str, &str)]) {
    let intervals = std::env::var("MOS_SHAKE").unwrap_or_else(|_| "50".into());
    for ms in intervals.split([' ', ',']) {
        let seed = random::seed().to_string();
        let mut command = guest.in_playground(&["--shake", ms, "--seed", &seed], SECONDS);
        command
            .envs(variables.iter().copied())
            .env("T_UNTIL_MIGRATED", "1");
        let arrivals = Arrivals::of(&mut command);
        guest.assert_same(native, command);
        arrivals.assert_any(&guest.to_string());
    }
}

fn shake_some(names: &[&str], variable: (&str, &str)) {
    check_all(names.iter().copied().flat_map(Guest::variants), |guest| {
        shake(&guest, &guest.run_natively(NATIVE_SECONDS), &[variable]);
    });
}

#[test]
fn guests_do_the_same_natively_at_home_and_while_they_migrate() {
    let names = guests::names();
    check_all(
        names.iter().flat_map(|name| Guest::variants(name)),
        |guest| {
            let native = guest.run_natively(NATIVE_SECONDS);
            guest.assert_same(&native, guest.in_playground(&[], SECONDS));
            shake(&guest, &native, &[]);
        },
    );
}

#[test]
fn guests_find_all_memory_that_comes_late() {
    if require::userfaultfd() {
        shake_some(&CHECK_MEMORY, ("MOS_LATE", "always"));
    }
}

#[test]
fn guests_with_other_stubs_run_on_while_they_are_moved() {
    shake_some(&["fixedcode"], ("MOS_LIVE_FROM", "0"));
}

#[test]
fn every_guest_follows_the_route() {
    check_all(guests::names(), |name| {
        guests::follows_route(&Guest::new(&name, "pie"), &[])
    });
}

fn run_protected(kills: bool) {
    let delay = random::Random::new(random::seed()).below(200);
    check_all(guests::names(), |name| {
        let program = Guest::new(&name, "pie").program();
        let script = include_str!("../data/recovery/guest.sh");
        scripts::playground(
            3,
            &format!("program={program:?} kills={kills} delay=0.{delay:03}\n{script}"),
        );
    });
}

#[test]
fn protected_guests_follow_the_route() {
    run_protected(false);
}

#[test]
fn protected_guests_survive_a_kill_or_report_it() {
    run_protected(true);
}

#[test]
fn a_rollback_does_not_interrupt_a_receive_with_a_timeout() {
    // The host dies before the first recovery point, so the stub rolls back while the warden reacts.
    let script = r#"
        cd $MOSIX_ROOT; export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
        kill_host() { pkill -9 -r T -f '^mos-host' -P $(pgrep -d, -P $PPID); }
        for round in $(seq 10); do
            rm -rf ready stop
            mosrun --workers -h perl -MSocket -e '
                socketpair A, B, AF_UNIX, SOCK_DGRAM, 0;
                setsockopt A, SOL_SOCKET, SO_RCVTIMEO, pack "qq", 0, 200000;
                mkdir "ready";
                until (-e "stop") { recv A, $_, 1, 0; $!{EAGAIN} or die "recv: $!" }' & p=$!
            until_ok test -e ready; move $p 2; until_ok kill_host
            touch stop; wait $p || fail "round $round"
        done"#;
    // The race needs busy CPUs.
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| scripts::faulty("recovery.journal:stop", script));
        }
    });
}

/// Each process goes from a server to its file, and from there to the other server or home.
#[test]
fn guests_do_the_same_when_they_are_frozen_between_nodes() {
    const SCRIPT: &str = r#"
        for node in 2 3; do echo 0 >$MOS_PLAYGROUND/node-$node/etc/mosix/up.joins; done
        exec 9>$MOSIX_ROOT/etc/mosix/var/up.thaws; flock 9
        while :; do
            for pid in $(mosps | awk 'NR > 1 { print $1 }'); do
                for to in 2 preempt 3 continue preempt continue; do mosmigrate --wait $pid $to; done
            done
        done >/dev/null 2>&1 &
        mosrun "$@" 9>&-; status=$?
        kill $!; exit $status"#;
    check_all(
        guests::names().iter().map(|name| Guest::new(name, "pie")),
        |guest| {
            let mut command = isolated(MOS);
            command.args(["playground", "--no-balance", "--", "sh", "-c", SCRIPT, "sh"]);
            command
                .arg(guest.program())
                .arg("3")
                .env("T_UNTIL_MIGRATED", "1");
            let arrivals = Arrivals::of(&mut command);
            guest.assert_same(&guest.run_natively(NATIVE_SECONDS), command);
            arrivals.assert_any(&guest.to_string());
        },
    );
}
