//! `MOS_LOG_FILE`.

use crate::support::scripts;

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
