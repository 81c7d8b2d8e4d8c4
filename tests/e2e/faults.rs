//! Every named fault point of a migration, failing once: the program runs on and its output and status are those
//! of an undisturbed run.

use mos::migrate::fault::POINTS;

use crate::support::check_all;
use crate::support::fixtures::faults::{LIVE, run};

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
