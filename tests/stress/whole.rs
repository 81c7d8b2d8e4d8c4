//! Scripts that start remotely as a whole, under random migration.

use crate::support::scripts;

/// Its commands are ordered about at any moment, also while they begin and no host has told of them.
#[test]
fn a_script_that_goes_as_a_whole_does_the_same_under_shake() {
    scripts::balanced(
        &["-n", "3", "--cpus", "0/0/0", "--shake", "50"],
        r#"
        cd $MOSIX_ROOT
        echo 's=0; for i in $(seq 15); do s=$(expr $s + $i); done; echo $s' >sums
        printf '0.02 %s\n9 %s (commands)\n' $PWD/sums $PWD/sums >$MOS_PROGRAMS
        mosctl programs sums | grep -q "whole script" || fail "$(mosctl programs)"
        said=$(mosrun -b sh -c 'for n in 1 2 3 4; do sh sums & done; wait' 2>&1)
        [ "$(echo $said)" = "120 120 120 120" ] || fail "$said"
        "#,
    );
}
