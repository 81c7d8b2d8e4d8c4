//! Errors in `mosrun.conf`.

use crate::support::scripts;

#[test]
fn an_invalid_line_is_reported_and_the_others_apply() {
    scripts::playground(
        1,
        r#"
        printf 'best defualt\nunsupported w\n' >$MOSIX_ROOT/etc/mosix/mosrun.conf
        out=$(mosrun perl -e 'print syscall(2, $_ = "/proc/self/unsupportok", 0)' 2>err)
        [ "$out" = 2 ] && grep -q 'mosrun.conf:1: ' err || fail "$out $(cat err)"
        "#,
    );
}
