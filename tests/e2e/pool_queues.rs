//! The fast path for Python's queues.

use crate::support::fixtures::shared_memory::Setup;

/// `queues ARG...` runs `queues.py`, whose processes migrate only at their own request.
fn run(script: &str) {
    let setup = Setup {
        logs_requests: true,
        ..Setup::default()
    };
    setup.run(&format!(
        r#"queues() {{ passes --workers=2 -L -h ${{PYTHON:-$(python)}} $data/queues.py "$@"; }}
        {script}"#
    ));
}

#[test]
fn a_task_takes_at_most_two_requests_and_no_access_to_a_lock() {
    run(r#"
        queues fork pool executor
        not_forwarded
        count=$(queue_requests)
        [ $count -ge 400 -a $count -lt 800 ] || fail "$count requests for 400 tasks"
    "#);
}

#[test]
fn spawned_workers_use_it_too() {
    run("TASKS=10 queues spawn pool; not_forwarded");
}

#[test]
fn a_worker_takes_no_task_after_its_last() {
    run("queues fork max_tasks; not_forwarded");
}

#[test]
fn messages_may_exceed_every_buffer() {
    run("queues fork sizes; not_forwarded");
}

#[test]
fn timeouts_and_errors_are_native() {
    run("queues fork limits; used_queues");
}

#[test]
fn signals_and_migrations_neither_lose_nor_repeat_a_message() {
    run("queues fork interrupted exactly_once; used_queues");
}

#[test]
fn it_can_be_disabled() {
    run(r#"
        TASKS=4 MOS_DISABLE=pool-queues,shm-rate-limit queues fork pool
        forwarded 1
        [ $(queue_requests) = 0 ] || fail "the fast path was used"
        MOS_DISABLE=pool-queues mosrun -b env | grep PYTHONPATH=$XDG_CACHE_HOME && fail "-b sets the hook"
        mosrun -b env | grep -q PYTHONPATH=$XDG_CACHE_HOME || fail "-b sets no hook"
    "#);
}
