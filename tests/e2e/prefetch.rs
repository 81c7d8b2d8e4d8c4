//! The file cache saves requests, is never stale, and has no side effects.

use mos::sys::spawn::fresh;

use crate::support::fixtures::coherence;
use crate::support::{MOS, compile, require, scripts};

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
fn random_changes_are_seen_as_natively() {
    coherence::compare_with_native(100, "2 2");
}

/// Provides `reader`, and 4 MiB of `data`.
fn with_large_file(script: &str) -> String {
    let reader = compile::gcc("files/reader.c", &[]);
    format!(
        r#"
        cd $MOSIX_ROOT; cp '{}' reader; head -c 4M /dev/urandom >data; chmod a+rx . reader
        case $(stat -fc %T .) in ext2/ext3|xfs|btrfs) ;; *) skip "a temporary directory on ext4, XFS or Btrfs";; esac
        is_old() {{ [ $(($(date +%s%3N) - $(stat -c %.3Z data | tr -d .,))) -gt 1050 ]; }}
        # Sets `sent`, in KiB.
        check() {{
            until_ok is_old
            read -r expected _ < <(echo | ./reader data)
            read -r sum sent < <(echo | "$@" mosrun -L -2 ./reader data)
            [ "$sum" = $expected ] || fail "wrong data"
        }}
        {script}"#,
        reader.display()
    )
}

#[test]
fn a_large_file_is_sent_once_until_it_changes() {
    let script = r#"
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        check env MOS_DISABLE=shared-reads; [ $sent -ge 4096 ] || fail "not disabled"
        coproc ./reader data store
        for store in 1 2; do echo >&${COPROC[1]}; read -ru ${COPROC[0]}; check; done
        echo end >&${COPROC[1]}; wait
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent after the writer has gone"
        "#;
    scripts::playground(2, &with_large_file(script));
}

#[test]
fn a_small_file_is_shared_until_it_changes() {
    let script = r#"
        truncate -s 100K data; coproc ./reader data store
        is_shared() {
            mosrun -L -2 cat /proc/self/io data /proc/self/io | cat >out
            tail -n +8 out | cmp -n 100K data - || fail "wrong data"
            set -- $(grep -ao 'rchar: [0-9]*' out); [ $(($4 - $2)) -lt 50000 ]
        }
        for store in 1 2; do
            echo >&${COPROC[1]}; read -ru ${COPROC[0]}; until_ok is_old
            ! is_shared || fail "not sent"; until_ok is_shared
        done
        echo end >&${COPROC[1]}; wait
        "#;
    scripts::playground(2, &with_large_file(script));
}

#[test]
fn cached_data_is_released_when_memory_is_short() {
    let probe = fresh("unshare").args(["-m", "true"]).output();
    if !require::that(
        probe.is_ok_and(|it| it.status.success()),
        "a mount namespace",
    ) {
        return;
    }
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
    let mut command = fresh("unshare");
    command.args(["-m", MOS]);
    scripts::run_by(
        command,
        &["-n", "2", "--no-balance"],
        &with_large_file(script),
    );
}

#[test]
fn load_balancing_counts_only_the_syscalls_that_go_home() {
    let scratch = crate::support::Scratch::new("counted");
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
        ("MOS_LOG", "mos::guest::task::load=trace"),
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
    scripts::as_root(2, &with_large_file(script));
}

#[test]
fn a_tree_is_read_with_about_one_request_for_each_file() {
    let scratch = crate::support::Scratch::new("requests");
    let log = scratch.path().join("log");
    let script = r#"
        cd $MOSIX_ROOT; mkdir -p tree/{1..4}; for file in tree/{1..4}/{1..100}; do echo $file >$file; done
        at_most() {
            : >$MOS_LOG_FILE; mosrun -L -2 "${@:2}" >actual; "${@:2}" | cmp - actual || fail "$*"
            count=$(grep -ac ' request ' $MOS_LOG_FILE)
            [ $count -gt 0 ] && [ $count -le $1 ] || fail "$count requests: $*"
        }
        at_most 1000 grep -r 77 tree
        at_most 400 du -b tree
        "#;
    let variables = [
        ("MOS_LOG", "mos::migrate::deputy=trace"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
        ("LC_ALL", "C"),
    ];
    scripts::with_all(&variables, &["-n", "2", "--no-balance"], script);
}
