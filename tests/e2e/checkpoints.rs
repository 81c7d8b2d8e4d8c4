//! Checkpoints: a program goes on from a file, in another process.

use mos::migrate::fault::SAVE_POINTS;

use crate::support::fixtures::checkpoints::{PRELUDE, script};
use crate::support::scripts::shaken;

#[test]
fn a_program_goes_on_from_where_it_was_saved() {
    script(
        r#"
        cat >work.py <<'END'
import os, sys, tempfile, threading, time
rows, unlinked, total = open("rows", "a+"), tempfile.TemporaryFile(), [0] * 3
unlinked.write(b"kept"); unlinked.flush()
def add(n):
    for i in range(3000): total[n] += i; time.sleep(0.0003)
threads = [threading.Thread(target=add, args=(n,)) for n in range(3)]
for thread in threads: thread.start()
for i in range(30): print(i, file=rows, flush=True); time.sleep(0.02)
for thread in threads: thread.join()
unlinked.seek(0); rows.seek(0)
print(total, unlinked.read(), len(rows.readlines()), os.getcwd() == sys.argv[1], os.umask(0))
END
        python=$(python); umask 027
        $python work.py $PWD >native; mv rows rows.native
        mosrun -C kept $python work.py $PWD >out & p=$!
        until_ok grep -q 5 rows; saved $p chkexit; wait $p
        [ "$(stat -c %a kept.1)" = 400 ] || fail "its mode"
        rm work.py; umask 022
        (cd /; mosrun -R $MOSIX_ROOT/kept.1) || fail "its status"
        cmp native out || fail "$(cat out)"
        cmp rows rows.native || fail "its file"
        "#,
    );
}

/// By the program interface: the call gives where it goes on what it gave when it was saved. C libraries cut the name's address.
#[test]
fn a_program_saves_itself() {
    script(
        r#"
        cat >own.c <<'END'
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
int main(int argc, char **argv) {
    char *name = strdup(argv[1]);
    setbuf(stdout, NULL);
    if (open("/proc/self/checkpointfile", 1 | O_CREAT, name) == -1) return 2;
    printf("next %d\n", open("/proc/self/checkpoint", 0));
    printf("saved %d\n", open("/proc/self/checkpoint", 1 | O_CREAT, 1));
    printf("saved %d\n", open("/proc/self/checkpoint", 2 | O_CREAT, 1));
    return 5;
}
END
        for how in -pie -no-pie; do
            gcc -w $how -o own own.c || fail gcc
            for where in "" -2; do
                mosrun $where ./own mine >out; [ $? = 5 ] || fail "$how $where: its status: $(cat out)"
                [ "$(tr '\n' ' ' <out)" = "next 1 saved 0 saved 2 " ] || fail "$how $where: $(cat out)"
                mosrun -R mine.2; [ $? = 5 ] || fail "$how $where: its status later"
                [ "$(tail -n 1 out)" = "saved 2" ] || fail "$how $where: later: $(cat out)"
                rm -f mine.*
            done
        done
        "#,
    );
}

#[test]
fn names_and_orders_are_those_of_the_manual() {
    script(
        r#"
        mosrun -Cname.7 -N2 sh -c 'while :; do :; done' & p=$!
        until_ok known $p
        for round in 1 2 3; do saved $p; done
        [ "$(ls name.*)" = "$(printf 'name.7\nname.8')" ] || fail "names: $(ls)"
        [ name.7 -nt name.8 ] || fail "the third has not taken the first one's place"
        saved $p chkstop; until_ok sh -c "grep -q 'State:.T' /proc/$p/status"
        kill -CONT $p; saved $p chkexit; wait $p; [ $? = 0 ] || fail "it has not ended"
        mosrun sh -c 'while :; do :; done' & p=$!
        until_ok known $p; saved $p; [ -e ckpt.$p.1 ] || fail "$(ls)"; end $p
        # They are numbered on, also where it goes on under another mosrun.
        mosrun -C own sh -c 'while :; do :; done' & p=$!
        until_ok known $p; saved $p; saved $p; end $p
        for next in 3 4; do
            mosrun sh -c "exec mosrun -R own.$((next - 1))" & p=$!
            # Before its exec, the child of this shell has this text in its command line.
            until_ok grep -qxz 'while :; do :; done' /proc/$p/cmdline; until_ok known $p
            saved $p; [ "$(ls own.* | wc -l)" = $next ] || fail "numbers: $(ls)"; end $p
        done
        # What cannot be kept is named, and no earlier one is lost.
        mosrun -C name -N1 bash -c 'mkdir gone; exec 7<gone; rmdir gone; : >removed; while :; do [ ! -e go ] || exec 7<&-; done' & p=$!
        until_ok known $p; until_ok test -e removed; cp name.7 name.1
        save $p && fail "a removed directory was kept"
        grep -q "could not reopen" said || fail "$(cat said)"
        mosps | grep -q "UNSAVED" && mosps | grep -q "could not reopen" || fail "it is not listed"
        cmp name.7 name.1 || fail "a good one was lost"
        [ -z "$(ls *.part* 2>/dev/null)" ] || fail "$(ls)"
        touch go; until_ok test ! -e /proc/$p/fd/7; saved $p
        mosps | grep "UNSAVED" && fail "it is still listed"
        end $p
        # Who cannot have any is told at once.
        warned() { mosrun "$@" true 2>&1 | grep -q "WARNING: no write-access in checkpoint directory!"; }
        warned -C none/name || fail "no warning"; warned -C name -A1 && fail "a warning without need"
        "#,
    );
}

/// Makes `one.1`, which exits with status 5 when it is restarted.
const SAVED_JOB: &str = r#"
    loop=': >ready; until [ -e go ]; do :; done; exit 5'
    save_job() { rm -f go; mosrun -L "$@" & p=$!; until_ok rm ready; saved $p chkexit; wait $p; touch go; }
    save_job -C one sh -c "$loop"
"#;

#[test]
fn a_remote_process_may_restart_a_checkpoint() {
    script(&format!(
        r#"{SAVED_JOB}
        # Within a job, only root can restore the pids of a tree.
        [ $(id -u) != 0 ] || save_job --tree -C tree sh -c 'sh -c "$0"; exit $?' "$loop"
        for file in *.1; do
            for command in "exec mosrun -R $file" "exec mosrun -2 -R $file" "mosrun -R $file; exit \$?"; do
                mosrun -2 sh -c "$command"; status=$?
                [ $status = 5 ] || fail "$command: status $status"
            done
        done
        "#
    ));
}

#[test]
fn a_restart_waits_for_a_checkpoint_of_its_mosrun() {
    script(&format!(
        r#"{SAVED_JOB}
        mkfifo begin
        MOS_FAULT=save.file:wait mosrun -C outer sh -c 'read line <begin; exec mosrun -R one.1' & p=$!
        until_ok known $p; save $p & saves=$!
        has_mover() {{ grep -qxz "MOSIX_ROOT=$MOSIX_ROOT" /dev/null $(pgrep -x mos-mover | sed 's|.*|/proc/&/environ|'); }}
        until_ok has_mover; echo >begin
        # 230 is clock_nanosleep(2).
        until_ok grep -q '^230 ' /proc/$p/syscall
        touch resume
        wait $p; status=$?; wait $saves
        [ $status = 5 ] || fail "status $status"
        "#
    ));
}

#[test]
fn a_restart_waits_for_a_migration_of_its_mosrun() {
    shaken(&format!(
        r#"{PRELUDE}{SAVED_JOB}
        for round in $(seq 10); do
            mosrun sh -c 'exec mosrun -R one.1'; status=$?
            [ $status = 5 ] || fail "round $round: status $status"
        done
        "#
    ));
}

#[test]
fn other_files_can_be_given() {
    script(
        r#"
        echo one >in
        mosrun -C c bash -c 'exec 5<in 6>>log; while [ ! -e go ]; do :; done; cat <&5; echo more >&6' >out & p=$!
        until_ok known $p; until_ok test -e /proc/$p/fd/6; saved $p; end $p
        mosrun -I c.1 >list || fail "-I"
        grep -q "5 read .*/in" list && grep -q "6 append .*/log" list || fail "$(cat list)"
        touch go; echo two >other
        mosrun -R c.1 -O5=other,1=out2 || fail "status"
        [ "$(cat out2 log | tr '\n' ' ')" = "two more " ] || fail "$(head out out2 log)"
        refuses() { why=$("$@" 2>&1) && fail "$*"; [ $? = 127 ] || fail "status of $*"; case $why in *"$word"*) ;; *) fail "$why";; esac; }
        word="was not open"; refuses mosrun -R c.1 -O9=x
        word="No such file"; refuses mosrun -R none.1
        word="not a checkpoint"; refuses mosrun -R in
        size=$(stat -c %s c.1)
        for at in 10 100 5000 $((size / 2)) $((size - 3)); do
            head -c $at c.1 >cut; word="damaged"; refuses mosrun -R cut
        done
        # A byte of memory, which is found when nothing is left of mosrun.
        cp c.1 changed; chmod u+w changed
        printf '\377\376\375' | dd of=changed bs=1 seek=$((size / 2)) conv=notrunc 2>/dev/null
        word="/changed is damaged (memory section); try an earlier one"; refuses mosrun -R changed; refuses mosrun -2 -R changed
        [ -z "$(mosps | grep -v PID)" ] || fail "$(mosps)"
        "#,
    );
}

/// Each descriptor has its own position and flags, and what one writes the others read.
#[test]
fn an_unlinked_file_is_one_again() {
    script(
        r#"
        cat >both.py <<'END'
import fcntl, os, time
write, read = os.open("file", os.O_WRONLY | os.O_APPEND | os.O_CREAT), os.open("file", os.O_RDONLY)
again = os.dup(read)
os.unlink("file")
os.write(write, b"one two")
first = os.read(read, 3)
open("ready", "w").close()
while not os.path.exists("go"): time.sleep(0.01)
os.write(write, b" three")
mode = lambda fd: fcntl.fcntl(fd, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
print(first, os.read(again, 5), os.read(read, 99), mode(write) == os.O_WRONLY | os.O_APPEND, mode(read) == os.O_RDONLY)
END
        mosrun -C c $(python) both.py >out & p=$!
        until_ok test -e ready; until_ok known $p; saved $p; end $p
        mosrun -I c.1 | grep -q "the same file as 3" || fail "$(mosrun -I c.1)"
        touch go; mosrun -R c.1 || fail "its status"
        [ "$(cat out)" = "b'one' b' two ' b'three' True True" ] || fail "$(cat out)"
        "#,
    );
}

/// It comes home only for that, wherever it was.
#[test]
fn who_was_away_goes_back_when_it_is_saved() {
    script(
        r#"
        for tree in "" --tree; do
            mosrun $tree -L -2 -C c sh -c 'while :; do :; done' & p=$!
            until_ok at_node $p 2
            for round in 1 2; do saved $p; until_ok at_node $p 2; done
            # A later order counts.
            saved $p; move $p home; saved $p
            mosmigrate --wait $p checkpoint; at_node $p here || fail "it left home"
            end $p
        done
        "#,
    );
}

/// It changes one page in a hundred of its memory all the time, and looks at all of it at its end.
const WRITES: &str = r#"
cat >writes.c <<'END'
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
enum { PAGES = 12000, WORDS = 512 };
int main() {
    static unsigned long memory[PAGES][WORDS], counts[PAGES], next = 1, sum;
    for (unsigned long page = 0; page < PAGES; page++)
        for (int at = 0; at < WORDS; at++) memory[page][at] = next = next * 6364136223846793005 + 1;
    for (unsigned long page = 0; page < PAGES; page++) memory[page][0] = memory[page][WORDS - 1] = 0;
    for (fclose(fopen("ready", "w")); access("stop", F_OK); usleep(100))
        for (int page = 0; page < PAGES; page += 100) memory[page][0] = ++counts[page], memory[page][WORDS - 1]++;
    for (unsigned long page = 0; page < PAGES; page++) {
        if (memory[page][0] != counts[page] || memory[page][WORDS - 1] != counts[page]) return 3;
        for (int at = 1; at < WORDS - 1; at++) sum = sum * 31 + memory[page][at];
    }
    printf("%lx\n", sum);
}
END
gcc -O2 -o writes writes.c || fail gcc
touch stop; ./writes >native || fail native
begin() { rm -f stop ready; mosrun "$@" ./writes >out & p=$!; until_ok test -e ready; until_ok known $p; }
end_well() { touch stop; wait $p || fail "its status"; cmp out native || fail "it is not as it was"; }
goes_on() { : >out; mosrun -R $1 || fail "$1: status $?"; cmp out native || fail "$1: its memory"; }
refuses() { why=$(mosrun -R $1 2>&1) && fail "$1 goes on"; [ $? = 127 ] || fail "$1: status $?"; case $why in *"$2"*) ;; *) fail "$why";; esac; }
size() { stat -c %s $1; }
"#;

#[test]
fn a_program_that_writes_is_saved_as_it_was_at_one_moment() {
    script(&format!(
        r#"{WRITES}
        begin -C c
        for round in 1 2 3 4 5; do saved $p; done
        saved $p chkstop; until_ok grep -q 'State:.T' /proc/$p/status; kill -CONT $p
        end_well
        for number in 1 2 3 4 5 6; do goes_on c.$number; done
        "#
    ));
}

/// SQLite has a recursive one nearly all the time. A thread without any can still be sent a signal.
#[test]
fn threads_have_their_locks_again() {
    script(
        r#"
        cat >locks.c <<'END'
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>
static pthread_mutex_t recursive = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP, checked = PTHREAD_ERRORCHECK_MUTEX_INITIALIZER_NP;
static pthread_rwlock_t shared = PTHREAD_RWLOCK_INITIALIZER;
static pthread_barrier_t all;
static void *checks(void *) {
    pthread_mutex_lock(&checked), pthread_barrier_wait(&all), pthread_barrier_wait(&all);
    return (void *)(long)pthread_mutex_unlock(&checked);
}
static void *writes(void *) {
    pthread_rwlock_wrlock(&shared), pthread_barrier_wait(&all), pthread_barrier_wait(&all), pthread_rwlock_unlock(&shared);
    return (void *)(long)pthread_rwlock_trywrlock(&shared);
}
static void *waits(void *) { return pthread_barrier_wait(&all), pthread_barrier_wait(&all), NULL; }
int main() {
    void *(*works[])(void *) = {checks, writes, waits}, *failed;
    pthread_t threads[3];
    pthread_barrier_init(&all, 0, 4), pthread_mutex_lock(&recursive);
    for (int at = 0; at < 3; at++) pthread_create(threads + at, 0, works[at], 0);
    pthread_barrier_wait(&all);
    for (fclose(fopen("ready", "w")); access("stop", F_OK);) usleep(10000);
    if (pthread_mutex_trylock(&recursive)) return 3;
    if (pthread_kill(threads[2], SIGCONT)) return 4;
    pthread_barrier_wait(&all);
    for (int at = 0; at < 3; at++)
        if (pthread_join(threads[at], &failed) || failed) return 5 + at;
}
END
        gcc -O2 -pthread -o locks locks.c || fail gcc
        mosrun -C c ./locks & p=$!; until_ok test -e ready; saved $p chkexit; wait $p
        mosrun -R c.1 & p=$!; until_ok known $p; saved $p chkexit; wait $p
        touch stop; for number in 1 2; do mosrun -R c.$number || fail "$number: status $?"; done
        "#,
    );
}

/// With more files than mosrun may have at first, and without its first thread. But not with rights that it has given up, or a view that would go stale.
#[test]
fn it_goes_on_as_it_stood_or_is_not_saved() {
    script(
        r#"
        cat >stands.py <<'END'
import ctypes, mmap, os, resource, sys, threading, time
def rest():
    open("ready", "w").close()
    while not os.path.exists("stop"): time.sleep(0.02)
    os._exit(sys.argv[1] == "many" and (resource.getrlimit(resource.RLIMIT_NOFILE)[0], os.pread(400, 6, 0)) != (500, b"import"))
if sys.argv[1] == "many":
    resource.setrlimit(resource.RLIMIT_NOFILE, (500, 600)); os.dup2(os.open("stands.py", os.O_RDONLY), 400)
    first = f"/proc/{os.getpid()}/stat"
    def later():
        while open(first).read().split()[2] != "Z": time.sleep(0.01)
        rest()
    threading.Thread(target=later).start(); ctypes.CDLL(None).syscall(60, 0)
if sys.argv[1] == "view": file = open("viewed", "w+b", 0); file.write(b"text"); view = mmap.mmap(os.open("viewed", os.O_RDONLY), 4, prot=mmap.PROT_READ)
if sys.argv[1] == "root": os.chroot(".")
rest()
END
        begin() { rm -f ready stop; mosrun -C c $(python) stands.py $1 & p=$!; until_ok test -e ready; }
        refuses() { begin $1; save $p && fail "$1 is saved"; grep -q "$2" said || fail "$(cat said)"; touch stop; wait $p || fail "$1: status $?"; }
        ulimit -Sn 200
        begin many; saved $p chkexit; wait $p; touch stop; mosrun -R c.1 || fail "status $?"
        refuses view "maps a file that it has open for writing"
        [ $(id -u) = 0 ] || skip root
refuses root "user or root directory"
        "#,
    );
}

/// A handler that ran in front of the call would leave it waiting for ever.
#[test]
fn a_signal_that_comes_meanwhile_ends_a_wait() {
    script(
        r#"
        cat >waits.py <<'END'
import os, signal, sys, time
signal.signal(signal.SIGUSR1, lambda *all: os._exit(7))
open("ready", "w").close()
time.sleep(1000) if sys.argv[1] == "sleeps" else signal.pause()
END
        stopped_mover() {
            for mover in $(pgrep -r T -x mos-mover); do grep -qxz "MOSIX_ROOT=$MOSIX_ROOT" /proc/$mover/environ && return; done
            false
        }
        ends() { until_ok sh -c "! kill -0 $p"; wait $p; [ $? = 7 ] || fail "$how, $1: its status"; }
        # Python waits by one of these calls: select, pause, clock_nanosleep, pselect6.
        for how in sleeps "pauses --tree"; do
            set -- $how; rm -f ready c.*; MOS_FAULT=save.image:stop mosrun $2 -C c $(python) waits.py $1 & p=$!
            until_ok test -e ready; until_ok grep -Eq "^(23|34|230|270) " /proc/$p/syscall; saved $p & saves=$!
            until_ok stopped_mover; kill -USR1 $p; kill -CONT $mover
            ends "saved"; wait $saves || fail "$how"
            mosrun -R c.1 & p=$!; ends "restarted"
        done
        "#,
    );
}

/// By a name of its own, or on the disk where the file system can do that.
#[test]
fn a_later_one_has_what_is_the_same_of_an_earlier_one() {
    script(&format!(
        r#"{WRITES}
        begin -C c
        for round in 1 2 3; do saved $p; done; end_well
        needed=$(ls c.3.earlier-*) || skip "a temporary directory without reflinks"
        for number in 2 3; do
            [ $(($(size c.$number) * 10)) -lt $(size c.1) ] || fail "$(ls -l c.*)"
            mosrun -I c.$number | grep -q "^Needs: *c.$number.earlier-" || fail "$(mosrun -I c.$number)"
            mosrun --ron -I c.$number | grep -q "earlier: Some(.c.$number.earlier-" || fail "$(mosrun --ron -I c.$number)"
        done
        # Whatever becomes of the earlier one's name.
        rm c.1; goes_on c.2; goes_on c.3
        mv $needed aside; refuses c.3 "needs the earlier checkpoint $needed"
        cp aside $needed; chmod u+w $needed
        printf x | dd of=$needed bs=1 seek=20000000 conv=notrunc 2>/dev/null
        refuses c.3 "needs the earlier checkpoint $needed"; goes_on c.2
        rm -f c.*
        # Names are taken again, and nothing is left of what nobody needs.
        begin -C c -N2
        for round in 1 2 3 4 5; do
            saved $p;
            [ $(ls c.* | wc -l) -le 4 ] || fail "$(ls)"
        done
        end_well; goes_on c.1; goes_on c.2
        "#
    ));
}

/// Wherever it fails, the program runs on, and an earlier checkpoint is there.
#[test]
fn whatever_fails_nothing_is_lost() {
    for point in SAVE_POINTS {
        for fault in [point.to_string(), format!("{point}:die")] {
            script(&format!(
                r#"
                export MOS_LIVE_FROM=0
                i='i=0; while :; do i=$((i+1)); echo $i >>count; done'
                mosrun -C c -N1 sh -c "$i" & p=$!
                until_ok known $p; saved $p; end $p; cp c.1 good
                case {fault} in save.*)
                    MOS_FAULT={fault} mosrun -C c -N1 sh -c "$i" & p=$!
                    until_ok known $p; save $p && cp -f c.1 good
                    : >count; until_ok test -s count; end $p;;
                *) MOS_FAULT={fault} mosrun -R c.1 && fail "it is said to have gone on";; esac
                cmp c.1 good || fail "the good one is lost"
                mosrun -R c.1 & p=$!
                : >count; until_ok test -s count; end $p
                "#
            ));
        }
    }
}

/// One of each version that there was, taken under another kernel.
#[test]
fn those_of_all_versions_go_on() {
    let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/checkpoints");
    script(&format!(
        r#"
        for file in {kept}/version-[1-9]*; do
            # Only root's mosd chooses numbers of processes.
            case $file in */version-3) [ $(id -u) = 0 ] || {{ lacks root; continue; }};; esac
            mosrun -R $file >out; [ $? = 7 ] || fail "$file: status $?: $(cat out)"
            [ "$(cat out)" = "goes on" ] || fail "$file: $(cat out)"
        done
        "#
    ));
}
