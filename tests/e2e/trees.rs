//! Processes that are saved together (`mosrun --tree`) go on together, with all that they had in common.

use crate::support::fixtures::trees::script;

/// Compilers and MPI remove theirs when they end, and the checkpoint is to be of use then.
#[test]
fn temporary_files_are_there_again_if_they_are_gone() {
    script(
        r#"
        cat >work.sh <<'END'
dir=$(mktemp -d /tmp/parts-XXXXXX); mkdir $dir/in; mkfifo $dir/in/pipe
exec 7>$dir/in/text 8<$dir/in/text 9<>$dir/in/pipe
echo one >&7; echo three >&9; touch mark
until [ -e go ]; do sleep 0.03; done
echo two >&7; cat <&8; read -r last <&9; echo $last; rm -r $dir
END
        mosrun --tree -C $PWD/keep bash work.sh >out & p=$!
        until_ok test -e mark; saved $p; touch go; wait $p || fail "its status"
        [ "$(cat out)" = "$(printf 'one\ntwo\nthree')" ] || fail "$(cat out)"
        for again in 1 2; do
            : >out; mosrun -R keep.1 || fail "status $?"
            [ "$(cat out)" = "$(printf 'one\ntwo\nthree')" ] || fail "$(cat out)"
        done
        "#,
    );
}

#[test]
fn a_later_one_has_what_is_the_same_of_an_earlier_one() {
    script(
        r#"
        cat >large.py <<'END'
import hashlib, os, time
data = bytearray(os.urandom(40 << 20))
child = os.fork()
open(f"mark{child > 0}", "w").close()
while not os.path.exists("go"): data[0] = data[-1] = (data[0] + 1) % 100; time.sleep(0.01)
data[0] = data[-1] = 0
os.write(1, hashlib.md5(data).hexdigest().encode() + b"\n")
if child: os.waitpid(child, 0)
END
        mosrun --tree -C $PWD/keep $python large.py >out & p=$!
        until_ok test -e markTrue; until_ok test -e markFalse
        for round in 1 2 3; do saved $p; done; saved $p chkexit; wait $p
        touch go; mosrun -R keep.4 || fail "its status"; cp out native
        [ "$(sort -u out | wc -l)" = 1 ] || fail "they differ: $(cat out)"
        needed=$(ls keep.3.earlier-*) || skip "a temporary directory without reflinks"
        size() { stat -c %s $1; }
        [ $(($(size keep.3) * 5)) -lt $(size keep.1) ] || fail "$(ls -l keep.*)"
        rm keep.1; for number in 2 3; do : >out; mosrun -R keep.$number || fail "$number: its status"; cmp out native || fail "$number"; done
        rm $needed; mosrun -R keep.3 2>said && fail "it goes on without $needed"; grep -q "needs the earlier checkpoint $needed" said || fail "$(cat said)"
        "#,
    );
}

#[test]
fn who_is_called_by_a_terminal_hears_it() {
    script(
        r#"
        cat >keys.py <<'END'
import os, pty, subprocess, sys
pid, terminal = pty.fork()
if pid == 0: os.execvp("bash", ["bash", "--norc", "--noprofile", "--noediting", "-i"])
text = b""
def wait(wanted):
    global text
    while wanted not in text: text += os.read(terminal, 4096)
    text = text[text.index(wanted) + len(wanted):]
def type(keys): os.write(terminal, keys)
type(b"PS1='$ '; echo beg''un\n"); wait(b"begun")
type(b"mosrun --tree -C $PWD/keep bash -c '(while kill -0 $$; do sleep 0.1; done) & echo re\"\"ady; while read x; do n=$((n+1)); echo \"<$n $x>\"; done'\n")
wait(b"ready"); type(b"one\n"); wait(b"<1 one>")
group = os.tcgetpgrp(terminal)
subprocess.run(["mosmigrate", "--wait", str(group), "chkexit"], check=True)
type(b"mosrun -R keep.1; echo st''atus $?\n"); type(b"two\n"); wait(b"<2 two>")
type(b"\x1a"); wait(b"Stopped"); type(b"echo he''re\n"); wait(b"here")
type(b"fg\n"); wait(b"mosrun -R"); type(b"three\n"); wait(b"<3 three>")
type(b"\x03"); wait(b"$ "); type(b"echo en''ded\n"); wait(b"ended")
# Of another one, mosrun was the first process.
first, other = pty.fork()
if first == 0: os.execvp("mosrun", ["mosrun", "--tree", "-C", "first", "bash", "-c", "echo ready; while read x; do echo \"<$x>\"; done"])
while b"ready" not in os.read(other, 4096): pass
subprocess.run(["mosmigrate", "--wait", str(first), "chkexit"], check=True); os.waitpid(first, 0)
type(b"mosrun -R first.1; echo st''atus $?\n"); type(b"four\n"); wait(b"<four>")
type(b"\x03"); wait(b"$ "); type(b"echo all en''ded\n"); wait(b"all ended"); type(b"exit\n")
os.waitpid(pid, 0)
END
        timeout 100 $python keys.py >said 2>&1 || fail "$(cat said)"
        "#,
    );
}

/// No process has the pid, so mosrun finds out only when it creates that member.
#[test]
fn a_pid_held_by_a_process_group_is_restored_in_a_namespace() {
    script(
        r#"
        needs_namespaces
        cat >job.py <<'END'
import _socket, os, time
server = _socket.socket(_socket.AF_UNIX); server.bind(""); server.listen()
def run(name):
    os.setpgid(0, 0); pid = os.getpid()
    with open(name, "w") as file: print(pid, file=file)
    while not os.path.exists("go"): time.sleep(0.05)
    os.write(1, b"%d" % (pid == os.getpid()))
if not os.fork():
    if not os.fork(): run("orphan")
    while not os.path.exists("listed"): time.sleep(0.05)
    os._exit(0)
os.wait()
if not os.fork(): run("child"); os._exit(0)
run("top"); os.wait(); os._exit(7)
END
        is_gone() { ! kill -0 $1 2>/dev/null; }
        is_released() { ! find /proc/[0-9]*/fd -lname "$PWD/keep.1" 2>/dev/null | grep -q .; }
        all_done() { [ "$(cat out)" = 111 ]; }
        nested_or_gone() {
            is_gone $p && return
            for q in $(pgrep -P $p); do readlink /proc/$q/ns/pid; done | grep -qvF $(readlink /proc/$$/ns/pid)
        }
        hold() {
            mkdir $1; cd $1
            mosrun --tree -C $PWD/keep $python -S ../job.py >out 2>job-errors </dev/null & p=$!
            until_ok test -s orphan; until_ok known $(cat orphan); touch listed
            until_ok test -s top -a -s child
            perl -e 'setpgrp 0, shift or die; open F, ">held"; sleep 300' $(cat $1) & holder=$!
            trap 'kill $holder; touch go' EXIT
            until_ok test -e held; saved $p chkexit; wait $p
            for pid in $(cat top child orphan); do until_ok is_gone $pid; done
            mosrun -R keep.1 2>errors & p=$!
            until_ok nested_or_gone; is_gone $p && fail "$1: $(cat errors)"
            until_ok known $p; until_ok is_released; saved $p
            touch go; wait $p; [ $? = 7 ] || fail "$1: wrong status: $(cat errors)"
            until_ok all_done
        }
        cases=; for name in top child orphan; do (hold $name) & cases="$cases $!"; done
        for case in $cases; do wait $case || fail "a restart failed"; done
        "#,
    );
}

#[test]
fn a_restart_under_another_mosrun_leaves_the_owner_of_a_pid_alone() {
    script(
        r#"
        mosrun --tree -C $PWD/keep perl -e 'open F, ">ready"; select undef, undef, undef, 0.05 until -e "go"; exit 7' \
            >out 2>&1 </dev/null & p=$!
        until_ok test -e ready; saved $p
        ! mosrun mosrun -R keep.1 2>errors || fail restarted
        grep -q 'cannot restore pid\|restoring pids requires' errors || fail "$(cat errors)"
        touch go; wait $p; [ $? = 7 ] || fail "the job was killed"
        "#,
    );
}

/// The pid is free when mosrun looks, and then goes to one of the processes that mosrun starts.
#[test]
fn a_pid_taken_by_a_helper_of_mosrun_is_restored_in_a_namespace() {
    script(
        r#"
        needs_namespaces
        job=': >mark; until [ -e go ]; do :; done; exit 7'
        mosrun --tree -C $PWD/keep sh -c "$job" </dev/null &>/dev/null & p=$!
        until_ok test -e mark; saved $p chkexit; wait $p; touch go
        for ahead in 1 2 3 4 5; do
            restart="echo $((p - ahead - 1)) >/proc/sys/kernel/ns_last_pid; mosrun -R keep.1"
            unshare -Urpf --mount-proc sh -c "$restart; echo \$? >status$ahead" 2>>errors &
        done
        for ahead in 1 2 3 4 5; do
            until_ok test -s status$ahead
            [ $(cat status$ahead) = 7 ] || fail "$ahead pids ahead: $(cat errors)"
        done
        "#,
    );
}

#[test]
fn what_cannot_be_kept_is_named() {
    script(
        r#"
        refuses() { word=$1; shift; why=$("$@" 2>&1) && fail "$*"; case $why in *"$word"*) ;; *) fail "$why, not: $word";; esac; }
        refuses "--tree" mosrun --tree -X /tmp -C keep true
        cat >calls.py <<'END'
import os, socket, time
outside = socket.create_connection(("127.0.0.1", int(open("port").read())))
open("mark", "w").close()
while not os.path.exists("go"): time.sleep(0.05)
END
        cat >hears.py <<'END'
import socket
ours = socket.create_server(("127.0.0.1", 0)); print(ours.getsockname()[1], file=open("port.new", "w"), flush=True)
import os; os.rename("port.new", "port"); theirs = ours.accept()[0]; theirs.recv(1)
END
        $python hears.py & hears=$!; until_ok test -e port
        mosrun --tree -C $PWD/keep $python calls.py & p=$!; until_ok test -e mark
        refuses "connected to 127.0.0.1:$(cat port)" mosmigrate --wait $p checkpoint
        [ -z "$(ls keep.* 2>/dev/null)" ] || fail "$(ls)"
        touch go; wait $p $hears; rm mark go
        cat >unheard.py <<'END'
import os, socket, time
ours = socket.socket(socket.AF_UNIX); ours.bind(""); ours.listen()
calls = socket.socket(socket.AF_UNIX); calls.connect(ours.getsockname()); calls.send(b"word")
open("mark", "w").close()
while not os.path.exists("go"): time.sleep(0.05)
assert ours.accept()[0].recv(9) == b"word"
END
        mosrun --tree -C $PWD/keep $python unheard.py & p=$!; until_ok test -e mark
        refuses "has not been accepted" mosmigrate --wait $p checkpoint
        touch go; wait $p || fail "its call is lost"
        mosrun --tree -C $PWD/keep sh -c 'sleep 100 & wait' & p=$!; until_ok known $p; saved $p
        # Its number is taken: the second one has it in a namespace of its own, and another one outside.
        mosrun -R keep.1 & second=$!
        other() { q=$(mosps | awk '$NF == 100 { print $1 }' | grep -vx "$(pgrep -P $p)"); }; until_ok other
        [ "$(awk '/^NSpid/ { print $NF }' /proc/$q/status)" = "$(pgrep -P $p)" ] || fail "$(grep NSpid /proc/$q/status)"
        move $q 2; at_node $q 2 || fail "it is not listed there"
        saved $second; kill $q; wait $second || fail "its status"
        saved $p chkexit; wait $p
        size=$(stat -c %s keep.1)
        for at in 100 $((size / 2)) $((size - 3)); do head -c $at keep.1 >cut; refuses damaged mosrun -R cut; done
        cp keep.1 spoilt; chmod u+w spoilt; printf spoilt | dd of=spoilt bs=1 seek=20000 conv=notrunc 2>/dev/null
        refuses "corrupt or improper" mosrun -R spoilt
        "#,
    );
}
