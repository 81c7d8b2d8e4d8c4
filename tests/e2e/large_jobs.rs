//! Checkpoints of frozen processes, and of jobs that are larger than their home.

use crate::support::fixtures::trees::{PRELUDE, script};
use crate::support::scripts::{placing, with};

/// Each of `$1` children holds 60 MB once it is remote, and checks them and its fds at the end.
const HOLDERS: &str = r#"
cat >holders.py <<'END'
import hashlib, mmap, os, signal, sys, time
shared, caught = mmap.mmap(-1, 4096), []
signal.signal(signal.SIGUSR1, lambda *_: caught.append(1))
def wait(name):
    while not os.path.exists(name): time.sleep(0.1)
for number in range(int(sys.argv[1])):
    if os.fork() == 0:
        memfd = os.memfd_create("own"); os.truncate(memfd, 4096); own = mmap.mmap(memfd, 4096)
        fds = os.listdir("/proc/self/fd")
        with open("pids", "a") as pids: print(os.getpid(), file=pids)
        wait(f"grow{os.getpid()}")
        data = bytearray(os.urandom(1 << 20) * 60)
        digest = own[:16] = hashlib.md5(data).digest()
        open(f"grown{os.getpid()}", "w").close()
        wait("go")
        assert os.pread(memfd, 16, 0) == digest
        shared[number] = 1 + len(caught) if (hashlib.md5(data).digest(), os.listdir("/proc/self/fd")) == (digest, fds) else 0
        os._exit(0)
for _ in range(int(sys.argv[1])): os.wait()
print(*shared[:int(sys.argv[1])])
END
counts() { [ "$(mosps | grep -c "$2")" = $1 ]; }
has_started() { [ "$(wc -l <pids)" = $1 ]; }
grow() { for it in $(cat pids); do move $it 2; touch grow$it; until_ok test -e grown$it; done; }
"#;

#[test]
fn frozen_processes_are_saved_and_stay_frozen() {
    script(&format!(
        r#"{HOLDERS}
        mosrun -C keep $python holders.py 2 >out & p=$!
        until_ok has_started 2; grow; set -- $(cat pids)
        move $1 freeze
        # The second is frozen as it leaves its server, as under "mos up --sbatch".
        echo 0 >../node-2/etc/mosix/up.joins; exec {{lock}}>etc/mosix/var/up.thaws; flock $lock
        move $2 preempt; exec {{lock}}>&-
        kill -USR1 $1 $2
        saved $p; saved $p
        counts 2 "is frozen" || fail "they were thawed"
        move $1 continue; move $2 2; touch go; wait $p
        [ "$(cat out)" = "2 2" ] || fail "after the checkpoint: $(cat out)"
        : >out; mosrun -R keep.2 || fail "its status"
        [ "$(cat out)" = "2 2" ] || fail "after the restart: $(cat out)"
        "#
    ));
}

#[test]
fn a_job_that_exceeds_its_home_is_saved_and_restarts_on_a_server() {
    placing(
        &["-n", "2", "--no-balance", "--memory", "240,8000"],
        &format!(
            r#"{PRELUDE}{HOLDERS}
            are_remote() {{ counts 4 " 2  *here .*holders"; }}
            mkdir own; FREEZE_DIR=$PWD/own mosrun -C keep $python holders.py 4 >out 2>errors & p=$!
            until_ok has_started 4; grow
            saved $p; until_ok are_remote
            saved $p chkexit; wait $p
            rmdir own; mosrun -R keep.2 & p=$!
            # One fits at home.
            until_ok counts 3 " 2  *here .*holders"; touch go; wait $p
            [ ! -s errors ] || fail "$(cat errors)"
            [ "$(cat out)" = "1 1 1 1" ] || fail "$(cat out)"
            "#
        ),
    );
}

#[test]
fn frozen_workers_continue_before_the_checkpoint_is_flushed_and_are_stored_once() {
    with(
        ("MOS_FAULT", "save.rest:wait"),
        &["-n", "2", "--no-balance"],
        &format!(
            r#"{PRELUDE}{HOLDERS}
            sed -i 's/[*] 60/* 70/' holders.py
            mosrun -C keep $python holders.py 1 >out 2>errors & p=$!
            until_ok has_started 1; grow
            # As on a login node.
            echo 0 >../node-2/etc/mosix/up.joins; exec {{lock}}>etc/mosix/var/up.thaws; flock $lock
            save $p & saver=$!
            is_back() {{ ls keep.1.* && at_node $(cat pids) 2; }}
            until_ok is_back; touch resume; wait $saver || fail "$(cat said)"
            saved $p; until_ok at_node $(cat pids) 2; exec {{lock}}>&-
            # A filesystem with reflinks has no second name.
            cp --reflink keep.1 copy 2>/dev/null || [ $(stat -c %s keep.2) -lt 40000000 ] || fail "$(ls -l)"
            touch go; wait $p; : >out; mosrun -R keep.2 || fail "its status"
            [ "$(cat out)" = 1 ] || fail "$(cat out errors)"
            "#
        ),
    );
}

/// The user's own freeze is not undone.
#[test]
fn a_new_warden_thaws_the_workers_of_an_interrupted_checkpoint() {
    with(
        ("MOS_FAULT", "save.image:stop"),
        &["-n", "2", "--no-balance", "--memory", "130,8000"],
        &format!(
            r#"{PRELUDE}{HOLDERS}
            mosrun -C keep $python holders.py 3 >out 2>errors & p=$!
            until_ok has_started 3; set -- $(cat pids)
            for it in $2 $3; do move $it 2; touch grow$it; until_ok test -e grown$it; done
            move $1 preempt
            # A new mover has the warden's command line until it calls exec.
            warden=$(pgrep -n -f "^mos-warden .*pid:$p,")
            mosmigrate $p checkpoint
            is_stopped() {{ mover=$(pgrep -r T -P $warden -x mos-mover); }}
            until_ok is_stopped
            is_frozen() {{ mosps | grep -q "^ *$1 .* P "; }}
            is_frozen $2 || is_frozen $3 || fail "none is frozen: $(mosps)"
            kill -9 $warden; kill -CONT $mover
            until_ok counts 2 " 2  *here .*holders"
            is_frozen $1 || fail "it was thawed: $(mosps)"
            move $1 continue; move $1 2; touch grow$1 go; wait $p
            [ "$(cat out)" = "1 1 1" ] || fail "$(cat out errors)"
            "#
        ),
    );
}

/// The job takes more than three quarters of home's memory.
#[test]
fn a_job_that_just_fits_is_saved_unfrozen_and_restarts_without_a_server() {
    placing(
        &["-n", "2", "--no-balance", "--memory", "200,8000"],
        &format!(
            r#"{PRELUDE}{HOLDERS}
            mosrun -C keep $python holders.py 2 >out 2>errors & p=$!
            until_ok has_started 2; grow
            saved $p chkexit & saver=$!
            while kill -0 $p 2>/dev/null; do counts 0 frozen || fail "it freezes a worker"; done
            wait $saver || fail "the save"; wait $p
            mos at 2 mosctl block >/dev/null
            mosrun -R keep.1 & p=$!
            are_running() {{ counts 3 holders && counts 0 frozen; }}
            until_ok are_running; touch go; wait $p
            [ "$(cat out)" = "1 1" ] || fail "$(cat out)"
            "#
        ),
    );
}
