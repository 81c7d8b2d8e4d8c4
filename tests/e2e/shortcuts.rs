//! Pipes and connections between two processes that are away: their bytes do not pass home, and the programs notice nothing.

use mos::migrate::fault::LINK_POINT;

use crate::support::fixtures::shortcuts::PRELUDE;
use crate::support::scripts::{faulty, playground};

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

#[test]
fn nor_do_those_of_waits_with_a_signal_mask() {
    let script = r#"
        few_at_home() { part=$(mosrun -L -2 ./masks $1 2000) || { echo $1 >wrong; return 0; }; [ $part -lt 50 ]; }
        for how in ppoll pselect epoll; do
            ./masks $how 2000 >/dev/null || fail "natively: $how"
            until_ok few_at_home $how
        done
        [ ! -e wrong ] || fail "$(cat wrong)"
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// Forks, copies, flags, `pselect`, `epoll`, signals, opens by other names.
#[test]
fn whatever_is_done_with_them_the_bytes_are_the_same() {
    let script = r#"
        for kind in pipe unix tcp; do
            mosrun -L -2 ./streams $kind 30 || fail $kind
        done
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// xz polls, and does not wait in reads and writes.
#[test]
fn pipelines_give_what_they_give_natively() {
    let script = r#"
needs xz
        for line in "seq 1500000 | xz -0 | xz -d | gzip -1 | zcat | md5sum" "yes | tr y n | head -c 20000000 | tail -n 1"; do
            line="$line; echo \${PIPESTATUS[@]}"
            [ "$(mosrun -L -2 bash -c "$line" 2>&1)" = "$(bash -c "$line" 2>&1)" ] || fail "$line"
        done
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// Both hosts live, and agree by way of home on what has arrived.
#[test]
fn a_link_that_breaks_loses_nothing() {
    let script = r#"
        for kind in pipe unix tcp; do mosrun -L -2 ./streams $kind 20 whole >/dev/null || fail $kind; done
        seq 2000000 >numbers; mospipe -2 -L "dd if=numbers status=none bs=5000" -3 -L "cmp - numbers" || fail "between two trees"
        "#;
    faulty(LINK_POINT, &format!("{PRELUDE}{script}"));
}
