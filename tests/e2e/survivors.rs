//! Processes that survive the node that they are at (`mosrun --survive`).

mod onward;
mod rollback;

use crate::support::scripts::{faulty, playground};
use crate::support::{require, source};

/// `node_dies` ends all hosts: they have the processes that are away.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
python=$(python)
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
hosts() { pgrep -d "$1" -f '^mos-host' -P $(pgrep -d, -P $PPID); }
stopped_host() { pgrep -r T -f '^mos-host' -P $(pgrep -d, -P $PPID); }
node_dies() { kill -9 $(hosts ' '); }
at_home() { at_node $1 here; }
is_protected() { at_node $1 2 && ! mosps -w | grep unprotected; }
has_lines() { [ $(wc -l <log) -ge $1 ]; }
run_to() { truncate -s $1 limit; until_ok has_lines $1; }
migrations() { mosps -n | awk -v p=$1 '$1 == p { print $6 }'; }
"#;

fn script(text: &str) {
    with_nodes(2, text);
}

/// With three nodes. Whether the budget allows other points depends on the machine's speed and load.
fn with_only_required_points(text: &str) {
    with_fault("recovery.omissible", text);
}

fn with_fault(fault: &str, text: &str) {
    let script = format!("data={:?}{PRELUDE}{text}", source("recovery"));
    faulty(fault, &script);
}

fn with_nodes(nodes: u32, text: &str) {
    playground(
        nodes,
        &format!("data={:?}{PRELUDE}{text}", source("recovery")),
    );
}

/// What it has read and opened since it left is as it was then.
#[test]
fn a_process_goes_on_at_home_as_it_was_when_it_left() {
    script(
        r#"
        cat >work.py <<'END'
import hashlib, os, sys, threading
data, found, turns = open("data", "rb", 0), hashlib.sha256(), [0] * int(sys.argv[1])
def count(n):
    while not os.path.exists("go"): turns[n] += 1
threads = [threading.Thread(target=count, args=(n,)) for n in range(len(turns))]
for thread in threads: thread.start()
print("begins", flush=True)
while not os.path.exists("away"): pass
while part := data.read(1000):
    found.update(part)
    if data.tell() % 10000 == 0:
        with open("work.py", "rb") as other: found.update(other.read())
        found.update(repr(sorted(os.listdir("/usr"))).encode())
    while data.tell() == 200000 and not os.path.exists("go"): pass
for thread in threads: thread.join()
print(found.hexdigest(), data.tell(), len(turns))
END
        head -c 300000 /dev/urandom >data
        half() { grep -q '^pos:[^0-9]*200000$' /proc/$1/fdinfo/3; }
        for threads in 0 3; do
            touch away go; $python work.py $threads >native; rm -f away go out
            mosrun --survive $python work.py $threads >out & p=$!
            until_ok grep -q begins out; move $p 2; touch away; until_ok half $p
            node_dies; until_ok at_home $p; until_ok half $p; touch go
            wait $p || fail "status $? with $threads threads"
            cmp native out || fail "$(cat native out)"
        done
        "#,
    );
}

#[test]
fn a_dead_host_leaves_none_of_its_fds_in_the_process() {
    let text = r#"
        cat >fds.py <<'END'
import os, sys, threading, time
def wait_for(name):
    while not os.path.exists(name): time.sleep(0.02)
before = os.listdir("/proc/self/fd")
os.mkdir("ready"); wait_for("away")
if sys.argv[1] == "thread":
    thread = threading.Thread(); thread.start(); thread.join()
else:
    os.waitpid(os.fork() or os._exit(0), 0)
wait_for("stop")
assert os.listdir("/proc/self/fd") == before, os.listdir("/proc/self/fd")
END
        mosrun --survive -L $python fds.py $kind 2>errors & p=$!
        until_ok test -e ready; mosmigrate --wait $p 2; touch away; until_ok at_home $p
        touch stop; wait $p || fail "status $?: $(cat errors)"
        "#;
    for (point, kind) in [
        ("journal", "fork"),
        ("channel", "fork"),
        ("channel", "thread"),
    ] {
        let fault = format!("recovery.{point}:die");
        faulty(&fault, &format!("kind={kind}{PRELUDE}{text}"));
    }
    // The first channel and the journal leave no free fd from 960 on.
    let crowded = format!("ulimit -n 962; kind=thread{PRELUDE}{text}");
    faulty("recovery.channel:die", &crowded);
}

#[test]
fn effects_of_threads_happen_once() {
    with_nodes(
        3,
        r#"
        gcc -pthread -o threads $data/effects.c || fail gcc
        exceeds() { [ $(stat -c %s effects) -gt $1 ]; }
        works_on() { until_ok at_node $p $1; until_ok exceeds $(($(stat -c %s effects) + 16)); at_node $p $1 || fail "it has left $1"; }
        for case in "-l 3" "-L here"; do
            set -- $case; rm -f effects stop
            mosrun --survive $1 ./threads >out 2>&1 & p=$!
            until_ok test -s effects
            for round in 1 2; do move $p 2; works_on 2; node_dies; works_on $2; done
            touch stop; wait $p; [ "$(cat out)" = ok ] || fail "$(cat out)"
        done
        "#,
    );
}

#[test]
fn the_last_steps_before_a_loss_have_their_native_results() {
    with_nodes(
        3,
        r#"
        gcc -o steps $data/last_steps.c || fail gcc
        for case in record_lock memory_limit short_sendfile short_peek interrupted_wait discarded_signal \
            discarded_by_default discarded_sigcont missing_queue failed_spawn; do
            touch stop; ./steps $case <steps >native; rm stop
            mosrun --survive -l -2 ./steps $case <steps >out 2>&1 & p=$!
            until_ok grep '^pos:.1$' /proc/$p/fdinfo/0
            node_dies; until_ok at_node $p 3; touch stop
            until_ok test -s out; wait $p; cmp native out || fail "$case: $(cat native out)"
        done
        "#,
    );
}

/// The deputy's saved reply is the `EINVAL` of a repeated syscall, which only the lost host had corrected.
#[test]
fn a_recovery_reports_that_a_queue_was_removed_during_a_wait() {
    let text = r#"
        cat >wait.pl <<'END'
$| = 1;
print $id = msgget 0, 0600;
msgrcv $id, $_, 9, 0, 0;
$result = $!{EIDRM} ? "removed" : $!;
sysseek STDIN, 1, 0;
select undef, undef, undef, .02 until -e "stop";
print STDERR $result;
END
        mosrun --survive -L perl wait.pl <wait.pl >id 2>result & p=$!
        until_ok grep '^70 ' /proc/$p/syscall; move $p 2; until_ok stopped_host
        ipcrm -q $(cat id); kill -CONT $(stopped_host)
        until_ok grep '^pos:.1$' /proc/$p/fdinfo/0
        node_dies; until_ok at_home $p; touch stop; wait $p
        [ "$(cat result)" = removed ] || fail "$(cat result)"
        "#;
    with_fault("target.running:stop", text);
}

#[test]
fn a_wait_keeps_its_signal_mask_through_a_recovery() {
    with_only_required_points(
        r#"
        gcc -o wait $data/masked_wait.c || fail gcc
        waits() { grep -E '^(130|270|271|281) ' /proc/$p/syscall; }
        for call in sigsuspend ppoll pselect epoll_pwait; do
            rm -f out; mosrun --survive -l -2 ./wait $call >out & p=$!
            until_ok test -s out; until_ok waits; kill -USR1 $p
            node_dies; until_ok at_node $p 3; until_ok waits; kill -USR2 $p; wait $p
            [ "$(echo $(cat out))" = "ready -1 21" ] || fail "$call: $(cat out)"
        done
        "#,
    );
}

/// A recovery delivers all signals since the last point at once, so that point must follow the wait.
#[test]
fn a_wait_that_a_signal_has_ended_during_a_migration_is_not_repeated() {
    let text = r#"
        cat >wait.pl <<'END'
use POSIX;
sigaction $_, POSIX::SigAction->new(sub { $caught .= "$_[0] " }) for SIGUSR1, SIGUSR2;
sigsuspend(POSIX::SigSet->new(SIGUSR1));
1 until -e "stop";
print $caught;
END
        has_caught_all() { grep '^ShdPnd:.0*$' /proc/$p/status; }
        mosrun --survive -l perl wait.pl >out & p=$!
        until_ok grep '^130 ' /proc/$p/syscall; move $p 2; until_ok stopped_host
        kill -USR1 $p; kill -USR2 $p; kill -CONT $(stopped_host)
        until_ok has_caught_all; node_dies; until_ok at_node $p 3
        touch stop; until_ok test -s out; wait $p
        [ "$(cat out)" = "USR2 USR1 " ] || fail "$(cat out)"
        "#;
    with_fault("node-2/target.running:stop,recovery.omissible", text);
}

const FORKS: &str = r#"
gcc -pthread -o forks $data/forks.c || fail gcc
start() { rm -rf effects exec interfere* stop; mosrun "$@" >out 2>errors & p=$!; }
has_forked() { child=$(pgrep -P $p) && [ /proc/$child/fd/1 -ef effects ]; }
interfere() { touch interfere; }
ends_well() {
    touch exec stop interfere; wait $p || fail "status $?: $(cat errors)"
    [ "$(cat out errors)" = "$(cat effects) 0" ] || fail "$(cat out errors effects)"
}
"#;

#[test]
fn a_vfork_is_repeated_unless_its_child_has_called_exec() {
    let text = r#"
        kill_child() { kill -9 $(pgrep -n -P $(hosts ,)); }
        for step in : interfere; do for victim in node_dies kill_child; do
            start --survive -2 ./forks; until_ok has_forked; until_ok at_node $child 2; $step
            $victim; until_ok test ! -e /proc/$child; ends_well
        done; done
        for step in : interfere; do
            start --survive -2 ./forks; until_ok has_forked; $step; touch exec; until_ok test -s effects
            [ $(migrations $p) = 1 ] || fail "it has been at home"
            mosmigrate --wait $child home; node_dies; until_ok at_home $p; ends_well
            [ $(cat effects) = $child ] || fail "it has another child"
        done
        "#;
    script(&format!("{FORKS}{text}"));
}

#[test]
fn a_program_under_workers_is_protected_from_its_remote_start() {
    script(
        r#"
        : >limit; mosrun --workers -2 $python -S $data/logger.py a 1 & p=$!
        run_to 1; until_ok is_protected $p; node_dies; until_ok at_home $p; run_to 2; touch stop
        wait $p && seq 2 | cmp - log || fail "$(cat log)"
        "#,
    );
}

#[test]
fn a_host_may_die_or_fail_during_a_vfork() {
    for point in ["fork.home:die", "fork.here:die", "fork.here"] {
        let text =
            "start --survive -L -2 ./forks; until_ok at_home $p; until_ok has_forked; ends_well";
        let data = source("recovery");
        faulty(point, &format!("data={data:?}{PRELUDE}{FORKS}{text}"));
    }
}

#[test]
fn a_pool_under_workers_finishes_after_a_loss() {
    script(
        r#"
        cat >pool.py <<'END'
import multiprocessing, os, time
def task(n):
    while not os.path.exists("stop"): time.sleep(0.02)
    return os.getpid()
with multiprocessing.get_context("fork").Pool(1) as pool:
    worker = pool.apply(os.getpid)
    print(worker, flush=True)
    assert pool.map(task, range(3), 1) == [worker] * 3
END
        mosrun --workers -L -h --summary $python pool.py >pid 2>errors & p=$!
        until_ok test -s pid; worker=$(cat pid)
        until_ok grep -E '^(230|270|23) ' /proc/$worker/syscall
        move $worker 2; node_dies; until_ok at_home $worker; touch stop
        wait $p || fail "status $?: $(cat errors)"
        until_ok grep "was recovered" errors
        "#,
    );
}

#[test]
fn workers_protects_a_process_that_has_grown() {
    script(
        r#"
        : >limit; mosrun --workers -L -h $python -S $data/logger.py a 12 2>errors & p=$!
        until_ok test -e log; move $p 2; run_to 1; until_ok is_protected $p
        node_dies; until_ok at_home $p; touch stop; wait $p || fail "status $?: $(cat errors)"
        seq 1 | cmp - log || fail "$(cat log)"
        "#,
    );
}

#[test]
fn workers_gives_up_frequent_points_visibly() {
    script(
        r#"
        # On a busy machine, pauses can split the effects on files into bursts, which it survives.
        mosrun --workers -L -h --summary perl -e 'pipe R, W; mkdir "ready";
            until (-e "stop") { mkdir "effect"; rmdir "effect"; sysread R, $_, syswrite W, "x" if time > $^T + 3 }' 2>errors & p=$!
        is_shown() { mosps -w | grep "unprotected: .*too much time"; }
        until_ok test -e ready; move $p 2; until_ok is_shown; touch stop; wait $p || fail "status $?"
        until_ok grep "note: .*was unprotected: .*too much time" errors
        "#,
    );
}

#[test]
fn lines_that_signal_handlers_have_written_stay() {
    script(
        r#"
        mosrun --survive -2 perl -e 'open LOG, ">log"; $SIG{USR1} = sub { $memory = chr(++$n) x 3e7; syswrite LOG, "$n
" };
            mkdir "ready"; select undef, undef, undef, .02 until -e "stop"' & p=$!
        until_ok test -e ready
        for line in 1 2 3 4; do kill -USR1 $p; until_ok has_lines $line; done
        node_dies; until_ok at_home $p; touch stop; wait $p && seq 4 | cmp - log || fail "$(cat log)"
        "#,
    );
}

/// Its limit is lowered before the loss, so the lines that are missing afterwards were undone.
#[test]
fn a_log_is_truncated_if_its_lines_cannot_have_points() {
    with_only_required_points(
        r#"
        for case in "w --survive" "reopen --workers"; do
            set -- $case; mode=$1; rm -f log stop; : >limit
            mosrun $2 $python -S $data/logger.py $mode 48 2>errors & p=$!
            until_ok test -e log; move $p 2; run_to 12
            : >limit; node_dies; until_ok at_node $p 3
            ! has_lines 12 || fail "$mode: nothing was undone"
            run_to 12; touch stop; wait $p || fail "status $?: $(cat errors)"
            seq 12 | cmp - log && [ ! -s errors ] || fail "$mode: $(cat log errors)"
        done
        "#,
    );
}

#[test]
fn a_recovery_never_truncates_the_lines_of_another_process() {
    with_only_required_points(
        r#"
        : >limit; mosrun --survive $python -S $data/logger.py w 32 2>errors & p=$!
        until_ok test -e log; move $p 2; run_to 8
        echo 9 >>log; node_dies; wait $p
        [ $? = 137 ] && grep -q "another process has changed .*/log" errors || fail "$(cat errors)"
        seq 9 | cmp - log || fail "$(cat log)"
        "#,
    );
}

/// The cgroup is a mock, which only the job sees.
#[test]
fn a_process_that_does_not_fit_at_home_waits_for_a_node() {
    waits_for_a_node("a", 2);
}

#[test]
fn the_wait_for_a_node_is_reported_although_a_file_must_be_truncated() {
    waits_for_a_node("w", 12);
}

fn waits_for_a_node(mode: &str, lines: u32) {
    let text = r#"
        unshare -m true && grep -q '^0::' /proc/self/cgroup || skip "root and cgroup v2"
        mkdir cgroup; : >limit
        unshare -m sh -c 'mount --bind cgroup /sys/fs/cgroup && exec "$@"' - \
            mosrun --survive -2 $python -S $data/logger.py $mode 32 2>errors & p=$!
        run_to $lines
        echo $((100 << 20)) >cgroup/memory.current; echo $((120 << 20)) >cgroup/memory.max
        cpus=$(mos nproc); has_no_servers() { [ $(mos nproc) = $((cpus / 3)) ]; }
        for node in 2 3; do mos at $node mosctl block; done; until_ok has_no_servers
        node_dies; until_ok grep "waits for a node with [0-9]* MB" errors
        mosps -w | grep -q "waits for a node" || fail "$(mosps -w)"
        mos at 3 mosctl noblock; until_ok at_node $p 3; run_to $((lines + 1))
        [ $(awk '/^VmHWM/ { print $2 }' /proc/$p/status) -lt 32000 ] || fail "its memory has been at home"
        touch stop; wait $p && seq $((lines + 1)) | cmp - log || fail "$(cat log errors)"
        "#;
    with_nodes(3, &format!("mode={mode} lines={lines}{text}"));
}

#[test]
fn files_opened_since_the_last_point_are_closed_again() {
    script(
        r#"
        cat >opens.pl <<'END'
sub await { select undef, undef, undef, .02 until -e $_[0] }
mkdir "ready"; await "away";
@files = map { open my $file, "<", $0; sysread $file, my $text, $_; $file } 1 .. 30;
await "stop";
print fileno $_, " ", sysseek($_, 0, 1), "\n" for @files;
END
        touch away stop; perl opens.pl >native; rm -r ready away stop
        mosrun --survive perl opens.pl >out & p=$!
        until_ok test -e ready; move $p 2; touch away
        until_ok grep '^pos:.30$' /proc/$p/fdinfo/$(awk 'END { print $1 }' native)
        node_dies; until_ok at_home $p; touch stop; wait $p; cmp native out || fail "$(cat out)"
        "#,
    );
}

#[test]
fn a_process_that_is_lost_again_and_again_is_given_up() {
    script(
        r#"
        mkfifo in; exec 3<>in
        mosrun --survive perl -pe '$| = 1' <in >out 2>errors & p=$!
        echo 0 >&3; until_ok test -s out
        for line in $(seq 11); do until_ok at_home $p; move $p 2; echo $line >&3; until_ok grep -x $line out; node_dies; done
        wait $p; [ $? = 137 ] && grep -q "lost too often" errors || fail "$(cat errors)"
        seq 0 11 | cmp - out || fail "$(cat out)"
        "#,
    );
}

#[test]
fn a_full_disk_suspends_the_protection_visibly() {
    script(
        r#"
        unshare -m true || skip root
        mkdir small
        FREEZE_DIR=$PWD/small unshare -m sh -c 'mount -t tmpfs -o size=64m none small && fallocate -l 64m small/full && exec "$@"' - \
            mosrun --survive --summary -2 perl -e '$| = 1; until (-e "stop") { print ++$n, "\n"; select undef, undef, undef, .1 }' >>log 2>errors & p=$!
        is_shown() { mosps -w | grep "unprotected: .*disk is nearly full"; }
        until_ok is_shown; rm /proc/$p/cwd/small/full; until_ok is_protected $p
        [ $(migrations $p) = 1 ] || fail "it has been at home"
        node_dies; until_ok at_home $p; touch stop; wait $p || fail "status $?: $(cat errors)"
        until_ok grep "was unprotected" errors
        [ $(grep -c "would not survive" errors) = 1 ] || fail "$(cat errors)"
        seq $(wc -l <log) | cmp - log || fail "wrong output"
        "#,
    );
}

#[test]
fn the_loss_of_an_unprotected_process_says_why() {
    script(
        r#"
        mosrun --survive -2 perl -e 'syscall(2, $path = "/proc/mosix/mybox", 0100, 0) >= 0 or die; mkdir "ready"; sleep 600' 2>errors & p=$!
        until_ok test -e ready; node_dies; wait $p; [ $? = 137 ] || fail "it goes on: $(cat errors)"
        grep -A1 "Lost communication with" errors | grep -q "^It cannot resume at home: .*mailbox" || fail "$(cat errors)"
        "#,
    );
}

#[test]
fn workers_protects_a_parent_and_its_remotely_forked_child() {
    script(
        r#"
        mosrun --workers -h mosrun -L -2 perl -e '$| = 1; $child = fork; print "$child\n" if $child;
            select undef, undef, undef, .05 until -e "stop"; wait; print "end\n"' >>log 2>errors & p=$!
        until_ok test -s log; child=$(cat log)
        are_protected() { at_node $p 2 && at_node $child 2 && ! mosps -w | grep unprotected; }
        until_ok are_protected; node_dies; until_ok at_home $p; until_ok at_home $child; touch stop
        wait $p && [ "$(echo $(cat log errors))" = "$child end end" ] || fail "$(cat log errors)"
        "#,
    );
}

#[test]
fn a_host_may_die_while_the_deputy_has_a_userfaultfd() {
    if require::userfaultfd() {
        let text = r#"
        mosrun --survive -L perl -e 'mkdir "ready"; select undef, undef, undef, .02 until -e "stop"; @a = 1 .. 1e5' & p=$!
        until_ok test -e ready; move $p 2; until_ok at_home $p
        ! ls -l /proc/$p/fd | grep -F '[userfaultfd]' || fail "it has kept the fd"
        touch stop; wait $p || fail "status $?"
        "#;
        for fault in ["stash.opened:die", "stash.registered:die"] {
            faulty(fault, &format!("{PRELUDE}{text}"));
        }
    }
}

#[test]
fn a_new_mapping_may_replace_memory() {
    script(
        r#"
        cat >maps.c <<'END'
#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
enum { SIZE = 1 << 16 };
int main(int count, char **words) {
    char *own = mmap(0, 2 * SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    memset(own, 7, SIZE), munmap(own + SIZE, SIZE), close(creat("ready", 0600));
    while (access("away", F_OK)) usleep(1000);
    if (own[0] != 7 || !msync(own + SIZE, SIZE, MS_ASYNC)) return 3;
    mmap(own + (count > 1 ? 0 : SIZE), SIZE, PROT_READ, MAP_PRIVATE | MAP_FIXED, open("maps.c", O_RDONLY), 0);
    while (access("go", F_OK)) usleep(1000);
}
END
        gcc -o maps maps.c || fail gcc
        lose() {
            rm -f ready away go; mosrun --survive ./maps "$@" 2>errors & p=$!
            until_ok test -e ready; move $p 2; touch away; until_ok grep -q maps.c /proc/$p/maps
            node_dies; touch go; wait $p
        }
        lose || fail "status $?: $(cat errors)"
        lose over || fail "status $?: $(cat errors)"
        "#,
    );
}

/// The file size limit rules out a journal.
#[test]
fn one_that_others_have_seen_comes_home_and_leaves_again() {
    script(
        r#"
        ulimit -f 100000
        mosrun --survive -2 $python -c '
import os
print("seen", flush=True)
while not os.path.exists("go"): pass
print("ends")' >out 2>errors & p=$!
        until_ok grep -q seen out
        back() { [ $(migrations $1) -ge 3 ] && is_protected $1; }
        until_ok back $p; node_dies; until_ok at_home $p; touch go
        wait $p || fail "status $?: $(cat errors)"
        [ "$(tr '\n' ' ' <out)" = "seen ends " ] || fail "$(cat out)"
        "#,
    );
}
