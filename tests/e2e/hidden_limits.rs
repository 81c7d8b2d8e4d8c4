//! On a filesystem that hides its limits, only those writes are deferred that a recovery can undo.

use crate::support::fixtures::writers::{SMALL_DISK, run, run_with};

/// `on_overlay FUNCTION` runs it in an overlayfs whose upper directory is on the small disk.
const OVERLAY: &str = r#"
mkdir lower merged
enter_overlay() {
    mkdir upper work
    mount -t overlay -o lowerdir=../lower,upperdir=upper,workdir=work none ../merged && cd ../merged
}
on_disk enter_overlay || skip overlayfs
on_overlay() { on_disk "enter_overlay && $*" || fail "$*: status $?"; }
is_stopped() { grep -q '^State:.T' /proc/$p/status; }
"#;

fn run_on_overlay(script: &str) {
    run(&format!("{SMALL_DISK}{OVERLAY}{script}"));
}

#[test]
fn only_a_protected_writer_does_not_wait() {
    run_on_overlay(
        r#"
        $w lines; mv o0 expected
        write() { mosrun $1 -L -2 $w lines && cmp o0 ../expected; }
        on_overlay write
        [ $(requests) -ge 2000 -a $(full_batches) = 0 ] || fail "$(full_batches) batches without a recovery"
        before=$(requests); began=$(date +%s%3N)
        on_overlay write --survive
        made=$(($(requests) - before))
        [ $made -le $((300 + ($(date +%s%3N) - began) / 10)) ] || fail "$made requests"
        has_buffered
        "#,
    );
}

/// A recovery only truncates files. These writes thus get points or, in a gap, nothing that undoes them.
#[test]
fn a_write_that_cannot_be_undone_waits() {
    run_on_overlay(
        r#"
        cat >job.py <<'END'
import multiprocessing, os
def write():
    assert os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2) == 0
    fd = os.open("out", os.O_WRONLY | os.O_CREAT)
    for n in reversed(range(1000)): os.pwrite(fd, b"x", n)
with multiprocessing.get_context("fork").Pool(1) as pool: pool.apply(write)
END
        on_overlay mosrun --workers -L -h $(python) ../job.py
        [ $(requests) -ge 1000 -a $(full_batches) = 0 ] || fail "$(full_batches) batches"
        "#,
    );
}

/// The fault refuses the points that such writes get if the budget allows.
#[test]
fn writes_wait_where_a_second_writer_is_likely() {
    let script = r#"
        remotely() { mosrun --survive -L -2 perl -MPOSIX -e "$1" && [ $(stat -c %s out) = 20 ]; }
        shared() { exec 3>out; remotely 'open F, ">&=3"; syswrite F, "x" for 1 .. 20'; }
        records() {
            remotely 'for (1 .. 20) {
                $fd = POSIX::open("out", O_WRONLY | O_CREAT | O_APPEND); POSIX::lseek($fd, 0, SEEK_END) if $_ % 2;
                POSIX::write($fd, "x", 1); POSIX::close($fd) }'
        }
        series() { remotely 'open F, ">>out"; syswrite F, "x" for 1 .. 20'; }
        for case in shared records; do
            on_overlay $case
            [ $(full_batches) = 0 ] || fail "$case: $(full_batches) batches"
        done
        on_overlay series
        [ $(full_batches) -gt 0 ] || fail "a series of appends has waited"
        "#;
    let fault = [("MOS_FAULT", "recovery.omissible")];
    run_with(&fault, &format!("{SMALL_DISK}{OVERLAY}{script}"));
}

/// The task begins with so many effects that it opens its file in a gap.
#[test]
fn a_worker_defers_its_writes_and_survives_its_node() {
    run_on_overlay(
        r#"
        cat >job.py <<'END'
import multiprocessing, os
def write():
    assert os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2) == 0
    for _ in range(2_000_000): pass
    for _ in range(300): os.mkdir("d"); os.rmdir("d")
    with open("out", "w") as file:
        for n in range(1, 1_200_001):
            file.write(f"{n}\n")
            while n == 1_000_000 and not os.path.exists("../killed"): pass
with multiprocessing.get_context("fork").Pool(1) as pool: pool.apply(write)
END
        write() {
            mosrun --workers -L -h $(python) ../job.py & p=$!
            until_ok has_size 6000000; count '] request 1 ' >../waited; touch ../written
            wait $p && seq 1200000 | cmp - out
        }
        on_overlay write & job=$!
        until_ok test -e written; node_dies; touch killed
        wait $job || fail "status $?"
        [ $(cat waited) -lt 100 -a $(full_batches) -gt 0 ] || fail "$(cat waited) of 700 writes have waited"
        "#,
    );
}

/// The disk fills while the process is stopped, and so usually has deferred writes. Only the first of the
/// five failures may be late, because the number of such recoveries is limited.
#[test]
fn each_late_failure_gives_the_native_error() {
    run_on_overlay(
        r#"
        fill() {
            rm -rf ../full? ../next; mkfifo ../next; exec 3<>../next
            mosrun --survive -L -2 $w refill <&3 & p=$!
            for round in 0 1 2 3 4; do
                until_ok has_size 100000; kill -STOP $p; until_ok is_stopped; shrink 0; kill -CONT $p
                until_ok test -e ../full$round; resize 2g; echo >&3
            done
            wait $p
        }
        failures() { count 'deferred] a deferred write has failed'; }
        for attempt in $(seq 20); do
            on_overlay fill
            [ $(failures) -gt 0 ] && break
        done
        [ $(failures) = 1 ] || fail "$(failures) late failures"
        "#,
    );
}
