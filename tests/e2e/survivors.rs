//! Processes that survive the node that they are at (`mosrun --survive`).

use crate::support::scripts::playground;
use crate::support::source;

/// `node_dies` ends all hosts: they have the processes that are away.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
python=$(python)
node_dies() {
    for daemon in $(pgrep -P $PPID); do for host in $(pgrep -P $daemon); do
        case "$(tr '\0' ' ' </proc/$host/cmdline)" in mos-host*) kill -9 $host;; esac
    done; done
}
at_home() { at_node $1 here; }
"#;

fn script(text: &str) {
    playground(2, &format!("{PRELUDE}{text}"));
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
fn effects_of_threads_happen_once() {
    let source = source("recovery/effects.c");
    script(&format!(
        r#"
        gcc -pthread -o threads {source:?} || fail gcc
        mosrun --survive ./threads >out 2>&1 & p=$!
        until_ok test -s effects
        exceeds() {{ [ $(stat -c %s effects) -gt $1 ]; }}
        for round in 1 2 3; do
            move $p 2; until_ok exceeds $(($(stat -c %s effects) + 16)); at_node $p 2 || fail "it has returned"
            node_dies; until_ok at_home $p
        done
        touch stop; wait $p; [ "$(cat out)" = ok ] || fail "$(cat out)"
        "#
    ));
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
fn a_full_disk_ends_the_protection_visibly() {
    script(
        r#"
        unshare -m true || skip root
        mkdir small
        FREEZE_DIR=$PWD/small unshare -m sh -c 'mount -t tmpfs -o size=4k none small && exec "$@"' - \
            mosrun --survive -2 perl -e '$| = 1; until (-e "stop") { print ++$n, "\n"; select undef, undef, undef, .02 }' >out 2>errors & p=$!
        is_shown() { mosps -w | grep "unprotected: .*No space"; }
        until_ok is_shown; touch stop; wait $p || fail "status $?"
        [ $(grep -c "would not survive" errors) = 1 ] || fail "$(cat errors)"
        seq $(wc -l <out) | cmp - out || fail "wrong output"
        "#,
    );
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
        back() { [ $(mosps -n | awk -v p=$1 '$1 == p { print $6 }') -ge 3 ] && at_node $1 2; }
        until_ok back $p; node_dies; until_ok at_home $p; touch go
        wait $p || fail "status $?: $(cat errors)"
        [ "$(tr '\n' ' ' <out)" = "seen ends " ] || fail "$(cat out)"
        "#,
    );
}
