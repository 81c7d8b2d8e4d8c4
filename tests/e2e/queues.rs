//! `mosrun -S`: files of commands; and mostestload, which they run.

use crate::support::scripts;

/// What is a command and what is not, who has failed, and in what form it is written down.
#[test]
fn each_line_is_a_command() {
    scripts::playground(
        1,
        r#"
        printf '\xef\xbb\xbfecho 1\r\n\n # none\n\t\r\nexit 3 # "three"\necho 4; kill -9 $$\n[ -z "$(cat)" ] && echo 5\nfalse | true\nno-such-program 2>/dev/null' >list
        mosrun -S1 list,failed >out; [ $? = 3 ] || fail "status"
        [ "$(cat out)" = "$(printf '1\n4\n5')" ] || fail "in order: $(cat out)"
        printf 'exit 3 # "three"\necho 4; kill -9 $$\nno-such-program 2>/dev/null\n' | cmp - failed || fail "$(cat failed)"
        # They can be run from there, and from a pipe whose writer is still at work.
        mosrun -S2 failed,again >/dev/null; [ $? = 3 ] || fail "status of the second run"
        [ "$(sort again)" = "$(sort failed)" ] || fail "$(cat again)"
        { echo 'touch here'; until_ok test -e here; printf 'exit 1'; } | mosrun -S2 -,failed; [ $? = 1 ] || fail "from a pipe"
        [ "$(cat failed)" = "exit 1" ] || fail "of a pipe: $(cat failed)"
        perl -e '$SIG{CHLD} = "IGNORE"; exec "mosrun", "-S2", "failed"'; [ $? = 1 ] || fail "where ends of children are ignored"
        yes false | head -300 >list; mosrun -S9 list,failed; [ $? = 255 ] || fail "more than 255"
        cmp list failed || fail "all of them"
        "#,
    );
}

#[test]
fn checkpoints_are_of_the_commands() {
    scripts::playground(
        1,
        r#"
        compute='exec sh -c "while [ ! -e end ]; do :; done; echo'
        printf '%s one"\n\n%s three"\n' "$compute" "$compute" >list
        mosrun -S2 -C run list >out & queue=$!
        pid_of() { pgrep -P $queue -f "echo $1"; }
        for word in one three; do
            until_ok pid_of $word; until_ok known $(pid_of $word)
            mosmigrate --wait $(pid_of $word) checkpoint || fail "$word is not saved"
        done
        [ "$(echo run*)" = "run-1.1 run-3.1" ] || fail "$(ls)"
        mosmigrate --wait $queue checkpoint || fail "the queue is not saved"
        mosrun -I ckpt.$queue.1 | grep "echo three" || fail "its commands are omitted"
        touch end; wait $queue || fail "its status"
        : >out; mosrun -R run-3.1 || fail "its status later"
        [ "$(cat out)" = three ] || fail "the third line does not go on: $(cat out)"
        "#,
    );
}

/// As many as wanted run at a time: each waits for the others of its three, and no fourth is ever there.
#[test]
fn so_many_run_at_a_time() {
    scripts::playground(
        1,
        r#"
        mkdir runs all
        cat >one <<'END'
        touch runs/$1 all/$1; n=0
        until [ $(ls all | wc -l) -ge $((($1 + 2) / 3 * 3)) ]; do n=$((n+1)); [ $n -lt 600 ] || exit 1; sleep 0.02; done
        [ $(ls runs | wc -l) -le 3 ] || exit 2
        rm runs/$1
END
        seq -f 'sh one %g' 12 >list
        mosrun -S3 list,failed || fail "$(cat failed)"
        "#,
    );
}

#[test]
fn what_cannot_be_begun_is_named() {
    scripts::playground(
        1,
        r#"
        refused() { why=$(mosrun -S2 "$1" 2>&1 </dev/null); [ $? = 127 ] || fail "status of $1"; case $why in "mosrun: $2"*) ;; *) fail "$why";; esac; }
        echo 'touch ran' >list
        refused none 'none: No such file'
        refused . '.: '
        refused list,list 'list: this is the commands file'
        refused list,none/failed 'none/failed: No such file'
        refused list, 'missing file name after the comma'
        refused "$(printf 'no\nne')" 'no?ne: No such file'
        { cat list; printf 'a\0b\n'; } >binary; refused binary 'binary: line 2 has a NUL byte'
        { cat list; head -c 131072 /dev/zero | tr '\0' ' '; echo true; } >long; refused long 'long: line 2 has 131076 bytes'
        [ ! -e ran ] || fail "something was started"
        # Where lines come one by one, the others run.
        cat binary | mosrun -S1 -,failed 2>/dev/full; [ $? = 1 ] || fail "status of a pipe"
        [ -e ran ] && printf 'a\0b\n' | cmp - failed || fail "a pipe with a line that is no command"
        "#,
    );
}

/// All other options hold for each command.
#[test]
fn each_command_is_placed() {
    scripts::balanced(
        &["-n", "2", "--no-balance", "--memory", "1000"],
        r#"
        cat >where <<'END'
        printf "%d %d\n", map { syscall(2, "/proc/self/$_", 0) } "whereami", "lock"
END
        yes 'perl where' | head -4 >list
        [ "$(mosrun -2 -L -S2 list)" = "$(yes '2 1' | head -4)" ] || fail "on node 2"
        [ "$(mosrun -S2 list)" = "$(yes '0 0' | head -4)" ] || fail "at home"
        [ "$(mosrun -L sh -c 'mosrun -S2 list; true')" = "$(yes '0 1' | head -4)" ] || fail "what is inherited"
        # Each waits for memory by itself, and for as long as it takes.
        mosrun -b -m2000 -S2 list & queue=$!
        waits() { [ "$(mosps | grep -c ' starting .* no node has ')" = 2 ]; }; until_ok waits
        kill $queue; wait $queue; [ $? = 143 ] || fail "status"
        "#,
    );
}

/// One that is told to end leaves a list from which the work can go on: in the end each command was done once.
#[test]
fn one_can_go_on_later() {
    scripts::playground(
        1,
        r#"
        # The first three end at once, and the next two when they are told to, with what they have started: that has the signal too, as a shell
        # does not mind SIGINT between two programs.
        echo 'open F, ">", "at$ARGV[0]"; close F; sleep 1000' >waits
        for i in $(seq 9); do echo "[ $i -lt 4 -o -e go ] || perl waits $i; echo $i >>out"; done >list
        touch out
        for signal in TERM INT; do
            rm -f at*
            # Under job control it has a group of its own, as in a terminal.
            set -m; mosrun -S2 list,failed 2>why & queue=$!; set +m
            until_ok test -e at4 -a -e at5
            to=$queue; [ $signal = TERM ] || to=-$queue
            kill -$signal -- $to; wait $queue; [ $? = $((128 + $(kill -l $signal))) ] || fail "status after $signal"
            grep -q '4 of [69] commands not started, beginning at line' why || fail "$(cat why)"
            [ "$(tail -n +3 failed)" = "$(tail -n 4 list)" ] || fail "what was not begun: $(cat failed)"
            [ "$(sort failed)" = "$(tail -n 6 list | sort)" ] || fail "what is left: $(cat failed)"
            [ -z "$(mosps | grep waits)" ] || fail "something still runs"
            mv failed list
        done
        touch go; mosrun -S2 list,failed || fail "the rest"
        [ "$(sort out)" = "$(seq 9)" ] || fail "$(cat out)"
        [ ! -s failed ] || fail "$(cat failed)"
        "#,
    );
}

/// A command that does not listen is asked again, and then killed; one who is to ignore a signal does.
#[test]
fn the_stubborn_are_killed() {
    scripts::playground(
        1,
        r#"
        echo 'trap "" TERM; touch there; while :; do sleep 0.1; done' >list
        (trap '' INT; exec mosrun -S1 list,failed 2>/dev/null) & queue=$!
        until_ok test -e there
        kill -INT $queue; kill $queue
        over() { kill $queue 2>/dev/null; ! kill -0 $queue 2>/dev/null || ! grep -q '^State:.[^Z]' /proc/$queue/status; }
        until_ok over
        wait $queue; [ $? = 143 ] || fail "status"
        cmp list failed || fail "$(cat failed)"
        "#,
    );
}

/// By a wrapper's group users get at mosrun, and at nothing else: neither do their commands, nor is a file read by it.
#[test]
fn a_wrapper_lends_nothing_to_a_queue() {
    scripts::as_root(
        1,
        r#"
        user="setpriv --reuid 65533 --rgid 65533 --egid 65532 --clear-groups"
        dir=$(mktemp -d); chmod 755 $dir $MOSIX_ROOT $MOSIX_ROOT/..
        cp "$(readlink -f "$(which mos)")" $dir/mosrun; echo 'id -g' >$dir/list
        chown 0:65532 $dir/mosrun $dir/list; chmod 4750 $dir/mosrun; chmod 640 $dir/list
        out=$($user $dir/mosrun -p -S1 $dir/list 2>&1); [ $? = 127 ] || fail "it was read: $out"
        chmod 644 $dir/list
        out=$($user $dir/mosrun -p -S1 $dir/list 2>&1); [ "$out" = 65533 ] || fail "the group of a command: $out"
        # Nor is a checkpoint, which the manual's wrapper asks for with -p as well.
        exec 3> >(cat)
        mosrun -C $dir/run perl -e 'select undef, undef, undef, 0.05 until -e $ARGV[0]; print $( + 0' $dir/go >&3 2>&1 3>&- & p=$!; exec 3>&-
        until_ok known $p; mosmigrate --wait $p chkexit >/dev/null || fail "no checkpoint"; touch $dir/go
        chown 0:65532 $dir/run.1; chmod 640 $dir/run.1
        for letter in I R; do $user $dir/mosrun -p -$letter $dir/run.1 2>&1 | grep -q "Permission denied" || fail "-$letter reads it"; done
        chmod 644 $dir/run.1
        $user $dir/mosrun -p -I $dir/run.1 | grep -q '^Program: *perl' || fail "-p -I"
        out=$($user $dir/mosrun -p -R $dir/run.1 2>&1); [ "$out" = 65533 ] || fail "-p -R: $out"
        rm -r $dir
        "#,
    );
}

/// How far it is can be seen from outside, and on a terminal, but nowhere else.
#[test]
fn progress_is_shown() {
    scripts::playground(
        1,
        r#"
needs script
        { echo false; echo true; echo 'touch there; while [ ! -e go ]; do sleep 0.05; done'; echo true; } >list
        mosrun -S1 list 2>errors & queue=$!
        until_ok test -e there
        [ "$(mosps -S | awk '{ print $3, $4, $5, $6, $7, $8 }')" = "$(printf 'TOTAL DONE FAIL CMD  \n4 2 1 mosrun -S1 list')" ] || fail "$(mosps -S)"
        mosps -S --ron | grep -q 'done: 2' || fail "--ron"
        touch go; wait $queue; [ $? = 1 ] || fail "status"
        [ ! -s errors ] || fail "$(cat errors)"
        script -qec 'mosrun -S1 list' seen >/dev/null </dev/null
        grep -q '4 of 4 done, 1 failed' seen || fail "$(cat -v seen)"
        # Where a terminal has a last line to spare, the cursor goes back from there to where commands write, and in the end all lines are theirs.
        echo 'echo out' >>list
        TERM=xterm script -qec 'stty rows 9 cols 70; mosrun -S1 list' seen >/dev/null </dev/null
        grep -qaF $'\e[9;1H\e[K0 of 5 done, 0 failed, 1 running\e8' seen || fail "$(cat -v seen)"
        grep -qa $'running[^\e]' seen && fail "something follows: $(cat -v seen)"
        grep -a $'\e\\[1;8r' -A99 seen | grep -qaF $'\e[r\e[9;1H\e[K' || fail "it keeps the line: $(cat -v seen)"
        "#,
    );
}

/// The same work gives the same result and leaves memory alone, wherever it is done.
#[test]
fn a_test_load_does_what_it_is_told() {
    scripts::playground(
        2,
        r#"
        result() { grep -o 'result .*'; }
        here=$(mostestload --cpu 3 -r | result)
        [ -n "$here" ] && [ "$(mosrun -2 mostestload --cpu=3 -m 2 --random-mem -r | result)" = "$here" ] || fail "result"
        mostestload -f file --write 32,64,1 || fail "--write"; [ $(stat -c %s file) = 2097152 ] || fail "its size"
        mostestload -f file --write 32,64,1 --maxiosize 1 || fail "--maxiosize"; [ $(stat -c %s file) = 1048576 ] || fail "its most"
        mosrun -2 mostestload -f file --read 32,64,2 -r | grep -q 'calls: 128' || fail "--read"
        mostestload --noiosyscall=7,3 -r | grep -q 'calls: 21' || fail "--noiosyscall"
        mkdir dir; mostestload -d dir --read 1,10,1 || fail "--dir"; [ -z "$(ls dir)" ] || fail "it has left a file"
        mostestload -l 0.02 -h 0.05 -r | grep -q '^CPU time: 0.0' || fail "-l -h"
        # Memory that there is no time to fill and look at is left out.
        for how in "" --random-mem; do
            mostestload -t 1 -m 900 $how -r >said 2>&1 || fail "-t -m $how"
            grep -q 'units of work: [^0]' said || fail "nothing is done: $(cat said)"
            grep -Eq '^CPU time: (0\.[89]|1\.[0-3])' said || fail "too short or long: $(cat said)"
        done
        faulty() { why=$(mostestload "$@" 2>&1) && fail "$*"; case $why in *"$word"*) ;; *) fail "$why, not: $word";; esac; }
        word='"none/file": No such'; faulty -f none/file --read
        word='"dir": Is a dir'; faulty -f dir --read
        word='"/dev/full": No space'; faulty -f /dev/full --write 1,1,1
        word='cannot allocate memory'; faulty --write 99999999999,1,1
        word='exceeds --maxiosize'; faulty -f file --write 2000,3,1 --maxiosize 1
        mosrun mostestload -t 0 --report-migrations >said & load=$!
        until_ok known $load; move $load 2; until_ok grep -q 'at node 2$' said
        move $load home; until_ok grep -q 'at home$' said; kill $load
        "#,
    );
}
