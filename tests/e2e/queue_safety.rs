//! `mosrun -S` runs only whole lines and accounts for each.

use crate::support::scripts;

#[test]
fn changes_to_the_file_are_ignored() {
    scripts::playground(
        1,
        r#"
        { echo 'echo false >list'; printf '#%65510s\n' ''; echo 'echo whole line'; echo 'echo last'; } >list
        out=$(mosrun -S1 list 2>err) || fail status
        [ "$out" = $'whole line\nlast' ] && grep -q 'file changed' err || fail "$out $(cat err)"
        printf 'echo ment >>list\ntouch frag' >list
        mosrun -S1 list,failed 2>err && fail "status with an incomplete file"
        mosrun -S1 failed; [ ! -e frag ] && grep -q 'line 2 has no line ending' err || fail "$(cat err)"
        "#,
    );
}

#[test]
fn line_endings_and_lengths() {
    scripts::playground(
        1,
        r#"
        for end in '\n' '\r\n' '\r'; do
            printf " # it's$end""echo a$end$end""echo b$end" >list
            [ "$(mosrun -S1 list; cat list | mosrun -S1 -)" = $'a\nb\na\nb' ] || fail "$end"
        done
        { yes ' # comment' | head -30000; echo 'echo a'; } | tr '\n' '\r' >list
        [ "$(mosrun -S1 list)" = a ] || fail "a long file with CR"
        [ "$(printf 'echo "a\rb"\n' | mosrun -S1 -)" = $'a\rb' ] || fail "quoted CR"
        refuses() { mosrun -S1 list 2>err; [ $? = 127 ] && grep -q "$1" err || fail "$(cat err)"; }
        printf 'true\n# a\recho b\n' >list; refuses 'line 2 has a carriage return'
        printf 'echo a%500000s\necho b\n' '; echo tail' >list; refuses 'line 1 has more than'
        out=$(cat list | mosrun -S1 -,failed); [ "$? $out" = "1 b" ] || fail "from a pipe: $out"
        grep -q '^# line 1 ' failed || fail "the long line is not recorded"
        "#,
    );
}

#[test]
fn the_failed_file_has_no_fragments() {
    scripts::playground(
        1,
        r#"
        mkfifo input
        mosrun -S1 input,failed & queue=$!
        exec 5>input; printf 'touch begun; sleep 1000\ntouch frag' >&5
        until_ok test -e begun; kill $queue; exec 5>&-; wait $queue
        grep -q '^# line 2 ' failed && ! grep frag failed || fail "$(cat failed)"
        printf 'false %700s\n' a b >list
        (ulimit -f 1; trap '' XFSZ; mosrun -S1 list,failed 2>&1) | grep incomplete || fail "no message"
        head -1 list | cmp - failed || fail "a partial write remains"
        "#,
    );
}

#[test]
fn interrupted_commands_are_unfinished() {
    scripts::playground(
        1,
        r#"
        ulimit -c 0
        echo '$SIG{$_} = sub { exit 0 } for qw(INT TERM USR1 XCPU); mkdir "begun"; select undef, undef, undef, 0.05 until -e "go"' >job
        printf 'false\nexec perl job\necho last\n' >list
        start() { rm -rf begun go; set -m; mosrun -S1 list,failed & queue=$!; set +m; until_ok test -e begun; }
        for signal in TERM INT USR1 XCPU; do
            start; to=-$queue; [ $signal != TERM ] || to=$queue
            kill -$signal -- $to; wait $queue; [ $? = $((128 + $(kill -l $signal))) ] || fail "status after $signal"
            cmp list failed || fail "$signal: $(cat failed)"
        done
        # The list is complete before the command exits. A command that got no signal and succeeds is removed.
        start; kill -USR1 $queue; until_ok cmp list failed
        touch go; wait $queue
        grep -v job list | cmp - failed || fail "$(cat failed)"
        "#,
    );
}

#[test]
fn checkpointed_commands_are_unfinished() {
    scripts::playground(
        1,
        r#"
        echo 'symlink $$, $ARGV[0]; select undef, undef, undef, 0.05 until -e "go"' >job
        printf 'exec perl job a\nperl job b; true\nexec perl job c\n' >list
        mosrun -S3 list,failed >out 2>err & queue=$!
        save() { until_ok test -L $1; until_ok known $(readlink $1); mosmigrate --wait $(readlink $1) $2 || fail "$*"; }
        save a chkexit; save b chkexit; save c checkpoint
        touch go; wait $queue; [ $? = 2 ] || fail status
        [ "$(sort failed)" = "$(head -2 list)" ] && grep -q 'line 2 was checkpointed' err || fail "$(cat failed err)"
        "#,
    );
}
