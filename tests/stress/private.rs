//! Private files (`mosrun -X`) under random migration.

use crate::support::fixtures::private::{ALONE, WORK, built};
use crate::support::scripts::playground;
use crate::support::scripts::{shaken, with};

#[test]
fn private_files_are_there_while_their_programs_are_moved_about() {
    shaken(&format!(
        r#"{WORK}
        mosrun -X /scratch sh work.sh /scratch one >there 2>&1 || fail "$?: $(cat there)"
        same "moved"
        "#
    ));
}

#[test]
fn files_go_with_a_process_that_is_moved_about() {
    shaken(&format!(
        r#"{ALONE}
        for round in 1 2 3; do
            SHAKEN=1 mosrun -X /scratch $python alone.py /scratch >there 2>&1 || fail "$?: $(cat there)"
            diff here there || fail "moved"
        done
        "#
    ));
}

/// Memory is sent while it runs, as that of large processes is.
#[test]
fn the_bypass_is_laid_and_lifted_while_its_program_is_moved_about() {
    let script = r#"
        mosrun -X /scratch ./churn /scratch $PWD/end >said 2>&1 & p=$!
        until_ok grep -q -e bypassed -e FAIL said
        mosrun -X /scratch ./churn-static /scratch 2 >other 2>&1 || fail "$(cat other)"
        touch end; wait $p || fail "$(cat said)"
        "#;
    with(
        ("MOS_LIVE_FROM", "0"),
        &["-n", "3", "--shake", "300"],
        &(built("churn") + script),
    );
}

/// As for the other files, the earlier version stays in force.
#[test]
fn a_mistake_in_the_configuration_leaves_them_where_they_were() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; mkdir store; chmod 1777 store; store=$PWD/store
        for place in "1 O $store 3" "2 C $store 1"; do
            set -- $place; node=$1; shift
            mos at $node sh -c "echo $* >\$MOSIX_ROOT/etc/mosix/private.conf; mossetpe" || fail "node $node"
            mos at $node sh -c "echo $*x >\$MOSIX_ROOT/etc/mosix/private.conf"
            until_ok sh -c "mos at $node mosctl localstatus | grep 'earlier version is in use'"
        done
        cat >fill.py <<'END'
import os, sys, time
file, size = open("/scratch/full", "wb", buffering=0), 0
try:
    while size < 64 << 20: size += file.write(b"x" * 65536)
except OSError as error: print(error.strerror, size >> 20, len(os.listdir(sys.argv[1])), flush=True)
while not os.path.exists("go"): time.sleep(0.02)
END
        for where in -h -2; do
            rm -f go said; mosrun $where -X /scratch $(python) fill.py $store >said 2>&1 & p=$!
            until_ok grep . said; [ "$(cat said)" = "No space left on device 3 1" ] || fail "$where: $(cat said)"
            [ $where = -h ] || mosps --ron | grep -q "has no space for private files" || fail "$(mosps --ron)"
            touch go; wait $p || fail "$where: its status"
        done
        "#,
    );
}
