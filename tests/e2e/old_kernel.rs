//! Kernels without `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`.

use crate::support::fixtures::old_kernel::{compare, playground};
use crate::support::{check_all, source};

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
fn effects_of_threads_happen_once_despite_losses() {
    let text = r#"
        export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
        gcc -pthread -o threads $program || fail gcc
        exceeds() { [ $(stat -c %s effects) -gt $1 ]; }
        works_on() { until_ok at_node $p $1; until_ok exceeds $(($(stat -c %s effects) + 16)); }
        mosrun --survive -l ./threads >out 2>&1 & p=$!
        until_ok test -s effects
        for round in 1 2; do
            move $p 2; works_on 2
            kill -9 $(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID)); works_on 3
        done
        touch stop; wait $p; [ "$(cat out)" = ok ] || fail "$(cat out)"
        "#;
    let program = source("recovery/effects.c");
    playground(OPTIONS, &format!("program={program:?}{text}"));
}

#[test]
fn guests_behave_as_they_do_natively() {
    check_all(["fork", "mapfile", "signest", "sigrestart"], |name| {
        compare(name, OPTIONS, ["twice", "route"])
    });
}
