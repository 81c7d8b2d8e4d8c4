//! The file cache saves requests, is never stale, and has no side effects.

use std::process::Command;

use crate::support::fixtures::coherence;
use crate::support::isolation::isolated;
use crate::support::{MOS, Scratch, compile, random, require, scripts};

fn run(script: &str) {
    let program = compile::gcc("files/prefetch.c", &[]);
    let setup = "cd $MOSIX_ROOT; echo text >a; echo text >b";
    let script = format!(
        "{setup}; cp '{}' p; {script} || fail status $?",
        program.display()
    );
    scripts::playground(2, &script);
}

#[test]
fn a_lock_on_a_file_that_earlier_runs_read_is_kept() {
    run("mosrun -L -2 sh -ec 'for how in read read read lock; do ./p $how $PWD/a $PWD/b; done'");
}

#[test]
fn a_lock_on_the_executable_is_kept_across_exec() {
    run("cp p q; mosrun -L -2 ./p exec $PWD/q");
}

#[test]
fn a_fifo_that_replaces_a_file_keeps_its_data_and_can_be_interrupted() {
    run("mosrun -L -2 ./p fifo $PWD/a $PWD/b");
}

#[test]
fn only_reads_update_the_access_time() {
    run("./p atime a b >expected; mosrun -L -2 ./p atime a b | diff expected -");
}

#[test]
fn a_closed_fd_is_not_found_by_a_relative_path() {
    run("mosrun -L -2 ./p closed a");
}

#[test]
fn only_procfs_listings_omit_the_number_of_the_channel() {
    let script = r#"
        mkdir numbers; touch numbers/{1..2100}; ulimit -Sn 1024
        for disabled in "" all; do
            prefix="env MOS_DISABLE=$disabled" remotely ls numbers /proc/self/fd
        done
        "#;
    traced(isolated(MOS), script);
}

#[test]
fn random_changes_are_seen_as_natively() {
    coherence::compare_with_native(100, "2 2");
}

/// Compares a scenario of `ahead.c` with its native run.
fn open_ahead(mode: &str) {
    let (program, seed) = (compile::gcc("files/ahead.c", &[]), random::seed() as u32);
    let script = format!(
        r#"
        cp '{}' p; umask 022
        for side in native remote; do
            mkdir -p $side/d{{0..39}}; for n in {{0..39}}; do seq $n 50 >$side/f$n; done
        done
        (cd native; ../p {mode} 0 {seed}) >expected || fail natively
        (cd remote; mosrun ../p {mode} 2 {seed}) >actual || fail remotely
        diff expected actual || fail "different results"
        grep -aq 'opened ahead' $MOS_LOG_FILE || fail "nothing was opened ahead"
        [ {mode} != pause ] || grep -aq revalidating $MOS_LOG_FILE || fail "old data was used"
        "#,
        program.display()
    );
    traced(isolated(MOS), &script);
}

#[test]
fn opening_ahead_releases_no_lock() {
    open_ahead("locks");
}

#[test]
fn no_fifo_is_opened_ahead() {
    open_ahead("fifo");
}

#[test]
fn opening_ahead_changes_no_access_time() {
    open_ahead("atime");
}

#[test]
fn files_that_were_opened_ahead_get_native_numbers_flags_and_offsets() {
    open_ahead("fds");
}

#[test]
fn a_change_by_another_thread_is_seen_in_a_file_that_was_opened_ahead() {
    open_ahead("thread");
}

#[test]
fn an_open_file_is_revalidated_after_a_pause() {
    open_ahead("pause");
}

/// A script that creates `modules` and its files, and runs it once.
fn modules() -> String {
    format!(
        r#"
        cp '{}' modules; echo 'int count[9000] = {{1}}; int next(void) {{ return ++*count; }}' >m.c
        gcc -shared -fPIC -o m.so m.c; for n in {{0..39}}; do cp m.so m$n.so; echo $n >m$n.txt; done
        is_cacheable() {{ [ $(date +%s) -gt $(($(stat -c %Z m39.so) + 2)) ]; }}
        until_ok is_cacheable; remotely ./modules
        "#,
        compile::gcc("files/modules.c", &["-pthread"]).display()
    )
}

/// Each module has two opens and four mappings. The limit allows a busy machine to let batches expire.
#[test]
fn a_second_process_loads_modules_with_few_requests() {
    let script = r#"
        remotely ./modules
        requests=$(sed -n '/request 110 /,/request 110 /p' $MOS_LOG_FILE | grep -ac 'reply of')
        [ $requests -gt 0 ] && [ $requests -lt 160 ] || fail "$requests requests"
        "#;
    traced(isolated(MOS), &(modules() + script));
}

#[test]
fn a_cached_library_is_not_loaded_from_a_noexec_mount() {
    let script = r#"
        mount --bind -o noexec m30.so m30.so; remotely ./modules; umount m30.so
        grep -q 0 expected || fail "the mount had no effect"
        "#;
    with_own_mounts(&(modules() + script));
}

/// Runs a script in the playground that `command` starts, with these functions:
///
/// - `remotely COMMAND...` compares the output with a native run. It sets `requests`, and `sent` to
///   the KiB in their replies.
/// - `check PREFIX...` does that for `reader`, on 4 MiB of `data`.
fn traced(mut command: Command, script: &str) {
    let (reader, scratch) = (
        compile::gcc("files/reader.c", &["-static"]),
        Scratch::new("traced"),
    );
    let script = format!(
        r#"
        cd $MOSIX_ROOT; cp '{}' reader; head -c 4M /dev/urandom >data
        case $(stat -fc %T .) in nfs|fuse*|v9fs) skip "a local temporary directory";; esac
        : >$MOS_LOG_FILE; chmod a+rwx $MOS_LOG_FILE; chmod a+rx . reader ${{MOS_LOG_FILE%/*}}
        remotely() {{
            : >$MOS_LOG_FILE
            echo | "$@" | cut -d' ' -f1 >expected
            echo | $prefix mosrun -L -2 "$@" | cut -d' ' -f1 | cmp - expected || fail "wrong output: $*"
            read -r requests sent < <(awk '/ reply of / {{ n++; b += $(NF-1) }} END {{ print n + 0, int(b / 1024) }}' $MOS_LOG_FILE)
            [ $requests -gt 0 ] || fail "no requests: $*"
        }}
        check() {{ prefix="$*" remotely ./reader data; }}
        {script}"#,
        reader.display()
    );
    command
        .env("MOS_LOG", "mos::migrate::deputy=trace,mos::guest::fs=trace")
        .env("MOS_LOG_FILE", scratch.path().join("log"))
        .env("LC_ALL", "C");
    scripts::run_by(command, &["-n", "2", "--no-balance"], &script);
}

/// A second store through a mapping changes no timestamp, like the rest of a write in progress.
#[test]
fn only_the_changed_parts_of_a_large_file_are_sent_again() {
    let script = r#"
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        check env MOS_DISABLE=shared-reads; [ $sent -ge 4096 ] || fail "not disabled"
        coproc ./reader data store
        for store in 1 2 3; do echo >&${COPROC[1]}; read -ru ${COPROC[0]}; check; done
        [ $sent -lt 512 ] || fail "$sent KiB sent for one byte"
        echo end >&${COPROC[1]}; wait
        "#;
    traced(isolated(MOS), script);
}

#[test]
fn a_small_file_is_shared_until_it_changes() {
    let script = r#"
        truncate -s 240K data; coproc ./reader data store
        for run in 1 2 3 4; do remotely cksum data; done
        for store in 1 2; do
            echo >&${COPROC[1]}; read -ru ${COPROC[0]}
            remotely cksum data; changed=$sent
            remotely cksum data; [ $((changed - sent)) -gt 200 ] || fail "$changed, then $sent KiB"
        done
        echo end >&${COPROC[1]}; wait
        "#;
    traced(isolated(MOS), script);
}

#[test]
fn other_jobs_reuse_attributes_links_and_listings() {
    let script = r#"
        long=$(printf %0100d 0); mkdir -p tree/d{1..20}
        for directory in tree/*; do ln -s /${long}{1..100} $directory; done
        for run in 1 2 3 4; do remotely find data; done
        # Each format needs one more kind of result, of at least 100 bytes for each of 2000 links.
        for format in %f %s %l; do
            remotely find tree -printf $format; first=$sent
            remotely find tree -printf $format; [ $((first - sent)) -gt 150 ] || fail "$format: $first, then $sent KiB"
        done
        ln -sfn other tree/d7/${long}7; mv tree/d8/{${long}8,new}
        remotely find tree -printf %f%s%l
        "#;
    traced(isolated(MOS), script);
}

#[test]
fn cached_data_is_released_when_memory_is_short() {
    let script = r#"
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        sed 's/^MemAvailable:.*/MemAvailable: 1024 kB/' /proc/meminfo >meminfo
        is_released() {
            local n
            mount --bind meminfo /proc/meminfo; sleep 1; umount -l /proc/meminfo
            until_ok mosrun -L -2 true; check; [ $sent -ge 3584 ]
        }
        until_ok is_released
        "#;
    with_own_mounts(script);
}

#[test]
fn a_read_only_mount_says_nothing_about_access_times_in_another() {
    let script = r#"
        mkdir rw ro; for n in {1..30}; do echo $n >rw/$n; done; mount --bind -o ro rw ro
        for last in 20 21 22; do
            ln -sf ../rw/30 rw/link; remotely cksum $(seq -f ro/%g $last) ro/link
            touch -a -d @1 rw/30; remotely test -e ro/link
            remotely cksum $(seq -f ro/%g $last)
            [ $(stat -c %X rw/30) = 1 ] || fail "an unused file was read"
        done
        umount ro
        "#;
    with_own_mounts(script);
}

fn with_own_mounts(script: &str) {
    if require::mount_namespace() {
        let mut command = isolated("unshare");
        command.args(["-m", MOS]);
        traced(command, script);
    }
}

#[test]
fn load_balancing_counts_only_the_syscalls_that_go_home() {
    let scratch = Scratch::new("counted");
    let log = scratch.path().join("log");
    let script = r#"
        cd $MOSIX_ROOT; head -c 5000 /dev/zero >data
        coproc mosrun -L -2 perl -e '
            open F, "data"; 1 while sysread F, $_, 1; getppid for 1..500;
            syswrite STDOUT, "\n"; select undef, undef, undef, 0.1 until -e "end"'
        read -ru ${COPROC[0]}; : >$MOS_LOG_FILE
        until_ok grep -aq 'sent home' $MOS_LOG_FILE; touch end; wait
        count=$(grep -ao 'sent home: [0-9]*' $MOS_LOG_FILE | tail -n1 | cut -c12-)
        [ $count -ge 500 ] && [ $count -lt 3000 ] || fail "$count syscalls"
        "#;
    let variables = [
        ("MOS_LOG", "mos::guest::control=trace"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    scripts::with_all(&variables, &["-n", "2", "--no-balance"], script);
}

#[test]
fn users_do_not_share_cached_data() {
    let script = r#"
        needs setpriv; chown 65534 data
        user="setpriv --reuid 65534 --regid 65534 --clear-groups"
        check; check $user; [ $sent -ge 4096 ] || fail "it read root's copy"
        check $user; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        chmod 0 data; ! $user mosrun -L -2 cat data >/dev/null || fail "it read without permission"
        "#;
    if require::root() {
        let scratch = Scratch::new("users");
        traced(isolated(scratch.copy_mos()), script);
    }
}

#[test]
fn a_tree_is_read_with_few_requests() {
    let script = r#"
        mkdir -p tree/{1..4}; for file in tree/{1..4}/{1..100}; do echo $file >$file; done
        at_most() { remotely "${@:2}"; [ $requests -le $1 ] || fail "$requests requests: $*"; }
        opens_ahead() { [ $(grep -ac 'opened ahead' $MOS_LOG_FILE) -ge 100 ] || fail "few were opened ahead"; }
        at_most 1000 grep -r 77 tree
        # Only files that the node already has are opened ahead.
        at_most 1000 grep -r 77 tree; opens_ahead
        at_most 400 du -b tree
        mkdir -p empty/{1..400}; remotely find empty; opens_ahead
        "#;
    traced(isolated(MOS), script);
}
