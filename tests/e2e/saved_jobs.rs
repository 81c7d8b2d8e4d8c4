//! `mos up --save` and `--continue` on a running cluster. `up` has the test with temporary ones.

use crate::support::fixtures::trees::script;

/// A job that prints a line for each of the files `step1` to `step3`.
const STEPS: &str = r#"
cat >steps.sh <<'END'
for n in 1 2 3; do until [ -e step$n ]; do sleep 0.05; done; echo $n; done
END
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
        wait $p; [ $? = 75 ] || fail "its status"
        # The order does not depend on modification times.
        touch run.2 step3; echo half >run.3.part-1
        mos up --continue run 2>said || fail "$(cat said)"; has "from $PWD/run.1$" said
        grep warning said | grep -v "in memory" && fail "it warns"
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        chmod u+w run.1; truncate -s -1 run.1
        mos up --continue run --truncate 2>said || fail "$(cat said)"
        has "run.1 is damaged" said; has "from $PWD/run.2$" said
        [ "$(xargs <out)" = "1 2 3" ] || fail "$(cat out)"
        cp run.2 copy.1; mos up --continue copy 2>said && fail "it has two names"; has "another name" said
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
