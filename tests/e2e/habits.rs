//! The file in which `mosrun -b` keeps what a user's programs have used: whose it is, and what may be in its place.

use crate::support::scripts;

/// `learns` runs a tree, and waits until its warden has kept what there is to keep.
fn with_learning(script: &str) {
    let prelude = r#"
        cd $MOSIX_ROOT
        has_ended() { ! pgrep -f "^mos-warden .*pid:$1," >/dev/null; }
        learns() { env "$@" mosrun -b sh -c '/bin/true; true' & wait $!; until_ok has_ended $!; }
    "#;
    scripts::for_all_users(1, &format!("{prelude}{script}"));
}

#[test]
fn what_is_no_regular_file_is_left_alone() {
    with_learning(
        r#"
        learns; grep -q /bin/true $MOS_PROGRAMS || fail "nothing is learnt"
        mkfifo pipe; learns MOS_PROGRAMS=$PWD/pipe
        [ -p pipe ] || fail "it is replaced"
        "#,
    );
}

#[test]
fn no_user_is_told_of_another() {
    with_learning(
        r#"
        [ $(id -u) = 0 ] || skip root
chmod a+rx $(dirname $MOSIX_ROOT) $MOSIX_ROOT
        nobody() { setpriv --reuid=65534 --clear-groups "$@"; }
        mkdir mine his; chown 65534 his
        for home in mine his; do learns -u MOS_PROGRAMS -u XDG_CACHE_HOME HOME=$PWD/$home; done
        [ -s mine/.cache/mos/programs ] && [ ! -e his/.cache ] || fail "$(ls -RA mine his)"
        mosrun -b sh -c '/bin/sleep 600; true' & tree=$!
        told() { mosps --ron | grep -q "expected: Some"; }; until_ok told
        nobody mosps -A --ron >his/list
        grep -q "pid: $tree," his/list && ! grep -q "expected: Some" his/list || fail "$(cat his/list)"
        pkill -P $tree; wait $tree
        "#,
    );
}
