//! `mosrun -S` under random migration.

use crate::support::scripts;

#[test]
fn a_queue_works_while_all_of_it_moves() {
    scripts::shaken(
        r#"
        seq -f 'x=$(echo %g | cat); echo $x >>out; exit $((x %% 3 == 0))' 30 >list
        mosrun -S4 list,failed; [ $? = 10 ] || fail "status"
        [ "$(sort -n out)" = "$(seq 30)" ] || fail "$(cat out)"
        [ $(wc -l <failed) = 10 ] || fail "$(cat failed)"
        "#,
    );
}
