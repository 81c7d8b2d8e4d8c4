//! Jobs that are suspended for longer than the network timeout.

use crate::support::{compile, require, scripts};

/// To the host, a stopped mover looks like one in a frozen cgroup.
#[test]
fn post_copy_waits_for_a_suspended_mover() {
    if !require::userfaultfd() {
        return;
    }
    let hold = compile::gcc("containers/hold.c", &[]);
    let script = r#"
        cd $MOSIX_ROOT
        find_mover() {
            for mover in $(pgrep -r T -f ^mos-mover); do
                grep -qzxF "MOSIX_ROOT=$MOSIX_ROOT" /proc/$mover/environ && return
            done
            false
        }
        MOS_FAULT=mos-mover/source.push:stop MOS_LATE=always MOS_LIVE_FROM=1000000000000 \
            mosrun "$hold" 8 >ready & all=$!
        until_ok test -s ready
        mosmigrate --wait $all 2 & request=$!
        until_ok find_mover
        sleep $((MOS_NETWORK_TIMEOUT + 2)); kill -CONT $mover
        wait $request || fail "the migration"
        move $all home
    "#;
    let script = format!("hold='{}'{script}", hold.display());
    scripts::with(
        ("MOS_NETWORK_TIMEOUT", "9"),
        &["-n", "2", "--no-balance"],
        &script,
    );
}
