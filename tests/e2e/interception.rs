//! `mosrun --no-intercept`.

use crate::support::{compile, scripts};

#[test]
fn signals_interrupt_nothing_and_the_program_migrates() {
    let program = compile::gcc("usage/interrupted.c", &[]);
    let script = r#"
        cd $MOSIX_ROOT; mkfifo input
        for start in -h -2; do
            mosrun --no-intercept $start "$program" <input >out$start & pid=$!
            exec 3>input
            until_ok test -s out$start; until_ok known $pid
            [ "$(cat out$start)" = "0 0" ] || fail "$start: $(cat out$start)"
            [ $start = -2 ] || move $pid 2
            until_ok at_node $pid 2; move $pid home
            exec 3>&-; wait $pid || fail "status $?"
        done
    "#;
    scripts::playground(2, &format!("program={program:?}{script}"));
}

#[test]
fn the_outermost_mosrun_selects_the_mode() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT; needs perl
        lock() { mosrun "$@" perl -e 'print syscall(257, -100, $_ = "/proc/self/lock", 0)' 2>&1; }
        lock mosrun --no-intercept | grep -q outermost || fail "nested --no-intercept"
        echo intercept no >etc/mosix/mosrun.conf
        lock mosrun --intercept | grep -q outermost || fail "nested --intercept"
        out="$(lock) $(lock mosrun --no-intercept) $(lock --intercept mosrun -L)"
        [ "$out" = "-1 -1 1" ] || fail "$out"
        mosrun mosrun -L -2 sh -c 'exec sh -c ": >begun; exec sleep 600"' & all=$!
        until_ok test -e begun; until_ok at_node $all 2
        "#,
    );
}
