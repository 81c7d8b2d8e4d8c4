//! Deferred writes under random changes, migrations and kills.

use crate::support::fixtures::writers::{compare_fds_with_native, compare_with_native, run};
use crate::support::random;

#[test]
fn random_syscalls_on_fds_have_their_native_results() {
    for options in ["-L -2", "--workers -L -h"] {
        compare_fds_with_native(6000, options);
    }
}

#[test]
fn readers_see_all_that_they_are_told_of() {
    for (options, nodes) in [("", "2 2"), ("", "2 3"), ("--survive", "2 3")] {
        compare_with_native(120, options, nodes);
    }
}

#[test]
fn a_killed_writer_leaves_a_prefix_or_is_recovered() {
    let script = r#"
        $w records 40000 -; mv out expected
        kill_at_home() { kill -9 $p; }
        migrate() { mosmigrate --wait $p 3; mosmigrate --wait $p home; }
        for round in $(seq 5); do for case in kill_at_home:-L node_dies:-L node_dies:--survive migrate:-L; do
            rm -rf out done
            mosrun ${case#*:} -2 $w records 40000 - 2>errors & p=$!
            until_ok has_size $((RANDOM * 20 + 1)); ${case%:*}; wait $p; status=$?
            if [ $status = 0 ]; then
                cmp expected out || fail "$case: wrong contents"
            else
                [[ $status = 137 && $case = *_*:-L && ! -e done ]] || fail "$case: status $status: $(cat errors)"
                cmp -n $(stat -c %s out) expected out || fail "$case: no prefix"
            fi
        done; done
        "#;
    run(&format!("RANDOM={}{script}", random::seed() as u16));
}
