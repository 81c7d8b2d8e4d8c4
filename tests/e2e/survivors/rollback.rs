//! Processes that resume as they were at departure, because they have no recovery point.

use super::{PRELUDE, faulty, require, with_fault};

/// Without a journal, the stub alone rolls it back. A registered userfaultfd that stayed open in the
/// process would block its next page fault.
#[test]
fn a_rollback_during_stashing_leaves_the_process_running_and_migratable() {
    if require::userfaultfd() {
        let text = r#"
        ulimit -f 100000
        mosrun --survive -L perl -e '$SIG{TERM} = sub { @a = 1 .. 1e5; mkdir "done"; sleep 1 while 1 };
            mkdir "ready"; select undef, undef, undef, .02 while 1' 2>errors & p=$!
        until_ok test -e ready; move $p 2; until_ok at_home $p
        ! ls -l /proc/$p/fd | grep -F '[userfaultfd]' || fail "it has kept the fd"
        kill $p; until_ok test -e done
        move $p 3; kill -9 $p
        "#;
        faulty("stash.registered:die", &format!("{PRELUDE}{text}"));
    }
}

/// The kernel would answer a repeated wait with `EINVAL`.
#[test]
fn a_rollback_resumes_a_wait_for_a_semaphore_or_message() {
    let text = r#"
        cat >wait.pl <<'END'
$| = 1;
print $id = $ARGV[0] eq "s" ? semget 0, 1, 0600 : msgget 0, 0600;
$ok = $ARGV[0] eq "s" ? semop $id, pack "s3", 0, -1, 0 : msgrcv $id, $_, 9, 0, 0;
print STDERR $ok ? "ok" : $!{EIDRM} ? "removed" : $!;
END
        waits() { grep -E '^(65|70|220) ' /proc/$p/syscall; }
        leave() { until_ok waits; move $p 2; until_ok stopped_host; }
        roll_back() { kill -9 $(stopped_host); }
        post() { perl -e '$ARGV[0] eq "s" ? semop $ARGV[1], pack "s3", 0, 1, 0 : msgsnd $ARGV[1], pack("q", 1), 0' $kind $(cat id); }
        for kind in s q; do
            for expected in removed ok; do
                mosrun --survive -L perl wait.pl $kind >id 2>result & p=$!
                leave; roll_back; until_ok at_home $p; leave
                if [ $expected = ok ]; then post; else ipcrm -$kind $(cat id); fi
                roll_back; wait $p
                [ $expected != ok ] || ipcrm -$kind $(cat id)
                [ "$(cat result)" = $expected ] || fail "$kind: $(cat result) instead of $expected"
            done
        done
        "#;
    with_fault("recovery.journal:stop", text);
}

/// A mapping that stayed in the range of the stubs would keep it at home for good.
#[test]
fn a_process_migrates_again_after_its_host_died_with_an_unregistered_undo_list() {
    let text = r#"
        touch first
        mosrun --survive -L perl -e 'mkdir "ready"; select undef, undef, undef, .02 while -e "first";
            open F, "/bin/sh"; mkdir "opened"; sleep 1 while 1' & p=$!
        until_ok test -e ready; move $p 2; rm first; until_ok test -e opened; until_ok at_home $p
        move $p 3; kill $p
        "#;
    // The file size limit rules out a journal.
    for limit in ["", "ulimit -f 100000"] {
        faulty("rollback.list:die", &format!("{PRELUDE}{limit}{text}"));
    }
}

/// `steps` defines `hold`, which keeps the waiting process `$p` in its stub, and `release`, which rolls it back.
/// The signals arrive in between, or the one that ends the wait arrives afterwards. `SIGWINCH` has no effect.
fn waits_resume_before_handlers(fault: &str, steps: &str) {
    let text = r#"
        gcc -o wait $data/masked_wait.c || fail gcc
        waits() { grep -E '^(34|61|65|130|219|220|230|270|271|281) ' /proc/$p/syscall; }
        has_ended() { [ $(wc -l <out) = 2 ]; }
        is_zombie() { grep '^State:.Z' /proc/$1/status; }
        end_wait() {
            [ $call = child ] || { kill -USR2 $p; return; }
            child=$(pgrep -P $p); kill $child
            [ $when = after ] || until_ok is_zombie $child
        }
        for call in pause sleep child semop sigsuspend ppoll pselect epoll_pwait timed_pwait; do for when in ${moments:-before after}; do
            rm -f out; mosrun --survive -L ./wait $call >out & p=$!
            until_ok test -s out; until_ok waits; hold; kill -WINCH $p
            case $call in pause | sleep | child | semop) order=2 ;; *) order=21; kill -USR1 $p ;; esac
            [ $when = after ] || end_wait
            release
            [ $when = before ] || { until_ok at_home $p; until_ok waits; end_wait; }
            until_ok has_ended; wait $p
            [ "$(echo $(cat out))" = "ready -1 $order" ] || fail "$call, $when: $(cat out)"
        done; done
        "#;
    with_fault(fault, &format!("{steps}{text}"));
}

#[test]
fn a_rollback_resumes_a_wait_before_it_delivers_signals() {
    let steps = r#"
        hold() { move $p 2; until_ok stopped_host; }
        release() { kill -9 $(stopped_host); }
        "#;
    waits_resume_before_handlers("recovery.journal:stop", steps);
}

const HOLD_BY_MOVER: &str = r#"
    stopped_mover() { pgrep -r T -f "^mos-mover .*pid:$p,"; }
    hold() { mosmigrate --wait $p 2 >/dev/null 2>&1 & request=$!; until_ok stopped_mover; }
    end_mover() { kill -$1 $(stopped_mover); ! wait $request || fail "it has migrated"; }
    "#;

#[test]
fn a_failed_migration_resumes_a_wait_before_it_delivers_signals() {
    let steps = format!("{HOLD_BY_MOVER}release() {{ end_mover CONT; }}");
    waits_resume_before_handlers("mos-mover/source.meta:stop,source.built", &steps);
}

#[test]
fn a_killed_mover_leaves_a_wait_that_resumes_before_signals_are_delivered() {
    let steps = format!("{HOLD_BY_MOVER}release() {{ end_mover KILL; }}");
    waits_resume_before_handlers("mos-mover/source.meta:stop", &steps);
}

/// Without a pending signal, the stop itself ends some of the waits, as it does natively.
#[test]
fn a_process_stopped_by_a_checkpoint_resumes_its_wait_before_it_gets_signals() {
    let steps = r#"
        moments=before
        hold() { move $p chkstop; until_ok grep '^State:.T' /proc/$p/status; }
        release() { kill -CONT $p; }
        "#;
    waits_resume_before_handlers("", steps);
}

#[test]
fn a_migration_fails_without_waiting_for_a_stopped_process() {
    let steps = r#"
        moments=before
        release() { kill -STOP $p; until_ok grep '^State:.T' /proc/$p/status; end_mover CONT; kill -CONT $p; }
        "#;
    let fault = "mos-mover/source.meta:stop,source.pages";
    waits_resume_before_handlers(fault, &format!("{HOLD_BY_MOVER}{steps}"));
}
