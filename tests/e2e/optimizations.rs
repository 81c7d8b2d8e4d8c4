//! `MOS_DISABLE`.

use crate::support::scripts::playground;

/// `/proc/PID/io` counts the reads that the deputy makes at home.
#[test]
fn disabled_readahead_forwards_every_read() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        head -c 20000 /dev/zero >data
        reads() {
            rm -f ready
            MOS_DISABLE=$1 mosrun -L -2 perl -e 'open F, "data"; 1 while sysread F, $_, 10; open F, ">ready"; sleep' &
            until_ok test -e ready
            until_ok at_node $! 2
            count=$(awk '/^syscr/ {print $2}' /proc/$!/io)
            kill $!
        }
        reads ""; enabled=$count
        for value in readahead all; do
            reads $value
            [ $count -gt $((enabled + 1000)) ] || fail "$count reads with $value, $enabled without"
        done
        MOS_DISABLE=typo mosrun touch started 2>&1 | grep -q 'unknown optimization "typo"' || fail "no error"
        [ ! -e started ] || fail "the program started"
        "#,
    );
}
