//! Kernels without `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`.

use crate::support::check_all;
use crate::support::fixtures::old_kernel::{compare, playground};

const OPTIONS: &[&str] = &["-n", "3", "--no-balance"];

#[test]
fn signals_neither_repeat_nor_lose_syscalls_and_requests() {
    playground(
        OPTIONS,
        r#"
        prints "ok once" mosrun $once 100 2 3 0
        prints "1 2 3 ok once" mosrun -C saved $once checkpoint
        prints "saved.1 saved.2 saved.3" echo saved.*
        prints "2 3 ok once" mosrun -R saved.2
        "#,
    );
}

#[test]
fn programs_start_remotely_from_the_queue_and_as_batch_jobs() {
    playground(
        OPTIONS,
        r#"
        export where='print syscall(2, $_ = "/proc/self/whereami", 0)'
        prints 222 mosrun -L -2 sh -c 'for i in 1 2 3; do perl -e "$where"; done'
        prints 3 mosrun mosrun -3 perl -e "$where"
        # Other tests may keep all CPUs busy.
        echo out-of-order 1 >etc/mosix/queue.conf; mossetpe || fail mossetpe
        prints 2 mosrun -q -2 perl -e "$where"
        prints 2 mosbatch -2 sh -c 'echo ${MOSIX_ROOT##*-}'
        "#,
    );
}

#[test]
fn guests_behave_as_they_do_natively() {
    check_all(["fork", "mapfile", "signest", "sigrestart"], |name| {
        compare(name, OPTIONS, ["twice", "route"])
    });
}
