//! Every named fault point of a migration, failing once: the program runs on and its output and status are those
//! of an undisturbed run.

use mos::migrate::fault::POINTS;

use crate::support::check_all;
use crate::support::fixtures::faults::{LIVE, run};
use crate::support::scripts::faulty;

#[test]
fn the_program_survives_a_failure_at_each_point() {
    let expected = run(None, false).out;
    check_all(POINTS, |point| {
        let run = run(Some(point), LIVE.contains(point));
        assert_eq!(run.out, expected, "{point}");
        assert!(
            run.log.contains(&format!("fault point {point}")),
            "{point} was not reached"
        );
    });
}

/// At `target.running` the previous host has given up its copy, so a failure is the loss of a host.
/// The copy at home may resume only if the process has had no effect since it left.
#[test]
fn a_failure_after_the_final_handover_never_repeats_an_effect() {
    let script = r#"
        cd $MOSIX_ROOT
        mosrun -L perl -e '$| = 1; $SIG{USR1} = sub { print "effect\n" };
            mkdir "ready"; select undef, undef, undef, .02 while 1' >out 2>err & p=$!
        until_ok test -e ready; move $p 2; kill -USR1 $p; until_ok test -s out
        mosmigrate --wait $p 3; wait $p
        [ "$? $(cat out)" = "137 effect" ] && grep "Lost communication" err || fail "$(cat out err)"

        mosrun -L perl -e '$SIG{TERM} = sub { exit 7 }; mkdir "computes"; 1 while 1' 2>err & p=$!
        until_ok test -e computes; move $p 2; mosmigrate --wait $p 3
        until_ok at_node $p here; kill $p; wait $p
        [ "$? $(cat err)" = "7 " ] || fail "without an effect: $(cat err)"
    "#;
    for fault in ["node-3/target.running", "node-3/target.running:die"] {
        faulty(fault, script);
    }
}
