//! Checkpoints of process trees: in rapid succession, at each fault point, and under random migration.

#[path = "../e2e/tree_state.rs"]
mod state;

use mos::migrate::fault::SAVE_POINTS;

use crate::support::fixtures::trees::{PRELUDE, script};
use crate::support::scripts;

/// It would never end if each checkpoint had it begin anew.
#[test]
fn a_sleep_ends_however_often_it_is_saved() {
    script(
        r#"
        ends() {
            mosrun $tree -C $PWD/keep -N1 "$@" & p=$!
            until_ok known $p
            while kill -0 $p 2>/dev/null; do save $p; done; wait $p || fail "$tree $*: its status"
            rm -f keep.*
        }
        for tree in "" --tree; do
            ends sleep 1.5
            ends $python -c 'import select; select.select([], [], [], 1); select.poll().poll(1000)'
        done
        # A write that is interrupted by it is whole all the same.
        cat >write.py <<'END'
import os, time
ours, theirs = os.pipe()
if os.fork() == 0:
    os.close(theirs); size = 0
    while part := os.read(ours, 1 << 16): size += len(part); time.sleep(0.01)
    print("read", size, flush=True); os._exit(0)
print("written", os.write(theirs, b"x" * 5000000), flush=True); os.close(theirs); os.wait()
END
        mosrun --tree -C $PWD/keep -N1 $python write.py >out & p=$!
        until_ok known $p
        while kill -0 $p 2>/dev/null; do save $p; done; wait $p
        [ "$(sort out | tr '\n' ' ')" = "read 5000000 written 5000000 " ] || fail "$(cat out)"
        : >out; mosrun -R keep.1; [ -z "$(grep -v 5000000 out | tr -d '\000')" ] || fail "later: $(cat out)"
        "#,
    );
}

/// Wherever it fails, all of them run on, and an earlier checkpoint is there.
#[test]
fn whatever_fails_nothing_is_lost() {
    for point in SAVE_POINTS {
        for fault in [point.to_string(), format!("{point}:die")] {
            script(&format!(
                r#"
                export MOS_LIVE_FROM=0
                cat >lines.sh <<'END'
while read line; do echo $line >>count; done < <(while :; do echo line; sleep 0.01; done)
END
                begin() {{ "$@" & p=$!; until_ok known $p; : >count; until_ok test -s count; }}
                begin mosrun --tree -C $PWD/keep -N1 bash lines.sh; saved $p chkexit; wait $p; cp keep.1 good
                case {fault} in save.*)
                    begin env MOS_FAULT={fault} mosrun --tree -C $PWD/keep -N1 bash lines.sh
                    save $p && cp -f keep.1 good
                    : >count; until_ok test -s count
                    pkill -9 -P $p; kill -9 $p; wait $p;;
                *) MOS_FAULT={fault} mosrun -R keep.1 && fail "it is said to have gone on";; esac
                cmp keep.1 good || fail "the good one is lost"
                begin mosrun -R keep.1
                kill -9 $p; wait $p; until_ok sh -c '! mosps | grep -q lines.sh'
                "#
            ));
        }
    }
}

/// Nobody takes one of them away while they are being made, and an order that comes meanwhile is not lost behind another.
#[test]
fn they_go_on_while_all_is_shaken() {
    let text = r#"
        mosrun --tree -C $PWD/keep sh -c 'for n in 1 2 3 4 5; do sleep 1000 & all="$all $!"; done; touch mark; until [ -e go ]; do :; done
            kill $all; for pid in $all; do wait $pid; echo $?; done' >out & p=$!
        until_ok test -e mark
        for number in 1 2 3 4; do
            saved $p chkexit; wait $p
            mosrun -R keep.$number 2>errors & p=$!
            until_ok goes_on $p; known $p || fail "$(cat errors)"
        done
        touch go; wait $p || fail "status $?: $(cat errors)"
        [ "$(xargs <out)" = "143 143 143 143 143" ] || fail "$(cat out)"
        "#;
    scripts::balanced(&["-n", "3", "--shake", "100"], &format!("{PRELUDE}{text}"));
}
