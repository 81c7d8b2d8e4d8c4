//! Processes that are away make others there, which are at home's command all the same.

mod inherited;

use mos::migrate::fault::FAMILY_POINTS;

use crate::support::fixtures::families::HOLDER;
use crate::support::fixtures::families::WORK;
use crate::support::scripts::{faulty, playground};

#[test]
fn a_script_does_all_of_its_work_where_it_was_put() {
    playground(
        2,
        &format!(
            r#"{WORK}
        sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/here 2>&1; [ $? = 7 ] || fail "natively"
        mosrun -L -2 sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/there 2>&1; [ $? = 7 ] || fail "its status: $(cat $MOSIX_ROOT/there)"
        diff $MOSIX_ROOT/here $MOSIX_ROOT/there || fail "it does something else there"
        # A program that is younger than it says.
        cp $(command -v sleep) $MOSIX_ROOT/rest; touch -d 2001-01-01 $MOSIX_ROOT/rest
        mosrun -L -2 sh -c '$MOSIX_ROOT/rest 30 & (while :; do :; done) & echo $! $$; wait' >$MOSIX_ROOT/pids & root=$!
        until_ok sh -c 'mosps | grep " 2 *here .*rest 30" | grep -v "sh -c"'
        until_ok test -s $MOSIX_ROOT/pids; read p parent <$MOSIX_ROOT/pids
        [ $parent = $root ] || fail "$parent is not $root"
        for one in $p $root; do until_ok at_node $one 2; done
        mosps --ron | grep -q "returns: Some" && fail "something has come home"
        # Each member moves by itself.
        move $p home; at_node $p here || fail "it is not at home"
        at_node $root 2 || fail "it has followed its child"
        move $p 2; kill $p
        until_ok sh -c "! kill -0 $p"
        kill $root $(pgrep -P $root)
        "#
        ),
    );
}

/// Home stops one of them, and its parent, of the same host, has it go on.
#[test]
fn a_stopped_member_stops_no_other() {
    playground(
        2,
        r#"
        mosrun -L -2 sh -c 'sh -c "while :; do echo x; done" >/dev/null & p=$!
            for i in 1 2 3 4 5; do kill -STOP $p; (:); (exit 3); echo "alive $i $?"; kill -CONT $p; done
            kill $p; wait $p; echo "end $?"' >$MOSIX_ROOT/said || fail "$?"
        tail -n 1 $MOSIX_ROOT/said | grep -q "end 143" || fail "$(cat $MOSIX_ROOT/said)"
        [ $(grep -c "alive . 3" $MOSIX_ROOT/said) = 5 ] || fail "$(cat $MOSIX_ROOT/said)"
        "#,
    );
}

/// Who serves them all is killed: those that were there end as if their node was lost, and nothing is left of them.
#[test]
fn a_killed_host_takes_its_family_and_no_other() {
    playground(
        2,
        r#"
        mosrun -L -2 sh -c '(while :; do :; done) & (while :; do :; done) & echo $!; wait; echo not >&2' >$MOSIX_ROOT/pid 2>$MOSIX_ROOT/said & root=$!
        spin; move $pid 2
        until_ok test -s $MOSIX_ROOT/pid
        read p <$MOSIX_ROOT/pid; until_ok at_node $p 2
        members=$(pgrep -P $root)
        listed() { guest=$(mos at 2 mosps -V | awk -v p=$root '$4 == p { print $1 }' | grep .); }; until_ok listed
        kill -9 $(awk '/^TracerPid/ && $2 { print $2 }' /proc/$guest/status) || fail "no host"
        wait $root; [ $? = 137 ] || fail "its status"
        for one in $members; do until_ok sh -c "! kill -0 $one"; done
        grep -q "Lost communication" $MOSIX_ROOT/said || fail "nobody is told: $(cat $MOSIX_ROOT/said)"
        at_node $pid 2 || fail "another one has ended"
        "#,
    );
}

#[test]
fn a_child_is_whole_or_never_was() {
    for point in FAMILY_POINTS {
        let expected = if point.starts_with("fork") {
            "11 -1"
        } else {
            "child 1"
        };
        faulty(
            point,
            &format!(
                r#"
        said=$(mosrun -L -2 perl -e '$p = fork; exec "/bin/echo", "-n", "child" if $p eq "0"; print $p ? " " . (wait == $p) : ($! + 0) . " " . wait')
        [ "$said" = "{expected}" ] || fail "$MOS_FAULT: $said"
        "#
            ),
        );
    }
}

/// The warden has not heard of its parents yet.
#[test]
fn a_young_grandchild_knows_where_it_is() {
    playground(
        2,
        r#"
        said=$(mosrun -L -2 perl -e 'for (1 .. 3) { fork or next; wait; exit } $where = "/proc/self/whereami"; print syscall 2, $where, 0')
        [ "$said" = 2 ] || fail "$said"
        "#,
    );
}

#[test]
fn limits_that_a_script_sets_hold_where_it_is() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; cat >limited.sh <<'END'
takes() { perl -e '$where = "/proc/self/whereami"; print syscall(9, 0, $ARGV[0] << 20, 3, 34, -1, 0) == -1 ? "no" : "yes", syscall(2, $where, 0), " "' $1; }
(ulimit -S -v 200000; takes 150; takes 200; ulimit -S -s 100000; takes 150; takes 200; ulimit -S -v unlimited; takes 200)
(ulimit -d 100000; ulimit -l 64; takes 80; takes 100)
(ulimit -S -t 1; exec perl -e '$SIG{XCPU} = sub { $where = "/proc/self/whereami"; print "late", syscall 2, $where, 0; exit }; 1 while 1')
END
        said=$(mosrun -L -2 sh limited.sh)
        [ "$said" = "yes2 no2 yes2 no2 yes2 yes2 no2 late2" ] || fail "$said"
        "#,
    );
}

#[test]
fn a_job_stays_at_home_that_is_ordered_there_or_refused() {
    for (first, then) in [
        ("move $holder home", ":"),
        (
            "mos at 2 mosctl block; ask ./tell 0",
            "mos at 2 mosctl noblock",
        ),
    ] {
        let script = format!("{HOLDER}{first}; {then}; ask ./tell 0; exec 3>&-; wait $holder");
        playground(2, &script);
    }
}

#[test]
fn a_program_ignores_what_its_process_did_last() {
    playground(
        2,
        r#"
        tells='exec perl -e "print \$SIG{\$_} // 0, q( ) for PIPE, QUIT; exec qw(grep SigIgn /proc/self/status)"'
        script="trap '' PIPE; ($tells); (trap - PIPE; $tells); trap '' QUIT; $tells"
        here=$(sh -c "$script"); there=$(mosrun -L -2 sh -c "$script")
        [ $(sort -u <<<"$here" | wc -l) = 3 ] && [ "$here" = "$there" ] || fail "$there, not $here"
        "#,
    );
}

/// Else a pool of workers would take its memory at home as many times over as it has workers.
#[test]
fn a_child_that_is_read_keeps_its_memory_in_common_with_its_parent() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        mosrun perl -e '$data = "x"; $data x= 40 << 20; fork; select undef, undef, undef, 0.05 until -e "stop"; wait' & p=$!
        until_ok pgrep -P $p perl; child=$(pgrep -P $p perl); until_ok known $child
        mosmigrate --wait $child checkpoint >/dev/null || fail "it is not saved"
        shared=$(awk '/^Shared_Dirty/ { print $2 }' /proc/$p/smaps_rollup)
        touch stop; wait $p
        [ $shared -gt 30000 ] || fail "they have $shared kB in common"
        "#,
    );
}

#[test]
fn the_time_of_a_child_is_counted_whenever_it_ends() {
    let script = concat!(
        "cd $MOSIX_ROOT; gcc -O1 -o ends ",
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/families/ends.c && mosrun -L -2 ./ends || fail its children"
    );
    playground(2, script);
}

#[test]
fn nobody_can_tell_that_home_lags() {
    let script = concat!(
        "cd $MOSIX_ROOT; gcc -O1 -pthread -o lags ",
        env!("CARGO_MANIFEST_DIR"),
        r#"/tests/data/guests/lags.c && ./lags 0 >here || fail natively
        mosrun -L -2 ./lags >there && cmp here there || fail "away"
        # Each request wakes the deputy.
        woken=$(mosrun -L -2 perl -e 'use POSIX; sub woken { open S, "/proc/self/status"; (map /^voluntary.*?(\d+)/, <S>)[0] }
            open F, "$ENV{MOSIX_ROOT}/lags"; $before = woken;
            for (1 .. 1000) { sysseek F, $_, 0; POSIX::getuid; $action = pack "Q4", $_ % 2; syscall(13, SIGUSR1, $action, 0, 8) and die }
            print woken() - $before')
        [ $woken -lt 1000 ] || fail "home is asked $woken times""#
    );
    playground(2, script);
}

#[test]
fn what_a_child_has_mapped_as_one_is_one_when_it_is_home() {
    let script = concat!(
        "cd $MOSIX_ROOT; gcc -O1 -o joined ",
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/families/joined.c && mosrun ./joined || fail its child"
    );
    playground(2, script);
}

/// Its host does not know that it has sent the descriptor, and no other process has that yet.
#[test]
fn nothing_is_read_ahead_of_a_file_that_is_on_its_way_to_another_process() {
    let script = r#"
        cd $MOSIX_ROOT; seq 200000 >numbers
        cat >sends.py <<'END'
import os, socket, sys, time
def until(name):
    while not os.path.exists(name): time.sleep(0.01)
own, other = socket.socketpair()
if os.fork() == 0:
    until("end"); os._exit(0)
other.close(); fd = os.open("numbers", os.O_RDONLY)
socket.send_fds(own, [b"x"], [fd]); open("sent", "w").close(); until("moved")
calls = lambda: int(open("/proc/self/io").read().split("syscr:")[1].split()[0])
before = calls()
for _ in range(1000): os.read(fd, 100)
print(calls() - before); open("end", "w").close(); os.wait()
END
        mosrun -h $(python) sends.py >reads & p=$!
        until_ok test -e sent; move $p 2; touch moved; wait $p || fail "its status"
        [ $(cat reads) -ge 1000 ] || fail "home has made $(cat reads) reads"
        "#;
    playground(2, script);
}

/// The two jobs share a session and a process group.
#[test]
fn background_programs_migrate_after_their_shell_has_exited() {
    playground(2, include_str!("../data/orphans.sh"));
}
