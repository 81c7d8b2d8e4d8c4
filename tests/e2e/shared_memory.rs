//! Remote access to shared memory. The programs check their results, and the node that they ran on.

use crate::support::fixtures::shared_memory::{Setup, script};

/// Defines a module with one test for each case of the program of the same name. In each test, at
/// least `$processes` processes must have had accesses forwarded.
macro_rules! cases {
    ($program:ident, $processes:literal, { $($test:ident: $arguments:literal,)* }) => {
        mod $program {
            $(#[test]
            fn $test() {
                super::script(concat!(
                    "passes $bin/", stringify!($program), " ", $arguments, "; forwarded ", $processes
                ));
            })*
        }
    };
}

cases!(instructions, 1, {
    integer: "integer $seed 1",
    locked: "locked $seed 1",
    addressing_forms: "addressing $seed 1",
    strings: "strings $seed 1",
    x87: "x87 $seed 1",
    unsupported_ones_send_the_process_home: "unsupported $seed 1",
    unusual_operands_give_correct_results: "unusual $seed 1",
});

#[test]
fn the_vector_instructions_of_this_cpu() {
    script(
        "passes $bin/instructions sse $seed 1
        if grep -qw avx2 /proc/cpuinfo; then passes $bin/instructions avx $seed 1; fi
        if grep -qw avx512vl /proc/cpuinfo; then
            for group in avx512 avx512_unusual; do passes $bin/instructions $group $seed 1; done
        fi
        forwarded 1",
    );
}

cases!(copies, 1, {
    registers_and_flags_are_the_cpus: "registers",
    a_fault_has_the_right_address: "truncated",
});

/// The settings select glibc's vector loops, with ordinary and non-temporal stores.
#[test]
fn a_large_copy_takes_few_requests() {
    let setup = Setup {
        logs_requests: true,
        ..Setup::default()
    };
    setup.run(
        r#"
        loops=glibc.cpu.x86_rep_movsb_threshold=9000000:glibc.cpu.x86_rep_stosb_threshold=9000000
        for threshold in 9000000 100000; do
            before=$(requests)
            GLIBC_TUNABLES=$loops:glibc.cpu.x86_non_temporal_threshold=$threshold passes $bin/copies library
            count=$(($(requests) - before))
            [ $count -lt 120 ] || fail "$count requests, with those of the migration"
        done
        forwarded 2
        "#,
    );
}

cases!(litmus, 2, {
    message_passing: "message_passing 30",
    fenced_store_buffering: "store_buffering 10",
    atomic_counters: "counters 50",
    stores_neither_tear_nor_touch_other_bytes: "tearing 40",
    no_wakeup_is_lost: "wakeups 8",
    stores_do_not_overtake_io: "io_ordering 10",
});

cases!(mappings, 1, {
    file_mapped_at_home: "at_home file",
    file_mapped_remotely: "remotely file",
    anonymous_mapped_at_home: "at_home anonymous",
    anonymous_mapped_remotely: "remotely anonymous",
    memfd_mapped_at_home: "at_home memfd",
    memfd_mapped_remotely: "remotely memfd",
    posix_mapped_at_home: "at_home posix",
    posix_mapped_remotely: "remotely posix",
    sysv_attached_at_home: "at_home sysv",
    sysv_attached_remotely: "remotely sysv",
    sysv_detached_remotely: "detach",
    named_semaphore: "named_semaphore",
    buffers_of_forwarded_syscalls: "buffers",
    buffers_of_local_syscalls: "local_buffers",
    libc_string_functions: "libc_strings",
    mprotect_and_msync: "protect",
    partial_munmap_and_replacement: "unmap",
    mremap_sends_the_process_home: "remap",
    remote_fork: "forks",
    threads: "threads",
    a_thread_that_blocks_sigbus: "thread_blocks_sigbus",
    private_after_shared_at_home: "also_private shared_at_home",
    private_after_shared: "also_private shared_first",
    shared_after_private: "also_private private_first",
    a_read_only_copy_sees_later_writes: "later_write array",
    a_read_only_copy_in_dev_shm_sees_later_writes: "later_write /dev/shm/$OBJECT",
});

#[test]
fn files_of_different_filesystems_with_one_inode_number_are_distinct() {
    script(
        r#"
        needs_namespaces; mkdir a b
        unshare -m true && unshare=-m || unshare=-Urm
        for order in shared_first private_first; do
            unshare $unshare sh -c 'mount -t tmpfs a a && mount -t tmpfs b b && exec "$@"' - \
                mosrun $bin/mappings same_inode $order || fail "$order: $(tail $MOS_LOG_FILE)"
        done
        forwarded 2
        "#,
    );
}

cases!(signals, 1, {
    sigsegv_handled: "handled",
    sigsegv_blocked: "blocked",
    sigsegv_ignored: "ignored",
    a_truncated_file_raises_sigbus: "truncated",
    a_write_to_a_read_only_mapping_raises_sigsegv: "read_only",
    division_by_zero_raises_sigfpe: "division",
    handlers_neither_repeat_nor_lose_accesses: "asynchronous",
});

cases!(futexes, 1, {
    waits_time_out: "timed",
    signals_interrupt_or_restart_waits: "interrupted",
    migration_during_a_wait: "migrated",
    requeue_and_wake_op: "two_words",
    private_operations_on_shared_memory: "private_flag",
    futex2: "futex2",
    a_killed_holder_leaves_a_mutex_locked: "killed_holder",
    a_killed_holder_releases_a_robust_mutex: "robust",
    a_robust_mutex_locked_before_migration_is_released: "robust_held_at_migration",
    priority_inheritance_sends_the_process_home: "priority_inheritance",
});

#[test]
fn memory_with_a_single_user_migrates_with_it() {
    script("passes $bin/mappings single_user; not_forwarded");
}

/// Sandboxed services have seccomp filters too. No other test uses this uid.
#[test]
fn another_users_filtered_process_is_not_taken_for_a_second_user() {
    crate::support::scripts::as_root(
        1,
        r#"
        needs /usr/bin/python3
        mosrun sleep 300 & all=$!; until_ok known $all
        cd $(mktemp -d -p /tmp); trap 'rm -r $PWD' EXIT; chown 4713 .
        job='import mmap, os
memory = mmap.mmap(-1, 4096); os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
memory[0] = 1; print("on node", os.open("/proc/self/whereami", os.O_CREAT))'
        setpriv --reuid 4713 --regid 4713 --clear-groups \
            env -i PATH=$PATH HOME=$PWD MOS_LOG=mos::shm=debug MOS_LOG_FILE=$PWD/log \
            mos playground -n 2 --no-balance -- mosrun /usr/bin/python3 -Sc "$job" &>out
        grep "on node 2" out && ! grep -s "forwards accesses" log || fail "$(cat out log)"
        "#,
    );
}

#[test]
fn read_only_files_are_copied() {
    script(
        "for file in array /dev/shm/$OBJECT; do passes $bin/mappings read_only $file; done
        passes $bin/mappings partial_page
        not_forwarded",
    );
}

#[test]
fn python_pool() {
    script("passes python3 $data/pools.py pool fork; forwarded 2 /dev/shm/");
}

#[test]
fn python_process_pool_executor() {
    script("passes python3 $data/pools.py executor spawn; forwarded 2 /dev/shm/");
}

#[test]
fn a_high_access_rate_sends_the_process_home() {
    script(
        r#"
        MOS_DISABLE= mosrun -L -2 $bin/worker fast & job=$!
        explained() { mosps -w -p $job | grep -F $PWD/shared | grep accesses/s; }
        until_ok explained; counts; forwarded 1 $PWD/shared
        migrations() { mosps -n | awk -v p=$job '$1 == p { print $6 }'; }
        before=$(migrations); counts; counts
        at_node $job here && [ $(migrations) = $before ] || fail "it left home again"
        touch stop; wait $job || fail "status $?"
        "#,
    );
}

#[test]
fn a_low_access_rate_does_not() {
    script(
        r#"
        MOS_DISABLE= mosrun -L -2 $bin/worker slow & job=$!
        for round in {1..10}; do counts; done
        at_node $job 2 || fail "it was sent home"
        touch stop; wait $job || fail "status $?"
        forwarded 1 $PWD/shared
        "#,
    );
}

#[test]
fn mos_disable_keeps_the_process_at_home() {
    script(
        r#"
        MOS_DISABLE=remote-shm mosrun -2 $bin/worker slow & job=$!
        counts; until_ok at_node $job here
        refused $job 2 "it shares memory: $PWD/shared"
        touch stop; wait $job || fail "status $?"
        not_forwarded
        "#,
    );
}

#[test]
fn a_checkpoint_keeps_the_memory_shared() {
    script(
        r#"
        [ $(id -u) = 0 ] || needs_namespaces
        mosrun -C $PWD/saved $bin/worker pair >status 2>errors & job=$!
        counts; at_node $worker 2 || fail "not remote"; forwarded 1
        mosmigrate --wait $job checkpoint || fail "checkpoint: $(cat errors)"
        until_ok at_node $worker 2; counts
        touch stop; wait $job && [ "$(cat status)" = 0 ] || fail "after the checkpoint: $(cat status errors)"
        : >status
        mosrun -R saved.1 && [ "$(cat status)" = 0 ] || fail "after the restart: $(cat status errors)"
        "#,
    );
}

#[test]
fn freezing_keeps_the_memory_shared() {
    script(
        r#"
        mosrun $bin/worker slow & job=$!
        counts; move $job 2; counts; forwarded 1
        move $job freeze
        printf x | dd of=shared bs=1 seek=4095 conv=notrunc status=none
        move $job continue; counts
        move $job 3; counts; at_node $job 3 || fail "not remote"
        touch stop; wait $job || fail "status $?"
        read counter expected < <(od -An -td8 -N16 shared)
        [ $counter = $expected ] || fail "the file has $counter of $expected increments"
        [ "$(tail -c1 shared)" = x ] || fail "a write to the file was undone"
        "#,
    );
}

/// Kills the hosts of this playground, as a node failure would.
const KILL_HOSTS: &str =
    "for daemon in $(pgrep -P $PPID); do pgrep -P $daemon -f ^mos-host | xargs -r kill -9; done";

#[test]
fn a_lost_node_ends_only_its_guest() {
    script(&format!(
        r#"
        mosrun $bin/worker pair >status & job=$!
        counts; at_node $worker 2 || fail "not remote"; forwarded 1
        {KILL_HOSTS}
        wait $job || fail "the parent's status is $?"
        [ $(cat status) = 9 ] || fail "the child's wait status is $(cat status)"
        "#
    ));
}

#[test]
fn survive_does_not_repeat_an_access() {
    script(&format!(
        r#"
        FREEZE_DIR=$PWD mosrun --survive $bin/worker once 2>errors & job=$!
        until_ok grep 0 shared; move $job 2; touch start; until_ok grep 1 shared
        {KILL_HOSTS}
        touch stop; wait $job; status=$?
        [ $status = 0 ] || fail "status $status: $(cat errors)"
        [ $(cat shared) = 1 ] || fail "the increment was made $(cat shared) times"
        forwarded 1
        "#
    ));
}

const SAMPLE: &str = "
    passes $bin/mappings at_home anonymous; passes $bin/mappings remotely sysv
    passes $bin/signals asynchronous; passes $bin/futexes interrupted
    forwarded 4";

#[test]
fn as_an_ordinary_user() {
    Setup {
        unprivileged: true,
        ..Setup::default()
    }
    .run(SAMPLE);
}

#[test]
fn on_an_old_kernel() {
    Setup {
        old_kernel: true,
        ..Setup::default()
    }
    .run(SAMPLE);
}
