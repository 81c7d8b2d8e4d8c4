//! Direct TCP streams between processes of two homes, under migration and signals.

use crate::support::fixtures::bridges::PRELUDE;
use crate::support::scripts::playground;

#[test]
fn nothing_is_lost_whatever_both_do_and_wherever_they_move() {
    let script = r#"
        for how in "" whole; do
            pair "./streams reader 60 $how" "./streams writer 60 $how"
            while kill -0 $reader; do
                for who in reader writer; do has_shortcut ${!who} && sends $who $((1 + RANDOM % 4)); done
                sleep 0.02
            done >/dev/null 2>&1
            both_succeed $how
        done
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}

/// The reader is slow, so that there are always unread bytes.
#[test]
fn others_may_move_stop_and_kill() {
    let script = r#"
        touch slow
        wardens() { root=$(mos at $1 printenv MOSIX_ROOT); for p in $(pgrep -x mos-warden); do grep -qzx "MOSIX_ROOT=$root" /proc/$p/environ && echo $p; done; }
        has_ended() { ! has_shortcut $1; }
        for who in writer reader; do
            begin; sends $who home || fail "the $who stays"; end
        done
        # The reader takes what is unread home while its writer can do nothing.
        begin; kill -STOP $writer; sends reader home || fail "the reader stays"; kill -CONT $writer; end
        begin; kill -STOP $reader; until_ok has_ended $writer; kill -CONT $reader; end
        # What a process has written before it is killed is read: its warden stays for that.
        begin killed; end
        # Without a bridge each host puts home what its own process has written.
        for who in writer reader; do
            begin; kill -9 $(wardens ${home[$who]} | tail -n 1); until_ok sends reader home; end
        done
        begin; kill -9 $reader; touch stop; wait $writing
        none_left() { [ -z "$(wardens 1; wardens 2)" ]; }
        until_ok none_left
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}
