//! What a checkpoint includes by default, and what it reports as omitted.

use crate::restart_safety::script;

#[test]
fn chkexit_uses_the_given_exit_status() {
    script(
        r#"
        for tree in "" --tree; do
            start $tree sh -c "$pause"
            mosmigrate --exit-status 85 $p checkpoint 2>said; said "requires chkexit"
            mosmigrate --exit-status 85 $p chkexit || fail chkexit
            wait $p; [ $? = 85 ] || fail "wrong status"; restart
        done
        "#,
    );
}

#[test]
fn a_process_migrates_back_after_its_own_checkpoint() {
    script(
        r#"
        start_python -A60 "" "
            for _ in 1, 2: os.open('/proc/self/checkpoint', os.O_WRONLY | os.O_CREAT, 1)
            os.mknod('saved'); time.sleep(300)" 2>said
        all=$p; move $p 2; resume; until_ok test -e saved; until_ok at_node $p 2
        [ "$(echo c.?; cat said)" = "c.1 c.2" ] || fail "$(ls; cat said)"
        "#,
    );
}

#[test]
fn a_script_is_saved_with_its_running_command() {
    script(
        r#"
        echo "echo \$\$ >pid; sh -c '$pause; exit 7'; echo status \$?" >job
        start sh job >out; chkexit; restart
        [ "$(cat out said)" = "status 7" ] || fail "$(cat out said)"
        # The reader of its output is not saved with it.
        start sh -c "sh job | cat"; move $(cat pid) chkexit; wait $p
        mv ckpt.$(cat pid).1 c.1
        [ "$(restart)" = "status 7" ] || fail "the output was lost"
        start sh -c "sh job 5>&1 >/dev/null | cat"
        refused $(cat pid) chkexit "descriptor 5 is a pipe to process"; completes
        "#,
    );
}

#[test]
fn multicast_memberships_are_restored() {
    script(
        r#"
        start_python "" "from _socket import *
            udp = socket(AF_INET, SOCK_DGRAM); lo = inet_aton('127.0.0.1')
            any_source, one_source = inet_aton('239.1.2.3') + lo, inet_aton('232.1.2.3') + lo + lo
            ADD_SOURCE, DROP_SOURCE = 39, 40
            udp.setsockopt(IPPROTO_IP, IP_ADD_MEMBERSHIP, any_source)
            udp.setsockopt(IPPROTO_IP, ADD_SOURCE, one_source)" "
            udp.setsockopt(IPPROTO_IP, IP_DROP_MEMBERSHIP, any_source)  # fails for a nonmember
            udp.setsockopt(IPPROTO_IP, DROP_SOURCE, one_source)"
        chkexit; restart
        "#,
    );
}

#[test]
fn omitted_state_is_reported() {
    script(
        r#"
        start_python --tree "import mmap, _socket
            growing = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE | 0x100)
            master, terminal = os.openpty(); os.write(master, b'line' + bytes([10]))
            a, b = _socket.socketpair(); a.send(b'x'); b.close()" "" 2>errors
        all_said() { said MAP_GROWSDOWN; said "unread input"; said "pending error"; }
        chkexit; cp errors said; all_said
        mosrun -I c.1 >/dev/null 2>said; all_said
        restart; all_said
        "#,
    );
}

#[test]
fn the_core_dump_filter_is_restored() {
    script(
        r#"
        filter=/proc/self/coredump_filter
        for as in "" "$unprivileged"; do
            start sh -c "echo 0x37 >$filter; $pause; cat $filter" &>out; chkexit
            resume; $as mosrun -R c.1 2>said
            [ "$(cat out said)" = 00000037 ] || fail "$(cat out said)"
            start --tree sh -c "echo 0x37 >$filter; (echo 0 >$filter; $pause; cat $filter); cat $filter" &>out
            chkexit; resume; $as mosrun -R c.1 2>said
            [ "$(echo $(cat out said))" = "00000000 00000037" ] || fail "$(cat out said)"
        done
        "#,
    );
}

#[test]
fn a_refused_checkpoint_reports_no_omissions() {
    script(
        r#"
        omit="echo 997 >/proc/self/oom_score_adj"
        for tree in "" --tree; do
            start $tree sh -c "$omit; exec 5>$(printf '\377'); $pause" 2>>errors
            refused $p chkexit "could not reopen"; completes
        done
        start --tree setsid sh -c "$omit; (sleep 300 & echo \$! >orphan); $pause" 2>>errors
        refused $p chkexit "is an orphan"; kill $(cat orphan); completes
        ! grep omits errors || fail "a needless warning"
        "#,
    );
}

#[test]
fn output_after_a_restart_follows_the_warnings() {
    script(
        r#"
        job="echo 997 >/proc/self/oom_score_adj; $pause; echo end >&2"
        check() {
            start "$@" >/dev/null 2>errors; chkexit; restart
            expected="mosrun: warning: the checkpoint omits the OOM score adjustment of process $p end"
            [ "$(echo $(cat errors))" = "$expected" ] || fail "$*: $(cat errors)"
            ! grep -v omits said || fail "$*"
        }
        check sh -c "$job"
        check --tree sh -c "$job"
        check --tree bash -c "exec 2> >(exec cat >&2); $job; exec 2>&-; wait \$!"
        for tree in "" --tree; do
            check $tree sh -c "exec 3>&2 2>log 4<log; rm log; $job; cat <&4 >&3"
        done
        "#,
    );
}

#[test]
fn system_v_objects_are_reported() {
    script(
        r#"
        start perl -e '$q = msgget 0, 0600; msgsnd $q, pack("q", 1), 0;
            $s = semget 0, 1, 0600; semop $s, pack("s3", 0, 1, 0);
            open F, ">ready"; select undef, undef, undef, 0.02 until -e "go";
            msgctl $q, 0, 0; semctl $s, 0, 0, 0' 2>said
        move $p checkpoint; completes; said "message queue"; said "semaphore set"
        "#,
    );
}

/// A copy of a loop device's file is what its disk would hold after a power failure.
#[test]
fn closed_files_survive_a_power_failure() {
    script(
        r#"
        [ $(id -u) = 0 ] || skip root
        needs mkfs.ext4
        truncate -s 8M disk; mkfs.ext4 -q disk; mkdir m after
        mount -o loop disk m || skip "loop devices"; trap 'umount -l m after' EXIT
        start sh -c "echo result >m/closed; $pause"; chkexit
        cp disk copy; mount -o loop copy after
        [ "$(cat after/closed)" = result ] || fail "the file was lost"
        "#,
    );
}

/// `survives open|map FILE FILE` checks two files that contain `a` and `x`, and removes them.
fn with_unlinked_files(text: &str) {
    let source = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/checkpoints/unlinked.c"
    );
    script(&format!(
        r#"
        gcc -o unlinked '{source}' || fail gcc
        survives() {{
            start ./unlinked "$@" >out; chkexit; restart
            [ "$(cat out)" = ax ] || fail "$as $*: $(cat out)"
        }}
        {text}"#
    ));
}

#[test]
fn unlinked_mappings_keep_their_contents() {
    with_unlinked_files("echo a >a; echo x >x; survives map a x");
}

#[test]
fn unlinked_mappings_in_btrfs_subvolumes_stay_distinct() {
    with_unlinked_files(
        r#"
        [ $(id -u) = 0 ] || skip root
        needs mkfs.btrfs btrfs
        truncate -s 128M disk; mkfs.btrfs -q disk; mkdir m; mount -o loop disk m || skip Btrfs
        trap 'umount -l m' EXIT
        for name in a x; do btrfs subvolume create m/$name; done
        for as in "" "$unprivileged"; do
            echo a >m/a/f; echo x >m/x/f
            [ $(stat -c %i m/a/f) = $(stat -c %i m/x/f) ] || fail "the inode numbers differ"
            survives map m/a/f m/x/f
        done
        "#,
    );
}

#[test]
fn unlinked_files_in_overlayfs_layers_stay_distinct() {
    with_unlinked_files(
        r#"
        [ $(id -u) = 0 ] || skip root
        mkdir a x top m; trap 'umount -l m a x top' EXIT
        for layer in a x top; do mount -t tmpfs none $layer || skip mount; done
        mkdir top/upper top/work
        for n in 1 2 3 4; do echo a >a/a$n; echo x >x/x$n; done
        mount -t overlay none -o lowerdir=a:x,upperdir=top/upper,workdir=top/work,xino=off m || skip overlayfs
        survives open m/a1 m/x1; survives map m/a2 m/x2
        as=$unprivileged; survives map m/a3 m/x4
        "#,
    );
}

#[test]
fn machine_specific_settings_are_reported_as_omitted() {
    crate::support::scripts::playground(
        1,
        r#"
        needs choom ionice
        mosrun -C saved choom -n 997 -- ionice -c3 sleep 600 </dev/null &>errors & all=$!
        until_ok grep -qx sleep /proc/$all/comm; move $all checkpoint
        for what in "I/O priority" "OOM score"; do
            until_ok grep "omits the $what" errors
        done
        "#,
    );
}

/// Like sleep(3), the program passes one buffer for the requested and the remaining time.
#[test]
fn a_checkpoint_does_not_shorten_a_sleep() {
    crate::support::scripts::playground(
        1,
        r#"
        cat >sleeps.pl <<'END'
sub seconds { my ($whole, $nanos) = unpack "qq", shift; $whole + $nanos / 1e9 }
sub now { syscall 228, 1, my $time = "x" x 16; seconds $time }
$SIG{USR1} = sub {};
mkdir "ready";
my ($left, $start) = (pack("qq", 600, 0), now);
syscall 35, $left, $left;
my $total = now() - $start + seconds $left;
$total > 599.99 or die $total;
END
        sleeping() { grep -q '(perl) S' /proc/$p/stat && test -e ready; }
        mosrun -C saved perl sleeps.pl </dev/null &>errors & p=$!
        # The time already slept must exceed the pause, which would hide an error.
        until_ok sleeping; sleep 0.5; move $p checkpoint; until_ok sleeping
        kill -USR1 $p; wait $p || fail "$(cat errors)"
        "#,
    );
}

/// `hold OPTION KIND...` starts a job with those kinds of state.
fn with_state(text: &str) {
    let source = crate::support::source("checkpoints/state.py");
    script(&format!(
        "needs python3; py=$(python); hold() {{ start $1 $py -S {source:?} \"${{@:2}}\"; }}\n{text}"
    ));
}

#[test]
fn listed_state_is_restored_without_warnings() {
    with_state(
        r#"
        for kinds in "unlinked owner droppable" own_stdin terminal "unlinked messages nice_child zombie server"; do
            hold "" $kinds 2>errors; chkexit; restart
            ! grep . errors said || fail "$kinds"
        done
        "#,
    );
}

#[test]
fn owners_groups_and_peers_are_restored() {
    with_state(
        r#"
        hold "" owner socket_file fifo groups peers droppable 2>errors; chkexit; rm fifo; resume
        (trap '' CHLD; exec mosrun -R c.1) 2>said || fail "$(cat errors said)"
        ! grep . errors said || fail "a needless warning"
        mkdir private.d; hold -X$PWD/private.d private_owner; chkexit; restart
        if [ $(id -u) = 0 ]; then
            hold "" owner 2>errors; chkexit; resume
            setpriv --bounding-set -chown mosrun -R c.1 2>said; said "cannot restore the owner"
        fi
        "#,
    );
}

#[test]
fn a_concealed_exit_status_is_not_saved_as_0() {
    script(
        r#"
        [ $(id -u) != 0 ] || as="setpriv --bounding-set -sys_ptrace"
        start_python --tree "import ctypes
            PR_SET_DUMPABLE = 4
            if not os.fork(): ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 0); os._exit(7)
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)" "
            assert os.WEXITSTATUS(os.wait()[1]) == 7"
        # Some kernels show it.
        if mosmigrate --wait $p chkexit 2>said; then
            wait $p; restart
        else
            said "exit status cannot be read"; completes
        fi
        "#,
    );
}

#[test]
fn an_orphan_is_saved_or_reported() {
    script(
        r#"
        start_python "" "reader, writer = os.pipe()
            if not os.fork(): os.fork() or (os.close(writer), os.read(reader, 1)); os._exit(0)
            os.wait()" "" 2>said
        move $p checkpoint; completes
        mosrun -I c.1 | grep -q "child of 0" || said "omits orphaned process"
        "#,
    );
}

#[test]
fn a_limit_on_open_files_that_prevents_a_restart_is_reported() {
    script(
        r#"
        ulimit -n 300
        start --tree bash -c "exec 290</dev/null; $pause" 2>errors; chkexit; cp errors said; said "ulimit -Hn"
        mosrun -R c.1 2>said; said "ulimit -Hn"
        "#,
    );
}

#[test]
fn root_without_capabilities_restarts_a_tree_whose_pids_are_in_use() {
    script(
        r#"
        needs_namespaces
        start --tree sh -c "$pause; exit 7" &>out; move $p chkstop; resume
        $unprivileged mosrun -R c.1 2>said; [ $? = 7 ] || fail "$(cat out said)"
        kill -9 $p; [ $(id -u) != 0 ] || said "lacks root's privileges"
        "#,
    );
}

/// The playground has a pid namespace, so that nothing else moves the counter.
#[test]
fn a_restart_leaves_the_pid_counter_ahead() {
    script(
        r#"
        unshare -pf --mount-proc true || skip root
        needs python3
        cat >job.py <<'END'
import os, threading, time
def wait():
    while not os.path.exists("go"): time.sleep(0.02)
if os.fork():
    os.wait()
else:
    threading.Thread(target=wait).start(); os.mknod("ready")
END
        cat >inside <<'END'
mosrun --tree -C c $1 -S job.py </dev/null & p=$!
while [ ! -e ready ]; do sleep 0.05; done
mosmigrate --wait $p chkexit; wait; touch go
echo 20000 >/proc/sys/kernel/ns_last_pid
$2 mosrun -R c.1 && cat /proc/sys/kernel/ns_last_pid >last
END
        unshare -pf --mount-proc mos playground -n 1 -- sh inside $(python) "$unprivileged" &>said
        [ $(cat last) -gt 20000 ] || fail "$(cat last said)"
        "#,
    );
}

#[test]
fn a_restart_releases_the_checkpoint_file() {
    script(
        r#"
        needs_namespaces
        holders() { find /proc/[0-9]*/{fd,map_files} -lname "$PWD/c.*" 2>/dev/null; }
        is_released() { [ -z "$(holders)" ]; }
        # A tree whose original still exists restarts in a pid namespace.
        for case in "chkexit" "chkexit --tree" "chkstop --tree"; do
            set -- $case
            start $2 sh -c "$pause; : >resumed; exec sleep 600"; move $p $1
            is_released <c.1 && fail "an open file is not detected"
            resume; mosrun -R c.1 & all=$!; [ $1 = chkexit ] || all+=" $p"
            until_ok rm resumed; until_ok is_released; kill -9 $all; all=; wait
        done
        "#,
    );
}

#[test]
fn unlisted_state_is_reported_and_left_intact() {
    with_state(
        r#"
        hold --tree reaped_leader seals signal_io stale_epoll peek_offset pending_error datagram outside \
            private_mapping threads optional 2>said
        move $p checkpoint; completes
        for what in seals signal-driven "epoll entry" "option 42" "pending error" datagrams pidfd \
            "process group" "peer credentials" \
            /stat "private mapping" "separate directory" securebits $(cat supported); do said "omits .*$what"; done
        [ $(nice) = 19 ] || said "nice value"
        hold "" seals 2>said; move $p checkpoint; completes; said seals
        "#,
    );
}

#[test]
fn state_that_would_lose_the_job_is_refused() {
    with_state(
        r#"
        for kind in lease io_setup packet band removed; do
            hold "" $kind; refused $p chkexit $kind; completes
        done
        hold --tree lease; refused $p chkexit lease; completes
        hold --tree proc; refused $p chkexit "working directory"; completes
        "#,
    );
}

#[test]
fn a_node_that_cannot_restore_pids_says_so_when_saving() {
    script(
        r#"
        needs_namespaces
        echo 'mosrun --tree -C c sleep 600 2>said & until grep -qx sleep /proc/$!/comm; do sleep 0.02; done
            mosmigrate --wait $! chkexit || kill $!' >job
        # The limit belongs to the outer namespace, and the inner one counts against it.
        save() {
            unshare -Ur sh -c "echo $1 >/proc/sys/user/max_user_namespaces &&
                exec unshare --map-user=1000 --map-group=1000 mos playground -n 1 -- sh job" </dev/null
            rm -f c.1
        }
        save 1; said "cannot be restarted on this node"
        save 100; ! grep . said || fail "a needless warning"
        "#,
    );
}
