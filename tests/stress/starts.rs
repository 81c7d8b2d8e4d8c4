//! Remote starts under random migration.

use crate::support::scripts;

/// By the program interface, and against orders from outside at the same time.
#[test]
fn programs_move_themselves_and_start_others_while_they_are_moved() {
    scripts::shaken(
        r#"
        mosrun perl -e 'my $name = "/proc/self/migrate"; for (1 .. 150) {
            my $r = syscall(2, $name, 65, $_ % 3 + 1);
            die "open gave $r: $!" if $r != 0;
        }' || fail "a program could not move itself"
        mosrun bash -c 'for i in $(seq 40); do mosrun -2 sh -c "exit 4"; [ $? = 4 ] || exit 1; done' || fail "a start failed"
        "#,
    );
}
