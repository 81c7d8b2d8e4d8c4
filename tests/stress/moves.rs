//! Races between migration and the syscalls of a program.

use crate::support::guests::Guest;
use crate::support::process::alone;
use crate::support::scripts::{balanced, playground};

/// Some are made away, and end while their parent has come home and is about to leave again.
#[test]
fn a_parent_that_is_moved_about_is_told_what_each_child_has_used() {
    balanced(
        &["-n", "3", "--shake", "20"],
        r#"
        cd $MOSIX_ROOT
        cat >children.c <<'END'
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
int main() {
    for (int n = 0; n < 50; n++) {
        if (!fork()) {
            while (clock() < CLOCKS_PER_SEC / 100)
                for (volatile int i = 0; i < 100000; i++);
            _exit(0);
        }
        struct rusage used;
        if (wait3(0, 0, &used) < 0 || used.ru_utime.tv_usec + used.ru_stime.tv_usec < 9000) return 1;
    }
}
END
        gcc -o children children.c || fail gcc
        for n in 1 2 3 4; do mosrun ./children & parents="$parents $!"; done
        for p in $parents; do wait $p || fail "time is missing"; done
        "#,
    );
}

/// The kernel ends a copy to a file early when its thread is stopped.
#[test]
fn a_copy_to_a_file_is_not_cut_short_by_a_move() {
    playground(
        3,
        r#"
        cd $MOSIX_ROOT
        cat >copy.py <<'END'
import os, sys
size = 64 << 20
source, copy = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("source", "copy"))
os.truncate(source, size)
for round in range(40):
    os.lseek(source, 0, os.SEEK_SET), os.lseek(copy, 0, os.SEEK_SET)
    ways = os.sendfile(copy, source, 0, size), os.copy_file_range(source, copy, size, None, 0)
    if ways != (size, size): sys.exit("round %d: %s" % (round, ways))
END
        mosrun /usr/bin/python3 copy.py & p=$!
        while kill -0 $p; do
            for to in 2 3 home; do mosmigrate --wait $p $to >/dev/null; done
        done 2>/dev/null
        wait $p || fail "a copy is not whole"
        "#,
    );
}

/// Its kernel does not tell when the wait began, but it is over when it was to be, not that much time after the move: before another one that
/// began later and lasts longer.
#[test]
fn a_wait_does_not_begin_anew_when_its_process_leaves_home() {
    let script = r#"
        cat >$MOSIX_ROOT/wait.py <<'END'
import os, subprocess, sys, time
program = "import select; print(flush=True); select.epoll().poll(2)"
child = subprocess.Popen(["mosrun", "/usr/bin/python3", "-c", program], stdout=subprocess.PIPE)
child.stdout.readline()
other = subprocess.Popen(["sleep", "3"])
time.sleep(1.5)
subprocess.run(["mosmigrate", "--wait", str(child.pid), "2"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
first, status = os.wait()
other.kill()
sys.exit(first != child.pid or status != 0)
END
        /usr/bin/python3 $MOSIX_ROOT/wait.py || fail wait
        "#;
    alone(|| playground(2, script));
}

/// A shell looks whether the job that it has killed is over before it waits for it. At home it never is so soon; here the program has to wait for
/// the processor that the job ends on. It is given 20 ms for that, which a busy machine may exceed once or twice.
#[test]
fn who_kills_a_child_goes_on_before_it_has_ended() {
    balanced(
        &["-n", "2", "--cpus", "0", "--no-balance"],
        r#"
        cat >$MOSIX_ROOT/kills.py <<'END'
import os, signal
ended = []
signal.signal(signal.SIGCHLD, lambda *_: ended.append(1))
def child():
    pid = os.fork()
    if pid == 0:
        signal.pause()
    return pid
children = [child() for _ in range(100)]
print("ready", flush=True)
input()
early = 0
for pid in children:
    ended.clear()
    os.kill(pid, signal.SIGTERM)
    early += len(ended)
    assert os.waitpid(pid, 0) == (pid, signal.SIGTERM) and ended
print(early, "too early", flush=True)
END
        coproc mosrun python3 $MOSIX_ROOT/kills.py; p=$COPROC_PID
        read -u ${COPROC[0]} line && [ "$line" = ready ] || fail "it did not begin"
        move $p 2
        echo >&${COPROC[1]}
        read -u ${COPROC[0]} early rest && [ "$early" -le 3 ] || fail "$early $rest"
        "#,
    );
}

/// Whoever moves a process that ends just then is told so, and no more of what its kernel says of it.
#[test]
fn an_order_for_a_process_that_ends_says_that_it_has_ended() {
    playground(
        2,
        r#"
        for i in $(seq 20); do
            mosrun perl -e '$x = "a" x 30000000; select undef, undef, undef, 0.01 * ($$ % 4)' & p=$!
            while said=$(mosmigrate --wait $p $((i % 2 + 1)) 2>&1); do :; done
            case $said in "mosmigrate: $p has exited"|"mosmigrate: process $p does not exist") ;; *) fail "$said";; esac
            wait $p || fail "$p ended with $?"
        done
        "#,
    );
}

/// A handler's frame has all register state of the node where it began, which may be more than where it ends.
#[test]
fn handlers_return_on_nodes_with_fewer_registers() {
    let frames = Guest::new("frames", "pie");
    playground(
        2,
        &format!(
            r#"
        mos at 2 sh -c 'echo avx10 $(grep -m1 ^flags /proc/cpuinfo | grep -o "avx512[^ ]*") >$MOSIX_ROOT/etc/mosix/hidefeatures'
        mos at 2 mossetpe || fail mossetpe
        mosrun --portable {} $MOSIX_ROOT/enough & p=$!
        until_ok known $p
        for round in $(seq 30); do move $p 2; move $p home; done
        touch $MOSIX_ROOT/enough; wait $p || fail "status $?"
        "#,
            frames.program().display()
        ),
    );
}

#[test]
fn an_order_during_a_move_is_obeyed_after_it() {
    playground(
        3,
        r#"
        mosrun sleep 100 & still=$!
        mosrun sh -c 'while :; do (:); done' & forks=$!
        for round in 1 2 3 4 5; do
            for p in $still $forks; do
                mosmigrate $p 2 || fail "$p: to 2"
                mosps | grep "traced by" && fail "a mover is a reason to stay"
                mosmigrate --wait $p 3 >/dev/null || fail "$p: to 3"
                mosmigrate $p 2 || fail "$p: back to 2"
                mosmigrate --wait $p home >/dev/null || fail "$p: home"
            done
            at_node $still here || fail "it is not at home"
        done
        kill $still $forks
        "#,
    );
}
