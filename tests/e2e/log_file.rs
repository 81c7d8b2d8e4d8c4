//! mosd's log and `MOS_LOG_FILE`.

use crate::support::{Scratch, scripts};

#[test]
fn control_characters_are_replaced() {
    scripts::playground(
        1,
        r#"
        cd $MOSIX_ROOT; name=$'a\e[2J\nb'; : >"$name"
        # The warden logs that it cannot create this file.
        MOS_PROGRAMS="$PWD/$name/history" MOS_LOG=info MOS_LOG_FILE=$PWD/log mosrun -b sh -c '/bin/true; :'
        until_ok grep -q 'usage history' log
        grep -qF 'a?[2J?b' log && ! grep -q $'\e' log || fail "$(cat -v log)"
        "#,
    );
}

#[test]
fn node_events_are_logged_with_times_and_the_log_is_rotated() {
    scripts::playground(
        2,
        r#"
        log=$MOSIX_ROOT/etc/mosix/var/mosd.log
        until_ok grep 'node 2 .* is up' $log
        truncate -s 8M $log
        until_ok sh -c "! grep 'is up' $log"
        grep -q 'is up' $log.1 || fail "the old lines are gone"
        mosctl block; mos at 2 mosctl shutdown
        until_ok grep 'node 2 .* is down' $log
        grep -q "user $UID asked to refuse guests" $log || fail "$(cat $log)"
        grep -avE '^[0-9-]{10}T[0-9:.]{12}Z mosd' $log && fail "a line has no time"
        "#,
    );
}

#[test]
fn a_process_that_is_killed_while_it_migrates_causes_no_warning() {
    let scratch = Scratch::new("log");
    let log = scratch.path().join("log");
    scripts::with_all(
        &[
            ("MOS_LOG_FILE", log.to_str().unwrap()),
            ("MOS_LOG", "debug"),
            ("MOS_FAULT", "target.meta:stop"),
        ],
        &["-n", "2", "--no-balance"],
        r#"
        mosrun -L sleep 1000 & job=$!
        until_ok known $job; mosmigrate $job 2
        stopped() { pgrep -r T -P $(<$MOS_PLAYGROUND/node-2/etc/mosix/var/mosd.pid); }
        until_ok stopped
        kill -KILL $job; wait $job; kill -CONT $(stopped)
        until_ok grep 'mos-host: ' $MOS_LOG_FILE
        grep 'WARN\|ERROR' $MOS_LOG_FILE && fail "a warning"
        "#,
    );
}
