//! Private files (`mosrun -X`) under random migration.

use crate::support::fixtures::private::{ALONE, WORK, built};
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
            mosrun -X /scratch $python alone.py /scratch >there 2>&1 || fail "$?: $(cat there)"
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
