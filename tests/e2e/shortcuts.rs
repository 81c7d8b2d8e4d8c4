//! Pipes and connections between two processes that are away: their bytes do not pass home, and the programs notice nothing.

use crate::support::fixtures::shortcuts::PRELUDE;
use crate::support::scripts::playground;

#[test]
fn bytes_do_not_pass_home() {
    let script = r#"
        few_at_home() { part=$(mosrun -L -2 ./streams $1 30 whole) || { echo $1 >wrong; return 0; }; [ $part -lt 25 ]; }
        for kind in pipe unix tcp; do until_ok few_at_home $kind; done
        [ ! -e wrong ] || fail "$(cat wrong)"
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// An answer of the program interface is the result of an open, and may be the number of a descriptor.
#[test]
fn an_answer_of_the_interface_is_no_descriptor() {
    let script = r#"
        sed -i 's|^while (<STDIN>) {|$lock = "/proc/self/lock"; & $n % 997 or syscall(2, $lock, 65, 1) == 0 or die "lock: $!";|' checks
        begin; end
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}
