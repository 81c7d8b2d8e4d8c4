//! Remote fork and exec under random migration, at each fault point, and in large numbers.

use mos::migrate::fault::POINTS;

use crate::support::fixtures::families::WORK;
use crate::support::scripts::{faulty, playground, shaken};

#[test]
fn families_do_the_same_while_they_are_moved_about() {
    shaken(&format!(
        r#"{WORK}
        sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/here 2>&1
        for round in 1 2 3; do
            mosrun sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/there 2>&1; [ $? = 7 ] || fail "its status: $(cat $MOSIX_ROOT/there)"
            diff $MOSIX_ROOT/here $MOSIX_ROOT/there || fail "it does something else"
        done
        "#
    ));
}

/// A child that was made away, and then its parent, are sent on and home.
#[test]
fn no_failed_move_of_a_member_harms_its_family() {
    for point in POINTS {
        let faults = match point.starts_with("source.") {
            true => vec![format!("mos-host/{point}")],
            false => vec![
                format!("node-3/{point}:die"),
                format!("mos-mover/{point}:die"),
            ],
        };
        // One that runs there already is lost with its host.
        for fault in faults
            .iter()
            .filter(|fault| *fault != "node-3/target.running:die")
        {
            faulty(
                fault,
                r#"
        cd $MOSIX_ROOT; mkfifo words; exec 3<>words
        mosrun -L -2 sh -c '(read word <&3; echo $word; exit 5) & echo $!; wait $!; echo $?; (exit 7)' >said 2>&1 & root=$!
        until_ok test -s said; read child <said
        for to in 3 home; do for one in $child $root; do mosmigrate --wait $one $to; done; done
        echo heard >&3; wait $root
        [ "$? $(xargs <said)" = "7 $child heard 5" ] || fail "$MOS_FAULT: $(cat said)"
        "#,
            );
        }
    }
}

#[test]
fn five_hundred_of_one_family_are_on_one_node() {
    playground(
        2,
        r#"
        said=$(mosrun -L -2 perl -e 'pipe R, W; $where = "/proc/self/whereami";
            for (1 .. 500) { fork // die and next; close W; <R>; syscall 231, syscall 2, $where, 0 }
            close W; $n{$? >> 8}++ while wait > 0; print "@{[%n]}"')
        [ "$said" = "2 500" ] || fail "$said"
        "#,
    );
}
