//! Programs that mospipe connects do what they do in a shell's pipeline, wherever each of them is.

use crate::support::fixtures::mospipe::SAME;
use crate::support::scripts::playground;

#[test]
fn pipelines_are_those_of_a_shell() {
    playground(
        3,
        &format!(
            r#"{SAME}
needs bzip2
        cd $MOSIX_ROOT; seq 50000 >numbers
        same 'echo hello world | wc' "echo hello world" wc
        [ "$(mospipe "echo hello world" wc | tr -s ' ')" = " 1 2 12" ] || fail "the manual's first example"
        same "ls /no-such-file |& tr '[a-z ]' '[A-Z+]'" "ls /no-such-file" -e 'tr [a-z\ ] [A-Z+]'
        same "ls /no-such-file | wc -c" "ls /no-such-file" "wc -c"
        same "echo hello world | bzip2 | bzip2 -d | tr '[a-z]' '[A-Z]'" "echo hello world" -2 -L bzip2 -2 -L "bzip2 -d" "tr [a-z] [A-Z]"
        # What reads more than by stdio, children that read, many programs, much data.
        same "cat numbers | python3 polls.py" -3 "cat numbers" -2 -L "python3 polls.py"
        same "cat numbers | sh -c 'head -n 1; (read a; echo \$a); tail -n 1' | sort -n" -2 "cat numbers" -3 'sh -c head\ -n\ 1;\ (read\ a;\ echo\ $a);\ tail\ -n\ 1' "sort -n"
        same "cat numbers | rev | sort | rev | tac | md5sum" -2 "cat numbers" -3 rev -b sort -F -9 rev -h tac "md5sum"
        # How it ends.
        same "yes | head -n 3" yes "head -n 3"
        same "echo | false" echo false
        same "false | true" false true
        mospipe true 'sh -c kill\ -USR1\ $$' 2>said; [ $? = 138 ] || fail "killed: its status"
        same 'true | sh -c "exit 77"' true 'sh -c exit\ 77'
        mospipe "echo x" /no-such-program 2>said; [ $? = 127 ] || fail "its status"
        grep -q "^mospipe: /no-such-program: No such file" said || fail "$(cat said)"
        mospipe "/no-such-program" -e "cat" | grep -q "^mospipe: /no-such-program: No such" || fail "its errors go elsewhere"
        mospipe "echo x" -77 cat 2>said; [ $? = 127 ] && grep -q 77 said || fail "a node that is not there: $(cat said)"
        # It ends when all have ended, and also below mosrun.
        mospipe "sh -c sleep\ 0.5;\ echo\ late\ >late" true; [ -s late ] || fail "it did not wait"
        mosrun bash -c 'mospipe -2 "echo hello" -3 "tr a-z A-Z"; mospipe true "sh -c exit\ 5"; exit $?' >said; [ $? = 5 ] || fail "below mosrun"
        grep -qx HELLO said || fail "below mosrun: $(cat said)"
        "#
        ),
    );
}

#[test]
fn each_program_runs_where_it_was_put() {
    playground(
        3,
        r#"
        where='sh -c while\ :;\ do\ :;\ done;\ echo'
        mospipe -2 -L "$where" -h "$where" -3 -L "$where" & p=$!
        children() { [ $(pgrep -P $p | wc -l) = 3 ]; }
        until_ok children; set -- $(cat /proc/$p/task/$p/children)
        until_ok at_node $1 2; until_ok at_node $3 3; until_ok at_node $2 here
        mosps --ron | grep -c "locked: true" | grep -q 2 || fail "which are locked"
        # Who ends mospipe ends them all.
        kill $p; wait $p; [ $? = 143 ] || fail "its status"
        for one in $1 $2 $3; do until_ok sh -c "! kill -0 $one"; done
        "#,
    );
}

/// At a terminal, in a shell with job control.
#[test]
fn keys_of_a_terminal_act_on_all() {
    playground(
        2,
        r#"
        cat >$MOSIX_ROOT/types.py <<'END'
import os, pty, select, sys
pid, terminal = pty.fork()
if pid == 0:
    os.environ["PS1"] = "ready> "
    os.execvp("bash", ["bash", "--norc", "--noprofile", "-i"])
seen = b""
def until(text):
    global seen
    while text not in seen:
        if not select.select([terminal], [], [], 60)[0]: sys.exit(f"waited for {text}: {seen}")
        seen += os.read(terminal, 4096)
    seen = seen[seen.index(text) + len(text):]
def say(text): os.write(terminal, text.encode())
until(b"ready> ")
for line in sys.argv[1], sys.argv[2]:
    say(line + "\n"); until(b"begun")
    say("\x1a"); until(b"Stopped"); until(b"ready> ")
    say("fg\n"); until(b"going on")
    say("\x03"); until(b"ready> ")
    say("echo status=$?\n"); until(b"status=130")
    until(b"ready> ")
say("exit\n")
END
        # A child of bash ignores ^Z until it has run, so the reader waits for the writer.
        reads='trap "echo going on" CONT; read -r _; echo begun; while :; do sleep 0.05; done'
        echo "$reads" >$MOSIX_ROOT/reads
        python3 $MOSIX_ROOT/types.py "yes | bash $MOSIX_ROOT/reads" "mospipe -2 yes \"bash $MOSIX_ROOT/reads\"" || fail "at a terminal"
        "#,
    );
}
