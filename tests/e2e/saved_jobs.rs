//! `mos up --save` and `--continue` on a running cluster. `up` has the test with temporary ones.

use crate::support::fixtures::trees::{PRELUDE, script};
use crate::support::scripts::faulty;

/// A job that prints a line for each of the files `step1` to `step3`.
const STEPS: &str = r#"
cat >steps.sh <<'END'
for n in 1 2 3; do until [ -e step$n ]; do sleep 0.05; done; echo $n; done
END
# If a restart has needed a PID namespace, the warden is in it, and knows the job by another pid.
wardens() {
    pgrep "$@" -f "^mos-warden .*pid:$p," || pgrep "$@" --ns $(pgrep -o -P $p) --nslist pid -f "^mos-warden "
}
is_stopped() { mover=$(pgrep -r T -P $(wardens -n) -x mos-mover); }
has() { grep -q -e "$1" $2 || fail "no '$1' in $2: $(cat $2)"; }
"#;

#[test]
fn the_newest_complete_checkpoint_is_continued() {
    script(&format!(
        r#"{STEPS}
        mos up --continue run 2>said && fail "it continues nothing"; has "no complete checkpoint" said
        mos up -C run -N2 -- -L sh steps.sh >>out & p=$!
        for n in 1 2; do touch step$n; until_ok grep $n out; saved $p; done
        mos up --continue run 2>said && fail "it runs twice"; has "still running, as process $p" said
        mos up --save run >said || fail "it is not saved"; has "saved in $PWD/run.1;" said
        [ ! -e .run.lock ] || fail "the lock file is left"
        wait $p; [ $? = 75 ] || fail "its status"
        # The order does not depend on modification times.
        touch run.2 step3; echo half >run.3.part-1
        mos up --continue run 2>said || fail "$(cat said)"; has "from $PWD/run.1$" said
        grep warning said | grep -v "in memory" && fail "it warns"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        mos up --continue run 2>said && fail "it finishes twice"; has "has finished" said
        rm .run.done; chmod u+w run.1; truncate -s -1 run.1
        mos up --continue run --truncate 2>said || fail "$(cat said)"
        has "run.1 is damaged" said; has "from $PWD/run.2$" said
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        cp run.2 copy.1; mos up --continue copy 2>said && fail "it has two names"; has "another name" said
        "#
    ));
}

const REPLACE_WARDEN: &str = r#"
    replace_warden() {
        old=$(wardens -n); kill -9 $old
        is_replaced() { [ $(wardens | wc -l) = 2 ] && ! kill -0 $old && known $p; }
        until_ok is_replaced
    }
"#;

#[test]
fn a_new_warden_continues_the_series_of_checkpoints() {
    script(&format!(
        r#"{STEPS}{REPLACE_WARDEN}
        mosrun --tree -C run -L sh steps.sh >>out & p=$!
        touch step1; until_ok grep 1 out; saved $p; cp run.1 first
        replace_warden; saved $p chkexit; wait $p
        cmp first run.1 || fail "run.1 was replaced"

        mosrun -R run.2 & p=$!
        touch step2; until_ok grep 2 out
        replace_warden; saved $p chkexit; wait $p
        [ "$(echo run.* ckpt.*)" = "run.1 run.2 run.3 ckpt.*" ] || fail "$(ls)"
        touch step3; mosrun -R run.3 || fail "status $?"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        "#
    ));
}

#[test]
fn a_new_warden_saves_the_orphans_of_the_last_checkpoint() {
    script(&format!(
        r#"{STEPS}{REPLACE_WARDEN}
        mosrun --tree -C run -L sh -c '(sleep 999 &); echo 0; exec sleep 998' >out 2>errors & p=$!
        until_ok grep 0 out; saved $p
        replace_warden; saved $p chkexit; wait $p
        for name in run.1 run.2; do mosrun -I $name >said 2>&1; has "sleep 999" said; done
        "#
    ));
}

#[test]
fn a_new_warden_keeps_periodic_checkpoints_off() {
    script(&format!(
        r#"{STEPS}{REPLACE_WARDEN}
        mkfifo go
        mosrun -L -A5 python3 -uc 'import os
path = "/proc/self/checkpointinterval"
os.open(path, os.O_CREAT | os.O_WRONLY, 0)
print("off")
open("go").read()
print(os.open(path, os.O_CREAT))' >out & p=$!
        until_ok grep off out; replace_warden; : >go; wait $p
        [ "$(xargs <out)" = "off 0" ] || fail "$(cat out)"
        "#
    ));
}

#[test]
fn a_job_continues_if_it_cannot_be_saved() {
    script(&format!(
        r#"{STEPS}
        mos up -C missing/run --save-on-term -- -L sh steps.sh >out 2>said & p=$!
        touch step1; until_ok grep 1 out; has "cannot be written to $PWD/missing" said
        kill $p; until_ok grep "was not saved, and continues" said
        mkdir missing; touch step2; until_ok grep 2 out
        kill $p; wait $p; [ $? = 75 ] || fail "its status: $(cat said)"; has "to continue it" said
        touch step3; mos up --continue missing/run 2>errors || fail "$(cat errors)"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        grep "after the checkpoint" errors && fail "the messages of mos count as output"
        "#
    ));
}

/// The job's own lines look like those of mos.
#[test]
fn a_restart_neither_removes_nor_overlooks_later_output() {
    script(&format!(
        r#"{STEPS}
        cat >alone.py <<'END'
import os, time
for n in "123":
    while not os.path.exists("step" + n): time.sleep(0.05)
    print(n, flush=True)
END
        for job in "sh steps.sh" "$python alone.py"; do
            rm -f step? log run.*; touch step1
            mos up -C run --save-on-term -- -L $job >log 2>&1 & p=$!
            until_ok grep -x 1 log; kill $p; wait $p; has "to continue it" log
            cp -p log stopped; cp .run.stopped record
            echo "mos up: a line of the user" >>log; cp log changed
            mos up --continue run 2>said & p=$!
            until_ok grep "log. was modified after the checkpoint" said
            cmp log changed || fail "$(cat log)"
            mos up --save run >said 2>&1 || fail "$(cat said)"; wait $p; rm -f run.2*
            cp -p stopped log; cp record .run.stopped; touch step2 step3; seq 2 3 >>stopped
            mos up --continue run 2>said || fail "$(cat said)"
            grep "after the checkpoint" said && fail "the messages of mos count as output"
            cmp log stopped || fail "$(cat log)"
            [ ! -e .run.stopped ] || fail "the record is left"
        done
        "#
    ));
}

/// While it is saved, the shell has the file only on other descriptors than 1 and 2.
#[test]
fn every_restart_continues_after_the_messages_of_mos_up() {
    script(
        r#"
        echo 'echo 1; mosmigrate --wait $$ chkexit >/dev/null 2>&1; echo 2' >tree.sh
        cat >alone.py <<'END'
import os, time
print(1, flush=True)
while not os.path.exists("go"): time.sleep(0.02)
print(2)
END
        is_clean() { cmp out expected && ! grep "the checkpoint" said || fail "$1: $(cat out said)"; }
        stop() {
            rm -f go out run.* .run.*; mos up -C run --save-on-term -- -L "$@" >out 2>&1 & p=$!
            [ $1 = sh ] || { until_ok grep -x 1 out; kill $p; }
            wait $p; grep -q "the job is saved" out || fail "$(cat out)"
            touch go; { cat out; echo 2; } >expected
        }
        stop sh tree.sh; mosrun -R run.1 2>said; is_clean "mosrun -R"
        mosrun -R run.1 2>said; grep -q "was modified after" said || fail "the job's output is overlooked"
        stop sh tree.sh; mos up --continue run 2>said; is_clean --continue
        stop $python alone.py; mosrun -R run.1 2>said; is_clean "a single process"

        stop $python alone.py; sed '$d' out >other; mosrun -R run.1 -O 1=other 2>said
        grep -v "the job is saved" expected | cmp - other || fail "-O: $(cat other said)"

        stop $python alone.py; mos up --continue run >>out 2>&1
        grep -q "continuing from" out && [ "$(tail -n 1 out)" = 2 ] && ! grep "the checkpoint" out || fail "$(cat out)"

        mkdir old; cd old; stop $python ../alone.py; cd ..; mv old new; cd new
        mosrun -R run.1 2>said; is_clean "a moved directory"
        "#,
    );
}

/// The first checkpoint has a frozen member, so it releases its members before it is complete.
#[test]
fn a_queued_checkpoint_keeps_its_members_and_their_requests() {
    faulty(
        "save.file:wait,save.written:stop",
        &format!(
            r#"{PRELUDE}{STEPS}
            cat >child.py <<'END'
import os, sys, time
if os.fork(): os.wait(); sys.exit()
with open("pid", "w") as file: print(os.getpid(), file=file)
while not os.path.exists("go"): time.sleep(0.02)
open("thawed", "w").close()
END
            touch resume; mosrun -C keep $python child.py & p=$!
            until_ok test -s pid; move $(cat pid) freeze
            save $p & saver=$!
            until_ok is_stopped; rm resume; mosmigrate $p checkpoint; known $p
            kill -CONT $mover; wait $saver || fail "$(cat said)"
            until_ok pgrep -P $(wardens -n) -x mos-mover
            mosmigrate $(cat pid) continue; known $p; touch resume
            until_ok is_stopped; kill -CONT $mover; until_ok test -e keep.2
            touch go; until_ok test -e thawed; wait $p
            "#
        ),
    );
}

/// A directory with the name of an earlier checkpoint cannot be removed, which is the last step of a save.
#[test]
fn a_save_that_fails_after_naming_its_file_is_a_failure() {
    script(&format!(
        r#"{STEPS}
        mkdir run.1.earlier-1
        mos up -C run --save-on-term -- -L sh steps.sh >>out 2>errors & p=$!
        touch step1; until_ok grep 1 out
        timeout 20 mos up --save run 2>said; has "was not saved" said; [ -e run.1 ] || fail "no file"
        kill $p; until_ok grep "was not saved, and continues" errors
        touch step2 step3; wait $p || fail "its status"
        grep "to continue it" errors && fail "it counts as saved"
        mos up --continue run 2>said && fail "it finishes twice"; has "has finished" said
        rm step3; mos up -R run.1 2>said & p=$!
        until_ok test ! -e .run.done; touch step3; wait $p || fail "$(cat said)"
        [ -e .run.done ] || fail "its end is not recorded"
        mos up -C run -- false 2>said; [ ! -e .run.done ] || fail "a new command counts as finished"
        "#
    ));
}

/// The first checkpoint is refused, because its directory is missing.
#[test]
fn a_process_that_asks_to_migrate_during_a_checkpoint_migrates_afterwards() {
    faulty(
        "save.file:stop",
        &format!(
            r#"{PRELUDE}{STEPS}
            cat >asks.py <<'END'
import os, sys, time
def wait(name):
    while not os.path.exists(name): time.sleep(0.02)
if os.fork(): os.wait(); sys.exit()
with open("pid", "w") as file: print(os.getpid(), file=file)
wait("ask")
os.close(os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2))
open("moved", "w").close()
wait("go")
END
            is_asking() {{ [ "$(cut -d ' ' -f 1,5 /proc/$(cat pid)/syscall)" = "257 0x2" ]; }}
            for expected in 1 0; do
                rm -f pid ask moved go
                mosrun -C saved/keep $python asks.py & p=$!
                until_ok test -s pid; save $p & saver=$!
                until_ok is_stopped; touch ask; until_ok is_asking; kill -CONT $mover
                wait $saver; [ $? = $expected ] || fail "$(cat said)"
                until_ok test -e moved; at_node $(cat pid) 2 || fail "it has stayed"
                touch go; wait $p; mkdir -p saved
            done
            "#
        ),
    );
}

/// One makes itself known to the warden, as the template of a pool's workers does.
#[test]
fn an_orphan_that_appears_during_a_checkpoint_is_saved_or_reported() {
    faulty(
        "save.file:stop",
        &format!(
            r#"{PRELUDE}{STEPS}
            sed -i '1i true 2>/dev/null </proc/self/nmigs' steps.sh
            mosrun --tree -C keep sh -c 'echo 0; until [ -e fork ]; do sleep 0.05; done
                (sh steps.sh &); (sleep 100 & echo $! >unknown); touch forked
                until grep -q 3 out; do sleep 0.05; done' >out 2>errors & p=$!
            until_ok grep 0 out; save $p chkexit & saver=$!
            until_ok is_stopped; touch step1 fork; until_ok test -e forked; until_ok grep 1 out
            kill -CONT $mover; wait $saver || fail "$(cat said)"; wait $p
            kill $(cat unknown); has "omits orphaned process $(cat unknown)," errors
            mosrun -I keep.1 >said 2>&1; has " sh steps.sh" said
            touch step2 step3; mosrun -R keep.1 || fail "its status"
            [ "$(xargs <out)" = "0 1 2 3" ] || fail "$(cat out)"
            "#
        ),
    );
}

#[test]
fn an_orphan_that_appears_during_a_checkpoint_migrates_only_afterwards() {
    faulty(
        "save.file:stop,save.image:wait",
        &format!(
            r#"{PRELUDE}{STEPS}
            cat >orphan.py <<'END'
import os, time
with open("pid", "w") as file: print(os.getpid(), file=file)
while not os.path.exists("go"): time.sleep(0.02)
END
            echo "true 2>/dev/null </proc/self/nmigs; exec $python orphan.py" >orphan.sh
            mosrun --tree -C keep sh -c "echo 0; until [ -e fork ]; do sleep 0.05; done
                (sh orphan.sh &); touch forked; until [ -e go ]; do sleep 0.05; done" >out & p=$!
            until_ok grep 0 out; save $p & saver=$!
            until_ok is_stopped; touch fork; until_ok test -e forked -a -s pid
            kill -CONT $mover; until_ok at_node $(cat pid) leaving
            mosmigrate $(cat pid) 2; known $p
            touch resume; wait $saver || fail "$(cat said)"
            until_ok at_node $(cat pid) 2; touch go; wait $p
            "#
        ),
    );
}

#[test]
fn a_job_with_unread_input_is_not_stopped() {
    script(&format!(
        r#"{STEPS}
        echo 'echo 0; until [ -e read ]; do sleep 0.05; done; cat; . ./steps.sh' >tree.sh
        cat >alone.py <<'END'
import os, time
def wait(name):
    while not os.path.exists(name): time.sleep(0.05)
print(0, flush=True); wait("read"); print(input(), flush=True); wait("step3"); print(1, 2, 3)
END
        for job in "sh tree.sh" "$python alone.py"; do
            rm -f read step? run.* out
            echo data | mos up -C run -- -L $job >>out 2>errors & p=$!
            until_ok grep 0 out; has "standard input is a pipe" errors
            mos up --save run 2>said && fail "its input is lost"; has "5 bytes of its input" said
            touch read; until_ok grep data out
            mos up --save run >said 2>&1 || fail "$(cat said)"; wait $p
            touch step1 step2 step3; mos up --continue run 2>said || fail "$(cat said)"
            has "standard input was a pipe" said
            [ "$(xargs <out)" = "0 data 1 2 3" ] || fail "$(cat out)"
        done
        "#
    ));
}

#[test]
fn names_that_end_with_a_number_are_distinct() {
    script(&format!(
        r#"{STEPS}
        touch step1
        mos up -C v1.100 -- -L sh steps.sh >>low 2>errors & low=$!; until_ok grep 1 low; saved $low
        mos up -C v1.200 -- -L sh steps.sh >>high 2>>errors & high=$!; until_ok grep 1 high
        grep -e "in use" -e replaces errors && fail "they share a name"
        mos up --save v1 2>said && fail "it stops another job"
        mos up --save v1.200 >said || fail "it is not saved"; has "continue $PWD/v1.200$" said
        wait $high; kill $low || fail "it stops the other job"; wait $low
        touch step2 step3
        mos up --continue v1 2>errors && fail "it selects any job"; has "another name" errors
        cp v1.200 v1.101
        mos up --continue v1.100 2>errors && fail "it ignores a replaced file"; has "another name" errors
        rm -f v1.101; mos up --continue v1.100 2>errors || fail "$(cat errors)"
        [ "$(xargs <low) $(xargs <high)" = "1 2 3 1" ] || fail "$(cat low high)"
        $(sed 's/.*run: //' said) 2>errors || fail "$(cat errors)"
        [ "$(xargs <high)" = "1 2 3" ] || fail "$(cat high)"
        "#
    ));
}

#[test]
fn a_checkpoint_without_a_name_is_restarted_once_at_a_time() {
    script(&format!(
        r#"{STEPS}
        mosrun -L sh steps.sh >>out & first=$!
        touch step1; until_ok grep 1 out; saved $first chkexit; wait $first
        mos up -R ckpt.$first.1 2>errors & p=$!
        touch step2; until_ok grep 2 out
        timeout 20 mos up -R ckpt.$first.1 2>said; has "still running, as process $p" said
        touch step3; wait $p; [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out errors)"
        "#
    ));
}

#[test]
fn a_job_without_a_terminal_learns_that_it_has_outgrown_its_space() {
    script(
        r#"
        needs_namespaces; mkdir small
        unshare -Urm sh -c "mount -t tmpfs -o size=4k none small &&
            exec mosrun --workers -L -C small/run $python -c 'import time; time.sleep(100)'" 2>said & p=$!
        until_ok grep "cannot be saved until there is room" said; kill $p
        "#,
    );
}

/// With `-N1`, each checkpoint replaces the previous one.
#[test]
fn a_full_disk_leaves_the_job_running_and_its_checkpoint_usable() {
    script(&format!(
        r#"{STEPS}
        needs_namespaces; mkdir small; touch step1
        unshare -Urm sh -c "mount -t tmpfs -o size=32m none small &&
            exec mosrun --tree -C small/run -N1 sh steps.sh" >out 2>errors & p=$!
        until_ok grep 1 out; saved $p
        disk=/proc/$p/root$PWD/small
        cat /dev/zero >$disk/filler 2>/dev/null; truncate -s -16K $disk/filler
        for request in checkpoint chkexit; do
            save $p $request && fail "it is saved"; has "No space left" said
        done
        [ "$(ls -A $disk | xargs)" = "filler run.1" ] || fail "$(ls -A $disk)"
        cp $disk/run.1 small; touch step2 step3; wait $p || fail "its status"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out errors)"
        echo 1 >out; mosrun -R small/run.1 2>errors || fail "$(cat errors)"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out errors)"
        "#
    ));
}

#[test]
fn a_lack_of_space_or_namespaces_is_reported_at_the_start() {
    script(
        r#"
        mos up -C run --workers=100000 -m 200000 -- --version 2>said >/dev/null
        grep -q "too little for a checkpoint" said || fail "$(cat said)"
        needs_namespaces
        unshare -Ur sh -c 'for kind in user pid; do echo 0 >/proc/sys/user/max_${kind}_namespaces; done
            MOS_SSH=false exec setpriv --bounding-set=-all --inh-caps=-all mos up -C run beta -- true' 2>said
        grep -q "can be saved but not restarted here" said || fail "$(cat said)"
        "#,
    );
}

/// As after a reboot. A spawned worker opens its semaphores and arrays by name.
#[test]
fn files_in_dev_shm_get_their_names_back() {
    script(
        r#"
        cat >shm.py <<'END'
import _multiprocessing, os, time
name, directory = f"/lock-{os.getpid()}", f"/dev/shm/arrays_{os.getpid()}_1"
lock = _multiprocessing.SemLock(1, 0, 1, name, False)
os.mkdir(directory)
with open(directory + "/array", "w") as file: file.write("data")
with open("mark", "w") as file: print("/dev/shm/sem." + name[1:], directory, file=file)
while not os.path.exists("go"): time.sleep(0.02)
_multiprocessing.SemLock._rebuild(0, 1, 1, name).release()
print(lock.acquire(False), open(directory + "/array").read())
END
        mosrun --tree -C keep $python shm.py >out & p=$!
        until_ok test -s mark; saved $p chkexit; wait $p
        rm -r $(cat mark); touch go; mosrun -R keep.1; rm -rf $(cat mark)
        [ "$(cat out)" = "True data" ] || fail "$(cat out)"
        "#,
    );
}

#[test]
fn other_closed_files_in_dev_shm_are_reported() {
    script(
        r#"
        directory=$(mktemp -d /dev/shm/scratchXXXXXX); touch $directory/older
        cat >shm.py <<'END'
import os, sys, time
with open(sys.argv[1], "w") as file: file.write("data")
open("mark", "w").close()
while not os.path.exists("go"): time.sleep(0.02)
END
        is_named() { grep -q "omits the closed file .$directory/made., " $1 || fail "$1: $(cat $1)"; }
        # The start time of a process is rounded down.
        until_ok $python -c "import os, time; assert time.time() > os.stat('$directory/older').st_ctime + 0.05"
        for kind in "" --tree; do
            rm -f mark go keep.* restart
            mosrun $kind -C keep $python shm.py $directory/made 2>>errors$kind & p=$!
            until_ok test -e mark; saved $p chkexit; wait $p; is_named errors$kind
            mosrun -R keep.1 2>restart & p=$!
            until_ok grep omits restart; is_named restart; until_ok known $p
            saved $p chkexit; wait $p
            touch go; mosrun -R keep.2 2>restart || fail "$(cat restart)"; is_named restart
        done
        rm -r $directory
        "#,
    );
}

#[test]
fn closed_files_in_dev_shm_neither_disturb_nor_delay_a_job_that_continues() {
    script(
        r#"
        directory=$(mktemp -d /dev/shm/scratchXXXXXX)
        lists() { mosrun -I $1 2>&1 | grep -q "$2"; }
        for kind in "" --tree; do
            rm -f keep.* $directory/*
            mosrun $kind -C keep sleep 100 2>errors & p=$!
            until_ok grep -x sleep /proc/$p/comm; touch $directory/other; saved $p
            lists keep.1 "omits the closed file .*$directory/other" || fail "it is not stored"
            lists keep.1 "were examined" && fail "the search is incomplete"
            (cd $directory; touch $(seq 5000)); saved $p
            lists keep.2 "only 5000 entries were examined" || fail "the search is not limited"
            [ ! -s errors ] || fail "$(cat errors)"
            saved $p chkexit; wait $p
            lists keep.3 "and 5000 more" && ! lists keep.3 "were examined" || fail "$(cat errors)"
        done
        rm -r $directory
        "#,
    );
}

/// The checkpoint is edited so that it names another vDSO.
#[test]
fn a_job_migrates_and_is_saved_again_under_another_kernel() {
    script(
        r#"
        cat >edit.py <<'END'
import os, re, struct, sys, zlib
data = open(sys.argv[1], "rb").read()
(start,), text = struct.unpack("<Q", data[-16:-8]), b""
at = start + 8
while length := struct.unpack_from("<I", data, at)[0]:
    chunk = data[at + 8:at + 8 + length % (1 << 31)]
    text, at = text + (zlib.decompress(chunk, -15) if length >> 31 else chunk), at + 8 + len(chunk)
text, count = re.subn(rb'vdso_hash:"\w', b'vdso_hash:"x', text)
assert count > 0
os.remove(sys.argv[1])
open(sys.argv[1], "wb").write(data[:start + 8] + struct.pack("<II", len(text), zlib.crc32(text)) + text + bytes(4) + data[-16:])
END
        cat >clock.py <<'END'
import os, time
open("mark", "w").close()
last = time.monotonic()
while not os.path.exists("go"):
    time.sleep(0.01)
    assert last < (last := time.monotonic()) and abs(time.time() - os.stat("mark").st_mtime) < 3600
print("finished")
END
        mosrun -C keep $python clock.py >out & p=$!
        until_ok test -e mark
        for number in 1 2; do
            saved $p chkexit; wait $p; $python edit.py keep.$number || fail "the edit"
            mosrun -R keep.$number 2>errors & p=$!
            until_ok grep clock.py /proc/$p/cmdline; move $p 2; move $p home; move $p 2
        done
        touch go; wait $p; [ "$(cat out)" = finished ] || fail "$(cat out errors)"
        "#,
    );
}
