//! Private temporary files: `mosrun -X`.

use crate::support::fixtures::private::{ALONE, WORK, built};
use crate::support::scripts;

fn playground(nodes: u32, script: &str) {
    scripts::playground(
        nodes,
        &format!("unshare -m true || needs_namespaces\n{script}"),
    );
}

#[test]
fn ordinary_programs_do_the_same_with_private_files() {
    playground(
        2,
        &format!(
            r#"{WORK}
        mosrun -X /scratch sh work.sh /scratch one >there 2>&1 || fail "$? at home: $(cat there)"
        same "at home"
        mosrun -L -2 -X /scratch sh work.sh /scratch two >there 2>&1 || fail "$? away: $(cat there)"
        same "away"
        "#
        ),
    );
}

/// Tools that open the directory they write to, only to name files in it.
#[test]
fn files_are_copied_moved_and_installed_there() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; mkdir native tree tree/in; echo one >one; echo two >two; echo deep >tree/in/deep
        cat >work.sh <<'END'
to=$1; cp one $to; cp one two $to; cp -t $to two; cp -r tree $to; cat $to/one $to/two $to/tree/in/deep
echo three >three; mv three $to; cat $to/three; [ ! -e three ] || echo "three is still there"
install -m 640 one $to/installed; install -t $to/tree one two; stat -c %a $to/installed
mv $to/one $to/two $to/tree/in; ln $to/three $to/tree; stat -c %h $to/tree/three; cp -a $to/tree $to/again
find $to -type f -printf '%P %s\n' | sort; rm -r $to/tree; ls $to
END
        cat >by.py <<'END'
import os, sys
there = os.open(sys.argv[1], os.O_PATH | os.O_DIRECTORY)
file = os.open("by", os.O_CREAT | os.O_RDWR, 0o600, dir_fd=there); os.write(file, b"written"); os.lseek(file, 0, 0)
print(os.read(file, 9), os.stat("by", dir_fd=there).st_size, os.path.samestat(os.fstat(there), os.stat(sys.argv[1])))
os.rename("by", sys.argv[1] + "/other", src_dir_fd=there); print(os.path.exists(sys.argv[1] + "/other"))
os.unlink("other", dir_fd=there); print("other" in os.listdir(sys.argv[1]), flush=True)
os.symlink("x", "link", dir_fd=there)
END
        sh work.sh $PWD/native >here 2>&1 || fail "natively: $(cat here)"
        python3 by.py $PWD/native >by || fail "natively"
        for where in -h -2; do
            mosrun $where -X /scratch sh work.sh /scratch >there 2>&1 || fail "$where: $(cat there)"
            diff here there || fail "$where"
            mosrun $where -X /scratch cp one two /scratch || fail "$where: cp"
            mosrun $where -X /scratch $(python) by.py /scratch >there 2>said || fail "$where: $(cat said)"
            diff by there || fail "$where"
            [ ! -e /scratch ] || fail "others see it"
        done
        "#,
    );
}

#[test]
fn files_go_with_a_process_that_is_alone() {
    playground(
        2,
        &format!(
            r#"{ALONE}
        mosrun -L -2 -X /scratch $python alone.py /scratch >there 2>&1 || fail "$?: $(cat there)"
        diff here there || fail "away"
        # Where a guest finds no room it goes home.
        mkdir store; chmod 1777 store; store=$PWD/store
        mos at 2 sh -c "echo C $store 1 >\$MOSIX_ROOT/etc/mosix/private.conf"
        mosrun -2 -X /scratch $python -c 'import os, time
file = open("/scratch/a", "w+b", buffering=0)
for i in range(48): file.write(bytes([i]) * 65536)
file.seek(0); print(len(file.read()), flush=True)
while not os.path.exists("go"): time.sleep(0.02)' >said & p=$!
        until_ok grep -q 3145728 said
        mosps --ron | grep -q "has no space for private files" || fail "$(mosps --ron)"
        touch go; wait $p || fail "its status"
        "#
        ),
    );
}

/// The program sees by its library's code that calls take the bypass, and that nothing is left of that where it goes.
#[test]
fn calls_take_the_bypass_and_do_the_same() {
    playground(
        3,
        &(built("churn")
            + r#"
        mkdir native; ./churn native 0.1 >said && grep -qx "as it was" said && ! grep -q bypassed said || fail "natively: $(cat said)"
        for program in churn churn-static; do
            rm -f end said; mosrun -2 -X /scratch ./$program /scratch $PWD/end >said 2>&1 & p=$!
            until_ok grep -q -e bypassed -e FAIL said
            for to in 3 2 3 home; do move $p $to; done
            touch end; wait $p || fail "$program: $(cat said)"
            [ "$(echo $(cat said))" = "bypassed as it was ok churn" ] || fail "$program: $(cat said)"
        done
        "#),
    );
}

/// No permit stops a program that makes its calls from where the bypass is.
#[test]
fn a_guest_that_fills_the_store_behind_its_host_goes_home() {
    playground(
        2,
        &(built("greedy")
            + r#"
        mosrun -2 -X /scratch ./greedy /scratch/file >said 2>&1 & p=$!
        until_ok sh -c 'mosps --ron | grep -q "limit on private files"'
        kill $p
        "#),
    );
}

/// What is in a private directory is one program's, and ends with it; others have other files there, or none.
#[test]
fn nobody_else_sees_them() {
    playground(
        1,
        r#"
        cd $MOSIX_ROOT; mkdir seen; echo real >seen/file; seen=$PWD/seen
        [ "$(mosrun -X $seen sh -c "cat $seen/file 2>/dev/null; ls $seen; echo own >$seen/file; cat $seen/file")" = own ] || fail "the program"
        [ "$(cat seen/file)" = real ] || fail "the real one was written"
        # One private directory in another, and a name that ends as theirs.
        mosrun -X $seen -X $seen/in sh -c "echo a >$seen/x; echo b >$seen/in/x; cat $seen/x $seen/in/x; mv $seen/x $PWD/out; cat out" >said 2>&1
        [ "$(cat said)" = "$(printf 'a\nb\na')" ] || fail "$(cat said)"
        # mosrun within mosrun keeps what is private, and can add nothing.
        mosrun -X $seen sh -c "echo a >$seen/x; mosrun -X $seen cat $seen/x" | grep -q a || fail "again"
        mosrun sh -c "mosrun -X $seen true" 2>said && fail "within another"
        grep -q "pass it with -X to the outermost mosrun" said || fail "$(cat said)"
        for wrong in tmp /a/../b /etc/x /; do
            mosrun -X $wrong true 2>said && fail "$wrong"; grep -q "private-directory name ($wrong)" said || fail "$(cat said)"
        done
        "#,
    );
}

#[test]
fn no_program_has_more_of_them_than_it_is_granted() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; mkdir store; echo "O $PWD/store 3" >etc/mosix/private.conf
        cat >fill.py <<'END'
import os, sys
file, size = open("/scratch/full", "wb", buffering=0), 0
try:
    while size < 64 << 20: size += file.write(b"x" * 65536)
except OSError as error: print(error.strerror, size >> 20, os.listdir("/scratch"))
file.seek(0); file.write(b"y"); os.truncate("/scratch/full", 0); print(file.write(b"z" * 65536))
print(len(os.listdir(sys.argv[1])))
END
        for where in -h -2; do
            mosrun $where -X /scratch python3 fill.py $PWD/store >said 2>&1 || fail "$where: $(cat said)"
            [ "$(tr '\n' ' ' <said)" = "No space left on device 3 ['full'] 65536 1 " ] || fail "$where: $(cat said)"
        done
        until_ok sh -c '[ -z "$(ls store)" ]'
        # Without a directory, 10 megabytes are in memory.
        echo "C $PWD/store" >etc/mosix/private.conf
        mosrun -X /scratch python3 fill.py / >said 2>&1 || fail "$(cat said)"
        grep -q "device 10 " said || fail "$(cat said)"
        "#,
    );
}

/// What was left by a tree that was killed with all who served it is removed by the next one.
#[test]
fn nothing_is_left_of_them() {
    playground(
        1,
        r#"
        cd $MOSIX_ROOT; mkdir store; echo "O $PWD/store" >etc/mosix/private.conf
        mosrun -X /scratch sh -c 'echo a >/scratch/a; while :; do :; done' & p=$!
        until_ok sh -c 'ls store/*/0/a'
        wardens() { for w in $(pgrep -x mos-warden); do grep -qz "^MOSIX_ROOT=$MOSIX_ROOT$" /proc/$w/environ && echo $w; done; }
        kill -9 $(wardens); kill -9 $p; wait $p; [ "$(ls store | wc -l)" = 1 ] || fail "$(ls store)"
        mosrun -X /scratch true; until_ok sh -c '[ -z "$(ls store)" ]'
        # A killed warden alone is replaced, and the files stay.
        mosrun -X /scratch sh -c 'echo a >/scratch/a; while [ ! -e go ]; do sleep 0.05; done; cat /scratch/a' >said & p=$!
        until_ok sh -c 'ls store/*/0/a'
        kill -9 $(wardens | tail -n 1); touch go
        wait $p || fail "its status"; [ "$(cat said)" = a ] || fail "$(cat said)"
        "#,
    );
}

#[test]
fn a_checkpoint_has_them() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        cat >work.py <<'END'
import os, tempfile, time
tempfile.tempdir = "/scratch"
os.mkdir("/scratch/in"); open("/scratch/in/closed", "w").write("closed"); os.chmod("/scratch/in/closed", 0o400)
named, unnamed = open("/scratch/named", "w+"), tempfile.TemporaryFile("w+")
for file in named, unnamed: file.write("kept"); file.flush(); file.seek(2)
open("ready", "w")
while not os.path.exists("go"): time.sleep(0.02)
print(named.read(), unnamed.read(), open("/scratch/in/closed").read(), oct(os.stat("/scratch/in/closed").st_mode), sorted(os.listdir("/scratch")))
END
        python=$(python)
        for where in -h -2; do
            rm -f go ready
            mosrun $where -C c -X /scratch $python work.py >out & p=$!
            until_ok test -e ready
            mosmigrate --wait $p checkpoint >said 2>&1 || fail "$(cat said)"
            kill -9 $p; wait $p 2>/dev/null; touch go
            mosrun -I c.1 | grep -q "private .*/scratch/in/closed" || fail "$(mosrun -I c.1)"
            mosrun -R c.1 || fail "its status"
            [ "$(cat out)" = "pt pt closed 0o100400 ['in', 'named']" ] || fail "$where: $(cat out)"
        done
        "#,
    );
}

/// Names of one file, times, and holes, which take no space in the checkpoint or afterwards.
#[test]
fn a_checkpoint_has_them_as_they_were() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; mkdir store; echo "O $PWD/store 3" >etc/mosix/private.conf
        cat >work.py <<'END'
import os, tempfile, time
os.mkdir("/scratch/in"); open("/scratch/one", "w").write("one"); os.link("/scratch/one", "/scratch/in/two")
os.utime("/scratch/one", (5, 1234.5)); os.utime("/scratch/in", (5, 99))
large, unnamed = open("/scratch/large", "w+b", buffering=0), tempfile.TemporaryFile(dir="/scratch", buffering=0)
for file in large, unnamed: file.truncate(600 << 20); os.pwrite(file.fileno(), b"deep", 500 << 20)
open("ready", "w")
while not os.path.exists("go"): time.sleep(0.02)
one, two = os.stat("/scratch/one"), os.stat("/scratch/in/two")
print(os.path.samestat(one, two), one.st_nlink, one.st_mtime, os.stat("/scratch/in").st_mtime)
for file in large, unnamed:
    facts = os.fstat(file.fileno())
    print(facts.st_size >> 20, facts.st_blocks < 2048, os.pread(file.fileno(), 6, (500 << 20) - 1), os.pread(file.fileno(), 1, 0))
END
        python=$(python)
        for where in -h -2; do
            rm -f go ready
            mosrun $where -C c -X /scratch $python work.py >out & p=$!
            until_ok test -e ready
            mosmigrate --wait $p checkpoint >said 2>&1 || fail "$(cat said)"
            kill -9 $p; wait $p 2>/dev/null; touch go
            [ $(stat -c %s c.1) -lt 50000000 ] || fail "$(stat -c %s c.1) bytes"
            mosrun -R c.1 || fail "its status"
            printf '%s\n' 'True 2 1234.5 99.0' "600 True b'\x00deep\x00' b'\x00'" "600 True b'\x00deep\x00' b'\x00'" >expected
            diff expected out || fail "$where"
        done
        "#,
    );
}

#[test]
fn the_number_of_one_that_was_read_is_free_for_another() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        cat >again.py <<'END'
import os, sys
for name in "/scratch/one", "real":
    with open(name, "wb", 0) as file:
        for _ in range(9): file.write(b"x")
    with open("/scratch/one", "rb", 0) as file: print(len(file.read()), os.path.getsize(name), flush=True)
if len(sys.argv) < 3: os.execv(sys.executable, [sys.executable, *sys.argv, "again"])
END
        said=$(mosrun -L -2 -X /scratch $(python) again.py 2>&1 | xargs)
        [ "$said" = "9 9 9 9 9 9 9 9 9 9 9 9" ] || fail "$said"
        "#,
    );
}
