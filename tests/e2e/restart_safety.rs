//! A checkpoint restarts correctly, or mos says why it does not.

use crate::support::scripts::playground;

/// - `start ARG...` runs mosrun in the background, and waits for the job to create `ready`.
/// - `$pause` is shell code that creates `ready`, then blocks until `resume` is called.
/// - `start_python OPTION BEFORE AFTER` starts a job that pauses between two lists of statements.
/// - `$unprivileged` is a command prefix that drops `CAP_CHECKPOINT_RESTORE`; `start` uses `$as`.
/// - `said TEXT` checks the messages in the file `said`.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
[ $(id -u) = 0 ] || needs_namespaces
as= unprivileged= go=$PWD/go ready=$PWD/ready
pause=": >$ready; until [ -e $go ]; do :; done"
[ $(id -u) != 0 ] || unprivileged="setpriv --bounding-set -sys_admin,-checkpoint_restore"
resume() { touch $go; }
start() { rm -f $go $ready c.*; $as mosrun -C c "$@" </dev/null & p=$!; until_ok test -e $ready; }
start_python() {
    needs python3
    start $1 ${interpreter:=$(python)} -S -c "import os, time
$(sed 's/^ *//' <<<"$2")
os.mknod('$ready')
while not os.path.exists('$go'): time.sleep(0.02)
$(sed 's/^ *//' <<<"$3")"
}
chkexit() { move $p chkexit; wait $p; }
said() { grep -q -- "$1" said || fail "expected '$1', got: $(cat said)"; }
restart() { resume; mosrun -R c.1 "$@" 2>said || fail "restart: status $?: $(cat said)"; }
completes() { resume; wait $p || fail "job: status $?"; }
"#;

pub fn script(text: &str) {
    playground(2, &format!("{PRELUDE}{text}"));
}

#[test]
fn unrestorable_trees_are_refused_and_keep_running() {
    script(
        r#"
        start_python --tree "from _socket import *
            server = socket(AF_UNIX, SOCK_DGRAM); server.bind('box')
            socket(AF_UNIX, SOCK_DGRAM).sendto(b'x', 'box')" "assert server.recv(1) == b'x'"
        refused $p chkexit '"box" has an unread datagram'; completes
        start --tree setsid sh -c "(sleep 300 & echo \$! >orphan); $pause"
        refused $p chkexit "is an orphan in session $p"; kill $(cat orphan); completes
        "#,
    );
}

#[test]
fn damaged_memory_is_reported() {
    script(
        r#"
        for tree in "" --tree; do
            start $tree sh -c "$pause"; chkexit
            mosrun -I c.1 >/dev/null || fail "an intact checkpoint was rejected"
            chmod u+w c.1; printf damage | dd of=c.1 bs=1 seek=20000 conv=notrunc status=none
            for option in -I -R; do
                mosrun $option c.1 >/dev/null 2>said && fail "$option accepted it"
                read -r message <said; [[ $message = *"is damaged (memory"* ]] || fail "$option: $message"
            done
        done
        "#,
    );
}

#[test]
fn the_checkpoint_name_does_not_follow_chdir() {
    script(
        r#"
        mkdir data; start sh -c "cd data; $pause"; chkexit; restart
        "#,
    );
}

#[test]
fn changed_files_are_detected() {
    script(
        r#"
        for tree in "" --tree; do
            echo input >in; rm -f log
            start $tree sh -c "exec <in >out 2>>log; echo a; echo a >&2; $pause; echo b; echo b >&2"
            chkexit; restart; [ ! -s said ] || fail "$(cat said)"
            echo edited >in; restart; said '/in" was modified'; said '/log" has grown'
            restart --truncate; [ "$(cat out log | xargs)" = "a b a b" ] || fail "$(cat out log)"
            mosrun -R c.1 >out 2>said && fail "restarted with emptied output"
            said '/out" has shrunk from 2 to 0'; [ ! -s out ] || fail "the output was written"
            restart -O 1=new$tree; said "NUL bytes"
        done
        "#,
    );
}

#[test]
fn a_removed_working_directory_is_refused() {
    script(
        r#"
        start sh -c "mkdir gone; cd gone; rmdir ../gone; $pause"
        refused $p chkexit "could not reopen"; completes
        "#,
    );
}

#[test]
fn failures_are_reported_without_wait() {
    script(
        r#"
        # Under -A, the program's own request takes the same path as one from the timer.
        start_python "-A60 -Cgone/c" "
            try: os.open('/proc/self/checkpoint', os.O_WRONLY | os.O_CREAT, 1)
            except PermissionError: pass" "" 2>said
        until_ok grep -q "$p was not checkpointed: .*gone/c.1" said
        move $p freeze; mosmigrate $p checkpoint 2>said && fail "accepted while frozen"
        said "it is frozen"; move $p continue; completes
        "#,
    );
}

#[test]
fn a_mailbox_owner_is_refused_its_own_checkpoint() {
    script(
        r#"
        start_python "" "os.open('/proc/mosix/mybox', os.O_CREAT, 0)
            try: os.open('/proc/self/checkpoint', os.O_WRONLY | os.O_CREAT, 1); os._exit(1)
            except PermissionError: pass" ""
        completes
        "#,
    );
}

#[test]
fn resource_limits_are_restored() {
    script(
        r#"
        start bash -c "ulimit -S -s 3000 -l 16 -i 99 -q 999; ulimit -v 9000000 -d 8000000; { ulimit -a; ulimit -Ha; } >before; $pause; { ulimit -a; ulimit -Ha; } >after"
        chkexit; restart; diff before after || fail "limits differ"
        "#,
    );
}

#[test]
fn socket_options_and_filters_are_restored() {
    script(
        r#"
        start_python --tree "from _socket import *; import array, struct
            tcp, udp = socket(), socket(AF_INET, SOCK_DGRAM)
            accept_all = array.array('Q', [0xffff << 32 | 6])
            udp.setsockopt(SOL_SOCKET, 26, struct.pack('HP', 1, accept_all.buffer_info()[0]))
            options = [(IPPROTO_TCP, TCP_KEEPCNT), (IPPROTO_IP, IP_TTL)]
            for option in options: tcp.setsockopt(*option, 3)" "
            for option in options: assert tcp.getsockopt(*option) == 3
            udp.setsockopt(SOL_SOCKET, 27, 0)  # SO_DETACH_FILTER fails if there is none"
        chkexit; restart
        "#,
    );
}

#[test]
fn a_restored_memfd_can_be_executed() {
    script(
        r#"
        for tree in "" --tree; do
            start_python "$tree" "fd = os.memfd_create('program')
                size = os.write(fd, open('/bin/true', 'rb').read())" "
                assert os.lseek(fd, 0, os.SEEK_CUR) == size; os.execve(fd, ['true'], {})"
            chkexit; restart
        done
        "#,
    );
}

#[test]
fn the_monotonic_clock_does_not_go_backward() {
    script(
        r#"
        ahead="unshare --time --fork --monotonic 86400 --boottime 86400"
        [ $(id -u) = 0 ] || ahead="$ahead --map-current-user"
        $ahead true || skip "time namespaces"
        for tree in "" --tree; do
            mosrun() { $ahead sh -c 'echo $$ >pid; exec mosrun "$@"' sh "$@"; }
            # Restoring a socket's peer takes a pid before any other process does.
            sockets=${tree:+"; import _socket; pair = _socket.socketpair()"}
            start_python "$tree" "before = time.monotonic()$sockets" "assert 0 < time.monotonic() - before < 3600"
            unset -f mosrun; move $(cat pid) chkexit; wait $p
            mosrun -R c.1 & p=$!; until_ok known $p; move $p 2
            resume; until_ok test ! -e /proc/$p; completes
        done
        "#,
    );
}

#[test]
fn a_lone_process_with_a_pipe_needs_no_tree_option() {
    script(
        r#"
        start_python "" "r, w = os.pipe(); os.write(w, b'x')" "assert os.read(r, 1) == b'x'"
        chkexit; mosrun -R c.1 & p=$!; until_ok known $p; chkexit; mv -f c.2 c.1; restart
        "#,
    );
}

#[test]
fn a_job_restarts_in_its_moved_directory() {
    script(
        r#"
        for tree in "" --tree; do
            mkdir old; cd old; start $tree sh -c "exec >out; echo a; $pause; echo b"; chkexit
            cd ..; mv old new
            mosrun -R new/c.1 2>said && fail "restarted from outside"; said "restart from there"
            cd new; mosrun -R c.1 & p=$!; until_ok known $p; move $p checkpoint; completes
            [ "$(xargs <out) $(echo c.?)" = "a b c.1 c.2" ] || fail "$(cat out; ls)"
            cd ..; rm -rf new
        done
        "#,
    );
}

#[test]
fn proc_self_exe_is_restored() {
    script(
        r#"
        for tree in "" --tree; do
            start $tree /bin/sh -c "$pause; [ /proc/self/exe -ef /bin/sh ]"; chkexit; restart
            $unprivileged mosrun -R c.1 || fail "$tree: without capabilities"
        done
        "#,
    );
}

#[test]
fn restart_options_override_the_saved_ones() {
    script(
        r#"
        for tree in "" --tree; do
            start $tree sh -c "$pause"; chkexit
            mosrun -R c.1 -L -g -A5 -N7 & p=$!; until_ok known $p; chkexit; mosrun --ron -I c.2 >said
            said "locked: true"; said "freezable: false"; said "interval: 5"; said "limit: 7"
        done
        "#,
    );
}

#[test]
fn mapped_files_in_btrfs_subvolumes_stay_distinct() {
    script(
        r#"
        [ $(id -u) = 0 ] || skip root
        needs mkfs.btrfs btrfs
        truncate -s 128M disk; mkfs.btrfs -q disk; mkdir m; mount -o loop disk m || skip Btrfs
        trap 'umount -l m' EXIT
        for name in a b; do btrfs subvolume create m/$name; echo - >m/$name/f; done
        start_python --tree "import mmap
            a, b = (mmap.mmap(os.open(f'm/{name}/f', os.O_RDWR), 1) for name in 'ab')" "
            a[:] = b'a'; b[:] = b'b'"
        chkexit; restart; [ "$(cat m/?/f | xargs)" = "a b" ] || fail "$(head m/?/f)"
        "#,
    );
}

/// The warden then asks for the node of a worker that already waits for one.
#[test]
fn a_worker_may_announce_itself_just_after_a_restart() {
    script(
        r#"
        needs python3; export XDG_CACHE_HOME=$PWD/cache
        cat >job.py <<'END'
import os, sys
hook = sys.modules["_mos_hook"]
for number in range(4):
    if not os.fork():
        hook.announce(hook.FORKED)
        os.mkdir(f"started-{number}")
        while not os.path.exists("go"):
            hook.announce(hook.FORKED)
        for _ in range(2000):
            hook.announce(hook.FORKED)
        os._exit(0)
os.mkdir("ready")
for _ in range(4):
    os.wait()
os.mkdir("finished")
END
        start --workers $(python) job.py
        for n in 0 1 2 3; do until_ok test -d started-$n; done
        chkexit; restart & until_ok test -d finished; wait $! || fail restart
        "#,
    );
}
