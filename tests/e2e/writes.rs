//! Writes to regular files do not wait for home, and have their native results.

use crate::support::fixtures::writers::{
    SMALL_DISK, compare_fds_with_native, compare_with_native, run,
};
use crate::support::{compile, scripts};

#[test]
fn random_syscalls_on_fds_have_their_native_results() {
    compare_fds_with_native(1000, "-L -2");
}

#[test]
fn a_reader_sees_all_that_it_is_told_of() {
    compare_with_native(40, "", "2 3");
}

#[test]
fn a_reader_at_home_sees_all_that_a_protected_writer_tells_it_of() {
    compare_with_native(24, "--workers -L -h", "2 0");
}

#[test]
fn a_reader_sees_all_that_a_mailbox_tells_it_of() {
    run(r#"
        mosrun $w mail || fail "status $?"
        [ $(batches) -ge 40 ] || fail "only $(batches) batches"
        "#);
}

#[test]
fn a_small_file_is_read_with_one_request() {
    run(r#"
        seq 200000 | split -l 1000 -d -a 3 - i
        mosrun -L -2 $w peruse || fail "status $?"
        [ $(requests) -ge 200 -a $(requests) -lt 400 ] || fail "$(requests) requests for 200 files"
        "#);
}

/// On a slow machine, the queue may be sent by itself, but these syscalls never are.
#[test]
fn known_results_on_pipes_need_no_request() {
    run(r#"
        mosrun -L -2 $(python) -Sc 'import os
for _ in range(200): [os.fdopen(fd, "rb").close() for fd in os.pipe()]' || fail "status $?"
        made=$(count '] request \(3\|8\|16\) ')
        [ $(count '] request 293 ') = 200 -a $made -lt 100 ] || fail "$made closes, seeks and ioctls"
        "#);
}

/// The first command shows how many pipes there are, and that home has `close_range`.
#[test]
fn a_command_needs_few_requests_for_its_fds() {
    run(r#"
        mosrun -L -2 $(python) -Sc 'import subprocess
for _ in range(20): assert subprocess.run(["/bin/echo", "a"], capture_output=True).stdout == b"a\n"' || fail "status $?"
        [ $(count '] request 59 ') -ge 20 ] || fail "the commands were not started remotely"
        made=$(count '] request \(293\|436\) ')
        [ $made -lt 30 ] || fail "$made requests for pipe2 and close_range"
        made=$(count '] request 3 flags [^ ]* \[[12],')
        [ $made -lt 10 ] || fail "$made closes of inherited pipes"
        "#);
}

/// The `stat` has home close the second pipe, and open two files ahead under its numbers.
#[test]
fn a_file_that_was_opened_ahead_is_not_taken_for_a_pipe() {
    run(r#"
        touch x; echo a >a; echo b >b
        mosrun -L -2 $(python) -Sc 'import os, stat
for _ in range(12):
    for _ in range(4):
        os.umask(0o22); os.stat("x")
        for name in "ab": os.close(os.open(name, os.O_RDONLY))
    fds = [*os.pipe()]
    os.stat("x")
    fds += os.pipe()
    assert all(stat.S_ISFIFO(os.fstat(it).st_mode) for it in fds)
    if os.fork() == 0: os._exit(0)
    os.wait()
    for it in fds: os.close(it)' || fail "status $?"
        "#);
}

/// The loop outlasts any window.
#[test]
fn readahead_keeps_the_status_flags() {
    run(r#"
        head -c 4000000 /dev/zero >data
        mosrun -L -2 $(python) -Sc 'import fcntl, os, time
for _ in range(2):
    fd = os.open("data", os.O_RDONLY | os.O_NONBLOCK)
    fcntl.fcntl(fd, fcntl.F_SETFL, 0)
    for _ in range(100): os.read(fd, 10)
    end = time.monotonic() + 0.3
    while time.monotonic() < end: pass
    os.read(fd, 10)
    assert os.get_blocking(fd)
    os.close(fd)' || fail "status $?"
        "#);
}

#[test]
fn a_generated_file_has_its_native_offset() {
    run(r#"
        mosrun -L -2 $(python) -Sc 'import mmap, os
for is_shared in False, True:
    fd = os.open("/proc/self/maps", os.O_RDONLY)
    if is_shared: os.dup(fd)
    size = len(os.read(fd, 1 << 20))
    size += len(os.read(fd, 1 << 20))
    more = [mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, it % 2) for it in range(9)]
    assert os.lseek(fd, 0, os.SEEK_CUR) == os.lseek(fd, size, os.SEEK_SET) == size
    assert os.read(fd, 9) == b""
    assert os.lseek(fd, -size, os.SEEK_CUR) == 0
    assert os.read(fd, 9) == os.pread(fd, 9, 0) != b""
assert os.open("/proc/self/whereami", os.O_CREAT) == 2' || fail "status $?"
        "#);
}

/// Timeouts add requests, so this counts the scripts that ask for no open.
#[test]
fn the_lookup_of_an_output_comes_with_the_open_of_its_input() {
    run(r#"
        mkdir in out; for n in $(seq 100); do echo $n >in/$n.a; done; touch out/50.b
        mosrun -L -2 perl -e 'for (1..100) {
            open I, "in/$_.a"; $line = <I>; close I; print "$_\n" if -e "out/$_.b";
            open O, ">out/$_.b"; print O $line; close O }' >found || fail "status $?"
        [ "$(cat found)" = 50 -a "$(cat out/100.b)" = 100 ] || fail "found $(cat found)"
        made=$(count '] request 0 flags 0x4')
        [ $made -lt 70 ] || fail "$made requests for lookups"
        "#);
}

/// Each mode has at least 2,000 writes, or 1,400 syscalls on small files. On a slow machine, timeouts
/// add up to one request for each 10 ms.
fn needs_few_requests(options: &str, limits: &str) {
    run(&format!(
        r#"
        for case in {limits}; do
            mode=${{case%:*}}; rm -rf native remote; mkdir native remote
            seq 1400000 | tee native/input >remote/input
            (cd native; $w $mode) || fail "$mode natively"
            before=$(requests); began=$(date +%s%3N)
            (cd remote; mosrun {options} -L -2 $w $mode) && diff -r native remote || fail "$mode remotely"
            made=$(($(requests) - before))
            allowed=$((${{case#*:}} + ($(date +%s%3N) - began) / 10))
            [ $made -gt 0 -a $made -le $allowed ] || fail "$mode: $made requests"
        done
        "#
    ));
}

#[test]
fn output_needs_few_requests() {
    needs_few_requests("", "lines:100 append:100 spread:100 copy:200 small:500");
}

#[test]
fn protected_output_needs_few_requests() {
    needs_few_requests("--survive", "lines:300");
}

#[test]
fn rewriting_a_file_needs_few_points() {
    run(r#"
        mosrun --survive -L -2 perl -e 'for (1, 2) { open F, ">out"; syswrite F, "x" x 100 for 1 .. 1000; close F }' || fail "status $?"
        [ $(requests) -lt 1000 ] || fail "$(requests) requests"
        has_buffered
        "#);
}

/// The timer ends most bursts, and the migrations the others.
#[test]
fn buffered_writes_to_an_inherited_file_are_complete() {
    run(r#"
        rows='use Time::HiRes "ualarm"; $SIG{ALRM} = sub {}; ualarm 7e3, 7e3;
            for (1 .. 40000) {
                syswrite STDOUT, "$_\n" or die $!;
                syscall 2, my $path = "/proc/self/migrate", 0101, 2 + $_ / 5000 % 2 unless $_ % 5000;
            }
            ualarm 0'
        mosrun -L -2 perl -e "$rows" >out && seq 40000 | cmp - out || fail "status $?"
        has_buffered
        "#);
}

#[test]
fn a_lost_writer_leaves_no_part_of_a_buffered_write() {
    run(r#"
        for round in 1 2 3 4 5 6; do
            : >out
            mosrun -L -2 perl -e '$row = "x" x 8191; syswrite STDOUT, $row for 1 .. 20000; sleep' >out 2>errors & p=$!
            until_ok has_size 5000000; node_dies; wait $p
            size=$(stat -c %s out)
            [ $((size % 8191)) = 0 ] || fail "round $round has left $size bytes"
        done
        has_buffered
        "#);
}

#[test]
fn a_fatal_signal_leaves_whole_writes() {
    run(r#"
        mosrun -L -h $w signalled || fail "status $?"
        [ $(full_batches) -ge 10 ] || fail "only $(full_batches) batches"
        "#);
}

/// `SIGKILL` cuts a syscall at a page boundary. Of these writes, 243 cross one, and most are buffered.
#[test]
fn only_writes_within_a_page_are_merged() {
    run(r#"
        [ -e /proc/self/io ] || skip "I/O accounting"
        mosrun -L -2 perl -e 'open F, ">out"; syswrite F, "x" x 250 for 1 .. 4000; close F; mkdir "done"; sleep' & p=$!
        until_ok test -e done
        made=$(awk '/^syscw/ { print $2 }' /proc/$p/io); kill $p
        [ $made -ge 486 -a $made -lt 1500 ] || fail "$made syscalls at home"
        has_buffered
        "#);
}

#[test]
fn a_file_does_not_change_after_its_close() {
    run(r#"
        mosrun -L -2 $w stamps || fail "status $?"
        has_buffered
        "#);
}

#[test]
fn a_write_without_write_access_fails() {
    run(r#"
        mkdir private
        for options in "" --survive "-X $PWD/private"; do
            (cd private; mosrun $options -L -2 $w unwritable) || fail "status $? with '$options'"
        done
        "#);
}

#[test]
fn records_of_several_processes_stay_whole() {
    run(r#"
        mosrun -L -2 $w records 5000 a & mosrun -L -3 $w records 5000 b & $w records 5000 c; wait
        for tag in a b c; do
            grep "^$tag " out | awk 'length != 127 || $2 != NR - 1 { exit 1 } END { exit NR != 5000 }' || fail "records of $tag"
        done
        [ $(requests) -lt 2000 ] || fail "$(requests) requests"
        "#);
}

/// The file is another user's, so it has no lease that the open would break.
#[test]
fn a_writer_sees_its_data_in_its_copy_of_a_mapped_file() {
    let script = r#"
        needs setpriv
        dir=$(mktemp -d); trap 'rm -r $dir' EXIT; cd $dir
        [ $(stat -fc %T .) != tmpfs ] || skip "a temporary directory on a disk"
        cp $w w; echo old >out; chmod 755 . w; chmod 666 out
        is_settled() { [ $(date +%s) -gt $(($(stat -c %Z out) + 2)) ]; }; until_ok is_settled
        seen=$(MOS_DISABLE=remote-shm setpriv --reuid 65534 --regid 65534 --clear-groups mosrun -L -2 ./w mapped)
        [ "$seen" = new ] || fail "it has seen: $seen"
        "#;
    let program = compile::gcc("files/writers.c", &["-pthread"]);
    scripts::as_root(2, &format!("w={program:?}{script}"));
}

#[test]
fn a_file_size_limit_fails_the_same_write() {
    run(r#"
        fill() { (ulimit -f 3000; "$@" $w fill); }
        [ "$(fill)" = "$(fill mosrun -L -2)" ] || fail "$(fill), but $(fill mosrun -L -2)"
        "#);
}

#[test]
fn a_full_disk_fails_the_same_write() {
    let script = r#"
        fill() { shrink 3000; "$@" $w fill; }
        fill_when_told() { { until_ok test -e ready; shrink 100; echo; } | "$@" $w fill told; }
        for case in fill fill_when_told; do
            native=$(on_disk $case); remote=$(on_disk "$case mosrun -L -2")
            [[ $native = *"errno 28"* && $remote = "$native" ]] || fail "$case: $native, but $remote"
        done
        [ $(batches) -gt 2 ] || fail "nothing was deferred"
        "#;
    run(&format!("{SMALL_DISK}{script}"));
}

/// Neither statfs(2) nor quotactl(2) shows the limit of a subvolume. The amount that fits varies.
/// At that limit, a recovery could not truncate the file.
#[test]
fn a_hidden_quota_fails_a_write() {
    run(r#"
        [ $UID = 0 ] || skip root
        needs mkfs.btrfs btrfs
        truncate -s 3G disk; mkfs.btrfs -q disk; mkdir m lower merged stacked; mount -o loop disk m || skip Btrfs
        trap 'cd $MOSIX_ROOT; umount -ql merged stacked m' EXIT
        limited() { btrfs -q subvolume create m/$1 && btrfs qgroup limit 8M m/$1 || fail "no quota"; }
        btrfs quota enable m; btrfs qgroup limit 2G m
        (cd m; mosrun --survive -L -2 $w lines) || fail "status $?"
        [ $(full_batches) -gt 0 ] || fail "nothing was deferred far from the quota"
        limited plain; limited protected; limited upper; limited stacked
        mkdir m/{upper,stacked}/{files,work}
        mount -t overlay -o lowerdir=lower,upperdir=m/upper/files,workdir=m/upper/work none merged || skip overlayfs
        mount -t overlay -o lowerdir=lower,upperdir=m/stacked/files,workdir=m/stacked/work none stacked
        for case in m/plain: m/protected:--survive merged: stacked:--survive; do
            result=$(cd ${case%:*}; mosrun ${case#*:} -L -2 $w fill 2>&1)
            [[ $result = *"errno 122"* && $result != *lost* ]] || fail "$case: $result"
        done
        [ $(requests) -gt 10 ] || fail "nothing has run remotely"
        "#);
}

/// The disk fills while the process is stopped. It rarely has no deferred writes then, and gets the error.
const LATE_FAILURE: &str = r#"
is_stopped() { grep -q '^State:.T' /proc/$p/status; }
fail_late() {
    mosrun "$@" -L -2 $w records 1000000 - >../output 2>../errors & p=$!
    until_ok has_size 100000; kill -STOP $p; until_ok is_stopped; shrink 0; kill -CONT $p
    wait $p; echo $? $(cat ../output) $(ls)
    awk '$2 != NR - 1 { exit 1 }' out || echo "wrong contents"
}
"#;

#[test]
fn a_late_failure_ends_the_process_before_its_next_effect() {
    let script = r#"
        for attempt in $(seq 20); do
            result=$(on_disk fail_late)
            [ "$result" = "3 errno 28 out" ] || break
        done
        [ "$result" = "137 out" ] || fail "$result"
        until_ok grep "deferred write has failed: No space left.*/out" errors
        "#;
    run(&format!("{SMALL_DISK}{LATE_FAILURE}{script}"));
}

#[test]
fn no_file_is_created_after_a_late_failure() {
    let script = r#"
        create_files() {
            mosrun -L -2 perl -MPOSIX -e 'for ($n = 1; ; $n++) {
                $fd = POSIX::open($n, O_WRONLY | O_CREAT); POSIX::write($fd, "x", 1) or exit 3; POSIX::close($fd) }' 2>../errors & p=$!
            until_ok test -e 100; kill -STOP $p; until_ok is_stopped; shrink 0; kill -CONT $p
            wait $p; echo $? $(find . -empty | wc -l)
        }
        for attempt in $(seq 20); do
            result=$(on_disk create_files)
            [ "$result" = "3 1" ] || break
        done
        [ "$result" = "137 1" ] || fail "status and empty files: $result"
        until_ok grep "deferred write has failed: No space left.*/disk/[0-9]" errors
        "#;
    run(&format!("{SMALL_DISK}{LATE_FAILURE}{script}"));
}

#[test]
fn a_protected_process_gets_the_error_of_a_late_failure() {
    let script = r#"
        for attempt in $(seq 20); do
            result=$(on_disk "fail_late --survive")
            [ "$result" = "3 errno 28 out" ] || fail "$result $(cat errors)"
            grep -aq "deferred write has failed" $MOS_LOG_FILE && break
        done || fail "no write has failed late"
        "#;
    run(&format!("{SMALL_DISK}{LATE_FAILURE}{script}"));
}

#[test]
fn a_protected_writer_survives_its_node() {
    run(r#"
        $w records 100000 -; mv out expected; rmdir done
        mosrun --survive -l -2 $w records 100000 - & p=$!
        until_ok has_size 200000; node_dies
        wait $p && cmp expected out || fail "status $?"
        [ $(batches) -gt 1 ] || fail "nothing was deferred"
        has_buffered
        "#);
}
